"""What `status`, `plan` and `timings` say about agents."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console
from typer.testing import CliRunner

from pgstead.agent.alerts.news import LEADERLESS
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.problems import NO_LEADER
from pgstead.cli import status_view
from pgstead.cli.app import app
from pgstead.clusters.agents import AgentStatus, events_from, status_from, tasks_of
from pgstead.console.view import picture
from pgstead.engine.plan import Action, Change, Plan
from pgstead.engine.resource import Recorded
from pgstead.operations.availability import agents
from pgstead.operations.common.results import MemberStatus, Status
from pgstead.operations.session import open_session

NAMES = ("postgres-1", "postgres-2", "postgres-3")
READY = status_from('{"tasks": {"failover": {"ready": true, "reason": ""}}}')
FAILING = status_from('{"tasks": {"failover": {"ready": true}, "alerts": {"error": "no\\u001b"}}}')
UNFILTERED = status_from('{"tasks": {"failover": {"ready": false, "reason": "no nft"}}}')


def write(folder: Path, cluster: str = "{}") -> Path:
    file = folder / "pgstead.yaml"
    file.write_text(f"name: unit\nplatform: {{kind: memory}}\ncluster: {cluster}\n")
    return file


def status(file: Path, *found: AgentStatus, down: str = "", command: str | None = None) -> Status:
    members = tuple(MemberStatus(one, "replica", "", "", healthy=one != down) for one in NAMES)
    events = events_from('[{"at": 0, "kind": "done", "task": "a", "text": "fenced"}]', NAMES[1])
    seen = agents.Seen(dict(zip(NAMES, found, strict=False)), tuple(events))
    with open_session(file, command=command) as session:
        session.platform.has_servers = True  # or fast failover is not mentioned
        return agents.added(session, Status("unit", "hosts", members), seen, 5)


def test_agents_and_their_events_are_shown(tmp_path: Path) -> None:
    found = status(write(tmp_path), READY, READY, READY)
    assert found.whole
    console = Console(record=True, width=120)
    status_view.show(found, console)
    text = console.export_text()
    assert "agents run on postgres-1, postgres-2, postgres-3\nfast failover is ready\n" in text
    assert "agent of postgres-2 1970-01-01T00:00:00.000+00:00 done: fenced" in text
    document = json.loads(json.dumps(status_view.as_json(found)))
    assert document["members"][0]["agent"]["fast_failover"] is True
    assert (document["events"], document["agent_events"][0]["machine"]) == ([], "postgres-2")


def test_a_failing_task_is_a_problem_unless_its_member_is_down_or_a_command_works(
    tmp_path: Path,
) -> None:
    file = write(tmp_path)
    found = status(file, READY, FAILING, READY)
    assert found.problems == ("postgres-2: the agent's task alerts fails: no",)
    card = picture(found).servers[1]
    assert (card.agent, card.tone) == ("failing", "bad")
    assert status(file, READY, FAILING, READY, command="up").problems == ()
    assert status(file, READY, AgentStatus(False), READY, down="postgres-2").problems == ()


def test_why_fast_failover_is_not_ready_is_said_once_and_is_no_problem(tmp_path: Path) -> None:
    found = status(write(tmp_path), UNFILTERED, READY, UNFILTERED)
    assert found.fast_failover == ("fast failover is not ready: postgres-1, postgres-3: no nft",)
    assert found.whole
    without = status(write(tmp_path))
    assert "adds the agents" in without.fast_failover[0]
    assert without.whole


@pytest.mark.parametrize(
    ("facts", "problem"),
    [
        ({"problems": ["a", "b"]}, "postgres-2 could not take over as the leader: a; b"),
        ({"unfit": "a", "problems": ["a"]}, "postgres-2 could not take over as the leader: a"),
        ({"error": "a"}, "postgres-2: the agent's task readiness fails: a"),
    ],
)
def test_fast_failover_is_not_ready_beside_a_member_that_could_not_take_over(
    tmp_path: Path, facts: dict[str, object], problem: str
) -> None:
    agent = status_from(json.dumps({"tasks": {"failover": {"ready": True}, "readiness": facts}}))
    found = status(write(tmp_path), READY, agent, READY)
    assert found.problems == (problem,)
    assert found.fast_failover[0].startswith("fast failover is not ready: postgres-2: a")
    assert picture(found).servers[1].tone == "bad"


def test_fast_failover_is_not_ready_without_a_leader(tmp_path: Path) -> None:
    members = tuple(MemberStatus(name, "replica", "", "") for name in NAMES)
    leaderless = Status("unit", "hosts", members, (Finding(NO_LEADER, LEADERLESS),))
    with open_session(write(tmp_path)) as session:
        session.platform.has_servers = True
        found = agents.added(session, leaderless, agents.Seen(dict.fromkeys(NAMES, READY)), 5)
    assert found.fast_failover == ("fast failover is not ready: there is no leader",)


@pytest.mark.parametrize("text", ["", "7", "[1]", '{"tasks": 1}', '[{"at": 1e99}]', '[{"at": ""}]'])
def test_what_cannot_be_read_is_left_out(text: str) -> None:
    assert not status_from(text).fast_failover
    assert list(events_from(text, "postgres-1")) == []


def test_a_cluster_without_agents_gets_one_offer(tmp_path: Path) -> None:
    with open_session(write(tmp_path), command="up") as session:
        assert "failover" in tasks_of(session.machine(NAMES[0]))
        before = [Recorded(f"machine.{name}", "machine", {}) for name in NAMES]
        plan = Plan(tuple(Change(one.address, Action.UPDATE, recorded=one) for one in before))
        (offer,) = (why for one in agents.offered(session, plan).changes for why in one.reasons)
        assert "silent for 1 s instead of 20 s; this needs no restart of PostgreSQL" in offer
        assert "`agent: {failover: false}` in cluster.postgres" in offer
        replacing = Plan(tuple(replace(one, action=Action.REPLACE) for one in plan.changes))
        assert "no restart" not in agents.offered(session, replacing).changes[0].reasons[0]
        new = Plan(tuple(Change(one.address, Action.CREATE) for one in before))
        assert agents.offered(session, new) == new
        session.state.record(replace(before[0], values={"service:agent": "1"}))
        assert agents.offered(session, plan) == plan


def test_plan_and_timings_say_where_agents_cannot_act_and_what_it_costs(tmp_path: Path) -> None:
    file = str(write(tmp_path, "{postgres: {members: 2}}"))
    for command in ("plan", "timings"):
        said = " ".join(CliRunner().invoke(app, [command, file]).stdout.split())
        assert "no fast failover by agents: it needs 3 members, and there are 2" in said
        assert "writes stop for up to 26 s" in said


def test_timings_has_the_cost_with_agents_and_without(tmp_path: Path) -> None:
    shown = CliRunner().invoke(app, ["timings", str(write(tmp_path)), "--format", "json"])
    (cluster,) = json.loads(shown.stdout)["clusters"]
    for key, seconds in (("with_agents", 11.1), ("worst_cases", 26)):
        assert {one["fault"]: one["seconds"] for one in cluster[key]}["leader-dead"] == seconds
