"""Combine software, and compare versions."""

from __future__ import annotations

from pgstead.machine import Software


def combine(*parts: Software) -> Software:
    """All parts in one, in that order; what several parts need is there once."""
    return Software(
        packages=tuple(dict.fromkeys(item for part in parts for item in part.packages)),
        users=tuple(dict.fromkeys(item for part in parts for item in part.users)),
        directories=tuple(dict.fromkeys(item for part in parts for item in part.directories)),
        files=tuple(dict.fromkeys(item for part in parts for item in part.files)),
        setup=tuple(dict.fromkeys(item for part in parts for item in part.setup)),
        services=tuple(item for part in parts for item in part.services),
    )


def numbers(version: str) -> tuple[int, ...]:
    """The numbers of a version: `v3.4.15` has 3, 4 and 15."""
    parts = version.lstrip("v").split("-")[0].split("+")[0].split(".")
    return tuple(int(part) for part in parts if part.isdigit())
