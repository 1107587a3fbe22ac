"""A task of the agent that stands still is reported."""

import time
from pathlib import Path

import pytest

from pgstead.agent.daemon.main import STUCK_SECONDS, report_deleted, report_stuck
from pgstead.agent.daemon.member import LocalMember, Tls
from pgstead.agent.daemon.tasks import Agent


def test_a_task_has_an_error_for_as_long_as_it_is_stuck(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = LocalMember("db", "db", "", 0, "", "", "", "postgres", "", Tls(""))
    agent, tasks, now = Agent(member, str(tmp_path)), ("repair", "backup", "failover"), [0.0]
    monkeypatch.setattr(time, "monotonic", lambda: now[0])

    def failing() -> list[str]:
        return [name for name, facts in agent.reports.items() if "error" in facts]

    stuck = report_stuck(agent, tasks, set())
    now[0] += STUCK_SECONDS + 1
    agent.for_task("backup").pause(0)
    agent.for_task("failover").report("failover", ready=True)
    for _ in range(2):
        stuck = report_stuck(agent, tasks, stuck)
        assert failing() == ["repair"]
    agent.for_task("repair").pause(0)
    report_stuck(agent, tasks, stuck)
    assert failing() == []


def test_the_agent_has_an_error_for_as_long_as_its_files_are_gone(tmp_path: Path) -> None:
    member = LocalMember("db", "db", "", 0, "", "", "", "postgres", "", Tls(""))
    agent, program = Agent(member, str(tmp_path)), tmp_path / "main.py"
    program.touch()
    assert report_deleted(agent, [str(program)], None) is None
    assert agent.reports == {}
    program.unlink()
    deleted = report_deleted(agent, [str(program)], None)
    assert agent.reports["installation"]["error"].startswith(f"{program} is gone")
    program.touch()
    report_deleted(agent, [str(program)], deleted)
    assert agent.reports["installation"] == {}
