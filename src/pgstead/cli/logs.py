"""The command `logs`."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from typing import Annotated

import typer

from pgstead.cli.arguments import file_and_words, moment_of, moment_or_age
from pgstead.cli.terminal import say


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
    until: Annotated[
        str | None,
        typer.Option(metavar="TIME", help="Only lines up to then: a time, or how long ago."),
    ] = None,
    grep: Annotated[
        str | None,
        typer.Option(metavar="PATTERN", help="Only lines that match this regular expression."),
    ] = None,
) -> None:
    """Print the logs of the stack, a machine or a service.

    Logs of several services are merged by time.
    """
    from pgstead.operations.monitoring.logs import Wanted, searched  # noqa: PLC0415 - start-up time
    from pgstead.operations.monitoring.logs import logs as run  # noqa: PLC0415

    file, (machine, service) = file_and_words(words, "[MACHINE] [SERVICE]")
    begin = None if since is None else moment_or_age(since)
    end = None if until is None else moment_of(until)
    wanted = Wanted(lines, begin, None if grep is None else searched(grep), until=end)
    # Ctrl-C is how following ends.
    with suppress(KeyboardInterrupt) if follow else nullcontext():
        for line in run(file, machine, service, follow=follow, wanted=wanted, tell=say):
            typer.echo(line)
