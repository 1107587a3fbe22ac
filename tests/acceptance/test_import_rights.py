"""Code that a role controls does not get a superuser's rights. There is no stack."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from pgstead.agent.upgrades import fallback
from pgstead.clusters.imports import catalog, changes, contents, replication
from pgstead.clusters.imports.sides import Database, source_of
from pgstead.clusters.inspection import queries
from support import traps
from support.imports import AUDIT, NEEDS_SERVERS, NEW, OLD, Source, source, sql

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), NEEDS_SERVERS]

MORE = """
CREATE DOMAIN traps.amount AS int CHECK (VALUE >= traps.spring('domain'));
CREATE TABLE traps.derived (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, net traps.amount,
  gross int GENERATED ALWAYS AS (net + traps.spring('generated column')) STORED);
CREATE TABLE traps.parted (id int) PARTITION BY LIST ((id + traps.spring('partition key')));
CREATE TABLE traps.part PARTITION OF traps.parted DEFAULT;
CREATE TABLE traps.referring (id int REFERENCES traps.derived);
CREATE INDEX of_referring ON traps.referring (id) WHERE id > traps.spring('foreign key');
CREATE DOMAIN traps.queried AS text CHECK (query_to_xml(VALUE, true, true, '') IS NOT NULL);
CREATE FUNCTION public.least_id() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 0';
CREATE FUNCTION public.plain(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1';
CREATE TABLE public.people (n int, name varchar(9), tags text[]);
CREATE INDEX by_plain ON public.people (public.plain(n));
CREATE OR REPLACE FUNCTION public.plain(int) RETURNS int IMMUTABLE LANGUAGE sql
  AS 'SELECT $1 + least_id()';
CREATE TABLE traps.cast_to (n int);
CREATE FUNCTION traps.parsed(text) RETURNS traps.cast_to LANGUAGE sql
  AS $$ SELECT traps.spring('cast to a row') $$;
CREATE CAST (text AS traps.cast_to) WITH FUNCTION traps.parsed;
CREATE TABLE public.bare ()"""

# Validating that foreign key is among what the warning names.
OF_THE_OWNER = """
SET session_replication_role = replica;
DROP TABLE traps.referring;
ALTER TABLE people ADD CHECK (current_user = 'app') NOT VALID"""

WRITES = """
INSERT INTO traps.guarded VALUES (11, 'green');
DELETE FROM traps.guarded WHERE id = 1;
INSERT INTO traps.sampled VALUES (11);
INSERT INTO traps.derived (net) VALUES (1), (NULL);
INSERT INTO traps.parted VALUES (1);
INSERT INTO people VALUES (1, 'a "b"', '{c,"d e"}'), (NULL, '', NULL);
INSERT INTO bare DEFAULT VALUES;
UPDATE traps.guarded SET n = 5 WHERE id = 2;
INSERT INTO traps.cast_to VALUES (1)"""

PARTITION = """
CREATE TABLE traps.second PARTITION OF traps.parted FOR VALUES IN (2);
CREATE INDEX ON traps.second ((id + traps.spring('index of a partition')));
INSERT INTO traps.parted VALUES (2)"""

CHECKS = "SELECT oid FROM pg_constraint WHERE contype = 'c' ORDER BY 1"
"""A check that refuses a row is dropped and added again."""


@pytest.fixture(
    scope="module", params=[OLD, pytest.param(NEW, marks=pytest.mark.exhaustive)], ids=["15", "17"]
)
def server(request: pytest.FixtureRequest) -> Iterator[Source]:
    """The database `origin` has the traps of the role `app`; `admin` is a provider's login."""
    with tempfile.TemporaryDirectory(prefix="pgstead-") as folder:
        Path(folder).chmod(0o755)
        with source(Path(folder), request.param / "bin", "fsync = off") as made:
            for statement in (
                "CREATE ROLE app LOGIN PASSWORD 'app'",
                "CREATE ROLE keeper",
                "CREATE ROLE admin LOGIN BYPASSRLS PASSWORD 'admin' IN ROLE app, keeper",
                "CREATE DATABASE origin OWNER app",
            ):
                sql(made.uri(), statement, "postgres")
            with psycopg.connect(made.uri(), dbname="origin", autocommit=True) as session:
                traps.lay(session, "app", MORE)
            yield made


@pytest.fixture
def origin(server: Source) -> Iterator[Database]:
    with source_of(server.uri()).database("origin") as session:
        yield session


UNINDEXED = "DROP INDEX traps.by_expression, traps.by_predicate, traps.by_operator"
SPRINGING = {
    "SET ROLE app; SELECT traps.spring('after SET ROLE')": "after SET ROLE",
    "SET SESSION AUTHORIZATION app; SELECT traps.spring('as app')": "as app",
    "BEGIN READ ONLY; EXPLAIN TABLE traps.guarded": "index expression",
    "DROP INDEX traps.by_expression; TABLE traps.guarded": "index predicate",
    "DROP INDEX traps.by_expression, traps.by_predicate; TABLE traps.guarded": "operator",
    "TABLE traps.sampled": "statistics",
    "INSERT INTO traps.guarded VALUES (0, 'red')": "default",
    f"{UNINDEXED}; INSERT INTO traps.guarded VALUES (0, 'red', 0)": "trigger",
    f"{UNINDEXED}; DROP FUNCTION traps.triggered CASCADE;"
    " INSERT INTO traps.guarded VALUES (0, 'red', 0)": "check",
    f"{UNINDEXED}; DELETE FROM traps.guarded": "rule",
    "SET ROLE app; TABLE traps.guarded": "policy",
    "TABLE traps.viewed": "view",
    "SELECT 'red'::traps.colour::text": "cast",
    "SELECT traps.total(1)": "operator or aggregate",
    "SELECT 1::traps.amount": "domain",
    "INSERT INTO traps.parted VALUES (1)": "partition key",
    "SELECT quote_ident(current_user)": "shadowed function",
    "SELECT current_user !~ 'x'": "shadowed operator",
    "TABLE pg_sequence": "shadowed catalog",
}


def test_each_trap_fires_for_a_superuser(server: Source) -> None:
    for statement, trap in SPRINGING.items():
        with pytest.raises(psycopg.errors.RaiseException, match=f'the trap "{trap}'):
            sql(server.uri(), statement, "origin")
        assert f'the trap "{trap}' in traps.sprung()


def test_the_warning_names_what_a_restore_runs(server: Source, origin: Database) -> None:
    restored = [
        "column gross of traps.derived (role app)",
        "domain traps.amount (role app)",
        "domain traps.queried (role app)",
        "index of_referring of traps.referring (role app)",
        "partition key of traps.parted (role app)",
    ]
    assert catalog.exposed_code(origin) == restored
    since_16 = {*catalog.exposed_code(origin, subscriber=16)}
    assert since_16 - {*restored} == {"index by_plain of public.people (role app)"}
    assert {*catalog.exposed_code(origin, subscriber=15)} - since_16 == {
        f"index by_{name} of traps.guarded (role app)"
        for name in ("expression", "predicate", "operator")
    }

    dump = [NEW / "bin/pg_dump", "--schema-only", make_conninfo(server.uri(), dbname="origin")]
    schema = subprocess.run(dump, capture_output=True, check=True).stdout
    assert traps.sprung() == ""
    sql(server.uri(), "CREATE DATABASE restored", "postgres")
    load = [NEW / "bin/psql", "-Xq", make_conninfo(server.uri(), dbname="restored")]
    said = subprocess.run(load, input=schema, capture_output=True, check=True).stderr.decode()
    assert traps.sprung()
    fired = {line.split('"')[1] for line in said.splitlines() if "ERROR:  the trap" in line}
    assert fired == {"generated column", "partition key"}


def test_the_catalog_tells_which_tables_can_be_compared(origin: Database) -> None:
    types = origin.column(
        "SELECT oid::regtype::text FROM pg_type"
        " WHERE typtype NOT IN ('p', 'c') AND typname !~ '^_' AND oid < 10000"
    )
    types += [
        "point[]",
        "traps.colour",
        "traps.amount[]",
        "public.people",
        "public.pair",
        "public.text_only",
    ]
    with origin.connection.transaction(force_rollback=True):
        origin.rows("CREATE DOMAIN public.text_only AS json")
        origin.rows("CREATE TYPE public.pair AS (n int, body public.text_only[])")
        refused = []
        for number, name in enumerate(types):
            origin.rows(f"CREATE TABLE public.of_{number} (value {name})")
            try:
                with origin.connection.transaction():
                    origin.connection.execute(f"SELECT DISTINCT * FROM public.of_{number}".encode())
            except psycopg.errors.UndefinedFunction:
                refused.append(f"public.of_{number}")
        assert len(refused) > 10
        assert {one.name for one in catalog.tables(origin) if one.kind == "apart"} == {*refused}
        kinds = origin.value(fallback.TABLES.replace(":new", "18"))
    assert kinds["hopeless"] == refused
    assert "public.people" in kinds["keyless"]


@pytest.mark.parametrize("login", ["postgres", "admin"])
def test_rows_are_compared_and_written_as_their_owner(server: Source, login: str) -> None:
    """The provider's login cannot keep an event trigger from firing."""
    names, app = (f"served_by_{login}", f"copied_by_{login}"), server.uri("app", "app")
    for name in names:
        sql(server.uri(), f"CREATE DATABASE {name} TEMPLATE origin OWNER keeper", "postgres")
        sql(server.uri(), f"REVOKE TEMPORARY ON DATABASE {name} FROM PUBLIC", "postgres")
        sql(server.uri(), f"{AUDIT.replace('shopkeeper', 'app')}; {OF_THE_OWNER}", name)
    side = source_of(server.uri() if login == "postgres" else server.uri("admin", "admin"))
    with source_of(server.uri()).database(names[0]) as served, side.database(names[1]) as copy:
        served.rows("SET session_replication_role = replica")
        if login == "postgres":
            copy.rows("SET session_replication_role = replica")
        tables = catalog.tables(served)
        assert all(contents.are_equal(served, copy, one) for one in tables)

        checks = copy.column(CHECKS)
        (guarded,) = (one for one in tables if one.name == "traps.guarded")
        watched = changes.watch(served, [replace(guarded, size=changes.SMALL + 1)])
        sql(app, WRITES, names[0])
        assert not contents.are_equal(served, copy, guarded)
        (changed,) = changes.narrowed(served, [guarded], watched)
        assert "green" in changed.where
        contents.make_equal(served, copy, [changed])
        assert contents.are_equal(served, copy, guarded)
        changes.unwatch(served)

        sql(app, PARTITION, names[0])
        tables = catalog.tables(served)
        with served.snapshot():
            contents.make_equal(served, copy, tables, returning=True)
        assert all(contents.are_equal(served, copy, one) for one in tables)
        assert copy.column(CHECKS) == checks
    asked = "SELECT array_agg((id, net, gross)::text ORDER BY id) FROM traps.derived"
    assert sql(app, asked, names[1]) == ["(1,1,1)", "(2,,)"]
    assert sql(app, "SELECT count(*) FROM people, bare", names[1]) == 2
    may = "SELECT has_database_privilege(current_database(), 'TEMPORARY')"
    assert not sql(app, may, names[1])


def test_a_role_cannot_stand_in_for_pgstead_or_an_extension(
    server: Source, origin: Database
) -> None:
    origin.rows("CREATE EXTENSION pg_stat_statements SCHEMA public VERSION '1.8'")
    sql(
        server.uri("app", "app"),
        """CREATE FUNCTION pg_stat_statements_info() RETURNS int LANGUAGE sql AS 'SELECT 1';
        CREATE SCHEMA pgstead_way_back;
        CREATE VIEW pgstead_way_back.functions AS
          SELECT traps.spring('own schema')::oid AS id, NULL::text[] AS proconfig""",
        "origin",
    )
    replication.tighten(origin)
    ((schema, _, has_info),) = origin.rows(queries.EXTENSION)
    assert (schema, has_info) == ("public", False)
    origin.rows("DROP FUNCTION public.pg_stat_statements_info")
    origin.rows("ALTER EXTENSION pg_stat_statements UPDATE")
    assert origin.rows(queries.EXTENSION)[0][2]


def test_a_function_finds_no_overload_of_a_lesser_role(origin: Database) -> None:
    with origin.connection.transaction(force_rollback=True):
        origin.rows(
            "CREATE FUNCTION public.quoted(name) RETURNS text LANGUAGE plpgsql"
            " AS 'BEGIN RETURN quote_ident($1) || least_id(); END'"
        )
        with replication.finding_functions(origin):
            assert origin.value("SELECT public.quoted('a b')") == '"a b"0'
