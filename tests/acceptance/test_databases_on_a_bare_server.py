"""Grants, memberships, long statements and checks, on a PostgreSQL without a stack."""

from __future__ import annotations

import re
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from pgstead import agent, waiting
from pgstead.agent.health.facts import Facts, MachineFacts
from pgstead.agent.health.finding import NOTICE, PASSWORD, PROBLEM, Finding
from pgstead.agent.health.queries import REFUSALS_FILE, ServerReader, SqlAsker
from pgstead.agent.health.rules import findings
from pgstead.agent.pooler.refusals import logging_statements
from pgstead.agent.postgres.refused_logins import RefusedLogins
from pgstead.clients import postgres
from pgstead.clients.postgres import Login, PostgresClient, bounded, logins
from pgstead.clusters.pooler import auth
from pgstead.clusters.postgres import content, grants, privileges
from pgstead.clusters.postgres.checks import last_value
from pgstead.errors import ClientError, Interrupted, NotReady
from pgstead.membership import Database, Grant, PostgresAccess, Role
from pgstead.modules.pooler.pgbouncer import DIGEST_OF_LOGINS
from pgstead.platforms.local.account import service_account
from pgstead.waiting import under_way, wait
from support.growth import Cost, Counted, assert_linear
from support.outside import HOST, Outside, debian_style

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]

NEWER = Path(sys.prefix) / "postgresql-17/bin"
LOGINS = ("shop", "tenant", "lead", "intern", "guest")
SHOP = Database("shop", "shop", grants=(Grant("tenant", "write"),))


@dataclass
class Server:
    outside: Outside

    def client(self, database: str = "postgres") -> AbstractContextManager[PostgresClient]:
        ca = self.outside.authority.read_text()
        login = Login(HOST, self.outside.port, "admin", self.outside.password, ca, database)
        return postgres.connect(login, seconds=30)

    def dsn(self, role: str) -> str:
        folder = str(self.outside.folder)
        return make_conninfo(host=folder, port=self.outside.port, user=role, dbname="shop")

    def ask(self, role: str, statement: str) -> list[Any]:
        with psycopg.connect(self.dsn(role), autocommit=True) as session:
            cursor = session.execute(statement.encode())
            return [row[0] for row in cursor] if cursor.description else []

    def refuses(self, role: str, *statements: str) -> None:
        for statement in statements:
            with pytest.raises(psycopg.Error, match="permission denied"):
                self.ask(role, statement)

    def grant(self, database: Database = SHOP) -> None:
        access = PostgresAccess((Role("admin", ""),), (database,))
        with self.client() as client:
            grants.converge(client, access, self.client)
            seen = grants.seen(client, access, self.client, {})
        assert seen.values == {key: want.value for key, want in grants.attributes(access).items()}

    @contextmanager
    def opener(self, database: str) -> Iterator[SqlAsker]:
        try:
            with self.client(database) as client:
                yield partial(last_value, client)
        except ClientError as error:
            raise OSError(error.message) from None

    def findings(self, check: str) -> list[Finding]:
        machine = MachineFacts("db", inside=ServerReader(seconds=0).facts(self.opener))
        return [finding for finding in findings(Facts((machine,))) if finding.check == check]

    def contents(self, part: str = "contents") -> Any:
        """What the checks find in the database."""
        reader = ServerReader()
        return wait(
            lambda: reader.facts(self.opener)[part].get("shop"),
            deadline=60,
            what="a visit",
            may_be_empty=True,
        )

    def checkpointer(self) -> psutil.Process:
        query = "select pid from pg_stat_activity where backend_type = 'checkpointer'"
        return psutil.Process(self.outside.sql(query)[0][0])


@pytest.fixture(
    scope="module",
    params=[pytest.param(None, marks=pytest.mark.exhaustive), NEWER],
    ids=["debian", "17"],
)
def outside(request: pytest.FixtureRequest) -> Iterator[Outside]:
    if request.param and not request.param.is_dir():
        pytest.skip("needs PostgreSQL 17")
    with debian_style(
        request.param, client_connection_check_interval="50ms", autovacuum="off"
    ) as running:
        yield running


@pytest.fixture
def server(outside: Outside) -> Iterator[Server]:
    outside.sql(*(f"create role {name} login" for name in LOGINS))
    outside.sql("create database shop owner shop")
    yield Server(outside)
    outside.sql("drop database if exists shop with (force)")
    roles = "select string_agg(oid::regrole::text, ', ') from pg_roles"
    ((names,),) = outside.sql(f"{roles} where rolname !~ '^pg_' and not rolsuper")
    outside.sql("drop role if exists intern, guest", f"drop role if exists {names}")


def test_no_grant_leads_past_row_level_security(server: Server) -> None:
    server.grant()
    server.ask(
        "shop",
        """
        create table notes (who name, year int) partition by list (year);
        create table notes_1 partition of notes for values in (1) partition by list (who);
        create table notes_1_all partition of notes_1 default;
        insert into notes values ('tenant', 1), ('other', 1);
        alter table notes enable row level security;
        create policy own on notes using (who = current_user);
        create table parent (); create table secret () inherits (parent);
        create table child () inherits (secret); create table sibling () inherits (parent);
        alter table secret enable row level security;
        create view as_owner as table notes; create view nested as table as_owner;
        create view as_caller with (security_invoker = on) as table notes;
        create view around_caller as table as_caller;
        create materialized view stored as table as_caller;
        """,
    )
    closed = ["as_owner", "child", "nested", "notes_1", "notes_1_all", "parent", "stored"]
    assert server.contents()["exposed"] == [f"public.{name}" for name in closed]
    server.grant()
    assert server.contents()["exposed"] == []
    server.ask("shop", "create schema later; create table plain (id serial)")
    server.ask("shop", "create table later.notes_2 partition of notes for values in (2)")
    server.refuses("tenant", "table later.notes_2")
    server.grant()
    server.refuses("tenant", *(f"table {name}" for name in (*closed, "later.notes_2")))
    for name in ("notes", "as_caller", "around_caller"):
        assert server.ask("tenant", f"select who from {name}") == ["tenant"]
    server.ask("tenant", "insert into notes values ('tenant', 2); insert into plain default values")
    server.ask("tenant", "table sibling")
    server.ask("shop", "grant select on stored to tenant")
    server.grant()
    server.ask("tenant", "table stored")


def test_the_owner_loads_its_own_dump(server: Server) -> None:
    server.ask("postgres", "grant shop to lead; alter role lead set role = shop")
    server.grant()
    server.ask(
        "postgres",
        'alter default privileges grant select on tables to "pgstead:shop:write"',
    )
    server.grant()
    server.ask("lead", "create table orders (id serial); create schema billing")
    ((programs,),) = server.outside.sql("select setting from pg_config where name = 'BINDIR'")
    dump = subprocess.check_output([f"{programs}/pg_dump", "-Fc", server.dsn("shop")])
    load = ["--clean", "--if-exists", "--single-transaction", "-d", server.dsn("shop")]
    subprocess.run([f"{programs}/pg_restore", *load], input=dump, check=True)
    server.ask("tenant", "insert into orders default values")
    server.ask("postgres", "create extension pg_trgm")
    without_extensions = [f"{programs}/pg_dump", "-Fc", "--extension=plpgsql", server.dsn("shop")]
    dump = subprocess.check_output(without_extensions)
    server.ask("shop", "delete from orders")
    subprocess.run([f"{programs}/pg_restore", *load], input=dump, check=True)
    assert server.ask("tenant", "table orders") == [1]
    server.ask("postgres", "create table first ()")
    server.grant()
    server.ask("postgres", "create table second ()")
    server.ask("tenant", "table first; table second")


def test_a_membership_ends_whoever_granted_it(server: Server) -> None:
    def members_after(role: Role) -> list[str]:
        with server.client() as client:
            content.converge(client, PostgresAccess((role,), ()))
        members = "select distinct member::regrole::text from pg_auth_members"
        return server.ask("postgres", f"{members} where roleid = 'shop'::regrole order by 1")

    server.ask("postgres", "grant shop to lead with admin option; grant shop to tenant")
    server.ask("lead", "grant shop to intern with admin option; grant shop to tenant")
    server.ask("intern", "grant shop to guest; grant shop to tenant")
    assert members_after(Role("tenant", "word", member_of=())) == ["guest", "intern", "lead"]
    assert members_after(Role("intern", "word", member_of=())) == ["guest", "lead"]
    server.ask("lead", "grant shop to intern")
    assert members_after(Role("lead", "", drop=True)) == ["guest", "intern"]
    server.ask("guest", "create table inherited ()")
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        server.ask("guest", "grant shop to tenant")


def test_inherit_holds_for_memberships_that_a_role_has_already(server: Server) -> None:
    def converge(*, inherit: bool, bypassrls: bool) -> None:
        access = PostgresAccess((Role("tenant", "word", inherit=inherit, bypassrls=bypassrls),))
        with server.client() as client:
            content.converge(client, access)
            seen = dict(content.seen(client, access, str, lambda _: ()))
        assert (seen["inherit:tenant"], seen["bypassrls:tenant"]) == (inherit, bypassrls)

    server.ask("shop", "create table notes as select 1; alter table notes force row level security")
    server.ask("shop", "alter table notes enable row level security")
    server.ask("postgres", "grant shop to lead with admin option; grant shop to tenant")
    server.ask("lead", "grant shop to tenant")
    converge(inherit=False, bypassrls=True)
    server.refuses("tenant", "table notes")
    converge(inherit=True, bypassrls=True)
    assert server.ask("tenant", "table notes") == [1]
    converge(inherit=True, bypassrls=False)
    assert server.ask("tenant", "table notes") == []
    if server.ask("postgres", "select current_setting('server_version_num')::int >= 160000")[0]:
        server.ask("postgres", "grant guest to tenant with admin true, inherit false, set false")
        converge(inherit=True, bypassrls=False)
        assert server.ask("tenant", "select pg_has_role('guest', 'usage')") == [False]
        converge(inherit=False, bypassrls=False)
        server.ask("postgres", "grant shop to tenant with inherit true")
        access = PostgresAccess((Role("tenant", "word", inherit=False),))
        with server.client() as client:
            seen = dict(content.seen(client, access, str, lambda _: ()))
        assert seen["inherit:tenant"] == "false, except for shop"
        converge(inherit=False, bypassrls=False)
        server.refuses("tenant", "table notes")


def test_privileges_of_another_grantor_are_revoked(server: Server) -> None:
    reading = replace(SHOP, grants=(Grant("tenant", "read"),))
    server.grant(reading)
    server.ask(
        "postgres",
        """
        set role shop; create table orders (); grant all on orders to lead with grant option;
        grant connect on database shop to lead with grant option;
        grant create on schema public to lead with grant option;
        reset role; grant "pgstead:shop:read" to lead with admin option;
        set role lead; grant delete on orders to "pgstead:shop:read";
        grant connect on database shop to public, "pgstead:shop:read";
        grant create on schema public to public; grant "pgstead:shop:read" to guest;
        """,
    )
    server.ask("guest", "delete from orders; create table own (); drop table own")
    server.grant(reading)
    server.refuses("guest", "select 1")
    server.refuses("tenant", "delete from orders", "create table own ()")
    server.ask("lead", 'grant select on orders to "pgstead:shop:read"')
    server.grant(replace(SHOP, grants=None))
    assert server.ask("postgres", "select rolname from pg_roles where rolname ~ '^pgstead:'") == []


def test_grants_end_at_a_table_that_stays_locked(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(privileges, "BUSY_SECONDS", 0.5)
    server.ask("shop", "create table busy ()")
    with psycopg.connect(server.dsn("shop")) as migration:
        migration.execute("lock table busy")
        with pytest.raises(NotReady, match=r"privileges of public\.busy: .*lock timeout"):
            server.grant()


@pytest.fixture
def counted(server: Server, monkeypatch: pytest.MonkeyPatch) -> Iterator[Counted]:
    yield Counted(server.outside, monkeypatch)
    for (name,) in server.outside.sql("select datname from pg_database where datname ~ '^t[0-9]'"):
        server.outside.sql(f"drop database {name} with (force)")


def tenants(counted: Counted, count: int, *more: Role) -> PostgresAccess:
    names = [f"t{number}" for number in range(count)]
    reader = (Grant("guest", "read"),)
    databases = (Database(name, name, extensions=("plpgsql",), grants=reader) for name in names)
    return counted.access((*(Role(name, "word") for name in names), *more), databases)


def test_the_work_grows_no_faster_than_the_databases(counted: Counted) -> None:
    plans: dict[int, Cost] = {}
    for count in (0, 2, 8):
        counted.up(tenants(counted, count))
        plans[count] = counted.plan(tenants(counted, count))
    assert_linear(plans)


def test_a_change_visits_only_the_databases_that_it_affects(counted: Counted) -> None:
    def visited(*more: Role) -> set[str]:
        return counted.up(tenants(counted, 2, *more)).databases

    counted.up(tenants(counted, 1))
    assert visited() == {"t1"}
    assert visited(Role("stranger", "word")) == set()
    for groups in (("t0",), ()):
        assert visited(Role("migrator", "word", member_of=groups)) == {"t0"}
        future = "select count(*) > 0 from pg_default_acl where defaclrole = 'migrator'::regrole"
        assert counted.outside.sql(future, database="t0") == [(bool(groups),)]
    counted.outside.sql("grant t1 to migrator")
    assert visited() == {"t1"}
    assert visited(Role("migrator", "", drop=True)) == {"t1"}


def test_the_work_grows_no_faster_than_the_schemas(server: Server, counted: Counted) -> None:
    ups: dict[int, Cost] = {}
    plans: dict[int, Cost] = {}
    closed = counted.access((), [replace(SHOP, grants=())])
    for count in (0, 4, 20):
        counted.up(closed)
        names = [f"s{count}_{number}" for number in range(count)]
        for name in names:
            schema = f"create schema authorization {name} create table one (id serial)"
            server.ask("postgres", f"create role {name}; {schema}")
        readers = tuple(Grant("guest", "read", name) for name in ("public", *names))
        access = counted.access((), [replace(SHOP, grants=readers)])
        ups[count], plans[count] = counted.up(access), counted.plan(access)
        for name in names:
            server.ask("postgres", f"drop owned by {name} cascade")
    assert_linear(plans)
    assert_linear(ups)


def test_default_privileges_are_for_those_who_create_in_the_schema(server: Server) -> None:
    def dumped() -> str:
        ((programs,),) = server.outside.sql("select setting from pg_config where name = 'BINDIR'")
        words = [f"{programs}/pg_dump", "-n", "lead", server.dsn("lead")]
        return subprocess.check_output(words, text=True)

    server.ask("postgres", "create schema authorization lead; create schema authorization intern")
    server.ask("postgres", "grant create on schema public to public")  # as before PostgreSQL 15
    owners = (Grant("lead", "read", "lead"), Grant("intern", "read", "intern"))
    readers = (Grant("guest", "read", "lead"), Grant("guest", "read", "public"))
    shop = replace(SHOP, grants=(*owners, *readers))
    server.grant(shop)
    assert "intern" not in dumped()
    future = "alter default privileges for role intern in schema lead grant select on tables to"
    server.ask("postgres", f'{future} "pgstead:shop:read:lead"')  # as earlier releases did
    server.ask("postgres", f"{future} tenant")
    server.grant(shop)
    (kept,) = re.findall("FOR ROLE intern .*", dumped())
    assert kept.endswith(" TO tenant;")
    for grantee, table in (("intern", "lead.one"), ("public", "lead.two")):
        server.ask("lead", f"grant usage, create on schema lead to {grantee}")
        server.grant(shop)
        server.ask("intern" if grantee == "intern" else "shop", f"create table {table} ()")
        server.ask("guest", f"table {table}")
    server.ask("shop", "create table public.three ()")
    server.ask("guest", "table public.three")


def test_copies_of_the_poolers_function_are_found_without_a_login(server: Server) -> None:
    server.outside.sql("create role pgbouncer")
    with server.client("shop") as client:
        assert auth.databases(client) == []
        auth.make_ready(client)
        assert auth.databases(client) == ["shop"]
        auth.remove_copy(client)
        assert auth.databases(client) == []
    server.outside.sql("drop owned by pgbouncer")


def test_a_sequence_ends_with_the_narrowest_column_of_its_values(server: Server) -> None:
    server.ask(
        "shop",
        """
        create sequence shared; create table a (id int default nextval('shared'));
        create sequence cast_down; create table b (id int default nextval('cast_down')::int);
        create table c (id bigserial primary key); create domain number as int;
        create table d (id bigint primary key references c); create table e (d number references d);
        create sequence late start 3000000000; create table f (id int default nextval('late'));
        create sequence cut; create table g (id int default nextval('cut') % 100);
        create table wide (id bigserial primary key, n int, m int generated always as (n) stored);
        create table h (n int, wide bigint references wide); create table own (id serial);
        select setval(oid, 2100000000) from pg_class where relkind = 'S';
        """,
    )
    with psycopg.connect(server.dsn("shop")) as migration:
        migration.execute("lock table a, e")
        sequences = server.contents()["sequences"]
    assert {round(sequence["share"], 2) for sequence in sequences} == {0.98}
    columns = ("a.id", "b.id", "e.d", "f.id", "own.id")
    assert sorted(sequence["column"] for sequence in sequences) == [f"public.{c}" for c in columns]


def test_a_database_whose_locale_is_gone_is_found(server: Server) -> None:
    server.outside.sql("update pg_database set datctype = 'xx_XX.UTF-8' where datname = 'shop'")
    assert server.contents("unusable").startswith("database locale is incompatible")


def test_an_extension_whose_files_are_gone_is_found(server: Server) -> None:
    rename = "update pg_extension set extname = 'gone' where extname = 'hstore'"
    server.outside.sql("create extension hstore; create extension ltree", rename, database="shop")
    assert server.contents()["uninstalled"] == ["gone"]


def test_a_database_whose_folder_is_gone_is_found(server: Server) -> None:
    query = "select current_setting('data_directory') || '/base/' || oid from pg_database"
    folder = Path(server.outside.sql("checkpoint", f"{query} where datname = 'shop'")[0][0])
    away = folder.rename(folder.parent.parent / "away")
    try:
        assert server.contents("unusable").startswith('database "shop" does not exist')
    finally:
        away.rename(folder)


@pytest.fixture
def short_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logins, "STATEMENT_SECONDS", 1)
    monkeypatch.setattr(bounded, "LOOK_SECONDS", 0.1)


@pytest.mark.usefixtures("short_limits")
def test_a_statement_that_works_outlasts_all_limits(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    work = "do $$ begin while clock_timestamp() < now() + '3 s' loop end loop; end $$"
    with server.client() as client:
        with client.patiently("the work"), monkeypatch.context() as patch:
            patch.setattr(bounded, "SILENT_SECONDS", 2.0)
            client.rows(work)
            (shown,) = (shown for shown in under_way() if shown.what == "the work")
            assert shown.reason
        assert client.rows("show statement_timeout") == [("1s",)]


@pytest.mark.usefixtures("short_limits")
def test_a_lock_ends_the_wait_and_the_database_stays(server: Server) -> None:
    with psycopg.connect(server.dsn("shop")) as application, server.client() as client:
        application.execute("comment on database shop is 'locked'")
        with pytest.raises(ClientError, match="lock timeout"):
            client.drop_database("shop")
    server.ask("shop", "select 1")


@pytest.mark.usefixtures("short_limits")
@pytest.mark.parametrize("ending", [ClientError, Interrupted])
def test_a_drop_that_pgstead_gives_up_is_completed(
    server: Server, monkeypatch: pytest.MonkeyPatch, ending: type[Exception]
) -> None:
    checkpointer = server.checkpointer()
    with ExitStack() as stack:
        client = stack.enter_context(server.client())
        pool = stack.enter_context(ThreadPoolExecutor(1))
        checkpointer.suspend()
        stack.callback(checkpointer.resume)
        stack.callback(waiting.interruption.clear)
        dropping = pool.submit(client.drop_database, "shop")
        wait(
            lambda: any(shown.reason == "a checkpoint is stuck" for shown in under_way()),
            deadline=60,
            what="the drop to hang",
        )
        if ending is Interrupted:
            waiting.interruption.set()
        else:
            monkeypatch.setattr(bounded, "SILENT_SECONDS", 1.5)
        assert isinstance(dropping.exception(120), ending)
        monkeypatch.undo()
    gone = "select count(*) = 0 from pg_database where datname = 'shop'"
    wait(lambda: server.outside.sql(gone)[0][0], deadline=60, what="the end of the drop")


def test_doctor_sees_the_shared_memory(server: Server) -> None:
    said = subprocess.run(agent.command("hosts/kernel.sh"), capture_output=True, check=False).stdout
    (line,) = re.findall("^shared_memory=.*", said.decode(), re.MULTILINE)
    sizes = [int(end, 16) - int(start, 16) for start, end in re.findall(r"(\w+)-(\w+)", line)]
    (megabytes,) = server.ask("postgres", "show shared_memory_size")
    assert megabytes in [f"{-(-size // 2**20)}MB" for size in sizes]


def test_the_locks_of_a_dump_are_counted(server: Server) -> None:
    before = server.contents()["dump_locks"]
    server.outside.sql("create table counted (id serial primary key, note text)", database="shop")
    assert server.contents()["dump_locks"] == before + 2


def login_of(server: Server, role: str, password: str, database: str = "postgres") -> str:
    place = {"host": HOST, "port": server.outside.port, "dbname": database}
    return make_conninfo("", user=role, password=password, **place)


def refused_login(server: Server, *login: str) -> None:
    with pytest.raises(psycopg.OperationalError):
        psycopg.connect(login_of(server, *login))


def rounds_of_agent(server: Server) -> Callable[[float], None]:
    """Each call reads the log's new lines, as if that was so many seconds ago."""
    folder = server.outside.folder
    logins = RefusedLogins(str(folder / "data"), str(folder), file=str(folder / "log"))

    def round_of_agent(seconds_ago: float) -> None:
        with service_account(None).acting():
            logins.update(time.time() - seconds_ago)

    return round_of_agent


def test_each_way_to_be_locked_out_is_named_until_it_is_mended(server: Server) -> None:
    outside, round_of_agent = server.outside, rounds_of_agent(server)
    roles = {
        "barred": "password 'right' connection limit 0",
        "single": "password 'right' connection limit 1",
        "lapsed": "password 'right' valid until '2020-01-01'",
        "hashed": f"password 'md5{'0' * 32}'",
        "keyless": "",
    }
    outside.sql(
        *(f"create role {name} login {options}" for name, options in roles.items()),
        "create database barred connection limit 0",
        "alter role guest password 'right'; revoke connect on database shop from public",
    )
    with psycopg.connect(login_of(server, "single", "right")):
        for seconds_ago in (70, 0):
            for _ in range(5):
                for role in roles:
                    refused_login(server, role, "right")
                for database in ("barred", "renamed", "shop"):
                    refused_login(server, "guest", "right", database)
                refused_login(server, "stranger", "wrong", "guessed")
            round_of_agent(seconds_ago)
    with psycopg.connect(server.dsn("shop")):  # another role is still let in
        seen = server.findings("logins")
    assert {each.key: each.text.split(", since ")[1] for each in seen} == {
        "logins of role barred": "it has CONNECTION LIMIT 0",
        "logins of role hashed": "the password is wrong, or is stored as MD5 and must be set again",
        "logins of role keyless": "it has no password",
        "logins to database barred": "it has CONNECTION LIMIT 0",
        "logins to database renamed": "it does not exist",
        "logins to database shop": "the role lacks CONNECT",
    }
    assert {each.severity for each in seen} == {PROBLEM}
    (expired,) = server.findings(PASSWORD)
    assert "the password of role lapsed has expired" in expired
    outside.sql("alter database barred rename to renamed", "alter role barred connection limit 5")
    outside.sql("alter role lapsed valid until 'infinity'")
    assert not server.findings(PASSWORD)
    assert not re.search("renamed|barred|lapsed", " ".join(server.findings("logins")))
    outside.sql("drop database renamed", f"drop role {', '.join(roles)}")
    (outside.folder / REFUSALS_FILE).unlink()


def test_guessed_passwords_do_not_hide_that_the_role_is_locked_out(server: Server) -> None:
    outside, round_of_agent = server.outside, rounds_of_agent(server)
    outside.sql("create role guessed login password 'right'")
    with psycopg.connect(login_of(server, "guessed", "right")):
        outside.sql("alter role guessed nologin")
        for seconds_ago in (70, 0):
            for password in ("right", "wrong", "wrong") * 5:
                refused_login(server, "guessed", password)
            round_of_agent(seconds_ago)
        (seen,) = server.findings("logins")
    assert (seen.severity, seen.text.split(", since ")[1]) == (PROBLEM, "it has NOLOGIN")
    outside.sql("drop role guessed")
    (outside.folder / REFUSALS_FILE).unlink()


def test_an_old_session_does_not_hide_that_the_password_was_changed(server: Server) -> None:
    outside, round_of_agent = server.outside, rounds_of_agent(server)
    outside.sql("create role rotated login password 'right'")

    def severity_after(password: str, *rounds: float) -> object:
        for seconds_ago in rounds:
            for _ in range(5):
                refused_login(server, "rotated", password)
            round_of_agent(seconds_ago)
        (seen,) = server.findings("logins")
        return seen.severity

    with psycopg.connect(login_of(server, "rotated", "right")):
        assert severity_after("stale", 70, 0) is NOTICE
        outside.sql("alter role rotated password 'new'")
        assert severity_after("right", -80, -160, -240, -320) is PROBLEM
    outside.sql("drop role rotated")
    (outside.folder / REFUSALS_FILE).unlink()


def test_logins_that_fail_in_other_words_are_counted_together(server: Server) -> None:
    outside, round_of_agent = server.outside, rounds_of_agent(server)
    outside.sql(
        "alter role guest password 'right'; alter role tenant password 'right'",
        "alter role guest set session_preload_libraries = 'gone'",
    )
    outside.sql(
        "create function closed() returns event_trigger language plpgsql as $$begin"
        " if session_user = 'tenant' then raise 'this database takes no connection'; end if; end$$",
        database="shop",
    )
    if has_trigger := outside.sql("show server_version_num")[0][0] >= "17":
        outside.sql(
            "create event trigger closed on login execute function closed()", database="shop"
        )
    of_another_server = 'connection to server failed: FATAL:  database "remote" does not exist'
    for seconds_ago in (10, -60):
        for _ in range(5):
            refused_login(server, "guest", "right")
            refused_login(server, "tenant" if has_trigger else "guest", "right", "shop")
            refused_login(server, "stranger", "wrong")
            outside.sql(f"do $$begin raise log '{of_another_server}'; end$$")
            with socket.create_connection((HOST, outside.port)) as scanner:
                scanner.sendall(b"\0\0\0\x08\0\xff\0\0")
                assert b"unsupported frontend protocol" in scanner.recv(1000)
            with psycopg.connect(login_of(server, "tenant", "right")) as ended:
                outside.sql(f"select pg_terminate_backend({ended.info.backend_pid}, 20000)")
                ended.close()
        round_of_agent(seconds_ago)
    (failed,) = server.findings("logins")
    assert failed.severity is PROBLEM
    assert "20 sessions failed in 1 minute" in failed
    (outside.folder / REFUSALS_FILE).unlink()


def test_statements_that_fail_on_a_spoiled_connection_are_reported(server: Server) -> None:
    outside, round_of_agent = server.outside, rounds_of_agent(server)
    outside.sql("alter system set log_line_prefix = '%m [%p] %q%u@%d '")
    outside.control("reload")
    outside.sql(
        "create role writer login password 'right'; create role viewer login password 'right'",
        "alter role viewer set default_transaction_read_only = on",
    )
    with (
        psycopg.connect(login_of(server, "writer", "right"), autocommit=True) as writer,
        psycopg.connect(login_of(server, "viewer", "right"), autocommit=True) as viewer,
    ):
        writer.execute("create temp table cart (id int); prepare items as table cart")
        writer.execute("alter table cart add note text; set default_transaction_read_only = on")
        for seconds_ago in (70, 0):
            for _ in range(5):
                for client in (writer, viewer):
                    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                        client.execute("create table refused ()")
                with pytest.raises(psycopg.errors.FeatureNotSupported):
                    writer.execute("execute items")
                with pytest.raises(psycopg.errors.InvalidSqlStatementName):
                    writer.execute("execute of_another_client")
                with pytest.raises(psycopg.errors.DivisionByZero):
                    writer.execute("select 1 / 0")
            round_of_agent(seconds_ago)
    assert not server.findings("statements")
    outside.sql("create role pgbouncer")
    assert {each.text: each.severity for each in server.findings("statements")} == {
        "db: 10 writes of writer@postgres failed in 1 minute, since their transactions were"
        " read-only": PROBLEM,
        "db: 20 prepared statements of writer@postgres failed in 1 minute, since they were"
        " outdated or mixed up": PROBLEM,
    }
    assert not server.findings("logins")
    signal = outside.folder / "data/standby.signal"
    signal.touch()
    round_of_agent(0)
    signal.unlink()
    keys = [each.key for each in server.findings("statements")]
    assert keys == ["prepared statements of writer@postgres"]
    round_of_agent(-101)
    assert not server.findings("statements")
    outside.sql("drop role pgbouncer, writer, viewer", "alter system reset log_line_prefix")
    outside.control("reload")
    (outside.folder / REFUSALS_FILE).unlink()


def test_logins_that_keep_being_refused_are_found_in_the_log(server: Server) -> None:
    outside, folder = server.outside, server.outside.folder
    outside.sql(
        "alter role lead nologin; alter role lead password 'right'",
        "alter role tenant password 'right'; alter role guest password 'right'",
        "revoke connect on database shop from public",
        'create role pgbouncer login; create role "o\'$$@x" login; create role far login',
        "create role closed; create role raised login superuser",
    )
    with server.client() as client:
        auth.make_ready(client)
    outside.sql("revoke usage on schema pgbouncer from pgbouncer")
    rules = (folder / "pg_hba.conf").read_text()
    (folder / "pg_hba.conf").write_text(f"host all intern all reject\n{rules}")
    outside.control("reload")
    refused, round_of_agent = partial(refused_login, server), rounds_of_agent(server)
    by_pooler = [
        f"2027-01-05 17:00:00.123 UTC [7] WARNING C-0x55d1: shop/{who} pooler error: {why}\n"
        for who, why in (
            ("o'$$@x@10.0.0.7:5001", "SASL authentication failed"),
            ("closed@10.0.0.7:5001", "SASL authentication failed"),
            ("raised@10.0.0.7:5001", "SASL authentication failed"),
            ("far@[2001:db8::7]:5001", "login rejected"),
            ("a-password-as-the-name@10.0.0.7:5001", "SASL authentication failed"),
            ("shop@10.0.0.7:5001", "SSL required"),
        )
    ]
    for seconds_ago in (70, 0):
        outside.sql("set role pgbouncer", *logging_statements(by_pooler * 5))
        assert not server.findings("logins"), "they have not lasted"
        refused("shop", "mistyped")
        for _ in range(5):
            for role in ("tenant", "admin", "intern", "a-password-as-the-name"):
                refused(role, "wrong")
            refused("lead", "right")
            refused("guest", "right", "shop")
            with pytest.raises(psycopg.Error, match="permission denied"):
                outside.sql("set role pgbouncer", DIGEST_OF_LOGINS)
        round_of_agent(seconds_ago)
    (folder / "pg_hba.conf").write_text(rules)
    outside.control("reload")
    outside.sql("drop owned by pgbouncer", "drop schema pgbouncer cascade")
    seen = {finding.key: finding for finding in server.findings("logins")}
    assert {key: finding.severity for key, finding in seen.items()} == {
        "logins of role tenant": PROBLEM,
        "logins of role lead": PROBLEM,
        "logins of role intern": PROBLEM,
        "logins to database shop": PROBLEM,
        'logins of role "o\'$$@x"': PROBLEM,
        "logins of role far": PROBLEM,
        "logins of role closed": PROBLEM,
        "logins of role raised": PROBLEM,
        "pooler logins": PROBLEM,
        "logins of role admin": NOTICE,
    }
    assert "since pg_hba.conf does not allow them" in seen["logins of role intern"]
    assert "since it has NOLOGIN" in seen["logins of role closed"]
    assert "since the pooler takes no role with SUPERUSER" in seen["logins of role raised"]
    assert "10 logins of role far were refused" in seen["logins of role far"]
    outside.sql("alter role pgbouncer password 'right'")
    login = login_of(server, "pgbouncer", "right")
    with psycopg.connect(login, application_name="pgbouncer-logins") as follower:
        assert "pooler logins" in {finding.key for finding in server.findings("logins")}
        follower.execute("select pg_sleep(3)")
        follower.execute("select")
        assert "pooler logins" not in {finding.key for finding in server.findings("logins")}
    round_of_agent(-200)
    assert not server.findings("logins")
    outside.sql('drop role "o\'$$@x", far')


def test_a_tablespace_and_wal_without_their_disks_are_found(server: Server) -> None:
    outside = server.outside
    disk, away, wal = (outside.folder / name for name in ("fast", "away", "data/pg_wal"))
    with service_account(None).acting():
        disk.mkdir()
    outside.sql(f"create tablespace fast location '{disk}'")
    assert not server.findings("folders")
    disk.rename(away)
    (gone,) = server.findings("folders")
    disk.mkdir()
    (empty,) = server.findings("folders")
    disk.chmod(0)
    (closed,) = server.findings("folders")
    disk.rmdir()
    away.rename(disk)
    assert gone == empty
    assert f"tablespace fast has lost its files in {disk}" in empty
    assert "Permission denied" in closed
    outside.sql("drop tablespace fast", "checkpoint")
    wal.rename(away)
    try:
        wal.mkdir()
        assert [finding.key for finding in server.findings("folders")] == ["folder of the WAL"]
    finally:
        away.replace(wal)
    assert not server.findings("folders")
