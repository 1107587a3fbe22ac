"""`pgstead failover`: what it shows, what it refuses, and what it writes to etcd."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from pgstead.agent.backups.timelines import Archived, TakenBackup, Timeline
from pgstead.agent.daemon.keys import RECOVERY
from pgstead.agent.failover.succession import awaited_members, nominee
from pgstead.agent.health.clusters import waiting_problems
from pgstead.cli.app import app
from pgstead.clusters.backups.archive_end import Archive, Archives
from pgstead.clusters.patroni.succession import Succession
from pgstead.errors import ClientError, NotReady, PgsteadError, Refused, SpecError
from pgstead.operations.availability import failover
from pgstead.operations.availability.failover import (
    lossless_candidate,
    plan_failover,
    with_archives,
)
from pgstead.operations.lifecycle.up import up
from support.agent_views import TERM, config, stored, unfit
from support.asking import ASKING
from support.successions import succession, wal

PROVED, ALONE = succession("abc", b=2**24, c=2**23), succession("abc", b=2**24)
MAY_HAVE = "a or c may have acknowledged commits that b lacks"


@pytest.mark.parametrize(
    ("seen", "to", "candidate", "at_risk"),
    [
        (PROVED, None, "b", []),
        (succession("abc", b=1, c=2), None, "c", []),
        (ALONE, None, "b", [MAY_HAVE]),
        (PROVED, "c", "c", ["b has 8 MB more WAL than c, and will be rewound", "a may have"]),
        (succession("abc", b=9, c=wal(1, 2)), "b", "b", ["c has a newer timeline", "a may have"]),
        (
            succession("abc", {"status": stored({"optime": 3072})}, b=1024),
            None,
            "b",
            [MAY_HAVE, "b is 2 kB of WAL behind the last position that a leader reported"],
        ),
        (
            succession("abc", config(synchronous_mode_strict=False), b=9, c=9),
            None,
            "b",
            ["replication is not strictly synchronous"],
        ),
    ],
)
def test_what_may_be_lost(
    seen: Succession, to: str | None, candidate: str, at_risk: list[str]
) -> None:
    plan = plan_failover(seen, to)
    assert plan.candidate == candidate
    assert [
        risk[: len(start)] for risk, start in zip(plan.at_risk, at_risk, strict=True)
    ] == at_risk


def test_a_position_says_why_it_may_not_be_the_whole_truth() -> None:
    reports: Any = {"b": 9, "c": wal(1, replayed=False), "d": wal(1, catching_up=True), "e": 1}
    plan = plan_failover(succession("abcde", never_lead="e", **reports), None)
    assert [position.note for position in plan.positions] == [
        "the last leader; does not answer",
        "",
        "may have more WAL than it reports",
        "a new copy that has not caught up",
        "never leads",
    ]


@pytest.mark.parametrize(
    ("seen", "to", "error", "message"),
    [
        (PROVED, "x", SpecError, "there is no member x"),
        (succession("abc", never_lead="c", b=9, c=9), "c", SpecError, "c never leads"),
        (ALONE, "c", NotReady, "c cannot take over: its PostgreSQL or its Patroni does not answer"),
        (succession("abc", unfit("b"), b=9), "b", NotReady, "b cannot take over: its disk hangs"),
        (succession("abc"), None, NotReady, "no member that may lead answers"),
        (succession("abc", a=wal(9, primary=True), b=9), None, Refused, "a runs as a primary"),
        (succession("abc", config(pause=True), b=9), None, Refused, "Patroni is paused"),
        (succession("abc", config(standby_cluster={"port": 1})), None, Refused, "another site"),
    ],
)
def test_what_no_option_overrides(
    seen: Succession, to: str | None, error: type[PgsteadError], message: str
) -> None:
    with pytest.raises(error, match=message):
        plan_failover(seen, to)


def archived(*segments: int, fork: int = 0, has_backup: bool = True) -> Archives:
    """Those segments are on timeline 3 if that began at a `fork`. ALONE's WAL ends with the 0th."""
    rows = tuple(Archived(number << 24, (number + 1) << 24) for number in segments)
    lines = [Timeline(1, 0, archived=rows)]
    if fork:
        lines = [Timeline(1, 0), Timeline(3, 5, {1: fork}, archived=rows)]
    backups = (TakenBackup("full", "full", 1, 2, 0, 0, 1, 100),) * has_backup
    return Archives((Archive("", "7", 2**24, backups, tuple(lines), lines[-1]),))


@pytest.mark.parametrize(
    ("archives", "replay", "risk"),
    [
        (archived(0), "", MAY_HAVE),
        (archived(0, 1), "16 MB more WAL than b, which b replays first", MAY_HAVE),
        (archived(1, fork=2**24 + 8), "a newer timeline than b, which b replays first", MAY_HAVE),
        (archived(0, fork=200), "so b is first restored to its end", MAY_HAVE),
        (archived(0, fork=200, has_backup=False), "", "neither b nor a backup leads to its end"),
        (archived(0, 2), "", "neither b nor a backup leads to its end"),
        (Archives(unreadable=("it hangs",)), "", "may have more, but cannot be read: it hangs"),
    ],
)
def test_the_archive_counts_as_a_survivor(archives: Archives, replay: str, risk: str) -> None:
    plan = with_archives(plan_failover(ALONE, None), ALONE, archives, replay=True)
    assert replay in plan.replay if replay else not plan.replay
    assert risk in plan.at_risk[-1]
    if replay:
        plan = with_archives(plan_failover(ALONE, None), ALONE, archives, replay=False)
        assert not plan.replay
        assert plan.at_risk[-1].endswith("which is not replayed")
    proved = with_archives(plan_failover(PROVED, None), PROVED, archives, replay=True)
    assert (proved.archive, proved.replay, proved.at_risk) == (plan.archive, "", ())


@pytest.mark.parametrize(
    ("strict", "reports", "candidate"),
    [
        (True, {"a": 9}, ""),
        (True, {"a": 1, "c": 9}, "c"),
        (False, {"a": 1, "c": 9}, ""),
        (False, {"a": 1, "b": 1, "c": 9}, "c"),
    ],
)
def test_whom_a_recovery_promotes(*, strict: bool, reports: Any, candidate: str) -> None:
    held = {"leader": stored(RECOVERY), "sync": None}
    seen = succession("abc", held, config(synchronous_mode_strict=strict), **reports)
    assert lossless_candidate(seen) == candidate
    assert not nominee(seen.view, seen.roster, seen.reports)
    (problem,) = waiting_problems(awaited_members(seen.view, seen.roster, seen.reports), "FILE")
    assert "a recovery has yet to compare the members" in problem


@dataclass
class Cluster:
    """Each reading takes the next of `readings`; the last one stays."""

    readings: list[Succession | ClientError] = field(default_factory=list)
    given: list[tuple[str, int, bool]] = field(default_factory=list)
    key_is_unchanged: bool = True
    alerts: list[str] = field(default_factory=list)

    def read(self, *_: object) -> Succession:
        reading = self.readings.pop(0) if self.readings[1:] else self.readings[0]
        if isinstance(reading, ClientError):
            raise reading
        return reading

    def give(self, _etcd: object, _scope: object, to: str, term: int, *, accept_loss: bool) -> bool:
        self.given += [(to, term, accept_loss)] * self.key_is_unchanged
        return self.key_is_unchanged

    def run(self, *words: str) -> Result:
        return CliRunner().invoke(app, ["failover", *words])


@pytest.fixture
def cluster(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    file = folder / "pgstead.yaml"
    file.write_text("name: shop\nplatform: {kind: memory}\ncluster: {etcd: {members: 1}}\n")
    up(file, ASKING)
    made, members = Cluster(), [SimpleNamespace(name=name, scope="shop") for name in "abc"]
    monkeypatch.setattr(failover, "patroni_members", lambda _: members)
    monkeypatch.setattr(failover, "read_succession", made.read)
    monkeypatch.setattr(failover, "note_accepted_loss", lambda *given: made.alerts.append(given[3]))
    monkeypatch.setattr(failover, "give_leader_key", made.give)
    monkeypatch.setattr(failover, "api", lambda _: SimpleNamespace(leads=lambda: True))
    return made


def test_an_alert_is_sent_only_if_commits_are_given_up(cluster: Cluster) -> None:
    cluster.readings = [PROVED]
    assert cluster.run("--yes", "--accept-loss").exit_code == 0
    cluster.readings = [ALONE]
    assert (cluster.run("--yes").exit_code, cluster.alerts) == (1, [])
    assert cluster.run("--yes", "--accept-loss").exit_code == 0
    (alert,) = cluster.alerts
    assert alert.startswith(f"b is to lead; {MAY_HAVE}")


def test_a_possible_loss_is_shown_and_needs_its_option(cluster: Cluster) -> None:
    cluster.readings = [ALONE]
    refused = cluster.run("--yes")
    assert refused.stdout.splitlines()[:5] == [
        "member  timeline  end of WAL",
        "a       -         -             the last leader; does not answer",
        "b       1         0/1000000",
        "c       -         -             does not answer",
        "What may be lost:",
    ]
    assert isinstance(refused.exception, Refused)
    assert "--accept-loss" in str(refused.exception.hint)
    document = json.loads(cluster.run("--yes", "--format", "json").stdout)
    assert (len(document["at_risk"]), document["seconds"]) == (1, None)
    unasked = cluster.run("--accept-loss")
    assert "cannot ask without a terminal: Promote b?" in str(unasked.exception)
    assert cluster.given == []
    told = cluster.run("--yes", "--accept-loss").stdout
    assert "b is the new leader" in told
    assert "It has no standby" in told
    assert cluster.given == [("b", TERM, True)]


def test_the_guard_still_checks_a_promotion_that_is_proved(cluster: Cluster) -> None:
    cluster.readings = [PROVED]
    done = cluster.run("--yes", "--accept-loss", "--format", "json")
    document = json.loads(done.stdout)
    assert document.keys() == {"to", "positions", "at_risk", "archive", "replay", "seconds"}
    assert (document["to"], document["at_risk"]) == ("b", [])
    assert document["positions"][2] == {"member": "c", "timeline": 1, "lsn": "0/800000", "note": ""}
    assert "b has every acknowledged commit." in done.stderr
    assert cluster.given == [("b", TERM, False)]


def test_an_accepted_loss_frees_a_guard_that_cannot_repeat_the_proof(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.readings = [PROVED]
    member = SimpleNamespace(leads=lambda: cluster.given[-1][2])
    monkeypatch.setattr(failover, "api", lambda _: member)
    monkeypatch.setattr(failover, "GUARD_SECONDS", 0.0)
    assert "b is the new leader" in cluster.run("--yes", "--accept-loss").stdout
    assert cluster.given == [("b", TERM, False), ("b", TERM, True)]


def test_a_promotion_may_take_any_time_while_its_replay_advances(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = SimpleNamespace(leads=lambda: not cluster.readings[1:])
    monkeypatch.setattr(failover, "api", lambda _: member)
    monkeypatch.setattr(failover, "DEADLINE", 0.0)
    cluster.readings = [succession("abc", b=wal(9, backlog=left), c=1) for left in range(5, 0, -1)]
    assert "b is the new leader" in cluster.run("--yes").stdout
    cluster.readings = [succession("abc", b=wal(9, backlog=5), c=1)] * 5
    assert "b has the leader key, but is not promoted yet" in str(cluster.run("--yes").exception)


def test_nothing_is_written_if_the_cluster_changes_after_the_question(cluster: Cluster) -> None:
    silent = ClientError("no member answers")
    for readings, key_is_unchanged, message in (
        ([PROVED, ALONE], True, "the cluster has changed meanwhile"),
        ([ALONE, succession("abc", b=1, c=2)], True, "the cluster has changed meanwhile"),
        ([ALONE, succession("abc", a=wal(9, primary=True), b=9)], True, "a runs as a primary"),
        ([ALONE], False, "the cluster has changed meanwhile"),
        ([silent], True, "cannot be read: no member answers"),
    ):
        cluster.readings, cluster.key_is_unchanged = list(readings), key_is_unchanged
        assert message in str(cluster.run("--yes", "--accept-loss").exception)
        assert cluster.given == []
