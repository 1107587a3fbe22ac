"""Failover timings as two tables, and as JSON."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rich.console import Console
from rich.table import Table
from rich.text import Text

from pgstead.operations.availability.timings import Report, SettingLine
from pgstead.timings.worst_case import Bound

_MINUTE, _HOUR = 60, 3600

WIDTH = 120
"""Columns of the tables in pipes and files: their explanations are too long for one line."""


LONGEST = 29
"""Characters of the longest setting's name that stays on one line in a narrow terminal."""


def show(reports: Sequence[Report], console: Console) -> None:
    """Print each cluster's settings, then the longest write outage for each fault."""
    width = console.width if console.is_terminal else WIDTH
    for report in reports:
        target = f", target {report.target}" if report.target else ""
        console.print(Text(f"{report.scope}: timings{target}", style="bold"))
        console.print(_settings(report, short=width < WIDTH), width=width)
        console.print(Text("\nWorst-case write outage", style="bold"))
        console.print(_faults(report), width=width)
        for words in filter(None, (report.agents, report.sentinel)):
            console.print(Text(f"\n{words}"), width=width)


def _settings(report: Report, *, short: bool) -> Table:
    table = Table(box=None, padding=(0, 1, 0, 0), header_style="dim")
    table.add_column("setting", no_wrap=True)
    table.add_column("value", no_wrap=True)
    table.add_column("from", overflow="fold")
    table.add_column("why", overflow="fold")
    for line in report.settings:
        name = _in_two_lines(line.name) if short else line.name
        row = (name, _value(line), line.origin, line.setting.meaning)
        table.add_row(*map(Text, row))
    return table


def _in_two_lines(name: str) -> str:
    """A long name, broken before its last part, so that the table fits 80 columns."""
    start, _, last = name.rpartition(".")
    return name if len(name) <= LONGEST else f"{start}.\n  {last}"


def _faults(report: Report) -> Table:
    table = Table(box=None, padding=(0, 1, 0, 0), header_style="dim")
    table.add_column("fault", no_wrap=True)
    table.add_column("at most", justify="right", no_wrap=True)
    table.add_column("because", overflow="fold")
    for fault, bound in report.faults.items():
        if faster := report.with_agents.get(fault):
            table.add_row(Text(fault), Text(_seconds(faster)), Text(faster.reason))
        label = "  without agents" if faster else fault
        table.add_row(Text(label), Text(_seconds(bound)), Text(bound.reason))
    return table


def _seconds(bound: Bound) -> str:
    return "no limit" if bound.seconds is None else f"{bound.seconds:g} s"


def _value(line: SettingLine) -> str:
    value = line.value
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "on" if value else "off"
    if not line.setting.unit or not isinstance(value, int | float) or value < 0:
        return str(value)
    return _time(float(value))


def _time(seconds: float) -> str:
    if seconds and seconds < 1:
        return f"{seconds * 1000:g} ms"
    for size, unit in ((_HOUR, "h"), (_MINUTE, "min")):
        if seconds > size and seconds % size == 0:
            return f"{seconds / size:g} {unit}"
    return f"{seconds:g} s"


def as_json(reports: Sequence[Report]) -> dict[str, Any]:
    """The timings as JSON; times are in seconds, and null means no limit, or not set."""
    return {"clusters": [_json(report) for report in reports]}


def _json(report: Report) -> dict[str, Any]:
    return {
        "scope": report.scope,
        "target": report.target,
        "settings": [_setting(line) for line in report.settings],
        "worst_cases": [_fault(fault, bound) for fault, bound in report.faults.items()],
        "sentinel": report.sentinel or None,
        "with_agents": [_fault(fault, bound) for fault, bound in report.with_agents.items()],
        "agents": report.agents,
    }


def _setting(line: SettingLine) -> dict[str, Any]:
    return {
        "setting": line.name,
        "value": line.value,
        "unit": line.setting.unit or None,
        "from": line.origin,
        "why": line.setting.meaning,
        "source": line.setting.source,
    }


def _fault(fault: str, bound: Bound) -> dict[str, Any]:
    return {
        "fault": fault,
        "seconds": bound.seconds,
        "reason": bound.reason,
        "terms": [
            {"seconds": term.seconds, "for": term.words, "source": term.source}
            for term in bound.terms
        ],
    }
