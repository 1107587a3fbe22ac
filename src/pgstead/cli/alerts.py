"""The command `alerts test`."""

from __future__ import annotations

import typer

from pgstead.cli.arguments import DEFAULT_FILE, StackFile
from pgstead.cli.terminal import out

commands = typer.Typer(help="Test a stack's alerts.", no_args_is_help=True)


@commands.command("test")
def send_test(file: StackFile = DEFAULT_FILE) -> None:
    """Send a test message to the command or webhook of `alerts` in the stack file."""
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.alerts import test as run  # noqa: PLC0415

    with telling():
        accepted = run(file)
    out().print(f"{accepted} has accepted a test message", markup=False)
