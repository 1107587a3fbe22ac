"""The `pgstead` command: the table of all its commands, and their list in `--help`."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from copy import copy
from datetime import UTC, datetime
from typing import Annotated, Any

import typer
from typer.core import TyperCommand, TyperGroup

from pgstead.cli import (
    ASK_BECOME_PASS,
    adopt,
    alerts,
    backups,
    certificate,
    connect,
    console,
    destroy,
    doctor,
    drill,
    etcd,
    failover,
    history,
    image,
    imports,
    init,
    inspection,
    logs,
    maintenance,
    metrics,
    output,
    plan,
    power,
    promote,
    rebuild,
    reindex,
    report,
    sentinel,
    stack_file,
    state,
    status,
    switchover,
    timings,
    undo,
    up,
    upgrades,
)
from pgstead.cli.arguments import PassphraseFile
from pgstead.cli.failure import DEBUG

COMMANDS: Mapping[str, Mapping[str, Callable[..., Any]]] = {
    "Create, change and remove": {
        "doctor": doctor.doctor,
        "init": init.init,
        "plan": plan.plan,
        "up": up.up,
        "destroy": destroy.destroy,
    },
    "Check a stack file": {
        "validate": stack_file.validate,
        "expand": stack_file.expand,
        "render": stack_file.render,
        "schema": stack_file.schema,
        "timings": timings.timings,
    },
    "Monitor": {
        "status": status.status,
        "inspect": inspection.commands,
        "console": console.console,
        "logs": logs.logs,
        "metrics": metrics.metrics,
        "alerts": alerts.commands,
        "history": history.history,
        "report": report.report,
    },
    "Connect": {
        "dsn": connect.dsn,
        "env": connect.env,
        "psql": connect.psql,
        "certificate": certificate.certificate,
        "access": connect.access,
        "output": output.output,
    },
    "Operate": {
        "switchover": switchover.switchover,
        "failover": failover.failover,
        "promote": promote.promote,
        "stop": power.stop,
        "start": power.start,
        "maintenance": maintenance.maintenance,
        "rebuild": rebuild.rebuild,
        "reindex": reindex.reindex,
        "upgrade": upgrades.upgrade,
        "import": imports.import_,
        "etcd": etcd.commands,
    },
    "Back up and restore": {
        "backup": backups.backup,
        "backups": backups.backups,
        "restore-point": backups.restore_point,
        "restore": backups.restore,
        "undo": undo.undo,
    },
    "Test and speed up failover": {
        "drill": drill.drill,
        "sentinel": sentinel.sentinel,
    },
    "Manage the state and images": {
        "state": state.commands,
        "adopt": adopt.adopt,
        "image": image.commands,
    },
}
"""Every command, by its heading in `--help` and in the command reference, in that order."""


class Command(TyperCommand):
    """A command whose usage line shows each argument exactly as its metavar is written."""

    def collect_usage_pieces(self, ctx: Any) -> list[str]:
        """`[OPTIONS]`, then the arguments."""
        del ctx
        arguments = (param for param in self.params if param.param_type_name == "argument")
        return [self.options_metavar or "", *(str(each.metavar) for each in arguments)]


class Group(TyperGroup):
    """Lists commands under headings, and wraps long summaries: typer would cut them off."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """`inspect` needs no subcommand for a time in the past."""
        is_inspect = self.name == "inspect"
        return super().parse_args(ctx, inspection.with_subcommand(args) if is_inspect else args)

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """Write the first paragraph of each command's help."""
        sections = {"Commands": self.commands} if ctx.parent else COMMANDS
        width = max(map(len, self.commands))
        for heading, names in sections.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), self._summary(name)) for name in names])

    def _summary(self, name: str) -> str:
        return " ".join((self.commands[name].help or "").partition("\n\n")[0].split())


def _with_all_commands() -> typer.Typer:
    made = typer.Typer(
        name="pgstead",
        cls=Group,
        help=(
            "Highly available PostgreSQL on your own machines.\n\n"
            "Begin with `pgstead init`, which writes a stack file and names the next steps."
            " The manual is in pgstead's repository, and begins at docs/index.md."
        ),
        no_args_is_help=True,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    for section in COMMANDS.values():
        for name, command in section.items():
            if isinstance(command, typer.Typer):
                for one in command.registered_commands:
                    one.cls = Command
                made.add_typer(command, name=name, cls=Group)
            else:
                settings = {"ignore_unknown_options": command is connect.psql}
                made.command(name, cls=Command, context_settings=settings)(command)
    return made


app = _with_all_commands()


def app_for(words: list[str]) -> typer.Typer:
    """The app with only the command that these words begin with: typer prepares all that it has."""
    named = [one for one in app.registered_commands if [one.name] == words[:1]]
    groups = [one for one in app.registered_groups if [one.name] == words[:1]]
    if not named and not groups:
        return app
    alone = copy(app)
    alone.registered_commands, alone.registered_groups = named, groups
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
    passphrase_file: PassphraseFile = None,  # noqa: ARG001 - handled by its callback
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
