"""`pgstead inspect` on servers that are blocked, full, locked, frozen, and hold awkward texts."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psutil
import psycopg
import pytest

from pgstead.clusters.inspection.activity import Backend
from pgstead.errors import NotReady
from pgstead.operations.monitoring import inspection
from pgstead.operations.session import open_session
from pgstead.waiting import wait
from support import chromium
from support.stack import Stack, assert_no_crash, stack_in
from support.stack_edits import require

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

Connection = psycopg.Connection[Any]

RESET = "select pg_stat_statements_reset()"
"""What other tests have run is forgotten."""

MARKUP = "<img src=x onerror=alert(1)> [bold]x[/nothing] \x1b[2J"


class Sessions:
    """Connections that are ended with the test, whatever they wait for."""

    def __init__(self, stack: Stack, closing: ExitStack) -> None:
        self.stack, self._closing = stack, closing
        self._app, self._admin = stack.dsn(), stack.dsn("--admin")
        self.admin = self.open(RESET, admin=True)
        self.most = int(self.admin.execute("show max_connections").fetchall()[0][0])

    def open(self, *statements: str, admin: bool = False, **options: Any) -> Connection:
        options = {"dbname": "app", "application_name": "test", **options}
        made = psycopg.connect(self._admin if admin else self._app, autocommit=True, **options)
        self._closing.callback(made.close)
        for statement in statements:
            made.execute(statement.encode())
        return made

    def pid(self, connection: Connection) -> int:
        return int(connection.execute("select pg_backend_pid()").fetchall()[0][0])

    def waiting(self, statement: str, event: str = "Lock") -> int:
        """The process id of a new session that hangs in this statement."""
        made = self.open()
        pid = self.pid(made)
        made.pgconn.send_query(statement.encode())
        asked = "select from pg_stat_activity where pid = %s and wait_event_type = %s"
        wait(
            lambda: self.admin.execute(asked, (pid, event)).rowcount or None, deadline=30, what="it"
        )
        return pid

    def standby(self, *statements: str) -> Connection:
        member = next(one for one in self.stack.status()["members"] if one["state"] == "streaming")
        host, port = member["address"].rsplit(":", 1)
        password = psycopg.conninfo.conninfo_to_dict(self.stack.dsn("--admin", "--with-password"))
        place = {"host": host, "port": port, "password": password["password"]}
        return self.open(*statements, admin=True, target_session_attrs="any", **place)


@pytest.fixture
def stack(stack: Stack) -> Stack:
    require(stack, load_balancer={"members": 1})
    return stack


@pytest.fixture
def sessions(stack: Stack) -> Iterator[Sessions]:
    with ExitStack() as closing:
        yield Sessions(stack, closing)
    with psycopg.connect(stack.dsn("--admin"), dbname="app", autocommit=True) as admin:
        admin.execute(
            "select pg_terminate_backend(pid, 5000) from pg_stat_activity"
            " where application_name = 'test'"
        )
        admin.execute("drop role if exists crowd")
        for (name,) in admin.execute("select gid from pg_prepared_xacts").fetchall():
            admin.execute(f"rollback prepared '{name}'".encode())


def inspect(stack: Stack, what: str, *words: str) -> Any:
    return stack.json("inspect", what, str(stack.file), *words)


def text(stack: Stack, what: str, *words: str, code: int = 0) -> str:
    done = stack.run("inspect", what, str(stack.file), *words, code=code)
    print(done.stdout + done.stderr)  # noqa: T201 - to be read with `pytest -s`
    return done.stdout + done.stderr


def listed(stack: Stack, *words: str) -> dict[int, Any]:
    servers = inspect(stack, "activity", *words)["servers"]
    return {one["pid"]: one for server in servers for one in server["sessions"]}


def test_a_chain_is_shown_and_ended_while_all_connections_are_taken(
    stack: Stack, sessions: Sessions
) -> None:
    holder = sessions.open("create table orders as select 1 as id", "begin")
    first = sessions.pid(holder)
    holder.execute(f"update orders set id = 2 /* {MARKUP} password = 'hunter22' */".encode())
    row = sessions.waiting("update orders set id = 3")
    alter = sessions.waiting("alter table orders add note text")
    reader = sessions.waiting("select * from orders")
    with pytest.raises(psycopg.OperationalError, match='too many connections for role "app"'):
        [sessions.open() for _ in range(sessions.most)]
    sessions.admin.execute("create role crowd login password 'crowd'")
    with pytest.raises(psycopg.OperationalError, match="reserved"):
        [sessions.open(user="crowd", password="crowd") for _ in range(sessions.most)]

    seen = listed(stack)
    assert seen.keys() == {first, row, alter, reader}
    assert (seen[row]["blocked_by"], seen[row]["lock"]) == ([first], "a row of public.orders")
    assert seen[alter]["blocked_by"] == sorted([first, row])
    assert seen[reader]["lock"] == "AccessShareLock on public.orders"
    shown = text(stack, "activity")
    assert f"   └─ {reader} waits" in shown
    assert "[bold]x[/nothing] \\x1b[2J password = ***" in shown
    assert f"--terminate {first}" in shown
    assert "public.orders" in text(stack, "tables")
    assert "create table orders" in text(stack, "queries", "--limit", "100")

    with pytest.raises(psycopg.OperationalError, match="too many clients"):
        [sessions.open(admin=True) for _ in range(sessions.most)]
    assert "public.orders" in text(stack, "tables")
    assert "--yes" in text(stack, "activity", "--terminate", str(first), code=2)
    assert "--terminate" in text(stack, "activity", "--cancel", str(first), "--yes", code=1)
    text(stack, "activity", "--cancel", str(alter), "--yes")
    assert alter not in listed(stack)
    assert inspect(stack, "activity", "--terminate", str(first), "--yes")["accepted"]
    wait(lambda: not listed(stack), deadline=30, what="all to be free")


@pytest.mark.exhaustive
def test_the_clusters_own_processes_are_not_ended(stack: Stack) -> None:
    own = [one for one in listed(stack, "--all").values() if one["own"]]
    for found in (
        next(one for one in own if one["kind"] == "replication"),
        next(one for one in own if one["application"].startswith("Patroni")),
        next(one for one in own if one["application"] == "checkpointer"),
    ):
        said = text(stack, "activity", "--terminate", str(found["pid"]), "--yes", code=1)
        assert "part of the cluster itself" in said


@pytest.mark.exhaustive
@pytest.mark.parametrize("end", [inspection.cancel, inspection.terminate])
def test_a_session_that_moves_on_during_the_question_is_left_alone(
    stack: Stack, sessions: Sessions, end: Callable[..., object]
) -> None:
    holder = sessions.open("select pg_advisory_lock(1), pg_advisory_lock(2)")
    moving = sessions.open()
    pid = sessions.pid(moving)

    def waits_for(key: int) -> None:
        moving.pgconn.send_query(b"select pg_advisory_lock(%d)" % key)
        asked = "select from pg_locks where objid = %s and not granted"
        wait(lambda: holder.execute(asked, (key,)).rowcount or None, deadline=30, what="it")

    def accept(seen: Backend) -> bool:
        assert (seen.lock, seen.blocked_by) == ("an advisory lock", (sessions.pid(holder),))
        holder.execute("select pg_advisory_unlock(1)")
        while moving.pgconn.get_result():
            pass
        waits_for(2)
        return True

    waits_for(1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOME", str(stack.folder / "home"))
        patch.delenv("XDG_CONFIG_HOME", raising=False)
        with open_session(stack.file) as session, pytest.raises(NotReady, match="moved on"):
            end(session, pid, accept=accept)
    assert listed(stack)[pid]["statement"] == "select pg_advisory_lock(2)"


@pytest.mark.exhaustive
def test_prepared_transactions_and_parallel_workers(stack: Stack, sessions: Sessions) -> None:
    sessions.open("create table stock as select generate_series(1, 5000) as id")
    sessions.open("begin", "select from stock", "prepare transaction 'harmless'")
    sessions.open("begin", "delete from stock where id = 1", "prepare transaction 'forgotten'")
    index = sessions.waiting("create index on stock (id)")
    costs = ("parallel_setup_cost", "parallel_tuple_cost", "min_parallel_table_scan_size")
    scan = sessions.waiting(
        "".join(f"set {one} = 0;" for one in costs) + "select pg_sleep(60) from stock", "Timeout"
    )
    seen = listed(stack)
    assert seen[index]["blocked_by_prepared"] == ["forgotten"]
    assert seen[scan]["workers"]
    assert seen.keys().isdisjoint(seen[scan]["workers"])
    assert "ROLLBACK PREPARED" in text(stack, "activity")


@pytest.mark.exhaustive
def test_sizes_and_unused_indexes_while_a_table_is_locked(stack: Stack, sessions: Sessions) -> None:
    app = sessions.open(
        "create table events (id int primary key, a int, b int, c int, body text)"
        " partition by range (id)",
        "create table events_1 partition of events for values from (0) to (500)"
        " with (autovacuum_enabled = off)",
        "create table events_2 partition of events default with (autovacuum_enabled = off)",
        "alter table events alter body set storage external",
        *(f"create index by_{column} on events ({column})" for column in "abc"),
        "insert into events select n, n, n, n, repeat('x', 9000) from generate_series(1, 999) as n",
        "delete from events where id > 899",
        "set enable_seqscan = off",
        "select from events_1 where a = 1",
    )
    size = "select sum(pg_total_relation_size(relid)) from pg_partition_tree('events')"
    expected = app.execute(size).fetchall()[0][0]
    app.close()  # which reports its counters
    standby = sessions.standby("set enable_seqscan = off")
    replayed = "select from pg_class where relname = 'by_c'"
    wait(lambda: standby.execute(replayed).rowcount or None, deadline=30, what="the standby")
    standby.execute("select from events where b = 1")
    standby.close()
    sessions.open("begin", "lock events")

    def counted() -> Any:
        seen = inspect(stack, "tables", "--database", "app")
        unused = [one["name"] for one in seen["unused_indexes"] if one["table"] == "public.events"]
        return seen if unused == ["public.by_c"] else None

    first = wait(counted, deadline=30, what="only one index to be unused")["tables"][0]
    assert (first["name"], first["size"], first["partitions"]) == ("public.events", expected, 2)
    assert (first["rows"], first["dead_rows"]) == (899, 100)
    assert first["toast"] > 8_000_000
    assert "A rare job may still need them" in text(stack, "tables")
    assert "no database 'ap'" in text(stack, "tables", "--database", "ap", code=2)


@pytest.mark.exhaustive
def test_statements_in_total_and_in_a_sample(stack: Stack, sessions: Sessions) -> None:
    app = sessions.open("select pg_sleep(0.4), 1 as earlier")
    standby = sessions.standby(RESET, "select pg_sleep(0.3), 1, 1 as on_the_standby")
    sessions.open("create role secretive password 'hunter22'", admin=True)
    total = inspect(stack, "queries", "--limit", "999")["statements"]
    machines = {one["statement"].split()[-1]: one["machine"] for one in total}
    assert machines["earlier"] == stack.leader() != machines["on_the_standby"]
    assert "create role secretive" in str(total)
    assert "hunter22" not in str(total)
    assert "pg_is_in_recovery" not in str(total)
    standby.close()

    sampling = stack.start("inspect", "queries", str(stack.file), "--seconds", "1")
    while sampling.poll() is None:
        app.execute("select 1, 2, pg_sleep(0.05) as meanwhile")
    shown = sampling.communicate()[0]
    assert "meanwhile" in shown
    assert "earlier" not in shown


@pytest.mark.exhaustive
def test_databases_that_are_closed_locked_or_hold_invalid_bytes(
    stack: Stack, sessions: Sessions
) -> None:
    admin = sessions.open(
        "create database old encoding 'SQL_ASCII' locale 'C' template template0",
        "create database shut allow_connections false",
        "create database broken",
        "create database busy",
        "update pg_database set datconnlimit = -2 where datname = 'broken'",
        admin=True,
    )
    # The extension is then only where the user has put it, as with `tuning: off`.
    home = sessions.open("drop extension pg_stat_statements", admin=True, dbname="postgres")
    locker = sessions.open("begin", "lock pg_class", admin=True, dbname="busy")
    try:
        with pytest.raises(psycopg.OperationalError, match="timeout"):
            sessions.open(admin=True, dbname="busy", connect_timeout=2)
        (login,) = (one for one in listed(stack).values() if one["state"] == "logging in")
        assert (login["database"], login["lock"]) == ("busy", "AccessShareLock on pg_class")
        assert login["blocked_by"] == [sessions.pid(locker)]
        old = sessions.open(admin=True, dbname="old", client_encoding="SQL_ASCII")
        old.execute(b'create table "caf\xe9\x1b[2J" (id int)')
        old.execute(b'begin; select * from "caf\xe9\x1b[2J"')
        name = '"caf\\xe9\\x1b[2J"'
        assert name in text(stack, "activity")
        shown = text(stack, "tables")
        assert name in shown
        for words in ("allows no connections", "is invalid", "catalog is locked"):
            assert words in shown
        assert "texts cannot be read" in text(stack, "queries")
        old.execute('create schema "Odd %s"; create extension pg_stat_statements schema "Odd %s"')
        old.execute("commit")
        assert name in text(stack, "queries", "--database", "old", "--all")
    finally:
        locker.close()  # DROP DATABASE waits for the login behind it
        for database in ("old", "shut", "broken", "busy"):
            admin.execute(f"drop database {database} with (force)".encode())
        admin.execute(RESET)
        home.execute("create extension pg_stat_statements")


@pytest.mark.exhaustive
def test_a_reader_that_holds_up_a_standbys_replay_is_the_root(
    stack: Stack, sessions: Sessions
) -> None:
    app = sessions.open("create table replayed (id int)")
    reader = sessions.standby()
    there = "select from pg_class where relname = 'replayed'"
    wait(lambda: reader.execute(there).rowcount or None, deadline=30, what="the standby")
    reader.execute("begin; select from replayed")
    app.execute("set synchronous_commit = local; alter table replayed add note text")

    def blocked() -> Any:
        return next((one for one in listed(stack).values() if one["blocked_by"]), None)

    replay = wait(blocked, deadline=20, what="the replay to wait")
    assert (replay["application"], replay["blocked_by"]) == ("startup", [sessions.pid(reader)])
    assert replay["lock"] == "AccessExclusiveLock on public.replayed"


@pytest.mark.exhaustive
def test_a_frozen_standby_is_named_and_keeps_no_command_from_ending(
    stack: Stack, sessions: Sessions
) -> None:
    """Patroni keeps its session, so the cluster goes on listing the standby as streaming."""
    sessions.open("create table quiet (id int)", "create index on quiet (id)")
    session = sessions.standby()
    standby = next(name for name, role in stack.roles().items() if role != "leader")
    postmaster = psutil.Process(sessions.pid(session)).parent()
    assert postmaster
    postmaster.send_signal(signal.SIGSTOP)
    try:
        status, tables = stack.status(code=1), inspect(stack, "tables")
        for words, number in (("status", signal.SIGINT), ("inspect activity", signal.SIGTERM)):
            assert (
                interrupted(stack, words, number, session.info.hostaddr, session.info.port) == 130
            )
    finally:
        with suppress(psutil.Error):
            postmaster.send_signal(signal.SIGCONT)
    assert any(problem.startswith(f"{standby}: ") for problem in status["problems"])
    others = [member for member in status["members"] if member["machine"] != standby]
    assert all(member["healthy"] for member in others)
    assert next(member for member in others if member["role"] == "leader")["disks"]
    assert [server["machine"] for server in tables["unanswered"]] == [standby]
    assert tables["tables"]
    assert not tables["unused_indexes"]


def interrupted(stack: Stack, words: str, number: int, *frozen: object) -> int:
    """The exit code of a command that gets a signal while it waits for the frozen server."""
    with stack.start(*words.split(), str(stack.file)) as command:
        process = psutil.Process(command.pid)
        wait(
            lambda: any(link.raddr == frozen for link in process.net_connections()),
            deadline=120,
            what=f"{words} to connect",
        )
        command.send_signal(number)
        assert_no_crash(command.communicate(timeout=120)[1])
    return command.returncode


@pytest.mark.exhaustive
@pytest.mark.skipif(chromium.PROGRAM is None, reason=chromium.MISSING)
def test_the_console_follows_a_blocked_session(stack: Stack, sessions: Sessions) -> None:
    holder = sessions.open("create table shown as select generate_series(1, 9000) as id", "begin")
    holder.execute(f"lock shown /* {MARKUP} */".encode())
    sessions.waiting("select from shown")
    console = stack.start("console", str(stack.file), "--port", "0")
    try:
        assert console.stdout
        with chromium.chromium() as browser:
            page = browser.page(390, 844)
            page.open(console.stdout.readline().strip())
            page.click(".pages a[href='database/']")
            page.shows("#sessions", "blocks 1")
            page.shows("#sessions", "<img src=x onerror=alert(1)>")
            asked = "select sum(setting::int) from pg_settings where name ~ 'reserved_connections$'"
            ((reserved,),) = sessions.admin.execute(asked).fetchall()
            page.shows("#servers", f"of {sessions.most - reserved} connections")
            page.shows("#servers", "free")
            page.shows("#transactions", "at most")
            page.shows("#queries", "app@app")
            page.shows("#tables", "public.shown")
            page.shows("#connect", "postgresql://")
            assert page.ask("document.documentElement.scrollWidth <= innerWidth"), "it fits"
            holder.execute("commit")
            page.shows("#sessions", "leader, no session is at work")
            assert not page.errors
    finally:
        console.terminate()
        console.communicate(timeout=60)


@pytest.mark.exhaustive
def test_a_standalone_server_without_the_extension(
    own_folder: Path,
) -> None:
    server = {"source": "postgres-server", "name": "db", "ca": "own", "key_length": None}
    with stack_in(own_folder, "t-inspect-alone") as alone:
        alone.write(certificate_authorities={"own": {}}, modules={"db": server})
        alone.up()
        assert "db (standalone)" in text(alone, "activity")
        assert "postgres: " in text(alone, "tables")
        assert "`extensions`" in text(alone, "queries", code=1)
