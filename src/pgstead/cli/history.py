"""The command `history`."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pgstead.cli.arguments import (
    DEFAULT_FILE,
    Output,
    StackFile,
    moment_of,
    moment_or_age,
)
from pgstead.cli.terminal import Format, out, print_json, warn

if TYPE_CHECKING:
    from collections.abc import Sequence

    from rich.console import Console

    from pgstead.agent.timeline.entries import Entry
    from pgstead.engine.state.history import ApplyEntry

STYLES = {"done": "green", "failed": "red", "interrupted": "yellow", "raised": "red"}
"""The colour of an entry's outcome."""

SHOWN_ENTRIES = 20


def history(
    file: StackFile = DEFAULT_FILE,
    *,
    limit: Annotated[
        int | None,
        typer.Option(
            "--limit",
            "-n",
            help="How many entries, newest first: 20, or all with --since or --all.",
        ),
    ] = None,
    since: Annotated[
        str | None,
        typer.Option(
            metavar="TIME", help="Only entries since then: a time, or how long ago, e.g. 12h."
        ),
    ] = None,
    until: Annotated[
        str | None, typer.Option(metavar="TIME", help="Only entries up to then.")
    ] = None,
    everything: Annotated[bool, typer.Option("--all", help="The whole timeline.")] = False,
    form: Output = Format.TEXT,
) -> None:
    """Show what has happened: commands, new leaders, alerts, backups, repairs and reboots.

    Without --since, --until or --all, the JSON has only the commands that changed the state.
    """
    from pgstead.operations.session import open_session  # noqa: PLC0415
    from pgstead.operations.timeline import history as operation  # noqa: PLC0415 - start-up time

    first = None if since is None else moment_or_age(since)
    last = None if until is None else moment_of(until)
    is_whole = everything or since is not None
    if limit is None:
        limit = -1 if is_whole else SHOWN_ENTRIES
    if form is Format.JSON and not is_whole and until is None:
        print_json(_history_as_json(operation.history(file, limit)))
        return
    with open_session(file) as session:
        timeline = operation.read_timeline(session, first, last)
    entries = timeline.entries if limit < 0 else timeline.entries[:limit]
    if form is Format.JSON:
        print_json([_entry_as_json(entry) for entry in entries])
    elif entries:
        _show_timeline(entries, out())
    else:
        is_bounded = since is not None or until is not None
        out().print(
            "Nothing is recorded for that time." if is_bounded else "Nothing was changed yet."
        )
    warn(timeline.unasked)


def _show_timeline(entries: Sequence[Entry], console: Console) -> None:
    """An entry is one line, so that `grep` finds all of it.

    Its time is this computer's, which other commands assume if it is pasted without its zone.
    """
    from rich.text import Text  # noqa: PLC0415 - start-up time

    times = [f"{entry.at.astimezone():%Y-%m-%d %H:%M:%S %Z}" for entry in entries]
    width = max(map(len, times))
    console.print(Text(f"{'when':{width}}  {'kind':8}  what happened", style="dim"))
    for at, entry in zip(times, entries, strict=True):
        style = "bold" if entry.kind == "leader" else STYLES.get(entry.outcome, "")
        when = f"{at:{width}}  "
        console.print(
            Text.assemble(when, (f"{entry.kind:8}", style), "  ", entry.text), soft_wrap=True
        )


def _entry_as_json(entry: Entry) -> dict[str, Any]:
    """It has every field of `_history_as_json` too."""
    at = entry.at.isoformat()
    ended = entry.ended.isoformat() if entry.ended else None
    return {**asdict(entry), "at": at, "started": at, "ended": ended}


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
