"""The command that rebuilds a lost state: adopt."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pgstead.cli.arguments import DEFAULT_FILE, Output, PassphraseFile, StackFile, Yes
from pgstead.cli.terminal import Format, confirm, err, out, print_json, warn
from pgstead.redaction import redact

if TYPE_CHECKING:
    from rich.console import Console

    from pgstead.operations.state.adopt import Adoption


def adopt(
    file: StackFile = DEFAULT_FILE,
    *,
    export: Annotated[
        Path | None,
        typer.Option(
            "--export", help="A backup made by `state export`, with the keys and passwords."
        ),
    ] = None,
    passphrase_file: PassphraseFile = None,
    stack_id: Annotated[
        str | None, typer.Option("--id", help="Which stack, if several have this name.")
    ] = None,
    ssh_user: Annotated[
        str | None,
        typer.Option(
            "--ssh-user",
            help="If the SSH keys are lost, too: log in with your own ssh as this user, and give"
            " the machines new keys.",
        ),
    ] = None,
    without_passphrase: Annotated[
        bool,
        typer.Option(
            "--without-passphrase",
            help="If nobody has the passphrase of the stored states: read from the machines what"
            " they have, and replace the rest, also the passwords of applications.",
        ),
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would be recorded, but write nothing.")
    ] = False,
    yes: Yes = False,
    form: Output = Format.TEXT,
) -> None:
    """Rebuild a lost state from the running machines.

    Finds the stack's machines by the marks they carry, takes the newest state that the machines,
    the backup repository or an export have, shows the result, and asks before it saves it.
    Changes no server.
    """
    from pgstead.operations.state.adopt import Source  # noqa: PLC0415 - start-up time
    from pgstead.operations.state.adopt import adopt as run  # noqa: PLC0415

    def accept(made: Adoption) -> bool:
        warn(made.warnings)
        _show(made, err())
        return confirm("Save this as the stack's state?", yes=yes)

    if ssh_user is not None:
        if dry_run:
            raise typer.BadParameter(
                "--dry-run cannot be used with --ssh-user, which changes SSH keys"
            )
        question = "Give all machines new SSH keys? Their host keys change, too."
        if not confirm(question, yes=yes):
            return
    source = Source(export, passphrase_file, stack_id, ssh_user, without_passphrase)
    made = run(file, source, accept, dry_run=dry_run)
    if form is Format.JSON:
        print_json(_as_json(made))
        return
    if dry_run:
        warn(made.warnings)
        _show(made, out())
    done = f"Adopted {len(made.resources)} resources." if made.written else "Nothing was written."
    out().print(done)


def _show(made: Adoption, console: Console) -> None:
    """Print a line per resource: where it was found, and anything unusual about it."""
    from rich.table import Table  # noqa: PLC0415 - start-up time
    from rich.text import Text  # noqa: PLC0415

    table = Table(box=None, pad_edge=False, header_style="bold")
    for title in ("RESOURCE", "FOUND", ""):
        table.add_column(title, overflow="fold")
    for one in made.resources:
        table.add_row(one.address, one.where, Text(redact(one.note), style="yellow"))
    origin = f", with the state from {made.taken_from}" if made.taken_from else ""
    console.print(f"Stack {made.name}, id {made.stack_id}{origin}:")
    console.print(table)
    console.print(f"The next `pgstead up`: {made.summary}")


def _as_json(made: Adoption) -> dict[str, Any]:
    return {
        "stack": made.name,
        "id": made.stack_id,
        "written": made.written,
        "taken_from": made.taken_from or None,
        "resources": [
            {"address": one.address, "where": one.where, "note": redact(one.note)}
            for one in made.resources
        ],
        "warnings": [redact(each) for each in made.warnings],
        "plan": made.summary,
    }
