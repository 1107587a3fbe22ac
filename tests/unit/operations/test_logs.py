"""Logs of several services, merged by time."""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path
from typing import Any, cast

import pytest

from pgstead.errors import PlatformError, SpecError
from pgstead.operations.monitoring import logs
from pgstead.operations.monitoring.logs import HELD, Held, Line, Source, Wanted, searched, stamped
from pgstead.reach.base import Reach
from pgstead.reach.local import on_this_computer

BEGIN = datetime.fromisoformat("2026-12-23T22:44:00+00:00").timestamp()


class Log:
    """The way into a machine whose only service has written these lines."""

    def __init__(self, *lines: str) -> None:
        self.lines = lines

    def logs(self, service: str, *, lines: int, **_: Any) -> Iterator[str]:
        if self.lines == ("down",):
            raise PlatformError("the host does not answer")
        yield from self.lines[-lines:]


def source(name: str, *lines: str, service: str = "patroni") -> Source:
    return Source(name, service, lambda: cast(Reach, Log(*lines)))


@pytest.mark.parametrize(
    ("raw", "second", "text"),
    [
        ("2026-12-23 22:44:01.5 UTC [7] LOG:  ready", 1.5, "[7] LOG:  ready"),
        ("2026-12-23 23:44:02 +01 [7] LOG:  ready", 2, "[7] LOG:  ready"),
        ("2026-12-23T22:44:03.250000+00:00 Server a is UP", 3.25, "Server a is UP"),
        (
            '{"level":"warn","ts":"2026-12-23T22:44:04.1Z","caller":"a.go:1","msg":"slow","took":"1s"}',
            4.1,
            "WARN: slow took=1s",
        ),
        (
            "2026-12-23T22:44:05.000001+0000 db1 shop-patroni[12]: 2026-12-23 22:44:04,9 INFO: x",
            5.000001,
            "INFO: x",
        ),
    ],
)
def test_each_program_writes_times_in_its_own_way(raw: str, second: float, text: str) -> None:
    (line,) = stamped([raw])
    assert (line.raw, line.text) == (raw, text)
    assert line.at == pytest.approx(BEGIN + second, abs=1e-5)


def test_a_time_without_a_zone_is_the_machines() -> None:
    (line,) = stamped(["2026-12-23 22:44:01,500 INFO: x"])
    assert line.at == datetime(2026, 12, 23, 22, 44, 1, 500_000).astimezone().timestamp()


@pytest.mark.parametrize("raw", ["", "no time", "{", '{"a": 1}', "[]", "2026-02-31 00:00:00 x"])
def test_what_has_no_time_is_left_as_it_is(raw: str) -> None:
    assert list(stamped([raw])) == [Line(0.0, raw, raw)]


def test_a_line_without_a_time_belongs_to_the_one_before_it() -> None:
    found = stamped(["Traceback", "2026-12-23T22:44:01Z a", "  File", "2026-12-23T22:44:02Z b"])
    assert [line.at - BEGIN for line in found] == [1, 1, 1, 2]


def test_haproxys_warnings_belong_to_the_line_after_them() -> None:
    written = ["2026-12-23T22:44:01Z a", "[ALERT] b", "2026-12-23T22:44:09Z c", "[ALERT] d"]
    found = [(line.text, line.at - BEGIN) for line in stamped(written, first=True)]
    assert found == [("a", 1), ("[ALERT] b", 9), ("c", 9), ("[ALERT] d", 9)]


@pytest.mark.parametrize("journal", ["", "2026-12-23T22:44:09.1+00:00 db1 haproxy[7]: "])
def test_what_haproxy_writes_twice_is_shown_once(journal: str) -> None:
    written = [f"{journal}[WARNING]  (7) : a is UP", "2026-12-23T22:44:09Z a is UP"]
    assert [line.text for line in stamped(written, first=True)] == ["a is UP"]


ONE = source("a", "2026-12-23T22:44:01Z one", "2026-12-23T22:44:03Z INFO: no action. I am a")
TWO = source("b", "2026-12-23T22:44:02Z two", "2026-12-23T22:44:04Z four")


def merged(wanted: Wanted, *sources: Source, tell: Callable[[str], None] = print) -> list[str]:
    return [line.text for line in logs._merged(sources, wanted, tell)]


def test_lines_are_merged_by_time_without_routine() -> None:
    assert merged(Wanted(), ONE, TWO) == ["one", "two", "four"]
    assert merged(Wanted(lines=1), ONE, TWO) == ["four"]
    assert merged(Wanted(lines=0), ONE, TWO) == []
    assert merged(Wanted(since=BEGIN + 2), ONE, TWO) == ["two", "four"]
    assert merged(Wanted(pattern=re.compile("o")), ONE, TWO)[2] == "INFO: no action. I am a"


def test_lines_end_at_a_moment() -> None:
    assert merged(Wanted(until=BEGIN + 2), ONE, TWO) == ["one", "two"]
    assert merged(Wanted(since=BEGIN + 2, until=BEGIN + 3), ONE, TWO) == ["two"]
    assert merged(Wanted(lines=1, until=BEGIN + 1), ONE, TWO) == ["one"]
    with pytest.raises(SpecError, match="ends before it begins"):
        Wanted(since=BEGIN + 2, until=BEGIN)


def test_the_lines_before_a_moment_are_found_behind_many_later_ones(tmp_path: Path) -> None:
    log = tmp_path / "patroni.log"
    log.with_suffix(".log.1").write_text("2026-12-23T22:44:01Z rotated\n")
    log.write_text(
        "2026-12-23T22:44:02Z early\n" + "2026-12-23T22:44:09Z late\n" * 2 * logs.SEARCHED
    )
    local = Source("a", str(log), lambda: on_this_computer(None))
    assert merged(Wanted(until=BEGIN + 5), local) == ["rotated", "early"]


def test_a_machine_that_is_away_does_not_hide_the_others() -> None:
    told: list[str] = []
    assert merged(Wanted(), source("c", "down"), TWO, tell=told.append) == ["two", "four"]
    assert told == ["c: the host does not answer"]
    with pytest.raises(PlatformError, match="does not answer"):
        merged(Wanted(), source("c", "down"))


def test_followed_lines_wait_for_earlier_ones() -> None:
    held = Held(Wanted(lines=2), begin=10.0)
    for at in (3.0, 1.0, 2.0):
        held.add(Line(at, "", str(at)), now=9.0)
    assert list(held.due(9.9)) == []
    assert [line.text for line in held.due(10.0)] == ["2.0", "3.0"]
    held.add(Line(12.0, "", "late"), now=12.0)
    held.add(Line(11.0, "", "early"), now=12.5)
    assert list(held.due(12.0 + HELD / 2)) == []
    assert [line.text for line in held.due(12.0 + HELD)] == ["early", "late"]
    assert list(held.due(99.0)) == []


def test_a_followed_machine_is_asked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logs, "AGAIN", 0.0)
    back = Log("[WARNING]  (7) : Server a is UP", "2026-12-23T22:44:01Z Server a is UP")
    ways = itertools.chain([Log("down")], itertools.repeat(back))
    told: list[str] = []
    found: list[str] = []

    class Enough(BaseException):
        pass

    def put(line: Line) -> None:
        found.append(line.text)
        raise Enough

    again = Source("a", "patroni", lambda: cast(Reach, next(ways)))
    with pytest.raises(Enough):
        logs._push(again, Wanted(), put, told.append)
    assert found == ["Server a is UP"], "and HAProxy's warning is not shown twice"
    assert told == ["a: the host does not answer; trying again every 0 s"]


def test_a_wrong_pattern_is_named() -> None:
    with pytest.raises(SpecError, match=r"'\(' is not a regular expression: missing \)"):
        searched("(")


def test_a_log_cannot_control_the_terminal() -> None:
    assert logs.harmless("a\tb\x1b[2J\r") == "a\tb\\x1b[2J\\x0d"
