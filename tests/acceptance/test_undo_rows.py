"""The rows of one transaction are taken back, on one server without a stack."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

from pgstead.clusters.undo import reversal
from pgstead.clusters.undo.repair import RowChange
from pgstead.clusters.undo.reversal import Inexact
from pgstead.errors import Refused, SpecError
from pgstead.waiting import wait
from support import lived_in
from support.backup_server import BackupServer
from support.lived_in import DATABASE, ODD, SLOT
from support.undo import back_up, reversal_of, run, undo, undo_server

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(600)]

FULL = pytest.mark.exhaustive


@pytest.fixture(scope="module", params=["debian", pytest.param("newest", marks=FULL)])
def server(request: pytest.FixtureRequest) -> Iterator[BackupServer]:
    parameters = {
        **lived_in.PARAMETERS,
        "shared_preload_libraries": "pg_stat_statements",
        "max_prepared_transactions": 2,
    }
    with undo_server(newest=request.param == "newest", parameters=parameters) as server:
        lived_in.before_backup(server.uri())
        back_up(server)
        yield server


def rows(server: BackupServer, table: str) -> list[Any]:
    with psycopg.connect(server.uri()) as session:
        return session.execute(f"SELECT * FROM {table} AS t ORDER BY t::text".encode()).fetchall()


def unread_changes(server: BackupServer) -> int:
    return int(lived_in.contents(server.uri()).slots[f"{DATABASE}: slot {SLOT}"].split()[1])


@pytest.mark.parametrize("server", ["debian", "newest"], indirect=True)
def test_a_lived_in_database_is_as_before(server: BackupServer) -> None:
    """Its traps would fail the test if a role's code ran as the superuser."""
    before, unread = lived_in.contents(server.uri()), unread_changes(server)
    mistake = run(
        server,
        "UPDATE orders SET price = 0, note = 'lost', customer = upper(customer)",
        "DELETE FROM orders WHERE id % 10 = 0",
        "INSERT INTO orders (price) VALUES (1)",
        "UPDATE items SET net = net + 1",
        "UPDATE events SET day = day + 100 WHERE id < 200",
        "DELETE FROM keyless WHERE n = 3; UPDATE keyless SET what = 'x' WHERE n = 4",
        "TRUNCATE copied; INSERT INTO copied VALUES (1, 'other'), (-1, 'new')",
        "UPDATE secrets SET secret = 'leaked'",
        "UPDATE traps.guarded SET n = 7, colour = 'green' WHERE id < 4",
        "DELETE FROM traps.guarded WHERE id > 8",
        "INSERT INTO traps.guarded (id, colour) VALUES (20, 'red')",
        "DELETE FROM traps.sampled WHERE id < 5",
        "SELECT setval('orders_id_seq', 501)",
        database=DATABASE,
        user="shopkeeper",
    )
    odd = '"' + ODD.replace('"', '""') + '"'
    other = run(server, f"UPDATE {odd}.{odd} SET {odd} = 'x', id = -id", database=ODD)
    published = unread_changes(server) - unread

    repairs, _ = undo(server, mistake)
    undo(server, other)

    assert lived_in.differences(before, lived_in.contents(server.uri()), slots=False) == []
    orders = repairs["public.orders"]
    assert (orders.updated, orders.inserted, orders.deleted, orders.conflicts) == (451, 50, 1, {})
    assert orders.columns == ("customer", "price", "note")
    assert repairs["public.items"].inserted == 50  # by the cascade
    assert repairs["traps.guarded"].triggers == ("triggered",)
    assert unread_changes(server) == unread + published + orders.written


def test_a_column_that_every_write_changes_can_be_kept(server: BackupServer) -> None:
    run(
        server,
        'CREATE TABLE bills (id int PRIMARY KEY, total int, paid bool, "Version" int)',
        "INSERT INTO bills SELECT n, n, false, 1 FROM generate_series(1, 4) n",
    )
    write = 'UPDATE bills SET "Version" = "Version" + 1, {}'.format
    mistake = run(server, write("total = 0"))
    run(server, write("paid = true WHERE id = 2"), write("total = 30 WHERE id = 3"))
    assert undo(server, mistake)[0]["public.bills"].conflicts == {"changed again since": 2}
    run(server, write("total = 0 WHERE id = 4"))  # on purpose, and after the undo

    with reversal_of(server, mistake) as found:
        with pytest.raises(SpecError, match="column version to keep; did you mean Version"):
            found.keep_columns(["version"])
        with pytest.raises(SpecError, match="column id to keep"):
            found.keep_columns(["id"])
        found.keep_columns(["Version"])
        found.apply(overwrite=False)

    kept = [(1, 1, False, 1), (2, 2, True, 3), (3, 30, False, 3), (4, 0, False, 2)]
    assert rows(server, "bills") == kept


def test_later_changes_stay_and_are_told(server: BackupServer) -> None:
    run(
        server,
        "CREATE TABLE people (id int PRIMARY KEY, mail text, credit int, visits int DEFAULT 0)",
        "CREATE UNIQUE INDEX by_mail ON people (lower(mail)) WHERE credit >= 0",
        "CREATE TABLE posts (id int PRIMARY KEY, person int REFERENCES people ON DELETE CASCADE)",
        "CREATE TABLE audit (what text)",
        "CREATE FUNCTION audited() RETURNS trigger LANGUAGE plpgsql"
        " AS 'BEGIN INSERT INTO public.audit VALUES (TG_OP); RETURN NULL; END'",
        "INSERT INTO people SELECT n, n || '@x', n FROM generate_series(1, 7) n",
        "INSERT INTO posts VALUES (5, 5), (6, 6), (7, 7)",
        "CREATE TRIGGER audited AFTER UPDATE ON people FOR EACH ROW EXECUTE FUNCTION audited()",
    )
    mistake = run(
        server,
        "UPDATE people SET credit = 0 WHERE id <= 4",
        "DELETE FROM people WHERE id > 4",
        "INSERT INTO people VALUES (8, '8@x', 8)",
    )
    run(
        server,
        "ALTER TABLE people DISABLE TRIGGER audited",
        "UPDATE people SET visits = 1 WHERE id = 1",
        """UPDATE people SET credit = 50, mail = 'a "b", \\c' WHERE id = 2""",
        "DELETE FROM people WHERE id = 3",
        "INSERT INTO people VALUES (50, '5@X', 0), (6, 'another', 0)",
        "INSERT INTO posts VALUES (8, 8)",
        "ALTER TABLE people ENABLE ALWAYS TRIGGER audited",
    )
    conflicts: list[RowChange] = []
    with reversal_of(server, mistake) as found, ThreadPoolExecutor(1) as pool:
        found.plan(overwrite=False, keep=conflicts.extend)
        with psycopg.connect(server.uri()) as application:
            application.execute("SET session_replication_role = replica")
            application.execute("UPDATE people SET credit = 40 WHERE id = 4")
            applying = pool.submit(found.apply, overwrite=False)
            waits = "SELECT count(*) FROM pg_locks WHERE NOT granted"
            wait(lambda: server.sql(waits) or applying.done(), deadline=60, what="the undo to wait")
        applying.result()

    key = "posts_person_fkey of public.posts"
    assert sorted(
        (one.table, (one.before or one.after)["id"], one.conflict) for one in conflicts
    ) == [
        ("public.people", "2", "changed again since"),
        ("public.people", "3", "deleted since"),
        ("public.people", "5", "another row has its value of public.by_mail"),
        ("public.people", "6", "another row has its value of public.people_pkey"),
        ("public.people", "8", f"a row refers to it by {key}"),
        *(
            (
                "public.posts",
                n,
                f"the row that it refers to by {key} is gone or replaced",
            )
            for n in "56"
        ),
    ]
    (again,) = (one for one in conflicts if one.conflict == "changed again since")
    assert again.now == {"id": "2", "mail": 'a "b", \\c', "credit": "50", "visits": "0"}
    balances = (
        "SELECT json_object_agg(id, ARRAY[credit, visits]) FROM people WHERE id IN (1, 2, 4, 7)"
    )
    assert server.sql(balances) == {"1": [1, 1], "2": [50, 0], "4": [40, 0], "7": [7, 0]}
    assert rows(server, "posts") == [(7, 7), (8, 8)]
    assert rows(server, "audit") == [("UPDATE",)]  # the application's
    assert server.sql("SELECT tgenabled FROM pg_trigger WHERE tgname = 'audited'") == "A"

    undo(server, mistake, overwrite=True)
    assert server.sql(balances) == {"1": [1, 1], "2": [2, 0], "4": [4, 0], "7": [7, 0]}


def test_a_drop_a_truncation_and_rows_of_one_prepared_transaction(server: BackupServer) -> None:
    run(
        server,
        "CREATE TABLE owners (id serial PRIMARY KEY, place int UNIQUE DEFERRABLE)",
        "CREATE TABLE pets (id int PRIMARY KEY, owner int REFERENCES owners)",
        "CREATE TABLE seats (id int PRIMARY KEY, place int UNIQUE DEFERRABLE)",
        "CREATE TABLE log (n int); CREATE PUBLICATION log FOR TABLE log",
        "INSERT INTO owners (place) VALUES (1), (2); INSERT INTO pets VALUES (1, 2)",
        "INSERT INTO seats VALUES (1, 1), (2, 2)",
    )
    run(server, "LOCK seats IN SHARE UPDATE EXCLUSIVE MODE", "PREPARE TRANSACTION 'other'")
    mistake = run(
        server,
        *("DROP TABLE pets", "TRUNCATE owners RESTART IDENTITY", "INSERT INTO log VALUES (1)"),
        *("UPDATE seats SET place = 3 - place", "CREATE INDEX ON log (n)"),
        "PREPARE TRANSACTION 'mistake'",
    )
    server.sql("COMMIT PREPARED 'mistake'")
    server.sql("COMMIT PREPARED 'other'")
    server.sql("ALTER TABLE seats RENAME TO chairs")

    server.sql("CREATE TABLE pets ()")
    with pytest.raises(Inexact, match=r"already has public\.pets") as refusal:
        undo(server, mistake)
    assert refusal.value.table == "public.pets"
    server.sql("DROP TABLE pets")

    with reversal_of(server, mistake) as found:
        assert found.notes == [
            "what it did to these definitions is not undone: index public.log_n_idx"
        ]
        found.apply(overwrite=False)

    assert [rows(server, name) for name in ("owners", "pets", "chairs", "log")] == [
        *([(1, 1), (2, 2)], [(1, 2)], [(1, 1), (2, 2)], [])
    ]
    assert server.sql("INSERT INTO owners DEFAULT VALUES RETURNING id") > 2
    assert server.sql("SELECT relreplident FROM pg_class WHERE relname = 'log'") == "d"


@pytest.mark.parametrize(
    ("mistake", "later", "reason"),
    [
        ("UPDATE t SET n = 0", "ALTER TABLE t DROP n, ADD n int DEFAULT 0", "columns of .* since"),
        ("UPDATE t SET n = 9", "ALTER TABLE t ADD CHECK (n > 5)", "no longer fit: .*t_n_check"),
        pytest.param("DELETE FROM t", "DROP TABLE t", "was dropped since", marks=FULL),
        pytest.param("ALTER TABLE t DROP n", "", "changed the columns of", marks=FULL),
        pytest.param("UPDATE t SET n = n", "", "has changed no rows", marks=FULL),
        pytest.param("SELECT lo_unlink(67)", "", "large objects", marks=FULL),
    ],
)
def test_what_cannot_be_exact_is_refused(
    server: BackupServer, mistake: str, later: str, reason: str
) -> None:
    run(
        server,
        "DROP TABLE IF EXISTS t, first; CREATE TABLE t (id int PRIMARY KEY, n int)",
        "CREATE TABLE first AS SELECT 1 AS n; INSERT INTO t VALUES (1, 1)",
        "SELECT lo_create(67) WHERE NOT EXISTS (SELECT FROM pg_largeobject_metadata)",
    )
    xid = run(server, mistake, "DELETE FROM first" if later else "")
    run(server, later)
    before = rows(server, "first")
    with pytest.raises(Inexact, match=reason):
        undo(server, xid)
    assert rows(server, "first") == before


def test_tables_in_a_tablespace_come_back_unless_room_or_locks_are_short(
    server: BackupServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.sql(f"CREATE TABLESPACE apart LOCATION '{server.folder('/apart')}'")
    run(server, *(f"CREATE TABLE {name} TABLESPACE apart AS SELECT 1 AS n" for name in "xy"))
    mistake = run(server, "UPDATE x SET n = 0", "DROP TABLE y")
    reasons = {"_ROOM_FACTOR": "on the leader's disk", "_LOCKS_OF_A_TABLE": "max_locks_per_trans"}
    for name, reason in reasons.items():
        with monkeypatch.context() as patch:
            patch.setattr(reversal, name, 1 << 40)
            with pytest.raises(Refused, match=reason):
                undo(server, mistake)
    undo(server, mistake)
    assert rows(server, "x") == rows(server, "y") == [(1,)]
    assert server.sql("SELECT tablespace FROM pg_tables WHERE tablename = 'y'") == "apart"


def test_a_copy_starts_with_large_wal_segments() -> None:
    with undo_server(parameters={"min_wal_size": "128MB"}, segment_mb=64) as server:
        run(server, "CREATE TABLE t AS SELECT 1 AS n")
        undo(server, run(server, "DELETE FROM t"))
        assert rows(server, "t") == [(1,)]


AWKWARD = """
CREATE SCHEMA odd; SET LOCAL search_path = odd, public;
CREATE DOMAIN positive AS int CHECK (traps.spring('domain in a check') = 0);
CREATE TABLE checked (id int PRIMARY KEY, n int CHECK (n::positive IS NOT NULL));
CREATE TYPE kind AS ENUM ('a', 'b'); CREATE DOMAIN sort AS kind; CREATE DOMAIN mail AS citext;
CREATE FUNCTION same(mail, mail) RETURNS bool LANGUAGE sql AS $$ SELECT traps.spring('=') = 0 $$;
CREATE OPERATOR public.= (function = same, leftarg = mail, rightarg = mail);
CREATE TABLE typed (sort sort, mail mail, n int, PRIMARY KEY (sort, mail));
CREATE TABLE people (id int PRIMARY KEY, name text COLLATE "C" UNIQUE, UNIQUE (id, name));
CREATE TABLE pets (id int PRIMARY KEY, owner int REFERENCES people ON UPDATE CASCADE,
  friend text COLLATE "POSIX" REFERENCES people (name));
CREATE TABLE votes (choice text);
CREATE TABLE codes (id int PRIMARY KEY, a int, b int, UNIQUE NULLS NOT DISTINCT (a, b));
CREATE TABLE pairs (a int, b int, PRIMARY KEY (a, b));
CREATE TABLE halves (id int PRIMARY KEY, a int, b int,
  FOREIGN KEY (a, b) REFERENCES pairs MATCH FULL);
CREATE TABLE days (id serial PRIMARY KEY) PARTITION BY RANGE (id);
CREATE TABLE all_days PARTITION OF days DEFAULT;
INSERT INTO checked VALUES (1, 1); INSERT INTO typed VALUES ('a', 'x', 1), ('a', 'y', 1);
INSERT INTO people VALUES (1, 'alice'), (11, 'bob'), (12, 'carol');
INSERT INTO pets VALUES (1, 1, 'bob'); INSERT INTO votes VALUES ('a'), ('a'), ('a');
INSERT INTO codes VALUES (1, 1, NULL), (2, 2, NULL); INSERT INTO days VALUES (DEFAULT), (DEFAULT);
INSERT INTO pairs VALUES (1, 1), (2, 1); INSERT INTO halves VALUES (1, 1, 1)"""


def test_keys_of_all_kinds_keep_their_meaning_and_a_second_run_waits_to_be_told(
    server: BackupServer,
) -> None:
    def as_owner(*statements: str) -> int:
        path = "SET LOCAL search_path = odd, public"
        return run(server, path, *statements, database=DATABASE, user="shopkeeper")

    def text_of(table: str) -> str:
        with psycopg.connect(server.uri(DATABASE), user="shopkeeper") as session:
            asked = f"SELECT string_agg(t::text, '' ORDER BY t::text) FROM odd.{table} t"
            return str(session.execute(asked.encode()).fetchall()[0][0])

    as_owner(AWKWARD)
    mistake = as_owner(
        "UPDATE checked SET n = 2",
        "DELETE FROM typed WHERE mail::text = 'x'; UPDATE typed SET n = 2",
        "UPDATE people SET id = 100 WHERE id = 1; UPDATE pets SET friend = 'carol'",
        "UPDATE people SET id = 13 WHERE id = 12; UPDATE people SET id = 12 WHERE id = 11",
        "DELETE FROM votes; DELETE FROM codes; UPDATE halves SET a = 2",
        "TRUNCATE days RESTART IDENTITY",
    )
    as_owner(
        "INSERT INTO people VALUES (1, 'stranger'); INSERT INTO pets VALUES (2, 12, 'alice')",
        "INSERT INTO votes VALUES ('a'), ('a'); INSERT INTO codes VALUES (3, 1, NULL)",
        "UPDATE halves SET a = NULL, b = NULL",
    )
    undo(server, mistake)

    assert (text_of("checked"), text_of("typed")) == ("(1,1)", "(a,x,1)(a,y,1)")
    assert text_of("people") == "(1,stranger)(100,alice)(12,bob)(13,carol)"
    assert text_of("pets") == "(1,100,carol)(2,12,alice)"
    assert (text_of("votes"), text_of("codes")) == ("(a)" * 5, "(2,2,)(3,1,)")
    assert server.sql("SELECT nextval('odd.days_id_seq')", DATABASE) > 2

    as_owner("DELETE FROM codes WHERE id = 2")
    with reversal_of(server, mistake) as found:
        assert not any(repair.written for repair in found.plan(overwrite=False))
        found.apply(overwrite=True)
    assert (text_of("votes"), text_of("codes")) == ("(a)" * 5, "(2,2,)(3,1,)")
    assert text_of("halves") == "(1,,)"
    as_owner("DROP SCHEMA odd CASCADE")
