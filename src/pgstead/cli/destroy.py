"""The command `destroy`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile, Yes
from pgstead.cli.terminal import Format, confirm, err, out, print_json, warn

if TYPE_CHECKING:
    from pgstead.engine.plan import Plan


def destroy(
    file: StackFile = DEFAULT_FILE,
    *,
    yes: Yes = False,
    delete_data: Annotated[
        bool, typer.Option("--delete-data", help="Delete the data, too. This cannot be undone.")
    ] = False,
    delete_backups: Annotated[
        bool, typer.Option("--delete-backups", help="Delete the backups on this machine as well.")
    ] = False,
    former: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="Remove the machines made when the stack had this name."),
    ] = None,
    form: Output = Format.TEXT,
) -> None:
    """Remove a stack, but keep its data and backups.

    Shows what will be removed, and asks first.
    """
    from pgstead.cli import plan_view  # noqa: PLC0415 - start-up time
    from pgstead.cli.progress import progress, telling  # noqa: PLC0415
    from pgstead.operations.callbacks import Asking  # noqa: PLC0415
    from pgstead.operations.destroy import destroy as run  # noqa: PLC0415

    def accept(made: Plan) -> bool:
        plan_view.show_removal(made, err(), delete_data=delete_data)
        what = "and delete its data for good" if delete_data else "but keep its data"
        what += ", and delete its backups" if delete_backups else ""
        needed = made.pending or delete_data or delete_backups
        return not needed or confirm(f"Remove all of this, {what}?", yes=yes)

    asking = Asking(accept, lambda: progress(err()), warn)
    with telling():
        gone = run(
            file, asking, delete_data=delete_data, delete_backups=delete_backups, former=former
        )
    if form is Format.JSON:
        print_json({"removed": gone.removed, "kept": [str(place) for place in gone.kept]})
        return
    out().print(f"Removed {len(gone.removed)} resources." if gone.removed else "Nothing to remove.")
    for place in gone.kept:
        out().print(f"Data kept in {place}")
