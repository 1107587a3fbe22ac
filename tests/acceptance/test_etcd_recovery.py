"""Most or all of etcd is lost, and what is left may be out of date."""

from __future__ import annotations

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, suppress
from functools import partial
from pathlib import Path
from shutil import rmtree

import psycopg
import pytest

from pgstead.agent.daemon.keys import TIMELINE_KEYS
from pgstead.engine.resource import Data
from pgstead.errors import ClientError, PgsteadError
from support import killer
from support.members import eventually, members, power_off, processes, session_of
from support.processes import suspended
from support.stack import Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(900)]


def layout(*, etcd: int, postgres: int) -> dict[str, object]:
    counts = {"etcd": etcd, "postgres": postgres, "load_balancer": 0}
    return {kind: {"members": count} for kind, count in counts.items()}


def power_on(stack: Stack, machine: str) -> None:
    with session_of(stack) as session:
        session.platform.start(machine)


def lose(stack: Stack, *machines: str) -> None:
    power_off(stack, *machines)
    with session_of(stack) as session:
        for name in machines:
            recorded = session.state.recorded()[f"machine.{name}"]
            for step in session.platform.delete(recorded, data=Data.DELETE):
                step.run()


def stop_sentinel(stack: Stack) -> None:
    """It would start a lost leader again."""
    with session_of(stack) as session:
        for machine in session.machines:
            if "sentinel" in machine.name:
                session.platform.stop(machine.name)


def next_leader(stack: Stack, *candidates: str) -> str:
    servers = members(stack)

    def leads(name: str) -> bool:
        with suppress(ClientError):
            return servers.api(name).leads()
        return False

    eventually(lambda: any(map(leads, candidates)), 120)
    return next(filter(leads, candidates))


def test_the_newest_member_goes_on_and_nobody_sees_its_stale_keys(own_folder: Path) -> None:
    with stack_in(own_folder, "t-quorum") as stack:
        words = ("etcd", "recover", str(stack.file), "--yes")
        stack.write(layout(etcd=5, postgres=1))
        stack.up()
        servers = members(stack)
        (cluster,) = servers.groups.etcd.values()
        place = cluster.places["etcd-4"]
        stack.run("stop", str(stack.file), "etcd-2", "--yes")
        for key in ("/kept", "/later"):
            servers.etcd.at(*place).put(key, "yes")
        lose(stack, "etcd-1", "etcd-3", "etcd-5")

        program = partial(killer.at_call, "pgstead.operations.etcd.recovery.delete_stale_keys")
        killed = stack.run(*words, code=-signal.SIGKILL, program=program)
        assert "The data of etcd-2 is put aside" in " ".join(killed.stderr.split())
        assert "certificate" in servers.etcd.health(*place).reason
        assert "etcd recover" in stack.run("up", str(stack.file), "--yes", code=1).stderr

        # An etcd that shuts down may have made the leader step down (patroni#3118).
        eventually(lambda: servers.api("postgres-1").status().state == "running", 60)
        started = servers.started()
        done = stack.json(*words)
        assert (done["survivor"], done["leaderless"]) == ("etcd-4", [])
        stack.up()
        stack.becomes_whole(180)
        assert stack.plan() == {}
        etcd = members(stack).etcd
        assert (len(etcd.members()), [key.value for key in etcd.range("/kept")]) == (5, ["yes"])
        assert servers.started() == started


def test_members_that_restart_without_their_data_count_as_lost(own_folder: Path) -> None:
    with stack_in(own_folder, "t-emptied") as stack:
        stack.write(layout(etcd=3, postgres=1))
        stack.up()
        stop_sentinel(stack)
        members(stack).etcd.put("/kept", "yes")
        emptied = ("etcd-2", "etcd-3")
        power_off(stack, *emptied)
        for name in emptied:
            (data,) = stack.root.glob(f"machines/{name}/**/etcd/member")
            rmtree(data)
            with suppress(PgsteadError):
                power_on(stack, name)
            eventually((data / "snap/db").exists)
        assert stack.json("etcd", "recover", str(stack.file), "--yes")["survivor"] == "etcd-1"
        stack.up()
        stack.becomes_whole(180)
        for name in ("etcd-1", "etcd-3"):  # a founder, and a member that has joined
            power_off(stack, name)
            rmtree(stack.machine(name) / "var/lib/etcd/member")
            with suppress(PgsteadError):
                power_on(stack, name)
            stack.up()
            stack.becomes_whole(180)
        assert stack.plan() == {}
        etcd = members(stack).etcd
        assert (len(etcd.members()), [key.value for key in etcd.range("/kept")]) == (3, ["yes"])


@pytest.mark.parametrize("role", ["leader", "standby"])
def test_a_stale_survivor_waits_and_gets_the_rows_of_the_archive(
    own_folder: Path, role: str
) -> None:
    with stack_in(own_folder, "t-stale") as stack:
        file = str(stack.file)
        stack.write(layout(etcd=3, postgres=3), backup={"verify": False})
        stack.up()
        stack.run("backup", file)
        stop_sentinel(stack)
        servers, first = members(stack), stack.leader()
        stale = first if role == "leader" else max(servers.postgres.keys() - {first})
        others = servers.postgres.keys() - {stale}
        power_off(stack, "etcd-1", stale)
        eventually(lambda: servers.etcd.health(*servers.etcd.endpoints[1]).serves, 60)
        (scope,) = servers.groups.patroni.values()
        system = servers.etcd.range(f"{scope.prefix}initialize")[0].value
        servers.etcd.put(f"{scope.prefix}{TIMELINE_KEYS}{system}", "3")  # numbers are skipped
        if role == "standby":
            with session_of(stack) as session:
                session.platform.restart(first, "patroni")
        leader = next_leader(stack, *others)
        servers.execute(leader, "CREATE TABLE later AS SELECT generate_series(1, 100)")
        servers.execute(leader, "SELECT pg_switch_wal()")
        servers.execute(leader, "INSERT INTO later VALUES (101)")
        last = servers.one(leader, "SELECT pg_walfile_name(pg_switch_wal())")
        archived = f"SELECT last_archived_wal >= '{last}' FROM pg_stat_archiver"
        eventually(lambda: bool(servers.one(leader, archived)), 90)
        taken = servers.timeline(leader)
        lose(stack, *others, "etcd-2", "etcd-3")
        with ThreadPoolExecutor(1) as pool:
            pool.submit(power_on, stack, stale)  # its Patroni is not ready without etcd
            assert stack.json("etcd", "recover", file, "--yes")["leaderless"] == [stack.name]

        assert "pgstead failover" in " ".join(stack.run("status", file, code=1).stdout.split())
        shown = stack.json("failover", file, "--yes", code=1)
        assert shown["archive"]["timeline"] == taken > 3
        assert ("restored" if role == "leader" else "replays") in shown["replay"]
        assert servers.one(stale, "SELECT pg_is_in_recovery()")
        words = ("failover", file, "--yes", "--accept-loss")
        if role == "leader":
            for step in ("push_passwords", "start_servers"):
                program = partial(
                    killer.at_call, f"pgstead.operations.backups.archive_replay.{step}"
                )
                stack.run(*words, code=-signal.SIGKILL, program=program)
        stack.run(*words)
        assert servers.timeline(stale) > taken
        assert servers.one(stale, "SELECT count(*) FROM later") == 101
        stack.up()
        stack.becomes_whole(180)


@pytest.mark.parametrize("etcd", ["recreated", "emptied", "intact"])
def test_a_former_leader_that_thaws_takes_no_free_leader_key(own_folder: Path, etcd: str) -> None:
    """No command compares the members if another stack has emptied their etcd.

    Beside the intact etcd, only PostgreSQL hangs. Its Patroni goes on with what it had read.
    """
    with stack_in(own_folder, "t-thawed") as stack:
        stack.write(layout(etcd=1, postgres=3))
        stack.up()
        servers, former = members(stack), stack.leader()
        others = servers.postgres.keys() - {former}

        def frozen(*machines: str, only: str = "") -> AbstractContextManager[object]:
            running = (process for name in machines for process in processes(stack, name).values())
            mains = [process for process in running if only in ("", process.name())]
            children = (child for process in mains for child in process.children())
            return suspended(list({process.pid for process in (*mains, *children)}))

        def has_stepped_down() -> bool:
            with suppress(psycopg.OperationalError):
                return servers.one(former, "SELECT pg_is_in_recovery()") is True
            return False

        (scope,) = servers.groups.patroni.values()
        if etcd == "emptied":
            servers.etcd.delete_prefix(scope.prefix)
            eventually(lambda: bool(servers.etcd.range(f"{scope.prefix}sync")), 60)
            stack.becomes_whole(180)
            assert (stack.leader(), servers.timeline(former)) == (former, 1), "it is the newest"
        stop_sentinel(stack)
        with ExitStack() as others_frozen:
            with frozen(former, only="postgres" if etcd == "intact" else ""):
                servers.execute(next_leader(stack, *others), "CREATE TABLE later AS SELECT 1")
                others_frozen.enter_context(frozen(*others))
                if etcd == "recreated":
                    lose(stack, "etcd-1")
                    words = ("up", str(stack.file), "--yes", "--recreate", f"etcd.{stack.name}")
                    assert "has no leader" in " ".join(stack.run(*words, code=1).stderr.split())
                elif etcd == "emptied":
                    servers.etcd.delete_prefix(scope.prefix)
                else:
                    eventually(lambda: not servers.etcd.range(f"{scope.prefix}leader"), 90)
            eventually(has_stepped_down, 90)
        stack.up()
        stack.becomes_whole(180)
        assert servers.one(stack.leader(), "SELECT count(*) FROM later") == 1


def test_a_stopped_cluster_gets_a_new_etcd_and_a_leader(own_folder: Path) -> None:
    with stack_in(own_folder, "t-cold") as stack:
        stack.write(layout(etcd=1, postgres=2))
        stack.up()
        stack.run("stop", str(stack.file), "--yes")
        rmtree(next(stack.machine("etcd-1").glob("**/member")))
        stack.up("--recreate", f"etcd.{stack.name}")
        stack.becomes_whole(180)
        assert stack.plan() == {}
