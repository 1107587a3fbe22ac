"""An `up` interrupts clients as often as its plan says: once, whatever it changes together."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import psycopg
import pytest

from support.ledger import writing
from support.stack import Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(1200)]


def test_changes_together_interrupt_clients_as_the_plan_says(tmp_path: Path) -> None:
    with stack_in(tmp_path, "t-once") as stack:
        write(stack, 1, max_connections=100)
        stack.up()
        first_standbys_join_while_commits_go_on(stack)
        settings_and_each_patroni_take_one_switchover(stack)
        raised_and_lowered_limits_take_one_restart(stack)
        a_leader_leaves_while_settings_need_a_restart(stack)


def write(stack: Stack, count: int, **parameters: Any) -> None:
    postgres = {"members": count, "parameters": parameters}
    stack.write({"postgres": postgres, "etcd": {"members": 1}, "load_balancer": {"pooler": {}}})


def timeline(stack: Stack) -> int:
    with psycopg.connect(stack.dsn()) as session:
        [(segment,)] = session.execute("select pg_walfile_name(pg_current_wal_lsn())").fetchall()
    return int(segment[:8], 16)


def applied(stack: Stack, *expected: str) -> str:
    """Apply the plan, which foretells these interruptions of a writer; gives what `up` printed."""
    kinds = [one["kind"] for one in stack.json("plan", str(stack.file))["clients"]]
    assert [kind for kind in kinds if kind != "readers"] == list(expected)
    before = timeline(stack)
    with writing(stack.dsn()) as ledger:
        said = stack.run("up", str(stack.file), "--yes").stderr
        ledger.goes_on()
    assert ledger.interruptions == len(expected), said
    assert timeline(stack) == before + expected.count("switchover"), said
    assert stack.plan() == {}
    return said


def first_standbys_join_while_commits_go_on(stack: Stack) -> None:
    write(stack, 3, max_connections=100)
    said = applied(stack)
    assert "These changes interrupt no client." in said
    assert said.index("wait until postgres-3 serves") < said.index("set synchronous_mode")


def settings_and_each_patroni_take_one_switchover(stack: Stack) -> None:
    write(stack, 3, max_connections=120)
    for name in stack.roles():
        with (stack.machine(name) / "etc/patroni/identity.yml").open("a") as file:
            file.write("# by hand\n")
    assert "switches over, with a pause of about a second" in applied(stack, "switchover")


def raised_and_lowered_limits_take_one_restart(stack: Stack) -> None:
    write(stack, 3, max_connections=110, max_locks_per_transaction=80)
    applied(stack, "restart")


def a_leader_leaves_while_settings_need_a_restart(stack: Stack) -> None:
    if stack.leader() != "postgres-3":
        stack.run("switchover", str(stack.file), "--to", "postgres-3", "--yes")
    write(stack, 2, max_connections=130, max_locks_per_transaction=80)
    said = applied(stack, "switchover")
    assert said.index("switch over from postgres-3") < said.index("reload haproxy")
