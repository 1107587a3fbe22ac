"""How PostgreSQL reads a parameter's value: numbers with units, booleans, enumerations.

`same` tells whether two spellings are one value, e.g. `262144kB` and `256MB`. Rules are those of
PostgreSQL 13 to 18 (`src/backend/utils/misc/guc.c` and `src/backend/utils/adt/bool.c`).
"""

from __future__ import annotations

import math
import re
from typing import Literal

__all__ = ["Kind", "Spelling", "boolean", "integer", "real", "same", "text", "word"]

Kind = Literal["bool", "integer", "real", "enum", "string"]
"""A parameter's type, as in `pg_settings.vartype`."""

Spelling = str | bool | int | float
"""A value as YAML, JSON or the server gives it."""

MEMORY = {"TB": 1024.0**4, "GB": 1024.0**3, "MB": 1024.0**2, "kB": 1024.0, "B": 1.0}
"""In bytes; the largest first."""

TIME = {"d": 86_400e6, "h": 3_600e6, "min": 60e6, "s": 1e6, "ms": 1e3, "us": 1.0}
"""In microseconds; the largest first."""

SPACE = " \t\n\v\f\r"
INTEGER = re.compile(rf"[{SPACE}]*([+-]?)(0[xX][0-9a-fA-F]+|0[0-7]*|[1-9][0-9]*)")
REAL = re.compile(
    rf"[{SPACE}]*[+-]?(?:0x(?:[0-9a-f]+\.?[0-9a-f]*|\.[0-9a-f]+)(?:p[+-]?[0-9]+)?"
    r"|(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:e[+-]?[0-9]+)?)",
    re.IGNORECASE,
)
BASE = re.compile(r"([0-9]*)([A-Za-z]+)")
LONG, INT = 2**63, 2**31

BOOLEANS = {"on": True, "off": False, "true": True, "false": False, "yes": True, "no": False}
WORDS = {
    **dict.fromkeys(("true", "yes", "1", "pglz"), "on"),
    **dict.fromkeys(("false", "no", "0"), "off"),
    **dict.fromkeys(("archive", "hot_standby"), "replica"),
    "debug": "debug2",
}
"""Words of enumerations that PostgreSQL takes without listing them in `pg_settings.enumvals`.

`pglz` is what `wal_compression: on` means; no enumeration has both as different values.
"""


def text(value: object) -> str:
    """The value as text for the server: YAML's `true` is `on`."""
    return ("on" if value else "off") if isinstance(value, bool) else str(value)


def integer(value: Spelling, unit: str | None = None) -> int | None:
    """The number in `unit`, which is the parameter's own (`pg_settings.unit`, e.g. `8kB`).

    None if PostgreSQL refuses it. Fractions are rounded, `0x10` and `010` are taken.
    """
    written = text(value)
    found = INTEGER.match(written)
    rest = written[found.end() :] if found else written
    number = _long(found) if found else None
    if rest.startswith((".", "e", "E")) or (number is not None and abs(number) >= LONG):
        converted = real(value, unit)
    else:
        converted = None if number is None else _in_unit(number, rest, unit)
    rounded = None if converted is None else _rint(converted)
    return int(rounded) if rounded is not None and -INT <= rounded < INT else None


def real(value: Spelling, unit: str | None = None) -> float | None:
    """The number in `unit`, or None if PostgreSQL refuses it."""
    number, rest = _double(text(value))
    return None if number is None else _in_unit(number, rest, unit)


def boolean(value: Spelling) -> bool | None:
    """What PostgreSQL takes it for: any beginning of a word that fits one alone, 1 or 0."""
    written = text(value).lower()
    if written in {"1", "0"}:
        return written == "1"
    meant = {is_on for word, is_on in BOOLEANS.items() if written and word.startswith(written)}
    return meant.pop() if len(meant) == 1 else None


def word(value: Spelling) -> str:
    """An enumeration's value in one spelling: in lower case, `on` for `true`, `yes` and `1`."""
    written = text(value).lower()
    return WORDS.get(written, written)


def same(kind: Kind, unit: str | None, one: Spelling, other: Spelling) -> bool:
    """Whether both are one value for a parameter of this type and unit (`pg_settings`).

    What PostgreSQL refuses equals nothing. Fractions are compared to the six digits that
    `pg_settings` shows, texts as they are, though the server respells `DateStyle` and `TimeZone`.
    """
    if kind == "string":
        return text(one) == text(other)
    if kind == "enum":
        return word(one) == word(other)
    if kind == "bool":
        return boolean(one) is not None and boolean(one) is boolean(other)
    if kind == "integer":
        return integer(one, unit) is not None and integer(one, unit) == integer(other, unit)
    numbers = real(one, unit), real(other, unit)
    return None not in numbers and f"{numbers[0]:g}" == f"{numbers[1]:g}"


def _long(found: re.Match[str]) -> int:
    """C's strtol with base 0: hexadecimal, octal and decimal."""
    sign, digits = found.groups()
    if digits[:2].lower() == "0x":
        number = int(digits, 16)
    else:
        number = int(digits, 8 if digits[0] == "0" else 10)
    return -number if sign == "-" else number


def _double(written: str) -> tuple[float | None, str]:
    """C's strtod: the number at the beginning, and what follows it.

    Infinity is left out: it is in no parameter's range.
    """
    found = REAL.match(written)
    if not found:
        return None, written
    digits = found.group().strip(SPACE)
    try:
        number = float.fromhex(digits) if "x" in digits.lower() else float(digits)
    except OverflowError:
        return None, written
    return (None if math.isinf(number) else number), written[found.end() :]


def _in_unit(number: float, written: str, unit: str | None) -> float | None:
    """A number with a unit written after it, in the parameter's own unit."""
    name = written.strip(SPACE)
    if not name:
        return number
    base = BASE.fullmatch(unit or "")
    if base is None:
        return None
    units = MEMORY if base[2] in MEMORY else TIME
    if name not in units:
        return None
    own = int(base[1] or 1) * units[base[2]]
    converted = number * (units[name] / own)
    smaller = [size for size in units.values() if size < units[name]]
    if smaller:  # a fraction is rounded to a multiple of the next smaller unit
        step = smaller[0] / own
        converted = _rint(converted / step) * step
    return converted


def _rint(number: float) -> float:
    """To the nearest whole number, halves to the even one; infinity stays."""
    return number if math.isinf(number) else float(round(number))
