"""The command `undo`, and how it and `restore --table` show what comes back."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.agent.common.units import counted, format_size, printable, some
from pgstead.cli.arguments import Output, Server, Yes, file_and_words, moment_of, moment_or_age
from pgstead.cli.terminal import Format, confirm, err, out, print_json, say, telling, warn
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from pgstead.clusters.undo.repair import RowChange, TableRepair
    from pgstead.operations.undo.result import Undone
    from pgstead.operations.undo.search import Transaction

DryRun = Annotated[
    bool, typer.Option("--dry-run", help="Show what would come back, and change nothing.")
]

_SINCE, _LIMIT = "2h", 20

_VALUE_WIDTH, _SHOWN_COLUMNS = 30, 5

_MANY_ROWS = 10_000


def undo(
    words: Annotated[
        list[str] | None, typer.Argument(metavar="[FILE] [TRANSACTION]", hidden=True)
    ] = None,
    *,
    since: Annotated[
        str | None,
        typer.Option(
            "--since", metavar="TIME", help=f"List from this time on; {_SINCE} ago if not given."
        ),
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", metavar="TIME", help="List up to this time.")
    ] = None,
    table: Annotated[
        str | None,
        typer.Option("--table", metavar="NAME", help="List every change of this table."),
    ] = None,
    database: Annotated[
        str | None, typer.Option("--database", metavar="NAME", help="List only this database.")
    ] = None,
    limit: Annotated[
        int | None,
        typer.Option("--limit", min=1, metavar="N", help=f"List so many; {_LIMIT} if not given."),
    ] = None,
    overwrite: Annotated[
        bool,
        typer.Option("--overwrite", help="Also set back the rows that were changed again since."),
    ] = False,
    keep_columns: Annotated[
        list[str] | None,
        typer.Option(
            "--keep-column",
            metavar="NAME",
            help="Neither compare nor set back this column, such as updated_at; can be repeated.",
        ),
    ] = None,
    conflicts: Annotated[
        Path | None,
        typer.Option(
            "--save-conflicts",
            metavar="FILE",
            help="Write the rows that stay as they are to a new file, as lines of JSON.",
        ),
    ] = None,
    dry_run: DryRun = False,
    server: Server = None,
    yes: Yes = False,
    form: Output = Format.TEXT,
) -> None:
    """Find a mistaken transaction, or take it back and keep all other writes.

    Without a transaction, this lists drops, truncations and the largest changes from the WAL
    archive. With one, it shows what would come back, and asks. The cluster serves throughout.
    """
    from pgstead.operations.undo import run, search  # noqa: PLC0415 - start-up time

    file, (transaction,) = file_and_words(words, "[TRANSACTION]")
    listing = {"--since": since, "--until": until, "--table": table, "--database": database}
    listing["--limit"] = None if limit is None else str(limit)
    undoing = {"--overwrite": overwrite, "--save-conflicts": conflicts, "--dry-run": dry_run}
    undoing["--keep-column"] = bool(keep_columns)
    if transaction is None:
        _refuse_options(undoing, "needs a transaction", "`pgstead undo` lists them")
        with telling():
            found = search.search(
                file,
                since=moment_or_age(since or _SINCE),
                until=None if until is None else moment_of(until),
                table=table,
                database=database,
                server=server,
                limit=limit or _LIMIT,
                warn=lambda warning: warn([warning]),
            )
        _show_transactions(found, form, of_table=table is not None)
        return
    _refuse_options(listing, "is only for the list", "a transaction is always undone whole")
    if not (transaction.isascii() and transaction.isdigit()):
        raise SpecError(
            f"expected the number of a transaction, but got: {transaction}",
            hint="`pgstead undo` lists them",
        )
    accept = asking(yes=yes, dry_run=dry_run)
    with telling():
        done = run.undo(
            file,
            int(transaction),
            accept=accept,
            say=say,
            server=server,
            overwrite=overwrite,
            conflicts=conflicts,
            keep_columns=keep_columns or (),
        )
    show_undone(done, form, conflicts)


def _refuse_options(options: Mapping[str, object], why: str, hint: str) -> None:
    for name, value in options.items():
        if value not in (None, False):
            raise SpecError(f"{name} {why}", hint=hint)


def _show_transactions(found: Sequence[Transaction], form: Format, *, of_table: bool) -> None:
    from rich.table import Table  # noqa: PLC0415 - start-up time

    if form is Format.JSON:
        print_json([{**asdict(one), "committed": one.committed.isoformat()} for one in found])
        return
    if not found:
        what = "change of that table" if of_table else "drop, truncation or large change"
        more = "" if of_table else ", and --table NAME also lists small changes"
        out().print(f"No {what} was found. --since TIME looks further back{more}.")
        return
    today = datetime.now().astimezone().date()
    is_today = all(one.committed.astimezone().date() == today for one in found)
    table = Table(box=None, padding=(0, 2, 0, 0), header_style="dim")
    for name in ("transaction", "committed", "database", "what"):
        table.add_column(name, no_wrap=name != "what")
    for one in found:
        committed = one.committed.astimezone().strftime("%T" if is_today else "%F %T")
        what = printable(one.what)
        what += f" (undoes {one.undoes})" if one.undoes else ""
        what += f" (undone by {one.undone_by})" if one.undone_by else ""
        table.add_row(str(one.id), committed, printable(one.database), what)
    out().print(table)


def asking(*, yes: bool, dry_run: bool) -> Callable[[Undone], bool]:
    """Shows a plan and asks. Raises `SpecError` at once if that is going to be impossible."""
    if not (yes or dry_run or sys.stdin.isatty()):
        raise SpecError(
            "cannot ask without a terminal",
            hint="add --dry-run to see what would come back, or --yes to skip the question",
        )

    def accept(plan: Undone) -> bool:
        for line in _plan_lines(plan):
            err().print(printable(line), soft_wrap=True)
        return not dry_run and confirm("Continue?", yes=yes)

    return accept


def show_undone(done: Undone, form: Format, conflicts: Path | None = None) -> None:
    warn([printable(warning) for warning in done.warnings])
    if form is Format.JSON:
        print_json(asdict(done))
        return
    lines: list[str] = []
    if done.applied or done.is_empty:
        lines += (f"{one.table}: {_outcome(one, applied=True)}" for one in done.rows)
    if done.is_empty:
        lines += (f"Note: {note}" for note in done.notes)
    if not done.applied:
        lines.append("Nothing was changed.")
    elif done.whole_database is not None:
        lines.append(f"Database {done.database} is back, after {done.seconds:.1f} s.")
    else:
        lines += (f"{name} is back, with {counted(n, 'row')}" for name, n in done.tables.items())
        back = f" `pgstead undo {done.transaction}` takes this back." if done.transaction else ""
        lines.append(f"Done after {done.seconds:.1f} s.{back}")
    if done.conflicts and conflicts and not done.warnings:
        lines.append(f"{conflicts} has the {counted(done.conflicts, 'conflict')}.")
    elif done.conflicts and not conflicts:
        lines.append("To get the rows that stay, run this again with --save-conflicts FILE.")
    for line in lines:
        out().print(printable(line), soft_wrap=True)


def _plan_lines(plan: Undone) -> Iterator[str]:
    if plan.whole_database is not None:
        size = format_size(plan.whole_database)
        yield f"Bring back database {plan.database} ({size}), from {plan.goal}:"
    else:
        yield f"In database {plan.database}, from {plan.goal}:"
    for name, rows in plan.tables.items():
        yield f"{name} comes back, with {counted(rows, 'row')}"
    if plan.objects:
        yield f"  so do: {some(plan.objects, 20)}"
    for repair in plan.rows:
        yield f"{repair.table}: {_outcome(repair, applied=False)}"
        yield from (f"  {_sample(sample)}" for sample in repair.samples)
        if names := _changed_again(repair):
            flags = " ".join(f"--keep-column {shlex.quote(name)}" for name in names)
            yield (
                f"  if every write changes {some(names)}, add {flags}: that is then"
                " set back in no row, and causes no conflict"
            )
        if repair.triggers and repair.written:
            yield f"  its triggers do not fire: {some(repair.triggers)}"
    if any(repair.triggers for repair in plan.rows):
        yield "Rows that triggers wrote in that transaction are taken back with it."
    if sum(repair.written for repair in plan.rows) >= _MANY_ROWS:
        yield "Writers of these rows wait while they are set back, as for one large UPDATE."
    yield from (f"Note: {note}" for note in plan.notes)


def _changed_again(repair: TableRepair) -> list[str]:
    """The fewest columns that keep a sample's other columns from being set back."""
    found = []
    for row in repair.samples:
        if row.conflict and row.before and row.after and (now := row.now):
            changed = [name for name in now if row.before[name] != row.after[name]]
            again = [one for one in changed if now[one] not in (row.before[one], row.after[one])]
            found += [again] if 0 < len(again) < len(changed) else []
    return min(found, key=len, default=[])


def _outcome(repair: TableRepair, *, applied: bool) -> str:
    def rows(count: int, one: str, many: str, past: str) -> str:
        return f"{counted(count, 'row')} {past if applied else one if count == 1 else many}"

    parts = []
    if count := repair.updated:
        former = f"{'its' if count == 1 else 'their'} former {some(repair.columns)}"
        parts.append(f"{rows(count, 'gets', 'get', 'got')} {former}")
    if count := repair.inserted:
        parts.append(f"{rows(count, 'comes', 'come', 'came')} back")
    if count := repair.deleted:
        parts.append(f"{rows(count, 'is', 'are', 'was' if count == 1 else 'were')} deleted")
    if count := repair.already:
        parts.append(f"{counted(count, 'row')} {'is' if count == 1 else 'are'} as before already")
    parts += (
        f"{count:,} {'stays as it is' if count == 1 else 'stay as they are'} ({reason})"
        for reason, count in repair.conflicts.items()
    )
    return "; ".join(parts)


def _sample(row: RowChange) -> str:
    """The first column stands for the row."""
    before, after = row.before, row.after
    if before is None or after is None:
        what = row.conflict or ("deleted" if before is None else "back")
        return f"{what}: {_values(before or after or {})}"
    changed = [name for name in before if before[name] != after[name]][:_SHOWN_COLUMNS]
    now, first = row.now or after, _values(dict(list(after.items())[:1]))
    if row.conflict:
        states = (("was", before), ("became", after), *([("is", now)] if row.now else []))
        values = (f"{verb} {_values({n: state[n] for n in changed})}" for verb, state in states)
        return f"{row.conflict}: {first} ({'; '.join(values)})"
    arrows = (f"{name} {_value(now[name])} -> {_value(before[name])}" for name in changed)
    return f"{first}: {', '.join(arrows)}"


def _values(row: Mapping[str, str | None]) -> str:
    return some((f"{name} = {_value(value)}" for name, value in row.items()), _SHOWN_COLUMNS)


def _value(value: str | None) -> str:
    if value is None:
        return "NULL"
    shown = value if len(value) <= _VALUE_WIDTH else f"{value[:_VALUE_WIDTH]}..."
    return shown if shown.lstrip("-").replace(".", "", 1).isdigit() else repr(shown)
