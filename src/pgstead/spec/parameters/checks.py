"""Check whether PostgreSQL, and Patroni before it, would accept a parameter's value.

Patroni drops values that its own validator refuses, with no more than a line in its log
(`patroni/postgresql/validator.py`), and replaces low values of a few parameters by its defaults
(`CMDLINE_OPTIONS` in `patroni/postgresql/config.py`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from pgstead.spec.nearest import nearest
from pgstead.spec.parameters import values
from pgstead.spec.parameters.known import (
    PATRONIS_LEAST,
    VERSIONS,
    Parameter,
    every_parameter,
    parameters,
)
from pgstead.spec.parameters.values import MEMORY, TIME, Spelling

__all__ = ["conflicts", "problem"]

SWITCHES = ("on", "off", "true", "false", "yes", "no", "1", "0")
"""What every enumeration with `on` and `off` accepts, and what Patroni accepts as a boolean."""

RENAMED = {"wal_keep_segments": "wal_keep_size"}
"""Patroni gives these to PostgreSQL by their newer names."""

UNITS = {
    **dict.fromkeys(("b", "byte", "bytes"), "B"),
    **{
        f"{letter}{rest}": unit
        for letter, unit in zip("kmgt", ("kB", "MB", "GB", "TB"), strict=True)
        for rest in ("", "b", "ib")
    },
    **dict.fromkeys(("minute", "minutes", "mins"), "min"),
    **dict.fromkeys(("hour", "hours", "hr"), "h"),
    **dict.fromkeys(("sec", "secs", "second", "seconds"), "s"),
    **dict.fromkeys(("day", "days"), "d"),
}
"""What people write for a unit, in lower case."""


def problem(name: str, value: Spelling, major: int | None, *, patroni: bool) -> str | None:
    """What is wrong with `name: value`, and what is expected; None if nothing is wrong.

    `major` is PostgreSQL's version. If it is None, the value is fine if any version accepts it.
    `patroni` says whether Patroni passes the parameters on.
    """
    if "." in name:
        return None
    if patroni and name.lower() in RENAMED:
        return None
    versions = list(reversed(VERSIONS)) if major is None else [major]
    found = [_problem(name, value, version, patroni=patroni) for version in versions]
    if None in found:
        return None
    return next((words for words in found if words and not words.startswith(UNKNOWN)), found[0])


LONG, INT = 1e15, 2**31

UNKNOWN = "there is no such parameter"


def _problem(name: str, value: Spelling, major: int, *, patroni: bool) -> str | None:
    known = parameters(major)
    parameter = known.get(name.lower())
    if parameter is None:
        return UNKNOWN + _instead(name, major)
    if parameter.context == "internal":
        return "cannot be set: it is read-only"
    least = PATRONIS_LEAST.get(name.lower()) if patroni else None
    wrong = _value(parameter, value, patroni=patroni)
    if wrong or least is None:
        return wrong
    number = values.integer(value, parameter.unit)
    if number is not None and number < least:
        words = f"must be at least {_with_unit(least, parameter.unit)}, given {value}"
        return f"{words}: below that Patroni uses another value"
    return None


def _instead(name: str, major: int) -> str:
    """In which versions there is one, else the nearest name."""
    others = [one for one in every_parameter() if one.name.lower() == name.lower()]
    if others:
        since, until = min(one.since for one in others), max(one.until for one in others)
        when = f"it came with {since}" if major < since else f"the last one with it was {until}"
        return f" in PostgreSQL {major}: {when}"
    close = nearest(name, [one.name for one in parameters(major).values()])
    return f" in PostgreSQL {major}" + (f"; did you mean {close}?" if close else "")


def _value(parameter: Parameter, value: Spelling, *, patroni: bool) -> str | None:
    written = values.text(value)
    if parameter.kind == "bool":
        taken = written.lower() in SWITCHES if patroni else values.boolean(value) is not None
        return None if taken else f"expected on or off, found {written!r}"
    if parameter.kind == "enum":
        return _word(parameter, written, patroni=patroni)
    if parameter.kind == "string":
        return None
    return _number(parameter, written)


def _word(parameter: Parameter, written: str, *, patroni: bool) -> str | None:
    known = {word.lower() for word in parameter.words}
    if "on" in known:
        known |= set(SWITCHES)
    if not patroni:  # which knows the listed ones only
        known |= {word for word, meant in values.WORDS.items() if meant in known}
    if written.lower() in known:
        return None
    words = [word for word in parameter.words if word]
    close = nearest(written, words)
    better = f"; did you mean {close}?" if close and len(words) > 2 else ""  # noqa: PLR2004
    return f"expected {', '.join(words[:-1])} or {words[-1]}, found {written!r}{better}"


def _number(parameter: Parameter, written: str) -> str | None:
    unit = parameter.unit
    number = values.real(written, unit)
    if parameter.kind == "integer":  # too large a one is none
        number = values.integer(written, unit) if number is None or abs(number) < INT else number
    if number is None:
        return f"expected {_expected(parameter)}, found {written!r}{_better(written, unit)}"
    if number < parameter.least:
        return f"must be at least {_with_unit(parameter.least, unit)}, given {written}"
    if number > parameter.most:
        return f"must be at most {_with_unit(parameter.most, unit)}, given {written}"
    return None


def _expected(parameter: Parameter) -> str:
    number = "a whole number" if parameter.kind == "integer" else "a number"
    if parameter.unit is None:
        return number
    units = _units(parameter.unit)
    return f"{number} with one of the units {', '.join(reversed(units))}"


def _units(unit: str) -> list[str]:
    return list(MEMORY if unit.endswith("B") else TIME)


def _better(written: str, unit: str | None) -> str:
    """A suggestion with a unit that PostgreSQL accepts, if it is clear what was meant."""
    digits = written.rstrip("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ")
    word = written[len(digits) :].strip().lower()
    if unit is None or not word:
        return ""
    meant = "min" if word == "m" and not unit.endswith("B") else UNITS.get(word)
    better = f"{digits.strip()}{meant}"
    return f"; did you mean {better}?" if values.real(better, unit) is not None else ""


def _with_unit(number: float, unit: str | None) -> str:
    """A limit, in the largest unit in which it is a whole number."""
    if unit is None or number <= 0:
        return f"{number:.0f}" if abs(number) < LONG else f"{number:g}"
    for one in _units(unit):
        size = values.real(f"1{one}", unit)
        if size and number / size == number // size:
            return f"{number / size:.0f}{one}"
    return f"{number:g}{unit}"


SEGMENT = 16
"""Size of a WAL segment in MB, as initdb sets it."""


def conflicts(given: Mapping[str, Spelling], major: int | None) -> Iterator[tuple[str, str]]:
    """Parameters with which PostgreSQL does not start, although each value alone is fine.

    The rules are those of `PostmasterMain` and `ReadControlFile`.
    """
    newest = parameters(VERSIONS[-1] if major is None else major)

    def number(name: str, default: int) -> int:
        read = values.integer(given.get(name, default), newest[name].unit)
        return default if read is None else read

    connections, superusers = number("max_connections", 100), "superuser_reserved_connections"
    reserved = number(superusers, 3)
    if "reserved_connections" in newest:
        reserved += number("reserved_connections", 0)
    if reserved >= connections:
        words = f"must be more than the {reserved} that are reserved for superusers and others"
        yield "max_connections" if "max_connections" in given else superusers, words
    for name, default in (("min_wal_size", 80), ("max_wal_size", 1024)):
        if number(name, default) < 2 * SEGMENT:
            yield name, f"must be at least {2 * SEGMENT}MB, twice a segment of WAL"
    if values.word(given.get("wal_level", "replica")) == "minimal":
        if values.word(given.get("archive_mode", "off")) != "off":
            yield "archive_mode", "cannot be on while wal_level is minimal"
        if number("max_wal_senders", 10) > 0:
            yield "wal_level", "minimal takes max_wal_senders: 0"
