"""`grants` and password generations, judged by what a login as each role gets."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from pgstead.waiting import wait
from support import single_server
from support.stack import Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]

ODD = "Bü\"ro's %s; {x}"
LOGINS = ("shop", "migrator", "analyst", "worker", "auditor", "stranger", ODD)
ROLES: dict[str, Any] = {name: {} for name in LOGINS}
ROLES |= {"migrator": {"member_of": ["shop"]}, "analyst": {"member_of": []}}
GRANTS: dict[str, Any] = {
    "analyst": "read",
    "worker": "write",
    "auditor": {"read": ["billing", "later"]},
    ODD: {"read": "*", "write": ODD},
}

LIVED_IN = """
grant create on schema public to public;  -- as before PostgreSQL 15
create extension file_fdw; create server files foreign data wrapper file_fdw;
create foreign table outside (line text) server files options (program 'echo one');
create table of_superuser (id serial);
create role legacy;
create schema old authorization legacy;
set role legacy; create table old.things (id serial);
set role shop;
create table orders (id serial primary key, secret text);
create view recent as table orders;
create materialized view totals as select count(*) from orders;
create table events (id int generated always as identity, day int) partition by range (day);
create table events_1 partition of events default;
create schema billing; create table billing.invoices (id serial);
create schema "Bü""ro's %s; {x}"; create table "Bü""ro's %s; {x}"."a.b %" (id serial);
"""
READABLE = ("orders", "recent", "totals", "events", "events_1", "outside", "of_superuser")


@dataclass
class Server:
    """A standalone server, and what its stack file says."""

    stack: Stack
    module: dict[str, Any]
    roles: dict[str, Any] = field(default_factory=lambda: dict(ROLES))
    databases: dict[str, Any] = field(default_factory=lambda: {"shop": {}})
    passwords: dict[str, Any] = field(default_factory=lambda: {"admin": {}})
    strings: dict[str, str] = field(default_factory=dict)

    def write(self) -> None:
        module = {**self.module, "roles": self.roles, "databases": self.databases}
        self.stack.write(
            certificate_authorities={"own": {}}, passwords=self.passwords, modules={"db": module}
        )

    def plan(self, code: int = 0) -> str:
        self.write()
        said = self.stack.run("plan", str(self.stack.file), code=code)
        return " ".join((said.stdout + said.stderr).split())

    def up(self) -> None:
        self.write()
        self.stack.up()
        assert self.stack.plan() == {}

    def dsn(self, role: str, database: str = "shop") -> str:
        if role not in self.strings:
            self.strings[role] = self.stack.dsn(f"--role={role}")
        return make_conninfo(self.strings[role], dbname=database)

    def ask(self, role: str, statement: str, database: str = "shop") -> list[Any]:
        with psycopg.connect(self.dsn(role, database), autocommit=True) as connection:
            cursor = connection.execute(statement.encode())
            return [row[0] for row in cursor] if cursor.description else []

    def refuses(self, role: str, *statements: str, database: str = "shop") -> None:
        for statement in statements:
            with pytest.raises(psycopg.Error, match="permission denied"):
                self.ask(role, statement, database)

    def groups(self) -> list[str]:
        return self.ask("postgres", "select rolname from pg_roles where rolname ~ '^pgstead:'")


@pytest.fixture
def server(own_folder: Path) -> Iterator[Server]:
    """One that only this test uses."""
    module = {"source": "postgres-server", "name": "db", "ca": "own", "key_length": None}
    with stack_in(own_folder, "t-grants") as stack:
        made = Server(stack, {**module, "postgres_password": "${passwords.admin}"})
        made.write()
        stack.up()
        yield made


@pytest.mark.exhaustive
def test_roles_get_what_the_grants_say(stack: Stack) -> None:
    server = Server(stack, single_server.SERVER, passwords={})
    server.write()
    stack.up()
    server.ask("postgres", LIVED_IN)
    the_plan_says_who_loses_access(server)
    todays_tables_are_covered(server)
    future_tables_are_covered(server)
    a_policy_holds_for_partitions(server)
    drift_is_repaired_and_what_others_granted_stays(server)
    grants_are_narrowed_and_roles_leave(server)
    the_database_opens_again(server)


def the_plan_says_who_loses_access(server: Server) -> None:
    server.databases["shop"] = {"grants": GRANTS}
    with psycopg.connect(server.dsn("stranger")):
        said = server.plan()
    losing = re.search("add them to its `grants`: (.*) database shop has no schema", said)
    assert losing, said
    first, *of_other_tests = losing[1].split(", ")
    assert first == "stranger (connected now)"
    assert {*LOGINS, "legacy", "postgres", "pgbouncer"}.isdisjoint(of_other_tests)
    assert "grant to role auditor in database shop: absent -> read in billing, later" in said
    server.up()
    server.refuses("stranger", "select 1")


def todays_tables_are_covered(server: Server) -> None:
    for table in (*READABLE, "old.things", "billing.invoices", "orders_id_seq"):
        server.ask("analyst", f"table {table}")
    server.refuses(
        "analyst",
        "insert into events (day) values (1)",
        "update recent set secret = 'x'",
        "delete from orders",
        "select nextval('orders_id_seq')",
        "create table mine ()",
        "create schema mine",
    )
    dump = subprocess.run(
        ["pg_dump", server.dsn("analyst")], capture_output=True, text=True, check=True
    )
    assert "COPY billing.invoices" in dump.stdout
    server.ask(
        "worker",
        "insert into orders default values; insert into events (day) values (1);"
        " update recent set secret = 'x'; delete from old.things",
    )
    server.refuses("worker", "truncate orders", "create table mine ()")
    server.ask("auditor", "table billing.invoices")
    server.refuses("auditor", "table orders", "table old.things", "delete from billing.invoices")
    server.ask(ODD, """table orders; insert into "Bü""ro's %s; {x}"."a.b %" default values""")
    server.refuses(ODD, "delete from orders")


def future_tables_are_covered(server: Server) -> None:
    for maker in ("shop", "migrator", "postgres"):
        tables = (f"public.by_{maker}", f"billing.by_{maker}", f"new_{maker}.one")
        server.ask(maker, f"create schema new_{maker}")
        for table in tables:
            server.ask(maker, f"create table {table} (id serial)")
            server.ask("worker", f"insert into {table} default values")
            assert server.ask("analyst", f"table {table}") == [1]
        server.ask("auditor", f"table billing.by_{maker}")
        server.refuses("auditor", f"table by_{maker}", f"table new_{maker}.one")
    assert server.stack.plan() == {}
    server.ask("migrator", "create schema later; create table later.one ()")
    said = server.plan()
    assert "none yet in the new schema later -> as granted" in said
    assert "by hand" not in said
    server.up()
    server.ask("auditor", "table later.one")


def a_policy_holds_for_partitions(server: Server) -> None:
    server.ask("shop", "alter table events enable row level security")
    said = server.plan()
    assert "too wide on table public.events_1; what is created by" in said
    assert "leave out what would bypass row-level security: public.events_1" in said
    assert "by hand" not in said
    server.up()
    server.refuses("worker", "delete from events_1")
    server.ask("shop", "alter table events disable row level security")


def drift_is_repaired_and_what_others_granted_stays(server: Server) -> None:
    server.ask(
        "postgres",
        """
        revoke select on orders from "pgstead:shop:read";
        grant delete on events to "pgstead:shop:read";
        grant "pgstead:shop:write" to stranger;
        revoke "pgstead:shop:write" from worker;
        grant connect on database shop to public;
        grant select on recent to auditor; grant select (id) on orders to auditor;
        create role quiet login noinherit in role shop;
        create extension pg_buffercache;
        create table settings (); alter extension pg_buffercache add table settings;
        """,
    )
    said = server.plan()
    assert "role stranger in database shop: write -> absent (changed by hand)" in said
    assert "role worker in database shop: absent -> write (changed by hand)" in said
    assert "role auditor keeps what others granted in database shop: SELECT on column" in said
    server.up()
    server.ask("analyst", "table orders")
    server.ask("worker", "delete from events")
    server.ask("auditor", "table recent; select id from orders")
    server.refuses("analyst", "delete from events", "table pg_buffercache")
    server.refuses("worker", "delete from settings")
    server.refuses("stranger", "select 1")
    assert server.ask("postgres", "select has_database_privilege('quiet', 'shop', 'connect')")[0]


def grants_are_narrowed_and_roles_leave(server: Server) -> None:
    server.ask("postgres", "reassign owned by migrator to shop")
    server.roles |= {"migrator": {"drop": True}, "quiet": {"drop": True}, ODD: {"drop": True}}
    server.databases["shop"] = {"grants": {"analyst": {"read": "billing"}, "worker": "read"}}
    assert "changed by hand" not in server.plan()
    server.up()
    server.ask("worker", "table orders")
    server.refuses("worker", "delete from orders")
    server.ask("analyst", "table billing.invoices")
    server.refuses("analyst", "table orders")
    server.refuses("auditor", "select 1")
    assert len(server.groups()) == 3


def the_database_opens_again(server: Server) -> None:
    server.databases["shop"] = {}
    assert "all roles may connect to database shop again" in server.plan()
    server.up()
    server.ask("stranger", "create table mine ()")
    server.ask("auditor", "table recent")
    server.refuses("worker", "table orders")
    assert server.groups() == []
    assert server.ask("postgres", "select count(*) from pg_default_acl") == [0]
    gone = "select acl::text from pg_init_privs, unnest(initprivs) acl where acl::text ~ '^[0-9]'"
    assert server.ask("postgres", gone) == []


@pytest.mark.exhaustive
def test_many_tables_a_busy_one_and_an_interruption(server: Server) -> None:
    server.ask(
        "shop",
        "do $$ begin for n in 1..10000 loop execute format('create table t%s (id int)', n);"
        " if n % 500 = 0 then commit; end if; end loop; end $$",
    )
    server.databases["shop"] = {"grants": {"analyst": "read", "worker": "write"}}
    server.write()
    with psycopg.connect(server.dsn("shop")) as migration:
        migration.execute("alter table t5000 add column more int")
        said = server.stack.run("up", str(server.stack.file), "--yes", code=1)
        assert "cannot change the privileges of public.t5000:" in " ".join(said.stderr.split())
        server.ask("stranger", "select 1")  # nobody has lost anything yet
    server.up()
    server.ask("analyst", "table t1; table t5000; table t10000")
    server.ask("shop", 'revoke all on all tables in schema public from "pgstead:shop:read"')
    assert "missing on tables public.t1, public.t10, public.t100 and 9997 more" in server.plan()
    server.up()
    server.databases["shop"] = {}
    server.write()
    with server.stack.start("up", str(server.stack.file), "--yes") as running:
        member = "select pg_has_role('worker', 'pgstead:shop:write', 'member')"
        wait(lambda: not server.ask("postgres", member)[0], deadline=60, what="the revocation")
        running.kill()
    assert server.groups()
    server.up()
    assert server.groups() == []


@pytest.mark.exhaustive
def test_databases_are_renamed_dropped_and_taken_out(server: Server) -> None:
    long = "a:" + "ü" * 30
    reader = {"owner": "shop", "grants": {"analyst": "read"}}
    server.databases |= {"shop": reader, long: {**reader, "extensions": ["pg_buffercache"]}}
    server.up()
    server.refuses("analyst", "table pg_buffercache", database=long)
    assert "/shop?" in server.stack.dsn("--role=analyst")
    server.ask("shop", "create table kept ()")
    server.ask("postgres", "alter database shop rename to moved", "postgres")
    server.databases["moved"] = {"owner": "shop", "grants": {"auditor": "read"}}
    server.up()  # and there is a new, empty shop
    server.ask("auditor", "table kept", "moved")
    server.ask("analyst", "select 1")
    server.refuses("analyst", "select 1", database="moved")
    server.databases = {"shop": {"grants": {}}, long: {"drop": True}}
    server.up()
    assert server.groups() == ["pgstead:shop:closed"]
    server.refuses("analyst", "select 1")
    server.refuses("auditor", "table kept", database="moved")
    server.ask("auditor", "select 1", "moved")
    server.databases["shop"] = {"grants": {"analist": "read"}}
    assert "there is no role analist" in server.plan(code=2)


@pytest.mark.exhaustive
def test_a_generation_renews_a_password_once(server: Server) -> None:
    def logins() -> list[str]:
        roles = ("--admin", "--role=shop", "--role=worker")
        return [server.stack.dsn(role, "--with-password") for role in roles]

    before = logins()
    server.roles["shop"] = {"generation": 2}
    server.passwords["admin"] = {"generation": 2}
    assert "password of role shop: differs" in server.plan()
    assert logins() == before
    server.up()
    after = logins()
    assert after[2] == before[2]
    for old, new in zip(before[:2], after, strict=False):
        psycopg.connect(new).close()
        with pytest.raises(psycopg.OperationalError, match="authentication failed"):
            psycopg.connect(old)
    server.ask("shop", "select 1")  # by the passfile
    server.roles["shop"] = {}
    assert "has generation 2 and stays" in server.plan()
    assert server.stack.plan() == {}


@pytest.mark.exhaustive
def test_the_grants_of_a_copy_replace_those_of_its_template(server: Server) -> None:
    server.databases["shop"] = {"grants": {"worker": "write"}}
    server.up()
    server.ask("shop", "create table orders ()")
    server.ask("postgres", "create database staging template shop owner shop", "postgres")
    server.databases["staging"] = {"owner": "shop", "grants": {"worker": "read"}}
    server.up()
    server.ask("shop", "create table later ()", "staging")
    server.ask("worker", "table orders; table later", "staging")
    server.refuses("worker", "delete from orders", "delete from later", database="staging")
    server.ask("worker", "delete from orders")
