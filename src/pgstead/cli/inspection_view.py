"""Sessions, statements and tables as text and as JSON.

Whatever comes from a server is printed as `Text`, so that nothing in it is taken for markup.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict
from datetime import datetime
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table
from rich.text import Text

from pgstead.agent.common.units import counted, format_size
from pgstead.clusters.inspection.activity import (
    Activity,
    Backend,
    Branch,
    ServerActivity,
    advice,
    tree,
)
from pgstead.clusters.inspection.load import Load
from pgstead.clusters.inspection.queries import Queries
from pgstead.clusters.inspection.tables import Tables, caution
from pgstead.clusters.inspection.texts import duration, percent, rounded

DEEPEST = 8
"""Levels of the tree that are indented."""

SHOWN_CLIENTS = 5


def as_json(result: Activity | Backend | Load | Queries | Tables) -> Any:
    """Sizes are in bytes, durations in seconds, times in ISO 8601."""

    def plain(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: plain(one) for key, one in value.items()}
        if isinstance(value, tuple):
            return [plain(one) for one in value]
        return value.isoformat() if isinstance(value, datetime) else value

    return plain(asdict(result))


def _statement(indent: str, statement: str, console: Console) -> None:
    """On one line, cut off at the terminal's edge."""
    line = Text.assemble((indent, "dim"), (" ".join(statement.split()), "cyan"))
    console.print(line, no_wrap=True, overflow="ellipsis")


def show_activity(seen: Activity, file: Path, console: Console) -> None:
    """Each server's tree, its busiest clients, and what to do about a blocker."""
    for number, server in enumerate(seen.servers):
        if number:
            console.print()
        console.print(_headline(server))
        branches = tree(server)
        for branch in branches:
            _show_branch(branch, console)
        if not branches:
            console.print("No session is at work.", style="dim")
        for one in server.clients[:SHOWN_CLIENTS]:
            words = f"{counted(one.connections, 'connection')}, {one.idle} idle: {one.who}"
            console.print(Text(words, style="dim"))
        if rest := sum(one.connections for one in server.clients[SHOWN_CLIENTS:]):
            console.print(f"{counted(rest, 'connection')} of other clients", style="dim")
        if words := " ".join(advice(branches, file)).strip():
            console.print(Text(words, style="yellow"), soft_wrap=True)


def _headline(server: ServerActivity) -> Text:
    full = server.connections >= server.connection_limit
    return Text.assemble(
        (server.machine, "bold"),
        f" ({server.role}): ",
        (f"{server.connections} of {server.connection_limit} connections", "red" if full else ""),
        (f", {server.blocked} blocked" if server.blocked else "", "red"),
    )


def _show_branch(branch: Branch, console: Console) -> None:
    one, last = branch.entry, branch.last[-DEEPEST:]
    trunk = "".join("   " if ended else "│  " for ended in last)
    twig = trunk[:-3] + ("└─ " if last[-1] else "├─ ") if last else ""
    blocked = isinstance(one, Backend) and one.blocked
    blocks = f"blocks {branch.blocks}" if branch.blocks else ""
    line = Text.assemble(
        (branch.label, "bold"),
        (f" {one.doing}", "yellow" if blocked else ""),
        *((f", {words}", "red") for words in (blocks, branch.remark) if words),
        (f"  {one.who}", "dim"),
    )
    below = trunk + ("│  " if branch.has_children else "   ")
    for number, part in enumerate(line.wrap(console, max(20, console.width - len(below)))):
        part.rstrip()
        console.print(Text.assemble((below if number else twig, "dim"), part))
    if one.statement:
        _statement(below, one.statement, console)


def show_session(one: Backend, console: Console) -> None:
    """The session that a question is about, with its whole statement."""
    console.print(Text.assemble((f"{one.pid} on {one.machine}", "bold"), f": {one.who}"))
    console.print(Text(one.doing))
    if one.statement:
        console.print(Text(one.statement, style="cyan"))


def show_queries(seen: Queries, console: Console) -> None:
    """Each statement's figures, and its text below them."""
    if not seen.statements:
        when = "in that time" if seen.seconds else "so far"
        console.print(f"No statement of an application has ended {when}.")
        return
    title = f"{len(seen.statements)} of {counted(seen.count, 'statement')}, {seen.period}"
    console.print(Text(title, style="bold"))
    header = ("time", "share", "calls", "mean", "rows", "read", "temp", "WAL")
    rows = [
        (
            duration(one.seconds),
            percent(one.share),
            rounded(one.calls),
            duration(one.mean_seconds),
            rounded(one.rows),
            *map(format_size, (one.read, one.temporary, one.wal)),
        )
        for one in seen.statements
    ]
    first, *lines = aligned([header, *rows])
    console.print(first, style="dim")
    for line, one in zip(lines, seen.statements, strict=True):
        where = f"{one.role}@{one.database}" + (f" on {one.machine}" if len(seen.since) > 1 else "")
        where += ", nested" if one.nested else ""
        fits = len(line) + len(where) + 2 <= console.width
        console.print(Text.assemble(line, "  " if fits else "\n  ", (where, "dim")))
        _statement("  ", one.statement or f"query id {one.query_id}", console)


def aligned(rows: Sequence[Sequence[str]]) -> Iterator[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(cell.rjust(width) for cell, width in zip(row, widths, strict=True))


def _table(names: Sequence[str], figures: Sequence[str], rows: Iterable[Sequence[str]]) -> Table:
    """The first column, the database, is left out where all rows have the same."""
    rows = list(rows)
    if len({row[0] for row in rows}) == 1:
        names, rows = [f"{names[1]} in {rows[0][0]}", *names[2:]], [row[1:] for row in rows]
    made = Table(box=None, padding=(0, 2, 0, 0), pad_edge=False, header_style="dim")
    for column in map(Text, names):
        made.add_column(column, overflow="fold")
    for figure in figures:
        made.add_column(figure, justify="right", no_wrap=True)
    for row in rows:
        made.add_row(*map(Text, row))
    return made


def show_tables(seen: Tables, console: Console) -> None:
    """Databases, tables, and unused indexes."""
    for one in seen.databases:
        size = "" if one.size is None else f"{format_size(one.size)}, "
        has = f"not read: {one.closed}" if one.closed else counted(one.tables or 0, "table")
        console.print(Text.assemble((seen.place(one.machine, one.name), "bold"), f": {size}{has}"))
    wal = ", ".join(f"{format_size(size)} on {machine}" for machine, size in seen.wal.items())
    console.print(Text(f"WAL: {wal}"))
    if seen.tables:
        title = f"{len(seen.tables)} of {counted(seen.count, 'table')}"
        console.print(f"\n{title}; sizes include indexes and TOAST", style="bold")
        rows = (
            (
                seen.place(one.machine, one.database),
                one.name + (f" ({counted(one.partitions, 'partition')})" if one.partitions else ""),
                *map(format_size, (one.size, one.indexes, one.toast)),
                rounded(one.rows),
                f"{rounded(one.dead_rows)} ({percent(one.dead_share)})" if one.dead_rows else "0",
                seen.ago(one.vacuumed),
            )
            for one in seen.tables
        )
        figures = ("size", "indexes", "TOAST", "rows", "dead", "vacuum")
        console.print(_table(("database", "table"), figures, rows))
    if seen.unused_indexes:
        title = f"{len(seen.unused_indexes)} of {seen.unused_count:,}"
        title = f"Indexes that no member uses: {title}, {format_size(seen.unused_size)} in all"
        console.print(f"\n{title}", style="bold")
        indexes = (
            (
                seen.place(one.machine, one.database),
                one.name,
                one.table,
                format_size(one.size),
                seen.ago(one.since),
            )
            for one in seen.unused_indexes
        )
        console.print(_table(("database", "index", "table"), ("size", "counted from"), indexes))
        if words := caution(seen):
            console.print(words, style="yellow")
    elif seen.tables and not seen.notes:
        console.print("\nNo index is unused.", style="dim")
