"""Commands that show a running stack: status, logs, history, output."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pgstead.cli.arguments import (
    DEFAULT_FILE,
    Output,
    StackFile,
    at_most,
    moment_or_age,
    split_file,
)
from pgstead.cli.terminal import Format, out, print_json, say, warn
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from rich.console import Console

    from pgstead.engine.state.history import ApplyEntry

STYLES = {"done": "green", "failed": "red", "interrupted": "yellow"}
"""The colour of how an apply ended."""


def add(app: typer.Typer) -> None:
    """Add these commands."""
    app.command()(status)
    app.command()(logs)
    app.command()(history)
    app.command()(output)


def status(
    file: StackFile = DEFAULT_FILE,
    *,
    seconds: Annotated[
        float,
        typer.Option(
            "--wait",
            metavar="SECONDS",
            min=0,
            help="Wait up to this long for the stack to be healthy.",
            show_default=False,
        ),
    ] = 0.0,
    watch: Annotated[
        bool, typer.Option("--watch", "-w", help="Keep showing it, as it changes, until Ctrl-C.")
    ] = False,
    form: Output = Format.TEXT,
) -> int:
    """Show each machine's role, state and replication lag.

    TL is the timeline, cert the days until the first certificate expires. Exits with 1 if
    anything is wrong.
    """
    if watch:
        if seconds:
            raise SpecError("give one of --wait and --watch")
        from pgstead.cli.status_watch import show_changes  # noqa: PLC0415 - start-up time

        with suppress(KeyboardInterrupt):
            show_changes(file, form)
        return 0
    from pgstead.cli import status_view  # noqa: PLC0415 - start-up time
    from pgstead.cli.progress import telling  # noqa: PLC0415
    from pgstead.clients.http import keeping_connections  # noqa: PLC0415
    from pgstead.operations.session import open_session  # noqa: PLC0415
    from pgstead.operations.status import status_once_whole  # noqa: PLC0415

    with telling(), keeping_connections(), open_session(file) as session:
        seen = status_once_whole(session, seconds)
    if session.lacking:
        warn([session.lacking.message])
    if form is Format.JSON:
        print_json(status_view.as_json(seen))
    else:
        status_view.show(seen, out())
    return 0 if seen.whole else 1


def logs(
    words: Annotated[
        list[str] | None, typer.Argument(metavar="[FILE] [MACHINE] [SERVICE]", hidden=True)
    ] = None,
    *,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep printing new lines.")
    ] = False,
    lines: Annotated[
        int | None,
        typer.Option(
            "--lines",
            "-n",
            min=0,
            help="How many lines, from the end: 100, or with --since all.",
            show_default=False,
        ),
    ] = None,
    since: Annotated[
        str | None,
        typer.Option(
            metavar="TIME", help="Only lines since then: a time, or how long ago, e.g. 10m or 2h."
        ),
    ] = None,
    grep: Annotated[
        str | None,
        typer.Option(metavar="PATTERN", help="Only lines that match this regular expression."),
    ] = None,
) -> None:
    """Print logs: of the whole stack, a machine or one of its services.

    Logs of several services are merged by time.
    """
    from pgstead.operations.logs import Wanted, searched  # noqa: PLC0415 - start-up time
    from pgstead.operations.logs import logs as run  # noqa: PLC0415

    file, rest = split_file(words)
    machine, service = at_most(rest, "[MACHINE] [SERVICE]")
    begin = None if since is None else moment_or_age(since)
    wanted = Wanted(lines, begin, None if grep is None else searched(grep))
    # Ctrl-C is how following ends.
    with suppress(KeyboardInterrupt) if follow else nullcontext():
        for line in run(file, machine, service, follow=follow, wanted=wanted, tell=say):
            typer.echo(line)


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
    """A list, newest first; times are ISO 8601."""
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


def output(
    words: Annotated[
        list[str] | None, typer.Argument(metavar="[FILE] [MODULE.OUTPUT]", hidden=True)
    ] = None,
    *,
    show_secrets: Annotated[
        bool, typer.Option("--show-secrets", help="Print secrets, too.")
    ] = False,
    form: Output = Format.TEXT,
) -> None:
    """Print the outputs of the stack's modules.

    A secret output is printed only if you name it, or with --show-secrets.
    """
    from pgstead.operations.output import output as run  # noqa: PLC0415 - start-up time

    file, rest = split_file(words)
    (name,) = at_most(rest, "[MODULE.OUTPUT]")
    values = run(file, name, show_secrets=show_secrets)
    if form is Format.JSON:
        print_json(values)
    elif name:
        typer.echo(values[name])
    else:
        for key, value in values.items():
            typer.echo(f"{key} = {value}")
