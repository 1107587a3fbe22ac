"""A member that is being removed may be the only standby that has a commit.

On the platform `local`, no agent notes who has acknowledged commits.
"""

from __future__ import annotations

import signal
from functools import partial
from pathlib import Path

import pytest

from pgstead.clusters.patroni.succession import read_view
from support import killer
from support.members import eventually, members, power_off
from support.processes import suspended
from support.stack import stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(900)]

LEAVING = "postgres-4"


def test_the_guard_counts_it_until_it_is_removed(own_folder: Path) -> None:
    with stack_in(own_folder, "t-leaving") as stack:

        def write(count: int) -> None:
            counts = {"etcd": 1, "postgres": count, "load_balancer": 0}
            cluster = {kind: {"members": number} for kind, number in counts.items()}
            stack.write(cluster, sentinel={"enabled": False})

        write(4)
        stack.up()
        if stack.leader() == LEAVING:
            stack.run("switchover", str(stack.file), "--yes")
        servers, leader = members(stack), stack.leader()
        view = partial(read_view, servers.groups, *servers.groups.patroni.values())
        write(3)
        program = partial(killer.at_call, "pgstead.clusters.patroni.steps.make_gone")
        stack.run("up", str(stack.file), "--yes", code=-signal.SIGKILL, program=program)
        assert LEAVING not in next(stack.machine(leader).glob("**/hooks.json")).read_text()

        others = f"FROM pg_stat_replication WHERE application_name <> '{LEAVING}'"
        with suspended(servers.one(leader, f"SELECT array_agg(pid) {others}")):
            servers.execute(leader, "CREATE TABLE acknowledged AS SELECT 1")
            power_off(stack, LEAVING)
            eventually(lambda: LEAVING not in {*view().members, *view().cluster.sync.members}, 90)
            power_off(stack, leader)
        eventually(lambda: LEAVING in view().guard_awaits, 120)

        stack.run("start", str(stack.file), leader)
        stack.up()
        stack.becomes_whole(180)
        assert servers.one(stack.leader(), "SELECT count(*) FROM acknowledged") == 1
        assert view().last_leader.standbys == ()
