"""Pages in Prometheus's text format, as servers give them, put together into one. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

_SAMPLE = re.compile(
    r"(?P<name>[a-zA-Z_:][\w:]*)(?:\{(?P<labels>.*)\})?"
    r" +(?P<value>[-+]?(?:[\d.]+(?:[eE][-+]?\d+)?|Inf|NaN))(?: +-?\d+)?"
)
_LABEL = re.compile(r'([a-zA-Z_]\w*)="((?:[^"\\]|\\.)*)"')
_PARTS = re.compile(r"_(bucket|sum|count|total)$")
"""What names of samples have besides their family's: several, or none, belong to one family."""


@dataclass(slots=True)
class _Family:
    """All samples of a name, and what is said about it."""

    about: list[str] = field(default_factory=list)
    samples: list[str] = field(default_factory=list)


def escaped(value: str) -> str:
    """A text as the value of a label."""
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def merged(pages: Iterable[tuple[Mapping[str, str], str]]) -> str:
    """One page of several, each of whose samples gets the labels beside it.

    As in Prometheus, a label of the same name that was there already becomes `exported_NAME`.
    """
    families: dict[str, _Family] = {}
    for labels, page in pages:
        given = ",".join(f'{name}="{escaped(value)}"' for name, value in labels.items())
        for line in page.split("\n"):
            if line.startswith(("# HELP ", "# TYPE ")):
                _, kind, name, *_ = line.split(" ", 3)
                about = families.setdefault(name, _Family()).about
                if not any(one.startswith(f"# {kind} ") for one in about):
                    about.append(line)
            elif not line.startswith("#") and (found := _SAMPLE.fullmatch(line)):
                name = found["name"]
                short = _PARTS.sub("", name)
                family = families.setdefault(short if short in families else name, _Family())
                own = ",".join(
                    f'{"exported_" if key in labels else ""}{key}="{value}"'
                    for key, value in _LABEL.findall(found["labels"] or "")
                )
                both = ",".join(filter(None, (given, own)))
                family.samples.append(f"{name}{{{both}}} {found['value']}")
    lines = (line for one in families.values() if one.samples for line in one.about + one.samples)
    return "".join(f"{line}\n" for line in lines)
