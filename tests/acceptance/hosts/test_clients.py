"""Clients go on when the host that they connect through is lost."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from pgstead.waiting import wait
from support.agent_steps.commands import await_ready
from support.applications import OF_SEVERAL_HOSTS, applications
from support.colleagues import colleague, passphrase_of
from support.hosts.lab import GATEWAY, Host, Lab
from support.hosts.stacks import VIRTUAL_IP, editing, hosts_of, leader_and_host
from support.ledger import writing
from support.members import members
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]


def test_drivers_go_on_and_commands_work_without_the_first_host(lab: Lab, stack: Stack) -> None:
    """Each driver holds a connection through it. node's pg takes one host, so it is left out."""
    host, second, _ = hosts_of(lab, stack)
    write = "select pg_logical_emit_message(true, 'test', '') is not null"
    listing = colleague(stack, "listing", passphrase=passphrase_of(stack))
    with editing(listing) as document:  # so its strings list the hosts
        del document["cluster"]["load_balancer"]["virtual_ip"]
    dsn = listing.dsn("--for", "libpq", "--with-password")
    assert f"@{host.address}:5000,{second.address}:5000," in dsn
    with writing(dsn) as ledger:
        with applications(listing, drivers=OF_SEVERAL_HOSTS) as running:
            for application in running:
                assert application.insists("select host(inet_client_addr())") == host.address
            host.unplug()
            for application in running:
                application.insists(write)
                assert application.insists("select host(inet_client_addr())") != host.address
        assert listing.run("psql", "--", "-XAtc", "select 1").stdout == "1\n"
        assert {change["action"] for change in stack.plan().values()} <= {"leave", "unknown"}
        assert not stack.status(code=1)["whole"]
        host.plug_in()
        stack.becomes_whole(300)
        ledger.goes_on(180)


@contextmanager
def cut_off(_: Stack, host: Host) -> Iterator[None]:
    """Only this computer still reaches the host."""
    rule = f"iif != lo ip saddr != {GATEWAY} drop"
    chain = f"chain input {{ type filter hook input priority 0; {rule}; }}"
    host.run("nft", f"table inet cut {{ {chain}; }}")
    try:
        yield
    finally:
        host.run("nft", "delete", "table", "inet", "cut")


@contextmanager
def powered_off(_: Stack, host: Host) -> Iterator[None]:
    host.power_off()
    try:
        yield
    finally:
        host.power_on()
        host.wait_until_up()


@contextmanager
def switched_over(stack: Stack, _: Host) -> Iterator[None]:
    stack.run("switchover", "--yes")
    yield


@pytest.mark.parametrize("fault", [cut_off, powered_off, switched_over])
def test_direct_clients_leave_a_deposed_leader(
    lab: Lab, stack: Stack, fault: Callable[[Stack, Host], AbstractContextManager[None]]
) -> None:
    """The drivers only read, so no failed commit makes them leave. They try the leader first."""
    if stack.leader() != "postgres-1":
        stack.run("switchover", "--yes", "--to", "postgres-1")
    await_ready(stack)
    (leader, host), servers = leader_and_host(lab, stack), members(stack)
    others = [servers.api(name) for name in servers.postgres if name != leader]
    server = "select concat_ws(' ', host(inet_server_addr()), pg_is_in_recovery())"
    dsn = stack.dsn("--direct", "--with-password")
    first = str(conninfo_to_dict(dsn)["host"]).partition(",")[0]
    with (
        writing(dsn) as ledger,
        applications(stack, "--direct", drivers=OF_SEVERAL_HOSTS) as running,
    ):
        for application in running:
            assert application.insists("select host(inet_client_addr())") == GATEWAY
            assert application.insists(server) == f"{first} f"
        with fault(stack, host):
            wait(lambda: any(api.leads() for api in others), deadline=180, what="a new leader")
            ledger.goes_on(rows=10)
            for application in running:
                address, in_recovery = application.insists(server).split()
                assert (address != first, in_recovery) == (True, "f"), application.driver
        stack.becomes_whole(300)


def holder(lab: Lab, stack: Stack) -> str | None:
    """The host that has the virtual IP; None unless it is exactly one."""
    argv = ("ip", "-oneline", "address", "show", "to", VIRTUAL_IP)
    names = [host.name for host in hosts_of(lab, stack) if host.run(*argv).stdout]
    return names[0] if len(names) == 1 else None


def test_writes_go_on_when_the_virtual_ip_moves(lab: Lab, stack: Stack) -> None:
    with writing(stack.dsn("--with-password")) as ledger:
        first = wait(lambda: holder(lab, stack), deadline=60, what="one host to have the address")
        lab.hosts[first].run("systemctl", "stop", f"pgstead_{stack.name}_*_haproxy.service")
        wait(
            lambda: holder(lab, stack) not in (None, first),
            deadline=120,
            what="the address to move",
        )
        ledger.goes_on(180, rows=10)
    stack.up()
    assert holder(lab, stack) != first


def test_clients_of_an_unplugged_host_go_on_and_their_locks_are_released(
    lab: Lab, stack: Stack
) -> None:
    name = wait(lambda: holder(lab, stack), deadline=60, what="one host to have the address")
    gone = lab.hosts[name]
    if leader_and_host(lab, stack)[1] == gone:
        stack.run("switchover", str(stack.file), "--yes")
    leader, host = leader_and_host(lab, stack)
    url, rows = stack.dsn(), 400_000
    assert f"@{VIRTUAL_IP}:5000/" in url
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
