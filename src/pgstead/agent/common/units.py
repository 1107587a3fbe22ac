"""Sizes, times, counts and lists in messages."""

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


def rough_span(seconds: float) -> str:
    """About how long: `1 minute`, `3 hours`."""
    units = ((24 * 3600, "day"), (3600, "hour"), (60, "minute"))
    size, name = next((unit for unit in units if seconds >= unit[0]), units[-1])
    return counted(max(round(seconds / size), 1), name)


def some(names: Iterable[str], most: int = 5) -> str:
    """The first names, and how many more there are."""
    names = list(names)
    return ", ".join(names[:most]) + (f" and {len(names) - most} more" if names[most:] else "")


def printable(name: str) -> str:
    """A name may hold line breaks, a terminal's commands, or bytes of another encoding."""
    return "".join(letter if letter.isprintable() else "?" for letter in name)
