"""`pgstead failover`: what it shows, what it refuses, and what it writes to etcd."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from pgstead.cli.app import app
from pgstead.clusters.patroni.succession import Succession
from pgstead.errors import ClientError, NotReady, PgsteadError, Refused, SpecError
from pgstead.operations import failover
from pgstead.operations.failover import plan_failover
from pgstead.operations.up import up
from support.agent_views import TERM, config, stored, sync, unfit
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
        (
            succession("ab", sync("", of="b"), config(synchronous_mode="on", slots={"s": 1}), b=9),
            None,
            "b",
            ["it cannot be proved that b has every acknowledged commit"],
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
    assert document.keys() == {"to", "positions", "at_risk", "seconds"}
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
