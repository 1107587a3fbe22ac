"""The command `import`."""

from __future__ import annotations

from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.agent.common.units import counted, format_size
from pgstead.cli import signals
from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile, Yes
from pgstead.cli.terminal import Format, confirm, err, out, print_json, say, telling
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pgstead.operations.imports.checks import Checked
    from pgstead.operations.imports.run import Imported

_ENDS = {
    "following": "{}: copied, compared and following. Next: `pgstead import --cut-over`.",
    "copied": "{}: copied. Next: `pgstead import --cut-over` compares, and copies what differs.",
    "moved": "{}: equal to the source, and open here{}. Point the applications at"
    " `pgstead dsn --for DRIVER`;"
    " `pgstead plan` shows where the stack file differs. Later: `pgstead import --finish`, or"
    " `--back`.",
    "returned": "{}: the source has every row, and serves again{}.",
    "cancelled": "{}: the import is undone.",
    "finished": "{}: the import is finished.",
}


def import_(
    file: StackFile = DEFAULT_FILE,
    *,
    check: Annotated[
        bool,
        typer.Option("--check", help="Only rehearse the copy, and show what is in the way."),
    ] = False,
    cut_over: Annotated[
        bool, typer.Option("--cut-over", help="Close the source, compare, and open the copy.")
    ] = False,
    back: Annotated[
        bool,
        typer.Option(
            "--back", help="Return to the source with all new rows; before the cut-over, give up."
        ),
    ] = False,
    finish: Annotated[
        bool, typer.Option("--finish", help="Stay here, and forget the source.")
    ] = False,
    database: Annotated[
        list[str] | None,
        typer.Option(
            "--database",
            metavar="NAME[=NEW]",
            help="A database to import; can be repeated. By default the URL's, or else all.",
        ),
    ] = None,
    source_file: Annotated[
        Path | None,
        typer.Option(
            "--source-file", help="A file with the source's URL, instead of PGSTEAD_SOURCE."
        ),
    ] = None,
    offline: Annotated[
        bool, typer.Option("--offline", help="Dump and restore, without replication.")
    ] = False,
    yes: Yes = False,
    form: Output = Format.TEXT,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Cut over even though roles would lose their login or rights."
        ),
    ] = False,
) -> int:
    """Move databases in from another PostgreSQL, while it runs.

    Copies roles, schema and data from the URL in PGSTEAD_SOURCE, follows their changes, and
    compares both sides. The source serves until `--cut-over`.
    """
    if check + cut_over + back + finish > 1:
        raise SpecError(
            "--check, --cut-over, --back and --finish exclude each other", hint="name one of them"
        )
    if (cut_over or back or finish) and (database or offline):
        raise SpecError(
            "--database and --offline are for the start of an import", hint="leave them out"
        )
    if force and not cut_over:
        raise SpecError("--force is for --cut-over", hint="leave it out")
    from pgstead.operations.imports import steps  # noqa: PLC0415 - start-up time
    from pgstead.operations.imports.ends import given_url, refuse_url  # noqa: PLC0415

    def accept(checked: Checked) -> bool:
        for line in _told(checked):
            err().print(line)
        return confirm("Begin the import?", yes=yes)

    refuse_url(file)
    url, names = given_url(source_file), database or ()
    if check:
        with telling():
            checked = steps.check(file, url=url, databases=names, offline=offline, trusted=yes)
        if form is Format.JSON:
            print_json(asdict(checked))
        else:
            out().print("\n".join(_told(checked)))
        return 1 if checked.problems else 0
    with telling():
        if cut_over or back or finish:
            signals.outlive_terminal()
            step = steps.back if back else steps.finish
            step = partial(steps.cut_over, force=force) if cut_over else step
            done = step(file, url=url, accept=lambda asked: confirm(asked, yes=yes), say=say)
        else:
            done = steps.start(
                file, url=url, databases=names, offline=offline, accept=accept, say=say
            )
    _show(done, form)
    return 0


def _show(done: Imported | None, form: Format) -> None:
    if form is Format.JSON:
        print_json(asdict(done) if done else {})
    elif done is None:
        out().print("Nothing was changed.")
    else:
        outage = "" if done.seconds is None else f"; write outage: {done.seconds:.1f} s"
        out().print(_ENDS[done.stage].format(", ".join(done.databases), outage))
        for note in done.notes:
            out().print(f"  {note}")


def _told(checked: Checked) -> Iterator[str]:
    """What an import would do, in sentences."""
    how = "logical replication" if checked.method == "logical" else "dump and restore"
    yield (
        f"From PostgreSQL {checked.source_version} on {checked.source} to PostgreSQL"
        f" {checked.target_version}, by {how}"
    )
    for one in checked.databases:
        renamed = "" if one.source == one.target else f" as {one.target}"
        tables = counted(one.tables, "table")
        yield f"  database {one.source}{renamed}: {tables}, {format_size(one.size)}"
    if checked.roles:
        yield f"  roles: {', '.join(checked.roles)}"
    sections = {
        "Changes in the source:": checked.changes,
        "Notes:": checked.notes,
        "There is no way back after the cut-over:": checked.no_way_back,
        "In the way:": checked.problems,
    }
    for title, lines in sections.items():
        yield from (title, *(f"  {line}" for line in lines)) if lines else ()
    if not checked.problems:
        yield (
            f"Expect about {_time(checked.copy_seconds)} for the copy, and a write outage of about"
            f" {_time(checked.cut_over_seconds)} at the cut-over."
        )


def _time(seconds: int) -> str:
    return f"{seconds} s" if seconds < 120 else f"{seconds // 60} min"  # noqa: PLR2004
