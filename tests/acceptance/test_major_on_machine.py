"""The machines' side of a major upgrade, on a lived-in leader and its standby without a stack."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from pgstead import agent
from pgstead.agent.upgrades.links import PAGE
from pgstead.waiting import wait
from support import lived_in, traps
from support.backup_server import USER
from support.lived_in import DATABASE, contents, differences

PROGRAMS = {
    15: Path("/usr/lib/postgresql/15/bin"),
    17: Path(sys.prefix) / "postgresql-17/bin",
    18: Path(sys.prefix) / "postgresql-18/bin",
}
AS_SERVER: dict[str, Any] = (
    {"user": USER, "group": USER, "extra_groups": []} if os.geteuid() == 0 else {}
)
SETTINGS = {
    **lived_in.PARAMETERS,
    **lived_in.RAISED_LIMITS,
    "listen_addresses": "",
    "shared_preload_libraries": "pg_stat_statements",
    "shared_buffers": "256MB",  # with few buffers for each connection, COPY extends by single pages
    "autovacuum": "off",
    "fsync": "off",
    "wal_keep_size": "64MB",
}

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(600)]


class Refused(Exception):
    pass


@dataclass
class Member:
    """A machine in a folder; `disk` is on another file system, if the computer has one."""

    root: Path
    disk: Path
    old: int
    new: int

    @property
    def data(self) -> Path:
        return self.root / "data"

    @property
    def admin(self) -> str:
        return make_conninfo(host=str(self.root), user="postgres", password="unused")

    def sql(self, text: str, database: str = DATABASE) -> Any:
        with psycopg.connect(self.admin, dbname=database, autocommit=True) as session:
            cursor = session.execute(text.encode())
            return cursor.fetchall()[0][0] if cursor.description else None

    def pg(self, program: str, *words: object) -> None:
        version = self.data / "PG_VERSION"
        programs = PROGRAMS[int(version.read_text()) if version.exists() else self.old]
        subprocess.run([programs / program, *map(str, words)], check=True, cwd="/", **AS_SERVER)

    def start(self, follows: Member | None = None) -> None:
        settings = {**SETTINGS, "unix_socket_directories": self.root}
        if follows:
            settings["primary_conninfo"] = follows.admin
            (self.data / "standby.signal").touch()
        with (self.data / "postgresql.conf").open("a") as file:
            file.writelines(f"{name} = '{value}'\n" for name, value in settings.items())
        self.pg("pg_ctl", "-D", self.data, "-l", self.root / "log", "-sw", "start")

    def catch_up(self, leader: Member) -> None:
        position = leader.sql("SELECT pg_current_wal_flush_lsn()", "postgres")
        there = f"SELECT pg_last_wal_replay_lsn() >= '{position}'"
        wait(lambda: self.sql(there, "postgres"), deadline=120, what="the standby")

    def send(self, ending: str, text: str) -> None:
        file = self.root / f"data.upgrade.{ending}"
        file.write_text(text)
        file.chmod(0o600)
        shutil.chown(file, USER)

    def packed(self) -> str:
        return (self.root / "data.upgrade.pack").read_text()

    def run(self, verb: str, before: str = "", **more: Any) -> subprocess.CompletedProcess[str]:
        """Run the program as pgstead does; `before` is code that runs first."""
        options = {
            "old": str(PROGRAMS[self.old]),
            "new": str(PROGRAMS[self.new]),
            "pgbackrest": "",
            "data": str(self.data),
            "sockets": str(self.root),
            "port": 5432,
            "user": "postgres",
        }
        source = agent.source("upgrades/major.py")
        code = f"{before}\nimport sys; exec(sys.stdin.read())"
        words = [sys.executable, "-c", code, verb, json.dumps(options | more)]
        return subprocess.run(words, input=source, capture_output=True, text=True, check=False)

    def call(self, verb: str, **more: Any) -> Any:
        done = self.run(verb, **more)
        if done.returncode != 0:
            raise Refused(done.stderr)
        return json.loads(done.stdout)

    def file_of(self, table: str) -> Path:
        return self.data / self.sql(f"SELECT pg_relation_filepath('{table}')")

    def layout(self) -> dict[str, Any]:
        """Where the WAL is, and the versions that have folders on the other disk."""
        spaces = {str(one.parent): one.name[:5] for one in sorted(self.disk.glob("*/PG_*"))}
        assert len(spaces) == len(list(self.disk.glob("*/PG_*")))
        assert not list(self.disk.glob("wal/pgstead*"))
        assert {one.suffix for one in self.root.glob("data*")} <= {"", ".secret", ".pgpass"}
        return {"wal": (self.data / "pg_wal").readlink(), "versions": list(spaces.values())}


@contextmanager
def member(root: Path, old: int, new: int) -> Iterator[Member]:
    if not (PROGRAMS[old].is_dir() and PROGRAMS[new].is_dir()):
        pytest.skip(f"PostgreSQL {old} and {new} are not both installed")
    memory = Path("/dev/shm")
    has_room = memory.is_dir() and shutil.disk_usage(memory).free > 1 << 30
    with tempfile.TemporaryDirectory(dir=memory if has_room else root.parent) as disk:
        made = Member(root, Path(disk), old, new)
        root.mkdir()
        for folder in (root, disk):
            shutil.chown(folder, USER)
        made.send("secret", "unused")
        made.send("pgpass", "*:*:*:postgres:unused")
        try:
            yield made
        finally:
            if (made.data / "postmaster.pid").exists():
                made.pg("pg_ctl", "-D", made.data, "-s", "-mi", "stop")


@contextmanager
def lived_in_leader(folder: Path, old: int, new: int) -> Iterator[Member]:
    with member(folder / "leader", old, new) as leader:
        wal = ("--waldir", leader.disk / "wal")
        leader.pg("initdb", "-D", leader.data, "-U", "postgres", "-kN", "-Atrust", "-EUTF8", *wal)
        leader.start()
        for name in ("early", "late"):
            lived_in.tablespace_folder(leader.disk / name, like=leader.data)
        lived_in.before_backup(leader.admin, tablespace=leader.disk / "early", slot=False)
        lived_in.after_backup(leader.admin, tablespace=leader.disk / "late")
        yield leader


@contextmanager
def standby_of(leader: Member) -> Iterator[Member]:
    with member(leader.root.with_name("standby"), leader.old, leader.new) as standby:
        places = (f"-T{leader.disk / one}={standby.disk / one}" for one in ("early", "late"))
        how = ("-N", "-cfast", "--waldir", standby.disk / "wal", *places)
        standby.pg("pg_basebackup", "-d", leader.admin, "-D", standby.data, *how)
        standby.start(follows=leader)
        yield standby


def convert(leader: Member, standby: Member) -> None:
    """Stop both, upgrade the leader's data, and send the standby its part."""
    position = leader.call("stop")["position"]
    assert standby.call("stop", until=position)["position"] == position
    leader.call("convert", pack=True)
    standby.send("pack", leader.packed())


def compared(leader: Member, standby: Member) -> list[str]:
    position = leader.call("measure")["position"]
    standby.send("pack", leader.packed())
    return list(standby.call("compare", until=position).values())


def copy_rows(leader: Member, first: int) -> None:
    rows = "".join(f"{n}\t{n:0100}\n" for n in range(first, first + 33_000))
    with (
        psycopg.connect(leader.admin, dbname=DATABASE) as session,
        session.cursor().copy("COPY copied FROM STDIN") as copy,
    ):
        copy.write(rows)


MORE = """
CREATE TABLE parent (a int, b int); CREATE TABLE child () INHERITS (parent);
INSERT INTO child SELECT n, n FROM generate_series(1, 100) n;
CREATE STATISTICS of_child ON a, b FROM child;
CREATE STATISTICS of_events ON id, day FROM events;
CREATE FUNCTION brittle(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END';
CREATE TABLE broken AS SELECT generate_series(1, 100) AS n; CREATE INDEX ON broken (brittle(n));
CREATE OR REPLACE FUNCTION brittle(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN $1 + least_price(); END';
"""

SORTED_LONG_AGO = """
CREATE TABLE words (word text COLLATE "fi-x-icu" PRIMARY KEY);
UPDATE pg_collation SET collversion = '1' WHERE collname = 'fi-x-icu';
"""


def recorded_version(found: Any) -> str:
    """Of the collation that `SORTED_LONG_AGO` has outdated."""
    (one,) = (one for one in found["collations"][DATABASE] if one["name"] == '"fi-x-icu"')
    assert [index["name"] for index in one["indexes"]] == ["words_pkey"]
    return str(one["recorded"])


@pytest.mark.parametrize(
    ("old", "new"), [(17, 18), pytest.param(15, 17, marks=pytest.mark.exhaustive)]
)
def test_both_keep_all_contents_and_their_disks(open_folder: Path, old: int, new: int) -> None:
    with lived_in_leader(open_folder, old, new) as leader, standby_of(leader) as standby:
        leader.sql(MORE)
        leader.sql(SORTED_LONG_AGO)
        copy_rows(leader, 1_000_000)
        standby.catch_up(leader)
        files = [one.file_of("copied") for one in (leader, standby)]
        assert old < 16 or files[0].stat().st_size > files[1].stat().st_size
        inodes = [standby.file_of(table).stat().st_ino for table in ("copied", "late")]
        before, layouts = contents(leader.admin), [leader.layout(), standby.layout()]

        found = leader.call("prepare")
        code_waits_for_the_answer(leader)
        assert compared(leader, standby) == []
        assert found["problems"] == standby.call("inspect")["problems"] == []
        assert recorded_version(found) == "1"
        (outdated,) = found["outdated"]
        assert outdated.startswith("pg_stat_statements 1.1")
        assert "view slowest depends on" in outdated
        assert len(list(leader.disk.glob("*/PG_*"))) == 2, "the check wrote into a tablespace"

        convert(leader, standby)
        standby.call("lay")
        assert leader.call("swap", strict=True) == standby.call("swap") == {"new": True}
        leader.start()
        assert leader.sql("SHOW synchronous_standby_names") == "pgstead_nobody"
        standby.start(follows=leader)
        leader.sql("ALTER SYSTEM SET synchronous_standby_names = walreceiver")  # Patroni's part
        leader.sql("SELECT pg_reload_conf()")
        left = leader.call("finish")
        assert left["outdated"] == [outdated]
        assert recorded_version(left) == recorded_version(standby.call("collations"))
        assert recorded_version(left).startswith("1+")
        assert [one.partition(" ")[0] for one in left["unanalyzed"]] == ["public.broken"]
        has_statistics(leader)
        for one, layout in zip((leader, standby), layouts, strict=True):
            one.call("clean")
            assert one.layout() == {**layout, "versions": [f"PG_{new}"] * 2}
        assert "pgstead_nobody" not in (leader.data / "postgresql.conf").read_text()
        assert differences(before, contents(leader.admin)) == []
        assert [standby.file_of(table).stat().st_ino for table in ("copied", "late")] == inodes

        copy_rows(leader, 2_000_000)  # into the pages that the standby did not have
        leader.sql("UPDATE late SET what = 'new'")
        standby.catch_up(leader)
        standby.sql("SELECT pg_promote()")
        assert differences(contents(leader.admin), contents(standby.admin), unlogged=False) == []
        standby.sql("DROP TABLE broken")
        database = make_conninfo(standby.admin, dbname=DATABASE)
        standby.pg("pg_amcheck", "--install-missing", "--heapallindexed", database)


def code_waits_for_the_answer(leader: Member) -> None:
    """A generated column is evaluated when its table is made, also in the trial."""
    owner = make_conninfo(leader.admin, user="shopkeeper", dbname=DATABASE)
    with psycopg.connect(owner, autocommit=True) as session:
        session.execute(
            "CREATE TABLE derived (n int GENERATED ALWAYS AS (traps.spring('generated')) STORED)"
        )
        named = "lived_in: column n of public.derived (role shopkeeper)"
        assert leader.call("confirm")["problems"] == [
            f"since the check, roles have added code: {named}"
        ]
        assert leader.call("prepare")["code"] == [named]
        assert traps.sprung() == ""
        assert "does not take the schema" in leader.call("confirm")["problems"][0]
        assert '"generated"' in traps.sprung()
        session.execute("DROP TABLE derived")


def has_statistics(leader: Member) -> None:
    tables = "SELECT array_agg(DISTINCT tablename::text) FROM pg_stats WHERE inherited = {}"
    assert {"events", "parent"} <= set(leader.sql(tables.format(True)))
    assert {"events_2024", "orders", "late", "child"} <= set(leader.sql(tables.format(False)))
    extended = leader.sql("SELECT array_agg(statistics_name::text) FROM pg_stats_ext")
    assert set(extended) == {"of_child", "of_events", "sampled"}


def test_what_the_upgrade_would_stumble_over_is_found_before(open_folder: Path) -> None:
    with lived_in_leader(open_folder, 15, 17) as leader, standby_of(leader) as standby:
        standby.catch_up(leader)
        standby.sql("SELECT pg_wal_replay_pause()")
        assert compared(leader, standby) == ["its replay of WAL is paused"]
        standby.sql("SELECT pg_wal_replay_resume()")
        damaged = standby.file_of("late")
        os.truncate(damaged, PAGE)
        (why,) = compared(leader, standby)
        assert why.startswith(f"{damaged} has 8192 bytes, but the leader uses")

        foreign = standby.disk / "early/PG_17_202406281"
        foreign.mkdir()
        (foreign / "1").mkdir()
        assert f"{foreign} is in the way" in standby.call("inspect")["problems"][0]
        standby.call("clean")
        shutil.rmtree(foreign)

        leader.sql("SELECT pg_create_logical_replication_slot('feed', 'test_decoding')")
        leader.sql("CREATE DATABASE half")
        leader.sql("UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'half'")
        inside = make_conninfo(leader.admin, options="-c allow_in_place_tablespaces=on")
        with psycopg.connect(inside, autocommit=True) as session:
            session.execute("CREATE TABLESPACE inside LOCATION ''")
        tablespace, database, slot = leader.call("prepare")["problems"]
        assert "is inside the data folder" in tablespace
        assert "DROP DATABASE half" in database
        assert "slot feed would lose the changes" in slot

        with pytest.raises(Refused, match="slot feed would lose the changes"):
            leader.call("drain")  # its subscriber has left at the last moment


KILLED = """
import os, sys
left = [{}]
def die(event, arguments):
    if event in ("os.rename", "os.symlink", "shutil.rmtree") or (
        event in ("os.link", "os.remove") and str(arguments[0]).endswith("00003")
    ):
        left[0] -= 1
        if not left[0]:
            os.kill(os.getpid(), 9)
sys.addaudithook(die)
"""


def killed_before_each_change(member: Member, verb: str) -> Iterator[int]:
    """Run a verb again and again; each run gets one rename, link or removal further."""
    for number in range(1, 100):
        done = member.run(verb, KILLED.format(number))
        if done.returncode != -signal.SIGKILL:
            assert done.returncode == 0, done.stderr
            return
        yield number


def whole_versions(member: Member) -> set[int]:
    """The versions whose data folder has its latest checkpoint in its WAL, and all tablespaces."""
    found = set()
    for folder in member.root.glob("data*/global/pg_control"):
        data = folder.parents[1]
        version = int((data / "PG_VERSION").read_text())
        said = subprocess.check_output([PROGRAMS[version] / "pg_controldata", data], text=True)
        control = dict(line.split(":", 1) for line in said.splitlines())
        start = control["Latest checkpoint location"].strip()
        words = [PROGRAMS[version] / "pg_waldump", "-n1", "-s", start, "-p", data / "pg_wal"]
        has_wal = subprocess.run(words, capture_output=True, check=False).returncode == 0
        if has_wal and len(list(data.glob(f"pg_tblspc/*/PG_{version}_*"))) == 2:
            found.add(version)
    return found


def hanging_pg_upgrade_is_ended(leader: Member) -> None:
    def frozen() -> bool:
        if not (leader.data / "postmaster.pid").exists():
            return False
        found = [one for one in psutil.Process().children(recursive=True) if is_pg_upgrade(one)]
        found[0].suspend()
        return True

    assert leader.call("prepare")["problems"] == []
    leader.call("stop")
    with ThreadPoolExecutor() as pool:
        converting = pool.submit(leader.call, "convert", pack=False, patience=10)
        wait(frozen, deadline=120, what="pg_upgrade's old server", interval=(0.01, 0.01))
        with pytest.raises(Refused, match="pg_upgrade has made no progress for 10 s"):
            converting.result()
    assert not list(leader.root.glob("data*/postmaster.pid"))
    assert leader.call("back") == {"whole": True}
    leader.start()


def is_pg_upgrade(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.name() == "pg_upgrade"
    return False


def test_the_old_version_comes_back_from_wherever_a_machine_was_killed(open_folder: Path) -> None:
    with lived_in_leader(open_folder, 15, 17) as leader, standby_of(leader) as standby:
        before, layouts = contents(leader.admin), [leader.layout(), standby.layout()]
        hanging_pg_upgrade_is_ended(leader)
        assert leader.call("prepare")["problems"] == []
        convert(leader, standby)
        for verb in ("lay", "swap", "back"):
            points = [whole_versions(standby) for _ in killed_before_each_change(standby, verb)]
            assert len(points) > 2
            assert all(15 in versions for versions in points), verb
        assert leader.call("swap") == {"new": True}
        for one, layout in zip((leader, standby), layouts, strict=True):
            assert one.call("back") == {"whole": True}
            one.call("clean")
            assert one.layout() == layout
        leader.start()
        standby.start(follows=leader)
        assert differences(before, contents(leader.admin)) == []
        standby.catch_up(leader)
        assert differences(before, contents(standby.admin), unlogged=False) == []
