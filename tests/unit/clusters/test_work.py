"""Readings of a server's work as progress: nothing that goes on for ever counts."""

from __future__ import annotations

from collections.abc import Iterable
from unittest.mock import Mock

import pytest

from pgstead.agent.common.progress import Progress
from pgstead.agent.postgres.work import COPYING_DATA, RUNNING, STARTING, Work
from pgstead.clusters import work

GB = 1 << 30


def follow(
    readings: Iterable[tuple[Work | None, int]], monkeypatch: pytest.MonkeyPatch
) -> Progress:
    """One reading a minute, each with the leader's answer: its position, or its size."""
    monkeypatch.setattr(work, "QUIET_SECONDS", 0)
    amounts, progress = work.ServerWork({"db2": Mock()}, [Mock()]), Progress(0)
    for minute, (reading, answer) in enumerate(readings):
        monkeypatch.setattr(work, "_read", Mock(return_value=reading))
        monkeypatch.setattr(work, "_ask", Mock(return_value=answer))
        progress.note(60 * minute, amounts())
    return progress


def standby(replayed: float, leader: float) -> tuple[Work, int]:
    return Work(RUNNING, 7, replayed=int(replayed * GB), streams=True), int(leader * GB)


def test_a_copy_shows_the_time_left(monkeypatch: pytest.MonkeyPatch) -> None:
    progress = follow(((Work(COPYING_DATA, 7, n * GB), 70 * GB) for n in range(11)), monkeypatch)
    assert progress.text == "db2 copying: 10 GB of 70 GB, about 1 hour left"


def test_the_source_tells_of_a_copy_to_a_machine_without_access(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    progress = follow(((None, n * GB) for n in range(1, 11)), monkeypatch)
    assert (progress.moved, progress.text) == (9 * 60, "copying: 10 GB")


def test_a_copy_that_always_fails_is_no_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = (Work(COPYING_DATA, n // 5, n % 5 * GB, disk=(n + 1) * GB) for n in range(100))
    assert follow(((attempt, 70 * GB) for attempt in attempts), monkeypatch).moved == 14 * 60


def test_a_recovery_that_always_fails_is_no_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = (Work(STARTING, n // 5, replayed=(n % 5 + 1) * GB) for n in range(100))
    assert follow(((attempt, 0) for attempt in attempts), monkeypatch).moved == 14 * 60


def test_a_standby_that_keeps_up_prolongs_no_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    assert follow((standby(n, n + 0.01) for n in range(1, 100)), monkeypatch).moved == 0


def test_replay_beyond_the_first_goal_counts_only_while_the_lag_shrinks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert follow((standby(1 + n, 10 + 2 * n) for n in range(50)), monkeypatch).moved == 10 * 60
    gaining = follow((standby(1 + 2 * n, 61 + n) for n in range(50)), monkeypatch)
    assert gaining.moved == 49 * 60
    assert gaining.text == "db2 catching up: 18 GB of 29 GB, about 11 minutes left"
