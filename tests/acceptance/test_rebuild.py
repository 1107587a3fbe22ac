"""A standby whose data is damaged: copied anew, unless it holds what the leader lacks."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pgstead.clusters.groups import group
from pgstead.clusters.patroni import rebuild_steps
from support.killed import killed_at_every_step
from support.members import eventually, kill, members, session_of
from support.stack import Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]

CLUSTER: dict[str, Any] = {
    "postgres": {"members": 2, "synchronous": False},
    "etcd": {"members": 1},
    "load_balancer": {"members": 0},
}


@pytest.fixture
def stack(own_folder: Path) -> Iterator[Stack]:
    with stack_in(own_folder, "t-rebuild") as made:
        made.write(CLUSTER)
        made.up()
        members(made).execute(made.leader(), "CREATE TABLE row (n int PRIMARY KEY)")
        yield made


def standby_of(stack: Stack) -> str:
    return next(machine for machine, role in stack.roles().items() if role != "leader")


def control_file(stack: Stack, machine: str) -> Path:
    return stack.machine(machine) / "var/lib/postgresql/data/global/pg_control"


def kept(stack: Stack) -> list[str]:
    return [place for one in stack.status()["members"] for place in one["kept"]]


def test_members_are_rebuilt_and_no_data_is_dropped(stack: Stack) -> None:
    up_copies_a_damaged_standby_again(stack)
    a_former_leader_with_rows_of_its_own_is_the_users_to_decide(stack)
    a_standby_that_serves_is_copied_by_name(stack)


@pytest.mark.exhaustive
def test_up_copies_a_damaged_standby_again_though_killed_at_every_step(stack: Stack) -> None:
    standby = damage_the_standby(stack)
    killed = killed_at_every_step(stack, "up")
    assert any(f"copy {standby} again from" in point for point in killed)
    nothing_is_left_to_do(stack)


def up_copies_a_damaged_standby_again(stack: Stack) -> None:
    standby = damage_the_standby(stack)
    assert f"copy {standby} again from" in stack.run("up", str(stack.file), "--yes").stderr
    nothing_is_left_to_do(stack)


def damage_the_standby(stack: Stack) -> str:
    standby = standby_of(stack)
    stack.run("stop", str(stack.file), standby, "--yes")
    control_file(stack, standby).write_text("")
    return standby


def nothing_is_left_to_do(stack: Stack) -> None:
    stack.becomes_whole()
    assert stack.plan() == {}
    assert kept(stack) == []


def lose_a_row(stack: Stack) -> tuple[str, str]:
    """A leader that dies with a row that no standby has, and with damaged data; then the new one.

    Its process that sends WAL is frozen while the row is written.
    """
    found, leader, standby = members(stack), stack.leader(), standby_of(stack)
    sender = int(str(found.one(leader, "SELECT pid FROM pg_stat_replication")))
    os.kill(sender, signal.SIGSTOP)
    found.execute(leader, "INSERT INTO row VALUES (1)")
    control_file(stack, leader).write_text("")
    kill(stack, leader)
    os.kill(sender, signal.SIGKILL)
    control_file(stack, leader).write_text("")
    eventually(lambda: found.api(standby).leads(), 90)
    assert found.one(standby, "SELECT count(*) FROM row") == 0
    return leader, standby


def a_former_leader_with_rows_of_its_own_is_the_users_to_decide(stack: Stack) -> None:
    former, leader = lose_a_row(stack)
    said = stack.run("up", str(stack.file), "--yes", code=1).stderr
    assert "it holds transactions that the leader lacks" in said
    assert f"`pgstead rebuild {former}`" in said
    interrupted(stack, former)
    done = stack.json("rebuild", str(stack.file), former, "--yes")
    assert (done["member"], done["leader"]) == (former, leader)
    stack.becomes_whole()
    assert kept(stack) == [done["kept"]]
    assert (Path(done["kept"]) / "PG_VERSION").exists()
    gone = stack.run("destroy", str(stack.file), "--delete-data", code=2).stderr
    assert done["kept"] in gone


def interrupted(stack: Stack, machine: str) -> None:
    """Stop after the first step, as if pgstead was killed: a rerun keeps the same folder."""
    with session_of(stack) as session:
        (scope,) = group(session.machines).patroni.values()
        found = rebuild_steps.examine(session.platform, scope, machine, named=True)
        next(rebuild_steps.steps(session.platform, scope, found)).run()
    assert len(kept(stack)) == 1


def a_standby_that_serves_is_copied_by_name(stack: Stack) -> None:
    """It is the only one: its old data is kept until the new copy serves."""
    standby = standby_of(stack)
    before = members(stack).started()[standby]
    done = stack.json("rebuild", str(stack.file), standby, "--yes")
    assert done["kept"]
    assert members(stack).started()[standby] > before
    stack.run("rebuild", str(stack.file), stack.leader(), "--yes", code=1)
    stack.run("rebuild", str(stack.file), "etcd-1", "--yes", code=2)
