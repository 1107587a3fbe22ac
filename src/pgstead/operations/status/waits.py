"""Waiting until a stack is healthy."""

from __future__ import annotations

import time
from collections.abc import Collection
from dataclasses import replace

from pgstead import deadline
from pgstead.agent.health.clusters import waiting_problems
from pgstead.agent.health.finding import DOWN, NOTICE, Finding
from pgstead.clients.postgres import CONNECT_SECONDS
from pgstead.clusters import condition, services, work
from pgstead.clusters.groups import group
from pgstead.clusters.patroni.succession import read_awaited
from pgstead.membership import PatroniMember
from pgstead.operations.common.results import Status
from pgstead.operations.session import Session
from pgstead.operations.status.members import AWAY
from pgstead.operations.status.report import status
from pgstead.waiting import latest, wait

SERVING = 90.0
"""Seconds without progress in which running machines must become healthy members."""

BETWEEN_LOOKS = 0.5
"""Seconds between two checks while waiting for a stack. Each check asks every member."""

_SLOWEST = 4
"""The largest factor for timeouts. A dead machine holds up each check for that long."""


def status_once_whole(session: Session, seconds: float) -> Status:
    """The status once the stack is healthy, or after so many seconds.

    A check that took a quarter of its time, as one timed-out login does, doubles the time and the
    timeouts of the next. The stack may be slow, and the check's own questions load its machines.
    Raises `StateError` if the stack never came up.
    """
    allowed, end = deadline.SECONDS, time.monotonic() + seconds + deadline.SECONDS

    def look_once() -> Status:
        nonlocal allowed
        began = time.monotonic()
        limit = min(allowed, end - began)
        stretch = max(1, min(int(limit / deadline.SECONDS), _SLOWEST))
        with deadline.within(limit, stretched=stretch):
            seen = status(session)
        took = time.monotonic() - began
        if took > allowed / 4:
            allowed *= 2
        if stretch == 1 or took <= CONNECT_SECONDS or not seen.whole:
            return seen
        text = f"this check took {took:.0f} s, and gave each login {CONNECT_SECONDS * stretch} s"
        hint = "clients with a shorter `connect_timeout` may fail"
        return replace(seen, notices=(*seen.notices, Finding(text, "slow", hint, severity=NOTICE)))

    return latest(
        look_once,
        lambda seen: seen.whole,
        deadline=seconds,
        interval=(BETWEEN_LOOKS, BETWEEN_LOOKS),
        what="the stack to be healthy" if seconds else "all machines to answer",
    )


def await_serving(session: Session, names: Collection[str]) -> None:
    """Wait until the stack is healthy; if other machines are not, until these ones are.

    If others are stopped, do not wait, since these may depend on them. Raises `NotReady`.
    """
    seen: list[Status] = []

    def serve() -> bool:
        seen[:] = [status(session, conditions=False)]
        others = [member for member in seen[0].members if member.machine not in names]
        if all(member.healthy for member in others):
            return seen[0].whole
        named = (member for member in seen[0].members if member.machine in names)
        return any(member.state in AWAY for member in others) or all(
            member.healthy for member in named
        )

    wait(
        serve,
        deadline=SERVING,
        what="the stack to be healthy",
        error=lambda: _causes(session, seen),
        progress=work.of_groups(group(session.machines, platform=session.platform)),
    )


def _causes(session: Session, seen: Collection[Status]) -> str:
    """The problems, with the services that are down or else PostgreSQL's last log messages."""
    unhealthy = [
        session.machine(member.machine)
        for report in seen
        for member in report.members
        if not member.healthy
    ]
    causes = services.down_in(session.platform, unhealthy)
    problems = [
        f"{problem} ({services.in_words(causes[name])})"
        if problem.check == DOWN and (name := problem.machine) in causes
        else problem
        for report in seen
        for problem in report.problems
    ]
    members = (
        machine.name for machine in unhealthy if isinstance(machine.membership, PatroniMember)
    )
    down = [name for name in members if name not in causes]
    if any(report.leaderless for report in seen):
        groups = session.groups
        problems += waiting_problems(read_awaited(groups), session.file)
    logged = condition.last_words(session.platform, down)
    return "; ".join(filter(None, (*problems, logged)))
