"""The command `doctor`."""

from __future__ import annotations

from dataclasses import asdict
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.cli.arguments import (
    Output,
)
from pgstead.cli.terminal import Format, out, print_json

if TYPE_CHECKING:
    from collections.abc import Sequence

    from rich.console import Console

    from pgstead.platforms.finding import Finding


class Purpose(StrEnum):
    """What `doctor` can check this computer for."""

    LOCAL = "local"
    LIBVIRT = "libvirt"
    OPENSTACK = "openstack"
    IMAGE = "image"


def doctor(
    file: Annotated[
        Path | None,
        typer.Argument(metavar="[FILE]", help="A stack file: check what it needs."),
    ] = None,
    *,
    purpose: Annotated[
        Purpose | None,
        typer.Option("--for", help="What to check for without a FILE; the default is local."),
    ] = None,
    fix: Annotated[bool, typer.Option("--fix", help="Install what is missing.")] = False,
    form: Output = Format.TEXT,
) -> int:
    """Check whether this computer has everything pgstead needs.

    Prints how to install what is missing, and exits with 1 if anything is. With a FILE, also
    checks the hosts or the cloud it names. `--for image` checks for `pgstead image build`.
    """
    from pgstead.operations.doctor import doctor as run  # noqa: PLC0415 - start-up time

    wanted = purpose.value if purpose else None
    findings = run(wanted, file, fix=fix, say=lambda line: out().print(line))
    if form is Format.JSON:
        print_json([asdict(one) for one in findings])
    else:
        _show(findings, out())
    return 0 if all(finding.ok for finding in findings) else 1


def _show(findings: Sequence[Finding], console: Console) -> None:
    """Print all findings, then what to do about those that are missing."""
    from rich.table import Table  # noqa: PLC0415 - start-up time
    from rich.text import Text  # noqa: PLC0415

    table = Table(box=None)
    for column in ("", "what", "found", "version", "where"):
        table.add_column(column)
    for one in findings:
        mark = Text("✓", style="green") if one.ok else Text("✗", style="red")
        table.add_row(mark, Text(one.name), Text(one.found), one.version, Text(one.path))
    console.print(table)
    lacking = [one for one in findings if not one.ok]
    for one in lacking:
        todo = one.hint or f"apt-get install {one.package}"
        console.print(Text.assemble((f"{one.name}: ", "bold"), todo))
    if any(one.package for one in lacking):
        console.print("`pgstead doctor --fix` installs the missing packages.")
