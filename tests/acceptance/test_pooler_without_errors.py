"""Pooled clients that never retry get no error from a failover or a change of their pooler."""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import psutil
import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from pgstead.clients import pgbouncer
from pgstead.clients.postgres import Login
from pgstead.errors import ClientError
from pgstead.membership import POOLER, StandaloneServer
from support import debian
from support.locked_tenants import (
    LOGIN,
    busy_tenant,
    locked_tenants,
    made_by_hand,
    outcome,
    refusal,
    tenants,
)
from support.members import eventually, kill, mains, members, poolers, processes, session_of
from support.processes import suspended, those
from support.stack import UNTUNED, Stack, stack_in
from support.stack_edits import edit
from support.strict_clients import strict_clients

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]

LOCKED = [f"locked{number}" for number in range(6)]

Fault = Callable[[Stack, str], AbstractContextManager[None]]


@pytest.fixture(scope="module", params=["sid", "trixie", "installed"])
def platform(request: pytest.FixtureRequest, folder: Path) -> dict[str, Any]:
    folder.chmod(0o755)  # the servers' user runs a program in it
    binaries = {"haproxy": shutil.copy("/usr/sbin/haproxy", str(folder))}
    if request.param != "installed":
        (folder / request.param).mkdir(mode=0o755)
        binaries["pgbouncer"] = str(debian.pgbouncer(request.param, folder / request.param))
    return {"kind": "local", "binaries": binaries}


only_newer = pytest.mark.parametrize("platform", ["sid", "trixie"], indirect=True)


def is_newer(platform: dict[str, Any]) -> bool:
    """Whether its PgBouncer keeps prepared statements, and passes cancel requests on."""
    return "pgbouncer" in platform["binaries"]


@pytest.fixture(scope="module")
def stack(platform: dict[str, Any], folder: Path) -> Iterator[Stack]:
    """A cluster with two load balancers, each of which closes its port while it has no leader."""
    cluster = {
        **UNTUNED,
        "postgres": {"members": 2, "synchronous": {"strict": False}},
        "load_balancer": {"members": 2, "pooler": {"mode": "transaction"}},
    }
    with stack_in(Path(mkdtemp(dir=folder)), "t-pooler") as made:
        made.write(cluster, platform=platform)
        made.up()
        yield made


@pytest.fixture(scope="module")
def server(platform: dict[str, Any], folder: Path) -> Iterator[Stack]:
    module = {"source": "postgres-server", "name": "db", "ca": "own", "key_length": None}
    shop = {"roles": {"shop": {}}, "databases": {"shop": {}}, "pooler": {"mode": "transaction"}}
    with stack_in(Path(mkdtemp(dir=folder)), "t-pooler") as made:
        modules = {"db": module | shop}
        made.write(platform=platform, certificate_authorities={"own": {}}, modules=modules)
        made.up()
        yield made


@contextmanager
def killed(stack: Stack, leader: str) -> Iterator[None]:
    kill(stack, leader)
    yield


@contextmanager
def frozen(stack: Stack, leader: str) -> Iterator[None]:
    found = processes(stack, leader)
    children = (child.pid for one in found.values() for child in one.children())
    with suspended({*found, *children}):
        yield


@contextmanager
def stopping_slowly(stack: Stack, leader: str) -> Iterator[None]:
    """PostgreSQL takes connections, only to say that it shuts down."""
    asked = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"
    checkpointer = int(str(members(stack).one(leader, asked)))
    os.kill(checkpointer, signal.SIGSTOP)
    os.kill(psutil.Process(checkpointer).ppid(), signal.SIGINT)
    with ThreadPoolExecutor() as later:
        later.submit(lambda: (time.sleep(3), os.kill(checkpointer, signal.SIGCONT)))
        yield


@contextmanager
def killed_before_a_reload(stack: Stack, leader: str) -> Iterator[None]:
    """The worker that holds the pooler's connections is replaced."""
    masters = mains(stack, "load-balancer-1", "haproxy")
    kill(stack, leader)
    with ThreadPoolExecutor() as later:
        later.submit(lambda: (time.sleep(1.5), [os.kill(pid, signal.SIGUSR2) for pid in masters]))
        yield


@pytest.mark.parametrize("fault", [killed, stopping_slowly, killed_before_a_reload, frozen])
def test_clients_that_wake_during_a_failover_wait_for_its_end(stack: Stack, fault: Fault) -> None:
    stack.becomes_whole()
    leader, uri = stack.leader(), stack.dsn("--pooled")
    eventually(lambda: members(stack).up("primary") == {leader}, 60)
    with ExitStack() as opened:
        clients = [opened.enter_context(psycopg.connect(uri, autocommit=True)) for _ in range(20)]
        clients[0].execute("CREATE TABLE IF NOT EXISTS woken (n int)")

        def wake(number: int) -> str:
            time.sleep(0.6 + number * 0.3)
            try:
                clients[number].execute("INSERT INTO woken VALUES (1)")
            except psycopg.Error as error:
                return str(error)
            return ""

        with fault(stack, leader), ThreadPoolExecutor(len(clients)) as threads:
            assert set(threads.map(wake, range(len(clients)))) == {""}


def test_changes_and_a_later_switchover_give_no_error(
    stack: Stack, platform: dict[str, Any]
) -> None:
    stack.becomes_whole()
    with strict_clients(pooled=stack.dsn("--pooled"), prepared=is_newer(platform)) as clients:
        edit(stack, load_balancer={"pooler": {"max_clients": 3000}}, timings={"idle": "20h"})
        stack.up()
        assert len(poolers(stack)) == 2
        stack.run("switchover", str(stack.file), "--yes")
    assert clients.pooled_errors == []
    eventually(lambda: len(poolers(stack)) == 1, 30)


@only_newer
def test_many_tenants_are_moved_before_and_after_a_switchover_s_pause(stack: Stack) -> None:
    names = [f"tenant{number}" for number in range(12)]
    edit(stack, postgres={"databases": {name: {"owner": "app"} for name in names}})
    stack.up()
    stack.becomes_whole()
    roles = stack.roles()
    leader, standby = sorted(roles, key=lambda member: roles[member] != "leader")
    sessions = "SELECT count(*) FROM pg_stat_activity WHERE datname LIKE 'tenant%'"
    with ExitStack() as opened:
        connect = partial(psycopg.connect, stack.dsn("--pooled"), autocommit=True)
        clients = [opened.enter_context(connect(dbname=name)) for name in names]
        kept = f"{sessions} AND state_change < now() - interval '4 s'"
        eventually(lambda: members(stack).one(leader, kept) == len(names), 30)
        watcher = opened.enter_context(psycopg.connect(stack.dsn("--admin"), autocommit=True))
        switchover = opened.enter_context(ThreadPoolExecutor()).submit(
            stack.run, "switchover", str(stack.file), "--yes"
        )
        eventually(lambda: watcher.execute(sessions).fetchone() == (0,), 60)
        assert clients[0].execute("SELECT inet_server_addr()").fetchone() == (
            watcher.execute("SELECT inet_server_addr()").fetchone()
        )  # the old leader still serves
        switchover.result()
        cached = (
            "SELECT count(*) FROM pg_database WHERE datname LIKE 'tenant%'"
            " AND (pg_stat_file('base/' || oid || '/pg_internal.init', true)).size > 0"
        )
        assert members(stack).one(standby, cached) == len(names)
        assert [client.execute("SELECT 1").fetchone() for client in clients] == [(1,)] * len(names)


def each_pooler(stack: Stack) -> list[str]:
    pooled = stack.dsn("--pooled")
    hosts = str(conninfo_to_dict(pooled)["host"]).split(",")
    return [make_conninfo(pooled, host=host, port=6432) for host in hosts]


def test_locked_tenants_that_were_made_by_hand_leave_room_at_all_poolers(stack: Stack) -> None:
    stack.becomes_whole()
    names = [f"by_hand{number}" for number in range(6)]
    direct, each = stack.dsn("--admin"), each_pooler(stack)
    with (
        made_by_hand(direct, each, names),
        locked_tenants(direct, each, *([name] for name in names), clients=90) as locked,
    ):
        assert locked.waiting(role=names[0]) < 50
        for pooler in each:
            with psycopg.connect(pooler) as other:
                assert other.execute("SELECT 1").fetchone() == (1,)


def test_locked_tenants_that_use_all_poolers_leave_room_for_another(stack: Stack) -> None:
    edit(stack, postgres=tenants(LOCKED))
    stack.up()
    stack.becomes_whole()
    each = each_pooler(stack)
    with locked_tenants(stack.dsn("--admin"), each, LOCKED) as locked:
        assert locked.waiting() > 40
        for pooler in each:
            with psycopg.connect(pooler) as other:
                assert other.execute("SELECT 1").fetchone() == (1,)


def test_busy_tenants_give_connections_back_to_those_at_another_pooler(stack: Stack) -> None:
    """The busy tenants' transactions are short, so no client of theirs waits for long."""
    edit(stack, postgres=tenants(LOCKED))
    stack.up()
    stack.becomes_whole()
    later = [f"later{number}" for number in range(30)]
    direct, (first, second) = stack.dsn("--admin"), each_pooler(stack)
    sessions = "SELECT count(*) FROM pg_stat_activity WHERE usename LIKE %s"
    with (
        made_by_hand(direct, [second], later),
        psycopg.connect(direct, autocommit=True) as admin,
        ExitStack() as opened,
    ):
        for name in LOCKED:
            opened.enter_context(busy_tenant(first, name, 40, 0.1))
        eventually(lambda: admin.execute(sessions, ["locked%"]).fetchall()[0][0] > 50)
        for name in later:
            client = opened.enter_context(psycopg.connect(second, user=name, dbname=name, **LOGIN))
            client.execute("SELECT pg_sleep(0.3)")  # its transaction stays open
        assert admin.execute(sessions, ["later%"]).fetchone() == (len(later),)


def test_a_switchover_fails_only_the_locked_transactions_that_it_ends(stack: Stack) -> None:
    edit(stack, postgres=tenants(LOCKED))
    stack.up()
    stack.becomes_whole()
    with locked_tenants(stack.dsn("--admin"), [stack.dsn("--pooled")], LOCKED) as locked:
        stack.run("switchover", str(stack.file), "--yes")
        errors = [error for error in map(outcome, locked.clients) if error]
        assert not [error for error in errors if "login" in error]
        assert errors
        assert not [error for error in errors if "due to administrator command" not in error]


def test_a_new_haproxy_ends_no_session(stack: Stack, platform: dict[str, Any]) -> None:
    stack.becomes_whole()
    program = Path(platform["binaries"]["haproxy"])
    running = re.search(rb"\d\.\d\.\d+-\d", subprocess.check_output([program, "-v"]))
    assert running
    newer = program.with_name("newer")
    patched = running[0][:4] + b"9" + running[0][5:]  # 2.6.92 for 2.6.12
    newer.write_bytes(program.read_bytes().replace(running[0], patched))
    newer.chmod(0o755)
    newer.replace(program)
    with psycopg.connect(stack.dsn("--pooled")) as client, client.transaction():
        said = stack.run("upgrade", "--packages", str(stack.file), "--yes")
        assert "reload haproxy of load-balancer-1" in said.stdout + said.stderr
        assert client.execute("SELECT 1").fetchone() == (1,)


def change(server: Stack, **settings: object) -> None:
    assert edit(server, modules={"db": {"pooler": settings}})
    server.up()


def connect(server: Stack) -> psycopg.Connection[tuple[Any, ...]]:
    return psycopg.connect(server.dsn("--pooled"), autocommit=True)


def console_login(server: Stack) -> Login:
    with session_of(server) as session:
        one = session.machines[0].membership
    assert isinstance(one, StandaloneServer)
    return Login(one.address, one.pooler_port or 0, POOLER, one.pooler_password, one.ca)


def test_a_cancel_request_passes_the_large_pool_of_an_only_role(server: Stack) -> None:
    edit(server, modules={"db": tenants(["shop"])})
    server.up()
    with locked_tenants(
        server.dsn("--admin"), [server.dsn("--pooled")], ["shop"], clients=120
    ) as locked:
        assert locked.waiting() > 80
        locked.cancel_first()


def test_an_only_role_that_is_locked_in_one_database_is_served_in_another(server: Stack) -> None:
    edit(server, modules={"db": tenants(["shop"])})
    server.up()
    direct, pooled = server.dsn("--admin"), server.dsn("--pooled")
    with psycopg.connect(direct, autocommit=True) as admin:
        admin.execute("CREATE DATABASE till")
    with (
        locked_tenants(direct, [pooled], ["shop"], clients=120) as locked,
        psycopg.connect(pooled, user="shop", dbname="till", connect_timeout=20, **LOGIN) as other,
    ):
        assert locked.waiting() < 50
        assert other.execute("SELECT 1").fetchone() == (1,)


def test_tenants_that_are_locked_together_leave_room_for_another(server: Stack) -> None:
    edit(server, modules={"db": tenants(["shop", *LOCKED])})
    server.up()
    pooled = server.dsn("--pooled")
    with locked_tenants(server.dsn("--admin"), [pooled], LOCKED) as locked:
        assert 40 < locked.waiting() < 85
        locked.cancel_first()
        with psycopg.connect(pooled, user="shop", dbname="shop", **LOGIN) as other:
            assert other.execute("SELECT 1").fetchone() == (1,)
    with pgbouncer.console(console_login(server)) as console:
        eventually(lambda: console.settings()["default_pool_size"] == "20", 60)


def test_tenants_that_are_locked_one_after_another_leave_room(server: Stack) -> None:
    names = [f"locked{number}" for number in range(12)]
    edit(server, modules={"db": tenants(["shop", *names])})
    with psycopg.connect(server.dsn("--admin"), autocommit=True) as admin:
        admin.execute("REVOKE ALL ON pg_stat_activity, pg_locks, pg_database FROM public")
        admin.execute("REVOKE ALL ON FUNCTION pg_stat_get_activity, pg_lock_status FROM public")
    server.up()
    pooled, groups = server.dsn("--pooled"), [[name] for name in names]
    with (
        locked_tenants(server.dsn("--admin"), [pooled], *groups, clients=60) as locked,
        psycopg.connect(pooled, user="shop", dbname="shop", **LOGIN) as other,
    ):
        assert locked.waiting(role=names[0]) < 40
        assert other.execute("SELECT 1").fetchone() == (1,)


def test_a_busy_tenant_gives_connections_back_to_those_that_come_later(server: Stack) -> None:
    names = [f"later{number}" for number in range(40)]
    edit(server, modules={"db": tenants(["shop", *names])})
    server.up()
    pooled, sessions = server.dsn("--pooled"), "SELECT count(*) FROM pg_stat_activity"
    with (
        busy_tenant(pooled, "shop"),
        psycopg.connect(server.dsn("--admin"), autocommit=True) as admin,
        ExitStack() as opened,
    ):
        eventually(
            lambda: admin.execute(f"{sessions} WHERE usename = 'shop'").fetchall()[0][0] > 62
        )
        for name in names:
            later = opened.enter_context(psycopg.connect(pooled, user=name, dbname=name, **LOGIN))
            later.execute("SELECT pg_sleep(0.2)")  # its transaction stays open
        assert admin.execute(f"{sessions} WHERE usename LIKE 'later%'").fetchone() == (40,)


def test_jobs_that_queue_for_a_lock_get_the_reserve(server: Stack) -> None:
    edit(server, modules={"db": tenants(["shop", *LOCKED])})
    server.up()
    with ExitStack() as opened:
        *workers, web = (
            opened.enter_context(
                closing(
                    psycopg.connect(server.dsn("--pooled"), user="shop", dbname="shop", **LOGIN)
                )
            )
            for _ in range(51)
        )
        for worker in workers:
            worker.pgconn.send_query(b"SELECT pg_advisory_xact_lock(1), pg_sleep(1)")
        queued = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'advisory'"
        with psycopg.connect(server.dsn("--admin"), autocommit=True) as admin:
            eventually(lambda: admin.execute(queued).fetchall()[0][0] > 35, 30)
            assert web.execute("SELECT 1").fetchone() == (1,)
            admin.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'shop'"
            )


def test_locked_roles_leave_room_for_another_role_of_their_database(server: Stack) -> None:
    edit(server, modules={"db": tenants(["shop", *LOCKED])})
    server.up()
    with psycopg.connect(server.dsn("--admin"), autocommit=True) as admin:
        # The pooler then grants as much as to any long transactions.
        admin.execute("REVOKE ALL ON FUNCTION pg_lock_status FROM public, pgbouncer")
    pooled = server.dsn("--pooled")
    with (
        locked_tenants(
            server.dsn("--admin"), [pooled], LOCKED[:2], clients=60, database="shop"
        ) as locked,
        psycopg.connect(pooled, user="shop", dbname="shop", connect_timeout=20, **LOGIN) as other,
    ):
        assert locked.waiting() > 65
        assert other.execute("SELECT 1").fetchone() == (1,)


def test_a_keeper_that_was_killed_leaves_no_limit_behind(server: Stack) -> None:
    def keepers() -> list[psutil.Process]:
        everyone = processes(server, "db").values()
        return those(everyone, lambda one: "pgbouncer-keeper.py" in "".join(one.cmdline()))

    with pgbouncer.console(console_login(server)) as console:
        (keeper,) = keepers()
        keeper.suspend()
        console.ask("SET max_db_connections = 1")
        keeper.kill()
        eventually(lambda: console.settings()["max_db_connections"] != "1", 30)


def test_a_reload_is_enough_for_the_size_of_the_pools(server: Stack) -> None:
    before = poolers(server, "db")
    change(server, pool_size=10)
    assert poolers(server, "db") == before
    with pgbouncer.console(console_login(server)) as console:
        assert console.settings()["default_pool_size"] == "10"


def test_a_former_process_follows_the_console_of_the_newest(
    server: Stack, platform: dict[str, Any]
) -> None:
    login = console_login(server)
    with connect(server) as client, ThreadPoolExecutor() as threads:
        change(server, max_clients=3001)
        with client.transaction(), pgbouncer.console(login) as console:
            client.execute("SELECT 1")
            with pytest.raises(ClientError, match="former processes"):
                console.pause(1)
            console.resume()
        assert client.execute("SELECT 1").fetchone() == (1,)
        with pgbouncer.console(login) as console:
            console.pause(10)
        held = threads.submit(client.execute, "SELECT 1")
        eventually(lambda: pgbouncer.pools(login).waits >= 1, 15)
        assert held.result(90).fetchone() == (1,), "the pause ends by itself"
        if is_newer(platform):
            sleeping = threads.submit(client.execute, "SELECT pg_sleep(100)")

            def is_canceled() -> bool:
                client.cancel()
                return sleeping.done()

            eventually(is_canceled, 30)
            assert isinstance(sleeping.exception(), psycopg.errors.QueryCanceled)


def test_a_repeated_pause_lifts_the_limits_for_waiting_clients(server: Stack) -> None:
    with pgbouncer.console(console_login(server)) as console:
        console.pause(10)
        with pytest.raises(ClientError, match="already"):
            console.ask("PAUSE")
        eventually(lambda: float(console.settings()["query_wait_timeout"]) == 0)
        console.resume()
        eventually(lambda: float(console.settings()["query_wait_timeout"]) > 0, 90)


def test_a_port_that_is_taken_leaves_the_pooler_as_it_is(server: Stack) -> None:
    before = server.dsn("--pooled")
    with connect(server) as client:
        edit(server, modules={"db": {"pooler": {"port": 6440}}})
        with socket.create_server((client.info.host, 6440)):
            said = server.run("up", str(server.file), "--yes", code=1).stderr
        assert "Address already in use" in said
        psycopg.connect(before).close()
        server.up()
        with connect(server) as moved:
            assert moved.info.port == 6440
        assert client.execute("SELECT 1").fetchone() == (1,)
    eventually(lambda: len(poolers(server, "db")) == 1, 30)
    eventually(lambda: "refused" in refusal(before), 30)


def test_a_crash_spares_former_processes_and_a_stop_does_not(server: Stack) -> None:
    with connect(server) as client:
        change(server, max_clients=3002)
        *_, former, newest = poolers(server, "db")
        newest.kill()
        eventually(lambda: len(set(poolers(server, "db")) - {newest}) == 2, 30)
        assert client.execute("SELECT 1").fetchone() == (1,)
        running = poolers(server, "db")
        os.kill(former.ppid(), signal.SIGINT)
        assert psutil.wait_procs(running, timeout=30)[1] == []
