"""The command `report`."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile
from pgstead.cli.signals import abandon_threads
from pgstead.cli.terminal import Format, out, print_json, telling, warn


def report(
    file: StackFile = DEFAULT_FILE,
    *,
    target: Annotated[
        Path | None,
        typer.Option(
            "--output", "-o", help="The file to create (default: pgstead-report-TIME.txt)."
        ),
    ] = None,
    form: Output = Format.TEXT,
) -> None:
    """Write one file for a bug report.

    It has the versions, the stack file without its secrets, the status, the timeline, and recent
    logs of the servers and of pgstead. What cannot be read is named, and the rest is still written.
    """
    from pgstead.cli.status_view import as_json  # noqa: PLC0415 - start-up time
    from pgstead.operations.report import write_report  # noqa: PLC0415

    abandon_threads()
    target = target or Path(time.strftime("pgstead-report-%Y%m%dT%H%M%SZ.txt", time.gmtime()))
    with telling():
        missing = write_report(file, target, status_as_json=as_json)
    parts_by_reason: dict[str, list[str]] = {}
    for part, reason in missing.items():
        parts_by_reason.setdefault(reason, []).append(part)
    warn([f"the report lacks: {', '.join(parts)}: {why}" for why, parts in parts_by_reason.items()])
    if form is Format.JSON:
        entries = [{"part": part, "reason": reason} for part, reason in missing.items()]
        print_json({"file": str(target), "missing": entries})
    else:
        out().print(f"Wrote {target}. Read it before you pass it on: it has names and addresses.")
