"""Add the stack's offset to the ports in modules' variables, as `Facts.port` does to fixed ones."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pydantic import BaseModel

from pgstead.modules.base import Facts
from pgstead.modules.parts.certificates import Issuing
from pgstead.spec import Stack
from pgstead.spec.source import TreePath

_SERVED = (
    ("pooler", "port"),
    ("haproxy", "port"),
    *(("haproxy", endpoint, "port") for endpoint in ("read_only", "api", "statistics", "metrics")),
)

_HIGHEST = 65535


def with_moved_ports(
    stack: Stack, parsed: Mapping[str, Issuing], facts: Facts
) -> Mapping[str, Issuing]:
    """Raises `SpecError` for a port that would be too high."""

    def moved(model: Any, keys: tuple[str, ...], place: TreePath) -> Any:
        if not isinstance(model, BaseModel) or (value := getattr(model, keys[0], None)) is None:
            return model
        if keys[1:]:
            return model.model_copy(update={keys[0]: moved(value, keys[1:], place)})
        if facts.port(value) > _HIGHEST:
            words = f"{value} and platform.port_offset add up to more than {_HIGHEST}"
            raise stack.source.error(place, words)
        return model.model_copy(update={keys[0]: facts.port(value)})

    found = dict(parsed)
    for key in parsed if facts.port_offset else ():
        for keys in _SERVED:
            found[key] = moved(found[key], keys, (*stack.modules[key].path, *keys))
    return found
