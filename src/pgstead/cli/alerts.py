"""The command `alerts test`."""

from __future__ import annotations

import typer

from pgstead.cli.arguments import DEFAULT_FILE, StackFile
from pgstead.cli.terminal import out


def add(app: typer.Typer) -> None:
    """Add it, under `alerts`."""
    alerts = typer.Typer(name="alerts", help="Try out a stack's alerts.", no_args_is_help=True)
    alerts.callback()(_alerts)
    alerts.command("test")(send_test)
    app.add_typer(alerts)


def _alerts() -> None:
    """Try out a stack's alerts."""


def send_test(file: StackFile = DEFAULT_FILE) -> None:
    """Send a test message to the command or webhook of `alerts` in the stack file."""
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.alerts import test as run  # noqa: PLC0415

    with telling():
        accepted = run(file)
    out().print(f"{accepted} has accepted a test message", markup=False)
