"""Transactions are found in the WAL archive, on one server without a stack."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from pgstead.agent.common.wal import parse_lsn
from pgstead.api.calls import TALK
from pgstead.clusters.servers import Servers
from pgstead.errors import Refused, SpecError
from pgstead.operations.backups.commits import Commit, check_committed
from pgstead.operations.backups.preview import previewed
from pgstead.operations.backups.restore import restore
from pgstead.operations.backups.restore_elsewhere import copy
from pgstead.operations.backups.restore_plan import Wanted, make_plan
from pgstead.operations.backups.take import only_target
from pgstead.operations.session import open_session
from pgstead.operations.undo.search import TableChange, list_transactions, locate, search
from support.backup_server import BackupServer
from support.backups import execute
from support.stack import stack_in
from support.undo import archive_of, run, undo_server

pytestmark = [pytest.mark.real]

PARAMETERS = {"max_prepared_transactions": 1, "autovacuum": "off"}

VERSIONS = [
    pytest.param((False, "pglz"), id="debian-pglz"),
    pytest.param((True, "zstd"), id="newest-zstd"),
    pytest.param((False, "lz4"), id="debian-lz4", marks=pytest.mark.exhaustive),
    pytest.param((True, "off"), id="newest-uncompressed", marks=pytest.mark.exhaustive),
]


@pytest.fixture(scope="module", params=VERSIONS)
def server(request: pytest.FixtureRequest) -> Iterator[BackupServer]:
    newest, method = request.param
    with undo_server(newest=newest, parameters={**PARAMETERS, "wal_compression": method}) as server:
        yield server


def fail_over(server: BackupServer) -> None:
    """Begin a new timeline in the middle of a segment."""
    server.stop("immediate")
    server.as_server("touch", str(server.data / "standby.signal"))
    server.start()
    server.pg("pg_ctl", "-D", server.data, "-w", "promote")


def file_of(server: BackupServer, table: str) -> int:
    return int(server.sql(f"SELECT pg_relation_filenode('{table}')"))


def stop_before(server: BackupServer, commit: Commit) -> Any:
    line = {"timeline": commit.timeline, "left": commit.left}
    return server.ask("moment", moment=commit.at, commit=commit.position, since=2**24, **line)


def test_a_transaction_is_located_with_all_its_files_across_a_failover(
    server: BackupServer,
) -> None:
    run(server, *(f"CREATE TABLE {name} AS SELECT 1 AS n" for name in "abcd"))
    a, b, c, d = (file_of(server, name) for name in "abcd")
    switch = "SELECT pg_switch_wal()"
    long = run(
        server,
        *("SAVEPOINT s", "DELETE FROM a", "RELEASE s", switch, "CHECKPOINT", switch),
        *("SAVEPOINT s", "DELETE FROM b", "ROLLBACK TO s", "UPDATE c SET n = 2"),
    )
    prepared = run(server, "DROP TABLE d", "PREPARE TRANSACTION 'p'")
    fail_over(server)
    before = parse_lsn(server.sql("SELECT pg_current_wal_insert_lsn()::text"))
    server.sql("COMMIT PREPARED 'p'")
    server.sql("CREATE DATABASE shop")
    shop, row = (
        server.sql(f"SELECT {column}::text FROM pg_database WHERE datname = 'shop'")
        for column in ("oid", "ctid")
    )
    drop = run(server) + 1
    server.sql("DROP DATABASE shop")
    archive = archive_of(server)

    commit = archive.find_commit(long + 5 * 2**32)
    assert (commit.xid, commit.files, commit.removed) == (long, (a, c), ())
    assert commit.database == server.sql("SELECT oid FROM pg_database WHERE datname = 'postgres'")
    assert stop_before(server, commit)["position"] == commit.position
    assert commit.position < commit.left[commit.timeline - 1]
    with pytest.raises(Refused, match=f"is a subtransaction of transaction {long}"):
        archive.find_commit(long + 1)

    commit = archive.find_commit(prepared)
    assert (commit.prepared, commit.removed) == (True, (d,))
    assert commit.position >= before
    assert file_of(server, "pg_class") in (commit.files or ())
    assert b not in (commit.files or ())

    commit = archive.find_commit(drop)
    assert (commit.drops_database, commit.database) == (True, int(shop))
    stop = stop_before(server, commit)
    assert stop["limit"] < stop["position"] < commit.position
    assert stop["dropping"] == [row]
    ids_without_a_commit_are_refused(server)


def ids_without_a_commit_are_refused(server: BackupServer) -> None:
    session: Any = server
    target = Servers("main", ("server",))
    aborted = run(server, "CREATE TABLE t ()", "ROLLBACK")
    running = run(server, "PREPARE TRANSACTION 'p'")
    for xid, reason in (
        (aborted, "was rolled back"),
        (running, "is still running"),
        (running + 1000, "has not begun yet"),
        (running + 2**32, "has not begun yet"),
        (2**32 - 5, "has not begun yet"),
    ):
        with pytest.raises(Refused, match=reason):
            check_committed(session, target, xid)
    with pytest.raises(SpecError, match="not the id of a transaction"):
        check_committed(session, target, -1)

    archive = archive_of(server)
    for xid, reason in (
        (aborted, "was rolled back"),
        (running, "has no commit in the WAL archive"),
        (100, "is older than the backups"),
    ):
        with pytest.raises(Refused, match=reason):
            archive.find_commit(xid)
    server.sql("ROLLBACK PREPARED 'p'")


TABLES = """
CREATE TABLE orders (id int PRIMARY KEY, price int, note text);
INSERT INTO orders SELECT n, n FROM generate_series(1, 2000) AS n;
CREATE SCHEMA "Old";
CREATE TABLE "Old"."Größe" AS SELECT generate_series(1, 30) AS n;
CREATE TABLE notes AS SELECT generate_series(1, 40) AS n;
CREATE TABLE queue AS SELECT generate_series(1, 50) AS n;
CREATE TABLE events (n int) PARTITION BY RANGE (n);
CREATE TABLE events_1 PARTITION OF events FOR VALUES FROM (0) TO (100);
CREATE TABLE events_2 PARTITION OF events FOR VALUES FROM (100) TO (200);
CREATE TABLE events_3 PARTITION OF events FOR VALUES FROM (200) TO (300);
CREATE MATERIALIZED VIEW prices AS SELECT id, price FROM orders;
CREATE UNIQUE INDEX ON prices (id);
CREATE INDEX spare ON orders (price);
CREATE TABLE copied AS SELECT generate_series(1, 70) AS n
"""

TOASTED = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 3000) AS n)"

NO_MISTAKES = (
    "BEGIN; DELETE FROM orders; DROP TABLE notes; TRUNCATE queue; ROLLBACK",
    "CREATE TEMP TABLE t AS SELECT generate_series(1, 99); TRUNCATE t; DROP TABLE t",
    "CREATE TABLE t AS SELECT generate_series(1, 99); DROP TABLE t",
    "VACUUM FULL orders",
    "VACUUM FULL pg_class",
    "VACUUM FULL pg_attribute",
    "CLUSTER orders USING orders_pkey",
    "ALTER TABLE copied SET UNLOGGED",
    "ALTER TABLE copied SET LOGGED",
    "REINDEX TABLE orders",
    "DROP INDEX spare",
    "REFRESH MATERIALIZED VIEW CONCURRENTLY prices",
    "REFRESH MATERIALIZED VIEW prices",
    "CHECKPOINT",
)


def make_mistakes(server: BackupServer) -> tuple[float, list[tuple[int, str, str]]]:
    """Since when, and what is to be listed. No table keeps the file that it had."""
    server.sql("CREATE DATABASE shop STRATEGY file_copy")  # the WAL then lacks its schemas
    server.sql("CREATE TABLE carts AS SELECT generate_series(1, 60) AS n", "shop")
    server.sql(TABLES)
    expected = []

    def mistake(what: str, *statements: str, database: str = "postgres") -> None:
        expected.append((run(server, *statements, database=database), database, what))

    with psycopg.connect(server.uri()) as early:
        (xid,) = early.execute("SELECT txid_current()").fetchall()[0]
        early.execute("UPDATE orders SET price = 0 WHERE id <= 1500")
        for statement in ("SELECT pg_switch_wal()", "CHECKPOINT", "SELECT txid_current()"):
            server.sql(statement)
        since = time.time()
        early.execute("UPDATE orders SET price = 0 WHERE id > 1500")
    expected.append((xid, "postgres", "updated 2,000 rows of public.orders"))
    mistake(
        'deleted 70 rows of public.notes, "Old"."Größe"',
        *("SAVEPOINT s", "DELETE FROM queue", "DROP TABLE queue", "ROLLBACK TO s"),
        *("DELETE FROM notes", "RELEASE s", 'DELETE FROM "Old"."Größe"'),
    )
    run(server, f"UPDATE orders SET note = {TOASTED} WHERE id = 1")
    for statement in NO_MISTAKES:
        server.sql(statement)
    mistake("altered columns of public.queue", "ALTER TABLE queue ALTER n TYPE bigint")
    server.sql("ALTER TABLE queue ALTER n SET NOT NULL")
    copy = "COPY events FROM PROGRAM 'seq 0 299'"
    mistake("inserted 300 rows into public.events", copy)
    mistake("updated 200 rows of public.events", "UPDATE events SET n = n + 50 WHERE n < 200")
    mistake("truncated public.events_1", "TRUNCATE events_1")
    mistake("dropped public.events_3", "DROP TABLE events_3")
    mistake("truncated public.events", "TRUNCATE events")
    mistake("dropped public.events", "DROP TABLE events")
    server.sql("VACUUM FULL pg_class, pg_attribute")
    mistake("deleted 50 rows of public.queue", "DELETE FROM queue")
    mistake("truncated public.queue", "TRUNCATE queue")
    mistake(
        'dropped "Old"."Größe", public.copied and 1 more',
        *('DROP SCHEMA "Old" CASCADE', "DROP TABLE notes, copied", "CREATE TABLE notes ()"),
    )
    mistake("deleted 60 rows of public.carts", "DELETE FROM carts", database="shop")
    expected.append((run(server) + 1, "shop", "dropped database shop"))
    server.sql("DROP DATABASE shop")
    return since, expected[::-1]


@contextmanager
def hidden(file: Path) -> Iterator[None]:
    aside = file.rename(file.with_name(f"hidden-{file.name[:24].lower()}"))
    try:
        yield
    finally:
        aside.rename(file)


def test_mistakes_are_listed_by_name_across_a_failover(server: BackupServer) -> None:
    since, expected = make_mistakes(server)
    fail_over(server)
    server.ask("flush")
    small = run(server, "DELETE FROM orders WHERE id = 2")
    archive = archive_of(server)

    def listed(**request: Any) -> list[int]:
        transactions, warnings = list_transactions(archive, since=since, **request)
        assert not warnings
        return [transaction.id for transaction in transactions]

    found, warnings = list_transactions(archive, since=since)
    assert ([(one.id, one.database, one.what) for one in found], warnings) == (expected, ())
    assert found[-1].tables == (TableChange("public.orders", 0, 2000, 0, False, False),)
    ids = [xid for xid, *_ in expected]
    newest, toasted, oldest = listed(table="orders")
    assert (newest, oldest) == (small, ids[-1])
    assert ids[-2] < toasted < ids[-3]
    assert listed(table="public.events", limit=5) == ids[5:10]
    assert listed(database="shop") == ids[:2]
    assert listed(limit=3) == [ids[0], ids[3], ids[-1]]
    assert listed(until=found[-2].committed.timestamp() + 1e-5) == ids[-2:]

    narrowing = run(
        server, "SAVEPOINT s", "ALTER TABLE orders ADD x int", "ALTER TABLE orders DROP x"
    )
    run(server, "CREATE SCHEMA pgstead_way_back CREATE TABLE functions (n int)")
    run(server, "DROP SCHEMA pgstead_way_back CASCADE")
    (newest,), _ = list_transactions(archive_of(server), since=since, limit=1)
    assert (newest.id, newest.database) == (narrowing, "postgres")
    assert newest.what == "altered columns of public.orders"
    with pytest.raises(SpecError, match="there is no table ordres"):
        listed(table="ordres")

    segments = sorted(server.repository.glob(f"**/{'[0-9A-F]' * 24}-*"))
    with hidden(segments[0]), hidden(segments[-2]):
        _, warnings = list_transactions(archive_of(server), since=since - 3600)
    assert "the WAL archive begins at" in warnings[0]
    assert "there is a gap in the WAL archive from" in warnings[1]


def a_moment_later(server: BackupServer) -> float:
    """A time for which the search does not have to read the WAL that was written so far."""
    for statement in ("pg_switch_wal()", "txid_current()", "pg_switch_wal()", "pg_sleep(1.1)"):
        server.sql(f"SELECT {statement}")
    return time.time()


def words_since(server: BackupServer, since: float, table: str | None = None) -> list[str]:
    found, warnings = list_transactions(archive_of(server), since=since, table=table)
    return [*(one.what for one in found), *warnings]


def repack(server: BackupServer, table: str) -> None:
    """What pg_repack does to the catalog and to the files."""
    oid = server.sql(f"SELECT '{table}'::regclass::oid")
    twin = f"repack.table_{oid}"
    run(server, "CREATE SCHEMA repack", f"CREATE TABLE {twin} AS TABLE {table}")
    both = file_of(server, table) + file_of(server, twin)
    server.sql(
        f"UPDATE pg_class SET relfilenode = {both} - relfilenode::int8"
        f" WHERE oid IN ({oid}, '{twin}'::regclass)"
    )
    server.sql(f"DROP TABLE {twin}")


def test_changes_are_found_through_a_parent_and_after_pg_repack(server: BackupServer) -> None:
    server.sql("CREATE TABLE metrics (n int); CREATE TABLE chunk () INHERITS (metrics)")
    since = time.time()
    server.sql("INSERT INTO chunk SELECT generate_series(1, 20)")
    repack(server, "chunk")
    assert words_since(server, since) == ["inserted 20 rows into public.chunk"]
    assert words_since(server, since, "metrics") == ["inserted 20 rows into public.chunk"]


def test_a_transaction_that_began_long_before_is_listed_or_named(server: BackupServer) -> None:
    """Its page of pg_class has the last image in a segment before its begin."""
    server.sql("CHECKPOINT")
    server.sql("CREATE TABLE drafts AS SELECT generate_series(1, 20) AS n")
    server.sql("SELECT pg_switch_wal()")
    if server.sql("SELECT current_setting('server_version_num')::int") >= 160_000:
        server.sql("SELECT pg_log_standby_snapshot()")
    run(server, "DROP TABLE drafts", "PREPARE TRANSACTION 'p'")
    server.sql("SELECT pg_switch_wal()")
    server.sql("CHECKPOINT")
    since = a_moment_later(server)
    server.sql("COMMIT PREPARED 'p'")
    assert words_since(server, since) == ["dropped public.drafts"]

    xid = run(
        server, "CREATE TABLE lost AS SELECT generate_series(1, 20)", "PREPARE TRANSACTION 'p'"
    )
    name = server.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
    since = a_moment_later(server)
    server.sql("COMMIT PREPARED 'p'")
    server.ask("flush")
    with hidden(next(server.repository.glob(f"**/{name}-*"))):
        (warning,) = words_since(server, since)
    assert re.search(rf"the list may lack changes by transactions? {xid}\b", warning)


@pytest.mark.exhaustive
def test_a_stack_is_restored_to_just_before_a_transaction(
    open_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(open_folder / "home"))
    module = {"source": "postgres-server", "name": "db", "ca": "own", "key_length": None}
    with stack_in(open_folder, "t-before") as stack:
        stack.write(
            certificate_authorities={"own": {}}, modules={"db": module}, backup={"verify": False}
        )
        stack.up()
        stack.run("backup")
        uri, since = stack.dsn("--admin", "--with-password"), time.time()
        execute(uri, "CREATE DATABASE shop")
        execute(uri, "CREATE TABLE notes AS SELECT generate_series(1, 5) AS n")
        execute(uri, "DROP DATABASE shop")
        execute(uri, "INSERT INTO notes VALUES (6)")
        execute(uri, "DROP TABLE notes")
        table, database = search(stack.file, since=since)
        assert (table.what, database.what) == ("dropped public.notes", "dropped database shop")

        wanted = Wanted(transaction=table.id)
        with open_session(stack.file) as session:
            target = only_target(session, None)
            commit = locate(session, target, target.machines[0], table.id)
            planned = make_plan(session, wanted, commit=commit)
        assert planned.goal == f"just before transaction {table.id}"
        assert parse_lsn(planned.lsn or "") == commit.position
        assert planned.is_for(wanted)
        assert not planned.is_for(Wanted(transaction=database.id))
        assert not planned.is_for(Wanted())
        with previewed(stack.file, wanted, say=print) as (_, old):
            assert execute(old, "SELECT count(*) FROM notes") == [6]
        new = open_folder / f"{stack.name}-copy.yaml"
        try:
            copy(stack.file, wanted, new.stem, lambda *_: True, TALK)
            copied = stack.run("dsn", str(new), "--admin", "--with-password").stdout.strip()
            assert execute(copied, "SELECT count(*) FROM notes") == [6]
        finally:
            if new.exists():
                stack.run("destroy", str(new), "--yes", "--delete-data", "--delete-backups")

        restore(stack.file, Wanted(transaction=database.id), accept=bool, say=print)
        assert execute(uri, "SELECT count(*) FROM notes") == [5]
        assert execute(make_conninfo(uri, dbname="shop"), "SELECT 1") == [1]
        assert search(stack.file, since=since) == ()
        with pytest.raises(Refused, match="was rolled back"):
            restore(stack.file, Wanted(transaction=database.id), accept=bool, say=print)
