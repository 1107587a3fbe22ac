"""The command `status`."""

from __future__ import annotations

from contextlib import suppress
from typing import Annotated

import typer

from pgstead.cli.arguments import Output, StackFiles, find_file
from pgstead.cli.signals import abandon_threads
from pgstead.cli.terminal import Format, out, print_json, warn
from pgstead.errors import SpecError


def status(
    files: StackFiles = None,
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
    summary: Annotated[
        bool, typer.Option("--summary", help="Print one line, as for each of several files.")
    ] = False,
    form: Output = Format.TEXT,
) -> int:
    """Show each machine's role, state and replication lag, and what fails applications.

    TL is the timeline, disk how full its fullest disk is, cert the days until the first certificate
    expires. Exits with 1 if there is a problem (!), but not for a note. What does not answer in
    time is a problem; --wait gives it longer.

    Several stacks are asked in parallel, and each gets one line: health, leader, version, newest
    backup and pending patches. The exit code is the highest of theirs.
    """
    file, *others = files or [find_file()]
    if others or summary:
        if watch:
            raise SpecError(
                "--watch shows one stack in full", hint="`pgstead console` watches several stacks"
            )
        from pgstead.cli.status_overview import show_overview  # noqa: PLC0415 - start-up time

        return show_overview([file, *others], seconds, form)
    if watch:
        if seconds:
            raise SpecError("give one of --wait and --watch")
        from pgstead.cli.status_watch import show_changes  # noqa: PLC0415 - start-up time

        abandon_threads()
        with suppress(KeyboardInterrupt):
            show_changes(file, form)
        return 0
    from pgstead.cli import status_view  # noqa: PLC0415 - start-up time
    from pgstead.cli.reading import reading  # noqa: PLC0415
    from pgstead.clients.http import keeping_connections  # noqa: PLC0415
    from pgstead.operations.status import status_once_whole  # noqa: PLC0415

    with keeping_connections(), reading(file, seconds) as session:
        seen = status_once_whole(session, seconds)
    if session.lacking:
        warn([session.lacking.message])
    if form is Format.JSON:
        print_json(status_view.as_json(seen))
    else:
        status_view.show(seen, out())
    return 0 if seen.whole else 1
