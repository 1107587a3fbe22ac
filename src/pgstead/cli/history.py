"""The command `history`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

from pgstead.cli.arguments import (
    DEFAULT_FILE,
    Output,
    StackFile,
)
from pgstead.cli.terminal import Format, out, print_json

if TYPE_CHECKING:
    from collections.abc import Sequence

    from rich.console import Console

    from pgstead.engine.state.history import ApplyEntry

STYLES = {"done": "green", "failed": "red", "interrupted": "yellow"}
"""The colour of how an apply ended."""


def history(
    file: StackFile = DEFAULT_FILE,
    *,
    limit: Annotated[
        int, typer.Option("--limit", "-n", help="How many entries, newest first.")
    ] = 20,
    form: Output = Format.TEXT,
) -> None:
    """List who changed the stack, when, and how it ended."""
    from pgstead.operations.history import history as run  # noqa: PLC0415 - start-up time

    entries = run(file, limit)
    if form is Format.JSON:
        print_json(_history_as_json(entries))
    else:
        _show_history(entries, out())


def _show_history(entries: Sequence[ApplyEntry], console: Console) -> None:
    from rich.table import Table  # noqa: PLC0415 - start-up time
    from rich.text import Text  # noqa: PLC0415

    if not entries:
        console.print("Nothing was changed yet.")
        return
    table = Table(box=None, padding=(0, 1, 0, 0), header_style="dim")
    for column in ("when", "who", "what", "outcome"):
        table.add_column(column, no_wrap=True)
    table.add_column("seconds", justify="right", no_wrap=True)
    table.add_column("summary", overflow="fold")
    for entry in entries:
        seconds = (entry.ended - entry.started).total_seconds() if entry.ended else None
        table.add_row(
            f"{entry.started:%Y-%m-%d %H:%M:%S}",
            Text(entry.by),
            Text(entry.command),
            Text(entry.outcome, style=STYLES.get(entry.outcome, "")),
            "" if seconds is None else f"{seconds:.1f}",
            Text(entry.summary),
        )
    console.print(table)


def _history_as_json(entries: Sequence[ApplyEntry]) -> list[dict[str, Any]]:
    """The history as a JSON list, newest first; times are ISO 8601."""
    return [
        {
            "started": entry.started.isoformat(),
            "ended": entry.ended.isoformat() if entry.ended else None,
            "by": entry.by,
            "command": entry.command,
            "outcome": entry.outcome,
            "summary": entry.summary,
        }
        for entry in entries
    ]
