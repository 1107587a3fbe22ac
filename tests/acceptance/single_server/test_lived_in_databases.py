"""Passwords as people choose them, and roles and databases as people leave them."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path
from typing import Any

import psycopg
import pytest

from support.awkward_settings import awkward_settings
from support.single_server import MD5, PASSWORDS, ROLES, SERVER, write
from support.stack import SMALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(300),
    pytest.mark.skipif(shutil.which("pgbouncer", path="/usr/sbin") is None, reason="no pgbouncer"),
]

NEWER = Path(sys.prefix) / "postgresql-17"


def up(stack: Stack, **more: Any) -> None:
    write(stack, **more)
    stack.up()
    assert stack.plan() == {}


def ask(uri: str, *statements: str, **given: Any) -> list[Any]:
    with psycopg.connect(uri, autocommit=True, **given) as connection:
        for statement in statements:
            cursor = connection.execute(statement.encode())
        return [row[0] for row in cursor] if cursor.description else []


@pytest.fixture
def stack(stack: Stack) -> Stack:
    """The shared server, with its first stack file."""
    before = stack.file.read_text()
    write(stack)
    if stack.file.read_text() != before:
        stack.up()
    return stack


def test_any_password_works_by_passfile_and_through_the_pooler(stack: Stack) -> None:
    assert ask(stack.dsn("--admin"), "select 1", password=MD5) == [1]
    pooled = stack.dsn("--pooled", "--role=mart")
    for role, password in PASSWORDS.items():
        assert ask(stack.dsn(f"--role={role}"), "select current_user") == [role]
        assert ask(pooled, "select current_user", user=role, password=password) == [role]
    assert ask(stack.dsn("--role=punctuated", "--with-password"), "select 1") == [1]


def test_settings_of_roles_and_databases_do_not_hold_for_pgstead(stack: Stack) -> None:
    admin, name = stack.dsn("--admin"), "Łódź\\n"
    with awkward_settings(admin, "mart", of="ROLE ALL"):
        up(
            stack,
            roles={**ROLES, name: {}},
            databases={"mart": {"extensions": ["hstore", "pg_trgm"]}, name: {}},
        )
        stack.status(code=0)
        stack.run("reindex", str(stack.file), "--yes")
        show = ("--", "-XAtc", "show datestyle")
        stack.environment["PGOPTIONS"] = "-c local_preload_libraries= -c statement_timeout=0"
        told = stack.run("psql", str(stack.file), "--admin", *show).stdout
        del stack.environment["PGOPTIONS"]
        assert "German" in told, "the user's own session keeps them"
    schemas = "select extnamespace::regnamespace::text from pg_extension where extname = 'hstore'"
    assert ask(admin, schemas, dbname="mart") == ["public"]
    assert ask(stack.dsn("--role", name), "select current_database()") == [name]


def test_an_extension_without_the_schema_public_is_left_to_its_user(stack: Stack) -> None:
    up(stack, databases={"bare": {}})
    admin = stack.dsn("--admin")
    ask(admin, "alter schema public rename to own", dbname="bare")
    write(stack, databases={"bare": {"extensions": ["hstore"]}})
    assert "has no schema public" in stack.run("up", str(stack.file), "--yes", code=1).stderr
    ask(admin, "create extension hstore schema own", dbname="bare")
    up(stack, databases={"bare": {"extensions": ["hstore"]}})


def test_the_superuser_is_let_in_again_whatever_is_set(stack: Stack) -> None:
    admin = stack.dsn("--admin")
    with awkward_settings(admin, "mart", of="DATABASE template1"):
        ask(admin, "alter role postgres password 'by hand'")
        up(stack)


def test_roles_that_cannot_log_in_are_named_and_repaired(stack: Stack) -> None:
    admin, mart = stack.dsn("--admin"), stack.dsn("--role=mart")
    changes = {
        "alter role mart valid until '2020-01-01'": "role mart: its password expired at 2020-01-01",
        f"alter role long password '{MD5}'": "role long: has an md5 password",
        "alter role md5 nologin": "role md5: may not log in",
        "alter role scram connection limit 0": "role scram: it may have 0 connections",
        "alter database mart allow_connections false": "database mart has ALLOW_CONNECTIONS false",
        "alter database mart connection limit 0": "database mart may have 0 connections",
        "revoke connect on database mart from public, mart": "lacks CONNECT on its database mart",
    }
    ask(admin, *changes, "alter role punctuated valid until '2999-01-01' connection limit 3")
    problems = " ".join(stack.status()["problems"])
    assert not [words for words in changes.values() if words not in problems], problems
    (change,) = stack.plan().values()
    assert len(change["differences"]) == len(changes)
    up(stack)
    stack.status(code=0)
    assert ask(mart, "select current_database()") == ["mart"]
    for role, password in PASSWORDS.items():
        assert ask(admin, "select current_user", user=role, password=password) == [role]
    bounds = "select (rolconnlimit, rolvaliduntil::date)::text from pg_roles where rolconnlimit > 0"
    assert ask(admin, bounds) == ["(3,2999-01-01)"]
    ask(admin, "grant connect on database mart to public")


def test_a_role_without_any_database_is_named(stack: Stack) -> None:
    admin = stack.dsn("--admin")
    names = ask(admin, "select quote_ident(datname) from pg_database where not datistemplate")
    ask(admin, f"revoke connect on database {', '.join(names)} from public")
    try:
        assert "role long may connect to no database" in str(stack.status()["problems"])
        planned = stack.run("plan", str(stack.file))
        assert "role long may connect to no database" in planned.stdout + planned.stderr
    finally:
        ask(admin, f"grant connect on database {', '.join(names)} to public")


def test_a_test_runner_creates_and_drops_its_database(stack: Stack) -> None:
    admin, mart = stack.dsn("--admin"), stack.dsn("--role=mart")
    ask(admin, "alter role long createdb")
    rules = [{"roles": ["mart"], "databases": ["mart"]}]
    up(stack, roles={**ROLES, "mart": {**ROLES["mart"], "createdb": True}}, access=rules)
    for name in ("test_mart", "mart_test"):
        ask(mart, f"create database {name}", dbname="postgres")
        ask(mart, "create table made_by_a_test (id int)", dbname=name)
        ask(mart, f"drop database {name}", dbname="postgres")
    with pytest.raises(psycopg.OperationalError, match=r"pg_hba\.conf"):
        ask(mart, "select 1", dbname="template1")
    up(stack, roles={**ROLES, "mart": {**ROLES["mart"], "createdb": False}})
    creators = "select rolname from pg_roles where rolcreatedb and not rolsuper"
    assert ask(admin, creators) == ["long"], "the stack file says nothing about it"


@pytest.mark.parametrize("password", PASSWORDS.values(), ids=PASSWORDS.keys())
def test_a_cluster_starts_with_any_password_of_its_own(own_folder: Path, password: str) -> None:
    names = ("superuser", "replication", "rewind", "application")
    cluster = {**SMALL, "load_balancer": {"members": 1, "pooler": {}}}
    given = {name: {"value": password} for name in names} | {"pooler": {"value": password[:400]}}
    with stack_in(own_folder, "t-passwords") as stack:
        stack.write(cluster, passwords=given)
        stack.up()
        stack.run("switchover", str(stack.file), "--yes")
        stack.becomes_whole()
        assert stack.plan() == {}
        assert ask(stack.dsn("--pooled"), "select 1", password=password) == [1]


@pytest.mark.skipif(not NEWER.is_dir(), reason="PostgreSQL 17 is not installed")
def test_timeouts_that_only_newer_versions_have(own_folder: Path) -> None:
    own_folder.chmod(0o755)
    platform = {"kind": "local", "binaries": {"postgresql": f"{NEWER}/bin"}}
    with stack_in(own_folder, "t-timeouts") as stack:

        def up(**more: Any) -> None:
            modules = {"db": {**SERVER, "version": 17, **more}}
            stack.write(certificate_authorities={"own": {}}, modules=modules, platform=platform)
            stack.up()
            assert stack.plan() == {}

        up()
        timeouts = ("transaction_timeout", "idle_session_timeout")
        ask(stack.dsn("--admin"), *(f"alter role all set {name} = 1" for name in timeouts))
        up(databases={"mart": {"extensions": ["hstore"]}, "more": {}})
        stack.status(code=0)
