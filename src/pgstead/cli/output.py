"""The command `output`."""

from __future__ import annotations

from typing import Annotated

import typer

from pgstead.cli.arguments import Output, file_and_words
from pgstead.cli.terminal import Format, print_json


def output(
    words: Annotated[
        list[str] | None, typer.Argument(metavar="[FILE] [MODULE.OUTPUT]", hidden=True)
    ] = None,
    *,
    show_secrets: Annotated[
        bool, typer.Option("--show-secrets", help="Print secrets, too.")
    ] = False,
    form: Output = Format.TEXT,
) -> None:
    """Print the outputs of the stack's modules.

    A secret output is printed only if you name it, or with --show-secrets.
    """
    from pgstead.operations.connect.output import output as run  # noqa: PLC0415 - start-up time

    file, (name,) = file_and_words(words, "[MODULE.OUTPUT]")
    values = run(file, name, show_secrets=show_secrets)
    if form is Format.JSON:
        print_json(values)
    elif name:
        typer.echo(values[name])
    else:
        for key, value in values.items():
            typer.echo(f"{key} = {value}")
