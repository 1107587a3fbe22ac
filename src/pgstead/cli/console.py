"""The command `console`."""

from __future__ import annotations

import gc
import threading
from pathlib import Path
from typing import Annotated

import typer

from pgstead.cli.arguments import StackFiles, find_file
from pgstead.cli.signals import exit_at_once
from pgstead.cli.terminal import err
from pgstead.errors import SpecError


def console(
    files: StackFiles = None,
    *,
    port: Annotated[
        int, typer.Option("--port", min=0, max=65535, help="The port to listen on.")
    ] = 8765,
    may_change: Annotated[
        bool,
        typer.Option("--allow-changes", help="Apply plans, switch over and back up from there."),
    ] = False,
    measures: Annotated[
        bool,
        typer.Option(
            "--measure-writes",
            help="Write four times a second, to measure write latency and outages.",
        ),
    ] = False,
    address: Annotated[
        str,
        typer.Option(
            "--listen",
            metavar="ADDRESS",
            help="Listen on another address; this needs a certificate.",
        ),
    ] = "127.0.0.1",
    certificate: Annotated[
        Path | None,
        typer.Option("--certificate", metavar="FILE", help="The console's certificate, in PEM."),
    ] = None,
    key: Annotated[
        Path | None,
        typer.Option("--key", metavar="FILE", help="The certificate's private key, in PEM."),
    ] = None,
) -> None:
    """Show stacks in the browser, as they change.

    Prints the address to open. It holds a token: whoever knows it can look at the stacks, and with
    --allow-changes change them.
    """
    chosen = [*dict.fromkeys(files or [find_file()])]
    for file in chosen:
        if not file.is_file():
            raise SpecError(
                f"{file}: there is no such file",
                hint="name the stack file, or write a first one with `pgstead init`",
            )
    gc.set_threshold(700)  # unlike other commands it runs for long
    from pgstead.console.server import Console, Listen, boards, serving  # noqa: PLC0415 - start-up

    made = Console(boards(chosen, may_change=may_change, measures=measures))
    with serving(made, Listen(address, port, certificate, key)) as url:
        exit_at_once()  # or a poll of a server that does not answer would delay the exit
        typer.echo(url)
        err().print("Open this address in a browser. Ctrl-C ends the console.", style="dim")
        # A signal that another thread has got is only noticed when this one wakes up.
        while not threading.Event().wait(0.5):
            pass
