"""A Patroni that is frozen after its proof promotes its server when another member leads."""

from __future__ import annotations

from collections.abc import Iterator

import psutil
import psycopg
import pytest

from pgstead.waiting import wait
from support.backups import backed_up, catalog, now
from support.members import Members, eventually, mains, members, session_of
from support.memory import beside_file, stack_in_memory
from support.processes import those
from support.stack import SMALL, Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(1200)]


@pytest.fixture
def stack() -> Iterator[Stack]:
    with stack_in_memory("t-late") as made:
        postgres = {**SMALL["postgres"], "members": 3, "synchronous": {"strict": True}}
        made.write(
            {**SMALL, "postgres": postgres, "load_balancer": {"members": 0}},
            platform=beside_file(made),
            backup={"verify": False},
            sentinel={"enabled": False},
        )
        made.up()
        backed_up(made)
        yield made


def has_history(stack: Stack, timeline: int) -> bool:
    return any((stack.root / "backups").rglob(f"{timeline:08X}.history"))


def is_primary(servers: Members, machine: str) -> bool:
    try:
        return not servers.one(machine, "SELECT pg_is_in_recovery()")
    except psycopg.OperationalError:
        return False


def freeze_successor(stack: Stack, servers: Members, leader: str) -> tuple[str, psutil.Process]:
    """Power the leader off. Returns the elected member and its Patroni, after the proof."""
    patronis = {
        machine: psutil.Process(min(mains(stack, machine, "patroni")))
        for machine in servers.postgres.keys() - {leader}
    }

    def guarded() -> tuple[str, psutil.Process] | None:
        for machine, patroni in patronis.items():
            for guard in those(patroni.children(), lambda child: "promote" in str(child.cmdline())):
                patroni.suspend()
                return machine, guard
        return None

    with session_of(stack) as session:
        session.platform.power_off(leader, session.platform.power(leader).boot)
    machine, guard = wait(guarded, deadline=120, what="a guard", interval=(0.01, 0.01))
    eventually(lambda: guard.status() == psutil.STATUS_ZOMBIE, 60)
    return machine, patronis[machine]


def promote_late(stack: Stack, servers: Members) -> None:
    former = stack.leader()
    recorded = servers.timeline(former) + 1
    late, patroni = freeze_successor(stack, servers, former)
    try:
        starting = stack.start("start", str(stack.file), former)
        others = servers.postgres.keys() - {late}
        (scope,) = servers.groups.patroni.values()
        eventually(lambda: not servers.etcd.range(f"{scope.prefix}leader"), 120)
        eventually(servers.api(former).answers, 120)
        # As an agent would: Patroni elects nobody who lacks the recorded timeline.
        servers.etcd.put(f"{scope.prefix}leader", former)
        leader = wait(
            lambda: next((name for name in others if is_primary(servers, name)), None),
            deadline=180,
            what="another leader",
        )
        assert servers.timeline(leader) == recorded + 1
        servers.execute(leader, "INSERT INTO ledger VALUES (2)")
        eventually(lambda: has_history(stack, recorded + 1), 60)
    finally:
        patroni.resume()
    starting.communicate(timeout=300)
    stack.becomes_whole(240)
    log = stack.run("logs", late, "patroni", "--lines", "2000").stdout
    assert f"selected new timeline ID: {recorded}\n" in log
    assert not has_history(stack, recorded + 2)
    assert not any((stack.root / "backups").rglob(f"{recorded:08X}*.zst"))


def promote_by_hand(stack: Stack, servers: Members) -> int:
    """Returns the stray timeline, once the leader's agent has seen it in the archive."""
    leader = stack.leader()
    stray, standby = servers.timeline(leader) + 1, min(servers.postgres.keys() - {leader})
    servers.api(leader).patch_config({"pause": True})
    eventually(lambda: servers.api(standby).status().paused, 60)
    servers.execute(standby, "SELECT pg_promote()")
    eventually(lambda: has_history(stack, stray), 60)
    servers.execute(leader, "INSERT INTO ledger VALUES (3)")
    servers.api(leader).patch_config({"pause": None})
    stack.becomes_whole(240)
    eventually(lambda: any(stack.machine(leader).rglob("notes/strays.json")), 180)
    return stray


def test_no_row_is_lost_and_no_number_is_used_twice(stack: Stack) -> None:
    servers = members(stack)
    servers.execute(stack.leader(), "CREATE TABLE ledger AS SELECT 1 AS id")
    promote_late(stack, servers)
    stray = promote_by_hand(stack, servers)
    moment = now()
    servers.execute(stack.leader(), "INSERT INTO ledger VALUES (4)")

    stack.run("backup", "verify")
    assert catalog(stack)["verified"]["rows"] >= 3
    stack.run("switchover", "--yes")
    assert servers.timeline(stack.leader()) == stray + 1
    stack.run("restore", "--to", moment, "--yes")
    assert servers.one(stack.leader(), "SELECT array_agg(id ORDER BY id) FROM ledger") == [1, 2, 3]
    stack.becomes_whole(240)
