"""The command `doctor`."""

from __future__ import annotations

from dataclasses import asdict
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.cli.arguments import (
    Output,
    find_file,
    stack_files,
)
from pgstead.cli.terminal import Format, err, out, print_json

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
        typer.Argument(metavar="[FILE]", help="The stack file; by default the one in this folder."),
    ] = None,
    *,
    purpose: Annotated[
        Purpose | None,
        typer.Option("--for", help="Check for this instead of the folder's stack file."),
    ] = None,
    fix: Annotated[bool, typer.Option("--fix", help="Install what is missing.")] = False,
    form: Output = Format.TEXT,
) -> int:
    """Check that this computer and the stack's hosts are ready.

    Checks this computer, and the hosts or the cloud that the stack file names. Without a stack
    file, checks only whether servers can run on this computer. Prints how to install what is
    missing, and exits with 1 if anything is. Kernel settings that hurt on a host are marked with
    `!`, and do not change the exit code. `--for image` checks for `pgstead image build`.
    """
    from pgstead.operations.lifecycle.doctor import doctor as run  # noqa: PLC0415 - start-up time

    if file is None and purpose is None and stack_files():
        file = find_file()
    console = err() if form is Format.JSON else out()
    wanted = purpose.value if purpose else None
    findings = run(wanted, file, fix=fix, say=console.print)
    if form is Format.JSON:
        print_json([asdict(one) for one in findings])
    else:
        _show(findings, console)
    if file is not None:
        console.print(f"Checked what {file} needs.")
    elif purpose is None:
        console.print("There is no stack file here, so only this computer was checked.")
    return 0 if all(finding.ok for finding in findings) else 1


def _show(findings: Sequence[Finding], console: Console) -> None:
    """Print all findings, then what to do about advice and about what is missing."""
    from rich.table import Table  # noqa: PLC0415 - start-up time
    from rich.text import Text  # noqa: PLC0415

    table = Table("", "what", "found", "version", "where", box=None)
    good, bad = ("ok", "no") if console.options.ascii_only else ("✓", "✗")
    for one in findings:
        mark = Text(good, style="green") if one.ok else Text(bad, style="red")
        if one.advice:
            mark = Text("!", style="yellow")
        table.add_row(mark, Text(one.name), Text(one.found), one.version, Text(one.path))
    console.print(table)
    advised: dict[str, list[str]] = {}
    for one in findings:
        if one.advice and one.hint:
            advised.setdefault(one.hint, []).append(one.name)
    for hint, names in advised.items():
        # Not wrapped: its command is copied.
        console.print(Text.assemble((f"{_together(names)}: ", "bold"), hint), soft_wrap=True)
    lacking = [one for one in findings if not one.ok]
    for one in lacking:
        todo = one.hint or f"apt-get install {one.package}"
        console.print(Text.assemble((f"{one.name}: ", "bold"), todo))
    if any(one.package for one in lacking):
        console.print("`pgstead doctor --fix` installs the missing packages.")


def _together(names: Sequence[str]) -> str:
    """`db1: x` and `db2: x` as `db1, db2: x`."""
    return ", ".join([*(name.partition(": ")[0] for name in names[:-1]), names[-1]])
