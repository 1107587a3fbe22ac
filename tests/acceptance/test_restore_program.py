"""Restores and checks of a lived-in database, on one server without a stack."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.clusters.backups import calls
from pgstead.modules.backups.pgbackrest import CONFIGURATION, PROGRAM
from support import lived_in
from support.backup_server import USER, BackupServer, backup_server

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(600)]

KEEP = ".kept-test"
PGAUDIT = any(Path("/usr/lib/postgresql").glob("*/lib/pgaudit.so"))


def backrest(server: BackupServer, *words: str) -> str:
    system = server.sql("SELECT system_identifier FROM pg_control_system()")
    own = (f"--config={server.place(CONFIGURATION)}", f"--stanza={system}")
    if "backup" in words:
        own += (f"--pg1-path={server.data}", f"--pg1-socket-path={server.root}/run")
    done = server.as_server("pgbackrest", *own, *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def back_up(server: BackupServer) -> str:
    server.ask("ready")
    backrest(server, "--pg1-user=postgres", "--type=full", "backup")
    return str(json.loads(backrest(server, "--output=json", "info"))[0]["backup"][-1]["label"])


def point(server: BackupServer, name: str) -> dict[str, str]:
    server.sql(f"SELECT pg_create_restore_point($${name}$$)")
    return {"recovery_target_name": name}


def request(*labels: str, target: dict[str, str] | None = None, **more: Any) -> dict[str, Any]:
    return {"labels": labels, "timeline": "latest", "target": target or {}, "keep": KEEP, **more}


def restore(server: BackupServer, wanted: dict[str, Any]) -> dict[str, Any]:
    """The verbs in pgstead's order."""
    running = (server.data / "postmaster.pid").exists()
    if server.ask("room", **wanted)["stop_first"] and running:
        server.stop()
    server.ask("restore", **wanted)
    server.ask("recover", **wanted)
    if (server.data / "postmaster.pid").exists():
        server.stop()
    server.ask("replace", **wanted)
    done: dict[str, Any] = server.ask("confirm", keep=wanted["keep"])
    server.start()
    server.ask("clean")
    return done


def files(*folders: Path) -> dict[Path, str]:
    """All that is in these folders, with modes and link targets."""

    def content(path: Path) -> str:
        if path.is_symlink():
            return str(path.readlink())
        digest = hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
        return f"{path.stat().st_mode:o} {digest}"

    return {one: content(one) for folder in folders for one in (folder, *folder.rglob("*"))}


def links(data: Path) -> set[Path]:
    return {one.resolve() for one in (data / "pg_wal", *data.glob("pg_tblspc/*"))}


def leftovers(server: BackupServer) -> list[Path]:
    names = (".restoring", ".replaced", ".verify", ".preview")
    return [one for one in server.root.rglob("*") if any(name in one.name for name in names)]


@contextmanager
def disk(folder: Path, megabytes: int) -> Iterator[Path]:
    """A file system of its own, in a folder that the server's user cannot write."""
    folder.mkdir(parents=True, exist_ok=True)
    words = ["mount", "-t", "tmpfs", "-o", f"size={megabytes}m,mode=700", "tmpfs", str(folder)]
    if os.geteuid() != 0 or subprocess.run(words, check=False).returncode != 0:
        pytest.skip("only root can mount a file system")
    try:
        shutil.chown(folder, USER, USER)
        yield folder
    finally:
        subprocess.run(["umount", "--lazy", str(folder)], check=True)


def test_a_lived_in_database_is_checked_and_restored(memory_folder: Path) -> None:
    libraries = "pg_stat_statements" + (", pgaudit" if PGAUDIT else "")
    parameters = {**lived_in.PARAMETERS, "shared_preload_libraries": libraries}
    with backup_server(memory_folder, parameters=parameters) as server:
        early, late, gone = (server.folder(f"/disks/{name}") for name in ("a", "b c", "gone"))
        wal = server.place("/disks/wal")
        server.stop()
        lived_in.move_wal(server.data, wal)
        server.start()
        lived_in.before_backup(server.uri(), tablespace=early)
        server.sql(f"ALTER SYSTEM SET external_pid_file = '{server.root}/disks/pid'")
        first = back_up(server)
        for name, value in lived_in.RAISED_LIMITS.items():
            server.sql(f"ALTER SYSTEM SET {name} = {value}")
        server.stop()
        server.start()
        server.sql(f"CREATE TABLESPACE gone LOCATION '{gone}'")
        server.sql("CREATE TABLE passing TABLESPACE gone AS SELECT 1 AS id")
        server.sql("SELECT pg_switch_wal()")
        lived_in.after_backup(server.uri(), tablespace=late)
        target, then = point(server, "it's"), lived_in.contents(server.uri())
        server.sql("DROP TABLE passing")
        server.sql("DROP TABLESPACE gone")
        gone.rmdir()
        server.sql("DELETE FROM late WHERE id > 100", lived_in.DATABASE)
        server.sql("CHECKPOINT")
        server.ask("flush")
        now = lived_in.contents(server.uri())

        a_check_writes_only_in_its_own_folder(server, first)
        done = restore(server, request(first, target=target))
        assert differences(server, then) == []
        assert links(server.data) == {wal, early, late, gone}
        assert server.sql("SHOW max_connections") == "100"  # as ALTER SYSTEM was at the backup
        assert server.sql("SHOW external_pid_file") == f"{server.root}/disks/pid"
        kept = [Path(f"{one}{KEEP}") for one in (server.data, wal, early, late)]
        assert sorted(done["kept"]) == sorted(map(str, kept))
        assert links(kept[0]) == set(kept[1:])
        assert done["remarks"] == []

        # The new timeline begins with the segment that created a tablespace.
        server.sql("CREATE TABLE since AS SELECT 1 AS id")
        server.ask("flush")
        what_is_written_until_the_stop_is_restored(server, first)
        restore(server, request(first, timeline="1", keep=""))
        assert differences(server, now) == []
        assert links(server.data) == {wal, early, late}
        assert leftovers(server) == []


def differences(server: BackupServer, before: lived_in.Contents) -> list[str]:
    after = lived_in.contents(server.uri())
    return lived_in.differences(before, after, unlogged=False, slots=False)


def a_check_writes_only_in_its_own_folder(server: BackupServer, label: str) -> None:
    server.stop()
    folders = (server.place("/disks"), server.data)
    before = files(*folders)
    found = server.ask("check", label=label)
    assert files(*folders) == before
    assert found["ok"], found["said"]
    assert (found["databases"], found["damaged"]) == (3, [])
    assert found["rows"] > 20_000
    assert leftovers(server) == []
    server.start()


def what_is_written_until_the_stop_is_restored(server: BackupServer, label: str) -> None:
    wanted = request(label, keep="")
    server.ask("restore", **wanted)
    server.ask("recover", **wanted)
    server.sql(f"CREATE TABLESPACE last LOCATION '{server.folder('/disks/last')}'")
    server.sql("CREATE TABLE last TABLESPACE last AS SELECT 1 AS id")
    before, layout = lived_in.contents(server.uri()), links(server.data)
    restore(server, wanted)
    assert differences(server, before) == []
    assert links(server.data) == layout


@pytest.fixture
def server(memory_folder: Path) -> Iterator[BackupServer]:
    """A small server with a table in a tablespace."""
    with backup_server(memory_folder, parameters={"max_prepared_transactions": 0}) as one:
        one.sql(f"CREATE TABLESPACE fast LOCATION '{one.folder('/disks/fast')}'")
        one.sql("CREATE TABLE precious TABLESPACE fast AS SELECT generate_series(1, 1000) AS id")
        yield one


def damage(file: Path, at: int = 100) -> None:
    with file.open("r+b") as opened:
        opened.seek(at)
        opened.write(b"damaged")


def test_damage_is_found_while_the_server_runs(server: BackupServer) -> None:
    older, newer = back_up(server), back_up(server)
    server.sql("DELETE FROM precious WHERE id > 500")
    server.ask("flush")
    (folder,) = server.repository.glob(f"*/backup/*/{newer}")
    stored = (one for one in folder.rglob("*") if one.is_file() and "manifest" not in one.name)
    damage(max(stored, key=lambda one: one.stat().st_size))
    with server.place(CONFIGURATION).open("a") as file:
        file.write("job-retry=0\n")

    found = server.ask("check")
    assert not found["ok"]
    assert f"the backup {newer} is damaged" in found["said"]
    with pytest.raises(calls.Failed, match=f"the backup {newer} is damaged"):
        server.ask("restore", **request(newer))
    done = restore(server, request(newer, older))
    assert server.sql("SELECT count(*) FROM precious") == 500
    assert f"{newer} is damaged" in done["remarks"][0]
    assert f"{older} was restored instead" in done["remarks"][1]

    damaged_wal_is_not_taken_for_the_end_of_the_archive(server, older)


def damaged_wal_is_not_taken_for_the_end_of_the_archive(server: BackupServer, label: str) -> None:
    server.sql("SELECT pg_switch_wal()")
    server.sql("ALTER SYSTEM SET archive_command = ''")
    server.sql("SELECT pg_reload_conf()")
    server.sql("DELETE FROM precious WHERE id > 400")
    name, at = server.sql("SELECT pg_walfile_name_offset(pg_current_wal_lsn() - 200)")
    server.sql("SELECT pg_switch_wal()")
    damage(server.data / "pg_wal" / name, int(at))
    server.sql("ALTER SYSTEM RESET archive_command")
    server.sql("SELECT pg_reload_conf()")
    server.ask("flush")
    assert f"{name} in the WAL archive is damaged" in server.ask("check", label=label)["said"]
    with pytest.raises(calls.Failed, match=f"{name} in the WAL archive is damaged"):
        restore(server, request(label, keep=""))
    assert server.ask("back")
    assert server.sql("SELECT count(*) FROM precious") == 400
    assert leftovers(server) == []


def test_a_page_that_was_damaged_before_the_backup_is_a_finding(server: BackupServer) -> None:
    file = server.data / server.sql("SELECT pg_relation_filepath('precious')")
    server.stop()
    damage(file, 8000)
    server.start()
    back_up(server)
    found = server.ask("check")
    assert (found["ok"], found["damaged"]) == (True, ["postgres.public.precious"]), found["said"]
    assert found["lost_commits"] == 0


# The second table is a role's: an update would run that role's constraints and triggers.
JOBS = """
CREATE SCHEMA cron; CREATE TABLE cron.job AS SELECT true AS active;
CREATE SCHEMA pgagent; CREATE TABLE pgagent.pga_job AS SELECT true AS jobenabled;
CREATE ROLE app; ALTER TABLE pgagent.pga_job OWNER TO app"""


def test_a_second_stack_uses_nothing_of_the_originals(
    server: BackupServer, memory_folder: Path
) -> None:
    server.sql(f"ALTER SYSTEM SET log_directory = '{server.root}/disks'")
    server.sql("ALTER SYSTEM SET work_mem = '7MB'")
    server.sql(JOBS)
    label = back_up(server)
    server.sql(f"CREATE TABLESPACE late LOCATION '{server.folder('/disks/late')}'")
    server.sql("CREATE TABLE later TABLESPACE late AS SELECT 1 AS id")
    server.ask("flush")
    system = server.ask("stanza")
    server.stop()
    before = files(server.place("/disks"))
    for name, apart in (("copy", True), ("lost", False)):
        with backup_server(memory_folder, name) as other:
            own = (other.data / "postgresql.conf").read_bytes()
            (other.notes / "source").write_text(system)
            wanted = request(label, apart=apart, keep="")
            for verb in ("restore", "recover", "replace"):
                if verb == "replace":
                    other.stop()
                other.ask(verb, **wanted)
            assert len(other.ask("confirm")["remarks"]) == 2
            (other.data / "postgresql.conf").write_bytes(own)  # as Patroni does
            other.start()
            assert other.sql("SELECT count(*) FROM precious, later") == 1000
            assert all(other.root in one.parents for one in links(other.data))
            assert other.sql("SHOW work_mem") == "7MB"
            assert not (apart and other.sql("SELECT active FROM cron.job"))
            assert other.sql("SELECT jobenabled FROM pgagent.pga_job")
            assert (other.sql("SHOW log_directory") == "log") == apart
        assert files(server.place("/disks")) == before


def test_a_recovery_without_progress_ends_with_the_last_words(server: BackupServer) -> None:
    wanted = request(back_up(server))
    server.ask("restore", **wanted)
    server.stop()
    (file,) = server.repository.glob("*/archive/*/archive.info")
    file.unlink()
    os.mkfifo(file)  # reading it waits for ever, as on a file server that is gone
    shutil.chown(file, USER)
    with pytest.raises(calls.Failed, match="no progress for 2 s while replaying WAL"):
        server.ask("recover", server={"patience": 2}, **wanted)
    assert server.ask("back", keep=KEEP)
    assert leftovers(server) == []


def test_transactions_that_were_prepared_under_a_higher_limit(server: BackupServer) -> None:
    label = back_up(server)
    for setting in ("SET max_prepared_transactions = 2", "RESET max_prepared_transactions"):
        server.sql(f"ALTER SYSTEM {setting}")
        server.stop()
        server.start()
        if setting.startswith("SET"):
            with psycopg.connect(server.uri(), autocommit=True) as session:
                session.execute("BEGIN; TRUNCATE precious; PREPARE TRANSACTION 'one'")
            target = point(server, "prepared")
            server.sql("COMMIT PREPARED 'one'")
    server.ask("flush")
    with pytest.raises(calls.Failed, match="would not start with max_prepared_transactions = 0"):
        restore(server, request(label, target=target))
    restore(server, request(label))
    assert server.sql("SELECT count(*) FROM precious") == 0


_KILLED = """
import itertools, os, signal
left = itertools.count({calls}, -1)
def deadly(function):
    def call(*words):
        if next(left) == 0:
            os.kill(os.getpid(), signal.SIGKILL)
        return function(*words)
    return call
os.rename, os.symlink = deadly(os.rename), deadly(os.symlink)
"""


def killed(server: BackupServer, after: int, verb: str, wanted: dict[str, Any]) -> bool:
    """Run a verb that is killed after so many changes of folders. Whether it was."""
    program = server.place(PROGRAM)
    start = f"import runpy; runpy.run_path('{program}', run_name='__main__')"
    words = [str(server.place(calls.PROGRAM_SETTINGS)), verb, json.dumps(wanted)]
    done = server.as_server("/usr/bin/python3", "-c", _KILLED.format(calls=after) + start, *words)
    assert done.returncode in (0, -9), done.stderr
    return done.returncode != 0


@pytest.mark.parametrize(
    "step", [31, pytest.param(1, marks=[pytest.mark.exhaustive, pytest.mark.timeout(1800)])]
)
def test_killed_while_it_replaces_the_data_it_is_undone(server: BackupServer, step: int) -> None:
    server.stop()
    lived_in.move_wal(server.data, server.place("/disks/wal"))
    server.start()
    label, target = back_up(server), point(server, "before")
    server.sql("TRUNCATE precious")
    server.ask("flush")
    server.stop()
    wanted, before = request(label, target=target), files(server.place("/disks"), server.data)
    for after in range(1, 1000, step):
        server.ask("restore", **wanted)
        server.ask("recover", **wanted)
        if not killed(server, after, "replace", wanted):
            break
        killed(server, after // 2, "back", {"keep": KEEP})
        assert server.ask("back", keep=KEEP)
        assert files(server.place("/disks"), server.data) == before
    assert after > 50
    assert server.ask("back", keep=KEEP)
    server.ask("restore", **wanted)
    server.ask("recover", **wanted)
    while killed(server, 20, "replace", wanted):  # each run goes on where the last one ended
        pass
    restore(server, wanted)
    assert server.sql("SELECT count(*) FROM precious") == 1000


def test_disks_of_their_own_stay_so_and_room_is_checked_on_each(memory_folder: Path) -> None:
    with (
        disk(memory_folder / "mounts/wal", 400) as wal,
        disk(memory_folder / "mounts/fast", 200) as fast,
        backup_server(memory_folder) as server,
    ):
        server.stop()
        aside = server.data.rename(server.place("/aside"))
        with disk(server.data, 400):
            subprocess.run(["cp", "-a", f"{aside}/pg_wal/.", wal], check=True)
            shutil.rmtree(aside / "pg_wal")
            (aside / "pg_wal").symlink_to(wal)
            subprocess.run(["cp", "-a", f"{aside}/.", server.data], check=True)
            server.start()
            try:
                restore_on_disks(server, wal, fast)
            finally:
                server.stop("immediate")


def restore_on_disks(server: BackupServer, wal: Path, fast: Path) -> None:
    server.sql(f"CREATE TABLESPACE fast LOCATION '{fast}'")
    server.sql("CREATE TABLE precious TABLESPACE fast AS SELECT generate_series(1, 100000) AS id")
    label, target = back_up(server), point(server, "before")
    server.sql("DELETE FROM precious")
    server.ask("flush")
    done = restore(server, request(label, target=target))
    assert server.sql("SELECT count(*) FROM precious") == 100000
    assert {Path(one).parent for one in done["kept"]} == {server.data, wal, fast}
    assert links(server.data) == {wal, fast}

    label, target = back_up(server), point(server, "again")
    system = server.ask("stanza")
    assert KEEP not in backrest(server, "repo-get", f"backup/{system}/{label}/backup.manifest")
    server.sql("DELETE FROM precious")
    server.ask("flush")
    with (fast / "lost+found").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(fast).free - 2**21)
    with pytest.raises(calls.Failed, match=f"on the disk of {fast}, and 2 MB are free"):
        server.ask("room", **request(label, target=target))
    wanted = request(label, target=target, keep="")
    assert server.ask("room", **wanted)["stop_first"]
    restore(server, wanted)
    assert server.sql("SELECT count(*) FROM precious") == 100000
    assert all(Path(one).exists() for one in done["kept"])
    assert leftovers(server) == []
