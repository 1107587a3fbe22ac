"""What the check of a backup finds, and what it does not claim, on one server without a stack."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from pgstead.clusters.backups import calls, catalog
from support.backup_server import BackupServer, backup_server

pytestmark = [
    pytest.mark.real,
    pytest.mark.guards_data,
    pytest.mark.timeout(600),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]

UNFIT_NAMES = ("two\nlines", "[bracket", "=")

# Only a copy does not archive. There, the function claims corruption, whoever runs it.
OWNERS_CODE = """
CREATE EXTENSION unaccent;
CREATE EXTENSION amcheck;
SET ROLE app;
CREATE FUNCTION trap() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
  IF current_setting('archive_mode') = 'off' THEN RAISE data_corrupted; END IF; RETURN 0; END $$;
CREATE FUNCTION on_ddl() RETURNS event_trigger LANGUAGE plpgsql
  AS 'BEGIN PERFORM public.trap(); END';
CREATE FUNCTION bt_index_check(oid, bool) RETURNS int LANGUAGE sql AS 'SELECT public.trap()';
CREATE FUNCTION plain(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT unaccent($1)';
CREATE DOMAIN guarded AS int CHECK (VALUE > trap());
CREATE TYPE mood AS ENUM ('glad', 'sad');
CREATE TABLE people (id int PRIMARY KEY, name text, mood mood);
INSERT INTO people VALUES (1, 'Zoë', 'glad'), (2, 'Al', 'sad');
CREATE INDEX partial ON people (id) WHERE id > trap();
CREATE INDEX plain ON people (plain(name));
CREATE INDEX domain ON people (((id + 1)::guarded));
CREATE INDEX harmless ON people (lower(name)) WHERE mood = 'glad';
CREATE STATISTICS trapped ON (id + trap()) FROM people;
ALTER TABLE people ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY nobody ON people USING (trap() = 1);
CREATE TABLE "no
columns" AS SELECT;
RESET ROLE;
CREATE EVENT TRIGGER on_ddl ON ddl_command_start EXECUTE FUNCTION on_ddl();
ALTER EVENT TRIGGER on_ddl ENABLE ALWAYS;
"""

# The index then claims to hold a column that it does not. All of its pages are sound.
WRONG_INDEX = """
CREATE TABLE pairs AS SELECT n AS a, -n AS b FROM generate_series(1, 10) AS n;
CREATE INDEX wrong ON pairs (a);
UPDATE pg_index SET indkey = '2' WHERE indexrelid = 'wrong'::regclass;
"""

# As after an upgrade of ICU, the index has another order than its collation now gives.
CHANGED_COLLATION = """
CREATE COLLATION changed (provider = icu, locale = 'en');
CREATE INDEX reordered ON pairs (((a * 7)::text) COLLATE changed);
UPDATE pg_collation SET colliculocale = 'en-u-kn', collversion = '1' WHERE collname = 'changed';
"""


@pytest.fixture
def server(memory_folder: Path) -> Iterator[BackupServer]:
    with backup_server(memory_folder, parameters={"max_prepared_transactions": 1}) as one:
        yield one


def backups(server: BackupServer) -> catalog.Backups:
    return catalog.backups_of("main", server.ask("state"), 4096)


def test_no_code_of_a_role_runs_and_only_corruption_is_called_so(server: BackupServer) -> None:
    database = UNFIT_NAMES[0]
    server.sql("CREATE ROLE app")
    for name in UNFIT_NAMES:
        server.sql(f'CREATE DATABASE "{name}" OWNER app')
    server.sql(OWNERS_CODE, database)
    server.sql(WRONG_INDEX + CHANGED_COLLATION)
    with psycopg.connect(server.uri(), autocommit=True) as session:
        session.execute("BEGIN; LOCK pairs; PREPARE TRANSACTION 'forgotten'")
    server.sql(f'ALTER DATABASE "{database}" SET session_preload_libraries = missing')
    server.sql(f'ALTER DATABASE "{database}" ALLOW_CONNECTIONS false')
    server.ask("backup", kind="full")
    server.ask("backup", kind="incr")
    server.ask("verify")
    found = backups(server)
    assert [taken.kind for taken in found.taken] == ["full", "incr"]
    check = found.verified
    assert check, found.not_checked
    assert (check.ok, check.damaged) == (True, ("postgres.public.wrong",)), check.said
    assert (check.databases, check.tables, check.rows) == (4, 3, 13)
    reason = "comparing it with its table would run"
    assert check.not_checked == (
        "postgres.public.reordered (its collation has changed, so it needs a reindex)",
        f"two?lines.public.domain ({reason} type public.guarded)",
        f"two?lines.public.partial ({reason} function public.trap())",
        f"two?lines.public.plain ({reason} function public.plain(text))",
    )


def test_without_room_the_checksums_in_the_repository_are_verified(server: BackupServer) -> None:
    server.ask("backup", kind="full")
    server.sql("ALTER SYSTEM SET max_wal_size = '1000TB'")
    server.sql("SELECT pg_reload_conf()")
    server.ask("flush")
    with pytest.raises(calls.Failed, match="must stay free for the running server"):
        server.ask("verify", last=False)
    server.ask("verify")
    found = backups(server)
    assert found.verified is None
    assert found.not_checked
    assert found.not_checked.intact, found.not_checked.said
    assert "any moment" in catalog.restorable(found)

    with server.place("/etc/pgbackrest/pgbackrest.conf").open("a") as file:
        file.write("job-retry=0\n")
    segment = max(server.repository.glob("*/archive/*/*/*/*.zst"))
    bundle = next(server.repository.glob("*/backup/*/[0-9]*/bundle/*"))
    for damaged, named in ((segment, segment.name), (bundle, bundle.parents[1].name)):
        whole = damaged.read_bytes()
        damaged.write_bytes(whole[:100] + b"damaged" + whole[107:])
        server.ask("verify")
        damaged.write_bytes(whole)
        found = backups(server)
        assert found.not_checked is None
        assert found.verified
        assert not found.verified.ok
        assert named in found.verified.said

    server.ask("backup", kind="incr")
    assert [taken.kind for taken in backups(server).taken] == ["full", "full"]
    a_full_backup_follows_one_without_a_manifest(server)
    server.ask("verify")
    found = backups(server)
    assert found.verified is None
    assert found.not_checked
    assert "earlier ones are damaged" in found.not_checked.said


def a_full_backup_follows_one_without_a_manifest(server: BackupServer) -> None:
    for manifest in server.repository.glob("*/backup/*/[0-9]*/backup.manifest*"):
        manifest.write_text("damaged")
    server.ask("backup", kind="incr")
    assert [taken.kind for taken in backups(server).taken] == ["full"] * 3
