"""Applications with real drivers connect by what pgstead prints, and stay connected."""

from __future__ import annotations

import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict

from pgstead.waiting import wait
from support.applications import (
    DRIVERS,
    OF_SEVERAL_HOSTS,
    OLD_MODULES,
    application,
    applications,
    snippet,
)
from support.members import eventually
from support.stack import Stack
from support.stack_edits import edit, require

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]

ROLE, DATABASE, PASSWORD = "shop-web", "shop data", "a b+c&d:e@f/g'h\"$i\\j%41#?"

WHO = (
    "select concat_ws('|', current_user, current_database(), pg_is_in_recovery(), ssl)"
    " from pg_stat_ssl where pid = pg_backend_pid()"
)


@pytest.fixture
def stack(stack: Stack) -> Stack:
    """With two load balancers, so that each string names two hosts."""
    roles = {ROLE: {"password": PASSWORD, "createdb": True}, "poet": {"password": "two\nlines\n"}}
    require(
        stack,
        postgres={"roles": roles, "databases": {DATABASE: {"owner": ROLE}}},
        load_balancer={"members": 2, "pooler": {"mode": None}},
    )
    return stack


@pytest.mark.parametrize(
    ("words", "standby"),
    [
        ((), "f"),
        (("--pooled",), "f"),
        (("--direct",), "f"),
        (("--read-only",), "t"),
        (("--direct", "--read-only"), "t"),
    ],
)
def test_each_driver_connects(stack: Stack, words: tuple[str, ...], standby: str) -> None:
    drivers = OF_SEVERAL_HOSTS if "--direct" in words else DRIVERS
    with applications(stack, "--role", ROLE, *words, drivers=drivers) as running:
        for one in running:
            assert one.insists(WHO) == f"{ROLE}|{DATABASE}|{standby}|t", one.driver


@pytest.mark.parametrize("words", [(), ("--pooled",)])
def test_an_older_pg_of_node_verifies_the_server(stack: Stack, words: tuple[str, ...]) -> None:
    url = stack.dsn("--for", "node", "--with-password", *words)
    variables = {"DATABASE_URL": url, "NODE_PATH": str(OLD_MODULES)}
    with application("node", variables, stack.folder) as one:
        assert one.ask("select current_user") == "ok app"


@pytest.mark.parametrize("driver", DRIVERS)
def test_a_driver_takes_the_passfile_and_refuses_another_authority(
    stack: Stack, driver: str, tmp_path: Path
) -> None:
    role = "app" if driver == "asyncpg" else ROLE  # it cannot read a colon
    done = stack.run("dsn", str(stack.file), "--for", driver, "--role", role)
    url, plain = done.stdout.strip(), conninfo_to_dict(stack.dsn("--role", role))
    assert "%2541" not in url  # a part of the password
    told = {"PGPASSFILE": str(plain["passfile"])} if "PGPASSFILE=" in done.stderr else {}
    with application(driver, {"DATABASE_URL": url, **told}, tmp_path) as one:
        assert one.ask("select current_user") == f"ok {role}"
    other = url.replace(str(plain["sslrootcert"]), "/etc/ssl/certs/ca-certificates.crt")
    with application(driver, {"DATABASE_URL": other, **told}, tmp_path) as one:
        assert "cert" in one.ask("select 1")


DJANGO_TEST = """
from django.db import connection
from django.test import TestCase

class Place(TestCase):
    def test_it_is_a_database_of_its_own(self):
        self.assertEqual(connection.cursor().connection.info.dbname, "test_shop data")
"""


@pytest.mark.parametrize("words", [(), ("--pooled",)])
def test_djangos_test_runner_creates_and_drops_its_database(
    stack: Stack, words: tuple[str, ...], tmp_path: Path
) -> None:
    (tmp_path / "settings.py").write_text(snippet("django"))
    (tmp_path / "tests.py").write_text(DJANGO_TEST)
    done = subprocess.run(
        [sys.executable, "-m", "django", "test", "--settings=settings", "--noinput"],
        cwd=tmp_path,
        env={"DATABASE_URL": stack.dsn("--for", "django", "--role", ROLE, *words)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, "Ran 1 test" in done.stderr) == (0, True), done.stderr
    with psycopg.connect(stack.dsn()) as client:
        assert not client.execute("SELECT FROM pg_database WHERE datname ~ '^test_'").rowcount


def test_the_plain_string_has_no_timeouts_and_points_to_the_others(stack: Stack) -> None:
    done = stack.run("dsn", str(stack.file))
    assert "timeout" not in done.stdout
    assert "--for libpq|jdbc" in done.stderr
    told = stack.up()
    assert told["connections"]["primary"] == done.stdout.strip()
    assert told["connections_with_timeouts"]["primary"] == stack.dsn("--for", "libpq")


def test_a_folder_holds_all_that_an_application_needs(stack: Stack, tmp_path: Path) -> None:
    there = tmp_path / "an other place"
    stack.run("env", str(stack.file), "--role", ROLE, "--to", "new/one", "--at", str(there))
    (stack.folder / "new/one").rename(there)
    modes = {one.name: one.stat().st_mode & 0o777 for one in there.iterdir()}
    assert modes == {"ca.crt": 0o644, "database.env": 0o600, "docker.env": 0o600}
    ask = "-XAtwc 'select current_user'"
    script = f'set -ae; . ./database.env; psql {ask}; PGPASSWORD=no psql "$DATABASE_URL" {ask}'
    said = subprocess.run(["sh", "-c", script], cwd=there, capture_output=True, check=False)
    assert said.stdout.decode().split() == [ROLE, ROLE], said.stderr
    plain = dict(line.split("=", 1) for line in (there / "docker.env").read_text().splitlines())
    assert plain["PGPASSWORD"] == PASSWORD
    assert str(stack.folder) not in str(plain)
    stack.run("env", str(stack.file), "--to", str(there))  # its own files are replaced


def test_bad_input_is_refused_and_no_file_of_the_users_is_lost(
    stack: Stack, tmp_path: Path
) -> None:
    (tmp_path / "ca.crt").write_text("mine")
    for words, told in (
        (("env", "--to", str(tmp_path)), "ca.crt exists"),
        (("env", "--to", str(stack.file)), "name another folder with --to"),
        (("env", "--to", ""), "is empty"),
        (("env", "--to", "new", "--at", "relative"), "must begin with /"),
        (("dsn", "--for", "dump", "--pooled"), "other clients"),
        (("dsn", "--direct", "--pooled"), "either --direct or --pooled"),
        (("dsn", "--database", "by hand"), "add --role"),
    ):
        assert told in stack.run(*words, str(stack.file), code=2).stderr
    assert {one.name: one.read_text() for one in tmp_path.iterdir()} == {"ca.crt": "mine"}


def test_a_printed_string_outlives_a_new_password(stack: Stack) -> None:
    edit(stack, postgres={"roles": {"reader": {"password": "the first one"}}})
    stack.up()
    printed = stack.dsn("--role", "reader")
    edit(stack, postgres={"roles": {"reader": {"password": "the second one"}}})
    stack.up()
    psycopg.connect(printed).close()
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(printed, password="the first one")


def test_a_password_with_line_breaks_works_without_a_passfile(stack: Stack) -> None:
    for words in ((), ("--pooled",)):
        psycopg.connect(stack.dsn("--role", "poet", "--with-password", *words)).close()
    said = stack.run("psql", str(stack.file), "--role", "poet", "--", "-XAtwc", "select user")
    assert said.stdout == "poet\n"
    assert "--with-password" in stack.run("dsn", str(stack.file), "--role", "poet", code=2).stderr


def test_a_client_that_stops_reading_keeps_its_session(stack: Stack) -> None:
    """The servers' windows stay full for longer than any of their timeouts for a dead peer."""
    ways = [stack.dsn("--for", "libpq", *words) for words in ((), ("--pooled",), ("--direct",))]
    rows = 400_000
    query = f"COPY (SELECT repeat('x', 99) FROM generate_series(1, {rows})) TO STDOUT"
    blocked = (
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'ClientWrite'"
        " AND query_start < now() - interval '12 s'"
    )
    with ExitStack() as opened, psycopg.connect(stack.dsn(), autocommit=True) as observer:
        cursors = [opened.enter_context(psycopg.connect(one)).cursor() for one in ways]
        copies = [opened.enter_context(one.copy(query)) for one in cursors]
        eventually(lambda: observer.execute(blocked).fetchone() == (len(ways),), 60)
        assert [sum(1 for _ in one) for one in copies] == [rows] * len(ways)


def test_a_load_that_waits_for_a_lock_is_cut_only_with_the_fast_timeouts(
    stack: Stack, tmp_path: Path
) -> None:
    data = tmp_path / "rows"
    data.write_text("".join(f"{number}\t{'x' * 999}\n" for number in range(40_000)))
    load = ("-Xc", f"\\copy loaded from '{data}'")
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'transactionid'"
    with (
        psycopg.connect(stack.dsn(), autocommit=True) as observer,
        psycopg.connect(stack.dsn()) as holder,
    ):
        observer.execute("CREATE TABLE loaded (id int PRIMARY KEY, filler text)")
        holder.execute("INSERT INTO loaded VALUES (0)")
        with stack.start("psql", str(stack.file), "--", *load) as patient:
            eventually(lambda: observer.execute(waiting).fetchone() == (1,), 60)
            words = ["psql", stack.dsn("--for", "libpq"), *load]
            fast = subprocess.run(words, capture_output=True, timeout=60, check=False)
            assert b"connection to server was lost" in fast.stderr
            holder.rollback()
            assert patient.communicate(timeout=120)[0].strip() == "COPY 40000"
        observer.execute("DROP TABLE loaded")  # other tests look for the largest table


def is_refused(host: str, port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex((host, port)) != 0


def test_libpq_moves_on_from_a_load_balancer_without_a_primary(stack: Stack) -> None:
    plain = stack.dsn()
    told = conninfo_to_dict(plain)
    first, second = str(told["host"]).split(",")
    port = int(str(told["port"]).partition(",")[0])

    configuration = (stack.machine("load-balancer-1") / "etc/haproxy/haproxy.cfg").read_text()
    place = configuration.partition("stats socket ")[2].split()[0].strip("'\"")

    def tell_first(state: str) -> None:
        for member in ("postgres-1", "postgres-2"):
            with socket.socket(socket.AF_UNIX) as admin:
                admin.connect(place)
                admin.sendall(f"set server primary_checks/{member} state {state}\n".encode())
                admin.recv(1000)

    def reached() -> str:
        client = pq.PGconn.connect(plain.encode())  # psycopg itself tries one host after another
        host, error = client.host.decode(), client.error_message.decode()
        found = host if client.status == pq.ConnStatus.OK else error
        client.finish()
        return found

    tell_first("maint")
    try:
        wait(lambda: is_refused(first, port), deadline=60, what="the port to close")
        assert reached() == second
    finally:
        tell_first("ready")
    eventually(lambda: reached() == first, 60)
