"""A stack's status as a table and as JSON."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from itertools import compress
from typing import Any

from rich.console import Console, Group
from rich.table import Table
from rich.text import Text

from pgstead.agent.common.units import format_size
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.rules import FAST_FAILOVER
from pgstead.agent.services.states import ServiceState
from pgstead.clusters.condition import Condition
from pgstead.operations.common.results import STANDBY_LEADER, MemberStatus, Status

SOON = 30
"""Certificates that expire within so many days are shown in yellow."""


_WIDTH_FOR_BOTH = 100


def show(status: Status, console: Console) -> None:
    """Print the table, then all problems."""
    console.print(table(status, console.width))


def table(status: Status, width: int = _WIDTH_FOR_BOTH) -> Group:
    """The table, then all problems. In a narrow terminal, hosts take the place of addresses."""
    found = Table(box=None, padding=(0, 1, 0, 0), header_style="dim")
    columns = ["machine", "host", "role", "state", "address", "lag", "TL", "disk", "cert"]
    left_out = "address" if width < _WIDTH_FOR_BOTH else ""
    if not any(member.host for member in status.members):
        left_out = "host"
    shown = [column != left_out for column in columns]
    for column in compress(columns[:5], shown):
        # Fits 80 columns: long names and states take two lines.
        found.add_column(column, overflow="fold", no_wrap=column in ("role", "address"))
    for column in columns[5:]:
        found.add_column(column, justify="right", no_wrap=True)
    for member in status.members:
        found.add_row(*compress(_row(member), shown))
    return Group(Text(status.title, style="bold"), found, *_below(status))


def _below(status: Status) -> Iterator[Text]:
    yield from (Text(str(address)) for address in status.virtual_ips)
    for link in status.sites:
        yield Text(str(link), style="" if link.streaming else "red")
    for problem in status.problems:
        yield Text.assemble(("! ", "bold red"), problem)
    for notice in status.notices:
        yield Text.assemble(("note: ", "yellow"), notice)
    for member in status.members:
        for words in _kept(member.condition or Condition()):
            yield Text(f"{member.machine}: {words}", style="dim")
    for sentence in filter(None, (*status.backups, status.alerts)):
        yield Text(sentence, style="dim")
    for sentence in (*status.upgrade, *status.imports):
        yield Text(sentence, style="yellow")
    yield from version_lines(status.versions)
    yield from _agents(status)
    events = [(one.at, "sentinel", one.kind.value, one.text) for one in status.events]
    events += [
        (one.at, f"agent of {one.machine}", one.kind, one.text) for one in status.agent_events
    ]
    for at, who, kind, text in sorted(events, key=lambda one: one[0]):
        yield Text(f"{who} {at} {kind}: {text}", style="dim")
    if status.whole:
        yield Text("All members are healthy.", style="green")


def _kept(seen: Condition) -> Iterator[str]:
    for place in seen.kept:
        yield f"old data in {place}; delete it when you no longer need it"
    for place in seen.discarded_wal:
        yield (
            f"discarded WAL in {place}; it may hold commits that a failover or a restore undid at"
            " the time in that name"
        )


def _agents(status: Status) -> Iterator[Text]:
    running = [one for one in status.members if one.agent and one.agent.running]
    if running:
        yield Text(f"agents run on {', '.join(one.machine for one in running)}", style="dim")
    is_noted = any(notice.check == FAST_FAILOVER for notice in status.notices)
    for sentence in () if is_noted else status.fast_failover:
        yield Text(sentence, style="yellow" if isinstance(sentence, Finding) else "dim")


def version_lines(sentences: Sequence[str]) -> Iterator[Text]:
    """Which servers run older versions, and what to do."""
    for sentence in sentences:
        yield Text(sentence, style="yellow")
    if not all(isinstance(sentence, Finding) for sentence in sentences):
        yield Text("`pgstead upgrade --packages` installs newer versions", style="dim")


def _row(member: MemberStatus) -> list[Text]:
    state = member.state + (" (restart pending)" if member.pending_restart else "")
    state += ", never leads" if member.never_leads else ""
    leads = member.healthy and member.role in ("leader", STANDBY_LEADER)
    return [
        Text(member.machine, style="bold"),
        Text(member.host),
        Text(member.role, style="green" if leads else ""),
        Text(state, style="" if member.healthy else "red"),
        Text(member.address),
        Text("" if member.lag is None else format_size(member.lag)),
        Text("" if member.timeline is None else str(member.timeline)),
        _disk(member.condition or Condition()),
        _expiry(member.certificate_expires),
    ]


def _disk(seen: Condition) -> Text:
    """How much of its fullest disk is used."""
    disks = [one for one in seen.disks if one.size]
    if not disks:
        return Text("")
    fullest = max(disks, key=lambda one: one.percent)
    style = "red" if any(one.trouble for one in disks) else "yellow" if fullest.filling else ""
    return Text(f"{fullest.percent}%", style=style)


def _expiry(end: datetime | None) -> Text:
    if end is None:
        return Text("")
    days = (end - datetime.now(UTC)).days
    if days < 0:
        return Text("expired", style="red")
    return Text(f"{days} d", style="" if days > SOON else "yellow" if days > 0 else "red")


def as_json(status: Status) -> dict[str, Any]:
    """The status as one JSON document; times are ISO 8601, lag is in bytes."""
    return {
        "name": status.name,
        "platform": status.platform,
        "whole": status.whole,
        "problems": list(status.problems),
        "notices": list(status.notices),
        "findings": [_finding(finding) for finding in status.findings],
        "members": [_json(member) for member in status.members],
        "events": [asdict(event) for event in status.events],
        "agent_events": [asdict(event) for event in status.agent_events],
        "fast_failover": list(status.fast_failover),
        "backups": list(status.backups),
        "alerts": status.alerts,
        "versions": list(status.versions),
        "upgrade": list(status.upgrade),
        "postgresql": list(status.postgresql),
        "follows": status.follows,
        "sites": [asdict(link) for link in status.sites],
        "imports": list(status.imports),
        "awaited": list(status.awaited),
        "virtual_ips": [asdict(address) for address in status.virtual_ips],
    }


def _finding(finding: Finding) -> dict[str, Any]:
    return {
        "check": finding.check,
        "machine": finding.machine or None,
        "host": finding.host or None,
        "severity": finding.severity.value,
        "text": finding.text,
        "hint": finding.hint or None,
    }


def _json(member: MemberStatus) -> dict[str, Any]:
    expires = member.certificate_expires
    return {
        "machine": member.machine,
        "role": member.role,
        "state": member.state,
        "healthy": member.healthy,
        "reason": member.reason,
        "address": member.address,
        "lag": member.lag,
        "timeline": member.timeline,
        "pending_restart": member.pending_restart,
        "never_leads": member.never_leads,
        "certificate_expires": expires.isoformat() if expires else None,
        "agent": asdict(member.agent) if member.agent else None,
        "host": member.host or None,
        "services_down": [_service(one) for one in member.services_down],
        **_condition(member.condition or Condition()),
    }


def _service(service: ServiceState) -> dict[str, Any]:
    return {key: getattr(service, key) for key in ("name", "state", "restarts", "ending", "reason")}


def _condition(seen: Condition) -> dict[str, Any]:
    """A machine's disks, memory and log as JSON, in bytes; what could not be read is empty."""
    return {
        "disks": [asdict(disk) for disk in seen.disks],
        "memory": asdict(seen.memory) if seen.memory else None,
        "log": [{**asdict(line), "at": line.at.isoformat()} for line in seen.log],
        "kept": list(seen.kept),
        "discarded_wal": list(seen.discarded_wal),
    }
