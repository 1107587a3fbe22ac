"""A server to import from, as a managed service gives it, and an application that moves along."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from pgstead.waiting import wait
from support import lived_in
from support.backup_server import USER
from support.stack import SMALL, Stack, stack_in

OLD = Path(os.environ.get("PGSTEAD_TEST_SOURCE", "/usr/lib/postgresql/15"))
"""The source's installation; the lived-in database needs 13 or newer."""

NEW = Path(sys.prefix) / "postgresql-17"

NEEDS_SERVERS = pytest.mark.skipif(
    not (OLD.is_dir() and NEW.is_dir()), reason="PostgreSQL 15 and 17 are not both installed"
)

PASSWORD = "p@ss: of/the 'source'"
"""Of the role `admin`, which is no superuser."""

_SELF_SIGNED = (
    "openssl req -x509 -nodes -days 2 -subj /CN=source -keyout server.key -out server.crt"
)

_ADMIN = """
CREATE ROLE admin LOGIN REPLICATION BYPASSRLS PASSWORD 'p@ss: of/the ''source''';
DO $$ DECLARE one regrole; BEGIN
  FOR one IN SELECT oid FROM pg_roles WHERE oid >= 16384 AND rolname <> 'admin' LOOP
    EXECUTE format('GRANT %s TO admin', one);
  END LOOP;
END $$"""

_LEDGER = """
ALTER TABLE events_2026 OWNER TO shopkeeper;
DO $$ BEGIN EXECUTE format('ALTER LARGE OBJECT %s OWNER TO shopkeeper',
  (SELECT body FROM documents WHERE name = 'second')); END $$;
SET ROLE shopkeeper;
CREATE TABLE ledger (id bigserial PRIMARY KEY, token uuid NOT NULL, seen int NOT NULL DEFAULT 0);
CREATE TABLE stock (
  day date, "the code" char(7), order_id bigint REFERENCES orders ON DELETE SET NULL, n int,
  PRIMARY KEY (day, "the code"));
INSERT INTO stock SELECT '2025-01-01'::date + n % 9, n, 1, 0 FROM generate_series(1, 20000) n;
CREATE TABLE total (n bigint);
INSERT INTO total VALUES (0);
CREATE FUNCTION count_one() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN UPDATE total SET n = n + 1; RETURN NULL; END';
CREATE TRIGGER counted AFTER INSERT ON ledger FOR EACH ROW EXECUTE FUNCTION count_one();
CREATE TABLE tally (id serial PRIMARY KEY);
CREATE FUNCTION add_to_tally() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN INSERT INTO public.tally DEFAULT VALUES; RETURN NULL; END';
CREATE TRIGGER tallied AFTER INSERT ON events FOR EACH ROW EXECUTE FUNCTION add_to_tally();
CREATE TABLE bare ();
INSERT INTO bare DEFAULT VALUES;
CREATE TABLE notes (body json);
INSERT INTO notes VALUES ('{"a": 1}'), ('{"a": 1}')"""

# The cut-over writes to this table, since nothing follows it.
_TRAPS = """
CREATE DOMAIN traps.amount AS int CHECK (VALUE >= traps.spring('domain'));
CREATE UNLOGGED TABLE traps.unfollowed (n traps.amount CHECK (n >= traps.spring('check')));
CREATE INDEX ON traps.unfollowed ((n + traps.spring('index expression')));
INSERT INTO traps.unfollowed VALUES (1)"""

AUDIT = """
CREATE TABLE ddl (id serial PRIMARY KEY, tag text);
ALTER TABLE ddl OWNER TO shopkeeper;
CREATE FUNCTION note_ddl() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER
  AS 'BEGIN INSERT INTO public.ddl (tag) VALUES (tg_tag); END';
CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION note_ddl()"""
"""Notes each ALTER TABLE, also those of pgstead, which only a superuser could prevent."""


_RESTOCK = """
UPDATE stock SET n = n + 1, day = day + n % 2 + 1
WHERE "the code" = (lastval() % 20000 + 1)::char(7)
"""


LEFT_IN_SOURCE = """
SELECT ARRAY(SELECT slot_name::text FROM pg_replication_slots
  UNION ALL SELECT pubname FROM pg_publication WHERE pubname <> 'unread'
  UNION ALL SELECT relname FROM pg_class WHERE relreplident = 'f')"""

# A statement for each thing that a test may leave in a server, in the order in which they can run.
_CONTENTS = """
SELECT ARRAY(SELECT format('DROP DATABASE %I WITH (FORCE)', datname) FROM pg_database)
  || ARRAY(SELECT format('DROP OWNED BY %1$I; DROP ROLE %1$I', rolname) FROM pg_roles)
  || ARRAY(SELECT format('ALTER ROLE %s RESET ALL',
      CASE setrole WHEN 0 THEN 'ALL' ELSE setrole::regrole::text END)
    FROM pg_db_role_setting WHERE setdatabase = 0 AND (setrole = 0 OR setrole::regrole::text
      = 'shopkeeper' AND current_setting('cluster_name') <> ''))"""


def importing(stack: Stack, *words: str, code: int = 0) -> str:
    done = stack.run("import", str(stack.file), "--yes", *words, code=code)
    assert PASSWORD not in done.stdout + done.stderr
    return " ".join((done.stdout + done.stderr).split())


def admin(stack: Stack) -> str:
    return stack.dsn("--admin", "--with-password")


def application(stack: Stack) -> str:
    return stack.dsn("--role", "shopkeeper", "--with-password")


def sql(uri: str, text: str, database: str = lived_in.DATABASE) -> Any:
    """The first value that a statement gives, if any."""
    with psycopg.connect(uri, dbname=database, autocommit=True, client_encoding="UTF8") as session:
        cursor = session.execute(text.encode())
        return next(iter(cursor.fetchall()), [None])[0] if cursor.description else None


@dataclass(frozen=True)
class Source:
    address: str
    port: int
    certificate: Path

    def uri(self, user: str = "postgres", password: str = "of the provider") -> str:
        return make_conninfo(host=self.address, port=self.port, user=user, password=password)

    @property
    def login(self) -> str:
        """What the provider gives its customer."""
        return self.uri("admin", PASSWORD)

    @property
    def application(self) -> str:
        return self.uri("shopkeeper", "of the shopkeeper")

    def make_locale(self, name: str) -> None:
        """Give this server alone a locale such as de_LU.ISO-8859-15."""
        language, _, encoding = name.partition(".")
        place = self.certificate.parent.parent / name
        subprocess.run(["localedef", "-i", language, "-f", encoding, place], check=True)

    @contextmanager
    def configured(self, settings: dict[str, str]) -> Iterator[None]:
        """With these settings in the server's configuration files."""
        file = self.certificate.with_name("postgresql.auto.conf")
        file.write_text("".join(f"{name} = '{value}'\n" for name, value in settings.items()))
        self._reload()
        try:
            yield
        finally:
            file.write_text("")
            self._reload()

    def _reload(self) -> None:
        asked = partial(
            sql, self.uri(), "SELECT extract(epoch FROM pg_conf_load_time())", "postgres"
        )
        before = asked()
        sql(self.uri(), "SELECT pg_reload_conf()", "postgres")
        wait(lambda: asked() > before, deadline=30, what="the source to reload")

    def fill(self) -> None:
        """The lived-in databases, and the tables of `Shop`."""
        lived_in.before_backup(self.uri(), slot=False, more_traps=_TRAPS)
        lived_in.after_backup(self.uri())
        sql(self.uri(), _LEDGER)
        sql(self.uri(), _ADMIN)


@contextmanager
def source(
    folder: Path, programs: Path, *settings: str, address: str = "127.61.9.2"
) -> Iterator[Source]:
    """A server that was not made by pgstead. TLS is the client's choice."""

    def run(program: str, *words: object) -> None:
        argv = [str(one) for one in (programs / program, *words)]
        locales = {**os.environ, "LOCPATH": str(home)}
        subprocess.run(argv, capture_output=True, check=True, cwd="/", user=USER, env=locales)

    with socket.create_server((address, 0)) as free:
        port = free.getsockname()[1]
    home = folder / f"source-{port}"
    home.mkdir()
    shutil.chown(home, USER)
    (home / "password").write_text("of the provider")
    data = home / "data"
    run(
        "initdb",
        "-N",
        "--locale=C.UTF-8",
        "--pwfile",
        home / "password",
        "-Ascram-sha-256",
        "-Upostgres",
        data,
    )
    subprocess.run(
        [*_SELF_SIGNED.split(), "-addext", f"subjectAltName=IP:{address}"],
        capture_output=True,
        check=True,
        cwd=data,
        user=USER,
    )
    own = (f"listen_addresses = '{address}'", f"port = {port}", "unix_socket_directories = ''")
    with (data / "postgresql.conf").open("a") as file:
        file.write("\n".join((*own, "wal_level = logical", "ssl = on", *settings, "")))
    (data / "pg_hba.conf").write_text("host all all all scram-sha-256\n")
    run("pg_ctl", "-D", data, "-l", home / "log", "start")
    try:
        yield Source(address, port, data / "server.crt")
    finally:
        run("pg_ctl", "-D", data, "-m", "immediate", "stop")


@dataclass(frozen=True)
class Sides:
    """A source, and the stack into which it is imported."""

    source: Source
    stack: Stack

    @cached_property
    def admin(self) -> str:
        """The stack's superuser."""
        return admin(self.stack)

    def here(self, user: str = "shopkeeper", password: str = "of the shopkeeper") -> str:
        """A login to the stack."""
        return make_conninfo(self.admin, user=user, password=password)

    def create(self, schema: str, options: str = "") -> None:
        """Create the source's database, and run these statements in it as the superuser.

        The role shopkeeper owns it, and `Source.login` is a member of that role.
        """
        for statement in (
            "CREATE ROLE shopkeeper LOGIN PASSWORD 'of the shopkeeper'",
            _ADMIN,
            f"CREATE DATABASE {lived_in.DATABASE} OWNER shopkeeper {options}",
        ):
            sql(self.source.uri(), statement, "postgres")
        sql(self.source.uri(), schema)

    @contextmanager
    def cleaned(self) -> Iterator[None]:
        """Afterwards, end any import, and drop the databases, roles and settings that are new."""
        logins = (self.source.uri(), self.admin)
        before = [sql(login, _CONTENTS, "postgres") for login in logins]
        yield
        ending = ("import", str(self.stack.file), "--yes")
        if "still serves" in self.stack.run(*ending, "--finish", code=None).stderr:
            self.stack.run(*ending, "--back")
        for login, kept in zip(logins, before, strict=True):
            for statement in sql(login, _CONTENTS, "postgres"):
                if statement not in kept:
                    sql(login, statement, "postgres")


@contextmanager
def empty_sides(
    folder: Path, others: dict[str, Any] | None = None, **postgres: Any
) -> Iterator[Sides]:
    """The old PostgreSQL and a cluster of 17, both without data."""
    folder.chmod(0o755)
    (folder / "pg-17").symlink_to(NEW)
    with (
        source(folder, OLD / "bin") as old,
        stack_in(folder, "t-import", deadline=600) as stack,
    ):
        own = {"version": 17, "roles": {"shopkeeper": {"password": "of the shopkeeper"}}}
        platform = {"kind": "local", "binaries": {"postgresql": f"{folder}/pg-*/bin"}}
        stack.write(
            {**SMALL, "postgres": {**SMALL["postgres"], **own, **postgres}},
            platform=platform,
            **(others or {}),
        )
        stack.up()
        yield Sides(old, stack)


@contextmanager
def both_sides(
    folder: Path, others: dict[str, Any] | None = None, **postgres: Any
) -> Iterator[tuple[Source, Stack]]:
    """The old PostgreSQL with the lived-in databases, and a cluster of 17 that awaits them."""
    databases = {lived_in.DATABASE: {"owner": "shopkeeper"}}
    with empty_sides(folder, others, databases=databases, **postgres) as sides:
        sides.source.fill()
        sides.stack.environment["PGSTEAD_SOURCE"] = sides.source.login
        yield sides.source, sides.stack


def the_copy(stack: Stack) -> str:
    asked = (
        "SELECT datname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid"
        f" WHERE subconninfo LIKE '%{lived_in.DATABASE}%'"
    )
    return str(sql(admin(stack), asked, "postgres"))


@dataclass
class Shop:
    """Writes to whichever of its servers lets it, and keeps what was acknowledged, and when."""

    uris: list[str]
    acknowledged: list[tuple[uuid.UUID, float, int]] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    end: threading.Event = field(default_factory=threading.Event)

    def write(self) -> None:
        at = 0
        while not self.end.is_set():
            try:
                self._write_to(at)
            except psycopg.Error as error:
                self.errors.append(str(error))
                at = (at + 1) % len(self.uris)
                self.end.wait(0.05)

    def _write_to(self, at: int) -> None:
        options = {"dbname": lived_in.DATABASE, "connect_timeout": 3}
        with psycopg.connect(self.uris[at], autocommit=True, **options) as session:
            while not self.end.wait(0.01):
                token = uuid.uuid4()
                with session.transaction():
                    session.execute("INSERT INTO ledger (token) VALUES (%s)", [token])
                    session.execute("UPDATE ledger SET seen = seen + 1 WHERE id = lastval() / 2")
                    session.execute(_RESTOCK)
                self.acknowledged.append((token, time.monotonic(), at))

    def goes_on(self, at: int) -> None:
        """Wait until that server has acknowledged further rows."""
        seen = len(self.acknowledged)
        wait(
            lambda: [one for *_, one in self.acknowledged[seen:]].count(at) > 20,
            deadline=120,
            what="further rows",
            error=lambda: "".join(self.errors[-2:]),
        )

    @property
    def longest_gap(self) -> float:
        return max(late[1] - early[1] for early, late in pairwise(self.acknowledged))

    def lost(self, admin: str) -> set[uuid.UUID]:
        """Acknowledged rows that the server lacks. Its trigger must have fired once for each."""
        tokens = {token for token, *_ in self.acknowledged}
        assert sql(admin, "SELECT n = (SELECT count(*) FROM ledger) FROM total")
        assert sql(admin, "SELECT sum(n) = (SELECT count(*) FROM ledger) FROM stock")
        assert sql(admin, "SELECT count(*) FROM stock") == 20_000
        return tokens - set(sql(admin, "SELECT array_agg(token) FROM ledger"))


@contextmanager
def selling(*uris: str) -> Iterator[Shop]:
    shop = Shop(list(uris))
    writer = threading.Thread(target=shop.write)
    writer.start()
    try:
        shop.goes_on(0)
        yield shop
    finally:
        shop.end.set()
        writer.join()
