"""The WAL of one server in two repositories: one that fails costs the other nothing."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from pgstead.agent.alerts.machine_checks import backup_findings
from pgstead.agent.health.reports import report_of
from pgstead.agent.metrics.exporter import of_backups
from pgstead.clusters.backups.calls import Failed
from pgstead.modules.backups.pgbackrest import PROGRAM, PROGRAM_SETTINGS
from pgstead.spec.backup import Backup, backup_limits
from pgstead.waiting import wait
from support.backup_server import USER, BackupServer, backup_server, held_archiver

pytestmark = [
    pytest.mark.real,
    pytest.mark.guards_data,
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]

ORDERS = [("first", "second"), ("second", "first")]


def settings(
    server_folder: Path, first: str = "first", second: str = "second"
) -> dict[str, object]:
    """Eight segments may wait while a repository is unavailable."""
    return {
        "queue": 128,
        "repository": {"folder": str(server_folder / first)},
        "second": {"repository": {"folder": str(server_folder / second)}},
    }


@pytest.fixture
def server(open_folder: Path) -> Iterator[BackupServer]:
    for name in ORDERS[0]:
        (open_folder / name).mkdir()
        shutil.chown(open_folder / name, USER)
    with backup_server(open_folder, **settings(open_folder)) as made:
        made.sql("CREATE TABLE kept (id int)")
        for name in ORDERS[0]:
            assert made.ask("flush", server={"repository": name}) is True
        yield made


def write(server: BackupServer, count: int) -> set[str]:
    """Write so many segments, each with a row; gives their names."""
    names = set()
    for _ in range(count):
        server.sql("INSERT INTO kept VALUES (1)")
        names.add(server.sql("SELECT pg_walfile_name(pg_switch_wal())"))
    return names


def archived(server: BackupServer, name: str) -> set[str]:
    files = (server.root.parent / name).glob("stack/*/archive/*/*/*/*.zst")
    return {file.name[:24] for file in files}


def arrive(server: BackupServer, name: str, segments: set[str]) -> None:
    wait(lambda: segments <= archived(server, name), deadline=45, what=f"WAL in {name}")


def waiting(server: BackupServer) -> int:
    return len(list((server.data / "pg_wal/archive_status").glob("*.ready")))


def notes(server: BackupServer, name: str) -> Path:
    return server.notes if name == "first" else server.notes / name


def waiting_in_metrics(server: BackupServer, name: str) -> float:
    samples = of_backups(notes(server, name), server.data)
    return next(sample.value for sample in samples if sample.name.endswith("wal_waiting_files"))


def alerts(server: BackupServer) -> dict[str, str]:
    """What its agent would report, by subject."""
    program, limits = (
        [str(server.place(PROGRAM)), str(server.place(PROGRAM_SETTINGS))],
        backup_limits(Backup()),
    )
    agent: Any = SimpleNamespace(member=SimpleNamespace(cluster="main"))
    problems = backup_findings(agent, {"program": program, "limits": limits, "second": limits})
    return dict(report_of(problems)["problems"])


@contextmanager
def hanging(server: BackupServer, name: str) -> Iterator[None]:
    """Whoever reads its archive waits, as on a mount whose server is gone."""
    (info,) = (server.root.parent / name).glob("stack/*/archive/*/archive.info")
    kept, pipe = info.with_name("kept"), info.with_name("pipe")
    info.rename(kept)
    os.mkfifo(info)
    info.chmod(0o666)
    try:
        yield
    finally:
        info.rename(pipe)
        kept.rename(info)
        os.close(os.open(pipe, os.O_RDWR))


def has_failed_for_long(server: BackupServer, name: str) -> None:
    trying = notes(server, name) / "trying"
    wait(trying.exists, deadline=45, what="a try")
    for conf in server.place("/etc/pgbackrest").rglob("pgbackrest.conf"):
        os.utime(conf, (time.time() - 60,) * 2)
    os.utime(trying, (time.time() - 31,) * 2)


@pytest.mark.parametrize(
    ("broken", "working"), [ORDERS[0], pytest.param(*ORDERS[1], marks=pytest.mark.exhaustive)]
)
def test_while_one_hangs_the_other_gets_all_and_afterwards_both_have_it(
    server: BackupServer, broken: str, working: str
) -> None:
    with hanging(server, broken):
        segments = write(server, 1)
        arrive(server, working, segments)
        segments |= write(server, 3)
        server.ask("backup", kind="full", server={"repository": working})
        assert server.ask("flush", server={"repository": working}) is True
        assert segments <= archived(server, working) - archived(server, broken)
        state = server.ask("state", server={"repository": working})
        assert (state["waiting"], state["holes"], len(state["stanza"]["taken"])) == (0, [], 1)
        assert waiting(server) >= len(segments)
        assert waiting_in_metrics(server, working) == 0
        assert waiting_in_metrics(server, broken) >= len(segments)
    assert server.ask("flush", server={"repository": broken}) is True
    assert archived(server, broken) == archived(server, working)
    assert not list(server.notes.rglob("hole"))


@pytest.mark.parametrize(
    ("broken", "working"), [ORDERS[0], pytest.param(*ORDERS[1], marks=pytest.mark.exhaustive)]
)
def test_wal_is_dropped_only_for_the_one_that_stays_unavailable(
    server: BackupServer, broken: str, working: str
) -> None:
    (server.root.parent / broken).chmod(0)
    segments = write(server, 1)
    has_failed_for_long(server, broken)
    with pytest.raises(Failed, match=f"the {broken} repository takes no WAL"):
        server.ask("flush", server={"repository": broken})
    segments |= write(server, 9)
    wait(lambda: waiting(server) == 0, deadline=90, what="the backlog to be dropped")
    assert segments <= archived(server, working)
    assert list(server.notes.rglob("hole")) == [notes(server, broken) / "hole"]
    subject = "main backups" if broken == "first" else "main backups-second"
    without_backup = f"main backups{'-second' * (working == 'second')} none-yet"
    assert set(alerts(server)) == {subject, f"{subject} hole", without_backup}
    assert f"in the {broken} repository cannot be listed" in alerts(server)[subject]

    # The two change places: what is noted of the one that failed must not hit the other.
    server.install(**settings(server.root.parent, "second", "first"))
    arrive(server, working, write(server, 2))


def test_a_standby_gets_from_the_second_what_the_first_lacks(server: BackupServer) -> None:
    (segment,) = write(server, 1)
    wait(lambda: waiting(server) == 0, deadline=45, what="the archive")
    next((server.root.parent / "first").rglob(f"{segment}-*")).unlink()
    script = server.place("/usr/local/lib/pgstead/pgbackrest")
    get = ("env", "-C", str(server.data), "/bin/sh", str(script), "get")
    assert server.as_server(*get, segment, "pg_wal/RECOVERYXLOG").returncode == 0
    assert (server.data / "pg_wal/RECOVERYXLOG").stat().st_size == 2**24
    assert server.as_server(*get, f"{segment[:-2]}FF", "pg_wal/RECOVERYXLOG").returncode == 1


def test_a_full_disk_gets_room_from_what_one_of_them_takes(server: BackupServer) -> None:
    with held_archiver(server):
        segments = write(server, 2)
        server.sql("CHECKPOINT")
        server.stop("immediate")
    (server.root.parent / "first").chmod(0)
    assert server.ask("unfill", how="push", drops=False) == "keep"
    there = {file.name for file in (server.data / "pg_wal").iterdir()}
    assert segments <= archived(server, "second") - there
    assert list(server.notes.rglob("hole")) == [server.notes / "hole"]


def test_a_repository_that_was_emptied_is_reported_and_set_up_again(server: BackupServer) -> None:
    server.ask("backup", kind="full")
    shutil.rmtree(server.root.parent / "first/stack")
    assert "main backups emptied" in alerts(server)
    due = server.ask("look", running={}, ended={})
    server.ask(due["verb"], **due["request"])
    assert set(alerts(server)) == {"main backups-second none-yet"}
    arrive(server, "first", write(server, 1))
