"""Findings as agents exchange them in etcd, for the sender of alerts, `status` and `pgstead-host`.

A report has the `problems` as sentences by subject, and says which of them are only `warnings`,
and `at` what time it was made. Those of earlier releases have only the first.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from typing import Any

from pgstead.agent.health.facts import AgentReport, Reported
from pgstead.agent.health.finding import NOTICE, PROBLEM, WARNING, Finding, stored_finding

FINDINGS_NOTE = "findings"
"""A report in the agent's folder, for the exporter."""


def report_of(findings: Iterable[Finding]) -> dict[str, Any]:
    """Notices are left out."""
    told = [finding for finding in findings if finding.severity is not NOTICE]
    return {
        "problems": {finding.subject: str(finding) for finding in told},
        "warnings": [finding.subject for finding in told if finding.severity is WARNING],
        "at": int(time.time()),
    }


def findings_in(report: Mapping[str, Any] | None) -> list[Finding]:
    report = report or {}
    return [
        stored_finding(subject, text, WARNING if subject in report.get("warnings", ()) else PROBLEM)
        for subject, text in report.get("problems", {}).items()
    ]


def with_findings(report: Mapping[str, Any], more: Iterable[Finding]) -> dict[str, Any]:
    """It keeps its time."""
    return {**report, **report_of((*findings_in(report), *more)), "at": report.get("at")}


def aged_findings(report: Mapping[str, Any] | None) -> list[Reported]:
    at = (report or {}).get("at")
    return [Reported(finding, at and time.time() - at) for finding in findings_in(report)]


def agent_report(
    tasks: Mapping[str, Mapping[str, Any]], takeover_problems: Iterable[str]
) -> AgentReport:
    """By what its tasks say of themselves; one that says nothing does not run."""
    errors = {name: task["error"] for name, task in tasks.items() if task.get("error")}
    failover = tasks.get("failover", {"ready": True})
    unready = "" if failover.get("ready") else failover.get("reason") or "it is starting"
    return AgentReport(bool(tasks), errors, tuple(takeover_problems), unready)
