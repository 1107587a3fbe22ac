"""Every fault of a drill, done once to real servers: it does what it says, and can be undone."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Container, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import cast

import psutil
import psycopg
import pytest

from pgstead.clusters.groups import api, group
from pgstead.drills.cluster import DrilledCluster, look
from pgstead.drills.fault import Damage
from pgstead.drills.faults import ALL
from pgstead.machine import path as machine_path
from pgstead.operations.session import Session
from pgstead.operations.status import status
from pgstead.platforms.faults import Breakage
from pgstead.platforms.local.control_groups import mounted
from pgstead.reach.base import Finished
from pgstead.run import run
from pgstead.waiting import wait
from support.breakable import DATA, Breakable, Way, cluster_of
from support.members import members, processes, session_of
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]

DEADLINE = 120.0


def variants(faults: Iterable[str], *, always: Container[str]) -> list[object]:
    """These faults as a test's parameters; those not in `always` are exhaustive."""
    return [
        pytest.param(one, marks=() if one in always else pytest.mark.exhaustive) for one in faults
    ]


@pytest.fixture
def session(stack: Stack) -> Iterator[Session]:
    """The sentinel would act on what is done here."""
    with session_of(stack) as opened, opened.holds.sentinels("test"):
        yield opened


@pytest.fixture
def cluster(session: Session) -> Iterator[DrilledCluster]:
    yield look(session.platform, group(session.machines), session.journal.damage_file)
    assert not session.journal.damage_file.exists()


@contextmanager
def struck(fault: str, cluster: DrilledCluster) -> Iterator[Damage]:
    assert ALL[fault].refused(cluster) is None
    damage = ALL[fault].strike(cluster)
    try:
        yield damage
    finally:
        damage.restore()
        damage.restore()  # a second time does no harm


def states(stack: Stack, machine: str, program: str) -> dict[int, str]:
    """The state of a machine's processes of that name, by id; PostgreSQL's hide their machine."""
    place, known = str(stack.machine(machine)), processes(stack, machine)
    found: dict[int, str] = {}
    for one in stack.processes():
        with suppress(psutil.Error):  # a backend's life may be short
            if one.name() == program and (one.pid in known or one.cwd().startswith(f"{place}/")):
                found[one.pid] = one.status()
    return found


def named(stack: Stack, machine: str, program: str) -> set[int]:
    return set(states(stack, machine, program))


def frozen(stack: Stack, machine: str, program: str) -> bool:
    """Whether all of them stand still; one alone that does would be none of either."""
    found = set(states(stack, machine, program).values())
    assert found == {psutil.STATUS_STOPPED} or psutil.STATUS_STOPPED not in found
    return psutil.STATUS_STOPPED in found


@pytest.mark.exhaustive
def test_what_cannot_be_done_here_is_refused_with_the_reason(cluster: DrilledCluster) -> None:
    refused = {name: why for name, one in ALL.items() if (why := one.refused(cluster))}
    cut = cluster.platform.breaking().cannot(Breakage.CUT, cluster.leader)
    assert {name for name in refused if not (cut and name.startswith("cut-"))} == {
        "clock-ahead",
        "clock-back",
        "disk-full",
        "leader-unplugged",
        "restore",
    }
    assert "has no file system of its own" in refused["disk-full"]


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("program", "spared"),
    [pytest.param("postgres", "patroni", marks=pytest.mark.exhaustive), ("patroni", "postgres")],
)
def test_a_program_is_killed_whole_alone_and_comes_back(
    stack: Stack, session: Session, cluster: DrilledCluster, program: str, spared: str
) -> None:
    machine = cluster.leader
    before, others = named(stack, machine, program), named(stack, machine, spared)
    with struck(f"{program}-killed", cluster) as damage:
        # First of all, since it comes back; but what Patroni says of its cluster is a second old.
        wait(lambda: not status(session).whole, deadline=DEADLINE, what="the news of it")
        wait(
            lambda: not before & named(stack, machine, program), deadline=DEADLINE, what="their end"
        )
        assert others & named(stack, machine, spared)
        assert f"on {machine}" in damage.what
    wait(
        lambda: bool(named(stack, machine, program)),
        deadline=DEADLINE,
        what=f"{program} to come back",
    )


@pytest.mark.exhaustive
def test_a_load_balancer_is_killed_whole_and_comes_back(
    stack: Stack, cluster: DrilledCluster
) -> None:
    machine = cluster.load_balancers[0]
    before = named(stack, machine, "haproxy")
    with struck("load-balancer-killed", cluster):
        wait(
            lambda: not before & named(stack, machine, "haproxy"),
            deadline=DEADLINE,
            what="their end",
        )
    wait(
        lambda: bool(named(stack, machine, "haproxy")),
        deadline=DEADLINE,
        what="HAProxy to come back",
    )


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "fault",
    variants(
        [
            "synchronous-standby-dead",
            "standby-dead",
            "etcd-member-dead",
            "etcd-leader-dead",
            "leader-dead",
            "both-leaders-dead",
            "etcd-and-replica-down",
            "etcd-down",
            "all-dead",
        ],
        always=("both-leaders-dead",),
    ),
)
def test_machines_without_power_stay_off_until_they_are_started(
    stack: Stack, cluster: DrilledCluster, fault: str
) -> None:
    platform = cluster.platform
    with struck(fault, cluster) as damage:
        off = {name for name in cluster.machines if not platform.power(name).on}
        assert off == set(damage.what.removeprefix("cut the power of ").split(", "))
        assert not any(processes(stack, name) for name in off)
    assert all(platform.power(name).on for name in cluster.machines)


@pytest.mark.exhaustive
def test_a_frozen_leader_is_replaced_and_goes_on_as_a_standby(
    stack: Stack, cluster: DrilledCluster
) -> None:
    with struck("leader-frozen", cluster):
        assert frozen(stack, cluster.leader, "patroni")
        assert frozen(stack, cluster.leader, "postgres")
        assert cluster.platform.power(cluster.leader).on
    assert not frozen(stack, cluster.leader, "patroni")


@pytest.mark.exhaustive
def test_postgresql_alone_is_frozen(stack: Stack, cluster: DrilledCluster) -> None:
    with struck("postgres-frozen", cluster):
        # A process at a write to disk stands still once that is done.
        still = {psutil.STATUS_STOPPED}
        wait(
            lambda: set(states(stack, cluster.leader, "postgres").values()) == still,
            deadline=DEADLINE,
            what="all of it to stand still",
        )
        assert not frozen(stack, cluster.leader, "patroni")
    assert not frozen(stack, cluster.leader, "postgres")


@pytest.mark.exhaustive
def test_a_switchover_changes_the_leader(cluster: DrilledCluster) -> None:
    with struck("switchover", cluster):
        after = look(cluster.platform, cluster.groups)
        assert after.leader in cluster.synchronous
        assert after.leader != cluster.leader


needs_cutting = pytest.mark.skipif(
    os.geteuid() != 0 or shutil.which("nft") is None, reason="takes root and the package nftables"
)


def lost(table: str) -> list[int]:
    """How many packets each rule of the stack's table has lost."""
    said = run(["nft", "-j", "list", "ruleset"]).stdout
    found = [one["rule"] for one in json.loads(said)["nftables"] if "rule" in one]
    rules = [one for one in found if (one["table"], one["chain"]) == (table, "lost")]
    return [
        each["counter"]["packets"] for one in rules for each in one["expr"] if "counter" in each
    ]


def tables() -> str:
    return run(["nft", "list", "tables"]).stdout


ALSO_SEEN = ("cut-etcd", "cut-load-balancer", "cut-standbys-sent")
"""What others see of these is another test's."""


@pytest.mark.exhaustive
@needs_cutting
@pytest.mark.parametrize(
    "fault",
    variants(
        [name for name in ALL if name.startswith("cut-") and name not in ALSO_SEEN],
        always=("cut-standbys",),
    ),
)
def test_packets_are_lost_in_each_direction(
    stack: Stack, cluster: DrilledCluster, fault: str
) -> None:
    identity = stack.root.name.rpartition("-")[2]
    table, root = f"pgstead_{identity}", mounted()
    assert root
    with struck(fault, cluster):
        assert table in tables()
        assert (root / f"pgstead-{identity}").is_dir()
        wait(lambda: any(lost(table)), deadline=DEADLINE, what="packets to get lost")
        assert len(lost(table)) == (2 if fault.endswith(("sent", "received")) else 4)
    assert table not in tables()
    assert not (root / f"pgstead-{identity}").exists()


@pytest.mark.exhaustive
@needs_cutting
def test_only_the_leader_is_cut_off_from_etcd(cluster: DrilledCluster) -> None:
    patroni = cluster.scope.members

    def seen(machine: str) -> int:
        return api(patroni[machine]).status().dcs_last_seen

    with struck("cut-etcd", cluster):
        before = seen(cluster.leader)  # only now: to cut it off takes a while
        follower = cluster.standbys[0]
        wait(lambda: seen(follower) > before + 4, deadline=DEADLINE, what="a standby to see etcd")
        assert seen(cluster.leader) <= before + 2


@needs_cutting
@pytest.mark.exhaustive
def test_the_load_balancer_sees_the_leader_no_more(stack: Stack, cluster: DrilledCluster) -> None:
    found = members(stack)
    with struck("cut-load-balancer", cluster):
        wait(lambda: not found.up("primary"), deadline=DEADLINE, what="HAProxy to find nobody")
        assert api(cluster.scope.members[cluster.leader]).leads()
        standbys = len(cluster.standbys)
        wait(lambda: len(found.up("read_only")) == standbys, deadline=DEADLINE, what="standbys")


@pytest.mark.guards_data
@needs_cutting
def test_writes_wait_for_standbys_that_hear_nothing(stack: Stack, cluster: DrilledCluster) -> None:
    with (
        psycopg.connect(stack.dsn(), autocommit=True) as client,
        ThreadPoolExecutor(1) as pool,
    ):
        with struck("cut-standbys-sent", cluster):
            write = pool.submit(client.execute, "CREATE TABLE confirmed (id int)")
            with pytest.raises(TimeoutError):
                write.result(2)
        write.result(DEADLINE)


@pytest.mark.exhaustive
def test_up_brings_back_what_a_killed_drill_left(stack: Stack, cluster: DrilledCluster) -> None:
    ALL["leader-frozen"].strike(cluster)
    problems = stack.status()["problems"]
    assert any("a killed drill left something broken" in each for each in problems), problems
    done = stack.run("up", str(stack.file), "--yes").stderr
    assert f"left broken: {cluster.leader} was frozen" in " ".join(done.split())
    assert not frozen(stack, cluster.leader, "postgres")
    stack.becomes_whole()


@pytest.fixture
def small_disk(own_folder: Path) -> Iterator[Path]:
    place = own_folder / "disk"
    place.mkdir()
    run(["mount", "-t", "tmpfs", "-o", "size=16m", "pgstead-test", place])
    try:
        yield place
    finally:
        run(["umount", place])


@pytest.mark.skipif(os.geteuid() != 0, reason="takes root to mount a file system")
def test_a_disk_is_filled_to_the_last_block_and_emptied(small_disk: Path) -> None:
    class Real(Breakable):
        """Its ways into machines are programs of this one, where the data is on that disk."""

        def reach(self, machine: str) -> Way:
            return cast(Way, RealWay(self, machine))

    class RealWay(Way):
        def run(self, argv: Sequence[str], *, timeout: float = 60.0) -> Finished:
            places = {machine_path(DATA): str(small_disk), machine_path("/"): "/"}
            done = run([places.get(one, one) for one in argv], timeout=timeout, check=False)
            return Finished(done.code, done.stdout, done.stderr)

    cluster = cluster_of(Real())
    assert ALL["disk-full"].refused(cluster) is None
    damage = ALL["disk-full"].strike(cluster)
    assert os.statvfs(small_disk).f_bavail == 0
    with pytest.raises(OSError, match="No space left"):
        (small_disk / "row").write_bytes(bytes(8192))
    damage.restore()
    (small_disk / "row").write_bytes(bytes(8192))
    assert [path.name for path in small_disk.iterdir()] == ["row"]
