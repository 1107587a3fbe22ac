"""A standby that needs WAL from a slow repository catches up, and keeps its data meanwhile."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from pgstead.agent.repair import task
from pgstead.clusters import condition
from pgstead.clusters.patroni import rebuild_steps
from pgstead.modules.backups.pgbackrest import PROGRAM, PROGRAM_SETTINGS
from support.backup_server import BackupServer, backup_server
from support.members import eventually

pytestmark = pytest.mark.real

PGBACKREST = """#!/bin/sh
case " $* " in *" archive-get "*)
  while [ -e {folder}/hangs ]; do sleep 0.05; done
  [ ! -e {folder}/fails ] || {{ echo 'ERROR: [103]: no valid repository' >&2; exit 103; }}
esac
exec {real} "$@"
"""


@pytest.fixture
def pair(
    open_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tuple[BackupServer, BackupServer]]:
    """A leader, and a stopped standby that needs three segments which only the archive has."""
    wrapper = open_folder / "pgbackrest"
    wrapper.write_text(PGBACKREST.format(folder=open_folder, real=shutil.which("pgbackrest")))
    wrapper.chmod(0o755)
    for reader in (task, rebuild_steps):
        monkeypatch.setattr(reader, "FRESH_DAMAGE", 600)
    monkeypatch.setenv("PATH", f"{open_folder}:{os.environ['PATH']}")
    with backup_server(open_folder, "leader") as leader, backup_server(open_folder) as standby:
        standby.stop("immediate")
        own = (standby.data / "postgresql.conf").read_text()
        shutil.rmtree(standby.data)
        leader.pg("pg_basebackup", "-D", standby.data, "-d", leader.uri(), "-cfast", "-NR")
        quick = "wal_retrieve_retry_interval = 200\narchive_mode = off\nlog_timezone = UTC\n"
        (standby.data / "postgresql.conf").write_text(own + quick)
        for number in range(3):
            leader.sql(f"CREATE TABLE t{number} ()")
            last = leader.sql("SELECT pg_walfile_name(pg_switch_wal())")

        def is_removed() -> bool:
            leader.sql("CHECKPOINT")
            return not (leader.data / "pg_wal" / last).exists()

        eventually(is_removed, 60)
        (open_folder / "hangs").touch()
        try:
            yield leader, standby
        finally:
            (open_folder / "hangs").unlink(missing_ok=True)


def reach_of(standby: BackupServer) -> Any:
    return Mock(run=standby.run, logs=lambda *_, **__: standby.log().splitlines())


def is_copied_again(standby: BackupServer, monkeypatch: pytest.MonkeyPatch) -> bool:
    """What the agent and `up` both conclude from the standby's log."""
    program = ["/usr/bin/python3", "-IS", standby.place(PROGRAM), standby.place(PROGRAM_SETTINGS)]
    settings = {"log": ["cat", str(standby.place("/run/log"))], "backups": list(map(str, program))}
    member = Mock(programs=str(standby.programs), data=str(standby.data))
    repairs = task._Repairs(Mock(member=member, note=lambda _: None), settings)
    monkeypatch.setattr(repairs, "_state", lambda: "running")
    monkeypatch.setattr(repairs, "_rebuild", rebuild := Mock())
    repairs._repair()
    data = rebuild_steps.Data(reach_of(standby), member.data, member.programs, has_archive=True)
    assert "has already been removed" in data.damage()
    assert bool(rebuild_steps._proven_damage(standby, "server", data)) is rebuild.called
    return rebuild.called


def problems(standby: BackupServer) -> str:
    seen = condition.read(reach_of(standby), str(standby.data), ["patroni"])
    return "; ".join(seen.troubles(healthy=False))


@pytest.mark.exhaustive
def test_a_standby_catches_up_though_every_answer_is_late(
    pair: tuple[BackupServer, BackupServer], open_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, standby = pair
    standby.start()
    behind = "is behind, and needs WAL that the leader has removed; the archive does not give"
    eventually(lambda: behind in problems(standby), 60, seen=standby.log)
    assert "the repository has not answered yet" in problems(standby)
    with monkeypatch.context() as impatient:
        impatient.setattr(task, "_REPOSITORY_SECONDS", 0.2)
        impatient.setattr(rebuild_steps, "_REPOSITORY_SECONDS", 0.2)
        assert not is_copied_again(standby, monkeypatch)
    # For a minute after a hang, PostgreSQL waits for no answer at all.
    (open_folder / "hangs").unlink()
    eventually(lambda: standby.sql("SELECT to_regclass('t2')"), 45, seen=standby.log)
    eventually(lambda: standby.sql("SELECT count(*) FROM pg_stat_wal_receiver"), 60)


@pytest.mark.guards_data
def test_only_a_repository_that_lacks_the_segment_proves_damage(
    pair: tuple[BackupServer, BackupServer], open_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, standby = pair
    (open_folder / "hangs").rename(open_folder / "fails")
    standby.start()
    eventually(lambda: "no valid repository" in problems(standby), 60, seen=standby.log)
    assert not is_copied_again(standby, monkeypatch)
    standby.stop("immediate")
    (open_folder / "fails").unlink()
    assert not is_copied_again(standby, monkeypatch)
    for segment in leader.repository.rglob("0*-*"):
        segment.unlink()
    assert is_copied_again(standby, monkeypatch)
