"""The command `destroy`."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile, Yes
from pgstead.cli.terminal import Format, confirm, err, out, print_json, telling, warn

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from rich.console import Console

    from pgstead.engine.plan import Plan
    from pgstead.operations.common.results import Deletion, Destroyed


def destroy(
    file: StackFile = DEFAULT_FILE,
    *,
    yes: Yes = False,
    delete_data: Annotated[
        bool, typer.Option("--delete-data", help="Delete the data, too. This cannot be undone.")
    ] = False,
    delete_backups: Annotated[
        bool, typer.Option("--delete-backups", help="Delete the backups on this computer, too.")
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
    from pgstead.cli.progress import progress  # noqa: PLC0415 - start-up time
    from pgstead.operations.common.callbacks import Asking  # noqa: PLC0415
    from pgstead.operations.lifecycle.destroy import destroy as run  # noqa: PLC0415

    announced: list[Deletion] = []

    def accept(made: Plan) -> bool:
        (doomed,) = announced
        _show_removal(made, doomed, err())
        needed = made.pending or delete_data or delete_backups
        stack = f"the stack {former or f'of {file.absolute()}'}"
        question = _question(stack, made, doomed, keeps_data=not delete_data)
        return not needed or confirm(question, yes=yes)

    asking = Asking(accept, lambda: progress(err()), warn)
    with telling():
        done = run(
            file,
            asking,
            delete_data=delete_data,
            delete_backups=delete_backups,
            former=former,
            announce=announced.append,
            accept_loss=lambda: confirm("Delete the data anyway?", yes=yes),
        )
    if form is Format.JSON:
        print_json(asdict(done))
        return
    for line in (*_outcome(done), *_way_back(done, file)):
        out().print(line, soft_wrap=True)


def _show_removal(plan: Plan, doomed: Deletion, console: Console) -> None:
    """Print what will be removed, and what happens to data and backups."""
    from rich.text import Text  # noqa: PLC0415 - start-up time

    from pgstead.cli.plan_view import SIGNS  # noqa: PLC0415
    from pgstead.engine.plan import MACHINE, Action  # noqa: PLC0415

    losing = {f"{MACHINE}.{name}" for name in doomed.machines}
    for change in plan.pending:
        sign, style = SIGNS[change.action]
        line = Text.assemble((f"{sign} ", style), (change.address, "bold"))
        if change.recorded and (host := change.recorded.place.get("host")):
            line.append(f" on {host}")
        if change.address in losing:
            line.append(" (data deleted for good)", style="dim")
        elif change.kind == MACHINE and change.action is Action.FORGET:
            line.append(" (no longer exists)", style="dim")
        elif change.kind == MACHINE and change.recorded and change.recorded.holds_data:
            line.append(" (data kept)", style="dim")
        console.print(line)
    for words in _places(doomed):
        console.print(Text.assemble(("- ", "red"), words), soft_wrap=True)
    if plan.pending:
        console.print(Text(f"{len(plan.pending)} to remove.", style="bold"))


def _places(deletion: Deletion) -> Iterator[str]:
    yield from (f"the data kept in {place}" for place in deletion.old_data)
    if deletion.backups:
        yield f"the backups in {deletion.backups}"


def _question(stack: str, plan: Plan, doomed: Deletion, *, keeps_data: bool) -> str:
    what = [f"the data of {', '.join(doomed.machines)}"] if doomed.machines else []
    what += ["the kept data listed above"] if doomed.old_data else []
    what += ["the backups"] if doomed.backups else []
    deleting = f"{' and '.join(what)} for good"
    if not plan.pending:
        return f"Delete {deleting}?" if doomed else "Found nothing to delete. Clean up anyway?"
    keeping = ", but keep its data" if keeps_data else ""
    return f"Remove {stack}{keeping}" + (f", and delete {deleting}?" if doomed else "?")


def _outcome(done: Destroyed) -> Iterator[str]:
    if not done.accepted:
        yield "Nothing was changed."
    elif done.removed:
        yield f"Removed {len(done.removed)} resource{'s' if len(done.removed) > 1 else ''}."
    elif not done.deleted:
        yield f"The stack has no machines{'' if done.kept else ' and no data'}."
    if done.deleted.machines:
        yield f"Deleted the data of {', '.join(done.deleted.machines)}."
    yield from (f"Deleted {words}" for words in _places(done.deleted))
    yield from (f"Data kept in {place}" for place in done.kept if place != done.backups)
    if done.backups:
        yield f"Backups kept in {done.backups}; `--delete-backups` deletes them"
    yield from (f"Backups kept in {place}" for place in done.repositories)


def _way_back(done: Destroyed, file: Path) -> Iterator[str]:
    """Without kept data, `up` would start an empty database."""
    if (done.backups or done.repositories) and set(done.kept) <= {done.backups}:
        yield (
            f"`pgstead restore {file} --latest` brings the stack back with its data;"
            " `up` starts an empty one."
        )
        yield (
            "These backups no longer expire. Without this state, they need the passphrase that"
            f" `pgstead state passphrase {file}` prints."
        )
