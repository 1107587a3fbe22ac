"""`--back` works with what the source has for its own purposes, and writes only changed rows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from psycopg.conninfo import make_conninfo

from pgstead.clusters.imports import catalog, contents, obstacles, rows
from pgstead.clusters.imports.sides import Database, literal, source_of
from pgstead.errors import Refused
from pgstead.operations.imports.baseline import Baseline
from support.imports import AUDIT, NEEDS_SERVERS, Sides, importing, sql
from support.lived_in import DATABASE
from support.members import eventually

pytestmark = [pytest.mark.real, pytest.mark.timeout(900), NEEDS_SERVERS]

SCHEMA = """
SET ROLE shopkeeper;
CREATE DOMAIN code AS text;
CREATE TYPE mood AS ENUM ('calm');
CREATE TABLE users (id int PRIMARY KEY, email text, code code, mood mood);
INSERT INTO users SELECT n, CASE WHEN n % 10 > 0 THEN 'old' END, 'x'
FROM generate_series(1, 50000) n;
ALTER TABLE users ADD CHECK (email IS NOT NULL) NOT VALID;
ALTER DOMAIN code ADD CONSTRAINT long CHECK (length(VALUE) > 1) NOT VALID;
COMMENT ON CONSTRAINT long ON DOMAIN code IS 'kept';
CREATE TABLE orders (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, buyer int, state text
  CONSTRAINT known CHECK (state = 'new'), seller int REFERENCES users ON DELETE CASCADE);
INSERT INTO orders (buyer, state, seller) VALUES (-1, 'new', 1), (2, 'new', 2);
ALTER TABLE orders ADD FOREIGN KEY (buyer) REFERENCES users NOT VALID;
CREATE TABLE seats (id int PRIMARY KEY, place int UNIQUE, span int4range, "100%" text,
  EXCLUDE USING gist (span WITH &&));
INSERT INTO seats SELECT n, n, int4range(n, n + 1) FROM generate_series(1, 5) n;
CREATE TABLE ranks (id int PRIMARY KEY DEFERRABLE INITIALLY DEFERRED, name text UNIQUE DEFERRABLE);
INSERT INTO ranks VALUES (1, 'a'), (2, 'b');
CREATE TABLE twins (n int, body json);
INSERT INTO twins SELECT 1, '{}' FROM generate_series(1, 3);
CREATE TABLE secrets (n int PRIMARY KEY, word text);
INSERT INTO secrets VALUES (1, 'old');
ALTER TABLE secrets ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE TABLE guarded (n int PRIMARY KEY);
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS
  $$ BEGIN IF current_setting('application_name') = 'pgstead_import' THEN RAISE 'fired'; END IF;
  RETURN NEW; END $$;
CREATE TRIGGER always BEFORE INSERT ON guarded FOR EACH ROW EXECUTE FUNCTION refuse();
CREATE TRIGGER replica BEFORE INSERT ON guarded FOR EACH ROW EXECUTE FUNCTION refuse();
CREATE RULE swallowed AS ON INSERT TO guarded DO INSTEAD NOTHING;
ALTER TABLE guarded ENABLE ALWAYS TRIGGER always, ENABLE REPLICA TRIGGER replica,
  ENABLE REPLICA RULE swallowed;
CREATE TABLE events (day int, id int, PRIMARY KEY (day, id)) PARTITION BY RANGE (day);
CREATE TABLE events_0 PARTITION OF events FOR VALUES FROM (0) TO (1);
CREATE TABLE events_1 PARTITION OF events FOR VALUES FROM (1) TO (2);
CREATE TABLE events_rest PARTITION OF events DEFAULT;
CREATE TRIGGER usual BEFORE INSERT ON events FOR EACH ROW EXECUTE FUNCTION refuse();
INSERT INTO events VALUES (0, 1), (1, 1), (2, 1);
CREATE TABLE remarks (day int, id int, FOREIGN KEY (day, id) REFERENCES events);
INSERT INTO remarks VALUES (0, 1), (2, 1);
SELECT lo_from_bytea(7001, 'kept'), lo_from_bytea(7002, 'old');
CREATE PUBLICATION own FOR TABLE twins;
RESET ROLE"""

WRITES = """
INSERT INTO users SELECT generate_series(50001, 50200), 'new';
UPDATE users SET email = 'changed' WHERE id = 11;
DELETE FROM users WHERE id = 12;
ALTER TABLE orders DROP CONSTRAINT known;
UPDATE orders SET state = 'paid' WHERE id = 1;
INSERT INTO orders (state) VALUES ('new');
UPDATE seats SET place = -place, span = NULL WHERE id < 3;
UPDATE seats SET place = 3 + place, span = int4range(3 + place, 4 + place) WHERE id < 3;
UPDATE seats SET "100%" = 'é\\ "x"' WHERE id = 3;
UPDATE ranks SET id = 3 - id;
DROP PUBLICATION own;
DELETE FROM twins WHERE ctid = (SELECT min(ctid) FROM twins);
ALTER TABLE secrets NO FORCE ROW LEVEL SECURITY;
UPDATE secrets SET word = 'new';
INSERT INTO guarded VALUES (1);
SELECT lo_put(7002, 0, 'new')"""

MAINTENANCE = """
TRUNCATE remarks;
ALTER TABLE events DETACH PARTITION events_0;
ALTER TABLE events DETACH PARTITION events_1;
DROP TABLE events_0;
DELETE FROM events_rest;
CREATE TABLE events_2 PARTITION OF events FOR VALUES FROM (2) TO (3);
CREATE UNIQUE INDEX own_of_2 ON events_2 (id);
GRANT SELECT ON events_2 TO PUBLIC;
INSERT INTO events VALUES (2, 1), (0, 2);
INSERT INTO remarks VALUES (2, 1)"""

TABLES = ("users", "orders", "seats", "ranks", "twins", "secrets", "guarded", "events_1", "remarks")

DEFINITIONS = """
SELECT ARRAY(SELECT concat_ws(' ', conname, pg_get_constraintdef(oid), obj_description(oid))
    FROM pg_constraint WHERE connamespace = 'public'::regnamespace
      AND conname !~ '^(known|events_|remarks_day_id_fkey.)'
  UNION ALL SELECT concat(tgname, tgenabled) FROM pg_trigger WHERE NOT tgisinternal
    AND tgparentid = 0
  UNION ALL SELECT concat(rulename, ev_enabled) FROM pg_rewrite WHERE oid >= 16384
  UNION ALL SELECT concat(evtname, evtenabled) FROM pg_event_trigger
  UNION ALL SELECT relreplident::text FROM pg_class WHERE relname = 'twins' ORDER BY 1)"""

LOGGED = "SELECT array_agg(ddl::text ORDER BY id) FROM ddl"

FORBID = """
CREATE FUNCTION forbid() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'frozen'; END $$;
CREATE EVENT TRIGGER frozen ON ddl_command_start WHEN TAG IN ('ALTER TABLE')
  EXECUTE FUNCTION forbid()"""

OF_AN_EXTENSION = """
CREATE EXTENSION postgis;
INSERT INTO spatial_ref_sys (srid) VALUES (990001)"""


def held(uri: str, database: str = DATABASE) -> dict[str, Any]:
    asked = "SELECT array_agg(t::text ORDER BY t::text) FROM {} t"
    found = {name: sql(uri, asked.format(name), database) for name in TABLES}
    parted = "(SELECT tableoid::regclass, * FROM events)"
    large = "(SELECT oid, lo_get(oid) FROM pg_largeobject_metadata)"
    return found | {one: sql(uri, asked.format(one), database) for one in (parted, large)}


@contextmanager
def decoded(uri: str, database: str = DATABASE) -> Iterator[Counter[str]]:
    """Afterwards, how many changes of each table and kind a logical slot has got."""
    changes: Counter[str] = Counter()
    sql(uri, "SELECT pg_create_logical_replication_slot('reader', 'test_decoding')", database)
    try:
        yield changes
        asked = "SELECT array_agg(data) FROM pg_logical_slot_get_changes('reader', NULL, NULL)"
        lines = (one for one in sql(uri, asked, database) if one.startswith("table public."))
        changes.update("".join(one.removeprefix("table public.").split(":")[:2]) for one in lines)
    finally:
        sql(uri, "SELECT pg_drop_replication_slot('reader')", "postgres")


def imports(sides: Sides) -> str:
    return " ".join(sides.stack.status(code=0)["imports"])


@pytest.mark.guards_data
def test_a_return_keeps_to_the_constraints_triggers_and_readers_of_the_source(sides: Sides) -> None:
    """The login is no superuser, so it has to alter tables, and the source logs that."""
    old, stack = sides.source, sides.stack
    sides.create(f"{SCHEMA}; {AUDIT}")
    stack.environment["PGSTEAD_SOURCE"] = old.login
    before = sql(old.uri(), DEFINITIONS)
    with decoded(old.uri()) as changes:
        assert "no way back" not in importing(stack, "--offline")
        importing(stack, "--cut-over")
        sql(sides.here(), f"{WRITES}; {MAINTENANCE}")
        assert imports(sides).count("`--back`") == 1
        _what_arises_is_named(sides)
        wanted, logged = held(sides.admin), sql(sides.admin, LOGGED)
        said = importing(stack, "--back")
    assert held(old.uri()) == wanted
    assert sql(old.uri(), LOGGED)[: len(logged)] == logged
    assert sql(old.uri(), DEFINITIONS) == before
    assert "check known of table public.orders is NOT VALID now" in said
    assert "partitions were created: public.events_2" in said
    assert "partitions were dropped: public.events_0" in said
    assert {what: count for what, count in changes.items() if not what.startswith("ddl ")} == {
        "users INSERT": 200,
        "users UPDATE": 1,
        "users DELETE": 1,
        "orders UPDATE": 1,
        "orders INSERT": 1,
        "secrets UPDATE": 1,
        "guarded INSERT": 1,
        "seats UPDATE": 1,
        "seats DELETE": 2,
        "seats INSERT": 2,
        "ranks UPDATE": 2,
        "twins DELETE": 1,
        "remarks DELETE": 1,
        "events_rest DELETE": 1,
        "events_rest INSERT": 1,
        "events_2 INSERT": 1,
    }
    sql(old.application, "INSERT INTO orders (state) VALUES ('new'); CREATE TABLE logged ()")
    assert sql(old.uri(), "SELECT has_table_privilege('public', 'events_2', 'SELECT')")
    assert sql(old.uri(), "SELECT 'own_of_2'::regclass::text")


def _what_arises_is_named(sides: Sides) -> None:
    sql(sides.here(), "CREATE TABLE late (); ALTER TABLE guarded ADD more int")
    sql(
        sides.here(),
        "ALTER TYPE mood ADD VALUE 'wild'; ALTER TABLE ranks DROP CONSTRAINT ranks_pkey",
    )
    sql(sides.admin, "SELECT lo_create(7003)")
    said = imports(sides)
    assert "in the source too: new table public.late, columns of public.guarded" in said
    assert "type public.mood, a key that public.ranks has lost" in said
    assert "granted to its login: postgres" in said
    assert "new table public.late, columns of" in importing(sides.stack, "--back", code=1)
    old, opening = sides.source.uri(), f"ALTER DATABASE {DATABASE} ALLOW_CONNECTIONS"
    sql(old, f"{opening} true", "postgres")
    sql(old, "BEGIN READ WRITE; CREATE TABLE late (); COMMIT")
    assert "in the source too: columns of public.guarded" in imports(sides)
    sql(old, "BEGIN READ WRITE; DROP TABLE late; COMMIT")
    sql(old, f"{opening} false", "postgres")
    sql(sides.admin, "DROP TABLE late; ALTER TABLE guarded DROP more; SELECT lo_unlink(7003)")


@contextmanager
def two_databases(sides: Sides, schema: str, login: str) -> Iterator[tuple[Database, Database]]:
    """Sessions in a database of the source, and in a copy of it there, for that login."""
    old = sides.source
    sides.create(schema)
    sql(old.uri(), f"CREATE DATABASE twin TEMPLATE {DATABASE} OWNER shopkeeper", "postgres")
    with (
        source_of(old.uri()).database(DATABASE) as origin,
        source_of(login).database("twin") as copy,
    ):
        origin.rows("SET session_replication_role = replica")
        yield origin, copy


@pytest.mark.exhaustive
def test_event_triggers_that_forbid_a_return_are_passed_or_named(sides: Sides) -> None:
    old = sides.source
    with two_databases(sides, f"{SCHEMA}; {FORBID}", old.login) as (origin, copy):
        (reason,) = obstacles.in_source(copy)
        assert "an event trigger (frozen) refuses what a return runs: frozen" in reason
        origin.rows("GRANT SET ON PARAMETER session_replication_role TO admin")
        assert list(obstacles.in_source(copy)) == []
        sql(old.uri(), "ALTER EVENT TRIGGER frozen DISABLE")
        sql(old.application, f"{WRITES}; {MAINTENANCE}")
        sql(old.uri(), "ALTER EVENT TRIGGER frozen ENABLE ALWAYS", "twin")
    before = sql(old.uri(), DEFINITIONS, "twin")
    side = source_of(old.uri())
    with side.database(DATABASE) as origin, side.database("twin") as copy:
        assert list(obstacles.in_source(copy)) == []
        with patch.object(rows, "BATCH_ROWS", 7):
            contents.make_equal(origin, copy, catalog.tables(origin), returning=True)
    assert held(old.uri(), "twin") == held(old.uri())
    assert sql(old.uri(), DEFINITIONS, "twin") == before
    written = "SELECT count(*) FROM users WHERE xmin <> (SELECT xmin FROM users WHERE id = 1)"
    assert sql(old.uri(), written, "twin") == 201


@pytest.mark.exhaustive
def test_a_log_of_statements_that_is_guarded_keeps_the_last_of_them(sides: Sides) -> None:
    guard = "CREATE TRIGGER kept BEFORE DELETE ON ddl FOR EACH ROW EXECUTE FUNCTION refuse()"
    old = sides.source
    with two_databases(sides, f"{SCHEMA}; {AUDIT}; {guard}", old.login) as (origin, copy):
        for number in (1, 2):
            sql(old.application, f"CREATE TEMP TABLE t (); INSERT INTO guarded VALUES ({number})")
            copied = contents.make_equal(origin, copy, catalog.tables(origin), returning=True)
            assert copied.logs == {"public.ddl"}
            assert set(origin.rows("TABLE public.ddl")) < set(copy.rows("TABLE public.ddl"))
        copy.rows("CREATE TABLE public.logged ()")


COMPUTED = """
SET ROLE shopkeeper;
CREATE FUNCTION day_of(timestamptz) RETURNS date IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN $1::date; END';
CREATE TABLE visits (id int PRIMARY KEY, at timestamptz, price money CHECK (price::numeric >= 100),
  day date GENERATED ALWAYS AS (day_of(at)) STORED, word text);
CREATE TABLE prices (at timestamptz CHECK (at::date = '2026-01-02'), word text,
  price money CHECK (price::numeric >= 100))"""


@pytest.mark.guards_data
def test_rows_are_computed_with_the_applications_settings_and_compared(sides: Sides) -> None:
    old, settings = sides.source, {"TimeZone": "Asia/Tokyo", "lc_monetary": "ja_JP.UTF-8"}
    old.make_locale(settings["lc_monetary"])
    sides.create("SELECT")
    sql(old.uri(), f"DROP DATABASE {DATABASE}", "postgres")
    for name in (DATABASE, "twin"):
        options = "OWNER shopkeeper TEMPLATE template0 ENCODING SQL_ASCII LOCALE 'C'"
        sql(old.uri(), f"CREATE DATABASE {name} {options}", "postgres")
        sql(old.uri(), COMPUTED, name)
    japan = make_conninfo(old.uri(), options=" ".join(f"-c {k}={v}" for k, v in settings.items()))
    values = "'2026-01-02 01:00', '100', E'\\xff\\\\'"
    sql(japan, f"INSERT INTO prices (at, price, word) VALUES ({values})")
    side = source_of(old.uri())
    with side.database(DATABASE) as origin, side.database("twin") as copy:
        copy.computing = settings
        tables = catalog.tables(origin)
        for number in (1, 2):
            sql(
                japan,
                f"UPDATE visits SET price = '200';"
                f" INSERT INTO visits (id, at, price, word) VALUES ({number}, {values})",
            )
            assert contents.make_equal(origin, copy, tables).notes == []
        assert copy.column("SELECT DISTINCT day::text FROM public.visits") == ["2026-01-02"]
        assert copy.rows("SHOW timezone") + copy.rows("SHOW lc_monetary") == [("UTC",), ("C",)]
        sql(japan, "SET timezone = UTC; UPDATE visits SET at = at")
        words = "public.visits are equal, but .* generated column day"
        with pytest.raises(Refused, match=words):
            contents.are_equal(origin, copy, tables[1])
        with pytest.raises(Refused, match=words):
            contents.make_equal(origin, copy, tables)
        assert contents.make_equal(origin, copy, tables, returning=True).changed == set()


@pytest.mark.guards_data
def test_rows_are_compared_and_written_across_encodings(sides: Sides) -> None:
    old, side = sides.source, source_of(sides.source.uri())
    table = "public.words (é text PRIMARY KEY, n int, g text GENERATED ALWAYS AS (é) STORED)"
    for name in ("latin9", "utf8"):
        options = f"TEMPLATE template0 ENCODING {name} LOCALE 'C'"
        sql(old.uri(), f"CREATE DATABASE {name} {options}", "postgres")
    with side.database("latin9") as latin, side.database("utf8") as wide:
        for one in (latin, wide):
            one.rows(f"CREATE TABLE {table}; INSERT INTO public.words VALUES ('€')")
        (words,) = catalog.tables(latin)
        assert contents.are_equal(latin, wide, words)
        assert obstacles.misfits(obstacles.shape(latin), obstacles.shape(wide)) == []
        for origin, copy, word in ((latin, wide, "œ"), (wide, latin, "ß")):
            origin.rows(
                f"UPDATE public.words SET n = 1; INSERT INTO public.words VALUES ('{word}')"
            )
            contents.make_equal(origin, copy, [words])
            assert set(copy.rows("TABLE public.words")) == set(origin.rows("TABLE public.words"))


@pytest.mark.exhaustive
@pytest.mark.skipif(
    not Path("/usr/share/postgresql/15/extension/postgis.control").exists(),
    reason="PostGIS is not installed",
)
def test_a_table_of_an_extension_is_in_the_way_only_once_it_changes(sides: Sides) -> None:
    with two_databases(sides, OF_AN_EXTENSION, sides.source.login) as (origin, copy):
        assert list(obstacles.in_source(copy)) == []
        assert "may not write to them: public.spatial_ref_sys" in str([*obstacles.warnings(copy)])
        taken = Baseline.take(copy, origin)
        contents.make_equal(origin, copy, catalog.tables(origin), returning=True)
        assert list(taken.obstacles(origin)) == []
        origin.rows("INSERT INTO public.spatial_ref_sys (srid) VALUES (990002)")
        assert "have changed: public.spatial_ref_sys" in str([*taken.obstacles(origin)])


@pytest.mark.exhaustive
def test_the_subscriptions_of_the_source_rest_until_it_serves_again(sides: Sides) -> None:
    old, stack = sides.source, sides.stack
    tables = "CREATE TABLE fed (n int PRIMARY KEY); CREATE TABLE shared (n int PRIMARY KEY)"
    sides.create(f"SET ROLE shopkeeper; {tables}")
    sql(old.uri(), "CREATE DATABASE upstream", "postgres")
    sql(old.uri(), tables, "upstream")
    upstream = literal(make_conninfo(old.uri(), dbname="upstream"))
    names = ("fed", "shared")
    for name in names:
        sql(old.uri(), f"CREATE PUBLICATION {name} FOR TABLE {name}", "upstream")
        sql(
            old.uri(),
            f"SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')",
            "upstream",
        )
        options = "WITH (create_slot = false, copy_data = false)"
        sql(
            old.uri(),
            f"CREATE SUBSCRIPTION {name} CONNECTION {upstream} PUBLICATION {name} {options}",
        )
    enabled = "SELECT ARRAY(SELECT subname::text FROM pg_subscription WHERE subenabled)"
    importing(stack, "--database", DATABASE)
    assert "are disabled until `--back`" in importing(stack, "--cut-over")
    assert sql(old.uri(), enabled, "postgres") == []
    sql(old.uri(), "INSERT INTO fed VALUES (1)", "upstream")
    sql(sides.here(), "INSERT INTO shared VALUES (1)")
    assert "might bring those rows again: shared" in importing(stack, "--back")
    assert sql(old.uri(), enabled) == ["fed"]
    eventually(lambda: sql(old.uri(), "SELECT count(*) FROM fed") == 1, 60)
    for name in names:
        sql(old.uri(), f"DROP SUBSCRIPTION {name}")
