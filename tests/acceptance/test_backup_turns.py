"""Which member of a cluster makes the scheduled check."""

from __future__ import annotations

import json
import shutil
import signal
from collections.abc import Callable
from contextlib import suppress

import psutil
import pytest

from pgstead.waiting import wait
from support.backups import SLOWLY, backed_up, catalog
from support.memory import beside_file, stack_in_memory
from support.stack import SMALL, Stack

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(900),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]

MEMBERS = ("postgres-1", "postgres-2")
SETTINGS, NOTES = "etc/pgbackrest/backups.json", "var/lib/pgbackrest/notes"


def soon[T](condition: Callable[[], T], what: str, interval: tuple[float, float] = (0.1, 0.2)) -> T:
    return wait(lambda: condition() or None, deadline=180, what=what, interval=interval)


def configure(stack: Stack, member: str, **settings: object) -> None:
    file = stack.machine(member) / SETTINGS
    new = file.with_suffix(".new")
    new.write_text(json.dumps(json.loads(file.read_text()) | settings))
    new.replace(file)


def checks(stack: Stack) -> dict[str, psutil.Process]:
    """The processes of running checks, by member."""
    running = {}
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            for member in MEMBERS:
                if process.cmdline()[-3:-1] == [str(stack.machine(member) / SETTINGS), "verify"]:
                    running[member] = process
    return running


def await_looks(stack: Stack, member: str, count: int) -> None:
    note = stack.machine(member) / NOTES / "looked"
    for _ in range(count):
        last = note.stat().st_mtime
        soon(lambda last=last: note.stat().st_mtime > last, "the next look")


def test_a_standby_checks_through_a_switchover_and_the_leader_if_none_has_room() -> None:
    with stack_in_memory("t-turns") as stack:
        stack.write(
            {**SMALL, "load_balancer": {"members": 0}},
            platform=beside_file(stack),
            backup={"verify": False},
            sentinel={"enabled": False},
        )
        stack.up()
        backed_up(stack)
        leader = stack.leader()
        (standby,) = set(MEMBERS) - {leader}
        configure(stack, standby, pause=2, verify=3600)
        await_looks(stack, standby, 2)
        configure(stack, leader, pause=2, verify=3600)
        running = soon(lambda: checks(stack), "a check")
        assert running.keys() == {standby}
        running[standby].suspend()
        try:
            stack.run("switchover", str(stack.file), "--yes")
            await_looks(stack, standby, 3)
            assert checks(stack)[standby] == running[standby]
            stack.run("switchover", str(stack.file), "--yes")
            await_looks(stack, leader, 3)
            assert checks(stack).keys() == {standby}
        finally:
            running[standby].resume()
        first = soon(lambda: catalog(stack)["verified"], "the result", SLOWLY)
        assert first["ok"], first["said"]
        assert not (stack.machine(leader) / NOTES / "check-began.json").exists()

        data = next(stack.machine(standby).glob("var/lib/postgresql/*/postgresql.auto.conf"))
        with data.open("a") as file:
            file.write("max_wal_size = '1000TB'\n")
        postmaster = int(data.with_name("postmaster.pid").read_text().split()[0])
        psutil.Process(postmaster).send_signal(signal.SIGHUP)
        configure(stack, leader, verify=1)
        soon(lambda: leader in checks(stack), "the leader's check")
        configure(stack, leader, verify=3600)
        soon(lambda: catalog(stack)["verified"]["at"] > first["at"], "its result", SLOWLY)
        assert catalog(stack)["not_checked"] is None
