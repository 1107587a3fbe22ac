"""The leader's host loses its power, and nobody runs a command to mend that."""

from __future__ import annotations

import psycopg
import pytest

from pgstead.waiting import wait
from support.agent_steps.commands import await_ready
from support.hosts.stacks import leader_and_host
from support.production import Production, reconnecting
from support.stack import roles

pytestmark = [pytest.mark.real, pytest.mark.alone, pytest.mark.timeout(1800)]


def timeline(production: Production) -> int:
    """The timeline on which the virtual IP takes writes."""
    with psycopg.connect(production.admin) as session:
        (segment,) = session.execute("SELECT pg_walfile_name(pg_current_wal_lsn())").fetchone()
    return int(segment[:8], 16)


def test_the_agents_fail_over_and_send_an_alert(production: Production) -> None:
    stack, hook = production.stack, production.hook
    await_ready(stack)
    leader, host = leader_and_host(production.lab, stack)
    first_timeline, earlier = timeline(production), len(hook.posted)
    deposed = f"deposed the leader {leader}"

    def alerts() -> list[str]:
        return [each["alert"] for each in hook.posted[earlier:] if deposed in each["text"]]

    host.power_off()
    production.assert_nothing_is_lost()
    assert reconnecting(lambda: timeline(production)) > first_timeline
    wait(lambda: bool(alerts()), deadline=120, what="the alert", error=lambda: str(hook.posted))

    host.power_on()
    host.wait_until_up()
    production.await_equal_members()
    status = stack.status(code=0)
    assert roles(status)[leader] != "leader"
    assert any(deposed in event["text"] for event in status["agent_events"])
    assert alerts() == ["event"]
    production.assert_nothing_is_lost()
