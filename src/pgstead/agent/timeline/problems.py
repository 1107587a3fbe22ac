"""The beginning and the end of a problem, as events of the timeline."""

from __future__ import annotations

import time
from typing import Any

from pgstead.agent.alerts.news import Incident
from pgstead.agent.daemon.tasks import Agent
from pgstead.agent.timeline.archive import Archive
from pgstead.agent.timeline.records import ALERT, record_of


def problem_event(incident: Incident) -> dict[str, Any]:
    """Its key is the same for every sender, since they share the notes."""
    state = "resolved" if incident.ended else "raised"
    return {
        "text": f"resolved: {incident.text}" if incident.ended else incident.text,
        "topic": ALERT,
        "key": f"{incident.key} {incident.since:.3f} {state}",
        "began": incident.ended or incident.since,
        "outcome": state,
    }


def record_problem(agent: Agent, incident: Incident) -> None:
    """`Teller.record` for an agent."""
    agent.event("seen", **problem_event(incident))


def archive_problem(file: str, incident: Incident) -> None:
    """`Teller.record` for a sender that is no agent, and keeps an archive of its own."""
    Archive(file).add([record_of({"at": time.time(), **problem_event(incident)})])
