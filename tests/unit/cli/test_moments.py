"""Times as pgstead, psql and people write them."""

import random
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime

import pytest

from pgstead.cli import terminal
from pgstead.cli.arguments import moment_of
from pgstead.clusters.backups.timelines import shown
from pgstead.errors import SpecError
from pgstead.operations.common.moments import readings

NOW = datetime(2026, 12, 19, 9, tzinfo=UTC).timestamp()


@pytest.fixture(autouse=True)
def live_in() -> Iterator[Callable[[str], None]]:
    with pytest.MonkeyPatch.context() as patch:

        def move(zone: str) -> None:
            patch.setenv("TZ", zone)
            time.tzset()

        move("Europe/Berlin")
        yield move
    time.tzset()


def in_utc(text: str) -> list[str]:
    return [f"{one.astimezone(UTC):%m-%d %H:%M}" for one in readings(text, NOW)]


@pytest.mark.parametrize(
    "text",
    [
        "2026-12-18 14:00",
        "2026-12-18t13:00:00z",
        "20261218T130000Z",
        "2026-12-18T14:00:00,000000000+0100",
        "2026-12-18 14:00:00+01",
        "2026-12-18 18:30:00+05:30",
        "2026-12-18 10:00:00-03",
        "2026-12-18 10:00 \N{MINUS SIGN}03:00",
        "2026-12-18 14:00:00 +0100 CET",
        "2026-12-18 14:00 UTC+1",
        "2026-12-18T14:00+01:00[Europe/Berlin]",
        "2026-12-18 08:00 america/new_york",
        "2026-12-18 08:00 America/Port-au-Prince",
        "2026-12-18 8am New York",
        "2026-12-18 12:00 Etc/GMT+1",
        "2026-12-18 05:00 PST",
        "2026/12/18 22:00 JST",
        "12/18/2026 14:00:00.00 CET",
        "18/12/2026 17:00:00 +04",
        "18.12.2026 14:00:00.00 CET",
        "18.12.26, 14:00 Uhr MEZ",
        "Fri Dec 18 14:00:00.00 2026 CET",
        "Fri 18 Dec 10:00:00 2026 -03",
        "Fri Dec 18 02:00:00 PM CET 2026",
        "Fri, 18 Dec 2026 13:00:00 GMT",
        "18-Dec-2026 14:00",
        "December 18th, 2026 at 2:00\N{NARROW NO-BREAK SPACE}p.m.",
        " 2026-12-18\N{NO-BREAK SPACE}14:00 ",
        "Dec 18 14:00",
        "Yesterday 14:00",
        "1pm yesterday UTC",
        "last friday 14:00",
        "20 hours ago",
        "19 h and 60 min ago",
    ],
)
def test_one_moment_has_many_spellings(text: str) -> None:
    assert readings(text, NOW)[0].timestamp() == NOW - 20 * 3600
    assert in_utc(text) == ["12-18 13:00"]


@pytest.mark.parametrize(
    ("text", "meanings"),
    [
        ("2026-10-25 02:30", ["10-25 00:30", "10-25 01:30"]),
        ("2026-11-01 01:30 America/Chicago", ["11-01 06:30", "11-01 07:30"]),
        ("2026-12-18 14:00 CST", ["12-18 06:00", "12-18 20:00"]),
        ("2026-12-18 14:00 IST", ["12-18 08:30", "12-18 12:00", "12-18 13:00"]),
        ("01/02/2026 14:00", ["01-02 13:00", "02-01 13:00"]),
        ("2026-07-01 14:00 CET", ["07-01 12:00", "07-01 13:00"]),
    ],
)
def test_an_ambiguous_time_is_refused_with_spellings_that_are_not(
    text: str, meanings: list[str]
) -> None:
    assert in_utc(text) == meanings
    with pytest.raises(SpecError, match="is ambiguous") as raised:
        moment_of(text)
    offered = str(raised.value.hint).split("'")[1::2]
    assert [in_utc(one) for one in offered] == [[one] for one in meanings]


def test_a_terminal_is_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr(terminal, "_await_line", lambda: None)
    monkeypatch.setattr("builtins.input", lambda: "2")
    assert moment_of("2026-10-25 02:30") == moment_of("2026-10-25 01:30Z")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("2026-03-29 02:30", "does not exist"),
        ("2026-12-18 14:00 Europe/Berlim", "did you mean Europe/Berlin"),
        *((one, "no time of day") for one in ("01/02/2026", "18.12.2026", "Dec 18", "yesterday")),
        *(
            (one, "is not a valid time$")
            for one in (
                *("", "ago", "2026-02-30 10:00", "25:00", "13:00 pm", "Dec 14:00"),
                *("Mon Dec 18 14:00 2026", "2026-12-18 14:00 15:00", "2026-12-18 14:00 +99"),
                *("yesterday 2026-12-18 14:00", "999999 weeks ago"),
            )
        ),
        ("2026-12-18 14:00 soon", "is not a valid time"),
    ],
)
def test_what_is_no_time_is_refused(text: str, words: str) -> None:
    with pytest.raises(SpecError, match=words):
        readings(text, NOW)


@pytest.mark.parametrize(
    "zone", ["UTC", "Europe/Dublin", "America/Chicago", "Asia/Kolkata", "Asia/Kathmandu", "Cuba"]
)
def test_what_pgstead_prints_means_that_moment(zone: str, live_in: Callable[[str], None]) -> None:
    live_in(zone)
    changes = (datetime(2026, *one, 30, tzinfo=UTC) for one in ((10, 25, 0), (11, 1, 7)))
    chance = random.Random(zone)
    for moment in (*(one.timestamp() for one in changes), NOW - chance.randrange(10**8), NOW):
        assert [one.timestamp() for one in readings(shown(moment), NOW)] == [moment]
