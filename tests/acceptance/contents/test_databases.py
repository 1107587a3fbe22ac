"""Roles, databases and extensions are what the stack file says, and nothing else is touched."""

from __future__ import annotations

from typing import Any

import psycopg
import pytest
import yaml

from support.contents import DATABASE, DATABASES, ROLE, ROLES
from support.stack import Stack
from support.stack_edits import edit

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(900)]


def stack_file(stack: Stack, roles: dict[str, Any], databases: dict[str, Any]) -> None:
    """Replace the stack file's roles and databases."""
    document = yaml.safe_load(stack.file.read_text())
    document["cluster"]["postgres"] |= {"roles": roles, "databases": databases}
    stack.file.write_text(yaml.safe_dump(document, sort_keys=False))


def ask(stack: Stack, statement: str, *options: str) -> list[tuple[Any, ...]]:
    with psycopg.connect(stack.dsn(*options), autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


@pytest.mark.pooler
def test_roles_databases_and_rules_follow_the_stack_file(stack: Stack) -> None:
    """Later steps use, and then drop, what earlier ones have made."""
    everything_declared_is_there(stack)
    what_was_changed_by_hand_is_put_back_and_the_rest_left_alone(stack)
    indexes_are_rebuilt_when_the_system_sorts_otherwise(stack)
    a_script_that_may_call_a_role_is_announced(stack)
    another_locale_is_refused(stack)
    a_role_that_is_nowhere_is_refused(stack)
    a_mistyped_extension_is_named_where_it_stands(stack)
    a_pooler_that_is_only_in_the_file_is_no_problem(stack)
    what_leaves_the_file_stays_until_it_is_dropped_by_name(stack)
    rules_decide_who_connects(stack)


def everything_declared_is_there(stack: Stack) -> None:
    who = "select current_user::text, current_database()::text"
    assert ask(stack, who) == [(ROLE, DATABASE)]
    assert ask(stack, who, "--role", "shop") == [("shop", "shop")]
    assert ask(stack, who, "--role", "report-reader", "--database", "Shop-Archiv") == [
        ("report-reader", "Shop-Archiv")
    ]
    ask(stack, "create table words as select unnest(array['z', 'ä', 'å']) as word", "--role=shop")
    reader = ("--role", "report-reader", "--database", "shop")
    in_swedish = 'select word from words order by word collate "sv-x-icu"'
    assert ask(stack, in_swedish, *reader) == [("z",), ("å",), ("ä",)]
    sorted_by_default = "select * from (values ('z'), ('ä'), ('å')) as v(word) order by 1"
    archive = ("--admin", "--database", "Shop-Archiv")
    assert ask(stack, sorted_by_default, *archive) == [("z",), ("å",), ("ä",)]
    assert ask(stack, "select similarity('word', 'words') > 0.5", "--role=shop") == [(True,)]


def what_was_changed_by_hand_is_put_back_and_the_rest_left_alone(stack: Stack) -> None:
    for statement in (
        'alter role "report-reader" connection limit 50',
        'grant "Büro" to "report-reader"',
        'alter database "Shop-Archiv" owner to postgres',
        "create role somebody login",
        "create database somebodys",
    ):
        ask(stack, statement, "--admin")
    ask(stack, "drop extension pg_trgm", "--admin", "--database=shop")
    changes = stack.plan().values()
    labels = {difference["label"] for one in changes for difference in one["differences"]}
    assert labels == {
        "connection limit of role report-reader",
        "roles that report-reader is a member of",
        "owner of database Shop-Archiv",
        "extensions of database shop",
    }
    stack.up()
    assert stack.plan() == {}
    assert ask(stack, "select 1 from pg_database where datname = 'somebodys'", "--admin")


def indexes_are_rebuilt_when_the_system_sorts_otherwise(stack: Stack) -> None:
    archive = ("--admin", "--database", "Shop-Archiv")
    ask(stack, 'create table names ("Name" text primary key, n int unique)', *archive)
    former = "update pg_database set datcollversion = '1' where datname = 'Shop-Archiv'"
    ask(stack, former, *archive)
    file = str(stack.file)
    said = stack.run("status", file, code=None).stdout
    assert "public.names_pkey); `pgstead reindex" in " ".join(said.split())
    assert "Indexes rebuilt: 1" in stack.run("reindex", file, "--yes").stdout
    assert "in order" in stack.run("reindex", file, "--yes").stdout
    stack.becomes_whole()


def a_script_that_may_call_a_role_is_announced(stack: Stack) -> None:
    ask(stack, "create function mine() returns int language sql as 'select 1'", "--role=shop")
    extensions = [*DATABASES["shop"]["extensions"], "hstore", "pageinspect"]
    stack_file(stack, ROLES, {**DATABASES, "shop": {**DATABASES["shop"], "extensions": extensions}})
    done = stack.run("plan", str(stack.file), code=None)
    said = " ".join((done.stdout + done.stderr).split())
    assert "the script of extension pageinspect runs as a superuser" in said
    assert "these roles have in its schema: shop" in said
    stack_file(stack, ROLES, DATABASES)


def another_locale_is_refused(stack: Stack) -> None:
    changed = {**DATABASES, "Shop-Archiv": {"owner": "Büro", "locale": "icu:de"}}
    stack_file(stack, ROLES, changed)
    said = stack.run("plan", str(stack.file), code=1).stderr
    assert "locale of database Shop-Archiv is icu:sv, which cannot become icu:de" in said


def a_role_that_is_nowhere_is_refused(stack: Stack) -> None:
    roles = {**ROLES, "shop": {"member_of": ["pg_read_al_data"]}}
    stack_file(stack, roles, {"one": {"owner": "shpo"}, "two": {"owner": "somebody"}})
    said = stack.run("plan", str(stack.file), code=2).stderr
    assert "databases.one.owner: there is no role shpo; did you mean shop?" in said
    assert "did you mean pg_read_all_data?" in said
    assert "somebody" not in said  # made by hand


def a_mistyped_extension_is_named_where_it_stands(stack: Stack) -> None:
    stack_file(stack, ROLES, {"shop": {"extensions": ["pg_trmg"]}})
    said = stack.run("plan", str(stack.file), code=1).stderr
    assert "databases.shop.extensions: there is no extension pg_trmg" in said
    looked = stack.run("status", str(stack.file))
    assert "All members are healthy" in looked.stdout
    assert "there is no extension pg_trmg" in looked.stderr
    assert stack.run("logs", str(stack.file), "postgres-1").stdout
    stack.run("start", str(stack.file), "postgres-1")
    assert stack.run("dsn", str(stack.file)).stdout.startswith("postgresql://")
    assert "no extension pg_trmg" in stack.run("up", str(stack.file), "--yes", code=1).stderr


def a_pooler_that_is_only_in_the_file_is_no_problem(stack: Stack) -> None:
    stack_file(stack, ROLES, DATABASES)
    edit(stack, load_balancer={"pooler": {}})
    seen = stack.status()
    assert seen["problems"] == []
    ((version,),) = ask(stack, "show server_version")
    assert seen["postgresql"] == version.split()[:1]
    edit(stack, load_balancer={"pooler": None})


def what_leaves_the_file_stays_until_it_is_dropped_by_name(stack: Stack) -> None:
    roles = {name: one for name, one in ROLES.items() if name != "report-reader"}
    databases = {"shop": DATABASES["shop"]}
    stack_file(stack, roles, databases)
    said = stack.run("plan", str(stack.file)).stderr
    assert "database Shop-Archiv is no longer in the stack file, and stays" in said
    stack.up()
    assert ask(stack, "select 1 from pg_database where datname = 'Shop-Archiv'", "--admin")
    stack_file(stack, {**roles, "Büro": {"drop": True}}, {"Shop-Archiv": {"drop": True}})
    changes = stack.plan()
    assert changes.pop(f"extensions.{stack.name}")["action"] == "forget"
    (change,) = changes.values()
    assert {difference["label"] for difference in change["differences"]} == {
        "role Büro",
        "database Shop-Archiv, with all its data",
    }
    with psycopg.connect(stack.dsn("--admin"), dbname="Shop-Archiv"):
        assert "inspect activity --all" in stack.run("up", "--yes", code=1).stderr
    stack.up()
    assert stack.plan() == {}
    assert not ask(stack, "select 1 from pg_database where datname = 'Shop-Archiv'", "--admin")


def rules_decide_who_connects(stack: Stack) -> None:
    stack_file(stack, {"shop": None, "report-reader": None}, {"shop": None})
    rules = [{"roles": [ROLE, "shop"], "from": "127.0.0.0/8"}]
    edit(stack, postgres={"access": rules}, load_balancer={"allow_from": ["127.0.0.0/8"]})
    said = stack.run("plan", str(stack.file))
    assert "no rule lets the role report-reader in" in said.stderr
    stack.up()
    assert ask(stack, "select 1", "--role=shop") == [(1,)]
    with pytest.raises(psycopg.OperationalError, match=r"pg_hba\.conf rejects"):
        ask(stack, "select 1", "--role=report-reader", "--database=shop")
    file = str(stack.file)
    found = stack.json("access", file, "--as", "shop", "--from", "127.0.0.1")
    assert (found["allowed"], found["method"]) == (True, "scram-sha-256")
    told = stack.run("access", file, "--as", "report-reader", "--from", "127.0.0.1").stdout
    assert "refuses role report-reader" in told
    direct = ("dsn", file, "--direct", "--role", "shop")
    assert "warning" not in stack.run(*direct).stderr
    assert "refuses role shop from 10.1.2.3" in stack.run(*direct, "--from", "10.1.2.3").stderr
    edit(stack, load_balancer={"allow_from": ["127.9.9.9/32"]})
    stack.run("up", file, "--yes")
    with pytest.raises(psycopg.OperationalError, match=r"closed the connection|reset by peer"):
        ask(stack, "select 1", "--role=shop")
