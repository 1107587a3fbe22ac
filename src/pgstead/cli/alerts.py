"""The command `alerts test`."""

from __future__ import annotations

import typer

from pgstead.cli.arguments import DEFAULT_FILE, StackFile
from pgstead.cli.terminal import out, telling

commands = typer.Typer(help="Test a stack's alerts.", no_args_is_help=True)


@commands.command("test")
def send_test(file: StackFile = DEFAULT_FILE) -> None:
    """Have a test message sent, from the machine that sends the stack's real alerts."""
    from pgstead.operations.monitoring.alerts import tested  # noqa: PLC0415 - start-up time
    from pgstead.operations.session import open_session  # noqa: PLC0415

    with telling(), open_session(file) as session:
        outcome = tested(session)
    for sentence in outcome:
        out().print(sentence, soft_wrap=True)
