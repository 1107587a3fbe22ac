"""An undo beside applications: it gives way, holds nobody up for long, and never waits for ever."""

from __future__ import annotations

import json
import random
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.clusters.imports.sides import Database, ServerError
from pgstead.clusters.undo import completion, creation, databases, locks, repair, scans, tables
from pgstead.clusters.undo.foreign_keys import no_longer_valid
from pgstead.clusters.undo.old_copy import OldCopy
from pgstead.clusters.undo.repair import RowChange
from pgstead.clusters.undo.reversal import Reversal
from pgstead.errors import NotReady, Refused, SpecError
from pgstead.reach import work
from pgstead.waiting import under_way, wait
from support.backup_server import BackupServer
from support.undo import (
    back_up,
    old_copy,
    position,
    reversal_of,
    run,
    schema,
    sessions,
    undo_server,
)

pytestmark = pytest.mark.real


@pytest.fixture(scope="module", params=[15, pytest.param(18, marks=pytest.mark.exhaustive)])
def server(request: pytest.FixtureRequest) -> Iterator[BackupServer]:
    parameters = {"wal_level": "logical", "max_prepared_transactions": 2}
    with undo_server(newest=request.param == 18, parameters=parameters) as server:
        yield server


def at_once(server: BackupServer, *statements: str) -> None:
    """Fails if they have to wait for a lock."""
    run(server, "SET lock_timeout = '1ms'", *statements)


@contextmanager
def open_transaction(server: BackupServer, statement: str) -> Iterator[int]:
    """Gives its process."""
    with psycopg.connect(server.uri()) as session:
        session.execute(statement.encode())
        yield session.info.backend_pid


def await_giving_way(holder: str) -> None:
    wait(
        lambda: any(one.what.startswith(f"a lock of {holder}") for one in under_way()),
        deadline=60,
        what="the undo to give way",
    )


def after(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str, action: Callable[[], object]
) -> None:
    original = getattr(owner, name)

    def both(*arguments: Any, **named: Any) -> Any:
        result = original(*arguments, **named)
        action()
        return result

    monkeypatch.setattr(owner, name, both)


SPECIAL = """
CREATE TABLE seats (id int PRIMARY KEY, place int UNIQUE DEFERRABLE);
CREATE TABLE events (n int); CREATE PUBLICATION events FOR TABLE events;
CREATE TABLE fired (what text);
CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN INSERT INTO public.fired VALUES (''trigger''); RETURN NULL; END';
INSERT INTO seats SELECT n, n FROM generate_series(1, 10) n;
CREATE TRIGGER fire AFTER UPDATE ON seats FOR EACH ROW EXECUTE FUNCTION fire();
CREATE RULE fire AS ON UPDATE TO seats DO ALSO INSERT INTO fired VALUES ('rule');
ALTER TABLE seats ENABLE ALWAYS TRIGGER fire, ENABLE REPLICA RULE fire"""

# O follows the table's OID if the message has the whole former row.
DELETIONS = """
SELECT array_agg(chr(get_byte(data, 5))) FROM pg_logical_slot_peek_binary_changes('events',
  NULL, NULL, 'proto_version', '1', 'publication_names', 'events')
WHERE chr(get_byte(data, 0)) = 'D'"""


def test_only_the_writers_of_its_rows_wait_and_never_for_long(
    server: BackupServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(server, SPECIAL)
    definitions = schema(server, "postgres")
    mistake = run(
        server, "UPDATE seats SET place = -place WHERE id < 10", "INSERT INTO events VALUES (1)"
    )
    run(server, "UPDATE seats SET place = 50 WHERE id = 5")
    server.sql("SELECT pg_create_logical_replication_slot('events', 'pgoutput')")

    def is_unchanged() -> bool:
        return bool(server.sql("SELECT count(*) = 8 FROM seats WHERE place < 0"))

    with reversal_of(server, mistake) as found, ThreadPoolExecutor(1) as pool:
        with (
            monkeypatch.context() as patch,
            open_transaction(server, "SELECT FROM seats WHERE id = 9 FOR SHARE") as holder,
        ):
            patch.setattr(found.copy.leader.patience, "locks", 0)
            with pytest.raises(NotReady, match=rf"a lock of process {holder} .*, idle in tr"):
                found.apply(overwrite=False)
        assert is_unchanged()

        def others_go_on() -> None:
            at_once(server, "UPDATE seats SET place = 10 WHERE id = 10")
            at_once(server, "INSERT INTO events VALUES (2)", "TABLE events")

        def fail_to_save(conflicts: Iterator[RowChange]) -> None:
            at_once(
                server, "LOCK seats, events", "SAVEPOINT s", "DROP TABLE seats", "ROLLBACK TO s"
            )
            raise SpecError(f"no room for row {next(conflicts).now}")

        after(monkeypatch, repair, "_write_table", others_go_on)
        run(server, "SELECT FROM seats WHERE id = 9 FOR SHARE", "PREPARE TRANSACTION 'late'")
        with psycopg.connect(server.uri()) as dump:
            dump.execute("SELECT FROM seats, events")
            after(monkeypatch, repair, "write", dump.commit)
            applying = pool.submit(found.apply, overwrite=False, keep=fail_to_save)
            await_giving_way("a prepared transaction")
            at_once(server, "SELECT FROM seats WHERE id < 9 FOR UPDATE")
            server.sql("COMMIT PREPARED 'late'")
            applying.result()
    assert found.warnings == [
        "not all conflicts were saved: no room for row {'id': '5', 'place': '50'}"
    ]
    assert server.sql("SELECT count(*) FROM seats WHERE place = id") == 9
    assert server.sql("SELECT min(n) FROM events") == 2
    others = server.sql("SELECT count(*) FROM events")
    assert server.sql("SELECT array_agg(what) FROM fired") == ["trigger"] * (1 + others)
    assert schema(server, "postgres") == definitions
    assert server.sql(DELETIONS) == ["O"]
    server.sql("SELECT pg_drop_replication_slot('events')")


@pytest.mark.guards_data
def test_what_is_written_while_it_compares_is_kept(
    server: BackupServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(
        server,
        "CREATE TABLE goods (id int PRIMARY KEY, price int, visits int DEFAULT 0)",
        "CREATE TABLE carts (good int REFERENCES goods); CREATE TABLE tags AS SELECT 'a' AS tag",
        "INSERT INTO goods SELECT n, n FROM generate_series(1, 6) n",
    )
    mistake = run(
        server,
        "UPDATE goods SET price = 0; DELETE FROM goods WHERE id = 5; UPDATE tags SET tag = 'b'",
        "INSERT INTO goods VALUES (7, 7), (8, 8)",
    )
    meanwhile = (
        "UPDATE goods SET visits = 1 WHERE id IN (1, 7); UPDATE goods SET price = -1 WHERE id = 2",
        "DELETE FROM goods WHERE id = 3; INSERT INTO goods VALUES (5, 50)",
        "UPDATE tags SET tag = 'c'",
    )

    def refer() -> None:
        at_once(server, "INSERT INTO carts VALUES (4)")
        with pytest.raises(psycopg.errors.LockNotAvailable):
            at_once(server, "INSERT INTO carts VALUES (8)")

    with reversal_of(server, mistake) as found:
        after(monkeypatch, Reversal, "_compare", lambda: at_once(server, *meanwhile))
        after(monkeypatch, repair, "summary", refer)
        (goods, tags), _ = found.apply(overwrite=False)
    rows = server.sql("SELECT string_agg(goods::text, '' ORDER BY id) FROM goods")
    assert (rows, server.sql("TABLE tags")) == ("(1,1,1)(2,-1,0)(4,4,0)(5,50,0)(6,6,0)(7,7,1)", "c")
    assert (goods.written, sum(goods.conflicts.values()), tags.written) == (4, 4, 0)


def test_a_suspended_command_loses_its_locks(
    server: BackupServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(server, "CREATE TABLE prices AS SELECT 1 AS price")
    mistake = run(server, "UPDATE prices SET price = 0")
    monkeypatch.setattr(locks, "_SILENCE", "2s")
    waiting = ("SET lock_timeout = '60s'", "UPDATE prices SET price = price + 5")
    after(monkeypatch, repair, "write", lambda: run(server, *waiting))
    with reversal_of(server, mistake) as found, pytest.raises(ServerError) as ended:
        found.apply(overwrite=False)
    assert ended.value.is_passing
    assert server.sql("TABLE prices") == 5


def test_it_gets_through_between_transfers(server: BackupServer) -> None:
    """Each transfer holds a row, and waits for one that the undo has locked by then."""
    run(
        server,
        "CREATE TABLE accounts (id int PRIMARY KEY, name text, credit int DEFAULT 0)",
        "CREATE TABLE zones AS SELECT 'east' AS name",
        "INSERT INTO accounts SELECT n, n FROM generate_series(1, 20000) n",
    )
    mistake = run(server, "UPDATE accounts SET name = NULL", "UPDATE zones SET name = NULL")
    over = threading.Event()

    def transfer(seed: int) -> int:
        numbers, count = random.Random(seed), 0
        with psycopg.connect(server.uri(), autocommit=True) as session:
            while not over.is_set():
                with suppress(psycopg.errors.DeadlockDetected), session.transaction():
                    session.execute("DELETE FROM zones WHERE false")
                    for first in (15_000, 1):
                        chosen = first + numbers.randrange(5000)
                        session.execute(
                            "UPDATE accounts SET credit = credit + 1 WHERE id = %s", [chosen]
                        )
                        session.execute("SELECT pg_sleep(0.02)")
                    count += 2
        return count

    with reversal_of(server, mistake) as found, ThreadPoolExecutor(4) as pool:
        transfers = pool.map(transfer, range(4))
        try:
            wait(lambda: server.sql("SELECT sum(credit) FROM accounts"), deadline=60, what="load")
            found.apply(overwrite=False)
        finally:
            over.set()
        assert sum(transfers) == server.sql("SELECT sum(credit) FROM accounts")
    assert server.sql("SELECT count(*) FROM accounts WHERE name = id::text") == 20_000


SHOP = """
CREATE TABLE buyers (id int PRIMARY KEY, name text COLLATE "C" UNIQUE);
CREATE TABLE regions (id int PRIMARY KEY) PARTITION BY HASH (id);
CREATE TABLE even PARTITION OF regions FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE odd PARTITION OF regions FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE TABLE sales (id int PRIMARY KEY, buyer int REFERENCES buyers, region int REFERENCES regions,
  returns int REFERENCES sales) PARTITION BY RANGE (id);
CREATE TABLE early PARTITION OF sales FOR VALUES FROM (1) TO (50) PARTITION BY RANGE (id);
CREATE TABLE earliest PARTITION OF early DEFAULT;
CREATE TABLE late PARTITION OF sales FOR VALUES FROM (50) TO (100);
CREATE TABLE other PARTITION OF sales DEFAULT;
CREATE TABLE reviews (buyer text COLLATE "POSIX" REFERENCES buyers (name));
CREATE INDEX ON sales (region);
COMMENT ON CONSTRAINT sales_buyer_fkey ON sales IS 'who paid';
INSERT INTO buyers SELECT n, n FROM generate_series(1, 9) n;
INSERT INTO regions SELECT generate_series(1, 9);
INSERT INTO sales SELECT n, n % 9 + 1, n % 9 + 1, 100 - n FROM generate_series(1, 99) n;
INSERT INTO reviews VALUES ('1'), (NULL)"""

ENFORCEMENT = """
SELECT array_agg(one ORDER BY one) FROM pg_trigger,
  concat_ws(' ', tgrelid::regclass, tgconstrrelid::regclass, tgfoid::regproc, tgenabled) AS one"""

SCANS = "SELECT json_object_agg(relname, seq_scan) FROM pg_stat_xact_user_tables WHERE seq_scan > 0"


def test_large_tables_are_not_read_while_live_ones_are_locked(
    server: BackupServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(server, SHOP)
    definitions = schema(server, "postgres"), server.sql(ENFORCEMENT)
    monkeypatch.setattr(scans, "SMALL", 0)
    with old_copy(server, position(server)) as copy, sessions(copy, "postgres") as both:
        counts: list[dict[str, int]] = []

        def count_scans() -> None:
            counts.append(json.loads(both.live.value(f"SELECT coalesce(({SCANS})::text, '{{}}')")))

        def others_go_on() -> None:
            at_once(server, "LOCK buyers, regions, sales, reviews IN ROW EXCLUSIVE MODE")

        after(monkeypatch, creation.Creator, "read_ahead", count_scans)
        after(monkeypatch, tables, "giving_way", count_scans)
        after(monkeypatch, creation.Creator, "validate", others_go_on)
        for table in ("buyers", "reviews", "sales", "early", "late", "odd"):
            server.sql(f"DROP TABLE {table} CASCADE")
            notes = both.apply(both.plan(table)).notes
            assert [note for note in notes if "created again" not in note] == []
            ahead, locked = counts[-2:]
            assert {name for name in locked if locked[name] != ahead.get(name)} <= {"other"}, table
            assert (schema(server, "postgres"), server.sql(ENFORCEMENT)) == definitions, table
            invalid = "SELECT count(*) FROM pg_constraint WHERE NOT convalidated"
            assert server.sql(f"{invalid} AND confrelid::regclass::text ~ 'buyers|sales|reg'") == 0
        with pytest.raises(psycopg.errors.ForeignKeyViolation):
            server.sql("UPDATE sales SET buyer = 0 WHERE id = 60")

        run(server, "DROP TABLE late CASCADE; INSERT INTO sales VALUES (100)")
        run(server, "CREATE INDEX newer ON sales (buyer)")
        both.old.rows("CREATE PUBLICATION sales FOR TABLE public.sales")
        published, default, index = both.plan("late").notes[-3:]
        assert "does not send the rows of public.late" in published
        assert "must wait for public.sales while PostgreSQL reads public.other" in default
        assert "builds its part of public.newer" in index

        run(server, "DROP TABLE buyers CASCADE; INSERT INTO reviews VALUES ('nobody')")
        plan = both.plan("buyers")
        with pytest.raises(Refused, match=r"1 row of public\.reviews would have no match"):
            both.apply(plan)
        server.sql("DELETE FROM reviews")

        with ThreadPoolExecutor(1) as pool, both.live.transaction():
            with open_transaction(server, "INSERT INTO reviews VALUES ('just now')") as holder:
                applying = pool.submit(tables.bring_back_tables, copy, both.old, both.live, plan)
                await_giving_way(f"process {holder}")
                at_once(server, "LOCK sales, reviews IN ROW EXCLUSIVE MODE")
            late = applying.result()
        (warning,) = completion.complete(both.live, late)
        assert "run `ALTER TABLE public.reviews VALIDATE CONSTRAINT reviews_buyer_fkey`" in warning
        assert [key.name for key in no_longer_valid(both.old, both.live)] == ["reviews_buyer_fkey"]


STOCK = """
CREATE TABLE makers (id int PRIMARY KEY); CREATE TABLE colors (id int PRIMARY KEY);
CREATE TABLE parts (id int PRIMARY KEY, maker int REFERENCES makers);
CREATE TABLE bins (part int REFERENCES parts, color int REFERENCES colors);
INSERT INTO makers SELECT generate_series(1, 9); INSERT INTO colors VALUES (1);
INSERT INTO parts SELECT n, n % 9 + 1 FROM generate_series(1, 90) n;
INSERT INTO bins SELECT generate_series(1, 90), 1;
CREATE MATERIALIZED VIEW made AS SELECT count(*) FROM parts JOIN makers ON makers.id = maker"""


def test_large_tables_are_not_read_while_repaired_rows_are_locked(
    server: BackupServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(server, STOCK)
    definitions = schema(server, "postgres")
    mistake = run(server, "DROP TABLE parts CASCADE", "DELETE FROM makers WHERE id > 4")
    run(server, "INSERT INTO bins VALUES (-1, 1)")
    monkeypatch.setattr(scans, "SMALL", 0)
    with reversal_of(server, mistake) as found:
        counts: list[dict[str, int]] = []

        def count_scans() -> None:
            scanned = json.loads(found.live.value(f"SELECT ({SCANS})::text"))
            counts.append({name: scanned.get(name, 0) for name in ("parts", "bins", "makers")})

        with pytest.raises(Refused, match=r"1 row of public\.bins would have no match"):
            found.apply(overwrite=False)
        assert server.sql("SELECT count(*) FROM makers") == 4
        server.sql("DELETE FROM bins WHERE part < 0")

        def look_after_commit() -> None:
            at_once(server, "SELECT FROM makers FOR UPDATE", "INSERT INTO bins VALUES (1, 1)")

        after(monkeypatch, repair, "write", count_scans)
        after(monkeypatch, tables, "giving_way", count_scans)
        after(monkeypatch, creation.Creator, "refresh", look_after_commit)
        after(monkeypatch, creation.Creator, "validate", look_after_commit)
        found.apply(overwrite=False)
        assert found.warnings == []
        repaired, committed = counts
        assert committed == repaired
    assert server.sql("TABLE made") == 90
    assert schema(server, "postgres") == definitions

    server.sql("REFRESH MATERIALIZED VIEW made WITH NO DATA")
    with reversal_of(server, mistake) as found:
        assert any("run `REFRESH MATERIALIZED VIEW public.made`" in note for note in found.notes)


def hanging(copy: OldCopy, folder: Path, program: str) -> OldCopy:
    folder.mkdir(0o755)
    for other in Path(copy.on_machine.programs).iterdir():
        (folder / other.name).symlink_to(other)
    (folder / program).unlink()
    (folder / program).write_text('#!/bin/sh\nexec tail -n0 -f "$0"\n')
    (folder / program).chmod(0o755)
    return replace(copy, on_machine=replace(copy.on_machine, programs=str(folder)))


def assert_work_is_progress(copy: OldCopy) -> None:
    """In either server, as when the leader builds an index for a program that only waits."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(work, "call_patiently", lambda _, progress, **__: progress)
        progress: Any = copy.patiently("work", lambda: None)

    def work_until_it_counts(session: Database) -> None:
        (before,) = progress()
        counting = "SELECT count(*) FROM generate_series(1, 1000), generate_series(1, 3000) other"
        wait(
            lambda: session.rows(counting) and next(progress()).done > before.done,
            deadline=60,
            what="progress",
        )

    for side in (copy.side, copy.leader):
        with side.database("postgres") as session:
            work_until_it_counts(session)


def test_neither_a_prepared_transaction_nor_a_program_that_hangs_is_waited_for(
    server: BackupServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.sql("CREATE DATABASE notes")
    run(server, "CREATE TABLE notes AS SELECT 'kept' AS note", database="notes")
    back_up(server)
    run(server, "TRUNCATE notes", "PREPARE TRANSACTION 'open'", database="notes")
    then = position(server)
    server.sql("COMMIT PREPARED 'open'", "notes")
    server.sql("DROP TABLE notes", "notes")
    with old_copy(server, then) as copy:
        monkeypatch.setattr(copy.side.patience, "locks", 5)
        whole = databases.plan_database(copy, "notes", "twin")
        assert_work_is_progress(copy)
        with monkeypatch.context() as patch:
            patch.setattr(work, "PATIENCE", 2)
            stuck = hanging(copy, server.place("/psql"), "psql")
            with sessions(stuck, "notes") as both, pytest.raises(NotReady, match="rows to be sent"):
                both.apply(both.plan("notes"))
            stuck = hanging(copy, server.place("/pg_restore"), "pg_restore")
            with pytest.raises(NotReady, match="waiting for the tables of notes"):
                databases.bring_back_database(stuck, whole)
        assert server.sql("SELECT max(datname) FROM pg_database WHERE oid >= 16384") == "notes"
        with sessions(copy, "notes") as both:
            both.apply(both.plan("notes"))
    assert server.sql("TABLE notes", "notes") == "kept"
    assert [line for line in server.processes() if "tail" in line] == []
