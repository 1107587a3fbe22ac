"""A client of the connection pooler gets what a direct one gets, or is refused at once."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.agent.common.sql import quote_ident
from support import debian
from support.members import eventually, poolers
from support.stack import Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.skipif(shutil.which("pgbouncer", path="/usr/sbin") is None, reason="no pgbouncer"),
    pytest.mark.timeout(300),
]

SERVER = {"source": "postgres-server", "name": "db", "ca": "own", "key_length": None}
SHOP = {"roles": {"shop": {}}, "databases": {"shop": {}}}
PATIENCE = 20
"""Seconds; a client that the pooler lets hang waits for 60 or more."""

Connection = psycopg.Connection[tuple[Any, ...]]


class Pooled:
    """A standalone server with a pooler."""

    def __init__(self, stack: Stack, program: Path | None, pooler: dict[str, str]) -> None:
        self.stack, self.program, self.pooler = stack, program, pooler
        self.write()
        stack.up()
        self.uri, self.direct = stack.dsn("--pooled"), stack.dsn("--admin")

    def write(self, **more: Any) -> None:
        binaries = {"pgbouncer": str(self.program)} if self.program else {}
        self.stack.write(
            platform={"kind": "local", "binaries": binaries},
            certificate_authorities={"own": {}},
            modules={"db": {**SERVER, **SHOP, "pooler": self.pooler, **more}},
        )

    def connect(self, **options: Any) -> Connection:
        return psycopg.connect(self.uri, autocommit=True, connect_timeout=PATIENCE, **options)

    def ask(self, statement: str = "select current_user", **options: Any) -> Any:
        with self.connect(**options) as client:
            return client.execute(statement.encode()).fetchall()[0][0]

    def admin(self, *statements: str, dbname: str = "postgres") -> list[Any]:
        with psycopg.connect(self.direct, autocommit=True, dbname=dbname) as server:
            cursor = [server.execute(one.encode()) for one in statements][-1]
            return [row[0] for row in cursor] if cursor.description else []

    def enters(self, user: str, password: str) -> bool:
        with suppress(psycopg.OperationalError):
            return bool(self.ask(user=user, password=password) == user)
        return False

    def refusal(self, **options: str) -> str:
        """What psql says when it is refused; fails if it is served, or has to wait."""
        target = psycopg.conninfo.make_conninfo(self.uri, **options)
        words = ["psql", "-Xwc", "select 1", target]
        done = subprocess.run(words, capture_output=True, text=True, timeout=PATIENCE, check=False)
        assert done.returncode != 0
        return done.stderr

    def log(self) -> str:
        return self.stack.run("logs", str(self.stack.file), "db", "-n", "100000").stdout


@pytest.fixture(
    scope="module",
    params=[
        "installed",
        pytest.param("trixie", marks=pytest.mark.exhaustive),
        pytest.param("trixie-session", marks=pytest.mark.exhaustive),
    ],
)
def pooled(request: pytest.FixtureRequest, folder: Path) -> Iterator[Pooled]:
    suite, _, mode = request.param.partition("-")
    here = folder / request.param
    here.mkdir()
    folder.chmod(0o755)  # the servers' user runs a program in it
    program = None if suite == "installed" else debian.pgbouncer(suite, here)
    with stack_in(here, "t-pooled") as made:
        yield Pooled(made, program, {"mode": mode} if mode else {})


def test_a_failed_login_to_the_console_disturbs_nobody(pooled: Pooled) -> None:
    with pooled.connect() as client:
        client.execute("select 1")
        pooled.refusal(dbname="pgbouncer", user="nobody", password="wrong")
        assert client.execute("select 1").fetchone() == (1,)


@pytest.mark.parametrize(
    "option", ["search_path=tenant", "default_transaction_read_only=on", "statement_timeout=5s"]
)
def test_an_option_that_cannot_be_applied_is_refused(pooled: Pooled, option: str) -> None:
    assert "unsupported startup parameter" in pooled.refusal(options=f"-c {option}")


def test_what_drivers_send_is_applied(pooled: Pooled, monkeypatch: pytest.MonkeyPatch) -> None:
    assert pooled.ask("show application_name", application_name="till") == "till"
    monkeypatch.setenv("PGTZ", "Asia/Tokyo")
    assert pooled.ask("show timezone") == "Asia/Tokyo"
    with pooled.connect() as one, pooled.connect() as other:
        for client in (one, other) * 10:  # psycopg prepares a statement after five times
            assert client.execute("select %s::int", [1]).fetchone() == (1,)


def test_a_mistyped_database_is_refused_once(pooled: Pooled) -> None:
    assert 'database "shpo" does not exist' in pooled.refusal(dbname="shpo")
    assert pooled.ask() == "shop"
    assert 1 <= pooled.log().count('FATAL:  database "shpo"') <= 2


def test_databases_made_by_hand_are_served_copied_and_dropped(pooled: Pooled) -> None:
    pooled.admin(
        "create database bare owner shop template template0",
        "revoke connect on database bare from public",
        "create database closed",
        "revoke connect on database closed from public",
    )
    assert "permission denied" in pooled.refusal(dbname="closed")
    assert pooled.ask(dbname="bare") == "shop"
    pooled.admin("create database copied owner shop template bare")
    assert pooled.ask(dbname="copied") == "shop"
    pooled.admin("drop database copied")
    pooled.refusal(dbname="copied")


def test_roles_made_changed_and_dropped_by_hand(pooled: Pooled) -> None:
    name, quoted = 'Bü"ro x', '"Bü""ro x"'
    pooled.admin(f"create role {quoted} login password 'first'")
    eventually(lambda: pooled.enters(name, "first"), 30)
    pooled.admin(f"alter role {quoted} password 'second'")
    eventually(lambda: pooled.enters(name, "second"), 30)
    assert not pooled.enters(name, "first")
    pooled.admin(f"alter role {quoted} valid until '2020-01-01'")
    eventually(lambda: not pooled.enters(name, "second"), 30)
    for file in pooled.stack.machine("db").rglob("logins.????????*"):
        assert '"Bü""ro x" "md5' in file.read_text(), "without a line, its password is empty"
        assert file.stat().st_mode & 0o077 == 0
    pooled.admin(f"drop role {quoted}")


def test_the_server_s_log_names_each_role_that_is_shut_out(pooled: Pooled) -> None:
    changes = {
        "expired": ("valid until '2020-01-01'", "expired"),
        "closed": ("nologin", "nologin"),
        "raised": ("superuser", "privileged"),
        "replicating": ("replication", "privileged"),
    }
    pooled.admin(*(f"create role {role} login password 'right'" for role in changes))
    eventually(lambda: all(pooled.enters(role, "right") for role in changes), 30)
    with pooled.connect(user="expired", password="right") as earlier:
        pooled.admin(*(f"alter role {role} {change}" for role, (change, _) in changes.items()))
        eventually(lambda: not any(pooled.enters(role, "right") for role in changes), 30)
        assert not pooled.enters("a-password-as-the-name", "right")
        log = pooled.stack.machine("db") / "log/postgres.log"
        lines = [f'for {cause}, of role "{role}"' for role, (_, cause) in changes.items()]
        eventually(lambda: all(line in log.read_text() for line in lines), 60)
        assert "a-password-as-the-name" not in log.read_text()
        pooled.admin("alter role expired valid until 'infinity'")
        if pooled.program and not pooled.pooler:  # its next transaction needs a new connection
            sessions = "select 1 from pg_stat_activity where usename = 'expired'"
            eventually(lambda: not pooled.admin(sessions), 30)
        assert earlier.execute("select 1").fetchone() == (1,)
    eventually(lambda: pooled.enters("expired", "right"), 30)
    pooled.admin(f"drop role {', '.join(changes)}")


def test_a_role_of_the_file_logs_in_as_soon_as_up_has_ended(pooled: Pooled) -> None:
    pooled.write(roles={"shop": {}, "till": {"password": "a-long-password"}})
    pooled.stack.up()
    assert pooled.enters("till", "a-long-password")


def test_a_new_process_leaves_the_former_one_its_clients(pooled: Pooled) -> None:
    def processes() -> int:
        return len(poolers(pooled.stack, "db"))

    with pooled.connect() as client:
        with client.transaction():
            pooled.write(pooler={**pooled.pooler, "max_clients": 2500})
            pooled.stack.up()
            assert processes() == 2
            assert pooled.ask() == "shop"
        assert client.execute("select 1").fetchone() == (1,)
        assert "(1 of the clients on a former process)" in str(pooled.stack.status())
    eventually(lambda: processes() == 1, 30)
    assert "access from unix socket" not in pooled.log()
    assert pooled.ask() == "shop"


def test_more_clients_than_the_usual_pool_are_served(pooled: Pooled) -> None:
    with ExitStack() as clients:
        for _ in range(25):
            client = clients.enter_context(pooled.connect())
            client.execute("begin")
            assert client.execute("select 1").fetchone() == (1,)


def test_the_clients_of_a_locked_table_leave_room_for_another_role(pooled: Pooled) -> None:
    roles = {"shop": {}, "till": {"password": "a-long-password"}}
    pooled.write(roles=roles, tuning="auto", postgres_params="-c max_connections=40")
    pooled.stack.up()
    assert pooled.stack.plan() == {}
    shares = pooled.program and not pooled.pooler  # transaction mode
    waiting = "select count(*) from pg_stat_activity where wait_event_type = 'Lock'"
    with ExitStack() as opened:
        migration = opened.enter_context(psycopg.connect(pooled.direct, dbname="shop"))
        migration.execute("create table orders (); grant select on orders to shop")
        migration.commit()
        migration.execute("lock table orders")
        for _ in range(45):
            with suppress(psycopg.OperationalError):
                client = pooled.connect()
                opened.callback(client.close)
                client.pgconn.send_query(b"table orders")
        if shares:  # the pool leaves at least as much again as it takes
            has_settled = f"{waiting} having max(query_start) < now() - interval '6 s'"
            eventually(lambda: bool(pooled.admin(has_settled)), 60)
            assert 1 < pooled.admin(waiting)[0] <= 40 // 2
        else:
            eventually(lambda: pooled.admin(waiting) == [25], 60)
        assert pooled.enters("till", "a-long-password")
    pooled.write()
    pooled.stack.up()


def test_passwords_are_checked_while_the_server_is_full(pooled: Pooled) -> None:
    pooled.write(pooler={**pooled.pooler, "allow_from": ["127.0.0.0/8"]})
    pooled.stack.up()
    pooled.admin("create role many login password 'many'")
    checks = "from pg_stat_activity where usename = 'pgbouncer'"
    outlasts_idle_ones = f"select 1 {checks} and backend_start < now() - interval '5 s'"
    with ExitStack() as opened:
        opened.enter_context(pooled.connect()).execute("begin")
        pooled.admin(f"select pg_terminate_backend(pid, 20000) {checks}")  # as in a failover
        eventually(lambda: bool(pooled.admin(outlasts_idle_ones)), 60)
        direct = partial(psycopg.connect, pooled.direct, user="many", password="many")
        with pytest.raises(psycopg.OperationalError, match="slots are reserved"):
            [opened.enter_context(direct()) for _ in range(100)]
        kept = pooled.admin(f"select pid {checks}")
        assert "authentication failed" in pooled.refusal(password="wrong")
        assert "authentication failed" in pooled.refusal(user="nobody", password="wrong")
        if pooled.program:  # after a lost primary, 1.18 also needs a new connection for the role
            pooled.connect().close()
        assert pooled.admin(f"select pid {checks}") == kept
    pooled.admin("drop role many")


def test_many_tenants_keep_their_connections_until_their_clients_leave(pooled: Pooled) -> None:
    pooled.write(roles={"shop": {}, "till": {}}, tuning="auto")
    pooled.stack.up()
    odd, too_long_for_the_console = 'Odd "name"', "x" * 63
    names = [*(f"tenant{number}" for number in range(10)), odd, too_long_for_the_console]
    pooled.admin(*(f"create database {quote_ident(name)} owner shop" for name in names))
    old = "select now() - state_change > '4 s' from pg_stat_activity where datname = 'tenant0'"
    with ExitStack() as opened:
        clients = {name: opened.enter_context(pooled.connect(dbname=name)) for name in names}

        def is_kept() -> bool:
            clients["tenant0"].execute("select")
            eventually(lambda: False not in pooled.admin(old), 30)
            return bool(pooled.admin(old))

        def leave_and_drop(name: str) -> None:
            clients[name].execute("select")
            clients[name].close()
            pooled.admin(f"drop database {quote_ident(name)}")

        eventually(is_kept, 60)
        leave_and_drop(odd)
        assert pooled.admin(old) == [True]
        leave_and_drop(too_long_for_the_console)
    pooled.admin(*(f"drop database if exists {quote_ident(name)}" for name in names))
    pooled.write()
    pooled.stack.up()


def test_in_session_mode_a_client_above_the_server_s_limit_is_refused(pooled: Pooled) -> None:
    pooled.admin("create role few login password 'few' connection limit 1")
    eventually(lambda: pooled.enters("few", "few"), 30)
    pid = "select pg_backend_pid()"
    with pooled.connect(user="few", password="few") as first:
        first.execute(pid)
        if pooled.program and not pooled.pooler:  # transaction mode: they share the one
            assert (
                pooled.ask(pid, user="few", password="few") == first.execute(pid).fetchall()[0][0]
            )
        else:
            pooled.refusal(user="few", password="few")
        assert first.execute("select 1").fetchone() == (1,)


def test_a_client_that_stops_reading_gets_all_rows(pooled: Pooled) -> None:
    rows = 100_000
    statement = f"copy (select repeat('x', 999) from generate_series(1, {rows})) to stdout"
    words = ["psql", "-Xwc", statement, pooled.uri]
    with subprocess.Popen(words, stdout=subprocess.PIPE) as psql:
        assert psql.stdout is not None
        blocked = "select 1 from pg_stat_activity where wait_event = 'ClientWrite'"
        eventually(lambda: bool(pooled.admin(blocked)), 30)
        time.sleep(12)  # the client's own pause: longer than keepalives and idle timeouts
        assert sum(1 for _ in psql.stdout) == rows
    assert psql.returncode == 0


def test_dumps_hold_nothing_of_the_pooler_also_where_they_once_did(pooled: Pooled) -> None:
    def dump(name: str, *options: str) -> str:
        target = psycopg.conninfo.make_conninfo(pooled.direct, dbname=name)
        return subprocess.check_output(["pg_dump", *options, target], text=True)

    assert "pgbouncer" not in dump("shop", "--create")
    earlier = dump("postgres", "--schema=pgbouncer")
    pooled.admin("create database mixed")
    for name in ("shop", "template1", "mixed"):
        target = psycopg.conninfo.make_conninfo(pooled.direct, dbname=name)
        subprocess.run(["psql", "-Xqo/dev/null", target], input=earlier, text=True, check=True)
    pooled.admin("create table pgbouncer.of_a_user ()", dbname="mixed")
    assert "mixed, shop, template1" in str(pooled.stack.plan())
    pooled.stack.up()
    assert pooled.stack.plan() == {}
    assert "pgbouncer" not in dump("shop", "--create") + dump("template1")
    assert "of_a_user" in dump("mixed")
    assert pooled.ask() == "shop"


def test_a_release_is_checked_beforehand_and_brought_in_by_an_upgrade(folder: Path) -> None:
    here = folder / "upgraded"
    here.mkdir()
    folder.chmod(0o755)  # the servers' user runs a program in it
    newer = debian.pgbouncer("trixie", here)
    program, changes = newer.read_text(), here / "root/usr/share/doc/pgbouncer/changelog.Debian.gz"
    changes.rename(here / "aside")  # upstream's 1.24.1, without Debian's fixes
    with stack_in(here, "t-pooled") as stack:
        with pytest.raises(AssertionError, match=r"db: 1\.24\.1 is installed"):
            Pooled(stack, newer, {})
        newer.write_text('#!/bin/sh\nexec /usr/sbin/pgbouncer "$@"\n')
        pooled = Pooled(stack, newer, {})
        newer.write_text(program)
        (here / "aside").rename(changes)
        with pooled.connect() as client, client.transaction():
            stack.run("upgrade", "--packages", str(stack.file), "--yes")
            assert client.execute("select 1").fetchone() == (1,)
        assert pooled.ask() == "shop"
        assert "PgBouncer 1.24.1" in pooled.log()
        assert stack.plan() == {}
