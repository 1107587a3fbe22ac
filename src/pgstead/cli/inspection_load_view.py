"""The load of a time in the past as text. What comes from a server is printed as `Text`."""

from __future__ import annotations

from rich.console import Console
from rich.text import Text

from pgstead.cli.inspection_view import aligned
from pgstead.clusters.inspection.load import Blocker, Load, Peak
from pgstead.clusters.inspection.load_texts import (
    between,
    gap_summary,
    host_summary,
    member_summary,
    peak_summary,
    queue_summary,
    statement_summary,
)
from pgstead.clusters.inspection.texts import duration, percent

_SHOWN_CLIENTS = 5


def show_load(load: Load, console: Console) -> None:
    """The peaks come first: they are what somebody looks for who only knows that it was slow."""
    zone = load.since.astimezone().tzname()
    console.print(f"Load from {between(load.since, load.until)} {zone}", style="bold")
    if not load.has_samples:
        console.print("There are no samples of that time, so its load is unknown.", style="yellow")
    elif load.unanswered and not load.peaks:
        names = ", ".join(left_out.machine for left_out in load.unanswered)
        text = f"The load of {names} is unknown, and the other samples have no peak."
        console.print(text, style="yellow", markup=False)
    elif not load.waits:
        console.print("No session was active in the samples that there are.")
    elif not load.peaks:
        console.print("No peak stands out.")
    if load.peaks:
        more = " (the highest; a shorter range may show more)" if load.may_have_more_peaks else ""
        console.print(f"\nPeaks{more}", style="bold")
    for peak in load.peaks:
        _show_peak(peak, load, console)
    _show_waits(load, console)
    _show_statements(load, console)
    _show_blockers(load, console)
    if load.clients[1:]:
        console.print("\nClients", style="bold")
        clients = load.clients[:_SHOWN_CLIENTS]
        times = aligned([[duration(client.seconds)] for client in clients])
        for time, client in zip(times, clients, strict=True):
            _line(f"{time}  {client}", 0, console)
    _show_machines(load, console)


def _line(text: str | Text, indent: int, console: Console, style: str = "") -> None:
    line = Text(text, style=style) if isinstance(text, str) else text
    for part in line.wrap(console, max(20, console.width - indent)) if line else ():
        part.rstrip()
        console.print(Text(" " * indent) + part)


def _statement(label: str, statement: str, console: Console) -> None:
    if statement:
        line = Text.assemble("    ", (label, "dim"), (statement, "cyan"))
        console.print(line, no_wrap=True, overflow="ellipsis")


def _show_peak(peak: Peak, load: Load, console: Console) -> None:
    when = between(peak.since, peak.until, load)
    _line(Text.assemble((when, "yellow"), f" on {peak.machine}: {peak_summary(peak)}"), 0, console)
    if peak.statement:
        _statement("", peak.statement.statement, console)
        _line(statement_summary(peak.statement), 4, console, "dim")
    if peak.blocker:
        _show_blocker(peak.blocker, console)


def _show_blocker(blocker: Blocker, console: Console) -> None:
    _line(f"{blocker.who}: {blocker.effect}", 2, console, "red")
    _statement(f"{blocker.statement_label}: ", blocker.statement, console)
    for statement in blocker.in_between[:1]:
        _statement("waited for it, and held up others: ", statement, console)


def _show_blockers(load: Load, console: Console) -> None:
    if load.blockers:
        console.print("\nBlockers", style="bold")
    for blocker in load.blockers:
        _line(f"{between(blocker.first, blocker.last, load)} on {blocker.machine}", 0, console)
        _show_blocker(blocker, console)
        for victim in blocker.victims[:1]:
            _statement("waiting: ", victim, console)


def _show_waits(load: Load, console: Console) -> None:
    if not load.waits:
        return
    console.print("\nWaits", style="bold")
    figures = aligned([(duration(wait.seconds), percent(wait.share)) for wait in load.waits])
    for line, wait in zip(figures, load.waits, strict=True):
        _line(Text.assemble(f"{line}  {wait.name}  ", (wait.meaning, "dim")), 0, console)


def _show_statements(load: Load, console: Console) -> None:
    if not load.statements:
        return
    console.print("\nStatements", style="bold")
    figures = aligned(
        [
            (duration(entry.seconds), percent(entry.share))
            if entry.seconds
            else (duration((entry.calls or 0) * (entry.mean_seconds or 0)), "")
            for entry in load.statements
        ]
    )
    for line, entry in zip(figures, load.statements, strict=True):
        wait = next(iter(entry.waits), "by pg_stat_statements")
        where = f" on {', '.join(entry.machines)}" if load.members[1:] else ""
        about = f"{statement_summary(entry)}{where}"
        _line(Text.assemble(f"{line}  {wait}  ", (about, "dim")), 0, console)
        _statement("", entry.statement, console)


def _show_machines(load: Load, console: Console) -> None:
    console.print("\nMachines", style="bold")
    for member in load.members:
        _line(f"{member.machine}: {member_summary(member)}", 0, console)
        _line(host_summary(member.host), 4, console, "dim")
        _line(gap_summary(member, load), 4, console, "yellow")
    for left_out in load.unanswered:
        _line(f"{left_out.machine}: its load is unknown: {left_out.reason}", 0, console, "yellow")
    for queue in load.poolers:
        _line(f"pooler of {queue.machine}: {queue_summary(queue)}", 0, console)
