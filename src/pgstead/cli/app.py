"""The `pgstead` command: every module here adds its own subcommands."""

from __future__ import annotations

import os
from copy import copy
from datetime import UTC, datetime
from typing import Annotated

import typer

from pgstead.cli import (
    ASK_BECOME_PASS,
    adopt,
    alerts,
    backups,
    change,
    connect,
    console,
    describe,
    drill,
    etcd,
    image,
    init,
    machines,
    metrics,
    observe,
    sentinel,
    state,
    timings,
)
from pgstead.cli.arguments import use_command
from pgstead.cli.failure import DEBUG

app = typer.Typer(
    name="pgstead",
    help="Highly available PostgreSQL on your own machines.",
    no_args_is_help=True,
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)

for theme in (
    init,
    describe,
    timings,
    change,
    observe,
    console,
    connect,
    machines,
    metrics,
    backups,
    etcd,
    drill,
    sentinel,
    alerts,
    state,
    adopt,
    image,
):
    theme.add(app)
use_command(app)


def app_for(words: list[str]) -> typer.Typer:
    """The app with only the command that these words begin with: typer prepares all that it has."""
    named = [
        one
        for one in app.registered_commands
        if one.callback and [one.name or one.callback.__name__] == words[:1]
    ]
    if not named:
        return app
    alone = copy(app)
    alone.registered_commands, alone.registered_groups = named, []
    return alone


def _version(value: bool) -> None:  # noqa: FBT001 - typer's callback form
    if value:
        from importlib.metadata import version  # noqa: PLC0415 - for this option alone

        typer.echo(f"pgstead {version('pgstead')}")
        raise typer.Exit


@app.callback()
def options(
    *,
    debug: Annotated[
        bool, typer.Option("--debug", help="If a command fails, write a traceback to a log file.")
    ] = False,
    ask_become_pass: Annotated[
        bool,
        typer.Option(
            ASK_BECOME_PASS, help="Ask for the password that sudo wants on the hosts of a stack."
        ),
    ] = False,
    version: Annotated[  # noqa: ARG001 - handled by its callback
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Print the version.")
    ] = False,
) -> None:
    """Handle the options that stand before any command."""
    if ask_become_pass:
        from pgstead.reach.host import PASSWORD  # noqa: PLC0415 - start-up time

        os.environ[PASSWORD] = typer.prompt("Password for sudo", hide_input=True, err=True)
    if debug:
        stamp = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
        os.environ[DEBUG] = os.path.abspath(f"pgstead-debug-{stamp}.log")  # noqa: PTH100 - no I/O
