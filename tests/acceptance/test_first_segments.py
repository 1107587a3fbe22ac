"""A standby takes over that has learned of a timeline, but has received none of its records."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from pgstead.agent.common.wal import parse_lsn, segment_at
from support.members import eventually, members, power_off
from support.processes import suspended
from support.stack import stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(900)]

SEGMENT, PAGE, ROWS = 16 * 2**20, 8192, 3000


@pytest.mark.parametrize("received", ["nothing", "a page", "a page before a crash"])
def test_it_has_every_row_and_a_standby_that_lags_follows(own_folder: Path, received: str) -> None:
    with stack_in(own_folder, "t-fork") as stack:
        cluster = {"etcd": {"members": 1}, "load_balancer": {"members": 0}}
        stack.write(cluster, sentinel={"enabled": False})
        stack.up()
        servers, leader = members(stack), stack.leader()
        furthest, lagging = servers.postgres.keys() - {leader}
        folder = stack.machine(furthest) / "var/lib/postgresql/data/pg_wal"

        def receive(name: str, content: bytes) -> None:
            (part := folder / "part").write_bytes(content)
            shutil.chown(part, folder.owner())
            part.rename(folder / name)

        def log_of(member: str) -> str:
            return (stack.machine(member) / "log/patroni.log").read_text()

        sender = f"SELECT pid FROM pg_stat_replication WHERE application_name = '{lagging}'"
        with suspended([servers.one(leader, sender)]):
            servers.execute(
                leader,
                "SET synchronous_commit = remote_apply;"
                f" CREATE TABLE acknowledged AS SELECT generate_series(1, {ROWS})",
            )
            power_off(stack, leader)
        fork = str(servers.one(furthest, "SELECT pg_last_wal_replay_lsn()"))
        if received != "nothing":
            page = (folder / segment_at(1, parse_lsn(fork), SEGMENT)).read_bytes()[:PAGE]
            receive(segment_at(2, parse_lsn(fork), SEGMENT), page.ljust(SEGMENT, b"\0"))
        receive("00000002.history", f"1\t{fork}\tno recovery target specified\n".encode())
        eventually(lambda: "new target timeline is 2" in log_of(furthest))
        if "crash" in received:
            power_off(stack, furthest)
            stack.run("start", str(stack.file), furthest, code=None)

        eventually(lambda: "on timeline 3" in log_of(lagging), 120, seen=lambda: log_of(furthest))
        servers.execute(furthest, "INSERT INTO acknowledged VALUES (0)")
        eventually(lambda: servers.one(lagging, "SELECT count(*) FROM acknowledged") == ROWS + 1)
        assert "PANIC" not in log_of(furthest)
        assert log_of(lagging).count("replica has been created") == 1
