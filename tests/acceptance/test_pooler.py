"""Clients of the connection pooler keep their connection when the primary changes."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.waiting import wait
from support.members import kill
from support.stack import SMALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.xdist_group("pooler"),
    pytest.mark.skipif(shutil.which("pgbouncer", path="/usr/sbin") is None, reason="no pgbouncer"),
    pytest.mark.timeout(300),
]

Clients = list["psycopg.Connection[tuple[Any, ...]]"]


@pytest.fixture(scope="module")
def stack(folder: Path) -> Iterator[Stack]:
    with stack_in(folder, "t-pooler") as made:
        made.write({**SMALL, "load_balancer": {"pooler": {"mode": "transaction"}}})
        made.up()
        assert made.plan() == {}
        yield made


@pytest.fixture
def idle(stack: Stack) -> Iterator[Clients]:
    """Ten clients that have worked, and wait."""
    clients = [psycopg.connect(stack.dsn("--pooled"), autocommit=True) for _ in range(10)]
    for one in clients:
        one.execute("select 1")
    yield clients
    for one in clients:
        one.close()


def switch(stack: Stack) -> None:
    stack.run("switchover", str(stack.file), "--yes")


def kill_leader(stack: Stack) -> None:
    kill(stack, stack.leader())


@pytest.mark.parametrize("change", [switch, kill_leader])
def test_idle_clients_stay_connected(
    stack: Stack, idle: Clients, change: Callable[[Stack], None]
) -> None:
    stack.becomes_whole(90)
    before = stack.leader()
    change(stack)

    def moved() -> bool:
        return any(role == "leader" and one != before for one, role in stack.roles().items())

    wait(moved, deadline=60, what="another leader")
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

    assert enters("by_hand", "right")
    assert not enters("by_hand", "wrong")
    assert not enters("ended", "right")
    admin = stack.dsn("--admin", "--with-password").partition("postgres:")[2].partition("@")[0]
    assert not enters("postgres", admin), "superusers go past the pooler"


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
