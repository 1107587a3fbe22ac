"""Sizes, counts and lists in messages."""

from collections.abc import Iterable


def format_size(size: float) -> str:
    """Bytes in PostgreSQL's units, which count by 1024: `512 B`, `1.4 GB`, `420 GB`."""
    unit = "B"
    for larger in ("kB", "MB", "GB", "TB"):
        if round(abs(size)) < 1024:  # noqa: PLR2004
            break
        size, unit = size / 1024, larger
    digits = 1 if unit != "B" and abs(size) < 100 else 0  # noqa: PLR2004
    return f"{round(size, digits):.12g} {unit}"


def counted(number: int, noun: str, plural: str = "s") -> str:
    """`1 table`, `1,200 tables`."""
    return f"{number:,} {noun}{'' if number == 1 else plural}"


def some(names: Iterable[str], most: int = 5) -> str:
    """The first names, and how many more there are."""
    names = list(names)
    return ", ".join(names[:most]) + (f" and {len(names) - most} more" if names[most:] else "")
