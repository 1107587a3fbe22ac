"""Waits for a real copy, replay and checkpoint last while those make progress, and no longer.

In CI the tests hand out the progress themselves, and the clock is theirs, so that the load of
the machine decides nothing.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil
import pytest

from pgstead.clusters import work
from pgstead.clusters.groups import DataFolder
from pgstead.errors import NotReady
from pgstead.reach import work as commands
from pgstead.waiting import under_way, wait
from support.backup_server import USER, BackupServer, backup_server
from support.members import eventually

pytestmark = pytest.mark.real

PATIENCE, MB = 60, 1 << 20


@pytest.fixture
def server(open_folder: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[BackupServer]:
    monkeypatch.setattr(work, "QUIET_SECONDS", 0)
    with backup_server(open_folder, parameters={"archive_mode": "off"}) as running:
        yield running


def progress_of(server: BackupServer, data: Path) -> work.ServerWork:
    return work.ServerWork({"db2": DataFolder(lambda: server, str(data))})


@dataclass
class Throttle:
    """Half of the patience passes with each `step` of the work."""

    step: Callable[[], object]
    now: float = 0.0
    shown: list[str] = field(default_factory=list)

    def wait(self, ready: Callable[[], bool], progress: work.ServerWork) -> None:
        def sleep(_: float) -> None:
            self.shown.append(under_way()[0].reason)
            self.step()
            self.now += PATIENCE / 2

        wait(
            ready,
            deadline=PATIENCE,
            what="db2",
            clock=lambda: self.now,
            sleep=sleep,
            progress=progress,
        )


@contextmanager
def held_copy(server: BackupServer, data: Path) -> Iterator[psutil.Process]:
    """A pg_basebackup that has begun, and is suspended."""
    argv = [server.programs / "pg_basebackup", f"--pgdata={data}", "-d", server.uri(), "-cfast"]
    argv += ["--no-sync", "--max-rate=8M", "-Xnone"]
    user = {"user": USER, "group": USER} if os.geteuid() == 0 else {}
    with subprocess.Popen(argv, **user) as child:
        process = psutil.Process(child.pid)
        try:
            eventually((data / "backup_label").exists)
            process.suspend()
            yield process
        finally:
            child.kill()


@pytest.mark.exhaustive
def test_a_slow_copy_is_waited_for_and_one_that_stalls_is_not(server: BackupServer) -> None:
    data = server.folder("/copy")
    with (server.data / "more_than_is_ever_copied").open("wb") as hole:
        hole.truncate(4096 * MB)

    def copied() -> int:
        return sum(file.stat().st_size for file in data.rglob("*"))

    def pass_more() -> None:
        goal = copied() + MB
        copy.resume()
        eventually(lambda: copied() >= goal)
        copy.suspend()

    with held_copy(server, data) as copy:
        slow = Throttle(pass_more)
        slow.wait(lambda: slow.now >= 3 * PATIENCE, progress_of(server, data))
        assert slow.shown[-1].startswith("db2 copying: ")
        assert min(map(server.sql, (work._SENT, work._SIZE, work._WAL_END))) > 5 * MB
        stalled = r"no progress for 60.0 s waiting for db2: db2 copying: [\d.]+ MB"
        with pytest.raises(NotReady, match=stalled):
            Throttle(lambda: None).wait(bool, progress_of(server, data))


@pytest.mark.exhaustive
def test_a_slow_replay_is_waited_for_and_one_that_stalls_is_not(server: BackupServer) -> None:
    data, given = server.folder("/copy"), server.folder("/given")
    server.sql("SELECT pg_create_physical_replication_slot('keeps', true)")
    server.pg("pg_basebackup", "-D", data, "-d", server.uri(), "-cfast", "--no-sync")
    segments = []
    for number in range(8):
        server.sql(f"CREATE TABLE t{number} ()")
        segments.append(server.sql("SELECT pg_walfile_name(pg_switch_wal())"))
    gate = f"until [ -e {given}/%f ]; do sleep 0.02; done; cp {server.data}/pg_wal/%f %p"
    with (data / "postgresql.conf").open("a") as file:
        file.write(f"port = 5433\nrestore_command = 'case %f in {segments[0][:8]}0*) ;;")
        file.write(f" *) exit 1 ;; esac; {gate}'\n")
    (data / "standby.signal").touch()
    for own in (data / "pg_wal").glob("0*"):
        (given / own.name).touch()

    def wait_until_it_needs(segment: str) -> None:
        def titles() -> str:
            postmaster = psutil.Process(int((data / "postmaster.pid").read_text().split()[0]))
            with suppress(psutil.NoSuchProcess):
                return " ".join(word for child in postmaster.children() for word in child.cmdline())
            return ""

        eventually(lambda: f"waiting for {segment}" in titles(), 60, seen=titles)

    def pass_one() -> None:
        (given / segments.pop(0)).touch()
        wait_until_it_needs(segments[0])

    server.pg("pg_ctl", "-D", data, "-l", server.place("/run/copy.log"), "-W", "start")
    try:
        eventually(lambda: "entering standby" in (server.read("/run/copy.log") or ""), 60)
        wait_until_it_needs(segments[0])
        slow = Throttle(pass_one)
        slow.wait(lambda: slow.now >= 3 * PATIENCE, progress_of(server, data))
        assert slow.shown[-1] == "db2 replaying WAL: 64 MB"
        with pytest.raises(NotReady, match=r"no progress for 60.0 s .*db2 replaying WAL: 0 B"):
            Throttle(lambda: None).wait(bool, progress_of(server, data))
    finally:
        server.pg("pg_ctl", "-D", data, "-m", "immediate", "stop")


def test_a_command_that_stands_still_is_given_up(
    server: BackupServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commands, "PATIENCE", 0.5)
    folder = server.folder("/old")
    (folder / "file").write_bytes(bytes(MB))
    os.mkfifo(folder / "pipe")
    argv = ["sh", "-c", 'read -r line < "$1/pipe"', "sh", str(folder)]
    try:
        with pytest.raises(NotReady, match=r"no progress .* for old files: deleting: 0 B of 1 MB"):
            commands.run_patiently(server, argv, str(folder), what="old files", stage="deleting")
    finally:
        with suppress(OSError):
            os.close(os.open(folder / "pipe", os.O_WRONLY | os.O_NONBLOCK))


@contextmanager
def slow_disk(folder: Path, rate: int) -> Iterator[Path]:
    """A file system on `folder`; processes that are named in the given file write it slowly."""
    controller = Path("/sys/fs/cgroup/blkio")
    if os.geteuid() != 0 or not controller.is_dir():
        pytest.skip("a slow disk needs root and the blkio controller of cgroup v1")
    image, group = folder.with_name("disk.img"), controller / f"pgstead-test-{os.getpid()}"
    with ExitStack() as undo:
        subprocess.run(["mkfs.ext4", "-q", image, "400M"], check=True)
        folder.mkdir()
        subprocess.run(["mount", "-o", "loop", image, folder], check=True)
        undo.callback(subprocess.run, ["umount", folder], check=True)
        folder.chmod(0o777)
        group.mkdir()
        undo.callback(group.rmdir)
        device = folder.stat().st_dev
        limit = f"{os.major(device)}:{os.minor(device)} {rate}"
        (group / "blkio.throttle.write_bps_device").write_text(limit)
        yield group / "cgroup.procs"


@pytest.mark.exhaustive
def test_a_shutdown_on_a_slow_disk_is_waited_for(
    open_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its checkpoint has 60 MB to write at 2 MB/s, with a patience of 5 s."""
    monkeypatch.setattr(work, "QUIET_SECONDS", 0)
    settings = {"archive_mode": "off", "shared_buffers": "128MB", "fsync": "on"}
    with (
        slow_disk(open_folder / "disk", 2 * MB) as slowed,
        backup_server(open_folder / "disk", parameters=settings) as server,
    ):
        server.sql("CREATE TABLE large (filling text)")
        server.sql("INSERT INTO large SELECT repeat('x', 1000) FROM generate_series(1, 52000)")
        checkpointer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"
        slowed.write_text(str(server.sql(checkpointer)))
        server.pg("pg_ctl", "-D", server.data, "-W", "stop")
        waited: list[float] = []

        def is_down() -> bool:
            waited.append(under_way()[0].waited)
            return not (server.data / "postmaster.pid").exists()

        wait(is_down, deadline=5, what="the shutdown", progress=progress_of(server, server.data))
        assert waited[-1] > 3 * 5
