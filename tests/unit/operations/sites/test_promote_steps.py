"""What `promote` does around the promotion itself, with sites that only note it."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest

from pgstead.cli import signals, terminal
from pgstead.clusters import promotion
from pgstead.clusters.postgres import jobs
from pgstead.clusters.promotion import Seen, Server, Way
from pgstead.engine.resource import Step, Steps
from pgstead.errors import Interrupted, Refused
from pgstead.operations.sites import discovery, promote
from pgstead.operations.sites.promote import Promotion
from pgstead.waiting import interruption, pause


@pytest.fixture
def done(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    noted: list[str] = []
    monkeypatch.setattr(promote, "reconnect", Mock())
    monkeypatch.setattr(Promotion, "_record_content", Mock())
    monkeypatch.setattr(Promotion, "_wait_followed", lambda _: pause(0))
    monkeypatch.setattr(promotion, "wait_leading", lambda _: pause(0))
    monkeypatch.setattr(jobs, "hold", lambda _: noted.append("hold"))
    monkeypatch.setattr(jobs, "disable", lambda _: noted.append("disable"))
    yield noted
    interruption.clear()


def planned(way: Way, done: list[str], *, has_parted: bool = False) -> Promotion:
    pair = Mock(
        has_parted=has_parted, is_stack=not has_parted, other=None if has_parted else Mock()
    )
    pair.here.lead = lambda: done.append("promote")
    work = Promotion(pair)
    work.way = way
    return work


def take(work: Promotion) -> None:
    for step in work.steps():
        step.run()


@pytest.mark.parametrize(("when", "taken"), [("before", []), ("after", ["demote", "promote"])])
def test_ctrl_c_leaves_one_site_open(
    monkeypatch: pytest.MonkeyPatch, done: list[str], when: str, taken: list[str]
) -> None:
    def swap(here: Any, _: object, writes_stop: Any) -> Steps:
        if when == "before":
            interruption.set()
        writes_stop()
        yield Step("demote", lambda: done.append("demote"))
        interruption.set()
        yield Step("wait", lambda: pause(0))
        yield Step("promote", here.lead)

    monkeypatch.setattr(promotion, "swap", swap)
    with pytest.raises(Interrupted):
        take(planned(Way.SWAP, done))
    assert done == taken


def test_a_closed_terminal_ends_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(terminal, "err", lambda: Mock(print=Mock(side_effect=OSError)))
    terminal.say("demote")
    before = signal.getsignal(signal.SIGHUP)
    try:
        signals.outlive_terminal()
        assert signal.getsignal(signal.SIGHUP) is not signal.SIG_DFL
    finally:
        signal.signal(signal.SIGHUP, before)


@pytest.mark.parametrize(
    ("way", "enabled", "is_held", "taken"),
    [
        (Way.FORCE, ["subscription s"], False, ["hold", "promote", "disable"]),
        (Way.FORCE, [], False, ["promote"]),
        (Way.NOTHING, ["subscription s"], True, ["disable"]),
    ],
)
def test_a_copy_never_runs_the_jobs_of_its_source(
    monkeypatch: pytest.MonkeyPatch,
    done: list[str],
    *,
    way: Way,
    enabled: list[str],
    is_held: bool,
    taken: list[str],
) -> None:
    monkeypatch.setattr(promote, "note_accepted_loss", Mock())
    monkeypatch.setattr(jobs, "enabled", lambda _: enabled)
    monkeypatch.setattr(jobs, "is_held", lambda _: is_held)
    work = planned(way, done, has_parted=True)
    assert len(list(work._plan_jobs())) == ("hold" in taken)
    take(work)
    assert done == taken


def test_only_schedulers_are_not_preloaded() -> None:
    assert jobs.without_schedulers('pgaudit, "$libdir/pg_cron",timescaledb') == ["pgaudit"]
    assert jobs.without_schedulers("pg_cron") == jobs.without_schedulers("") == ["plpgsql"]


def test_stale_passwords_prevent_a_swap_only_while_writes_go_on(
    monkeypatch: pytest.MonkeyPatch, done: list[str]
) -> None:
    monkeypatch.setattr(discovery, "stale_passwords", lambda *_: {"app": "new"})
    work = planned(Way.SWAP, done)
    work.theirs = Seen(follows=True)
    work._check_passwords()
    work.theirs = Seen(False, "a", "primary", 1, {"a": Server(True, 9)})
    with pytest.raises(Refused, match="another password for app"):
        work._check_passwords()
