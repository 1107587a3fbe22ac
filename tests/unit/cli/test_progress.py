"""Waiting is never silent: what for, how long still, and the server's own words."""

import io
import json
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest
from rich.console import Console

from pgstead import redaction, waiting
from pgstead.cli import progress as module
from pgstead.cli.terminal import print_json, telling
from pgstead.engine.plan import Action, Change
from pgstead.errors import NotReady
from pgstead.waiting import Wait, under_way, wait, waiting_for

CHANGE = Change("machine.db-1", Action.CREATE)


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PATIENCE", 0.0)
    monkeypatch.setattr(module, "FIRST", 0.0)
    monkeypatch.setattr(module, "TICK", 0.01)
    monkeypatch.setattr(waiting, "WORDS_AFTER", 0.0)


@contextmanager
def waits(what: str = "db-1 to serve", reason: str = "") -> Iterator[None]:
    """A wait in another thread."""
    end = threading.Event()

    def work() -> None:
        wait(end.is_set, deadline=600, what=what, error=lambda: reason)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        end.set()
        thread.join()


def eventually(true: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 10
    while not true():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_a_wait_is_seen_while_it_lasts(impatient: None) -> None:
    with waits(reason="starting"):
        eventually(lambda: any(one.reason for one in under_way()))
        (one,) = under_way()
        assert (one.what, one.reason) == ("db-1 to serve", "starting")
        assert 590 < one.left <= 600
    assert under_way() == ()
    with pytest.raises(NotReady):
        wait(lambda: None, deadline=0, what="nothing")
    assert under_way() == ()


def test_of_waits_within_each_other_the_outer_one_is_told() -> None:
    with waiting_for("the whole", 60), waiting_for("a part", 5):
        assert [one.what for one in under_way()] == ["the whole"]


def test_a_reason_that_cannot_be_had_ends_no_wait(impatient: None) -> None:
    asked: list[int] = []

    def error() -> str:
        asked.append(1)
        raise NotReady("the log cannot be read")

    assert wait(lambda: bool(asked), deadline=5, what="it", error=error)


@pytest.mark.parametrize(
    ("one", "words"),
    [
        (Wait("db-1 to serve", 60.4), "waiting for db-1 to serve (times out in 60 s)"),
        (
            Wait("db-1", 601, "the log:\nFATAL: a\n"),
            "waiting for db-1: FATAL: a (times out in 10 min)",
        ),
        (Wait("a copy", 30 * module.DAY, "copying"), "waiting for a copy: copying"),
        (Wait("an answer", 0.4), "waiting for an answer"),
    ],
)
def test_words(one: Wait, words: str) -> None:
    one.began = time.monotonic()
    assert module.words(one) == words


def test_secrets_in_a_reason_stay_secret() -> None:
    redaction.remember({"sesame-sesame"})
    assert "sesame" not in module.words(Wait("a", 1, "password sesame-sesame is wrong"))


def test_where_nobody_looks_a_line_comes_now_and_then() -> None:
    now = module.Now()
    told = [second for second in range(100) if now("a", second)]
    assert told == [5, 35, 65, 95]
    assert now("b", 7)


def test_a_line_without_news_comes_ever_more_rarely() -> None:
    now = module.Now()
    assert [second for second in range(999) if now("a", second, "")] == [
        5,
        35,
        95,
        215,
        455,
        695,
        935,
    ]
    assert now("a", 965, "the reason")


def test_a_command_on_a_machine_is_shown_by_its_work() -> None:
    with waiting.waiting_for_command("db3", 0):
        assert list(map(module.words, under_way())) == ["waiting for db3 to answer"]
    with waiting.working("set up postgres-3"), waiting.waiting_for_command("db3", 0):
        assert list(map(module.words, under_way())) == ["set up postgres-3"]


def test_a_question_that_nobody_waits_for_is_not_shown() -> None:
    with waiting.in_background(), waiting.waiting_for_command("db3", 0):
        assert under_way() == ()


def test_machines_that_share_a_step_get_one_line(impatient: None) -> None:
    written = io.StringIO()
    shown, other = module.PlainProgress(Console(file=written)), Change("machine.b", Action.CREATE)
    for change in (CHANGE, other):
        shown.change_started(change)
    shown.step_started(CHANGE, "install packages on db1")
    behind = threading.Thread(target=shown.step_started, args=(other, "install packages on db1"))
    behind.start()
    behind.join()
    with waiting_for("9 packages", 60):
        shown.tick()
    assert written.getvalue().count("so far") == 1


def test_a_command_without_a_terminal_tells_on_standard_error(
    impatient: None, capsys: pytest.CaptureFixture[str]
) -> None:
    told = io.StringIO()
    with telling(), waits(reason="starting up"):
        eventually(lambda: told.write(capsys.readouterr().err) > 0)
        print_json({"one": "document"})
    assert told.getvalue().startswith("waiting for db-1 to serve")
    assert json.loads(capsys.readouterr().out) == {"one": "document"}


@pytest.mark.parametrize("terminal", [True, False], ids=["terminal", "pipe"])
def test_an_apply_tells_what_its_steps_wait_for(impatient: None, terminal: bool) -> None:  # noqa: FBT001
    written = io.StringIO()
    console = Console(file=written, force_terminal=terminal, width=200)
    with module.progress(console) as shown:
        shown.change_started(CHANGE)
        shown.step_started(CHANGE, "start patroni")
        with waiting_for("patroni to be ready", 60):
            eventually(lambda: "waiting for patroni to be ready" in written.getvalue())
        shown.change_ended(CHANGE, None)


def test_a_long_step_that_waits_for_nothing_is_told_too(impatient: None) -> None:
    written = io.StringIO()
    with module.progress(Console(file=written, width=200)) as shown:
        shown.change_started(CHANGE)
        shown.step_started(CHANGE, "install packages")
        eventually(lambda: "machine.db-1: 0 s so far: install packages" in written.getvalue())


def test_an_apply_takes_the_terminal_over_from_a_wait(impatient: None) -> None:
    """There is one place for lines that change; both at once would be an error of the terminal."""
    written = io.StringIO()
    console = Console(file=written, force_terminal=True, width=200)
    with module.long_waits(console), waits():
        eventually(lambda: "db-1 to serve" in written.getvalue())
        with module.progress(console) as shown:
            shown.change_started(CHANGE)
            shown.change_ended(CHANGE, None)
        assert "created" in written.getvalue()


def test_only_an_urgent_wait_is_printed_after_its_first_second() -> None:
    out = io.StringIO()
    console, now = Console(file=out), module.Now()
    with waiting_for("long transactions to end", 4) as shown:
        shown.began -= 1.5
        module.print_plain_waits(console, now)
        assert not out.getvalue()
        shown.is_urgent = True
        module.print_plain_waits(console, now)
    assert out.getvalue().startswith("waiting for long transactions to end")
