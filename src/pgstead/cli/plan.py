"""The command `plan`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, Output, Recreate, StackFile
from pgstead.cli.terminal import Format, out, print_json, warn

PENDING = 2
"""`plan --detailed-exitcode`: changes are pending (Terraform's convention)."""


def plan(
    file: StackFile = DEFAULT_FILE,
    *,
    plan_file: Annotated[
        Path | None, typer.Option("--output", "-o", help="Save the plan; `up` applies it as is.")
    ] = None,
    detailed_exitcode: Annotated[
        bool, typer.Option("--detailed-exitcode", help="Exit with 2 if changes are pending.")
    ] = False,
    recreate: Recreate = None,
    form: Output = Format.TEXT,
    settings: Annotated[
        bool, typer.Option("--settings", help="Also show the sized settings, and their reasons.")
    ] = False,
) -> int:
    """Show what `up` would change, and why.

    This includes drift: whatever was changed without pgstead.
    """
    from pgstead.cli import plan_view  # noqa: PLC0415 - start-up time
    from pgstead.operations.planning.plan import make, save  # noqa: PLC0415
    from pgstead.operations.planning.plan_report import as_shown, report  # noqa: PLC0415
    from pgstead.operations.session import open_session  # noqa: PLC0415

    with open_session(file) as session:
        made = as_shown(session, make(session, recreate=recreate or ()))
        warn(session.warnings)
        if plan_file:
            save(session, made, plan_file, recreate=recreate or ())
        found = report(session, made)
    if form is Format.JSON:
        print_json(plan_view.as_json(found))
    else:
        if settings:
            plan_view.show_settings(found.tunings, out())
        plan_view.show_report(found, out())
    if made.refused:
        return 1
    return PENDING if detailed_exitcode and (made.pending or made.unknown or made.left_out) else 0
