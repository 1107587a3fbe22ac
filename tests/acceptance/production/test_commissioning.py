"""The commands with which docs/production.md sets a cluster up and tries it."""

from __future__ import annotations

import pytest

from support.agent_steps.commands import await_ready
from support.production import Production, page_commands

pytestmark = [pytest.mark.real, pytest.mark.alone, pytest.mark.timeout(1800)]


def test_the_pages_commands_end_with_fast_failover(production: Production) -> None:
    assert list(production.printed) == ["doctor", "plan", "up", "status"]
    assert "All members are healthy" in production.printed["status"]
    await_ready(production.stack)  # an agent sees a moment later that `up` has ended
    assert production.first_alerts == []
    assert production.stack.plan() == {}
    production.assert_nothing_is_lost()


def test_status_and_timings_show_the_agents(production: Production) -> None:
    stack = production.stack
    await_ready(stack)
    members = stack.status(code=0)["members"]
    running = {each["machine"]: each["agent"]["running"] for each in members if each["agent"]}
    assert running == {f"postgres-{number}": True for number in (1, 2, 3)}
    (timings,) = stack.json("timings")["clusters"]
    faster, slower = (
        next(case["seconds"] for case in timings[key] if case["fault"] == "leader-dead")
        for key in ("with_agents", "worst_cases")
    )
    assert faster < slower


def test_a_test_alert_comes_from_a_host(production: Production) -> None:
    hook, earlier = production.hook, len(production.hook.posted)
    (arguments,) = page_commands(7)
    output = production.stack.run(*arguments).stdout
    assert "the webhook has accepted a test message from postgres-" in output
    assert "the heartbeat URL has accepted a call from postgres-" in output
    assert " on db" in output
    assert [message["alert"] for message in hook.posted[earlier:]].count("test") == 1
    assert hook.called
