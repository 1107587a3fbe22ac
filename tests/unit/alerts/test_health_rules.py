"""The rules of health, on facts that `status` has recorded of a real cluster.

The expected subjects are the keys of alerts, which no release may change.
"""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from pgstead.agent.health.facts import (
    NO_ANSWER,
    NOT_ASKED,
    AgentReport,
    BalancerAnswer,
    Cause,
    EtcdAnswer,
    EtcdFacts,
    Facts,
    Listing,
    MachineFacts,
    PatroniAnswer,
    Reported,
    Unknown,
)
from pgstead.agent.health.finding import PROBLEM, WARNING, Finding, stored_finding
from pgstead.agent.health.limits import A_DAY, USUAL_BACKUPS
from pgstead.agent.health.problems import NO_STANDBY, Disk
from pgstead.agent.health.records import joined_facts, recorded, replayed
from pgstead.agent.health.rules import findings
from pgstead.operations.status.facts import with_insides

GB = 2**30
HEALTHY: Facts = replayed(json.loads(Path(__file__).with_name("healthy_facts.json").read_text()))
LEADER, STANDBYS, BALANCER = "postgres-2", ("postgres-1", "postgres-3"), "load-balancer-1"
DEAD = {"answer": NO_ANSWER, "listing": NOT_ASKED, "inside": NOT_ASKED, "pooler": NOT_ASKED}
NOT_STREAMING = {"answer": NOT_ASKED, "listing": Listing("running", serves=False)}


def changed(facts: Facts, *names: str, **changes: Any) -> Facts:
    machines = (replace(each, **changes) if each.name in names else each for each in facts.machines)
    return replace(facts, machines=tuple(machines))


def with_cluster(facts: Facts, **changes: Any) -> Facts:
    return replace(facts, clusters=(replace(facts.clusters[0], **changes), *facts.clusters[1:]))


def on_hosts(facts: Facts) -> Facts:
    hosts = (replace(machine, host=f"db{machine.name[-1]}") for machine in facts.machines[:-1])
    return replace(facts, machines=tuple(hosts))


def judge(facts: Facts) -> dict[str, Finding]:
    """Also after the facts have been recorded."""
    direct = findings(facts, {"first": USUAL_BACKUPS})
    copy = replayed(json.loads(json.dumps(recorded(facts))))
    assert findings(copy, {"first": USUAL_BACKUPS}) == direct
    return {finding.subject: finding for finding in direct}


def inside(name: str, **changes: Any) -> dict[str, Any]:
    (machine,) = (machine for machine in HEALTHY.machines if machine.name == name)
    assert not isinstance(machine.inside, Unknown)
    return {**machine.inside, **changes}


def test_a_healthy_cluster_has_no_finding() -> None:
    assert judge(HEALTHY) == {}


@pytest.mark.parametrize(
    ("machine", "changes", "subject", "text"),
    [
        ("postgres-1", DEAD, "postgres-1", "postgres-1: does not answer"),
        ("postgres-1", NOT_STREAMING, "postgres-1", "running (it does not stream)"),
        ("postgres-1", {"listing": Unknown("gone")}, "postgres-1", "running, without etcd"),
        (LEADER, {"answer": PatroniAnswer("crashed", "primary")}, LEADER, "crashed"),
        (LEADER, {"answer": PatroniAnswer("unknown", "primary")}, LEADER, "does not answer"),
        ("postgres-1", {"answer": PatroniAnswer("running", "primary")}, "writers", "several"),
        ("etcd-1", {"answer": EtcdAnswer(healthy=False)}, "etcd-1", "etcd-1: unhealthy"),
        ("etcd-1", {"space": (9e8, 1e9)}, "etcd-1 space", "etcd uses 858 MB of 954 MB"),
        (BALANCER, {"answer": BalancerAnswer(2)}, BALANCER, "2 servers take writes"),
        (BALANCER, {"pooler": NO_ANSWER}, BALANCER, "its connection pooler does not answer"),
        (BALANCER, {"cause": Cause("no keepalived", is_down=True)}, BALANCER, "no keepalived"),
        (LEADER, {"disks": (Disk("/srv", 100 * GB, 9 * GB),)}, f"{LEADER} disk /srv filling", "up"),
        (LEADER, {"disks": (Disk("/srv", 100 * GB, 1),)}, f"{LEADER} disk /srv", "is full"),
        (LEADER, {"full_in": {"/": 7200}}, f"{LEADER} disk / filling", "full in about 2 hours"),
        (LEADER, {"inside": Unknown("timeout")}, f"{LEADER} checks", "new session (timeout)"),
        (LEADER, {"inside": inside(LEADER, read_only="on")}, f"{LEADER} checks read-only", "fail"),
        (LEADER, {"agent": AgentReport(runs=False)}, f"{LEADER} agent", "does not run"),
        (LEADER, {"agent": AgentReport(errors={"a": "b"})}, f"{LEADER} agent", "task a fails: b"),
        (LEADER, {"agent": AgentReport(takeover_problems=("x",))}, f"{LEADER} takeover", ": x"),
        (LEADER, {"agent": AgentReport(unready="no nft")}, "fast_failover", f"{LEADER}: no nft"),
    ],
)
def test_one_fault_of_a_machine_is_one_finding(
    machine: str, changes: dict[str, Any], subject: str, text: str
) -> None:
    judged = judge(changed(HEALTHY, machine, **changes))
    assert list(judged) == [subject]
    assert text in judged[subject]


@pytest.mark.parametrize(
    ("changes", "subjects"),
    [
        ({"paused": True}, ["Patroni is paused: no failover will happen"]),
        ({"has_standby": False}, [NO_STANDBY.subject]),
        ({"has_standby": False, "synchronous": False}, []),
        ({"has_standby": False, "follows": True}, []),
        ({"follows": True, "receives_wal": False}, ["shop source"]),
        ({"has_leader": False, "awaited": ("postgres-1",)}, ["leader", "succession"]),
        ({"has_leader": Unknown("no etcd")}, []),
        ({"lost_slots": {"cdc": "a failover"}}, ["shop slot cdc"]),
    ],
)
def test_faults_of_the_cluster(changes: dict[str, Any], subjects: list[str]) -> None:
    assert list(judge(with_cluster(HEALTHY, **changes))) == subjects


def test_a_dead_host_is_one_finding_that_names_it() -> None:
    names = ("etcd-1", "postgres-1", BALANCER)
    facts = changed(on_hosts(HEALTHY), *names, **DEAD, is_reached=False)
    (finding,) = judge(facts).values()
    assert finding == "postgres-1, etcd-1, load-balancer-1: host db1 does not answer"
    assert (finding.subject, finding.host, finding.covers) == ("postgres-1", "db1", names[::2])
    refusing = judge(changed(facts, "etcd-1", is_reached=True))
    assert list(refusing) == list(names)
    assert refusing["etcd-1"] == "etcd-1: does not answer (host db1)"


def test_what_follows_from_the_lack_of_a_leader_is_no_finding_of_its_own() -> None:
    facts = changed(with_cluster(HEALTHY, has_leader=False), LEADER, **DEAD)
    facts = changed(changed(facts, *STANDBYS, **NOT_STREAMING), BALANCER, answer=BalancerAnswer(0))
    assert list(judge(facts)) == [LEADER, "leader"]
    assert BALANCER in judge(changed(facts, BALANCER, pooler=NO_ANSWER))
    silent = judge(changed(HEALTHY, LEADER, *STANDBYS, **DEAD))
    assert silent["leader"] == "no PostgreSQL server of the cluster answers"


def test_a_holder_of_the_leader_key_that_is_not_promoted_is_no_leader() -> None:
    waiting = Listing("running", serves=True, awaits_promotion=True)
    judged = judge(changed(HEALTHY, LEADER, answer=NOT_ASKED, listing=waiting))
    assert list(judged.values()) == [f"{LEADER}: takes no writes", "Patroni has no leader"]


def test_a_lost_quorum_is_one_finding_beside_the_members_that_are_gone() -> None:
    facts = changed(HEALTHY, "etcd-1", "etcd-2", answer=NO_ANSWER)
    facts = changed(facts, "etcd-3", answer=EtcdAnswer(healthy=False))
    facts = changed(facts, LEADER, *STANDBYS, listing=Unknown("not listed"))
    assert list(judge(facts)) == ["etcd-1", "etcd-2", "quorum"]
    full = changed(
        HEALTHY, "etcd-1", "etcd-2", "etcd-3", answer=EtcdAnswer(healthy=False, no_space=True)
    )
    assert "quorum" not in judge(full)
    refused = judge(replace(HEALTHY, etcd=(EtcdFacts("shop", Unknown("wrong password")),)))
    assert refused["quorum"].startswith("etcd cannot be used (wrong password)")


def test_each_of_two_clusters_is_judged_by_itself_and_named() -> None:
    members = [machine for machine in HEALTHY.machines if machine.kind == "patroni"]
    others = (replace(each, name=f"books-{each.name[-1]}", cluster="books") for each in members)
    books = replace(HEALTHY.clusters[0], name="books")
    both = replace(
        HEALTHY, machines=(*HEALTHY.machines, *others), clusters=(books, *HEALTHY.clusters)
    )
    assert judge(both) == {}
    assert judge(with_cluster(both, has_leader=False, paused=True)) == {
        "books leader": "books: Patroni has no leader",
        "books paused": "books: Patroni is paused: no failover will happen",
    }


def test_machines_in_maintenance_and_a_stopped_stack() -> None:
    assert judge(changed(HEALTHY, "postgres-1", **DEAD, rests=True)) == {}
    names = (machine.name for machine in HEALTHY.machines)
    stopped = changed(HEALTHY, *names, **DEAD, cause=Cause("stopped", is_down=True))
    assert list(judge(stopped)) == ["the stack"]


def test_backups_are_judged_at_the_time_of_the_facts() -> None:
    later = judge(replace(HEALTHY, at=HEALTHY.at + 90 * A_DAY))
    assert list(later) == ["shop backups late", "shop backups unchecked"]


@pytest.mark.parametrize(
    ("state", "changes", "subjects"),
    [
        ({}, {}, {"shop backups none-yet": WARNING}),
        ({"failed": "no space"}, {}, {"shop backups failed": PROBLEM}),
        ({}, {"error": "no route"}, {"shop backups": PROBLEM}),
        ({}, {"follows": True}, {}),
    ],
)
def test_the_lack_of_any_backup_is_a_warning_unless_its_cause_is_known(
    state: dict[str, Any], changes: dict[str, Any], subjects: dict[str, Any]
) -> None:
    (backups,) = HEALTHY.backups
    assert not isinstance(backups.state, Unknown)
    empty = replace(backups, state={**backups.state, "taken": (), **state}, **changes)
    judged = judge(replace(HEALTHY, backups=(empty,)))
    assert {subject: finding.severity for subject, finding in judged.items()} == subjects


def test_a_backup_that_is_seen_ends_an_agents_report_that_there_is_none() -> None:
    earlier = Reported(stored_finding("shop backups none-yet", "none yet", WARNING), 50)
    assert judge(replace(HEALTHY, reported=(earlier,))) == {}
    assert list(judge(replace(HEALTHY, backups=(), reported=(earlier,)))) == [
        "shop backups none-yet"
    ]


@pytest.mark.parametrize(
    ("served", "subjects"),
    [(("m1", "m3"), []), (("m1", "m3$member"), []), (("m1", "pg_basebackup"), ["postgres-3"])],
)
def test_a_standby_streams_only_if_the_leader_agrees(
    served: tuple[str, ...], subjects: list[str]
) -> None:
    facts = changed(HEALTHY, LEADER, answer=PatroniAnswer("running", "primary", standbys=served))
    for name in STANDBYS:
        answer = PatroniAnswer("running", "replica", streams=True, name=f"m{name[-1]}")
        facts = changed(facts, name, answer=answer)
    assert list(judge(facts)) == subjects


def test_a_slot_that_no_standby_has_is_a_warning() -> None:
    def having(name: str, *slots: str) -> dict[str, Any]:
        usual = {"logical": True, "active": True, "safe": None, "lost": False, "kept": 0, "age": 0}
        return inside(name, slots=[{"name": slot, **usual} for slot in slots])

    answers = {LEADER: having(LEADER, "pgstead_own", "copied", "read")}
    assert judge(with_insides(HEALTHY, (), answers)) == {}
    answers["postgres-1"] = having("postgres-1", "copied", "old")
    (finding,) = judge(with_insides(HEALTHY, (), answers)).values()
    assert (finding.subject, finding.severity) == ("slot read", WARNING)


def test_what_an_agent_has_seen_has_its_age_and_yields_to_what_is_seen_now() -> None:
    contents = {"app": {"indexes": ["orders_idx"], "sequences": []}}
    judged = judge(
        changed(HEALTHY, LEADER, inside=inside(LEADER, contents=contents, ages={"app": 600}))
    )
    assert (
        "orders_idx (seen by an agent 10 minutes ago)" in judged[f"{LEADER} checks indexes of app"]
    )
    report = Reported(Finding("it was down", key="").on("postgres-1"), 120)
    reported = replace(HEALTHY, reported=(report,))
    assert (
        judge(reported)["postgres-1"] == "postgres-1: it was down (seen by an agent 2 minutes ago)"
    )
    assert judge(changed(reported, "postgres-1", **DEAD))["postgres-1"].endswith("not answer")


def test_parts_of_the_facts_about_one_machine_give_one_finding() -> None:
    silent = changed(HEALTHY, "postgres-1", **DEAD)
    why = Cause("patroni is stopped", is_down=True)
    services = Facts((MachineFacts("postgres-1", cause=why),))
    joined = replace(joined_facts([silent, services]), at=HEALTHY.at)
    assert list(judge(joined).values()) == ["postgres-1: patroni is stopped"]
