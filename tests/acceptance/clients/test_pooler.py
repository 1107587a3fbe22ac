"""Clients of the connection pooler keep their connection when the primary changes.

`test_metrics.py` has clients write through it during restarts of the leader.
"""

from __future__ import annotations

import shlex
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import psycopg
import pytest

from pgstead.clients import pgbouncer
from pgstead.clients.postgres import Login
from pgstead.membership import PAUSE_SECONDS, POOLER
from pgstead.waiting import wait
from support.members import eventually, kill, members
from support.stack import Stack
from support.stack_edits import require

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.skipif(shutil.which("pgbouncer", path="/usr/sbin") is None, reason="no pgbouncer"),
    pytest.mark.timeout(600),
]

Clients = list["psycopg.Connection[tuple[Any, ...]]"]


@pytest.fixture
def stack(stack: Stack) -> Stack:
    require(stack, load_balancer={"members": 1, "pooler": {"mode": "transaction"}})
    return stack


@pytest.fixture
def idle(stack: Stack) -> Iterator[Clients]:
    """Ten clients that have worked, and wait."""
    uri = stack.dsn("--pooled")
    clients = [psycopg.connect(uri, autocommit=True) for _ in range(10)]
    for one in clients:
        one.execute("select 1")
    yield clients
    for one in clients:
        one.close()


def switch(stack: Stack) -> None:
    stack.run("switchover", str(stack.file), "--yes")


def kill_leader(stack: Stack) -> None:
    kill(stack, stack.leader())


@pytest.mark.parametrize("change", [(switch), kill_leader])
def test_idle_clients_stay_connected(
    stack: Stack, idle: Clients, change: Callable[[Stack], None]
) -> None:
    before = stack.leader()
    change(stack)

    def moved() -> bool:
        return any(role == "leader" and one != before for one, role in stack.roles().items())

    wait(moved, deadline=120, what="another leader", interval=(1, 2))
    stack.becomes_whole(90)  # a commit waits for the other server, which may have been killed
    with psycopg.connect(stack.dsn("--pooled")) as writer:
        writer.execute("create table if not exists kept (n int)")
    assert [one.execute("select count(*) from kept").fetchone() for one in idle] == [(0,)] * 10


def test_who_may_log_in(stack: Stack) -> None:
    with psycopg.connect(stack.dsn("--admin"), autocommit=True) as server:
        server.execute("create role by_hand login password 'right'")
        server.execute("create role ended login password 'right' valid until '2020-01-01'")
    uri = stack.dsn("--pooled", "--with-password")
    password = uri.partition("app:")[2].partition("@")[0]

    def enters(role: str, word: str) -> bool:
        with suppress(psycopg.OperationalError):
            psycopg.connect(uri.replace(f"app:{password}", f"{role}:{word}")).close()
            return True
        return False

    eventually(lambda: enters("by_hand", "right"), 30)
    assert not enters("by_hand", "wrong")
    assert not enters("ended", "right")
    admin = stack.dsn("--admin", "--with-password").partition("postgres:")[2].partition("@")[0]
    assert not enters("postgres", admin), "superusers go past the pooler"


def test_a_client_leaves_a_pooler_that_has_no_primary(stack: Stack) -> None:
    """Its next host is this same load balancer's port for the standbys."""
    balancer, leader = members(stack).balancer, stack.leader()
    if "PgBouncer 1.18" not in subprocess.check_output(["/usr/sbin/pgbouncer", "-V"], text=True):
        pytest.skip("newer versions answer with an error instead")
    configuration = (stack.machine(balancer.name) / "etc/haproxy/haproxy.cfg").read_text()
    place = shlex.split(configuration.partition("stats socket")[2].partition("\n")[0])[0]

    def tell(command: str) -> None:
        with socket.socket(socket.AF_UNIX) as haproxy:
            haproxy.connect(place)
            haproxy.sendall(f"{command}\n".encode())
            haproxy.recv(1000)

    uri = stack.dsn("--pooled")
    hosts = f"{balancer.address},{balancer.address}"
    ports = f"{balancer.pooler_port},{balancer.read_only_port}"

    def served_by() -> int:
        with psycopg.connect(uri, host=hosts, port=ports, connect_timeout=2) as client:
            return client.info.port

    eventually(lambda: served_by() == balancer.pooler_port, 30)
    tell(f"disable server primary/{leader}; shutdown sessions server primary/{leader}")
    try:
        eventually(lambda: served_by() == balancer.read_only_port, 30)
    finally:
        tell(f"enable server primary/{leader}")
    eventually(lambda: served_by() == balancer.pooler_port, 30)


def test_status_shows_it_and_misses_it(stack: Stack, idle: Clients) -> None:
    def state() -> str:
        members = {one["machine"]: one for one in stack.status()["members"]}
        return str(members["load-balancer-1"]["state"])

    assert f"{len(idle)} pooled clients on" in state()
    with psycopg.connect(stack.dsn("--admin"), autocommit=True) as server:
        server.execute("alter role pgbouncer password 'another'")
    assert "password of role pgbouncer" in str(stack.plan())
    stack.up()
    assert stack.plan() == {}


def test_a_pause_that_nobody_ends_ends_by_itself(stack: Stack, idle: Clients) -> None:
    one = members(stack).balancer
    login = Login(one.address, one.pooler_port or 0, POOLER, one.pooler_password, one.operator.ca)
    began = time.monotonic()
    with pgbouncer.console(login) as console:
        console.pause(10)
    assert [client.execute("select 1").fetchone() for client in idle] == [(1,)] * 10
    assert time.monotonic() - began >= PAUSE_SECONDS


def test_a_schema_and_a_function_of_another_owner_are_put_right(stack: Stack) -> None:
    with psycopg.connect(stack.dsn("--admin", "--database", "postgres"), autocommit=True) as server:
        server.execute("grant create, connect on database postgres to app")
        server.execute("revoke select on pg_roles from public")
        server.execute("set role pgbouncer; table pg_roles; reset role")
        for statement in (
            "alter function pgbouncer.secret_of owner to app",
            "alter schema pgbouncer owner to app",
            "revoke connect on database postgres from public, pgbouncer",
            "revoke select on pg_roles from pgbouncer",
            "grant execute on function pgbouncer.secret_of to app",
            (
                "drop schema pgbouncer cascade; set role app; create schema pgbouncer;"
                " grant create on schema pgbouncer to public;"
                " create function pgbouncer.secret_of(text) returns int return 1; reset role"
            ),
        ):
            server.execute(statement.encode())
            assert "missing or changed" in stack.run("up", str(stack.file), "--yes").stderr
            found = server.execute(
                "select proowner::regrole::text, has_function_privilege('app', oid, 'execute'),"
                " has_schema_privilege('app', pronamespace, 'create')"
                " from pg_proc where proname = 'secret_of'"
            )
            assert found.fetchall() == [("postgres", False, False)]
        server.execute("set role pgbouncer; table pg_roles; reset role")
        server.execute("grant select on pg_roles to public")
    psycopg.connect(stack.dsn("--pooled")).close()
