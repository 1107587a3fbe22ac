"""The agent repairs what `up` would repair without asking, and leaves the rest to a person.

The platform local has no task `repair`, so the tests start the program that hosts get.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.agent.daemon.keys import HOLD_KEY, REPAIR_KEY
from pgstead.agent.daemon.main import load_agent
from pgstead.agent.daemon.member import LocalMember, Tls
from pgstead.agent.repair.decision import MOST_COPIES
from pgstead.clusters.backups.calls import Failed
from pgstead.modules.backups.pgbackrest import PROGRAM, PROGRAM_SETTINGS
from support.backup_server import USER, BackupServer, backup_server, held_archiver
from support.members import eventually, kill, members, session_of
from support.namespaces import holding
from support.repair_agent import SECONDS, RepairAgent, repair_agent, settings_of
from support.stack import Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

# -- a damaged standby

CLUSTER: dict[str, Any] = {
    "postgres": {"members": 2, "synchronous": False},
    "etcd": {"members": 1},
    "load_balancer": {"members": 0},
}


def data_of(stack: Stack, machine: str) -> Path:
    return stack.machine(machine) / "var/lib/postgresql/data"


def test_a_standby_is_repaired_by_its_agent_and_no_commit_is_lost(open_folder: Path) -> None:
    with stack_in(open_folder, "t-repair") as stack:
        stack.write(CLUSTER)
        stack.up()
        leader = stack.leader()
        (standby,) = set(stack.roles()) - {leader}
        members(stack).execute(leader, "CREATE TABLE row (n int)")
        with repair_agent(open_folder / "first", settings_of(stack, standby)) as one:
            nothing_is_copied_while_others_are_at_work(stack, standby, one)
            half_a_copy_is_copied_again(stack, standby, one)
            a_standby_that_keeps_breaking_waits_for_a_person(stack, standby, one)
        with repair_agent(open_folder / "second", settings_of(stack, leader)) as one:
            a_commit_that_only_a_former_leader_has_stays(stack, leader, standby, one)


def damage(stack: Stack, machine: str) -> None:
    """Only PostgreSQL's log tells of this damage."""
    stack.run("stop", str(stack.file), machine, "--yes")
    (data_of(stack, machine) / "pg_replslot/without_state").mkdir()


def start(stack: Stack, machine: str) -> None:
    """`pgstead start` would wait for PostgreSQL."""
    with session_of(stack) as session:
        session.platform.start(machine)


def nothing_is_copied_while_others_are_at_work(stack: Stack, name: str, one: RepairAgent) -> None:
    """Each obstacle is there before the one before it ends."""
    data, leader = data_of(stack, name), members(stack).api(stack.leader())
    mark, upgrading = data / "mark", data.with_suffix(".upgrade.secret")
    damage(stack, name)
    mark.touch()
    upgrading.touch()
    start(stack, name)
    one.says("`pgstead upgrade` is not finished")
    leader.patch_config({"pause": True})
    upgrading.unlink()
    one.says("the cluster is paused")
    etcd = load_agent(one.settings).etcd()
    etcd.write({HOLD_KEY: "up"})
    leader.patch_config({"pause": None})
    looks_again(one)
    etcd.write({REPAIR_KEY: "another"}, delete=[HOLD_KEY])
    looks_again(one)
    assert mark.exists()
    etcd.write(delete=[REPAIR_KEY])
    etcd.close()
    one.says(f"{name} is copied again from")
    one.kill()
    eventually(lambda: not mark.exists(), SECONDS)
    stack.up()
    eventually(members(stack).api(name).ready, SECONDS)  # `status` reports the crashes for minutes
    assert members(stack).one(name, "SELECT count(*) FROM row") == 0


def looks_again(one: RepairAgent) -> None:
    """Wait until the agent has read the log twice more: it does before each decision."""
    reads = one.folder / "reads"
    before = reads.stat().st_size
    eventually(lambda: reads.stat().st_size >= before + 2, SECONDS, seen=one.log)


def half_a_copy_is_copied_again(stack: Stack, name: str, one: RepairAgent) -> None:
    """The agent was killed as the copy began; now it is as if the host had died in the middle."""
    data = data_of(stack, name)
    stack.run("stop", str(stack.file), name, "--yes")
    (data / "global/pg_control").unlink()
    for file in (data / "pg_wal").glob("0*"):
        file.unlink()
    start(stack, name)
    one.start()
    one.says(f"{name} is copied again from", 2)
    one.says(f"{name} serves again")


def a_standby_that_keeps_breaking_waits_for_a_person(
    stack: Stack, name: str, one: RepairAgent
) -> None:
    """The agent's note has two real copies; the test adds the others of this day."""
    one.kill()
    note = json.loads((one.folder / "repair").read_text())
    note["copies"] += note["copies"][:1] * (MOST_COPIES - 2)
    (one.folder / "repair").write_text(json.dumps(note))
    damage(stack, name)
    start(stack, name)
    one.start()
    words = f"then run `pgstead rebuild {name}`"
    one.says(words)
    looks_again(one)
    one.says(words)
    one.says(f"{name} is copied again from", 2)
    one.kill()
    assert [one.name for one in data_of(stack, name).parent.glob("data*")] == ["data"]
    stack.run("rebuild", str(stack.file), name, "--yes")


def a_commit_that_only_a_former_leader_has_stays(
    stack: Stack, former: str, standby: str, one: RepairAgent
) -> None:
    found, control = members(stack), data_of(stack, former) / "global/pg_control"
    sender = int(str(found.one(former, "SELECT pid FROM pg_stat_replication")))
    os.kill(sender, signal.SIGSTOP)
    found.execute(former, "INSERT INTO row VALUES (1)")
    wal = control.parents[1] / "pg_wal"
    wal /= str(found.one(former, "SELECT pg_walfile_name(pg_current_wal_lsn())"))
    control.write_text("")
    kill(stack, former)
    os.kill(sender, signal.SIGKILL)
    control.write_text("")
    before = wal.read_bytes()
    eventually(lambda: found.api(standby).leads(), SECONDS)
    assert found.one(standby, "SELECT count(*) FROM row") == 0
    start(stack, former)
    words = f"it holds transactions that the leader lacks; `pgstead rebuild {former}`"
    one.says(words)
    assert wal.read_bytes() == before


# -- a disk that is full of WAL


@contextmanager
def small_disk(folder: Path) -> Iterator[Path]:
    """A disk in a namespace of its own, which the server's user reaches through its holder."""
    mount = f"mount -t tmpfs -o size=160m,mode=777 tmpfs {folder}"
    hold = (
        f"setpriv --reuid={USER} --regid={USER} --clear-groups sh -c 'echo there; exec sleep 900'"
    )
    with holding(["unshare", "--mount", "sh", "-c", f"{mount} && exec {hold}"]) as pid:
        yield Path(f"/proc/{pid}/root{folder}")


@pytest.fixture
def full(open_folder: Path) -> Iterator[BackupServer]:
    """A standalone server that has crashed with five rows, a backlog of WAL, and no room."""
    if shutil.which("pgbackrest") is None:
        pytest.skip("pgbackrest is not installed")
    (open_folder / "disk").mkdir()
    # With `always`, each start that fails would archive a part of the backlog.
    created = backup_server(open_folder, parameters={"archive_mode": "on"})
    with small_disk(open_folder / "disk") as disk, created as server:
        server.sql("CREATE TABLE kept (id int)")
        assert server.ask("flush") is True
        server.stop()
        assert server.as_server("mv", str(server.data / "pg_wal"), str(disk)).returncode == 0
        (server.data / "pg_wal").symlink_to(disk / "pg_wal")
        server.start()
        with held_archiver(server):
            for _ in range(4):
                server.sql("INSERT INTO kept VALUES (1)")
                server.sql("SELECT pg_switch_wal()")
            server.sql("CHECKPOINT")
            server.sql("INSERT INTO kept VALUES (1)")
            server.as_server("cp", "/dev/zero", str(disk / "ballast"))
            with pytest.raises(psycopg.OperationalError):
                server.sql("SELECT pg_logical_emit_message(true, '', repeat('x', 70000000))")
        eventually(lambda: not (server.data / "postmaster.pid").exists(), SECONDS)
        assert not starts(server)
        yield server


def starts(server: BackupServer) -> bool:
    """One attempt, as systemd makes one each second."""
    words = ("-D", str(server.data), "-l", str(server.place("/run/log")), "start")
    return server.as_server(str(server.programs / "pg_ctl"), *words).returncode == 0


def standalone_settings(server: BackupServer) -> dict[str, Any]:
    data, sockets, programs = map(str, (server.data, server.place("/run"), server.programs))
    member = LocalMember("main", "main", "", 5432, data, sockets, programs, "postgres", "", Tls(""))
    program = [
        "/usr/bin/python3",
        "-IS",
        *(str(server.place(one)) for one in (PROGRAM, PROGRAM_SETTINGS)),
    ]
    return {"member": asdict(member), "tasks": {"repair": {"machine": "main", "backups": program}}}


def test_wal_that_stops_a_server_is_archived_by_its_agent(full: BackupServer) -> None:
    waiting = {one.stem for one in (full.data / "pg_wal/archive_status").glob("*.ready")}
    restoring = full.data.with_suffix(".restoring")
    restoring.mkdir()
    with repair_agent(full.root / "agent", standalone_settings(full)) as one:
        eventually(lambda: not starts(full) and "`pgstead restore`" in one.log(), SECONDS)
        restoring.rmdir()
        eventually(lambda: starts(full), SECONDS, seen=one.log)
        one.says("main was down since WAL filled its disk: removed WAL that is in the archive")
    assert full.sql("SELECT count(*) FROM kept") == 5
    assert full.ask("flush") is True
    assert len(waiting) >= 4
    assert waiting <= {one.name[:24] for one in full.repository.glob("*/archive/*/*/*/*.zst")}
    assert not (full.notes / "hole").exists()


def test_wal_is_dropped_only_if_the_repository_refuses_twice(full: BackupServer) -> None:
    full.repository.chmod(0)
    with pytest.raises(Failed, match="the repository takes no WAL"):
        full.ask("unfill", how="push", drops=False)
    assert not (full.notes / "hole").exists()
    with repair_agent(full.root / "agent", standalone_settings(full)) as one:
        eventually(lambda: starts(full), SECONDS, seen=one.log)
        one.says("dropped WAL that the repository does not take")
    assert full.sql("SELECT count(*) FROM kept") == 5
    assert (full.notes / "hole").exists()
