"""The agent repairs what `up` would repair without asking, and leaves the rest to a person.

The platform local has no task `repair`, so the tests start the program that hosts get.
`test_rebuild.py` has a former leader, whose data the agent must leave alone.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from pgstead.agent.daemon.keys import HELD_KEYS, HOLD_KEY, REPAIR_KEY
from pgstead.agent.daemon.main import load_agent
from pgstead.agent.repair.decision import MOST_COPIES
from support.members import eventually, members, session_of
from support.repair_agent import SECONDS, RepairAgent, repair_agent, settings_of
from support.stack import Stack
from support.standby import data_of, leader_and_standby, remove_traces, replicate

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(900)]


def test_a_standby_is_repaired_by_its_agent(stack: Stack, open_folder: Path) -> None:
    replicate(stack, synchronous=False)
    leader, standby = leader_and_standby(stack)
    members(stack).execute(leader, "CREATE TABLE row (n int)")
    with repair_agent(open_folder / "agent", settings_of(stack, standby)) as one:
        nothing_is_copied_while_others_are_at_work(stack, standby, one)
        half_a_copy_is_copied_again(stack, standby, one)
        a_standby_that_keeps_breaking_waits_for_a_person(stack, standby, one)
    remove_traces(stack, standby)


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
    etcd.write({f"{HELD_KEYS}1": f"etcd-1 {name}"}, delete=[HOLD_KEY])
    looks_again(one)
    etcd.write({REPAIR_KEY: "another", f"{HELD_KEYS}1": "etcd-1"})
    looks_again(one)
    assert mark.exists()
    etcd.write(delete=[REPAIR_KEY])
    one.says(f"{name} is copied again from")
    etcd.write(delete=[f"{HELD_KEYS}1"])
    etcd.close()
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
