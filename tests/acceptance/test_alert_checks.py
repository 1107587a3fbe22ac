"""Each check fires on real servers, and clears. Limits of time and size are lowered."""

import json
import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from pgstead.agent.alerts.checks_task import AgentChecks
from pgstead.agent.alerts.machine_checks import CHECKED
from pgstead.agent.alerts.unsent import failing_senders, mark_unsent
from pgstead.agent.daemon.main import load_agent
from pgstead.agent.health import checks, problems, queries
from pgstead.agent.health.finding import as_finding
from pgstead.agent.health.problems import Filling
from pgstead.agent.health.reports import report_of
from pgstead.alerts import service
from pgstead.clusters.groups import group
from pgstead.modules.agent.alerts import checks_settings
from pgstead.modules.agent.software import SETTINGS
from pgstead.operations.alerting import View, of_conditions
from pgstead.operations.common.results import Status
from pgstead.operations.session import Session, open_session
from pgstead.operations.status import status
from pgstead.waiting import latest
from support.stack import FEW_CHECKS, Stack, stack_in
from support.stalled_clients import SSL_REQUEST, stalled_clients, stalled_logins

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]

PARAMETERS = {"max_connections": 30, "max_prepared_transactions": 2, "wal_level": "logical"}
ROLES = {"app": {"connection_limit": 100}}
"""With a pooler, the role could otherwise not fill the server."""
SECRET = "a-secret-in-a-statement"

Connection = psycopg.Connection[Any]


@dataclass
class Cluster:
    stack: Stack
    session: Session
    leader: str
    standby: str
    open: ExitStack
    pool: ThreadPoolExecutor

    def connect(self, role: str = "app", machine: str = "", **other: Any) -> Connection:
        """Directly to a server; it is closed at the end of the test."""
        (scope,) = group(self.session.machines).patroni.values()
        member = scope.members[machine or self.leader]
        password = next(one.password for one in scope.access.roles if one.name == role)
        login = {"host": member.address, "port": member.port, "dbname": "app", **other}
        made = psycopg.connect(user=role, password=password, autocommit=True, **login)
        self.open.callback(made.close)
        return made

    @contextmanager
    def running(self, connection: Connection, statement: str) -> Iterator[None]:
        """A statement that waits, and is cancelled at the end if it still does."""
        done = self.pool.submit(connection.execute, statement.encode())
        try:
            yield
        finally:
            connection.cancel()
            done.exception(30)

    def once(self, holds: Callable[[Status], object]) -> Status:
        seen = latest(
            lambda: status(self.session),
            lambda one: bool(holds(one)),
            deadline=30,
            interval=(0.5, 0.5),
        )
        assert holds(seen), (seen.problems, seen.notices)
        assert SECRET not in str((seen.problems, seen.notices))
        return seen

    def problem(self, words: str) -> str:
        seen = self.once(lambda one: any(words in each for each in one.problems))
        return next(one for one in seen.problems if words in one)

    def notice(self, words: str) -> str:
        seen = self.once(lambda one: any(words in each for each in one.notices))
        assert seen.whole, seen.problems
        return next(one for one in seen.notices if words in one)


@pytest.fixture(scope="module")
def stack(folder: Path) -> Iterator[Stack]:
    cluster = {
        "etcd": {"members": 1},
        "postgres": {"members": 2, "parameters": PARAMETERS, "roles": ROLES},
        "load_balancer": {"members": 1, "pooler": {"mode": "session", "pool_size": 1}},
        "timings": FEW_CHECKS,
    }
    with stack_in(folder, "t-checks") as made:
        made.write(cluster)
        made.up()
        made.becomes_whole()
        yield made


@pytest.fixture
def cluster(stack: Stack, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """All must be well again after each test."""
    monkeypatch.setenv("HOME", str(stack.folder / "home"))
    monkeypatch.setattr(checks, "BLOCKED_SECONDS", 2.0)
    roles = stack.roles()
    leader, standby = sorted(roles, key=lambda one: roles[one] != "leader")
    with open_session(stack.file) as session, ThreadPoolExecutor() as pool:
        with ExitStack() as opened:
            made = Cluster(stack, session, leader, standby, opened, pool)
            yield made
        made.once(lambda one: one.whole and not one.notices)


def test_connections_are_checked_when_even_the_reserve_is_used_up(cluster: Cluster) -> None:
    for role in ("app", "postgres"):
        with suppress(psycopg.OperationalError):
            while True:
                cluster.connect(role)
        assert "of them by role app" in cluster.problem("all 24 connections are in use")
    with pytest.raises(psycopg.OperationalError, match="too many clients"):
        cluster.connect("postgres")
    assert "all 24 connections" in cluster.stack.run("status", "stack.yaml", code=1).stdout


def test_clients_that_stall_before_their_login_ends(cluster: Cluster) -> None:
    server = cluster.connect().info
    with stalled_logins((server.host, server.port), 30):
        cluster.problem("of 24 connections are held by clients that have not completed a login")
    with stalled_clients((server.host, server.port), 200, SSL_REQUEST):
        assert "too many clients" in cluster.problem("does not answer a new session")


def test_the_limits_of_a_role_and_of_a_database(cluster: Cluster) -> None:
    admin = cluster.connect("postgres", dbname="postgres")
    admin.execute("ALTER ROLE app CONNECTION LIMIT 2; ALTER DATABASE app CONNECTION LIMIT 2")
    cluster.connect(), cluster.connect()
    cluster.problem("role app uses 2 of the 2 connections")
    cluster.problem("database app uses 2 of the 2 connections")
    admin.execute("ALTER ROLE app CONNECTION LIMIT 100; ALTER DATABASE app CONNECTION LIMIT -1")


def test_the_head_of_a_queue_for_a_lock_is_named(cluster: Cluster) -> None:
    holder = cluster.connect(application_name="<!channel> `x`")
    holder.execute("CREATE TABLE queue (i int)")
    holder.execute(f"BEGIN; SELECT '{SECRET}' FROM queue")
    with cluster.running(cluster.connect(), "ALTER TABLE queue ADD j int"):
        cluster.problem("is blocked")
        with cluster.running(cluster.connect(), f"SELECT '{SECRET}' FROM queue"):
            said = cluster.problem("2 sessions are blocked")
            watched = service.watched(cluster.session.stack, Path("x"), cluster.session.machines)
            alerts = of_conditions(View(watched, cluster.session.platform), Filling())
    pid = holder.info.backend_pid
    assert f'by session {pid} (role app, database app, application "?!channel? ?x?", idle' in said
    assert f"--terminate {pid}" in said
    assert [one for one in alerts if "2 sessions are blocked" in one]


def test_an_index_is_invalid_only_once_its_build_has_failed(cluster: Cluster) -> None:
    writer = cluster.connect(application_name="pg_dump")
    writer.execute("CREATE TABLE built (i int)")
    writer.execute("BEGIN; INSERT INTO built VALUES (1)")
    with cluster.running(cluster.connect(), 'CREATE INDEX CONCURRENTLY "An Index" ON built (i)'):
        cluster.notice("is blocked")
    cluster.problem('1 invalid index, which no query uses: public."An Index"')
    writer.execute("COMMIT")
    writer.execute('DROP INDEX CONCURRENTLY "An Index"')


def test_a_locked_catalog_is_not_waited_for_but_the_logins_that_wait_are_told(
    cluster: Cluster,
) -> None:
    admin = cluster.connect("postgres")
    admin.execute("BEGIN; LOCK pg_class")
    cluster.notice("were not checked in database app")
    waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted"
    assert admin.execute(waiting).fetchone() == (0,)
    login = cluster.pool.submit(cluster.connect)
    assert f"by session {admin.info.backend_pid}" in cluster.problem("while logging in")
    admin.execute("ROLLBACK")
    login.result(30)


def test_old_transactions(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    app = cluster.connect()
    app.execute("BEGIN; CREATE TABLE prepared (i int)")
    cluster.notice("keeps a transaction open")
    monkeypatch.setattr(checks, "OLD_TRANSACTION", 2.0)
    monkeypatch.setattr(checks, "FORGOTTEN_SECONDS", 2.0)
    cluster.problem(f"--terminate {app.info.backend_pid}")
    app.execute("PREPARE TRANSACTION 'it''s'")
    cluster.problem("ROLLBACK PREPARED 'it''s' in database app")
    with cluster.running(app, "CREATE TABLE prepared (i int)"):
        cluster.problem("by a prepared transaction")
    app.execute("ROLLBACK PREPARED 'it''s'; ")
    app.execute("DROP TABLE IF EXISTS prepared")


def test_a_sequence_ends_with_its_column(cluster: Cluster) -> None:
    app = cluster.connect()
    app.execute("CREATE SCHEMA many")
    app.execute("".join(f"CREATE SEQUENCE many.s{one} AS int;" for one in range(400)).encode())
    app.execute("CREATE TABLE many.t (id int); CREATE SEQUENCE many.wide OWNED BY many.t.id")
    app.execute("CREATE SEQUENCE many.wheel MAXVALUE 9 CYCLE; SELECT setval('many.wheel', 9)")
    app.execute("SELECT setval('many.wide', 1700000000)")
    cluster.notice("many.wide (79 %)")
    app.execute("SELECT setval('many.wide', 2100000000)")
    cluster.connect().execute("BEGIN; ALTER SEQUENCE many.s1 RESTART")
    cluster.problem("many.wide (98 %)")
    app.execute("ALTER TABLE many.t ALTER id TYPE bigint")


def test_status_shows_what_the_agent_saw_where_it_had_no_time(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin = cluster.connect("postgres", dbname="postgres")
    admin.execute("CREATE DATABASE last")
    with closing(cluster.connect("postgres", dbname="last")) as last:
        last.execute("CREATE TABLE orders (id serial); SELECT setval('orders_id_seq', 2147483647)")
    with monkeypatch.context() as hurried:
        hurried.setattr(queries, "_DATABASES_SECONDS", 0.0)
        seen = latest(
            lambda: status(cluster.session),
            lambda now: bool(now.problems),
            deadline=150,
            interval=(3, 3),
        )
    assert re.search(r"orders_id_seq .* \(seen by an agent \d minutes? ago\)", seen.problems[0])
    with closing(cluster.connect("postgres", dbname="last")) as last:
        last.execute("DROP TABLE orders")
    assert status(cluster.session).whole, "it looks there first, and does not wait for the agent"
    admin.execute("DROP DATABASE last")


def test_an_agent_shows_another_through_its_server_that_it_cannot_send(cluster: Cluster) -> None:
    files = (
        cluster.session.local_platform.reach(name).read(SETTINGS)
        for name in (cluster.leader, cluster.standby)
    )
    first, second = (load_agent(json.loads(text or "")).member for text in files)
    for fails in (True, False):
        mark_unsent(first, fails=fails)
        assert failing_senders(second, {"first": first.address}) == ({"first"} if fails else set())


def test_etcds_space_is_seen_without_a_login(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as strict:
        strict.setattr(problems, "ETCD_SHARE", 0.0)
        cluster.notice("etcd-1: etcd uses")


def test_settings_passwords_and_an_invalid_database(cluster: Cluster) -> None:
    admin = cluster.connect("postgres", dbname="postgres")
    admin.execute("ALTER DATABASE app SET default_transaction_read_only = true")
    cluster.notice("writes to database app fail")
    admin.execute("ALTER DATABASE app RESET ALL")
    admin.execute("CREATE ROLE old LOGIN VALID UNTIL '-infinity'")
    admin.execute("CREATE DATABASE half OWNER old")
    admin.execute("UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'half'")
    admin.execute("ALTER ROLE app VALID UNTIL '2001-01-01'")
    admin.execute("ALTER SYSTEM SET default_transaction_read_only = on")
    admin.execute("ALTER SYSTEM SET autovacuum = off")
    admin.execute("SET default_transaction_read_only = off; SELECT pg_reload_conf()")
    for words in ("database half is invalid", "role old has expired", "writes fail, since"):
        cluster.problem(words)
    seen = cluster.once(lambda one: "autovacuum is off" in str(one.notices))
    assert len([one for one in seen.problems if "role app" in one]) == 1
    admin.execute("ALTER SYSTEM RESET ALL")
    admin.execute("SELECT pg_reload_conf(); ALTER ROLE app VALID UNTIL 'infinity'")
    admin.execute("DROP DATABASE half")


def test_temporary_files(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checks, "MUCH_TEMPORARY", 2**20)
    app = cluster.connect()
    app.execute("SET work_mem = '64kB'; BEGIN")
    app.execute("DECLARE c CURSOR FOR SELECT * FROM generate_series(1, 300000); FETCH c")
    assert f"--cancel {app.info.backend_pid}" in cluster.notice("temporary files take")


def test_a_forgotten_slot(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(problems, "UNREAD", 2**24)
    admin = cluster.connect("postgres")
    admin.execute("SELECT pg_create_logical_replication_slot('forgotten', 'pgoutput')")
    admin.execute("SELECT pg_logical_emit_message(true, 'a', repeat('a', 17000000))")
    cluster.problem("replication slot forgotten is inactive")
    admin.execute("SELECT pg_drop_replication_slot('forgotten')")


def test_a_standby_that_does_not_replay_keeps_commits_waiting(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checks, "STANDBY_LAG", 1)
    monkeypatch.setattr(checks, "FORGOTTEN_SECONDS", 2.0)
    reader, app = cluster.connect(machine=cluster.standby), cluster.connect()
    app.execute("SET synchronous_commit = remote_apply; CREATE TABLE waits ()")
    reader.execute("BEGIN; TABLE waits")
    with cluster.running(app, "DROP TABLE waits"):
        cluster.problem("commits wait for a synchronous standby")
        cluster.problem(f"{cluster.standby}: its replay of WAL is")


def test_clients_that_wait_at_the_pooler(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checks, "POOLER_SECONDS", 2.0)
    (balancer,) = (one for one in cluster.session.machines if one.name.startswith("load"))
    first, second = (cluster.connect(host=balancer.address, port=6432) for _ in range(2))
    first.execute("SELECT")
    waits = cluster.pool.submit(second.execute, "SELECT")
    cluster.problem("1 client of role app and database app waits at the pooler")
    own = cluster.session.local_platform.reach(cluster.leader).read(SETTINGS)
    settings = checks_settings(cluster.session.machine(cluster.leader), cluster.session.machines)
    AgentChecks(load_agent(json.loads(own or "")), settings).look()
    assert list(report_of(CHECKED.pop(cluster.leader))["problems"]) == [
        f"{balancer.name} checks pooler queue"
    ]
    first.close()
    waits.result(30)


def test_the_agent_finds_logins_that_keep_being_refused(cluster: Cluster) -> None:
    admin = cluster.connect("postgres", dbname="postgres")
    admin.execute("ALTER ROLE app NOLOGIN; CREATE ROLE reports LOGIN PASSWORD 'new'")
    admin.execute("REVOKE USAGE ON SCHEMA pgbouncer FROM pgbouncer")
    place = {"host": admin.info.host, "port": admin.info.port}
    (balancer,) = (one for one in cluster.session.machines if one.name.startswith("load"))

    def problems_of_logins() -> list[str]:
        for _ in range(3):
            with pytest.raises(psycopg.OperationalError):
                cluster.connect("app")
            with suppress(psycopg.OperationalError):  # the pooler may still have a session for it
                cluster.connect("app", host=balancer.address, port=6432, connect_timeout=2).close()
            with pytest.raises(psycopg.OperationalError):
                psycopg.connect(make_conninfo("user=reports password=old dbname=app", **place))
        return [problem for problem in status(cluster.session).problems if "logins" in problem]

    seen = latest(problems_of_logins, lambda seen: len(seen) > 1, deadline=180, interval=(3, 3))
    assert sorted(as_finding(problem).key for problem in seen) == [
        "logins of role reports",
        "pooler logins",
    ], "the stack file's role has a problem of its own"
    admin.execute("DROP ROLE reports")
    cluster.stack.up()
    assert not latest(
        lambda: status(cluster.session).problems,
        lambda seen: not seen,
        deadline=180,
        interval=(5, 5),
    )


def test_a_checksum_failure(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    admin = cluster.connect("postgres")
    admin.execute("CREATE TABLE rotten AS SELECT 1 AS i")
    admin.execute("VACUUM FULL rotten")  # which leaves its page on the disk, not in a buffer
    place = "SELECT current_setting('data_directory'), pg_relation_filepath('rotten')"
    with Path(*admin.execute(place).fetchall()[0]).open("r+b") as file:
        file.seek(8000)
        file.write(b"rot")
    with pytest.raises(psycopg.errors.DataCorrupted):
        admin.execute("TABLE rotten")
    admin.execute("DROP TABLE rotten")
    cluster.problem("checksum failure in database app")
    monkeypatch.setattr(checks, "A_DAY", 0.0)
    cluster.notice("data is damaged")
    admin.execute("SELECT pg_stat_reset()")
