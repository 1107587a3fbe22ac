"""Each role keeps its login, its attributes and its answers, or is named beforehand."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import psycopg
import pytest
import yaml
from psycopg.conninfo import make_conninfo

from pgstead.clusters.imports import roles
from pgstead.clusters.imports.rights import Comparison
from pgstead.clusters.imports.sides import source_of
from support.imports import NEEDS_SERVERS, Sides, empty_sides, importing, sql
from support.lived_in import DATABASE
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(900), NEEDS_SERVERS]

WORD = "of the source"

# The stack has shopkeeper with the source's password, and app with a generated one.
ROLES = f"""
CREATE ROLE service;
GRANT service, pg_read_all_settings TO shopkeeper;
ALTER ROLE shopkeeper NOINHERIT CREATEDB CONNECTION LIMIT 9 VALID UNTIL '2200-01-01';
ALTER ROLE shopkeeper SET app.tenant = '7';
GRANT SET ON PARAMETER log_lock_waits TO shopkeeper;
CREATE ROLE app LOGIN BYPASSRLS CREATEROLE PASSWORD '{WORD}';
GRANT service TO app WITH ADMIN OPTION;
CREATE ROLE azureuser LOGIN PASSWORD '{WORD}' IN ROLE service;
CREATE ROLE rdsadmin LOGIN PASSWORD '{WORD}';
CREATE ROLE deputy LOGIN PASSWORD '{WORD}' IN ROLE postgres;
CREATE ROLE careless LOGIN PASSWORD '{WORD}';
CREATE ROLE retired LOGIN PASSWORD '{WORD}';
CREATE TABLE salaries AS SELECT 1 AS n;
GRANT SELECT ON salaries TO service;
CREATE TABLE notes AS SELECT 1 AS n;
ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
GRANT SELECT ON notes TO PUBLIC"""

SHARE = 57
"""The connection limit of the stack's roles. It stays where the source has none."""

ATTRIBUTES = f"""
SELECT json_object_agg(rolname, (rolinherit, rolcreatedb, rolcreaterole, rolbypassrls,
  CASE WHEN (rolname, rolconnlimit) = ('app', {SHARE}) THEN -1 ELSE rolconnlimit END,
  extract(year FROM nullif(rolvaliduntil, 'infinity')), rolconfig,
  has_parameter_privilege(oid, 'log_lock_waits', 'SET'),
  ARRAY(SELECT (roleid::regrole, admin_option, pg_has_role(member, roleid, 'USAGE'))::text
    FROM pg_auth_members WHERE member = r.oid ORDER BY 1))::text)
FROM pg_roles r WHERE rolname IN ('shopkeeper', 'app', 'azureuser', 'service')"""

AS_NEW = f"""
REVOKE ALL ON PARAMETER log_lock_waits FROM shopkeeper;
REVOKE pg_read_all_settings, pg_signal_backend FROM shopkeeper;
ALTER ROLE shopkeeper INHERIT NOCREATEDB CONNECTION LIMIT {SHARE} VALID UNTIL 'infinity';
ALTER ROLE app NOBYPASSRLS NOCREATEROLE"""


def answer(uri: str, statement: str) -> Any:
    """Its first value or its error; nothing is changed."""
    with psycopg.connect(uri, dbname=DATABASE) as session, session.transaction(force_rollback=True):
        try:
            cursor = session.execute(statement.encode())
        except psycopg.Error as error:
            return type(error).__name__
        return cursor.fetchall()[0][0] if cursor.description else None


@contextmanager
def connected(*uris: str) -> Iterator[None]:
    with ExitStack() as sessions:
        for uri in uris:
            session = psycopg.connect(uri, dbname=DATABASE, autocommit=True)
            sessions.callback(session.close)
        yield


@pytest.fixture
def listed(sides: Sides) -> Iterator[Sides]:
    """The roles that the stack has get their attributes back afterwards."""
    yield sides
    sql(sides.admin, AS_NEW, "postgres")


def test_roles_keep_their_attributes_and_their_logins(listed: Sides) -> None:
    old, stack = listed.source, listed.stack
    listed.create(ROLES)
    sql(listed.admin, "GRANT pg_signal_backend TO shopkeeper", "postgres")
    before = sql(listed.admin, ATTRIBUTES, "postgres")
    welcome = (old.application, old.uri("azureuser", WORD))
    careless = make_conninfo(old.uri("careless", WORD), sslmode="disable")
    others = (careless, *(old.uri(one, WORD) for one in ("app", "deputy", "retired")))
    with connected(*welcome, *others):
        sql(old.uri(), "ALTER ROLE retired VALID UNTIL '2001-01-01'")
        told = importing(stack)
        refused = importing(stack, "--cut-over", code=1)
    assert (
        "error: these roles would lose their login or rights: app, careless, deputy, retired"
        in (refused)
    )
    for words in (
        "have another password here: app; write their clients' `password`",
        "connect without TLS, which the stack requires: careless; give their clients sslmode",
        "have an expired password: retired;",
        "loses rights on public.notes, public.salaries; write `deputy: {member_of: [postgres]}`",
    ):
        assert words in told
        assert words in refused
    assert not re.search(r"password[^:;]*: [^;]*?\b(shopkeeper|azureuser);", told)
    assert "cannot log in here: rdsadmin" in told
    assert "That concerns: app" in told

    importing(stack, "--back")
    assert sql(listed.admin, ATTRIBUTES, "postgres") == before
    sql(listed.admin, "REVOKE pg_signal_backend FROM shopkeeper", "postgres")

    sql(old.uri(), "GRANT pg_monitor TO app, shopkeeper WITH ADMIN OPTION")
    importing(stack)
    sql(listed.admin, "SET ROLE app; GRANT pg_monitor TO shopkeeper WITH INHERIT false", "postgres")
    sql(old.uri(), "REVOKE pg_monitor FROM app, shopkeeper")
    theirs = sql(old.uri(), ATTRIBUTES)
    with connected(*welcome):
        importing(stack, "--cut-over")
    assert sql(listed.admin, ATTRIBUTES, "postgres") == theirs
    assert answer(listed.here(), "TABLE salaries") == "InsufficientPrivilege"
    assert answer(listed.here("azureuser", WORD), "TABLE salaries") == 1
    app = stack.dsn("--role", "app", "--with-password")
    assert answer(app, "SELECT count(*) FROM notes") == 1
    assert stack.plan() == {}


OF_BOSS = f"""
CREATE ROLE boss SUPERUSER LOGIN PASSWORD '{WORD}';
SET ROLE shopkeeper;
CREATE SCHEMA private;
CREATE TABLE orders AS SELECT 1 AS id;
CREATE TABLE shown AS SELECT 1 AS id;
CREATE TABLE notes AS SELECT 1 AS id;
CREATE TABLE open_notes AS SELECT 1 AS id;
CREATE TABLE children (id int);
GRANT SELECT ON shown, notes, open_notes TO PUBLIC;
ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
ALTER TABLE open_notes ENABLE ROW LEVEL SECURITY;
CREATE POLICY to_all ON open_notes USING (true);
SET ROLE boss;
CREATE TABLE own AS SELECT 1 AS id;
CREATE TABLE forced AS SELECT 1 AS id;
ALTER TABLE forced ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE TABLE private.parents (id int PRIMARY KEY);
INSERT INTO private.parents VALUES (1);
ALTER TABLE children ADD CONSTRAINT parent FOREIGN KEY (id) REFERENCES private.parents;
CREATE VIEW of_orders AS SELECT count(*) FROM own WHERE id IN (TABLE orders);
CREATE VIEW of_notes AS SELECT count(*) FROM notes;
CREATE VIEW of_forced AS SELECT count(*) FROM forced;
CREATE VIEW of_catalog AS SELECT count(*) > 0 FROM pg_authid;
CREATE VIEW of_own AS SELECT count(*) FROM own JOIN shown USING (id) JOIN open_notes USING (id);
CREATE VIEW of_caller WITH (security_invoker) AS TABLE orders;
CREATE MATERIALIZED VIEW stored AS TABLE orders;
CREATE RULE logged AS ON INSERT TO own DO ALSO INSERT INTO shown VALUES (new.id);
CREATE FUNCTION by_text() RETURNS int SECURITY DEFINER LANGUAGE plpgsql
  AS 'BEGIN RETURN (SELECT id FROM Public.orders); END';
CREATE FUNCTION by_tree() RETURNS bigint SECURITY DEFINER RETURN (SELECT count(*) FROM notes);
CREATE FUNCTION harmless() RETURNS int SECURITY DEFINER LANGUAGE sql
  AS 'WITH notes AS (TABLE own) SELECT id FROM notes -- not from orders';
GRANT SELECT ON ALL TABLES IN SCHEMA public TO shopkeeper;
CREATE VIEW writable AS TABLE shown;
GRANT INSERT ON own, writable TO shopkeeper;
CREATE EXTENSION postgres_fdw;
CREATE SERVER other FOREIGN DATA WRAPPER postgres_fdw;
CREATE USER MAPPING FOR boss SERVER other;
CREATE FOREIGN DATA WRAPPER own_wrapper;
CREATE PUBLICATION everything FOR ALL TABLES WITH (publish = 'insert');
CREATE FUNCTION idle() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
CREATE EVENT TRIGGER watching ON sql_drop EXECUTE FUNCTION idle()"""

USES = {
    **{
        f"view public.{name}": f"TABLE {name}"
        for name in ("of_orders", "of_notes", "of_forced", "of_catalog", "of_own", "of_caller")
    },
    **{
        f"function public.{name}()": f"SELECT {name}()"
        for name in ("by_text", "by_tree", "harmless")
    },
    "view public.writable": "INSERT INTO writable VALUES (2)",
    "rule logged of public.own": "INSERT INTO own VALUES (2)",
    "foreign key parent of public.children": "INSERT INTO children VALUES (1)",
}

ONLY_FOR_SUPERUSERS = {
    "event trigger watching",
    "foreign-data wrapper own_wrapper",
    "user mapping for boss on server other",
}


def _answers(application: str, boss: str) -> dict[str, Any]:
    found = {thing: answer(application, statement) for thing, statement in USES.items()}
    refreshed = answer(boss, "REFRESH MATERIALIZED VIEW stored")
    return found | {"materialized view public.stored": refreshed}


def test_what_depends_on_a_superuser_is_found(sides: Sides) -> None:
    """The prediction is compared with what happens when the role loses that in the source."""
    old = sides.source
    sides.create(OF_BOSS)
    said = importing(sides.stack, "--check", code=1)
    assert "view public.of_orders" in said
    assert "write `boss: {superuser: true}` into the stack file's `roles`, with the" in said
    assert "of_own" not in said

    with source_of(old.uri()).database(DATABASE) as database:
        there = roles.read(database)
        here = there | {"boss": replace(there["boss"], superuser=False)}
        (effect,) = Comparison(database, there, here).of_owners()
    logins = (old.application, old.uri("boss", WORD))
    before = _answers(*logins)
    assert "InsufficientPrivilege" not in before.values()
    sql(old.uri(), "ALTER ROLE boss NOSUPERUSER")
    after = _answers(*logins)
    changed = {thing for thing in before if before[thing] != after[thing]}
    assert len(changed) == 10
    assert effect.certain.keys() == changed | ONLY_FOR_SUPERUSERS
    assert effect.possibly.keys() - changed == {
        "function public.harmless()",
        "publication everything",
    }
    assert [
        answer(old.uri(), f"ALTER {thing} OWNER TO shopkeeper")
        for thing in (
            "EVENT TRIGGER watching",
            "FOREIGN DATA WRAPPER own_wrapper",
            "PUBLICATION everything",
        )
    ] == ["InsufficientPrivilege", "InsufficientPrivilege", None]
    sql(old.uri(), ";".join(effect.grants))
    assert _answers(*logins) == before


def _edit(stack: Stack, **changes: Any) -> None:
    """Add to the keys of `cluster.postgres`, or with `load_balancer` to its neighbour."""
    tree = yaml.safe_load(stack.file.read_text())
    cluster = tree["cluster"]
    cluster["load_balancer"] = changes.pop("load_balancer", cluster.get("load_balancer", {}))
    cluster["postgres"]["roles"] |= changes.pop("roles", {})
    cluster["postgres"] |= changes
    stack.file.write_text(yaml.safe_dump(tree))


def test_the_advice_leads_to_a_cut_over_with_the_same_answers(own_folder: Path) -> None:
    with empty_sides(own_folder) as sides:
        old, stack = sides.source, sides.stack
        rules = "host all deputy all reject\nhost all all all md5\n"
        (old.certificate.parent / "pg_hba.conf").write_text(rules)
        sql(old.uri(), "SELECT pg_reload_conf()", "postgres")
        sides.create(OF_BOSS)
        sql(
            old.uri(),
            f"""SET password_encryption = md5;
            CREATE ROLE legacy LOGIN BYPASSRLS PASSWORD '{WORD}';
            RESET password_encryption;
            CREATE ROLE team;
            CREATE ROLE deputy LOGIN NOINHERIT PASSWORD '{WORD}' IN ROLE team, boss""",
        )
        stack.environment["PGSTEAD_SOURCE"] = old.uri()
        before = _answers(old.application, old.uri("boss", WORD))
        assert "`boss: {superuser: true}`" in importing(stack, code=1)
        word = {"password": WORD}
        _edit(
            stack,
            roles={
                "boss": {"superuser": True},
                "legacy": {**word, "bypassrls": False, "connection_limit": 1},
                "team": {"login": False},
                "deputy": {**word, "member_of": ["team", "boss"]},
            },
            access=[{"roles": ["shopkeeper", "legacy", "deputy"]}],
        )
        stack.up()
        told = importing(stack)
        assert "need `bypassrls: true` in the stack file's `roles`: legacy" in told
        asked = "SELECT rolconnlimit FROM pg_roles WHERE rolname = 'deputy'"
        share = sql(sides.admin, asked, "postgres")
        raises = "here, which `connection_limit` in the stack file's `roles` can raise"
        assert f"no connection limit in the source, and one of 1 {raises}: legacy " in told
        assert f"and one of {share} {raises}: deputy, shopkeeper " in told
        assert "refuses these roles, but no `access` rule: deputy" in told
        assert "not connected now, have another password here: boss" in told
        legacy = old.uri("legacy", WORD)
        with connected(old.uri("boss", WORD), legacy, legacy):
            refused = importing(stack, "--cut-over", code=1)
            assert "the stack's access rules refuse: boss;" in refused
            assert "more sessions than their connection limit here: legacy;" in refused
            assert "password" not in refused.replace("`password`", "")
            _edit(stack, load_balancer={"members": 1, "allow_from": ["10.0.0.0/8"]})
            assert "load balancer refuses from 127." in importing(stack, "--cut-over", code=1)
            _edit(
                stack,
                roles={"boss": {**word, "superuser": True}},
                access=[],
                load_balancer={"members": 1},
            )
            stack.up()
            forced = importing(stack, "--cut-over", "--force")
        assert "their connection limit here: legacy" in forced
        assert "boss" not in forced
        assert _answers(sides.here(), sides.here("boss", WORD)) == before
        assert not sql(sides.admin, "SELECT pg_has_role('deputy', 'team', 'USAGE')")
        assert stack.plan() == {}


def test_a_password_that_cannot_be_read_is_tried(sides: Sides) -> None:
    old, stack = sides.source, sides.stack
    sides.create(
        f"""CREATE ROLE app LOGIN PASSWORD '{WORD}'; CREATE ROLE rdsadmin LOGIN PASSWORD '{WORD}';
        CREATE ROLE visitor LOGIN PASSWORD '{WORD}'"""
    )
    stack.environment["PGSTEAD_SOURCE"] = old.login
    with connected(
        old.application, *(old.uri(one, WORD) for one in ("app", "rdsadmin", "visitor"))
    ):
        notes = stack.json("import", str(stack.file), "--check")["notes"]
        refusals = [one.split(" roles that ")[1] for one in notes if "would be refused" in one]
        assert [one.split(";")[0] for one in refusals] == [
            "have a password here that pgstead has generated: app",
            "have no password here: visitor",
        ]
        assert "GRANT pg_read_all_stats to it: app, visitor" in str(notes)
        sql(old.uri(), "ALTER ROLE shopkeeper PASSWORD 'another'")
        assert "have another password here: shopkeeper" in importing(stack, "--check")
