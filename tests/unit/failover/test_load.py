"""A leader's load explains its slowness, and nothing else."""

from __future__ import annotations

import os
from types import SimpleNamespace

import pytest

from pgstead.agent.daemon.member import LocalMember, Tls
from pgstead.agent.failover.leader_health import LeaderHealth
from pgstead.agent.failover.load import ENDED, LoadGauge, ProcessState, read_process
from pgstead.agent.failover.probes import Probe

IDLE, RUNNING = ProcessState(False, 1, 0), ProcessState(True, 1, 0)
QUERIES = {str(pid): RUNNING for pid in range(8)}


def test_a_process_is_read_from_proc() -> None:
    own = read_process(str(os.getpid()))
    assert own.running
    assert own.faults > own.page_ins
    assert read_process("0") == ENDED


def test_many_queries_are_load_while_the_postmaster_forks_and_the_disk_works() -> None:
    gauge = LoadGauge()
    assert gauge.is_busy(IDLE, QUERIES, 0, disk_hangs=False)
    assert not gauge.is_busy(IDLE, {"1": RUNNING, "2": IDLE}, 2, disk_hangs=False)
    assert not gauge.is_busy(IDLE, QUERIES, 4, disk_hangs=True)
    assert not gauge.is_busy(IDLE, QUERIES, 6, disk_hangs=False)
    assert gauge.is_busy(IDLE._replace(faults=2), QUERIES, 8, disk_hangs=False)


def test_a_postmaster_that_never_rests_has_a_queue_of_logins() -> None:
    gauge = LoadGauge()
    assert [gauge.is_busy(RUNNING, {}, now, disk_hangs=False) for now in (0, 2)] == [False, True]


def test_paging_is_load_even_if_it_occupies_the_disk() -> None:
    gauge = LoadGauge()
    assert not gauge.is_busy(IDLE, {"1": ProcessState(False, 900, 900)}, 0, disk_hangs=True)
    assert gauge.is_busy(IDLE, {"1": ProcessState(False, 1000, 1000)}, 2, disk_hangs=True)


@pytest.fixture
def health(monkeypatch: pytest.MonkeyPatch) -> LeaderHealth:
    """A standby that works, and that got its last WAL at the time 100."""
    monkeypatch.setattr(Probe, "start", lambda _: None)
    member = LocalMember("b", "shop", "", 5432, "", "", "", "postgres", "", Tls(""))
    own = SimpleNamespace(member=member, received=100, advanced=100, steady=lambda now: now)
    works = SimpleNamespace(good_for=lambda now: now)
    made = LeaderHealth("192.0.2.1", own, works, stall=1, since=0)
    made._peers["c"], made.lease = works, 20
    made._answers.answered = made._connections.answered = True
    return made


def test_only_a_leader_whose_kernel_is_not_heard_is_silent(health: LeaderHealth) -> None:
    health._answers.waiting = 100
    assert health.silent_for(107) == 7
    health._answers.session.kernel_silence = lambda _: 0.0
    assert (health.silent_for(107), health.stalled_for(107)) == (0, 7)


@pytest.mark.parametrize("probe", ["_answers", "_connections"])
def test_a_report_of_load_excuses_slowness_for_ten_seconds_or_until_it_is_taken_back(
    health: LeaderHealth, probe: str
) -> None:
    getattr(health, probe).waiting = 100
    health.hear_of_load({"busy": 1.0}, 100)
    health.hear_of_load({"busy": 1.0}, 105)
    assert (health.stalled_for(109), health.stalled_for(111)) == (0, 11)
    health.hear_of_load({"busy": 2.0}, 111)
    health.hear_of_load({}, 112)
    assert health.stalled_for(120) == 0
    health.hear_of_load({"ready": True}, 120)
    assert health.stalled_for(120) == 20


def test_the_servers_own_word_counts_for_a_lease_unless_its_postmaster_stands_still(
    health: LeaderHealth,
) -> None:
    health._connections.waiting, health._answers.crowded_at = 100, 115
    assert (health.stalled_for(119), health.stalled_for(121)) == (0, 21)
    health.hear_of_load({"busy": 0}, 119)
    assert health.stalled_for(119) == 19


def test_load_excuses_no_dead_host(health: LeaderHealth) -> None:
    health._answers.waiting = 100
    health.hear_of_load({"busy": 1.0}, 100)
    assert health.silent_for(102) == 2


def test_load_excuses_no_commit_that_waits_beside_prompt_answers(health: LeaderHealth) -> None:
    health._commits.waiting = 100
    health.hear_of_load({"busy": 1.0}, 105)
    assert health.stalled_for(107) == 7


def test_load_excuses_no_commit_that_waits_for_a_whole_lease(health: LeaderHealth) -> None:
    health._commits.waiting = health._answers.waiting = 100
    health.hear_of_load({"busy": 1.0}, 118)
    assert (health.stalled_for(119), health.stalled_for(121)) == (0, 21)


def test_load_excuses_no_large_answer_that_small_ones_overtake(health: LeaderHealth) -> None:
    health._commits.waiting = health._commits.large_asked = 100
    health._answers.waiting = 106
    health.hear_of_load({"busy": 1.0}, 105)
    health._answers._answered_questions.extend([99, 101, 102, 103, 104])
    assert health.stalled_for(107) == 0
    health._answers._answered_questions.append(105)
    assert health.stalled_for(107) == 7
