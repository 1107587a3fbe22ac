"""Each role gets the same answers and the same refusals from the copy as from the source."""

from __future__ import annotations

from collections.abc import Callable

import psycopg
import pytest

from support.imports import NEEDS_SERVERS, Sides, importing, sql
from support.lived_in import DATABASE
from support.stack_edits import require

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(900), NEEDS_SERVERS]

Answers = dict[tuple[str, str], object]

PASSWORD = "of the shopkeeper"
ROLES = ("shopkeeper", "gateway", "reports", "azureuser", "tenant", "stranger")

SERVER = {
    "search_path": "public, sales",
    "default_text_search_config": "pg_catalog.german",
    "bytea_output": "escape",
    "datestyle": "SQL, DMY",
    "intervalstyle": "sql_standard",
    "extra_float_digits": "-3",
    "default_transaction_isolation": "repeatable read",
    "pg_trgm.similarity_threshold": "0.1",
    "shop.region": "north",
}

SCHEMA = f"""
ALTER DATABASE {DATABASE} SET timezone = 'Asia/Tokyo'; SET timezone = 'Asia/Tokyo';
ALTER ROLE ALL SET statement_timeout = '1h';
CREATE ROLE service;
CREATE ROLE gateway LOGIN NOINHERIT PASSWORD '{PASSWORD}' IN ROLE service;
CREATE ROLE reports LOGIN BYPASSRLS PASSWORD '{PASSWORD}';
CREATE ROLE azureuser LOGIN PASSWORD '{PASSWORD}' IN ROLE service;
CREATE ROLE tenant LOGIN PASSWORD '{PASSWORD}';
CREATE ROLE stranger LOGIN PASSWORD '{PASSWORD}';
ALTER ROLE reports SET timezone = 'America/Lima';
ALTER ROLE tenant IN DATABASE {DATABASE} SET shop.region = 'south';
REVOKE ALL ON DATABASE {DATABASE} FROM PUBLIC;
GRANT CONNECT ON DATABASE {DATABASE} TO gateway, reports, azureuser, tenant;
CREATE EXTENSION pg_trgm; CREATE EXTENSION tablefunc; CREATE EXTENSION citext;
CREATE EXTENSION earthdistance CASCADE; ALTER FUNCTION earth OWNER TO shopkeeper;
CREATE SCHEMA sales AUTHORIZATION shopkeeper; GRANT USAGE ON SCHEMA sales TO PUBLIC;
GRANT CREATE ON SCHEMA public TO reports;
SET ROLE shopkeeper;
CREATE FUNCTION day(timestamptz) RETURNS date IMMUTABLE LANGUAGE sql AS 'SELECT $1::date';
CREATE FUNCTION words(text) RETURNS tsvector IMMUTABLE LANGUAGE sql AS 'SELECT to_tsvector($1)';
CREATE TABLE sales.orders (
  at timestamptz PRIMARY KEY, what citext DEFAULT 'Häuser', price money DEFAULT 10,
  ratio float8 DEFAULT pi(), took interval DEFAULT '-1 day +2 hours', raw bytea DEFAULT 'ab\\001',
  region text DEFAULT current_setting('shop.region'),
  made date GENERATED ALWAYS AS (day(at)) STORED,
  found tsvector GENERATED ALWAYS AS (words(what)) STORED,
  printed text GENERATED ALWAYS AS (ratio::text || raw::text) STORED);
CREATE INDEX ON sales.orders (day(at));
INSERT INTO sales.orders
SELECT generate_series('2026-01-02 00:30'::timestamptz, '2026-01-02 11:30', '1 hour');
ALTER TABLE sales.orders ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON sales.orders USING (region = current_setting('shop.region'));
GRANT SELECT ON sales.orders TO service, reports, tenant;
CREATE UNLOGGED TABLE visits (at timestamptz, made date GENERATED ALWAYS AS (day(at)) STORED);
CREATE INDEX ON visits (day(at));
CREATE TABLE places (north float8, place earth GENERATED ALWAYS AS (ll_to_earth(north, 0)) STORED);
INSERT INTO places VALUES (0);
CREATE TABLE salaries AS SELECT 1 AS amount, 'Ada' AS name;
GRANT SELECT ON salaries TO service; GRANT SELECT (name) ON salaries TO tenant;
CREATE VIEW alike AS SELECT count(*) FROM sales.orders
JOIN (SELECT 'hÄUSER'::citext AS what) AS other USING (what);
CREATE VIEW days AS SELECT NULL::date AS at, 0::bigint AS count;
CREATE MATERIALIZED VIEW busiest AS TABLE days;
CREATE MATERIALIZED VIEW daily AS
SELECT at::date, count(*) FROM (SELECT at FROM sales.orders UNION ALL SELECT at FROM visits) AS a
GROUP BY 1;
CREATE OR REPLACE VIEW days AS TABLE daily;
GRANT SELECT ON daily, busiest TO PUBLIC;
ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO tenant"""

LATER = """
INSERT INTO orders
SELECT generate_series('2026-01-02 00:45'::timestamptz, '2026-01-02 11:45', '1h');
INSERT INTO visits VALUES ('2026-01-02 03:00');
SELECT lo_create(7) WHERE NOT EXISTS (TABLE pg_largeobject_metadata);
COMMENT ON LARGE OBJECT 7 IS 'later';
REFRESH MATERIALIZED VIEW daily; REFRESH MATERIALIZED VIEW busiest"""

BY_INDEX = "SET enable_seqscan = off; SELECT count(*) FROM {} WHERE day(at) = '2026-01-02'"

QUERIES = (
    "SELECT array_agg(o ORDER BY at) FROM orders o",
    "SELECT array_agg(v) FROM visits v",
    BY_INDEX.format("orders"),
    BY_INDEX.format("visits"),
    "SELECT array_agg(d) FROM daily d",
    "SELECT array_agg(b) FROM busiest b",
    "SELECT count(*) FROM orders WHERE found @@ to_tsquery('haus') AND what % 'Hausboot'",
    "SELECT '03/04/2026'::date - '2026-01-01', current_setting('transaction_isolation')",
    "SHOW statement_timeout",
    "SELECT obj_description(7, 'pg_largeobject'), place FROM places",
    "ALTER FUNCTION earth COST 2; SELECT 1",
    "TABLE alike",
    "TABLE salaries",
    "SELECT name FROM salaries",
    "SET ROLE service; TABLE salaries",
    "UPDATE salaries SET amount = 2 RETURNING amount",
    "CREATE TABLE new (); SELECT has_table_privilege('tenant', 'new', 'SELECT')",
    "CREATE TEMPORARY TABLE new (); SELECT 1",
    "CREATE ROLE new; SELECT 1",
)


def answers(login: Callable[[str, str], str]) -> Answers:
    """The text that each query gives each role, or its error code. Nothing is committed."""
    found: Answers = {}
    for role in ROLES:
        try:
            session = psycopg.connect(login(role, PASSWORD), dbname=DATABASE)
        except psycopg.OperationalError as error:
            found[role, "login"] = str(error).partition("FATAL:")[2].splitlines()[0].strip()
            continue
        with session:
            for query in QUERIES:
                found[role, query] = _answer(session, query)
    return found


def differences(one: Answers, other: Answers) -> list[str]:
    return [
        f"{asked}: {one.get(asked)} != {other.get(asked)}"
        for asked in one | other
        if one.get(asked) != other.get(asked)
    ]


def _answer(session: psycopg.Connection, query: str) -> object:
    try:
        cursor = session.execute(query.encode())
        while cursor.nextset():
            pass
        result = cursor.pgresult
        assert result
        return [result.get_value(0, column) for column in range(result.nfields)]
    except psycopg.Error as error:
        return error.sqlstate
    finally:
        session.rollback()


def test_each_role_gets_the_same_answers_and_refusals(sides: Sides) -> None:
    old, stack = sides.source, sides.stack
    require(stack, postgres={"roles": {role: {"password": PASSWORD} for role in ROLES[1:3]}})
    with old.configured(SERVER):
        sides.create(SCHEMA)
        said = importing(stack)
        assert "datestyle = SQL, DMY" in said
        assert "north" not in said
        sql(old.application, LATER)
        before = answers(old.uri)
        assert before["shopkeeper", BY_INDEX.format("orders")] == [b"24"]
        assert before["shopkeeper", "SELECT array_agg(b) FROM busiest b"] == [
            b'{"(02/01/2026,25)"}'
        ]
        assert before["shopkeeper", "TABLE alike"] == [b"24"]
        assert before["gateway", "TABLE salaries"] == "42501"
        assert before["stranger", "login"] == f'permission denied for database "{DATABASE}"'
        importing(stack, "--cut-over")
        assert differences(before, answers(sides.here)) == []
        stack.up()
        sql(sides.here(), LATER.replace(":45", ":50"))
        after = answers(sides.here)
        assert after["shopkeeper", BY_INDEX.format("orders")] == [b"36"]
        assert after["gateway", "TABLE salaries"] == "42501"
        importing(stack, "--back")
        sql(old.application, LATER.splitlines()[-1])
        assert differences(after, answers(old.uri)) == []
