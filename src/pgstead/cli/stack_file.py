"""Commands that only read a stack file: validate, expand, render, schema."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from pgstead.agent.common.units import counted
from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile
from pgstead.cli.terminal import Format, out, print_json, warn


def validate(file: StackFile = DEFAULT_FILE, form: Output = Format.TEXT) -> None:
    """Check a stack file for errors.

    Each error names the file, the line and the field.
    """
    from pgstead.operations.planning.validate import validate as run  # noqa: PLC0415 - start-up time

    checked = run(file)
    warn(checked.warnings)
    if form is Format.JSON:
        print_json({"valid": True, "machines": checked.machines, "warnings": checked.warnings})
    else:
        out().print(f"{file} is valid: {counted(len(checked.machines), 'machine')}")


def expand(file: StackFile = DEFAULT_FILE) -> None:
    """Print the modules that `cluster:` is short for.

    The output is a stack file itself, with the same plan.
    """
    from pgstead.spec import expand as run  # noqa: PLC0415 - start-up time
    from pgstead.spec import load  # noqa: PLC0415

    stack = load(file)
    if stack.platform.kind == "hosts" and stack.cluster is not None:
        from pgstead.operations.session import open_session  # noqa: PLC0415
        from pgstead.operations.state.location import Machines  # noqa: PLC0415

        with open_session(file, machines=Machines.IF_KNOWN) as session:
            stack = session.stack  # its members have the names that they got on their hosts
    typer.echo(run(stack), nl=False)


def render(
    file: StackFile = DEFAULT_FILE,
    *,
    folder: Annotated[Path, typer.Option("--output", "-o", help="The folder to write to.")],
    show_secrets: Annotated[
        bool,
        typer.Option("--show-secrets", help="Include secrets, in files that only you can read."),
    ] = False,
) -> None:
    """Write every machine's configuration files to a folder.

    For virtual machines this includes cloud-init's files and libvirt's XML. Needs no connection:
    if the platform does not answer, addresses that only it knows are described in words. Secrets
    are replaced by ***.
    """
    from pgstead.operations.planning.render import render as run  # noqa: PLC0415 - start-up time

    written = run(file, folder, show_secrets=show_secrets)
    warn(written.warnings)
    out().print(f"Wrote {written.files} files to {folder}")


def schema() -> None:
    """Print the JSON schema of stack files, for your editor."""
    from pgstead.modules.build import MODELS  # noqa: PLC0415 - start-up time
    from pgstead.spec import schema as make  # noqa: PLC0415

    print_json(make(MODELS))
