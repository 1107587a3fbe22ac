"""A cluster gets a second repository, loses the first, and comes back from nothing."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import pytest

from pgstead.api.calls import ASKING
from pgstead.errors import Refused
from pgstead.operations.lifecycle.destroy import destroy
from pgstead.waiting import wait
from support.backup_server import USER
from support.backups import SLOWLY, backed_up, execute, now, refusal
from support.members import kill, power_off
from support.memory import beside_file, stack_in_memory
from support.stack import SMALL, Stack

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]


@pytest.fixture
def stack() -> Iterator[Stack]:
    with stack_in_memory("t-second") as made:
        for name in ("near", "far"):
            (made.folder / name).mkdir(mode=0o700)
            shutil.chown(made.folder / name, USER)
        write(made, None)
        made.up()
        execute(made.dsn(), "CREATE TABLE notes (id serial, note text)")
        backed_up(made)
        yield made


def write(stack: Stack, second: str | None, keep: str = "90d") -> None:
    backup: dict[str, Any] = {"verify": False, "repository": {"folder": f"{stack.folder}/near"}}
    if second:
        backup["second"] = {"repository": {"folder": f"{stack.folder}/{second}"}, "keep": keep}
    cluster = {**SMALL, "load_balancer": {"members": 0}}
    stack.write(cluster, platform=beside_file(stack), backup=backup, sentinel={"enabled": False})


def note(stack: Stack, text: str) -> str:
    """Commit a row; gives a moment after it."""
    execute(stack.dsn(), f"INSERT INTO notes (note) VALUES ('{text}')")
    return now()


def notes(stack: Stack) -> list[str]:
    return execute(stack.dsn(), "SELECT note FROM notes ORDER BY id")


def listed(stack: Stack, code: int = 0) -> dict[str, dict[str, Any]]:
    return {each["repository"]: each for each in stack.json("backups", code=code)}


def restore(stack: Stack, *words: str) -> str:
    done = stack.run("restore", *words, "--yes")
    return " ".join((done.stdout + done.stderr).split())


@pytest.mark.guards_data
def test_either_repository_alone_restores_everything(stack: Stack) -> None:
    a_second_is_added_without_a_restart(stack)
    damaged_backups_are_replaced_by_the_others(stack)
    the_first_is_lost_and_then_the_leader(stack)
    everything_comes_back_from_the_second(stack)


@pytest.mark.exhaustive
def test_mistakes_are_refused_and_the_flag_chooses(stack: Stack) -> None:
    assert "has no repository 'second'" in refusal(
        stack, "--latest", "--repository", "second", code=2
    )
    (stack.folder / "closed").mkdir(mode=0o555)
    write(stack, "closed")
    assert "correct `backup.second.repository`" in stack.run("up", "--yes", code=1).stderr
    (stack.folder / "linked").symlink_to("near")
    write(stack, "linked")
    assert "the same folder as the other" in stack.run("up", "--yes", code=1).stderr
    write(stack, "far")
    assert f"WAL also goes to {stack.folder}/far/" in str(stack.plan())
    before = a_second_is_added_without_a_restart(stack)
    write(stack, "far", keep="30d")
    assert "falls from 90 to 30 days" in str(stack.plan())
    write(stack, "far")
    the_flag_chooses(stack, before)


def a_second_is_added_without_a_restart(stack: Stack) -> str:
    before = note(stack, "before")
    write(stack, "far")
    started = "SELECT pg_postmaster_start_time()"
    since = execute(stack.dsn(), started)
    stack.up()
    assert execute(stack.dsn(), started) == since
    wait(
        lambda: bool(listed(stack)["second"]["taken"]),
        deadline=180,
        what="a backup",
        interval=SLOWLY,
    )
    (conf,) = stack.machine("postgres-1").glob("etc/pgbackrest/second/pgbackrest.conf")
    assert "repo1-retention-full=90\n" in conf.read_text()
    return before


def the_flag_chooses(stack: Stack, before: str) -> None:
    assert "no backup from before" in refusal(stack, "--to", before, "--repository", "second")
    (checked,) = stack.json("backup", "verify", "--repository", "second")
    assert (checked["repository"], checked["verified"]["ok"]) == ("second", True)
    assert listed(stack)["first"]["verified"] is None


def damaged_backups_are_replaced_by_the_others(stack: Stack) -> None:
    moment = note(stack, "kept")
    note(stack, "mistake")
    for bundle in stack.folder.glob("near/*/*/backup/*/*/bundle/*"):
        bundle.write_bytes(b"damaged")
    assert "of the other repository was restored instead" in restore(stack, "--to", moment)
    assert notes(stack) == ["before", "kept"]


def the_first_is_lost_and_then_the_leader(stack: Stack) -> None:
    shutil.rmtree(stack.folder / "near")
    (stack.folder / "near").mkdir(mode=0)
    note(stack, "without the first")
    execute(stack.dsn("--admin"), "SELECT pg_switch_wal()")
    leader = stack.leader()
    kill(stack, leader)
    wait(
        lambda: "leader" in (stack.roles() | {leader: ""}).values(),
        deadline=120,
        what="a new leader",
        interval=SLOWLY,
    )
    assert "not stored beside the backups in the first repository" in str(stack.up()["left_to_do"])
    note(stack, "after the failover")
    said = stack.run("backup", code=1).stderr
    assert "in the first repository: " in said
    assert "in the second repository, it succeeded" in said
    found = listed(stack, code=1)
    assert "Permission denied" in found["first"]["error"]
    assert (found["second"]["holes"], found["second"]["error"]) == ([], "")
    problems = str(stack.status(code=1)["problems"])
    assert "in the first repository cannot be listed" in problems
    assert "second repository" not in problems

    note(stack, "last")
    assert "the first repository cannot serve" in restore(stack, "--latest")
    assert notes(stack)[2:] == ["without the first", "after the failover", "last"]


def everything_comes_back_from_the_second(stack: Stack) -> None:
    note(stack, "after the restore")
    (stack.folder / "passphrase").write_text(stack.run("state", "passphrase").stdout)
    home = patch.dict(os.environ, HOME=str(stack.folder / "home"))
    with home, pytest.raises(Refused, match="nothing was deleted"):
        destroy(stack.file, ASKING, delete_data=True, accept_loss=lambda: False)
    note(stack, "only on the standby")
    wanted, leader = notes(stack), stack.leader()
    power_off(stack, "postgres-1", "postgres-2")
    shutil.rmtree(stack.machine(leader) / "var/lib/postgresql/data")
    said = stack.run("destroy", "--yes", "--delete-data").stderr
    assert "in the first repository may lack the last writes" in " ".join(said.split())
    shutil.rmtree(stack.folder / ".pgstead")
    (stack.folder / "near").rmdir()
    (stack.folder / "near").symlink_to("near")  # which not even root can read
    said = restore(stack, "--from", f"{stack.folder}/far", "--passphrase-file", "passphrase")
    assert "only such a repository has are not restored" in said
    assert notes(stack) == wanted
    # The first may come back, with timelines that the second never got.
    assert execute(stack.dsn(), "SELECT timeline_id FROM pg_control_checkpoint()")[0] > 32
    assert listed(stack, code=1)["second"]["holes"] == []
    stack.up()  # the lost one holds up no repair
