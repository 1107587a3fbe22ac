"""The commands `inspect load`, `inspect activity`, `inspect queries` and `inspect tables`."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile, Yes, moment_of, moment_or_age
from pgstead.cli.signals import abandon_threads
from pgstead.cli.terminal import Format, confirm, err, out, print_json, say, warn
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from pgstead.clusters.inspection.activity import Backend

commands = typer.Typer(
    help="Find out why the database is or was slow: load, sessions, statements, tables.\n\n"
    "`pgstead inspect --at '1 hour ago'` is short for `pgstead inspect load --at '1 hour ago'`.",
    no_args_is_help=True,
)

Machine = Annotated[
    str | None, typer.Option("--machine", metavar="NAME", help="Ask only this machine's server.")
]
Database = Annotated[
    str | None, typer.Option("--database", metavar="NAME", help="Show only this database.")
]
Limit = Annotated[int, typer.Option("--limit", metavar="N", help="How many to list.")]


def with_subcommand(arguments: list[str]) -> list[str]:
    """The arguments after `inspect`. If they have a time and no subcommand, that is `load`."""
    names = {
        command.callback.__name__ for command in commands.registered_commands if command.callback
    }
    options = {argument.partition("=")[0] for argument in arguments}
    if options & {"--at", "--since", "--until"} and arguments[0] not in names:
        return ["load", *arguments]
    return arguments


@commands.command()
def load(
    file: StackFile = DEFAULT_FILE,
    *,
    at: Annotated[
        str | None,
        typer.Option(
            metavar="TIME", help="The 15 minutes before and after a time, such as '1 hour ago'."
        ),
    ] = None,
    since: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            help="From this time, or this long ago; by default an hour before the end.",
        ),
    ] = None,
    until: Annotated[
        str | None, typer.Option(metavar="TIME", help="Up to this time; by default now.")
    ] = None,
    limit: Limit = 10,
    machine: Machine = None,
    form: Output = Format.TEXT,
) -> None:
    """Show why it was slow: the peaks of the load, its waits, statements and blockers.

    The agents sample the sessions once a second, and keep a week.
    """
    from pgstead.cli.inspection_load_view import show_load  # noqa: PLC0415 - start-up time
    from pgstead.cli.inspection_view import as_json  # noqa: PLC0415
    from pgstead.cli.reading import reading  # noqa: PLC0415
    from pgstead.clusters.inspection.load import span_of  # noqa: PLC0415
    from pgstead.operations.monitoring import inspection  # noqa: PLC0415

    moments = {
        "at": None if at is None else moment_or_age(at),
        "since": None if since is None else moment_or_age(since),
        "until": None if until is None else moment_of(until),
    }
    span = span_of(time.time(), **moments)
    with reading(file) as session:
        seen = inspection.load(session, span, limit=limit, machine=machine)
    warn([*map(str, seen.unanswered), *seen.notes])
    if form is Format.JSON:
        print_json(as_json(seen))
    else:
        show_load(seen, out())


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
    from pgstead.operations.monitoring import inspection  # noqa: PLC0415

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
    from pgstead.operations.monitoring import inspection  # noqa: PLC0415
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
    from pgstead.operations.monitoring import inspection  # noqa: PLC0415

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
    from pgstead.operations.monitoring import inspection  # noqa: PLC0415

    with reading(file, seconds) as session:
        seen = inspection.tables(
            session, order=order, limit=limit, database=database, more_seconds=seconds
        )
    warn([*map(str, seen.unanswered), *seen.notes])
    if form is Format.JSON:
        print_json(view.as_json(seen))
    else:
        view.show_tables(seen, out())
