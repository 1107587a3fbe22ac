"""Tables come back from a copy of earlier data into a live database."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
import pytest

from pgstead.agent.backups.held_commit import HELD
from pgstead.agent.common.sql import quote_ident
from pgstead.clusters.undo import scans, table_rows, tables
from pgstead.errors import NotReady, Refused
from support import lived_in, undo
from support.backup_server import BackupServer
from support.lived_in import DATABASE, ODD
from support.undo import Sessions, schema, sessions

pytestmark = pytest.mark.real

MORE_TRAPS = """
CREATE DOMAIN traps.checked AS int CHECK (VALUE >= traps.spring('domain'));
CREATE TABLE traps.computed (id int PRIMARY KEY, list traps.checked[] DEFAULT '{1}',
  twice int GENERATED ALWAYS AS (id * 2 + traps.spring('generated column')) STORED,
  sampled int REFERENCES traps.sampled);
CREATE INDEX ON traps.computed ((id + traps.spring('index of a table with a key')));
INSERT INTO traps.computed (id, sampled) VALUES (1, 1), (2, 2);
ALTER TABLE traps.computed ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE VIEW traps.listed AS SELECT id FROM traps.computed WHERE list = '{1}';
CREATE TABLE traps.split (id int CHECK (id > traps.spring('check of a partition')),
  sampled int REFERENCES traps.sampled) PARTITION BY RANGE ((id + traps.spring('partition key')));
CREATE TABLE traps.low PARTITION OF traps.split FOR VALUES FROM (0) TO (10);
CREATE TABLE traps.rest PARTITION OF traps.split DEFAULT;
CREATE INDEX ON traps.split ((id + traps.spring('index of a partition')));
CREATE TABLE traps.hollow (id int) PARTITION BY LIST ((id + traps.spring('unused key')));
CREATE TRIGGER triggered BEFORE INSERT ON traps.hollow
  FOR EACH ROW EXECUTE FUNCTION traps.triggered();
INSERT INTO traps.split VALUES (1, 1), (11, 2)"""

# `keeper` owns a table in a schema where it may create nothing.
SHOP = """
CREATE SCHEMA shop;
GRANT USAGE ON SCHEMA shop TO keeper;
CREATE EXTENSION citext SCHEMA shop;
CREATE TYPE shop.size AS ENUM ('S', 'L');
CREATE DOMAIN shop.positive AS int CHECK (VALUE > 0);
CREATE FUNCTION public.half(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 / 2';
CREATE FUNCTION shop.quarter(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN public.half(public.half($1)); END';
CREATE FUNCTION shop.unused() RETURNS int LANGUAGE sql AS 'SELECT 1';
REVOKE ALL ON FUNCTION shop.unused FROM PUBLIC;
CREATE TABLE shop.goods (id serial PRIMARY KEY, size shop.size, stock shop.positive,
  name shop.citext NOT NULL UNIQUE);
CREATE INDEX ON shop.goods (shop.quarter(id));
ALTER TABLE shop.goods OWNER TO keeper, REPLICA IDENTITY USING INDEX goods_name_key;
GRANT SELECT (name) ON shop.goods TO tenant;
COMMENT ON COLUMN shop.goods.name IS 'as printed';
INSERT INTO shop.goods (size, stock, name) SELECT 'S', n, n FROM generate_series(1, 2000) n;
CREATE TABLE sales (id int DEFAULT nextval('shop.goods_id_seq'), good int REFERENCES shop.goods);
INSERT INTO sales VALUES (1, 1), (2, 2);
CREATE VIEW names AS SELECT name FROM shop.goods;
CREATE VIEW sold AS SELECT name FROM shop.goods JOIN sales ON good = goods.id;
CREATE VIEW numbered AS SELECT sales.id FROM shop.goods, sales;
CREATE POLICY anybody ON shop.goods USING (true);
CREATE POLICY only_sold ON shop.goods AS RESTRICTIVE USING (id IN (SELECT good FROM sales));
CREATE TABLE animals (name text);
CREATE TABLE birds (wings int) INHERITS (animals);
ALTER TABLE animals ADD legs int;
CREATE TABLE "Empty" ();
INSERT INTO animals VALUES ('dog', 4);
INSERT INTO birds VALUES ('hen', 20, 2);
INSERT INTO "Empty" DEFAULT VALUES;
CREATE TABLE shop.birds ();
CREATE PUBLICATION everything FOR TABLE shop.goods;
ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO tenant;
ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO tenant;
CREATE FUNCTION watch() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
  IF current_setting('application_name') ~ 'pgstead' THEN RAISE 'seen: %', tg_tag; END IF; END $$;
CREATE EVENT TRIGGER watch ON ddl_command_start EXECUTE FUNCTION watch();
ALTER EVENT TRIGGER watch ENABLE ALWAYS;
SELECT setval('shop.goods_id_seq', 2000)"""

SENT_LAST = f"""
SELECT string_agg(kind, '') FROM pg_logical_slot_peek_binary_changes('{lived_in.SLOT}', NULL, NULL,
  'proto_version', '1', 'publication_names', '{lived_in.SLOT}'), chr(get_byte(data, 0)) AS kind
WHERE kind IN ('T', 'I')"""


@pytest.fixture(scope="module", params=[15, pytest.param(18, marks=pytest.mark.exhaustive)])
def server(request: pytest.FixtureRequest) -> Iterator[BackupServer]:
    with undo.undo_server(newest=request.param == 18, parameters=lived_in.PARAMETERS) as server:
        lived_in.before_backup(server.uri(), more_traps=MORE_TRAPS)
        lived_in.after_backup(server.uri())
        server.sql("TRUNCATE staging; REFRESH MATERIALIZED VIEW takings", DATABASE)
        server.sql("CREATE ROLE keeper")
        server.sql("CREATE DATABASE shop")
        server.sql(SHOP, "shop")
        yield server


@contextmanager
def unchanged(server: BackupServer, database: str) -> Iterator[None]:
    contents, definitions = lived_in.contents(server.uri()), schema(server, database)
    yield
    assert lived_in.differences(contents, lived_in.contents(server.uri()), slots=False) == []
    assert schema(server, database) == definitions


@pytest.mark.guards_data
@pytest.mark.parametrize("small", [0, pytest.param(scans.SMALL, marks=pytest.mark.exhaustive)])
def test_each_table_of_a_lived_in_database_comes_back(
    server: BackupServer, monkeypatch: pytest.MonkeyPatch, small: int
) -> None:
    monkeypatch.setattr(scans, "SMALL", small)
    plans = {}
    with undo.old_copy(server, undo.position(server)) as copy:
        for database in (DATABASE, ODD):
            with unchanged(server, database), sessions(copy, database) as both:
                for name in both.live.column(
                    "SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'p')"
                    " AND oid >= 16384 AND relname NOT IN ('events_2024', 'events_2026')"
                ):
                    both.live.rows(f"DROP TABLE {name} CASCADE")
                    plans[name] = both.apply(both.plan(name))
    assert plans["public.events"].tables == {"public.events": 1001}
    assert plans["public.orders"].objects == (
        "foreign key items_order_id_fkey of public.items",
        "materialized view public.takings",
    )
    assert "subscribers of unread" in plans["public.orders"].notes[0]
    sent = server.sql(SENT_LAST, DATABASE)
    assert sent.endswith("T" + "I" * plans["public.orders"].tables["public.orders"])
    assert "unlogged" in plans["public.staging"].notes[0]
    assert f"{quote_ident(ODD)}.{quote_ident(ODD)}" in plans


@pytest.mark.parametrize(
    ("database", "dropped"),
    [
        ("shop", "shop"),
        pytest.param(DATABASE, "traps", marks=pytest.mark.exhaustive),
        pytest.param(DATABASE, "public", marks=pytest.mark.exhaustive),
    ],
)
def test_all_that_a_transaction_dropped_comes_back(
    server: BackupServer, database: str, dropped: str
) -> None:
    with unchanged(server, database):
        xid = undo.run(server, "SAVEPOINT s", f"DROP SCHEMA {dropped} CASCADE", database=database)
        with undo.copy_holding(server, xid) as (copy, _), sessions(copy, database) as both:
            plan = tables.plan_tables(copy, both.old, both.live, [], dropped_by=xid)
            assert f"schema {dropped}" in plan.objects
            assert [note for note in plan.notes if "come back" in note] == []
            plan = tables.keep_rows(both.old, plan)
            both.old.rows(f"COMMIT PREPARED '{HELD}'")
            both.apply(plan)


@pytest.mark.exhaustive
def test_what_others_have_dropped_stays_away(server: BackupServer) -> None:
    server.sql("CREATE TABLE mine AS SELECT 1 AS n; CREATE VIEW theirs AS SELECT 1")
    server.sql("CREATE TABLE holder (whole mine)")
    spared = ("SAVEPOINT s", "DROP VIEW theirs", "ROLLBACK TO s")
    xid = undo.run(server, *spared, "DROP TABLE mine CASCADE")
    server.sql("DROP VIEW theirs")
    with undo.copy_holding(server, xid) as (copy, _), sessions(copy, "postgres") as both:
        plan = both.plan("mine", dropped_by=xid)
    assert (plan.tables, plan.objects) == ({"public.mine": 1}, ())
    (note,) = plan.notes
    assert note.startswith("column whole of table public.holder does not come back")


def test_what_is_in_the_way_is_refused_or_left_out(
    server: BackupServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(table_rows, "BATCH_BYTES", 60_000)
    with undo.old_copy(server, undo.position(server)) as copy, sessions(copy, "shop") as both:
        with unchanged(server, "shop"):
            names_are_checked(both)
            rows_without_a_match_change_nothing(server, both, monkeypatch)
            server.sql('DROP TABLE "Empty"', "shop")
            both.apply(both.plan("Empty"))
        inheritance_comes_back(server, both)
        a_view_of_a_missing_table_is_left_out(server, both)
    server.sql("DROP DATABASE shop WITH (FORCE)")
    server.sql("CREATE DATABASE shop")
    server.sql(SHOP, "shop")


def names_are_checked(both: Sessions) -> None:
    with pytest.raises(Refused, match=r"public\.birds, shop\.birds"):
        both.plan("birds")
    with pytest.raises(Refused, match="had no table god s") as missing:
        both.plan("god s")
    assert missing.value.hint == "did you mean shop.goods?"
    with pytest.raises(Refused, match=r"already has shop\.goods") as taken:
        both.plan("goods")
    assert "--as NAME" in str(taken.value.hint)
    for name, reason in {
        "public.sales": "already has",
        "no.goods": "not exist",
        "a b": "not a",
    }.items():
        with pytest.raises(Refused, match=reason):
            both.plan("goods", new_name=name)


def rows_without_a_match_change_nothing(
    server: BackupServer, both: Sessions, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.sql("DROP TABLE shop.goods CASCADE; INSERT INTO sales VALUES (3, -1), (4, -2)", "shop")
    plan = both.plan("goods")
    with pytest.raises(Refused, match=r"sales_good_fkey .* 2 rows of public\.sales"):
        both.apply(plan)
    assert server.sql("SELECT to_regclass('shop.goods')", "shop") is None
    monkeypatch.setattr(both.copy.leader.patience, "locks", 0)
    with psycopg.connect(server.uri("shop")) as writer:
        writer.execute("UPDATE sales SET id = id WHERE id = 1")
        with pytest.raises(NotReady, match=f"a lock of process {writer.info.backend_pid}"):
            both.apply(plan)
    both.apply(plan, repair=lambda _: both.live.rows("DELETE FROM public.sales WHERE good < 0"))


def inheritance_comes_back(server: BackupServer, both: Sessions) -> None:
    for name in ("public.birds", "animals"):
        server.sql(f"DROP TABLE {name} CASCADE", "shop")
        plan = both.apply(both.plan(name))
        assert plan.notes == ("inherited columns now come before the others in public.birds",)
        assert server.sql("SELECT sum(legs) FROM animals", "shop") == 6
        assert server.sql("SELECT wings FROM birds", "shop") == 20


def a_view_of_a_missing_table_is_left_out(server: BackupServer, both: Sessions) -> None:
    server.sql("DROP SCHEMA shop CASCADE; ALTER TABLE sales RENAME id TO number", "shop")
    assert (
        "view public.numbered does not come back: it needs column id of table public.sales,"
        " which no longer exists"
    ) in both.plan("goods").notes
    server.sql("ALTER TABLE sales RENAME TO former; DROP PUBLICATION everything", "shop")
    plan = both.apply(both.plan("goods"))
    assert plan.tables == {"shop.goods": 2000}
    assert {"schema shop", "extension citext", "type shop.size", "view public.names"} < {
        *plan.objects
    }
    assert "function shop.unused()" not in plan.objects
    assert any(note.startswith("view public.sold does not come back") for note in plan.notes)
    assert server.sql("SELECT count(*) FROM pg_policy", "shop") == 0
    assert server.sql("SELECT count(*) FROM pg_publication", "shop") == 0


def test_a_table_under_another_name_disturbs_nothing(server: BackupServer) -> None:
    names = {
        "orders": "public.orders_then",
        "events_2024": "public.year",
        "events": "beside.events",
        "secrets": 'beside."Secrets"',
        "guarded": "beside.guarded",
        "split": "beside.split",
    }
    with (
        undo.old_copy(server, undo.position(server)) as copy,
        sessions(copy, DATABASE) as both,
        unchanged(server, DATABASE),
    ):
        both.live.rows("CREATE SCHEMA beside")
        before = lived_in.contents(server.uri())
        for name, new in names.items():
            plan = both.apply(both.plan(name, new_name=new))
            assert (list(plan.tables), plan.objects) == ([new], ())
            if name == "events_2024":
                both.old.rows("ALTER TABLE public.year RENAME TO events_2024")
        assert both.live.value("SELECT count(*) FROM beside.events") == 1001
        assert both.live.value("SELECT count(*) FROM pg_policy WHERE polname = 'own'") == 2
        assert both.live.value("SELECT count(*) FROM pg_trigger WHERE tgname = 'triggered'") == 2
        both.live.rows("DROP TABLE beside.guarded, beside.split")
        after = lived_in.contents(server.uri())
        assert all(": was absent" in one for one in lived_in.differences(before, after))
        rows = f"{DATABASE}: rows of orders"
        assert after.durable[f"{rows}_then"] == before.durable[rows]
        both.live.rows("DROP SCHEMA beside CASCADE; DROP TABLE public.orders_then, public.year")


@pytest.mark.exhaustive
def test_no_key_or_partition_is_checked_with_the_code_of_another_role(server: BackupServer) -> None:
    server.sql("CREATE TABLE of_admin (id int REFERENCES traps.sampled)", DATABASE)
    with undo.old_copy(server, undo.position(server)) as copy, sessions(copy, DATABASE) as both:
        both.live.rows("DROP TABLE public.of_admin")
        (note,) = both.apply(both.plan("of_admin")).notes
        assert "NOT VALID" in note
        assert "statistics sampled of traps.sampled" in note
        both.live.rows("DROP TABLE public.of_admin")


@pytest.mark.exhaustive
def test_a_table_is_found_among_thousands(server: BackupServer) -> None:
    server.sql("CREATE DATABASE crowd")
    for first in range(0, 15_000, 1000):
        server.sql(
            ";".join(f"CREATE TABLE t{n} (n int)" for n in range(first, first + 1000)), "crowd"
        )
    partition = "CREATE TABLE t1_{0} PARTITION OF t1_ FOR VALUES IN ({0})"
    server.sql(
        "CREATE TABLE t1_ (n int PRIMARY KEY) PARTITION BY LIST (n);"
        f"{';'.join(map(partition.format, range(500)))};"
        " INSERT INTO t1_ SELECT generate_series(0, 499)",
        "crowd",
    )
    with undo.old_copy(server, undo.position(server)) as copy, sessions(copy, "crowd") as both:
        both.live.rows("DROP TABLE public.t1_")
        both.apply(both.plan("t1_"))
    assert server.sql("SELECT count(*) FROM t1_", "crowd") == 500
    server.sql("DROP DATABASE crowd WITH (FORCE)")
