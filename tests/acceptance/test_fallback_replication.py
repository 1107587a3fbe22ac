"""The old version follows the new one, whatever the tables are like. There is no stack."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from pgstead.clusters.upgrades.fallback import WayBack, findings
from pgstead.modules import upgrades
from pgstead.waiting import wait
from support import lived_in
from support.agent_package import install_program
from support.backup_server import USER

PROGRAMS = {
    15: Path("/usr/lib/postgresql/15/bin"),
    **{major: Path(sys.prefix) / f"postgresql-{major}/bin" for major in (17, 18)},
}

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(300),
    pytest.mark.skipif(
        not all(one.is_dir() for one in PROGRAMS.values()),
        reason="PostgreSQL 15, 17 and 18 are not all installed",
    ),
]


@dataclass
class Pair:
    """The machines `source` and `follower`, each a folder, and the verbs that pgstead calls."""

    folder: Path
    way: WayBack

    def uri(self, machine: str = "source", user: str = "postgres") -> str:
        host = str(self.folder / machine)
        return make_conninfo(host=host, user=user, dbname=lived_in.DATABASE)

    def sql(self, text: str, **where: str) -> Any:
        with psycopg.connect(self.uri(**where), autocommit=True) as session:
            cursor = session.execute(text.encode())
            return cursor.fetchall()[0][0] if cursor.description else None

    def run(self, *words: object) -> str:
        argv = [str(one) for one in words]
        done = subprocess.run(argv, capture_output=True, text=True, check=False, cwd="/", user=USER)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def start(self, machine: str, major: str, *settings: str) -> None:
        place = self.folder / machine
        with (place / "data/postgresql.conf").open("a") as file:
            file.write("\n".join(("wal_level = logical", "fsync = off", *settings, "")))
        given = f"-k {place} -h ''"
        pg_ctl = PROGRAMS[int(major)] / "pg_ctl"
        self.run(pg_ctl, "-D", place / "data", "-l", place / "log", "-o", given, "start")

    def call(self, machine: str, verb: str, **more: Any) -> Any:
        options = {
            "old": str(PROGRAMS[int(self.way.old)]),
            "new": str(PROGRAMS[int(self.way.new)]),
            "data": str(self.folder / machine / "data"),
            "sockets": str(self.folder / machine),
            "port": 5432,
            "user": "postgres",
            "pgbackrest": "",
            "way": asdict(self.way),
            "machine": machine,
            "passwords": "/nonexistent",
            "authority": "/nonexistent",
            **more,
        }
        program = self.folder / Path(upgrades.WAY_BACK).name
        return json.loads(self.run(sys.executable, "-B", program, verb, json.dumps(options)))

    def check(self) -> tuple[list[str], list[str]]:
        found = self.call("source", "survey")
        self.way = replace(self.way, databases=found["databases"])
        return findings(found)

    def upgrade(self, *settings: str) -> None:
        assert self.check()[0] == []
        assert self.call("source", "prepare")["problems"] == []
        assert self.call("source", "confirm")["problems"] == []
        self.call("source", "stop")
        self.run("cp", "-a", self.folder / "source/data", self.folder / "follower/data")
        self.way = replace(self.way, shared=self.call("source", "convert", pack=False)["shared"])
        self.call("source", "swap")
        self.run("cp", self.folder / "follower/data/pg_hba.conf", self.folder / "source/data")
        self.start("source", self.way.new, *settings)
        self.call("follower", "stay")
        self.call("follower", "tend")

    def roll_back(self) -> None:
        wait(
            lambda: self.call("source", "look")["follows"],
            deadline=60,
            what="the old version to follow",
            error=(self.folder / "follower/data.way-back.log").read_text,
        )
        self.call("source", "stop_new")
        sequences = self.call("source", "prove", **self.call("follower", "applied"))
        (self.folder / "follower/data.upgrade.pack").write_text(json.dumps(sequences))
        self.call("follower", "set_sequences")
        self.call("follower", "take_over", keep=".kept")
        self.start("follower", self.way.old)


@contextmanager
def servers(folder: Path, old: int, new: int, *settings: str) -> Iterator[Pair]:
    """The source serves with the old version."""
    source = str(folder / "source")
    pair = Pair(
        folder, WayBack(str(old), str(new), "source", source, "follower", time.time() + 900)
    )
    install_program(folder / Path(upgrades.WAY_BACK).name, "upgrades/fallback.py")
    for machine in ("source", "follower"):
        (folder / machine).mkdir()
        shutil.chown(folder / machine, USER)
    (folder / "source/data.upgrade.secret").write_text("unused")
    (folder / "source/data.upgrade.pgpass").touch(0o600)
    (folder / "source/data.upgrade.pgpass").write_text("*:*:*:*:unused")
    shutil.chown(folder / "source/data.upgrade.pgpass", USER)
    made = ("-N", "-EUTF8", "--locale=C.UTF-8", "-Atrust", "-Upostgres", folder / "source/data")
    pair.run(PROGRAMS[old] / "initdb", *made)
    try:
        pair.start("source", str(old), *settings)
        yield pair
    finally:
        for running in folder.glob("*/*/postmaster.pid"):
            with suppress(AssertionError):
                pair.run(PROGRAMS[new] / "pg_ctl", "-D", running.parent, "-mi", "stop")


AWKWARD = """
CREATE SCHEMA tools;
GRANT ALL ON SCHEMA tools TO shopkeeper;
SET ROLE shopkeeper;
CREATE FUNCTION tools.twice(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN 2 * $1 + least_price(); END';
CREATE DOMAIN price AS int CHECK (is_price(VALUE));
CREATE TABLE derived (id int PRIMARY KEY, net price,
  gross int GENERATED ALWAYS AS (tools.twice(net)) STORED);
CREATE INDEX ON derived (tools.twice(id));
CREATE TABLE of_session (id int PRIMARY KEY CHECK (current_setting('app.tenant') <> ''));
CREATE TABLE captured (id int PRIMARY KEY, body json);
ALTER TABLE captured REPLICA IDENTITY FULL;
CREATE TABLE swapped (id int PRIMARY KEY DEFERRABLE);
INSERT INTO swapped VALUES (1), (2);
CREATE TABLE audit (id int PRIMARY KEY);
GRANT INSERT ON audit TO PUBLIC;
CREATE FUNCTION audited() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN INSERT INTO public.audit VALUES (NEW.id); RETURN NEW; END';
CREATE TRIGGER audited AFTER INSERT ON captured FOR EACH ROW EXECUTE FUNCTION audited();
ALTER TABLE captured ENABLE ALWAYS TRIGGER audited;
CREATE UNLOGGED TABLE referring (id int REFERENCES emptied);
CREATE TABLE frozen (id int PRIMARY KEY);
REVOKE INSERT ON frozen FROM shopkeeper;
GRANT INSERT ON frozen TO tenant;
RESET ROLE;
CREATE UNIQUE INDEX ON takings (sum);
CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql
  AS 'BEGIN RAISE ''% is forbidden here'', tg_tag; END';
CREATE EVENT TRIGGER refuse ON ddl_command_start
  WHEN TAG IN ('CREATE SCHEMA', 'DROP SCHEMA', 'DROP PUBLICATION') EXECUTE FUNCTION refuse();
"""

WRITES = """
SET app.tenant = 'one';
INSERT INTO orders (price, note) VALUES (5, 'after the upgrade');
UPDATE orders SET price = price + 1 WHERE id % 7 = 0 OR length(note) > 9000;
DELETE FROM orders WHERE id % 45 = 0;
UPDATE items SET net = net + 1;
UPDATE events SET day = day + 300 WHERE id < 30;
UPDATE keyless SET what = 'one of twins' WHERE ctid = (SELECT min(ctid) FROM keyless WHERE n = 1);
DELETE FROM keyless WHERE n = 5;
UPDATE secrets SET secret = 'after the upgrade';
INSERT INTO derived VALUES (1, 1), (2, 2);
UPDATE derived SET net = 7;
INSERT INTO of_session VALUES (1);
INSERT INTO captured VALUES (1, '{}');
UPDATE captured SET body = '[]';
UPDATE swapped SET id = 3 - id;
INSERT INTO frozen VALUES (1);
INSERT INTO emptied VALUES (1);
TRUNCATE emptied, referring;
REFRESH MATERIALIZED VIEW CONCURRENTLY takings;
CREATE TEMPORARY TABLE mine (n int);
"""

REFUSED = {
    "by_generated": "(n int, id int GENERATED ALWAYS AS (n) STORED PRIMARY KEY)",
    "whole": "(id int PRIMARY KEY, n int GENERATED ALWAYS AS (id) STORED)",
    "whole_json": "(body json)",
}


@pytest.mark.guards_data
@pytest.mark.parametrize(
    ("old", "new"), [(17, 18), pytest.param(15, 17, marks=pytest.mark.exhaustive)]
)
def test_a_lived_in_database_is_rolled_back_whole(open_folder: Path, old: int, new: int) -> None:
    with servers(open_folder, old, new) as pair:
        lived_in.before_backup(pair.uri(), slot=False)
        lived_in.after_backup(pair.uri())
        tables_that_cannot_be_followed_are_named(pair)
        pair.sql(AWKWARD)
        notes = "\n".join(pair.check()[1])
        for name in ("public.staging", "public.takings", "large object changes (lived_in)"):
            assert name in notes
        code = pair.call("source", "survey")["code"]
        assert "lived_in: column gross of public.derived (role shopkeeper)" in code
        assert ("of traps.guarded" in str(code)) == (old < 16)
        before = lived_in.contents(pair.uri())

        pair.upgrade()
        pair.call("source", "finish")
        pair.sql(WRITES)
        if old >= 16:
            pair.sql("UPDATE traps.guarded SET n = n + 1", user="shopkeeper")
        written = lived_in.contents(pair.uri()).durable
        rows = {
            name: value
            for name, value in written.items()
            if "rows of" in name and not ("pgstead" in name or "takings" in name)
        }
        expected = replace(before, durable=before.durable | rows)
        assert len(lived_in.differences(before, expected)) > 10

        pair.roll_back()
        after = lived_in.contents(pair.uri("follower"))
        assert lived_in.differences(expected, after, unlogged=False) == []
        with pytest.raises(psycopg.errors.CheckViolation):
            pair.sql("INSERT INTO orders (price) VALUES (-1)", machine="follower")
        with pytest.raises(psycopg.errors.ForeignKeyViolation):
            pair.sql("INSERT INTO items (order_id) VALUES (0)", machine="follower")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            pair.sql("INSERT INTO frozen VALUES (2)", machine="follower", user="shopkeeper")


def tables_that_cannot_be_followed_are_named(pair: Pair) -> None:
    for name, columns in REFUSED.items():
        pair.sql(f"CREATE TABLE {name} {columns}; ALTER TABLE {name} REPLICA IDENTITY FULL")
    hopeless, generated_key, *of_18 = pair.check()[0]
    assert hopeless.endswith("need a primary key (lived_in: public.whole_json)")
    assert generated_key.endswith("has a generated column (lived_in: public.by_generated)")
    assert [one.rpartition("IDENTITY ")[2] for one in of_18] == (
        ["DEFAULT (lived_in: public.whole)"] if pair.way.new == "18" else []
    )
    if pair.way.new == "18":
        pair.sql("CREATE PUBLICATION own FOR TABLE whole, whole_json, items")
        (problem,) = pair.call("source", "prepare")["problems"]
        assert "replica identity has a generated column (lived_in: public.whole):" in problem
    pair.sql(f"DROP TABLE {', '.join(REFUSED)}; DROP PUBLICATION IF EXISTS own")


@pytest.mark.guards_data
def test_a_fallback_harms_no_application_and_no_subscriber(open_folder: Path) -> None:
    with servers(open_folder, 17, 18) as pair:
        with psycopg.connect(pair.uri(), dbname="postgres", autocommit=True) as session:
            session.execute(f"CREATE DATABASE {lived_in.DATABASE}")
        pair.sql("CREATE TABLE keyless (n int)")
        pair.sql("CREATE PUBLICATION everything FOR ALL TABLES WITH (publish = 'insert')")
        pair.upgrade()
        pair.sql("SELECT pg_create_logical_replication_slot('own', 'pgoutput')")
        assert pair.call("source", "look")["ended"] == ""

        later_tables_take_updates_whichever_change_is_rolled_back(pair)

        pair.call("source", "close")
        pair.call("source", "unpublish")
        assert pair.sql("SELECT relreplident FROM pg_class WHERE relname = 'keyless'") == "d"
        assert pair.sql("SELECT count(*) FROM pg_extension WHERE extname = 'hstore'") == 1
        sent = """SELECT count(*) FROM pg_logical_slot_peek_binary_changes('own', NULL, NULL,
          'proto_version', '1', 'publication_names', 'everything')
          WHERE position('pgstead' IN data) > 0"""
        assert pair.sql(sent) == 0


def later_tables_take_updates_whichever_change_is_rolled_back(pair: Pair) -> None:
    later = """
        CREATE TABLE later (n int, twice int GENERATED ALWAYS AS (2 * n) STORED);
        INSERT INTO later VALUES (1); UPDATE later SET n = 2"""
    waits = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
    with psycopg.connect(pair.uri()) as first, ThreadPoolExecutor() as pool:
        first.execute("CREATE TABLE undone (n int)")
        pair.sql("CREATE EXTENSION hstore")  # does not wait
        second = pool.submit(pair.sql, later)
        wait(lambda: second.done() or pair.sql(waits) > 0, deadline=60, what="the second change")
        first.rollback()
        second.result()
    pair.sql("DELETE FROM later")
    assert "the schema of database lived_in was changed" in pair.call("source", "look")["ended"]


@pytest.mark.exhaustive
def test_too_many_tables_for_a_dump_are_refused_with_a_value_that_works(open_folder: Path) -> None:
    small = ("max_connections = 10", "max_locks_per_transaction = 10")
    with servers(open_folder, 15, 15, *small) as pair:
        pair.run(PROGRAMS[15] / "createdb", "-h", pair.folder / "source", lived_in.DATABASE)
        for number in range(200):
            pair.sql(f"CREATE TABLE t{number} (id serial)")
        (problem,) = pair.call("source", "prepare")["problems"]
        assert "needs 400 locks at once, and there is room for 310" in problem
        assert "raise max_locks_per_transaction to 32 " in problem
        pair.run(PROGRAMS[15] / "pg_ctl", "-D", pair.folder / "source/data", "stop")
        pair.start("source", "15", "max_locks_per_transaction = 32")
        pair.upgrade()
        assert pair.sql("SELECT count(*) FROM pg_tables WHERE schemaname = 'public'") == 200


@pytest.mark.exhaustive
def test_the_follower_needs_no_preloaded_library(open_folder: Path) -> None:
    """PostgreSQL 17 has no pgaudit here, so pg_upgrade goes from 15 to 15."""
    if not (PROGRAMS[15].parent / "lib/pgaudit.so").exists():
        pytest.skip("postgresql-15-pgaudit is not installed")
    preloading = "shared_preload_libraries = pgaudit"
    with servers(open_folder, 15, 15, preloading) as pair:
        lived_in.before_backup(pair.uri(), slot=False, odd_names=False)
        before = lived_in.contents(pair.uri())
        pair.upgrade(preloading)
        pair.roll_back()
        after = lived_in.contents(pair.uri("follower"))
        assert lived_in.differences(before, after, unlogged=False) == []
        assert "lived_in: extension pgaudit" in after.durable
