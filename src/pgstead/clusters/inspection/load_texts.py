"""The parts of a `Load` in words, for the terminal and the console."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime

from pgstead.agent.activity.periods import ON_CPU
from pgstead.agent.common.units import counted, format_size
from pgstead.clusters.inspection import texts
from pgstead.clusters.inspection.load import (
    Figure,
    Load,
    MemberLoad,
    Peak,
    PoolerQueue,
    SampledStatement,
    clock,
)

_SHOWN_GAPS = 3

_NOTABLE, _SATURATED = 0.05, 0.9
"""Shares of a host's time."""


def between(since: datetime, until: datetime, within: Load | None = None) -> str:
    """Two times, without the dates that the other one or the whole range has told."""
    first = clock(since)
    last = clock(until)
    day = first[: len("2027-01-05 ")]
    if within and clock(within.since).startswith(day) and clock(within.until).startswith(day):
        first = first.removeprefix(day)
    return f"{first} to {last.removeprefix(day)}"


def member_summary(member: MemberLoad) -> str:
    if member.sessions is None:
        return "no samples"
    role = "primary" if member.primary_seconds else "standby"
    if 0 < member.primary_seconds < member.sampled_seconds:
        role = f"primary for {texts.duration(member.primary_seconds)}, else standby"
    return f"{role}, {member.sessions:.2f} active sessions on average"


def host_summary(host: Mapping[str, Figure]) -> str:
    shares = {
        "processor": "processor",
        "stolen": "stolen by the hypervisor",
        "io_wait": "I/O wait",
        "disk_busy": "disk busy",
    }
    parts = [
        f"{label} {texts.percent(figure.mean)} (at most {texts.percent(figure.most)})"
        for name, label in shares.items()
        if (figure := host.get(name)) and (name == "processor" or figure.most >= _NOTABLE)
    ]
    parts += [
        f"at least {format_size(host[name].least)} {label}"
        for name, label in (
            ("memory_available", "of memory available"),
            ("disk_free", "of disk free"),
        )
        if name in host
    ]
    return ", ".join(parts)


def gap_summary(member: MemberLoad, load: Load) -> str:
    if not member.gaps or member.sessions is None:
        return ""
    longest = sorted(member.gaps, key=lambda gap: gap.since - gap.until)[:_SHOWN_GAPS]
    shown = (between(gap.since, gap.until, load) for gap in member.gaps if gap in longest)
    rest = len(member.gaps) - len(longest)
    more = f", and in {counted(rest, 'shorter period')}" if rest else ""
    return f"no samples from {' and '.join(shown)}{more}"


def queue_summary(queue: PoolerQueue) -> str:
    if queue.waited < 1 and not queue.most_waiting:
        return "no queue"
    summary = f"clients waited {texts.duration(queue.waited)} in all for a connection"
    if queue.most_waiting:
        longest = texts.duration(queue.longest_wait)
        summary += f"; up to {queue.most_waiting} at once, and for up to {longest}"
    return summary


def statement_summary(statement: SampledStatement) -> str:
    """Its calls, and its busiest client."""
    parts = []
    if statement.calls:
        mean = f" of {texts.duration(statement.telling_mean)}" if statement.telling_mean else ""
        parts.append(f"{counted(statement.calls, 'call')}{mean}")
    if statement.clients:
        parts.append(f"{statement.clients[0]}{' and others' if statement.clients[1:] else ''}")
    return ", ".join(parts)


def peak_summary(peak: Peak) -> str:
    cause = (
        "on the processor"
        if peak.wait == ON_CPU
        else f"waiting for {peak.meaning or 'an event'} ({peak.wait})"
    )
    summary = f"{peak.sessions:.1f} sessions {cause}"
    if peak.processor is not None and peak.processor >= _SATURATED:
        summary += f"; the host's processor was {texts.percent(peak.processor)} busy"
    return summary
