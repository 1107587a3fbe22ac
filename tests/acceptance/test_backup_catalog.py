"""What a real repository holds, and what the schedule makes of it."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

import psutil
import psycopg
import pytest

from pgstead.agent.backups.left_damage import LeftDamage
from pgstead.agent.daemon.member import LocalMember, Tls
from pgstead.agent.health import facts
from pgstead.agent.health.queries import ServerReader, SqlAsker
from pgstead.agent.health.rules import findings
from pgstead.clusters.backups import calls, catalog
from pgstead.clusters.backups.timelines import holes
from pgstead.machine import File, path
from pgstead.modules.backups.pgbackrest import (
    LOGS,
    PROGRAM,
    PROGRAM_SETTINGS,
    SCRIPT,
    restore_command,
)
from pgstead.modules.base import Facts
from pgstead.modules.parts.scripts import python
from pgstead.platforms.local.account import service_account
from pgstead.waiting import wait
from support import lived_in
from support.agent_package import install_program
from support.backup_server import USER, BackupServer, backup_server, held_archiver
from support.namespaces import holding

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]


@pytest.fixture
def server(memory_folder: Path) -> Iterator[BackupServer]:
    with backup_server(memory_folder, verify=False) as one:
        yield one


def archive(server: BackupServer) -> Path:
    """Commit something, and wait for the file of its segment in the archive."""
    server.sql("SELECT pg_logical_emit_message(true, 'test', '')")
    name = server.sql("SELECT pg_walfile_name(pg_switch_wal())")
    done = server.data / f"pg_wal/archive_status/{name}.done"
    wait(done.exists, deadline=60, what="the segment to be archived")
    return next(server.repository.glob(f"*/archive/*/*/*/{name}-*"))


def seen(server: BackupServer, *, thorough: bool = False) -> catalog.Backups:
    answer = server.ask("state", thorough=thorough)
    assert not answer["error"]
    return catalog.backups_of("main", answer, 4096)


def soon[T](condition: Callable[[], T], what: str) -> T:
    return wait(lambda: condition() or None, deadline=120, what=what, interval=(0.1, 0.3))


def configure(server: BackupServer, **settings: Any) -> None:
    file = server.place(PROGRAM_SETTINGS)
    new = file.with_suffix(".new")
    new.write_text(json.dumps(json.loads(file.read_text()) | settings))
    new.replace(file)


@contextmanager
def schedule(server: BackupServer) -> Iterator[psutil.Process]:
    """An agent with this task alone, which looks every second."""
    configure(server, pause=1)
    member = LocalMember("server", "main", "", 5432, str(server.data), "", "", "", "", Tls(""))
    files = [str(server.place(one)) for one in (PROGRAM, PROGRAM_SETTINGS)]
    settings = {
        "member": asdict(member),
        "folder": str(server.folder("/agent")),
        "tasks": {"backup": {"program": files}},
    }
    install_program(server.place("/agent/agent.py"), "backups/jobs.py", "daemon/main.py")
    server.push(File("/agent/settings.json", json.dumps(settings)))
    start = (
        python(Facts("local", {})),
        "-IS",
        path("/agent/agent.py"),
        path("/agent/settings.json"),
    )
    with subprocess.Popen([*map(server.resolved, start)], user=USER, cwd="/") as process:
        try:
            yield psutil.Process(process.pid)
        finally:
            assert process.poll() is None
            process.terminate()


def idle_look(server: BackupServer, service: psutil.Process) -> None:
    """Wait for a whole look of the schedule after the running backup, and for any it starts."""
    note = server.notes / "looked"
    soon(lambda: not jobs(service, "backup"), "the backup to end")
    for _ in range(2):
        last = note.stat().st_mtime
        soon(lambda last=last: note.stat().st_mtime > last, "the next look")
    soon(lambda: not jobs(service, "backup"), "the backup to end")


def await_backups(server: BackupServer, count: int) -> None:
    """By the repository's files, since asking the program again and again slows a backup down."""
    manifests = "*/backup/*/[0-9]*/backup.manifest"
    soon(lambda: len(list(server.repository.glob(manifests))) >= count, f"backup {count}")


def jobs(service: psutil.Process, verb: str) -> list[psutil.Process]:
    found = []
    for one in service.children():
        with suppress(psutil.NoSuchProcess):  # also one that has ended since the last look
            found += [one] if one.cmdline()[-2:-1] == [verb] else []
    return found


def as_another_member(server: BackupServer) -> None:
    """Leave the machine with no more than the repository tells."""
    for one in server.notes.glob("*.json"):
        one.unlink()


@pytest.mark.guards_data
def test_a_gap_begins_with_the_last_commit_and_one_full_backup_ends_it(
    server: BackupServer,
) -> None:
    assert catalog.taken_backups(server, "server") == ()
    early = archive(server).name[:24]
    server.ask("backup", kind="full")
    before = time.time()
    kept = archive(server)
    after = time.time()
    lost, _ = archive(server), archive(server)
    assert "any moment" in catalog.restorable(seen(server))
    lost.unlink()
    found = seen(server)
    (hole,) = found.holes
    assert before < hole.begin < after
    assert hole.end is None
    assert "any moment" not in catalog.restorable(found)
    other = {"stanza_of": server.ask("stanza")}
    assert holes(found.taken, catalog.archived_timelines(server, "server", other)) == (hole,)
    assert server.ask("closed", segment=early)
    with pytest.raises(calls.Failed, match="no backup began after"):
        server.ask("closed", segment=kept.name[:24])

    as_another_member(server)
    (server.notes / "hole").touch()
    with schedule(server) as service:
        await_backups(server, 2)
        idle_look(server, service)
    found = seen(server)
    assert [one.kind for one in found.taken] == ["full", "full"]
    assert found.holes[0].end
    assert not found.hole


def test_a_long_archive_is_listed_once_and_then_only_at_its_end(server: BackupServer) -> None:
    newest = archive(server).parent
    for high in range(1, 21):
        folder = newest.with_name(f"00000001{high:08X}")
        folder.mkdir()
        for low in range(256):
            (folder / f"{folder.name}{low:08X}-{'0' * 40}.zst").touch()
    server.stop()

    def rows(**request: bool) -> list[tuple[int, int]]:
        (line,) = server.ask("state", **request)["listing"]["timelines"]
        return [(one["begin"] >> 24, one["end"] >> 24) for one in line["archived"][1:]]

    assert rows(thorough=True) == [(256, 21 * 256)]
    next(newest.parent.glob("*/000000010000000500000007-*")).unlink()
    last = next(newest.parent.glob("*/0000000100000014000000FF-*"))
    last.rename(f"{last}.pgbackrest.tmp")
    assert rows() == [(256, 21 * 256 - 1)]
    assert rows(thorough=True) == [(256, 5 * 256 + 7), (5 * 256 + 8, 21 * 256 - 1)]


@pytest.mark.guards_data
def test_a_backlog_of_two_timelines_that_is_archived_side_by_side_is_no_gap(
    server: BackupServer,
) -> None:
    """A new leader has one after a failover while the repository was unavailable."""
    folder = archive(server).parent.with_name("0000000200000000")
    folder.mkdir()
    first = f"{folder.name}00000009"
    (folder / f"{first}-{'0' * 40}.zst").touch()
    waits = server.data / f"pg_wal/archive_status/{first}.ready"

    def is_listed() -> bool:
        return bool(server.ask("state")["listing"]["timelines"][-1]["archived"])

    with held_archiver(server):
        server.sql("CREATE TABLE waiting ()")
        server.sql("SELECT pg_switch_wal()")
        assert is_listed()
        waits.touch()
        assert not is_listed()


@pytest.mark.guards_data
def test_a_damaged_page_is_named_until_it_is_repaired(server: BackupServer) -> None:
    odd = "dä mage=d"
    server.sql(f'CREATE DATABASE "{odd}"')
    server.sql(f"CREATE TABLESPACE fast LOCATION '{server.folder('/fast')}'")
    server.sql(
        """CREATE SCHEMA "Shop"; CREATE TABLE "Shop".orders (id int) TABLESPACE fast;
        INSERT INTO "Shop".orders SELECT generate_series(1, 1000);
        CREATE TABLE items (id int PRIMARY KEY, long text);
        INSERT INTO items SELECT 1, string_agg(md5(n::text), '') FROM generate_series(1, 999) n""",
        odd,
    )
    toast = "(SELECT reltoastrelid FROM pg_class WHERE relname = 'items')"
    files = [
        server.sql(f"SELECT pg_relation_filepath({one})", odd)
        for one in ("'\"Shop\".orders'", "'items_pkey'", toast)
    ]
    server.stop()
    for one in files:
        with (server.data / one).open("r+b") as file:
            file.seek(8000)
            file.write(b"rust")
    server.start()
    named = {
        (odd, '"Shop".orders', ""),
        (odd, "public.items", "index items_pkey"),
        (odd, "public.items", "TOAST data"),
    }
    with schedule(server) as service:
        await_backups(server, 1)
        idle_look(server, service)
        assert [one.damaged for one in seen(server).taken] == [True]
        server.ask("backup", kind="incr")
        as_another_member(server)
        found = seen(server)
        assert {(one.database, one.table, one.part) for one in found.damaged} == named
        assert f'table "Shop".orders of database {odd}' in catalog.warnings(found)["damaged"]
        server.sql('DROP TABLE "Shop".orders; TRUNCATE items', odd)
        await_backups(server, 3)
        idle_look(server, service)
        assert not catalog.warnings(seen(server))
    assert [one.damaged for one in seen(server).taken] == [True, True, False]


def test_a_damaged_page_is_followed_on_the_former_leader(server: BackupServer) -> None:
    server.sql("CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
    name = server.sql("SELECT pg_relation_filepath('orders')")
    server.stop()
    file = server.data / name
    sound = file.read_bytes()
    file.write_bytes(sound[:16000] + b"rust" + sound[16004:])
    server.start()
    server.ask("backup", kind="full")
    places = (str(server.data), str(server.place("/run")))
    damage = LeftDamage(*places, str(server.place(LOGS)), {})

    @contextmanager
    def opener(database: str) -> Iterator[SqlAsker]:
        with psycopg.connect(server.uri(database), autocommit=True) as session:
            yield lambda sql: str(
                list(session.execute(sql.encode()).results())[-1].fetchall()[0][0]
            )

    def reported() -> list[str]:
        with service_account(None).acting():
            damage.update()
        machine = facts.MachineFacts("db", inside=ServerReader(seconds=0).facts(opener))
        return [
            each.text for each in findings(facts.Facts((machine,))) if each.key == "damaged pages"
        ]

    assert reported() == [], "on the leader, the backups report it"
    server.stop()
    (server.data / "standby.signal").touch()
    server.start()
    expected = [f"db: a page that a backup found damaged is still damaged here, in {name}"]
    assert reported() == expected
    damage = LeftDamage(*places, str(server.folder("/rotated")), damage.note)
    server.pg("pg_ctl", "-D", server.data, "promote")
    assert reported() == expected
    file.write_bytes(sound)
    assert reported() == []


@pytest.mark.guards_data
def test_what_a_new_leader_must_know_is_in_the_repository(server: BackupServer) -> None:
    old = server.notes / "verified"
    old.write_text(f"0 {int(time.time()) - 60}\nof a former repository\n")
    server.ask("backup", kind="full")
    assert seen(server).verified is None
    at = int(time.time())
    old.write_text(f"1 {at}\nready after 4 s\ninvalid page = 7\n")
    (server.notes / "failed").write_text("WARN: slow\nERROR: no space\nHINT: make some\n")
    assert seen(server).failed == "ERROR: no space"
    with schedule(server) as service:
        soon(lambda: not old.exists(), "the old note to be taken over")
        idle_look(server, service)
    assert not (server.notes / "failed").exists()
    unreadable = server.folder("/var/lib/postgresql/data/closed")
    unreadable.chmod(0)
    with pytest.raises(calls.Failed, match="Permission denied"):
        server.ask("backup", kind="incr")
    unreadable.rmdir()

    as_another_member(server)
    found = seen(server)
    assert found.verified == catalog.Verified(at, False, "ready after 4 s\ninvalid page = 7")
    assert "Permission denied" in found.failed
    server.ask("backup", kind="incr")
    assert not seen(server).failed
    assert seen(server).verified == found.verified

    server.stop()
    moved = server.repository.rename(server.repository.with_name("moved"))
    server.repository = moved
    server.install(verify=False)
    assert len(seen(server).taken) == 2
    assert seen(server).verified is None


@pytest.mark.exhaustive
def test_backups_go_on_beside_a_check_that_hangs(server: BackupServer) -> None:
    """Meanwhile the agent is reloaded, and takes new settings and a new program."""
    server.ask("backup", kind="full")
    with schedule(server) as service:
        configure(server, verify=3600)
        (check,) = soon(lambda: jobs(service, "verify"), "a check")
        check.suspend()
        try:
            threads = {one.id for one in service.threads()} - {service.pid}
            service.send_signal(signal.SIGHUP)
            soon(lambda: threads.isdisjoint(one.id for one in service.threads()), "the reload")
            program = server.place(PROGRAM)
            program.write_text(f"open('{server.notes}/looked-again', 'w')\n{program.read_text()}")
            soon((server.notes / "looked-again").exists, "the new program to run")
            configure(server, incremental=1)
            await_backups(server, 2)
            configure(server, incremental=3600)
            assert jobs(service, "verify") == [check]
        finally:
            check.resume()
        soon(lambda: not check.is_running(), "the check to end")
        # While a backup runs, the check's record stays on the machine.
        soon(lambda: "pgstead-check" in str(server.ask("info")), "the record to be stored")
    as_another_member(server)
    found = seen(server)
    assert found.verified
    assert found.verified.ok, found.verified.said
    os.utime(server.notes / "looked", (time.time() - 300,) * 2)
    assert "not looked for 5 minutes" in catalog.warnings(seen(server))["schedule"]


@pytest.mark.guards_data
def test_a_killed_backup_has_failed_and_one_that_the_agents_stop_ends_has_not(
    server: BackupServer,
) -> None:
    """Each waits for its start in PostgreSQL, which needs a checkpoint."""
    archive(server)
    query = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"
    checkpointer = psutil.Process(server.sql(query))

    def copying(job: psutil.Process) -> list[psutil.Process]:
        with suppress(psutil.NoSuchProcess):
            return [one for one in job.children() if one.cmdline()[-1:] == ["backup"]]
        return []

    checkpointer.suspend()
    try:
        with schedule(server) as service:
            (job,) = soon(lambda: jobs(service, "backup"), "a backup")
            (pgbackrest,) = soon(lambda: copying(job), "pgBackRest")
        assert not job.is_running()
        assert not pgbackrest.is_running()
        assert not seen(server).failed
        with schedule(server) as service:
            (job,) = soon(lambda: jobs(service, "backup"), "another backup")
            (pgbackrest,) = soon(lambda: copying(job), "pgBackRest")
            job.kill()
            pgbackrest.kill()
            assert "exit code -9" in soon(lambda: seen(server).failed, "the failure")
    finally:
        checkpointer.resume()


@pytest.mark.guards_data
@pytest.mark.skipif(os.geteuid() != 0, reason="the member needs a mount namespace of its own")
def test_a_new_member_gets_the_tablespaces_and_keeps_wal_on_its_disk(
    server: BackupServer, memory_folder: Path
) -> None:
    disks = server.folder("/disks")
    server.stop()
    lived_in.move_wal(server.data, disks / "wal")
    server.start()
    lived_in.before_backup(server.uri(), tablespace=server.folder("/disks/early"), slot=False)
    server.ask("backup", kind="full")
    lived_in.after_backup(server.uri(), tablespace=server.folder("/disks/late"))
    archive(server)

    member = BackupServer(memory_folder / "member", server.repository, server.programs)
    member.install(verify=False)
    leader = f"host='{server.place('/run')}' user=postgres"
    copy = ("/bin/sh", str(member.place(SCRIPT)), "copy", "--scope=a", f"--connstring={leader}")
    # On the leader's own host, it gets folders of its own.
    member.folder("/var/lib/postgresql")
    done = member.run(copy)
    assert done.code == 0, done.stderr
    own = [one.resolve() for one in member.data.glob("pg_tblspc/*")]
    assert [one.parent for one in own] == [member.data.with_name("data.tablespaces")] * 2
    assert all(list(one.glob("PG_*/*/*")) for one in own)
    shutil.rmtree(member.data)

    own_disks = f"mount -t tmpfs -o mode=777 tmpfs {disks} && echo there && exec sleep 1000"
    with holding(["unshare", "--mount", "sh", "-c", own_disks]) as pid:
        inside = ("nsenter", "--mount", f"--target={pid}", "runuser", "-u", USER, "--")
        done = member.run((*inside, *copy))
        assert done.code == 0, done.stderr
        assert (member.data / "pg_wal").readlink() == disks / "wal"
        pg_ctl = (*inside, str(member.programs / "pg_ctl"), "-D", str(member.data))
        fetch = shlex.quote(member.resolved(restore_command()))  # as Patroni sets it
        options = f"-k {member.folder('/run')} -c archive_mode=off -c restore_command={fetch}"
        log = str(member.place("/run/log"))
        try:
            assert member.run((*pg_ctl, "-t30", "-l", log, "-o", options, "start")).code == 0, (
                member.log()
            )
            assert member.run((*pg_ctl, "promote")).code == 0, member.log()
            contents = lived_in.contents(server.uri()), lived_in.contents(member.uri())
            assert lived_in.differences(*contents, unlogged=False) == []
        finally:
            member.run((*pg_ctl, "-mi", "stop"))


def test_an_idle_leader_writes_a_record_for_a_standby_that_has_just_come(
    server: BackupServer,
) -> None:
    """One that was rewound to the start of a segment takes no connections before that."""
    with schedule(server) as service:
        await_backups(server, 1)

        def commits_after_a_switch() -> bool:
            last = server.sql("SELECT txid_current()")
            server.sql("SELECT pg_switch_wal()")
            idle_look(server, service)
            return bool(server.sql("SELECT txid_current()") > last + 1)

        with psycopg.connect(server.uri(), replication="true", autocommit=True):
            soon(commits_after_a_switch, "a commit")  # PostgreSQL may write a record first
