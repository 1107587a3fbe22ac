"""The repository takes no WAL: writes go on, disks do not fill, and gaps are reported."""

import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.render import render
from pgstead.waiting import wait
from support.backups import SLOWLY, backed_up, catalog
from support.ledger import writing
from support.members import eventually, kill, members
from support.namespaces import holding
from support.processes import living, tell, those
from support.repair_agent import repair_agent, settings_of
from support.s3 import WEED, s3
from support.stack import SMALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(600),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]

BACKUP: dict[str, Any] = {"verify": False, "queue": 64}
"""Four files of WAL may wait."""

MB = 2**20

MOST_WAL = 500 * MB
"""With those that wait, what comes between two checkpoints, and what is kept for later use."""

TUNED: dict[str, Any] = {
    **SMALL,
    "postgres": {"members": 2, "parameters": {"max_wal_size": "64MB", "min_wal_size": "32MB"}},
}


@pytest.fixture
def stack(own_folder: Path) -> Iterator[Stack]:
    with stack_in(own_folder, "t-away") as made:
        made.write(TUNED, backup=BACKUP)
        made.up()
        backed_up(made)
        yield made


FILL = """SELECT pg_logical_emit_message(true, 'fill', string_agg(md5(random()::text), ''))
FROM generate_series(1, 500000)"""
"""A file of WAL that hardly shrinks."""


def fill(stack: Stack, files: int) -> None:
    with psycopg.connect(stack.dsn(), autocommit=True) as session:
        for _ in range(files):
            session.execute(FILL)


def size_of_wal(stack: Stack, machine: str) -> int:
    folder = stack.machine(machine) / "var/lib/postgresql/data/pg_wal"
    return sum(one.stat().st_size for one in folder.iterdir() if one.is_file())


def told(stack: Stack, words: str, seconds: float = 120) -> None:
    """Wait until `status` has a problem with those words."""
    wait(
        lambda: any(words in one for one in stack.status()["problems"]),
        deadline=seconds,
        what=f"status to say: {words}",
        error=lambda: "; ".join(stack.status()["problems"]),
        interval=SLOWLY,
    )


@pytest.mark.exhaustive
@pytest.mark.parametrize("mode", [0o000, 0o500], ids=["closed", "read-only"])
def test_without_a_repository_writes_go_on(stack: Stack, mode: int) -> None:
    """Every member drops the WAL beyond the limit; an automatic full backup closes the gap."""
    repository = stack.root / "backups"
    folders = [repository, *(one for one in repository.rglob("*") if one.is_dir())]
    modes = {one: one.stat().st_mode for one in folders}
    for one in reversed(folders):
        one.chmod(mode)
    try:
        with writing(stack.dsn()) as ledger:
            fill(stack, 4)  # each is a little less than a file, and three must wait
            told(stack, "wait for the repository")
            fill(stack, 20)
            assert ledger.errors == []
            leader = stack.leader()
            stack.run("switchover", str(stack.file), "--yes")
            assert stack.leader() != leader
            ledger.goes_on()
            told(stack, "WAL was dropped to keep the disk from filling")  # after half a minute
            fill(stack, 10)  # only the checkpoints after that free it
        assert ledger.interruptions == 1
        told(stack, "WAL was dropped to keep the disk from filling")
        for machine in stack.roles():
            assert size_of_wal(stack, machine) < MOST_WAL
    finally:
        for one, former in modes.items():
            one.chmod(former)
    back = time.time()
    stack.becomes_whole(200)
    found = catalog(stack)
    assert found["taken"][-1]["kind"] == "full"
    assert found["taken"][-1]["begin"] > back - 1
    assert found["holes"][-1]["end"] == found["taken"][-1]["end"]


def standbys(dsn: str) -> int:
    """How many can confirm a write."""
    with psycopg.connect(dsn) as session:
        query = "SELECT FROM pg_stat_replication WHERE state = 'streaming' AND sync_priority > 0"
        return session.execute(query).rowcount


@pytest.mark.exhaustive
@pytest.mark.skipif(WEED is None, reason="SeaweedFS is not installed")
def test_a_repository_that_hangs_holds_up_nothing(own_folder: Path) -> None:
    """With two members, writes would wait for the killed one, whatever the repository does."""
    three = {**TUNED, "postgres": {**TUNED["postgres"], "members": 3}}
    with s3(own_folder / "s3") as bucket, stack_in(own_folder, "t-away-s3") as stack:
        stack.write(three, backup={**BACKUP, "repository": {"s3": bucket.settings}})
        stack.up()
        backed_up(stack)
        bucket.process.send_signal(signal.SIGSTOP)
        with writing(stack.dsn()) as ledger:
            fill(stack, 6)
            assert ledger.errors == []
            stack.run("switchover", str(stack.file), "--yes")
            ledger.goes_on()
            fill(stack, 10)
            leader, admin = stack.leader(), stack.dsn("--admin")
            wait(lambda: standbys(admin) == 2, deadline=60, what="the former leader to follow")
            kill(stack, leader)
            stack.run("stop", str(stack.file), leader, "--yes")
            ledger.goes_on()
            stack.run("start", str(stack.file), leader)
        assert ledger.interruptions == 2  # the switchover and the failover
        told(stack, "did not answer within")
        for machine in stack.roles():
            assert size_of_wal(stack, machine) < MOST_WAL
        bucket.process.send_signal(signal.SIGCONT)
        stack.becomes_whole(300)
        found = catalog(stack)
        assert found["taken"][-1]["kind"] == "full"


@contextmanager
def disk(folder: Path, size: str) -> Iterator[tuple[str, ...]]:
    """A small disk there, for commands that begin with these words."""
    folder.mkdir(parents=True)
    mount = (
        f"mount -t tmpfs -o size={size},mode=777 tmpfs {folder} && echo there && exec sleep 1000"
    )
    with holding(["unshare", "--mount", "sh", "-c", mount]) as pid:
        yield ("nsenter", "--mount", f"--target={pid}")


@pytest.mark.exhaustive
def test_a_full_repository_stops_nothing_and_room_is_enough_to_go_on(own_folder: Path) -> None:
    own_folder.chmod(0o755)
    place = own_folder / "disk"
    with disk(place, "40m") as inside, stack_in(own_folder, "t-away", prefix=inside) as stack:
        stack.write(TUNED, backup={**BACKUP, "repository": {"folder": str(place)}})
        stack.up()
        backed_up(stack)
        with writing(stack.dsn()) as ledger:
            fill(stack, 15)
            ledger.goes_on()
        assert ledger.errors == []
        told(stack, "WAL was dropped to keep the disk from filling")
        subprocess.run([*inside, "mount", "-o", "remount,size=1g", str(place)], check=True)
        stack.becomes_whole(200)
        assert catalog(stack)["taken"][-1]["kind"] == "full"


@pytest.mark.exhaustive
def test_nothing_begins_below_a_folder_that_is_no_longer_mounted(own_folder: Path) -> None:
    own_folder.chmod(0o755)
    place, elsewhere = own_folder / "disk", own_folder / "elsewhere"
    elsewhere.mkdir()
    with disk(place, "1g") as inside, stack_in(own_folder, "t-away", prefix=inside) as stack:
        place.chmod(0o777)  # what is below the disk; the servers could write there
        backup = {"verify": False, "repository": {"folder": str(place)}}
        stack.write(SMALL, backup=backup)
        stack.up()
        backed_up(stack)
        subprocess.run([*inside, "mount", "--bind", str(place), str(elsewhere)], check=True)
        subprocess.run([*inside, "umount", "--lazy", str(place)], check=True)
        stack.write(SMALL, backup={**backup, "keep": "15d"})
        words = f"nothing is mounted on {place}"
        assert any(words in one for one in stack.up()["left_to_do"])
        fill(stack, 2)
        told(stack, words)
        assert words in stack.run("backup", str(stack.file), code=1).stderr
        assert not list(place.iterdir())
        subprocess.run([*inside, "mount", "--bind", str(elsewhere), str(place)], check=True)
        stack.becomes_whole(200)
        assert catalog(stack)["holes"] == []


@pytest.mark.guards_data
def test_nothing_begins_where_fstab_wants_something_mounted(own_folder: Path) -> None:
    function, fstab = own_folder / "mounted", own_folder / "fstab"
    function.write_text(render("pgstead.agent", "backups/mounted.sh.j2"))
    (own_folder / "disk").mkdir()
    fstab.write_text(f"/dev/a / ext4 defaults 0 1\n/dev/b {own_folder}/disk ext4 defaults 0 2\n")
    script = f"""
        mount --bind {fstab} /etc/fstab && . {function}
        mounted {own_folder}/disk/shop {own_folder}/none {own_folder}/note || echo refused
        mounted {own_folder}/other/shop {own_folder}/none {own_folder}/note && echo another
        mount -t tmpfs tmpfs {own_folder}/disk
        mounted {own_folder}/disk/shop {own_folder}/none {own_folder}/note && echo taken
    """
    done = subprocess.run(
        ["unshare", "--mount", "sh", "-c", script], capture_output=True, text=True, check=True
    )
    assert done.stdout.split() == ["refused", "another", "taken"]
    assert done.stderr.startswith(f"nothing is mounted on {own_folder}/disk")


@pytest.mark.exhaustive
@pytest.mark.parametrize("by", ["up", "agents"])
def test_servers_that_are_down_for_a_full_disk_are_brought_back(own_folder: Path, by: str) -> None:
    """Their archivers hang while they write, so that nothing is dropped."""
    own_folder.chmod(0o755)
    with (
        disk(own_folder / "disk", "1m") as inside,
        stack_in(own_folder, "t-away", prefix=inside) as stack,
    ):
        stack.write(TUNED, backup={"verify": False})
        stack.up()
        backed_up(stack)
        with small_disks(stack, inside):
            archivers = those(living(), lambda one: f"{stack.name}: archiver" in str(one.cmdline()))
            servers = those(stack.processes(), lambda one: "-D" in one.cmdline()[:2])
            assert len(archivers) == len(servers) == 2
            for one in archivers:
                one.suspend()
            rows = written_until_it_stops(stack)
            # After a PANIC, a server kills its suspended archiver within 5 s, and may end itself.
            tell([process.pid for process in (*servers, *archivers)], signal.SIGKILL)
            told(stack, "pg_wal is full")
            if by == "up":
                stack.up()
            else:
                agents_make_room(stack, inside)
            assert standbys(stack.dsn("--admin")) == 1
            wait(
                # that they crashed is told for some minutes
                lambda: all("crashed" in one for one in stack.status()["problems"]),
                deadline=120,
                what="the servers to be back",
                error=lambda: "; ".join(stack.status()["problems"]),
                interval=SLOWLY,
            )
            with psycopg.connect(stack.dsn()) as session:
                (count,) = session.execute("SELECT count(*) FROM kept").fetchone() or (0,)
            assert count >= rows > 0
            assert catalog(stack)["holes"] == []


def agents_make_room(stack: Stack, inside: tuple[str, ...]) -> None:
    found = members(stack)
    with ExitStack() as ending:
        agents = [
            ending.enter_context(
                repair_agent(stack.folder / name, settings_of(stack, name), inside)
            )
            for name in found.postgres
        ]

        def logs() -> str:
            return "".join(one.log() for one in agents)

        def is_replicated() -> bool:
            with suppress(psycopg.OperationalError):  # the load balancer has no leader yet
                return standbys(admin) == 1
            return False

        admin = stack.dsn("--admin")
        eventually(lambda: all(found.api(name).ready() for name in found.postgres), 200, seen=logs)
        eventually(is_replicated, 120, seen=logs)
        assert "was down since WAL filled its disk: removed WAL that is in the archive" in logs()


@contextmanager
def small_disks(stack: Stack, inside: tuple[str, ...]) -> Iterator[None]:
    """A disk of its own for the WAL of each member."""
    places = {one: stack.machine(one) / "var/lib/postgresql/data/pg_wal" for one in stack.roles()}
    for machine, place in places.items():
        stack.run("stop", str(stack.file), machine, "--yes")
        subprocess.run([*inside, "sh", "-euc", SMALL_DISK, "sh", str(place)], check=True)
        stack.run("start", str(stack.file), machine)
        stack.becomes_whole()
    try:
        yield
    finally:
        stack.run("stop", str(stack.file), "--yes")
        subprocess.run([*inside, "umount", *map(str, places.values())], check=True)


def written_until_it_stops(stack: Stack) -> int:
    """How many rows were confirmed, each with a file of WAL after it."""
    rows = 0
    with suppress(psycopg.Error), psycopg.connect(stack.dsn(), autocommit=True) as session:
        session.execute("CREATE TABLE kept (id int)")
        session.execute("SET statement_timeout = '10s'")
        warnings: list[str | None] = []
        session.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
        while rows < 50:
            session.execute("INSERT INTO kept VALUES (1)")
            if warnings:  # the wait for a standby was canceled
                return rows
            rows += 1
            session.execute(FILL)
    assert rows < 50
    return rows


SMALL_DISK = """
mv "$1" "$1.former"
mkdir "$1"
mount -t tmpfs -o size=250m,mode=700 tmpfs "$1"
cp -a "$1.former/." "$1"
chown --reference="$1.former" "$1"
rm -r "$1.former"
"""
"""The WAL on a disk of its own. What it holds is lost with the test's namespace."""
