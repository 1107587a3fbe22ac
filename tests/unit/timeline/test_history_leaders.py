"""The cause and the outage of a change of leader, from what the new leader's agent knows."""

from __future__ import annotations

from typing import Any

import pytest

from pgstead.agent.alerts.news import told_events
from pgstead.agent.daemon.etcd import EtcdValue
from pgstead.agent.daemon.keys import SHUTDOWN_KEYS
from pgstead.agent.timeline.entries import leader_text
from pgstead.agent.timeline.leaders import Evidence, Sighting, explained
from pgstead.agent.timeline.records import Place, Record, record_of


def record(at: float, machine: str = "b", **facts: Any) -> Record:
    return record_of({"at": at, "text": "", **facts}, Place(machine, f"host-{machine}"))


PREVIOUS = record(1000, "a", topic="leader", leader="a")
SEEN = Sighting("a", at=9998, request=7, lease=1)
QUIET = {"failover": EtcdValue("{}", 7)}
ASKED = {"failover": EtcdValue("{}", 9)}
START = record(10004, topic="server", outcome="writable")
STOPPED = record(10003, "a", topic="server", outcome="stopped")
CRASHED = record(10000, "a", topic="server", outcome="crashed")
SUSPECTED = record(10002, suspect="a", since=10001.0, text="the leader a has a full disk")
DEPOSED = record(10003, deposed="a")


def command(name: str, at: float = 9990, **facts: Any) -> Record:
    return record(at, topic="command", command=name, by="ann@desk", **facts)


def said(evidence: Evidence, start: Record | None = START) -> str:
    change = {**explained(evidence, start, 10010), "leader": "b", "host": "host-b"}
    return leader_text(change).removeprefix(
        "b on host-b became the leader in place of a on host-a: "
    )


@pytest.mark.parametrize(
    ("keys", "records", "is_lost", "expected"),
    [
        (
            ASKED,
            [command("switchover"), STOPPED],
            False,
            "planned, `switchover` by ann@desk; write outage of about 1.0 s",
        ),
        (
            ASKED,
            [command("up", 5000, ended=5010), STOPPED],
            False,
            "planned, by a request to Patroni; write outage of about 1.0 s",
        ),
        (
            {**ASKED, SHUTDOWN_KEYS + "a": EtcdValue("b", 8)},
            [STOPPED],
            False,
            "planned, since its host was shut down; write outage of about 1.0 s",
        ),
        (
            QUIET,
            [command("failover", chooses_leader=True)],
            True,
            "planned, `failover` by ann@desk; write outage of unknown length",
        ),
        (
            QUIET,
            [command("up"), SUSPECTED, DEPOSED],
            True,
            (
                "host-a stopped answering, and the agents deposed the leader a"
                " (during `up` by ann@desk); write outage of about 3.0 s"
            ),
        ),
        (
            QUIET,
            [SUSPECTED, DEPOSED],
            False,
            (
                "the leader a has a full disk, and the agents deposed the leader a;"
                " write outage of about 3.0 s"
            ),
        ),
        (
            QUIET,
            [CRASHED],
            False,
            "PostgreSQL crashed on host-a, and Patroni failed over; write outage of about 4.0 s",
        ),
        (
            QUIET,
            [command("failover", 2000, chooses_leader=True)],
            True,
            "host-a stopped answering, and Patroni failed over; write outage of unknown length",
        ),
        (
            QUIET,
            [record(2000, suspect="a", since=1999.0)],
            False,
            "Patroni failed over; write outage of unknown length",
        ),
    ],
    ids=[
        *("switchover", "patronictl", "reboot", "failover command", "dead host", "sick leader"),
        *("crash", "a command that was killed long ago", "a suspicion of long ago"),
    ],
)
def test_a_change_has_its_cause_and_outage(
    *, keys: dict[str, EtcdValue], records: list[Record], is_lost: bool, expected: str
) -> None:
    assert said(Evidence(PREVIOUS, SEEN, keys, records, is_lost)) == expected


def test_an_agent_that_saw_nothing_claims_nothing() -> None:
    evidence = Evidence(PREVIOUS, None, ASKED, [])
    assert said(evidence, None) == "cause unknown; write outage of unknown length"


def test_a_stop_explains_the_next_leader_only_until_the_former_one_is_back() -> None:
    stop = command("stop", 5000, ended=5010, chooses_leader=True)
    back = record(6000, "a", topic="server", outcome="writable")
    assert said(Evidence(PREVIOUS, None, QUIET, [stop])).startswith("planned, `stop` by ann")
    assert said(Evidence(PREVIOUS, None, QUIET, [stop, back])).startswith("cause unknown")


def test_an_outage_has_no_length_while_commits_wait_for_a_standby() -> None:
    waiting = {**START, "outcome": "waiting"}
    assert said(Evidence(PREVIOUS, SEEN, QUIET, [CRASHED]), waiting).endswith("unknown length")


def test_only_the_new_leaders_event_is_sent_as_an_alert() -> None:
    deposed = {"kind": "done", "task": "failover", "quiet": True}
    planned = {"kind": "seen", "task": "timeline"}
    unplanned = {"kind": "done", "task": "timeline"}
    assert told_events([deposed, planned, unplanned]) == [unplanned]
