"""A running cluster on three hosts: failover, maintenance, the virtual IP and package upgrades.

The tests share the cluster, since installing its packages costs more than any of them. Each one
starts from a healthy cluster, whichever member leads.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.waiting import wait
from support.agent_steps import drills
from support.applications import applications
from support.hosts.__main__ import provide_command
from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY, Host, Lab
from support.ledger import writing
from support.members import session_of
from support.stack import LONG_STALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(2400),  # the first test installs the hosts
]

TTL = 55
"""Seconds that a lease lasts: long enough for others to act first on a slow machine."""

VIRTUAL = "10.99.0.100"

OLDER = "/etc/apt/preferences.d/older"
SOURCE = "/etc/apt/sources.list.d/silent.list"
DIRECT = "/etc/apt/apt.conf.d/90silent"

SILENT = """
import signal, socket, sys
server = socket.create_server((sys.argv[1], 8099))
signal.pause()
"""
"""A server that accepts connections and never answers."""

# Debian's point release is older than its security archive.
PREFERENCE = """\
Package: postgresql-15 postgresql-client-15 libpq5 haproxy
Pin: release l=Debian
Pin-Priority: 1001
"""

Events = Callable[[], list[str]]


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hosts(dict.fromkeys(("db1", "db2", "db3"), "bookworm")) as made, made.inside():
        for host in made.hosts.values():
            host.run("tee", OLDER, given=PREFERENCE)
        yield made


@pytest.fixture(scope="module")
def cluster(lab: Lab, folder: Path) -> Iterator[Stack]:
    has_power = f"flock --nonblock {lab.folder}/{{host}}/power true && echo off || echo on"
    platform = {
        "kind": "hosts",
        "user": "admin",
        "hosts": {name: host.address for name, host in lab.hosts.items()},
        "http_proxy": PROXY,
        "power": {
            "state": f"sh -c '{has_power}'",
            "off": "hosts off {host}",
            "on": "hosts on {host}",
            "may_stop_everything": True,
        },
    }
    wanted = {
        "postgres": {"allowed_networks": ["10.99.0.0/24"]},
        "load_balancer": {"virtual_ip": VIRTUAL},
        "timings": {"ttl": TTL, **LONG_STALL},
    }
    with stack_in(folder, "t-hosts-ops", environment=provide_command(lab), deadline=1200) as made:
        made.write(wanted, platform=platform)
        made.up()
        yield made


@pytest.fixture
def stack(cluster: Stack) -> Stack:
    cluster.becomes_whole(300)
    return cluster


@pytest.fixture
def sentinel(stack: Stack) -> Iterator[Events]:
    """A sentinel, while the agents hold still; the function returns its new events."""

    def all_events() -> list[str]:
        said = stack.json("sentinel", str(stack.file), "--events", "-n", "1000")
        return [one["text"] for one in said]

    earlier = len(all_events())

    def events() -> list[str]:
        return all_events()[earlier:]

    process = stack.start("sentinel", str(stack.file))
    try:
        leads = f"{stack.leader()} leads"
        wait(lambda: leads in events(), deadline=120, what="the sentinel", interval=(1, 2))
        with session_of(stack) as session, session.agents_held("sentinel"):
            yield events
    finally:
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=120)


def of_leader(lab: Lab, stack: Stack) -> tuple[str, Host]:
    """The leader and its host: members are numbered as the hosts are."""
    leader = stack.leader()
    return leader, lab.hosts[f"db{leader[-1]}"]


def test_drills_of_the_leaders_host_end_in_a_failover_by_the_agents(lab: Lab, stack: Stack) -> None:
    assert f"@{VIRTUAL}:5000/" in stack.dsn()
    assert stack.plan() == {}
    drills.the_agents_depose_the_leader_after_each_fault(lab, stack)


@pytest.mark.exhaustive
@pytest.mark.parametrize("refusal", [True, False])
def test_a_drill_finds_lost_rows_only_without_the_standbys_refusal(
    lab: Lab, stack: Stack, *, refusal: bool
) -> None:
    drills.rows_are_lost_only_without_the_refusal(lab, stack, refusal=refusal)


@pytest.mark.exhaustive
def test_a_frozen_leader_is_fenced_alone(lab: Lab, stack: Stack, sentinel: Events) -> None:
    leader, host = of_leader(lab, stack)
    boot = host.boot_id
    with writing(stack.dsn()) as ledger:
        ledger.goes_on(180, rows=10)
        host.run("systemctl", "kill", "--signal=STOP", f"pgstead_{stack.name}_{leader}_patroni")
        ledger.goes_on(180, rows=10)
    assert f"{leader} lost the leader's key" in sentinel(), "the lease expired instead"
    stack.becomes_whole(300)
    assert stack.leader() != leader
    assert host.boot_id == boot


def test_a_host_that_does_not_answer_is_fenced_by_its_power(
    lab: Lab, stack: Stack, sentinel: Events
) -> None:
    leader, host = of_leader(lab, stack)
    boot = host.boot_id
    with writing(stack.dsn()) as ledger:
        ledger.goes_on(180, rows=10)
        host.unplug()
        ledger.goes_on(180, rows=10)
    assert stack.leader() != leader
    said = sentinel()
    assert said.index(f"host {host.name} is off") < said.index(f"{leader} lost the leader's key")
    stack.becomes_whole(300)
    assert host.boot_id != boot
    assert stack.leader() != leader


def states(stack: Stack, machines: list[str]) -> list[Any]:
    found = {one["machine"]: one["state"] for one in stack.status()["members"]}
    return [found[name] for name in machines]


def switchovers(host: Host) -> int:
    """How often Patroni on that host has handed over its lead, by its own log."""
    log = host.run("journalctl", "--output=cat", "--unit=pgstead_*_patroni.service").stdout
    return log.count("switchover: demoting myself")


def test_maintenance_reboots_the_leaders_host_after_a_switchover(lab: Lab, stack: Stack) -> None:
    leader, host = of_leader(lab, stack)
    boot, before = host.boot_id, switchovers(host)
    with writing(stack.dsn()) as ledger:
        stack.run("maintenance", str(stack.file), host.name, "--reboot", "--yes")
        ledger.goes_on(180, rows=10)
    assert host.boot_id != boot
    assert switchovers(host) == before + 1
    assert stack.leader() != leader
    assert stack.status(code=0)["whole"]


@pytest.mark.exhaustive
def test_a_host_in_maintenance_is_left_alone_until_its_end(lab: Lab, stack: Stack) -> None:
    leader, host = of_leader(lab, stack)
    file, name, before = str(stack.file), host.name, switchovers(host)
    mine = [f"{kind}-{name[-1]}" for kind in ("etcd", "postgres", "load-balancer")]
    with writing(stack.dsn()) as ledger:
        for _ in range(2):  # a repeated command changes nothing
            stack.run("maintenance", file, name, "--yes")
        assert switchovers(host) == before + 1
        successor = stack.leader()
        host.power_off()
        ledger.goes_on(180, rows=10)
        assert states(stack, mine) == ["in maintenance"] * 3
        assert any(f"host {name} is in maintenance" in one for one in stack.status()["problems"])
        other = next(one for one in lab.hosts if one != name)
        assert f"{name} is in maintenance" in stack.run("maintenance", file, other, code=1).stderr
        host.power_on()
        host.wait_until_up()
        assert "in maintenance" in stack.run("up", file, "--yes", code=1).stderr
        assert "in maintenance" in stack.run("start", file, leader, code=1).stderr
        assert states(stack, mine) == ["in maintenance"] * 3
        stack.run("maintenance", file, name, "--end")
        ledger.goes_on(180, rows=10)
    assert stack.leader() == successor != leader
    assert stack.status(code=0)["whole"]


def holder(lab: Lab) -> str | None:
    """The host that has the virtual IP; None unless it is exactly one."""
    look = ("ip", "-oneline", "address", "show", "to", VIRTUAL)
    found = [name for name, host in lab.hosts.items() if host.run(*look).stdout]
    return found[0] if len(found) == 1 else None


@pytest.mark.exhaustive
def test_writes_go_on_when_the_virtual_ip_moves(lab: Lab, stack: Stack) -> None:
    with writing(stack.dsn("--with-password")) as ledger:
        first = wait(lambda: holder(lab), deadline=60, what="one host to have the address")
        unit = f"pgstead_{stack.name}_load-balancer-{first[-1]}_haproxy"
        lab.hosts[first].run("systemctl", "stop", unit)
        wait(lambda: holder(lab) not in (None, first), deadline=120, what="the address to move")
        ledger.goes_on(180, rows=10)
    stack.up()
    assert holder(lab) != first


def test_clients_of_an_unplugged_host_go_on_and_their_locks_are_released(
    lab: Lab, stack: Stack
) -> None:
    gone = lab.hosts[wait(lambda: holder(lab), deadline=60, what="one host to have the address")]
    if of_leader(lab, stack)[1] == gone:
        stack.run("switchover", str(stack.file), "--yes")
    leader, host = of_leader(lab, stack)
    url, rows = stack.dsn(), 400_000
    with (
        applications(stack, drivers=("node",)) as (node,),
        psycopg.connect(url, host=host.address, port=5432, autocommit=True) as observer,
        psycopg.connect(url, host=host.address, port=5432) as slow,
        closing(psycopg.connect(url, host=gone.address, autocommit=True)) as lost,
        slow.cursor().copy(
            f"COPY (SELECT repeat('x', 99) FROM generate_series(1, {rows})) TO STDOUT"
        ) as unread,
    ):
        assert node.insists("SELECT host(inet_client_addr())") == gone.address
        observer.execute("SELECT pg_advisory_lock(1), pg_advisory_lock(2)")
        node.send("SELECT pg_advisory_xact_lock(1)")
        lost.pgconn.send_query(b"SELECT pg_advisory_lock(2)")
        waiting = "SELECT FROM pg_locks WHERE NOT granted"
        wait(lambda: observer.execute(waiting).rowcount == 2, deadline=60, what="both to wait")
        gone.unplug()
        try:
            # Both get an answer that nobody acknowledges, so no keepalives are sent to them.
            observer.execute("SELECT pg_advisory_unlock_all()")
            assert node.answer().startswith("error")
            assert node.insists("SELECT host(inet_client_addr())") != gone.address
            observer.execute("SET lock_timeout = '2min'; SELECT pg_advisory_lock(2)")
        finally:
            gone.plug_in()
        assert sum(1 for _ in unread) == rows
    unit = f"--unit=pgstead_{stack.name}_{leader}_agent"
    assert f": {gone.address}:" in host.run("journalctl", "--output=cat", unit).stdout


def releases(lab: Lab) -> set[str]:
    """The releases of PostgreSQL that run, as the files of their processes tell."""
    ask = "for p in $(pgrep -x postgres); do /proc/$p/exe --version; done | sort -u"
    return {
        line
        for host in lab.hosts.values()
        for line in host.run("sh", "-c", ask).stdout.splitlines()
    }


@pytest.mark.exhaustive
def test_no_package_is_upgraded_while_a_source_does_not_answer(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db2"]
    direct = f'Acquire::http::Proxy::{host.address} "DIRECT";\n'
    host.run("tee", DIRECT, given=direct)
    host.run("tee", SOURCE, given=f"deb http://{host.address}:8099/debian bookworm main\n")
    host.run("systemd-run", "--unit=silent", "python3", "-c", SILENT, host.address)
    try:
        said = stack.run("upgrade", str(stack.file), "--packages", "--yes", code=1).stderr
    finally:
        host.run("systemctl", "stop", "silent")
        host.run("rm", SOURCE, DIRECT)
    assert "nothing was changed" in said
    assert f"{host.address}:8099" in said


def test_the_leader_is_upgraded_last_and_a_held_package_stays(lab: Lab, stack: Stack) -> None:
    before, leader = releases(lab), stack.leader()
    for host in lab.hosts.values():
        host.run("rm", OLDER)
    lab.hosts["db1"].run("apt-mark", "hold", "haproxy")
    told = stack.status(code=0)["versions"]
    assert any("postgres-1, postgres-2, postgres-3: PostgreSQL" in one for one in told), told
    done = stack.json("upgrade", str(stack.file), "--packages", "--yes")
    assert done["machines"][-1] == leader
    assert [one for one in done["left"] if "is held" in one], done
    assert len(releases(lab)) == 1
    assert releases(lab) != before
    stack.becomes_whole(180)
    assert stack.leader() != leader
    again = stack.json("upgrade", str(stack.file), "--packages", "--yes")
    assert again["machines"] == []
