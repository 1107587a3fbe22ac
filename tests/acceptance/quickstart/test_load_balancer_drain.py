"""Readers go to another standby before theirs restarts."""

from __future__ import annotations

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest

from pgstead.clusters import balancer, drain
from pgstead.clusters.client_waits import waiting_for_clients
from pgstead.clusters.drain import Readers, drained
from pgstead.clusters.groups import PatroniScope, group
from pgstead.waiting import under_way
from support.members import eventually, mains, members, session_of
from support.renewing import renewing
from support.stack import Stack
from support.stack_edits import edit, require

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]

DEADLINE = 60.0
BALANCER = "load-balancer-1"
SERVER = "SELECT current_setting('listen_addresses')"


@pytest.fixture
def scope(stack: Stack) -> PatroniScope:
    """Both standbys get readers."""
    proxy = members(stack)
    eventually(lambda: len(proxy.up("read_only")) == 2, DEADLINE)
    with session_of(stack) as session:
        (found,) = group(session.machines, platform=session.platform).patroni.values()
    return found


def server_of(scope: PatroniScope, session: psycopg.Connection) -> str:
    ((address,),) = session.execute(SERVER).fetchall()
    return next(one.name for one in scope.members.values() if one.address == address)


def servers_of_new_readers(scope: PatroniScope, dsn: str) -> set[str]:
    with ExitStack() as opened:
        return {server_of(scope, opened.enter_context(psycopg.connect(dsn))) for _ in range(4)}


def reload(stack: Stack, scope: PatroniScope) -> None:
    """A session has to keep the old worker alive."""
    assert scope.reach
    reach = scope.reach(BALANCER)
    for pid in mains(stack, BALANCER, "haproxy"):
        os.kill(pid, signal.SIGUSR2)
    eventually(lambda: len(balancer.servers_by_worker(reach)) > 1, DEADLINE)


def test_a_drain_waits_for_readers_and_sends_new_ones_elsewhere(
    stack: Stack, scope: PatroniScope
) -> None:
    dsn, proxy = stack.dsn("--role", "replica"), members(stack)
    standbys = proxy.up("read_only")
    with ThreadPoolExecutor() as threads, ExitStack() as draining, psycopg.connect(dsn) as kept:
        name = server_of(scope, kept)
        (other,) = standbys - {name}
        reload(stack, scope)
        draining.enter_context(waiting_for_clients(drain=DEADLINE * 5))
        begun = threads.submit(draining.enter_context, drained(scope, name))
        eventually(lambda: proxy.up("read_only") == {other}, DEADLINE)
        assert servers_of_new_readers(scope, dsn) == {other}
        assert f"readers to leave {name}" in [one.what for one in under_way()]
        assert server_of(scope, kept) == name
        kept.close()
        begun.result(DEADLINE)

        with psycopg.connect(dsn), waiting_for_clients(drain=0), drained(scope, other):
            assert Readers(scope, other).drain() == 0, "the last standby is not waited for"
            assert servers_of_new_readers(scope, dsn)
    eventually(lambda: proxy.up("read_only") == standbys, DEADLINE)
    assert servers_of_new_readers(scope, dsn) == standbys


def test_a_drain_that_nobody_renews_ends(
    stack: Stack, scope: PatroniScope, monkeypatch: pytest.MonkeyPatch
) -> None:
    proxy = members(stack)
    standbys = proxy.up("read_only")
    name = min(standbys)
    monkeypatch.setattr(drain, "LEASE", 3600)
    Readers(scope, name).drain()
    assert proxy.up("read_only") == standbys - {name}
    assert scope.reach
    reach = scope.reach(BALANCER)

    def is_stored() -> bool:
        rows = map(str.split, (reach.read("/run/haproxy/servers") or "").splitlines()[1:])
        return any((row[1], row[3], row[7]) == ("read_only", name, "0") for row in rows)

    eventually(is_stored, DEADLINE)
    with psycopg.connect(stack.dsn()):
        reload(stack, scope)
    eventually(lambda: proxy.up("read_only") == standbys, DEADLINE)

    monkeypatch.setattr(drain, "LEASE", 2)
    Readers(scope, name).drain()
    eventually(lambda: proxy.up("read_only") == standbys, DEADLINE)


@pytest.mark.usefixtures("scope")
def test_readers_who_renew_their_connections_get_no_error(stack: Stack) -> None:
    """Both standbys restart, and one of them is promoted."""
    with renewing(stack.dsn("--role", "replica")) as errors:
        assert edit(stack, postgres={"parameters": {"max_locks_per_transaction": 96}})
        stack.up()
        standby = min(members(stack).up("read_only"))
        stack.run("stop", standby, "--yes")
        stack.run("start", standby)
    assert errors == []


def test_the_last_standbys_readers_go_to_the_leader_if_they_may(
    stack: Stack, scope: PatroniScope
) -> None:
    require(stack, load_balancer={"read_only": {"fallback": "primary"}})
    first, second = members(stack).up("read_only")
    with waiting_for_clients(drain=0), drained(scope, first), drained(scope, second):
        assert servers_of_new_readers(scope, stack.dsn("--role", "replica")) == {stack.leader()}
    require(stack, load_balancer={"read_only": None})
