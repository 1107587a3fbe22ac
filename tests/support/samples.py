"""Read the samples of a page in Prometheus's text format."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from pgstead.monitoring.pages import _LABEL, _SAMPLE


@dataclass(frozen=True, slots=True)
class Sample:
    """A number with its name and labels."""

    name: str
    labels: Mapping[str, str]
    value: float


def samples(page: str) -> Iterator[Sample]:
    for line in page.split("\n"):
        if not line.startswith("#") and (found := _SAMPLE.fullmatch(line)):
            labels = {name: _plain(value) for name, value in _LABEL.findall(found["labels"] or "")}
            yield Sample(found["name"], labels, float(found["value"]))


_ESCAPED = re.compile(r"\\(.)")


def _plain(value: str) -> str:
    return _ESCAPED.sub(lambda found: {"n": "\n"}.get(found[1], found[1]), value)
