"""A standby whose data is damaged: copied anew, unless it holds what the leader lacks."""

import os
import signal
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from pgstead.agent.patroni.skipped_timelines import write_placeholders
from pgstead.agent.rebuild.conditions import Rebuild, RebuildVerdict
from pgstead.clusters.groups import group
from pgstead.clusters.machines import MachineProvider
from pgstead.clusters.patroni import rebuild_steps
from pgstead.engine.resource import Step
from pgstead.errors import NotReady
from support.killed import killed_at_every_step
from support.members import eventually, kill, members, session_of
from support.repair_agent import repair_agent, settings_of
from support.stack import Stack
from support.standby import data_of, leader_and_standby, remove_traces, replicate

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]


@pytest.fixture(autouse=True)
def asynchronous(stack: Stack) -> None:
    replicate(stack, synchronous=False)


def control_file(stack: Stack, machine: str) -> Path:
    return data_of(stack, machine) / "global/pg_control"


def kept(stack: Stack) -> list[str]:
    return [place for one in stack.status()["members"] for place in one["kept"]]


@pytest.mark.exhaustive
def test_up_copies_a_damaged_standby_again_though_killed_at_every_step(stack: Stack) -> None:
    standby = damage_the_standby(stack)
    killed = killed_at_every_step(stack, "up")
    assert any(f"copy {standby} again from" in point for point in killed)
    nothing_is_left_to_do(stack)


@pytest.mark.guards_data
def test_up_copies_a_damaged_standby_again(stack: Stack) -> None:
    standby = damage_the_standby(stack)
    assert f"copy {standby} again from" in stack.run("up", str(stack.file), "--yes").stderr
    nothing_is_left_to_do(stack)


@pytest.mark.guards_data
def test_a_server_starts_after_a_promotion_that_broke_off_before_its_timeline(stack: Stack) -> None:
    leader, standby = leader_and_standby(stack)
    timeline, data = members(stack).timeline(leader), data_of(stack, standby)
    stack.run("stop", str(stack.file), standby, "--yes")
    write_placeholders(str(data), timeline, timeline + 2)
    for history in data.glob("pg_wal/*.history"):
        history.chmod(0o644)
    stack.run("start", str(stack.file), standby)
    nothing_is_left_to_do(stack)


@pytest.mark.guards_data
def test_a_standby_that_has_become_the_leader_is_neither_wiped_nor_stopped(stack: Stack) -> None:
    leader, standby = leader_and_standby(stack)
    stopped: list[str] = []
    with session_of(stack) as session:
        (scope,) = group(session.machines).patroni.values()
        found = rebuild_steps.examine(session.platform, scope, standby, named=True)
        found = replace(found, verdict=RebuildVerdict(Rebuild.COPY, "the leader has everything"))
        *_, wipe, _ = rebuild_steps.steps(session.platform, scope, found)
        machines = session.providers["machine"]
        assert isinstance(machines, MachineProvider)
        restart = Step("restart", partial(stopped.append, standby), stops="patroni")
        steps = machines.disturbed(standby, iter([restart]))
        stop = next(step for step in steps if step.stops)
        assert stop.holds is None  # so only its own machine is held
        stack.run("switchover", str(stack.file), "--yes")
        for step in (wipe, stop):
            with pytest.raises(NotReady, match=f"{leader} no longer leads"):
                step.run()
    assert not stopped
    nothing_is_left_to_do(stack)
    assert stack.leader() == standby


def damage_the_standby(stack: Stack) -> str:
    _, standby = leader_and_standby(stack)
    stack.run("stop", str(stack.file), standby, "--yes")
    control_file(stack, standby).write_text("")
    return standby


def nothing_is_left_to_do(stack: Stack) -> None:
    stack.becomes_whole()
    assert stack.plan() == {}
    assert kept(stack) == []


def lose_a_row(stack: Stack, leader: str, standby: str) -> Path:
    """The leader dies with a row that the standby lacks, and with damaged data; gives its WAL file.

    Its process that sends WAL is frozen while the row is written.
    """
    servers = members(stack)
    servers.execute(leader, "CREATE TABLE unsent (n int)")
    eventually(lambda: bool(servers.one(standby, "SELECT to_regclass('unsent')")), 60)
    sender = int(str(servers.one(leader, "SELECT pid FROM pg_stat_replication")))
    os.kill(sender, signal.SIGSTOP)
    servers.execute(leader, "INSERT INTO unsent VALUES (1)")
    wal = str(servers.one(leader, "SELECT pg_walfile_name(pg_current_wal_lsn())"))
    control_file(stack, leader).write_text("")
    kill(stack, leader)
    os.kill(sender, signal.SIGKILL)
    control_file(stack, leader).write_text("")
    servers.etcd.delete_key(f"/service/{stack.name}/leader")  # as its lease would, 20 s later
    eventually(lambda: servers.api(standby).leads(), 90)
    assert servers.one(standby, "SELECT count(*) FROM unsent") == 0
    return data_of(stack, leader) / "pg_wal" / wal


@pytest.mark.guards_data
def test_a_former_leader_with_rows_of_its_own_is_left_to_the_user_by_up_and_the_agent(
    stack: Stack, open_folder: Path
) -> None:
    former, leader = leader_and_standby(stack)
    with repair_agent(open_folder / "agent", settings_of(stack, former)) as agent:
        wal = lose_a_row(stack, former, leader)
        before = wal.read_bytes()
        agent.says(f"it holds transactions that the leader lacks; `pgstead rebuild {former}`")
    said = stack.run("up", str(stack.file), "--yes", code=1).stderr
    assert "it holds transactions that the leader lacks" in said
    assert f"`pgstead rebuild {former}`" in said
    assert wal.read_bytes() == before
    interrupted(stack, former)
    done = stack.json("rebuild", str(stack.file), former, "--yes")
    assert (done["member"], done["leader"]) == (former, leader)
    stack.becomes_whole()
    assert kept(stack) == [done["kept"]]
    assert (Path(done["kept"]) / "PG_VERSION").exists()
    assert Path(done["kept"], "pg_wal", wal.name).read_bytes() == before
    gone = stack.run("destroy", str(stack.file), "--delete-data", code=2).stderr
    assert done["kept"] in gone
    remove_traces(stack, former)


def interrupted(stack: Stack, machine: str) -> None:
    """Stop after the first step, as if pgstead was killed: a rerun keeps the same folder."""
    with session_of(stack) as session:
        (scope,) = group(session.machines).patroni.values()
        found = rebuild_steps.examine(session.platform, scope, machine, named=True)
        next(rebuild_steps.steps(session.platform, scope, found)).run()
    assert len(kept(stack)) == 1


@pytest.mark.exhaustive
def test_a_standby_that_serves_is_copied_by_name(stack: Stack) -> None:
    """It is the only one: its old data is kept until the new copy serves."""
    _, standby = leader_and_standby(stack)
    before = members(stack).started()[standby]
    done = stack.json("rebuild", str(stack.file), standby, "--yes")
    assert done["kept"]
    assert members(stack).started()[standby] > before
    remove_traces(stack, standby)


@pytest.mark.guards_data
def test_only_a_standby_is_rebuilt(stack: Stack) -> None:
    leader = stack.leader()
    said = stack.run("rebuild", str(stack.file), leader, "--yes", code=1).stderr
    assert f"the data of {leader} cannot be replaced" in said
    said = stack.run("rebuild", str(stack.file), "etcd-1", "--yes", code=2).stderr
    assert "etcd-1 is not a member of a Patroni cluster" in said
