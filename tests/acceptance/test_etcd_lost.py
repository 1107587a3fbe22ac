"""All of etcd is lost: refused at once, made anew when told, and PostgreSQL never notices."""

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from shutil import rmtree

import psycopg
import pytest

from support import killer
from support.etcd_age import age_etcd
from support.ledger import writing
from support.members import eventually, kill, mains, members
from support.stack import Stack, stack_in

pytestmark = pytest.mark.real

ETCD = ("etcd-1", "etcd-2", "etcd-3")


@pytest.fixture(scope="module")
def stack(folder: Path) -> Iterator[Stack]:
    with stack_in(folder, "t-etcd-lost") as made:
        made.write(
            {"postgres": {"members": 2}, "etcd": {"members": 3}, "load_balancer": {"members": 1}}
        )
        made.up()
        yield made


def lose(stack: Stack, *machines: str) -> None:
    """Their folders are gone, and everything that ran there."""
    for _ in range(2):  # a supervisor may have written while the first went
        for machine in machines:
            rmtree(stack.machine(machine), ignore_errors=True)
            kill(stack, machine)
    assert not any(stack.machine(machine).exists() for machine in machines)


def refused(stack: Stack) -> str:
    """The refusal of `up`, which comes from the plan: no step has run or timed out."""
    told = stack.run("up", str(stack.file), "--yes", code=1).stderr
    assert "nothing was changed" in told
    assert "timed out" not in told
    return " ".join(told.split())


@pytest.mark.guards_data
def test_lost_etcd_is_made_anew_and_no_row_is_lost(stack: Stack) -> None:
    name, patroni = f"etcd.{stack.name}", f"patroni.{stack.name}"
    stack_members = members(stack)
    leader, started = stack.leader(), stack_members.started()
    timeline = stack_members.timeline(leader)
    age_etcd(stack)
    with writing(stack.dsn()) as ledger:
        lose(stack, *ETCD)
        # An operator comes after minutes, when no Patroni has the configuration in its cache.
        eventually(lambda: stack.plan().get(patroni, {}).get("action") == "unknown", 120)
        said = refused(stack)
        assert f"{', '.join(f'machine.{each}' for each in ETCD)}: is gone" in said
        assert "Patroni's leader key, dynamic configuration and history" in said
        assert "PostgreSQL's own data is untouched" in said
        assert f"--recreate {name} debug log: " in said
        assert all(stack.plan()[f"machine.{each}"]["action"] == "refuse" for each in ETCD)
        changed = stack.up("--recreate", name)["changed"]
        assert {name, *(f"machine.{each}" for each in ETCD)} <= set(changed)
        stack.status(code=0)
        ledger.goes_on()
    assert stack.plan() == {}
    assert stack_members.started() == started
    assert stack.leader() == leader
    assert stack_members.api("postgres-1").config()["ttl"] == 20
    assert {m.name for m in stack_members.etcd.members()} == set(ETCD)
    assert stack_members.etcd.authentication_enabled()
    acting = f"/pgstead/sentinel/{stack.name}/acting"
    eventually(lambda: bool(stack_members.etcd.range(acting)))
    assert stack_members.timeline(leader) == timeline
    assert ledger.interruptions <= 1


@pytest.mark.exhaustive
def test_an_up_that_was_killed_before_it_restarted_patroni_is_continued(stack: Stack) -> None:
    started = members(stack).started()
    age_etcd(stack)
    with writing(stack.dsn()) as ledger:
        lose(stack, *ETCD)
        words = ("up", str(stack.file), "--yes", "--recreate", f"etcd.{stack.name}")
        program = partial(killer.at_call, "pgstead.clusters.patroni.steps.log_in_again")
        stack.run(*words, code=-signal.SIGKILL, program=program)
        restarts = stack.plan()[f"patroni.{stack.name}"]
        assert restarts["action"] == "update"
        assert "restart each Patroni" in restarts["reasons"][-1]
        assert "--yes" in stack.run("up", str(stack.file), code=2).stderr
        stack.up()
        stack.becomes_whole()
        ledger.goes_on()
    assert stack.plan() == {}
    assert members(stack).started() == started


@pytest.mark.exhaustive
def test_a_leader_that_stepped_down_meanwhile_leads_again_with_every_row(stack: Stack) -> None:
    """Without etcd, a leader steps down as soon as one other member does not answer it."""
    servers, leader = members(stack), stack.leader()
    (standby,) = servers.postgres.keys() - {leader}
    (patroni,) = mains(stack, standby, "patroni")

    def stepped_down() -> bool:
        with suppress(psycopg.OperationalError):
            return servers.one(leader, "SELECT pg_is_in_recovery()") is True
        return False

    age_etcd(stack)
    with writing(stack.dsn()) as ledger:
        lose(stack, *ETCD)
        os.kill(patroni, signal.SIGSTOP)
        try:
            eventually(stepped_down, 120)
        finally:
            os.kill(patroni, signal.SIGCONT)
        stack.up("--recreate", f"etcd.{stack.name}")
        stack.becomes_whole()
        ledger.goes_on()
    assert stack.plan() == {}
