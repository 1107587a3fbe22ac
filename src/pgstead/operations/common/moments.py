"""Reads a time or a duration as pgstead, psql and people write it.

dateutil and dateparser pick one meaning of an ambiguous time; a restore has to know them all.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo, available_timezones

from pgstead.errors import SpecError
from pgstead.timings import table

EXAMPLES = (
    "write e.g. '2026-12-18 14:03:07', '2026-12-18 14:03 Europe/Berlin', 'yesterday 14:00' or"
    " '10 minutes ago'"
)

_UNITS = {"s(?:ec(?:ond)?s?)?": 1, "m(?:in(?:ute)?s?)?": 60, "h(?:(?:ou)?rs?)?": 3600}
_UNITS |= {"d(?:ays?)?": 86400, "w(?:eeks?)?": 7 * 86400}
_SPAN = rf"(\d{{1,6}}(?:\.\d+)?|an? |one ) ?({'|'.join(_UNITS)})(?![a-z]) ?(?:and )?"
_MONTHS = "january february march april may june july august september october november december"
_DAYS = "monday tuesday wednesday thursday friday saturday sunday"
_CLOCK = (
    r"(?<![\d+:-])(\d\d?)(?::(\d\d)(?::(\d\d)(?:[.,](\d+))?)?|(?= ?(?:[ap]\.?m\b|uhr\b)))"
    r"(?: ?([ap])\.?m\b\.?| ?uhr\b)?"
)
_OFFSET = r"(?:utc|gmt)? ?([+-])(\d\d?)(?::?([0-5]\d))?(?![\d:])"
_ALIASES = {"z": "utc", "mez": "cet", "mesz": "cest"}
_SELDOM_MEANT = ("Asia/Manila", "America/Havana", "Cuba")
"""Their PST and CDT count only on a computer in that zone."""


class _Text:
    """A text from which the parts that are understood are taken, one after the other."""

    def __init__(self, text: str) -> None:
        self.rest = text

    def take(self, pattern: str) -> re.Match[str] | None:
        found = re.search(pattern, self.rest)
        if found:
            self.rest = f"{self.rest[: found.start()]} {self.rest[found.end() :]}"
        return found

    def take_name(self, names: str) -> int | None:
        """The index of a name, of which three letters are enough."""
        for index, name in enumerate(names.split()):
            beginnings = "|".join(name[:length] for length in range(3, len(name) + 1))
            if self.take(rf"(?<![a-z])-?(?:{beginnings})\b[.-]?"):
                return index
        return None


def duration(text: str) -> float:
    """The seconds of a number, or of a duration with a unit; a day at most. Raises `SpecError`."""
    for read in (float, table.seconds):
        with suppress(ValueError):
            if 0 <= (seconds := read(text)) <= table.seconds("1d"):
                return seconds
            break
    raise SpecError(f"{text!r} is not 0 to 86400 seconds, or a duration like 90s or 5m")


def readings(text: str, now: float) -> list[datetime]:
    """All that a text can mean, the earliest first. Without a zone it is this computer's time.

    Raises `SpecError` if it means nothing.
    """
    plain = unicodedata.normalize("NFKC", text).replace("\N{MINUS SIGN}", "-").lower()
    plain = " ".join(re.sub(r"(?<!\d),|,(?!\d)|[\[\]'\"]|\(.*\)", " ", plain).split())
    try:
        found = {one.timestamp(): one for one in _readings(plain, now)}
    except ValueError, OverflowError, OSError:
        why = ": it has no time of day" if _is_day(plain, now) else ""
        raise SpecError(f"{text!r} is not a valid time{why}", hint=EXAMPLES) from None
    except LookupError as error:
        from pgstead.spec.nearest import did_you_mean  # noqa: PLC0415 - start-up time

        like = did_you_mean(error.args[0], available_timezones())
        words = f"{text!r} is not a valid time: there is no time zone {error.args[0]!r}{like}"
        raise SpecError(words, hint=EXAMPLES) from None
    if not found:
        raise SpecError(
            f"{text!r} does not exist: the clocks were put forward over it",
            hint="give the time in UTC, or with its offset, e.g. +01:00",
        )
    return [found[one] for one in sorted(found)]


def _is_day(plain: str, now: float) -> bool:
    with suppress(ValueError, OverflowError, OSError, LookupError):
        return bool(plain and list(_readings(f"{plain} 12:00", now)))
    return False


def _readings(plain: str, now: float) -> Iterator[datetime]:
    if (age := _age(plain)) is not None:
        yield datetime.fromtimestamp(now - age, UTC)
        return
    text = _Text(plain)
    place = text.take(r"\b[a-z]+(?:/[a-z][\w+-]*)+")
    numbers = text.take(r"(?<![\d:.])(\d{4}|\d\d?)([-/.]) ?(\d\d?)\2 ?(\d{4}|\d\d?)(?![\d:])t?")
    text.rest = re.sub(r"\bnoon\b", "12:00", re.sub(r"\bmidnight\b", "0:00", text.rest))
    clock = text.take(_CLOCK)
    if clock is None:  # a date alone, or a compact form of ISO 8601
        parsed = datetime.fromisoformat(re.sub(r" ?(utc|gmt)$", "z", plain).upper())
        yield from [parsed] if parsed.tzinfo else _in_zone(parsed, None)
        return
    month, weekday = text.take_name(_MONTHS), text.take_name(_DAYS)
    offset = text.take(_OFFSET)
    relative = text.take(r"\b(?:today|yesterday)\b")
    text.rest = re.sub(r"\b(?:at|on|of|last|um)\b", " ", text.rest)
    name = place or text.take(r"(?<![\w.])[a-z][a-z\d_]*(?: [a-z]+)*")
    year = text.take(r"\b\d{4}\b") if month is not None else None
    day = text.take(r"\b(\d\d?)(?:st|nd|rd|th|\.)?") if month is not None else None
    if text.rest.strip() or sum(one is not None for one in (numbers, month, relative)) > 1:
        raise ValueError
    word = _ALIASES.get(name[0], name[0]) if name else ""
    zones = [_fixed(offset)] if offset else _zones(word, now)
    today = datetime.fromtimestamp(now, zones[0]).date()
    if numbers:
        days = _numeric_dates(numbers[1], numbers[2], numbers[3], numbers[4])
    elif month is not None:
        days = [date(int(year[0]) if year else today.year, month + 1, int(day[1] if day else 0))]
        if not year and days[0] > today:
            days = [days[0].replace(year=today.year - 1)]
    elif relative or weekday is None:
        days = [today - timedelta(days=bool(relative and relative[0] == "yesterday"))]
    else:
        days = [today - timedelta(days=(today.weekday() - weekday) % 7 or 7)]
    days = [one for one in days if weekday in (None, one.weekday())]
    if not days:
        raise ValueError
    for one in days:
        wall = datetime.combine(one, _time_of(clock))
        yield from _in_any(wall, zones, "" if offset else word)


def _age(plain: str) -> float | None:
    """The seconds of `10 minutes ago`, `1h30m`, or `-10min` as journalctl takes it."""
    spans = plain.removesuffix(" ago") if plain.endswith(" ago") else plain.removeprefix("-")
    if plain != "now" and (not spans or re.sub(_SPAN, "", spans)):
        return None
    return sum(
        (1 if count[0].isalpha() else float(count))
        * next(seconds for unit, seconds in _UNITS.items() if re.fullmatch(unit, name))
        for count, name in re.findall(_SPAN, spans)
    )


def _time_of(clock: re.Match[str]) -> time:
    hour, minute, second = (int(one or 0) for one in clock.groups()[:3])
    if clock[5]:
        if not 1 <= hour <= 12:  # noqa: PLR2004
            raise ValueError
        hour = hour % 12 + (12 if clock[5] == "p" else 0)
    return time(hour, minute, second, int((clock[4] or "").ljust(6, "0")[:6]))


def _numeric_dates(first: str, separator: str, second: str, third: str) -> list[date]:
    """With dots the day comes first; with other signs, the month may."""
    if len(first) == 4:  # noqa: PLR2004 - a year
        return [date(int(first), int(second), int(third))]
    year = int(third) + (0 if len(third) == 4 else 2000)  # noqa: PLR2004
    orders = [(second, first)] if separator == "." else [(second, first), (first, second)]
    found = []
    for month, day in orders:
        with suppress(ValueError):
            found.append(date(year, int(month), int(day)))
    return found


def _fixed(offset: re.Match[str]) -> tzinfo:
    span = timedelta(hours=int(offset[2]), minutes=int(offset[3] or 0))
    return timezone(-span if offset[1] == "-" else span)


def _in_zone(wall: datetime, zone: tzinfo | None) -> Iterator[datetime]:
    """The moments at which clocks there show that time: none or two where they are changed."""
    for fold in (0, 1):
        at = datetime.fromtimestamp(wall.replace(tzinfo=zone, fold=fold).timestamp(), UTC)
        if (there := at.astimezone(zone)).replace(tzinfo=None) == wall:
            yield there


def _in_any(wall: datetime, zones: Sequence[tzinfo | None], word: str) -> list[datetime]:
    """An abbreviation that this computer uses is its own: pgstead prints times with it."""
    here = list(_in_zone(wall, None))
    if own := [one for one in here if str(one.tzname()).lower() == word]:
        return own
    found = [one for zone in zones for one in _in_zone(wall, zone)]
    seasons = (wall.replace(month=month, day=1).astimezone() for month in (1, 7))
    # In summer, whoever writes the winter's abbreviation may mean the time on their clock.
    return found + here if word in (str(one.tzname()).lower() for one in seasons) else found


def _zones(word: str, now: float) -> list[tzinfo | None]:
    """What an abbreviation, a zone's name or its city stands for. Raises `LookupError`."""
    if word in ("", "utc", "gmt"):
        return [UTC if word else None]
    names = sorted(available_timezones() - {"localtime"})
    offsets = set()
    for name in names if re.fullmatch("[a-z]{3,4}", word) else ():
        for months in range(0, 12, 3) if name not in _SELDOM_MEANT else ():
            there = datetime.fromtimestamp(now - months * 30 * 86400, ZoneInfo(name))
            if str(there.tzname()).lower() == word:
                offsets.add(there.utcoffset() or timedelta())
    if offsets:
        return [timezone(one) for one in sorted(offsets)]
    city = word.replace(" ", "_")
    found = [one for one in names if one.lower() == word]
    found = found or [one for one in names if one.lower().endswith(f"/{city}")]
    if not found:
        raise LookupError(word)
    return [ZoneInfo(one) for one in found]
