"""Parts of a machine's software, their combination, and versions."""

from __future__ import annotations

from pgstead.machine import File, OnChange, Software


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


def reloaded_file(place: str, text: str, owner: str, service: str, *, mode: int = 0o640) -> File:
    """A file whose change needs no more than a reload of `service`."""
    return File(place, text, mode, owner, on_change=OnChange.RELOAD, service=service)


def secret_file(place: str, text: str, owner: str = "root", service: str | None = None) -> File:
    """A file that only its owner reads. A change needs no more than a reload of `service`."""
    return File(place, text, 0o600, owner, secret=True, on_change=OnChange.RELOAD, service=service)


def numbers(version: str) -> tuple[int, ...]:
    """The numbers of a version: `v3.4.15` has 3, 4 and 15."""
    parts = version.lstrip("v").split("-")[0].split("+")[0].split(".")
    return tuple(int(part) for part in parts if part.isdigit())


def version_text(version: tuple[int, ...]) -> str:
    """The reverse of `numbers`."""
    return ".".join(map(str, version))
