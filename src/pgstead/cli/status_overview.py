"""`status` for several stacks: a table with one line for each, or JSON."""

from __future__ import annotations

import gc
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from rich.live import Live
from rich.table import Table
from rich.text import Text

from pgstead.agent.common.units import printable, rough_span
from pgstead.cli.signals import abandon_threads
from pgstead.cli.terminal import Format, out, print_json, telling
from pgstead.operations.status.overview import ClusterSummary, Summary, distinct, summaries

_COLUMNS = ("stack", "health", "leader", "PostgreSQL", "newest backup", "pending patches")
_UNKNOWN = "unknown"
_WITHOUT_BACKUP = {"none": "none yet", "follows": "other site"}


def show_overview(files: Sequence[Path], seconds: float, form: Format) -> int:
    """Ask the stacks, and print the result. Returns the highest of their exit codes."""
    abandon_threads()
    gc.freeze()  # as in `reading`
    console = out()
    rows: dict[Path, Summary | None] = dict.fromkeys(distinct(files))
    # In a terminal, each line appears as soon as its stack has answered.
    is_live = form is Format.TEXT and console.is_terminal
    live = Live(console=console, transient=True, get_renderable=lambda: table(rows))
    with live if is_live else telling():
        seen = summaries(files, seconds, lambda summary: rows.update({summary.file: summary}))
    code = max(summary.exit_code for summary in seen)
    if form is Format.JSON:
        print_json({"whole": code == 0, "stacks": [_as_json(summary) for summary in seen]})
        return code
    final = {summary.file: summary for summary in seen}
    console.print(table(final))
    for file, summary in final.items():
        for line in _below(_label(file, final), summary):
            console.print(line)
    return code


def table(rows: Mapping[Path, Summary | None]) -> Table:
    """A line for each file; None stands for a stack that has not answered yet."""
    found = Table(box=None, padding=(0, 2, 0, 0), pad_edge=False, header_style="dim")
    for column in _COLUMNS:
        found.add_column(column, overflow="fold")
    for file, summary in rows.items():
        cells = _cells(summary) if summary else [Text("waiting", style="dim")]
        found.add_row(Text(_label(file, rows), style="bold"), *cells)
    return found


def _label(file: Path, rows: Mapping[Path, Summary | None]) -> str:
    """The stack's name, or its file if the name is unknown or another stack has it too."""
    names = {place: summary.name for place, summary in rows.items() if summary}
    name = names.pop(file, None)
    return name if name and name not in names.values() else printable(str(file))


def _cells(summary: Summary) -> list[Text]:
    health = Text(summary.health, style="green" if summary.health == "healthy" else "red")
    if summary.error is not None:
        return [health, *(Text("-", style="dim") for _ in _COLUMNS[2:])]
    clusters = summary.clusters
    patches = ", ".join(summary.patches)
    if not summary.patches_checked:
        patches = f"{patches}, others {_UNKNOWN}" if patches else _UNKNOWN
    return [
        health,
        Text(", ".join(map(_leader, clusters)) or "-"),
        Text(", ".join(summary.postgresql) or (_UNKNOWN if clusters else "-")),
        Text(", ".join(map(_backup, clusters)) or "-"),
        # A machine knows only its own lists of packages, which may be old.
        Text(patches, style="yellow") if patches else Text("none known"),
    ]


def _leader(cluster: ClusterSummary) -> str:
    if cluster.leader is None:
        return "none found"
    host = f" on {cluster.host}" if cluster.host else ""
    return f"{cluster.leader}{host}{' (follows)' if cluster.follows else ''}"


def _backup(cluster: ClusterSummary) -> str:
    if cluster.newest_backup is None:
        return _WITHOUT_BACKUP.get(cluster.backups, cluster.backups)
    return f"{rough_span((datetime.now(UTC) - cluster.newest_backup).total_seconds())} ago"


def _below(label: str, summary: Summary) -> Iterator[Text]:
    """Its error, or else the first of its findings."""
    if summary.error is not None:
        words = "; ".join(filter(None, (summary.error, summary.hint)))
        place = "" if words.startswith(f"{label}:") else f"{label}: "
        yield Text.assemble(("! ", "bold red"), place, words)
    elif findings := (*summary.problems, *summary.notices):
        mark = ("! ", "bold red") if summary.problems else ("note: ", "yellow")
        more = f" (and {len(findings) - 1} more: `pgstead status {summary.file}`)"
        yield Text.assemble(mark, f"{label}: {findings[0]}", (more if findings[1:] else "", "dim"))


def _as_json(summary: Summary) -> dict[str, Any]:
    document = asdict(summary)
    for cluster in document["clusters"]:
        cluster["newest_backup"] = (end := cluster["newest_backup"]) and end.isoformat()
    return document
