"""The commands `inspect activity`, `inspect queries` and `inspect tables`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile, Yes
from pgstead.cli.signals import abandon_threads
from pgstead.cli.terminal import Format, confirm, err, out, print_json, say, warn
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from pgstead.clusters.inspection.activity import Backend

commands = typer.Typer(
    help="Find out why the database is slow: sessions, statements, tables.", no_args_is_help=True
)

Machine = Annotated[
    str | None, typer.Option("--machine", metavar="NAME", help="Ask only this machine's server.")
]
Database = Annotated[
    str | None, typer.Option("--database", metavar="NAME", help="Show only this database.")
]
Limit = Annotated[int, typer.Option("--limit", metavar="N", help="How many to list.")]


@commands.command()
def activity(
    file: StackFile = DEFAULT_FILE,
    *,
    machine: Machine = None,
    database: Database = None,
    everything: Annotated[
        bool, typer.Option("--all", help="Also list idle sessions, and the cluster's own.")
    ] = False,
    cancel: Annotated[
        int | None,
        typer.Option("--cancel", metavar="PID", help="Cancel the statement of this session."),
    ] = None,
    terminate: Annotated[
        int | None,
        typer.Option(
            "--terminate", metavar="PID", help="End this session, and roll back its transaction."
        ),
    ] = None,
    yes: Yes = False,
    form: Output = Format.TEXT,
) -> None:
    """Show who runs what and for how long, and who blocks whom.

    A session that waits for a lock stands below the one that blocks it.
    """
    if cancel is not None and terminate is not None:
        raise SpecError("give one of --cancel and --terminate")
    if (pid := terminate if cancel is None else cancel) is not None:
        if database is not None:
            raise SpecError("--database cannot be given with --cancel or --terminate")
        _end(file, pid, machine, terminate=cancel is None, yes=yes, form=form)
        return
    from pgstead.cli import inspection_view as view  # noqa: PLC0415 - start-up time
    from pgstead.cli.reading import reading  # noqa: PLC0415
    from pgstead.operations import inspection  # noqa: PLC0415

    with reading(file) as session:
        seen = inspection.activity(
            session, machine=machine, database=database, everything=everything
        )
    warn([str(one) for one in seen.unanswered])
    if form is Format.JSON:
        print_json(view.as_json(seen))
    else:
        view.show_activity(seen, file, out())


def _end(
    file: Path, pid: int, machine: str | None, *, terminate: bool, yes: bool, form: Format
) -> None:
    from pgstead.cli import inspection_view as view  # noqa: PLC0415 - start-up time
    from pgstead.operations import inspection  # noqa: PLC0415
    from pgstead.operations.session import running_session  # noqa: PLC0415

    def accept(found: Backend) -> bool:
        view.show_session(found, err())
        if found.awaits_standby:
            warn(["it waits for a standby: its commit stays, but a failover could lose it"])
        if terminate:
            return confirm("End this session, and roll back its transaction?", yes=yes)
        return confirm("Cancel this statement?", yes=yes)

    abandon_threads()
    with running_session(file) as session:
        end = inspection.terminate if terminate else inspection.cancel
        ended = end(session, pid, accept=accept, machine=machine)
    if form is Format.JSON:
        print_json({"accepted": bool(ended), "session": view.as_json(ended) if ended else None})
    elif ended is None:
        out().print("Nothing was changed.")
    else:
        did = "Ended session" if terminate else "Cancelled the statement of session"
        out().print(f"{did} {ended.pid} on {ended.machine}.")


@commands.command()
def queries(
    file: StackFile = DEFAULT_FILE,
    *,
    seconds: Annotated[
        float | None,
        typer.Option("--seconds", metavar="N", help="Count only what ends in the next N seconds."),
    ] = None,
    order: Annotated[
        str,
        typer.Option("--sort", metavar="KEY", help="time, mean, calls, read, temporary or wal."),
    ] = "time",
    limit: Limit = 20,
    machine: Machine = None,
    database: Database = None,
    everything: Annotated[
        bool, typer.Option("--all", help="Also list Patroni's and pgstead's own statements.")
    ] = False,
    form: Output = Format.TEXT,
) -> None:
    """Show which statements cost most, on the leader and the standbys."""
    from pgstead.cli import inspection_view as view  # noqa: PLC0415 - start-up time
    from pgstead.cli.reading import reading  # noqa: PLC0415
    from pgstead.operations import inspection  # noqa: PLC0415

    with reading(file) as session:
        if seconds is not None and seconds > 0:
            say(f"measuring for {seconds:g} s")
        seen = inspection.queries(
            session,
            seconds=seconds,
            order=order,
            limit=limit,
            machine=machine,
            database=database,
            everything=everything,
        )
    warn([*map(str, seen.unanswered), *seen.notes])
    if form is Format.JSON:
        print_json(view.as_json(seen))
    else:
        view.show_queries(seen, out())


@commands.command()
def tables(
    file: StackFile = DEFAULT_FILE,
    *,
    order: Annotated[
        str, typer.Option("--sort", metavar="KEY", help="size, or dead for most dead rows.")
    ] = "size",
    limit: Limit = 20,
    database: Database = None,
    seconds: Annotated[
        float,
        typer.Option(
            "--wait",
            metavar="SECONDS",
            min=0,
            help="Wait so much longer for each database; one with very many tables needs it.",
            show_default=False,
        ),
    ] = 0.0,
    form: Output = Format.TEXT,
) -> None:
    """Show what takes the space, dead rows, the last vacuum, and unused indexes."""
    from pgstead.cli import inspection_view as view  # noqa: PLC0415 - start-up time
    from pgstead.cli.reading import reading  # noqa: PLC0415
    from pgstead.operations import inspection  # noqa: PLC0415

    with reading(file, seconds) as session:
        seen = inspection.tables(
            session, order=order, limit=limit, database=database, more_seconds=seconds
        )
    warn([*map(str, seen.unanswered), *seen.notes])
    if form is Format.JSON:
        print_json(view.as_json(seen))
    else:
        view.show_tables(seen, out())
