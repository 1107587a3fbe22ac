"""A handover breaks off while no member takes writes, and nobody runs a command to mend that.

`switchover_hosts/test_killed.py` does this at every step, with pooled clients.
"""

from __future__ import annotations

import pytest
from psycopg.conninfo import make_conninfo

from support.held_handover import held_switchover
from support.hosts.lab import Lab
from support.hosts.stacks import host_of, leader_and_host
from support.ledger import writing
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(1800)]


def test_the_handover_is_killed_when_the_leader_has_stopped(lab: Lab, stack: Stack) -> None:
    former, host = leader_and_host(lab, stack)
    with writing(stack.dsn()) as ledger:
        with held_switchover(stack, host, "stopped") as held:
            host.run("kill", "-KILL", held.program)
        ledger.goes_on(180, rows=10)
        stack.becomes_whole(300)
    assert stack.leader() != former


@pytest.mark.usefixtures("default_lease")
def test_the_successor_dies_when_it_has_the_leader_key(lab: Lab, stack: Stack) -> None:
    former, host = leader_and_host(lab, stack)
    successor = max(stack.roles().keys() - {former})
    dying = host_of(lab, stack, successor)
    with writing(make_conninfo(stack.dsn(), host=host.address)) as ledger:
        with held_switchover(stack, host, "handed", "--to", successor):
            dying.power_off()
        ledger.goes_on(180, rows=10)
        dying.power_on()
        dying.wait_until_up()
        stack.becomes_whole(300)
