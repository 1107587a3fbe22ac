"""The agents depose a lost leader, and a sentinel fences it where they do not act."""

from __future__ import annotations

import json
import signal
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from pgstead.agent.activity.task import SAMPLER_PROCESS
from pgstead.waiting import wait
from support.agent_steps import drills
from support.hosts.lab import Lab
from support.hosts.stacks import host_of, hosts_of, leader_and_host
from support.ledger import writing
from support.members import members, session_of
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]

Events = Callable[[], list[str]]

WRITES_RETURN = ("--assert", "write_outage <= 50s")
"""Sooner than the lease of this cluster ends. The drill's own 15 s are for default timings."""


@pytest.fixture
def sentinel(stack: Stack) -> Iterator[Events]:
    """A sentinel, while the agents hold still; the function returns its new events."""

    def all_events() -> list[str]:
        return [event["text"] for event in stack.json("sentinel", "--events", "-n", "1000")]

    earlier = len(all_events())

    def events() -> list[str]:
        return all_events()[earlier:]

    process = stack.start("sentinel", str(stack.file))
    try:
        leads = f"{stack.leader()} leads"
        wait(lambda: leads in events(), deadline=120, what="the sentinel", interval=(1, 2))
        with session_of(stack) as session, session.holds.agents("sentinel"):
            yield events
    finally:
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=120)


@pytest.fixture
def hanging_samplers(lab: Lab, stack: Stack) -> Iterator[None]:
    """No failover may wait for them."""
    hosts = list(hosts_of(lab, stack))
    samplers = [int(host.run("pgrep", "-x", SAMPLER_PROCESS).stdout) for host in hosts]
    for host, sampler in zip(hosts, samplers, strict=True):
        host.run("sh", "-c", f"kill -STOP {sampler}")
    yield
    for host, sampler in zip(hosts, samplers, strict=True):
        host.run("sh", "-c", f"kill -CONT {sampler}", code=None)  # its agent may have restarted


@pytest.mark.usefixtures("hanging_samplers")
@pytest.mark.parametrize(
    "fault",
    [
        pytest.param("leader-dead", marks=pytest.mark.exhaustive),  # as in `production`
        pytest.param("leader-unplugged", marks=pytest.mark.guards_data),
        pytest.param("leader-frozen", marks=pytest.mark.guards_data),
        pytest.param("postgres-frozen", marks=pytest.mark.exhaustive),
        pytest.param("bulk-load", marks=pytest.mark.exhaustive),
    ],
)
def test_a_drill_ends_in_a_failover_by_the_agents(lab: Lab, stack: Stack, fault: str) -> None:
    (report,) = stack.json("drill", "--yes", "--direct", "--fault", fault)["rounds"]
    details = {key: report[key] for key in ("damage", "heard", "promotions", "old_leader")}
    assert report["fault"] == fault
    assert (report["rows"]["lost"]["count"], report["rivals"]) == (0, False), details
    assert report["unaided"], details
    (direct,) = (one for one in report["clients"] if one["client"].startswith("direct"))
    assert direct["errors"], "it never left the old leader"
    assert any("deposed the leader" in event["text"] for event in report["heard"]), details
    assert len(report["promotions"]) == 1, details
    assert report["old_leader"]["acknowledged"] > 0, details
    assert ("etcd-" in report["damage"]) == (fault != "postgres-frozen"), details
    for host in hosts_of(lab, stack):
        assert "pgstead_drill" not in host.run("nft", "list", "tables").stdout


def scenario(stack: Stack, name: str, *options: str) -> tuple[dict[str, Any], dict[str, str]]:
    """The report of a round that passed, and the machine of each state that was seen in it."""
    words = ("--direct", "--fault", name, *options)
    done = stack.run("drill", "--yes", *words, "--format", "json", code=None)
    assert done.returncode == 0, done.stderr
    (report,) = json.loads(done.stdout)["rounds"]
    assert (report["rows"]["lost"]["count"], report["rivals"]) == (0, False), done.stderr
    assert report["unaided"], done.stderr
    seen = (step for step in report["steps"] if step["action"] == "seen")
    return report, {step["name"]: step["machine"] for step in seen}


@pytest.mark.guards_data
@pytest.mark.usefixtures("default_lease")
def test_a_drill_elects_a_lagging_standby_which_is_promoted_only_with_every_commit(
    stack: Stack,
) -> None:
    report, seen = scenario(stack, "lagging-standby")
    steps = report["steps"]
    lagging = steps[0]["machine"]
    assert seen == dict.fromkeys(
        ("only-synchronous-standby-lags", "lagging-standby-elected"), lagging
    ), steps
    elected = next(step["at"] for step in steps if step["name"] == "lagging-standby-elected")
    assert report["promotions"]
    assert all(promotion["at"] > elected for promotion in report["promotions"]), steps


@pytest.mark.guards_data
@pytest.mark.parametrize(
    "fault",
    [
        "disk-hangs",
        pytest.param("replication-cut", marks=pytest.mark.exhaustive),
        pytest.param("large-packets-lost", marks=pytest.mark.exhaustive),
    ],
)
def test_a_drill_ends_with_another_leader_than_the_sick_one(stack: Stack, fault: str) -> None:
    report, _ = scenario(stack, fault, *WRITES_RETURN)
    sick = report["steps"][0]["machine"]
    assert report["promotions"], report["heard"]
    assert sick not in {promotion["machine"] for promotion in report["promotions"]}


@pytest.mark.guards_data
@pytest.mark.usefixtures("default_lease")
def test_a_drill_with_a_restarted_standby_loses_no_row(stack: Stack) -> None:
    report, _ = scenario(stack, "restarted-standby")
    assert report["promotions"]


@pytest.mark.exhaustive
def test_a_drill_fails_over_while_readers_hold_up_the_replay(stack: Stack) -> None:
    report, seen = scenario(stack, "long-query", *WRITES_RETURN)
    assert "replay-waits" in seen
    assert report["promotions"]


@pytest.mark.exhaustive
@pytest.mark.parametrize("fence", ["refusal", "guard", "none"])
def test_the_standbys_refusal_and_the_guard_each_keep_every_row_alone(
    lab: Lab, stack: Stack, fence: str
) -> None:
    drills.rows_are_lost_only_without_both_fences(
        lab, stack, refusal=fence == "refusal", guard=fence == "guard"
    )


@pytest.mark.exhaustive
@pytest.mark.parametrize("by", ["the agents", "a person"])
def test_a_password_that_was_changed_by_hand_prevents_no_failover(
    lab: Lab, stack: Stack, by: str
) -> None:
    (leader, host), servers = leader_and_host(lab, stack), members(stack)
    others = [servers.api(name) for name in servers.postgres if name != leader]
    with writing(stack.dsn("--with-password")) as ledger:
        for name in servers.postgres if by == "a person" else ():
            host_of(lab, stack, name).run("systemctl", "stop", "pgstead_*_agent.service")
        servers.execute(leader, "ALTER ROLE postgres PASSWORD 'changed by hand'")
        ledger.goes_on()
        host.power_off()
        if by == "a person":
            stack.run("failover", "--yes", "--accept-loss")
        wait(lambda: any(api.leads() for api in others), deadline=180, what="a new leader")
        ledger.goes_on()
        host.power_on()
        host.wait_until_up()
        stack.up()
        stack.becomes_whole(300)


@pytest.mark.exhaustive
def test_a_leader_that_takes_no_new_connection_is_replaced(lab: Lab, stack: Stack) -> None:
    (leader, host), servers = leader_and_host(lab, stack), members(stack)
    others = [servers.api(name) for name in servers.postgres if name != leader]
    postmaster = servers.one(leader, "SELECT pg_read_file('postmaster.pid')")
    pid = str(postmaster).splitlines()[0]
    with writing(stack.dsn("--with-password")) as ledger:
        ledger.goes_on()
        host.run("kill", "-STOP", pid)
        try:
            wait(lambda: any(api.leads() for api in others), deadline=120, what="a new leader")
        finally:
            host.run("kill", "-CONT", pid, code=None)
        stack.becomes_whole(300)


@pytest.mark.exhaustive
def test_a_frozen_leader_is_fenced_alone(lab: Lab, stack: Stack, sentinel: Events) -> None:
    leader, host = leader_and_host(lab, stack)
    boot = host.boot_id
    with writing(stack.dsn()) as ledger:
        ledger.goes_on(180, rows=10)
        host.run("systemctl", "kill", "--signal=STOP", f"pgstead_{stack.name}_{leader}_patroni")
        ledger.goes_on(180, rows=10)
    assert f"{leader} lost the leader's key" in sentinel(), "the lease expired instead"
    stack.becomes_whole(300)
    assert stack.leader() != leader
    assert host.boot_id == boot


@pytest.mark.guards_data
def test_a_host_that_does_not_answer_is_fenced_by_its_power(
    lab: Lab, stack: Stack, sentinel: Events
) -> None:
    leader, host = leader_and_host(lab, stack)
    boot = host.boot_id
    with writing(stack.dsn()) as ledger:
        ledger.goes_on(180, rows=10)
        host.unplug()
        ledger.goes_on(180, rows=10)
    assert stack.leader() != leader
    texts = sentinel()
    assert texts.index(f"host {host.name} is off") < texts.index(f"{leader} lost the leader's key")
    stack.becomes_whole(300)
    assert host.boot_id != boot
    assert stack.leader() != leader
