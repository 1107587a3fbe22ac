"""`pgstead status --watch`: a table that changes in place, or without a terminal, every change."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.text import Text

from pgstead import debug_files
from pgstead.cli import status_view
from pgstead.cli.terminal import Format, out
from pgstead.clients.http import keeping_connections
from pgstead.errors import PgsteadError
from pgstead.operations.status.poller import Look, Watcher
from pgstead.redaction import redact

PATIENCE = 5.0
"""Seconds of one wait for the next poll."""


def show_changes(file: Path, form: Format) -> None:
    """Show the status until Ctrl-C. Raises the first poll's error, if it has one."""
    console = out()
    with keeping_connections():
        looks = _looks(Watcher(file))
        if form is Format.TEXT and console.is_terminal:
            _in_place(looks, console)
        else:
            _line_by_line(looks, console, form)


def _looks(watcher: Watcher) -> Iterator[Look]:
    number = 0
    while True:
        look = watcher.after(number, PATIENCE)
        if look is None:
            continue
        if look.error and not number:
            raise look.error
        number = look.number
        yield look


def _in_place(looks: Iterator[Look], console: Console) -> None:
    with Live(console=console, auto_refresh=False, vertical_overflow="ellipsis") as live:
        for look in looks:
            busy = f"; {look.changing} is changing it" if look.changing else ""
            below = Text(f"{look.at.astimezone():%H:%M:%S}{busy}; Ctrl-C ends", style="dim")
            live.update(Group(_shown(look, console), below), refresh=True)


def _line_by_line(looks: Iterator[Look], console: Console, form: Format) -> None:
    """Print each poll that shows something new; "healthy" only once all is checked."""
    before: object = None
    for look in looks:
        if not look.complete and look.status and look.status.whole:
            continue
        said = _document(look) if form is Format.JSON else _text(look, console)
        if said != before:
            sys.stdout.write(_dated(look, said))
            sys.stdout.flush()
            before = said


def _text(look: Look, console: Console) -> str:
    with console.capture() as captured:
        console.print(_shown(look, console))
    return captured.get()


def _document(look: Look) -> dict[str, Any]:
    if look.status:
        return status_view.as_json(look.status)
    message = redact(str(look.error))
    return {"error": message, "log": debug_files.record_failure(look.error, message)}


def _dated(look: Look, said: str | dict[str, Any]) -> str:
    """A text below its time, or one document on one line."""
    if isinstance(said, str):
        return f"{look.at.astimezone():%Y-%m-%d %H:%M:%S}\n{said}"
    at = {"at": look.at.isoformat(timespec="milliseconds")}
    return json.dumps({**at, **said}, ensure_ascii=False, default=str) + "\n"


def _shown(look: Look, console: Console) -> RenderableType:
    if look.status:
        return status_view.table(look.status, console.width)
    assert isinstance(look.error, PgsteadError)  # noqa: S101 - a poll has one of the two
    return Text.assemble(("error: ", "bold red"), redact(look.error.message))
