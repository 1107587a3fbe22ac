"""The status that an earlier stack file can give."""

from __future__ import annotations

from dataclasses import replace

from pgstead.agent.health.finding import NOTICE, PROBLEM, Finding
from pgstead.operations.common.results import Status
from pgstead.operations.session import Session

CHECK = "stack-file"


def for_earlier_file(status: Status, session: Session) -> Status:
    """Name such a file first, and leave out the machines that have moved or gone since.

    They were asked at addresses that they no longer have, so their silence means nothing.
    """
    if not (warning := session.earlier_file):
        return status
    recorded = session.state.recorded()
    outdated = [
        machine.name
        for machine in session.machines
        if (record := recorded.get(f"machine.{machine.name}")) is None
        or record.place.get("address", machine.address) != machine.address
    ]
    if not outdated:
        return replace(status, notices=(Finding(warning, CHECK, severity=NOTICE), *status.notices))

    def still_valid(findings: tuple[Finding, ...]) -> tuple[Finding, ...]:
        return tuple(finding for finding in findings if finding.machine not in outdated)

    unchecked = Finding(
        f"this stack file is an earlier one, so it cannot check {', '.join(outdated)}",
        CHECK,
        "get the latest one, e.g. with `git pull`",
        severity=PROBLEM,
    )
    return replace(
        status,
        members=tuple(member for member in status.members if member.machine not in outdated),
        problems=(unchecked, *still_valid(status.problems)),
        lasting=still_valid(status.lasting),
        notices=still_valid(status.notices),
    )
