"""Commands for backups: backup, backups, restore, restore-point."""

from __future__ import annotations

import sys
import time
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pgstead.agent.backups.repository_names import backups_title
from pgstead.agent.common.units import counted, format_size, some
from pgstead.cli.arguments import (
    DEFAULT_FILE,
    Output,
    PassphraseFile,
    Repository,
    Server,
    StackFile,
    Yes,
    file_and_words,
    find_file,
    moment_of,
)
from pgstead.cli.terminal import Format, confirm, err, out, print_json, say, stopping, telling, warn
from pgstead.cli.undo import DryRun, asking, show_undone
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from rich.console import Console
    from rich.table import Table

    from pgstead.clusters.backups.catalog import Backups
    from pgstead.clusters.backups.etcd_snapshots import Snapshots
    from pgstead.operations.backups.copy_file import StagingRequest
    from pgstead.operations.backups.restore import Restored
    from pgstead.operations.backups.restore_elsewhere import Talk
    from pgstead.operations.backups.restore_plan import Restoring, Wanted
    from pgstead.operations.undo.result import Undone


def backup(
    words: Annotated[
        list[str] | None, typer.Argument(metavar="[verify] [FILE]", hidden=True)
    ] = None,
    *,
    full: Annotated[bool, typer.Option("--full", help="Copy everything, not the changes.")] = False,
    verify: Annotated[
        bool,
        typer.Option(
            "--verify",
            help="Restore the newest backup beside the data and check it; take one first only with"
            " --full.",
        ),
    ] = False,
    server: Server = None,
    repository: Repository = None,
    form: Output = Format.TEXT,
) -> int:
    """Take a backup now, or verify the newest one.

    `pgstead backup verify` is the same as --verify. It counts the rows of the copy, and reports how
    long the recovery took and what it would have lost.

    Backups are also taken, and checked, on the schedule of `backup` in the stack file.
    """
    from pgstead.operations.backups import take as operation  # noqa: PLC0415 - start-up time

    files = list(words or ())
    if "verify" in files:
        files.remove("verify")
        verify = True
    if len(files) > 1:
        raise SpecError(
            f"expected [verify] [FILE], but got: {' '.join(words or ())}",
            hint="run the command with --help",
        )
    file = find_file(Path(files[0]) if files else None)
    with telling():
        takes = full or not verify
        how: dict[str, Any] = {"say": say, "tell": stopping, "repository": repository}
        taken = operation.backup(file, server, full=full, **how) if takes else ()
        tried = operation.verify(file, server, **how) if verify else ()
    _tell(tried or taken, form)
    return 0 if all(one.is_verified for one in tried) else 1


def backups(
    file: StackFile = DEFAULT_FILE,
    form: Output = Format.TEXT,
    *,
    every: Annotated[
        bool,
        typer.Option(
            "--all",
            help="List every cluster that has backups under the stack's name, also in former"
            " repositories.",
        ),
    ] = False,
    place: Annotated[
        str | None,
        typer.Option(
            "--from",
            metavar="REPOSITORY",
            help="List the clusters in a folder, s3://BUCKET or sftp://HOST; needs no state.",
        ),
    ] = None,
    passphrase_file: PassphraseFile = None,
) -> int:
    """List backups, and the time range that can be restored."""
    from pgstead.operations.backups.inventory import has_earlier  # noqa: PLC0415 - start-up time
    from pgstead.operations.backups.take import backups as run  # noqa: PLC0415

    if every or place is not None:
        from pgstead.cli.stored_clusters import list_clusters  # noqa: PLC0415

        list_clusters(file, place, passphrase_file, form)
        return 0
    with telling():
        found = run(file)
    _tell(found, form)
    if form is Format.TEXT and has_earlier(file):
        words = f"There are earlier backups too: `pgstead backups {file} --all` lists them."
        out().print(words, soft_wrap=True)
    return 1 if any(one.error for one in found) else 0


def _tell(found: Sequence[Backups | Snapshots], form: Format) -> None:
    from pgstead.clusters.backups.catalog import Backups  # noqa: PLC0415 - start-up time

    if form is Format.JSON:
        print_json([asdict(one) for one in found])
        return
    for one in found:
        if one.error:
            out().print(one.error, style="red")
        elif isinstance(one, Backups):
            _show(one, out())
        else:
            _show_snapshots(one, out())


def _show(found: Backups, console: Console) -> None:
    from pgstead.clusters.backups.catalog import restorable, warnings  # noqa: PLC0415 - start-up time
    from pgstead.clusters.backups.timelines import shown  # noqa: PLC0415

    console.print(f"{found.title}:", style="bold")
    if not found.taken:
        console.print(
            "  none while it follows another site" if found.follows else "  no backup yet"
        )
    else:
        table = _table(("backup", "type", "begin", "end"), ("data", "stored"))
        for one in found.taken:
            sizes = (format_size(one.size), format_size(one.stored))
            kind = f"{one.kind}*" if one.damaged else one.kind
            table.add_row(one.label, kind, shown(one.begin), shown(one.end), *sizes)
        console.print(table)
        if any(one.damaged for one in found.taken):
            console.print("  * has a damaged page", style="dim")
        style = "yellow" if found.holes or found.hole or found.behind else None
        console.print(f"  {restorable(found)}", style=style)
    for words in warnings(found).values():
        console.print(f"  {words}", style="red")
    if found.waiting > 1:
        console.print(f"  {found.waiting} WAL segments are not archived yet", style="yellow")
    if found.follows:
        return
    if found.failed:
        console.print(f"  the last backup failed: {found.failed}", style="red")
    _show_verified(found, console)
    if found.next_backup:
        console.print(f"  {_upcoming(found.next_kind, found.next_backup, found.next_check)}")


def _upcoming(kind: str, backup_at: float, check_at: float | None) -> str:
    from pgstead.clusters.backups.timelines import shown  # noqa: PLC0415 - start-up time

    def when(moment: float) -> str:
        return "now" if moment <= time.time() else f"on {shown(moment)}"

    check = f", and the next restore test {when(check_at)}" if check_at else ""
    return f"the next backup ({kind}) is due {when(backup_at)}{check}"


def _show_snapshots(found: Snapshots, console: Console) -> None:
    from pgstead.clusters.backups.timelines import shown  # noqa: PLC0415 - start-up time

    console.print(f"{backups_title(f'{found.target} (etcd)', found.repository)}:", style="bold")
    if found.taken:
        table = _table(("snapshot", "taken"), ("revision", "stored"))
        for one in found.taken:
            table.add_row(one.label, shown(one.end), str(one.revision), format_size(one.stored))
        console.print(table)
        console.print("  `pgstead etcd restore --to TIME` goes back to one of them")
    else:
        console.print("  no snapshot yet")
    if found.failed:
        console.print(f"  the last snapshot failed: {found.failed}", style="red")


def _table(names: Sequence[str], figures: Sequence[str]) -> Table:
    from rich.table import Table  # noqa: PLC0415 - start-up time

    table = Table(box=None, padding=(0, 1, 0, 2), header_style="dim")
    for column in (*names, *figures):
        table.add_column(column, justify="right" if column in figures else "left", no_wrap=True)
    return table


def _show_verified(found: Backups, console: Console) -> None:
    from pgstead.clusters.backups.timelines import shown  # noqa: PLC0415 - start-up time

    if found.verified:
        said = "; ".join(line for line in found.verified.said.splitlines() if line.strip())
        how = "restored and checked" if found.verified.ok else "COULD NOT BE RESTORED"
        console.print(f"  {how} on {shown(found.verified.at)}: {said}")
    if skipped := found.not_checked:
        console.print(f"  not checked on {shown(skipped.at)}: {skipped.said}", style="yellow")
    elif not found.verified:
        console.print("  no backup has been verified yet", style="yellow")


def restore(
    file: StackFile = DEFAULT_FILE,
    *,
    to: Annotated[
        str | None,
        typer.Option(
            "--to",
            metavar="TIME",
            help="A moment, e.g. '2026-12-18 14:03:07', 'yesterday 14:00' or '10 minutes ago'.",
        ),
    ] = None,
    point: Annotated[
        str | None, typer.Option("--to-point", metavar="NAME", help="A restore point.")
    ] = None,
    transaction: Annotated[
        int | None,
        typer.Option(
            "--before-transaction",
            metavar="ID",
            help="The data just before this transaction; `pgstead undo` lists some.",
        ),
    ] = None,
    latest: Annotated[bool, typer.Option("--latest", help="Everything that was archived.")] = False,
    label: Annotated[
        str | None,
        typer.Option(
            "--backup",
            metavar="LABEL",
            help="Begin with this backup; `pgstead backups` lists them.",
        ),
    ] = None,
    table: Annotated[
        str | None,
        typer.Option(
            "--table", metavar="NAME", help="Bring back only this table, and keep the rest."
        ),
    ] = None,
    database: Annotated[
        str | None,
        typer.Option(
            "--database",
            metavar="NAME",
            help="Bring back only this database; with --table or --look, the one to use.",
        ),
    ] = None,
    dry_run: DryRun = False,
    look: Annotated[
        bool, typer.Option("--look", help="Only open a copy for reading; nothing is restored.")
    ] = False,
    preview: Annotated[
        bool, typer.Option("--preview", help="First open a copy for reading, then ask.")
    ] = False,
    copy: Annotated[
        str | None,
        typer.Option(
            "--as",
            metavar="NAME",
            help="Leave the stack alone: restore into a new one, beside it. With --table or"
            " --database, the name that it gets.",
        ),
    ] = None,
    staging: Annotated[
        bool,
        typer.Option(
            "--staging",
            help="With --as, make a staging copy: one member, passwords of its own, and no backups."
            " The next four options imply it.",
        ),
    ] = False,
    host: Annotated[
        str | None,
        typer.Option(
            "--host",
            metavar="NAME[=ADDRESS]",
            help="The host of a staging copy: one of the stack file, or another with its address.",
        ),
    ] = None,
    masks: Annotated[
        list[str] | None,
        typer.Option(
            "--mask",
            metavar="[DATABASE=]FILE",
            help="SQL that runs before anybody can log in to the staging copy; by default in the"
            " application's database.",
        ),
    ] = None,
    mask_role: Annotated[
        str | None,
        typer.Option(
            "--mask-role", metavar="ROLE", help="Who runs it; by default the database's owner."
        ),
    ] = None,
    refresh: Annotated[
        bool,
        typer.Option("--refresh", help="Replace the data of the staging copy, if it exists."),
    ] = False,
    lost: Annotated[
        str | None,
        typer.Option(
            "--from",
            metavar="REPOSITORY",
            help="Bring back a stack whose machines and state are lost, from the folder of its"
            " backups, s3://BUCKET or sftp://HOST.",
        ),
    ] = None,
    clusters: Annotated[
        list[str] | None,
        typer.Option(
            "--cluster",
            metavar="ID",
            help="Restore the data of another cluster, as `pgstead backups --all` lists them.",
        ),
    ] = None,
    passphrase_file: PassphraseFile = None,
    overwrite: Annotated[
        bool,
        typer.Option("--overwrite", help="Delete the current data, so no extra space is needed."),
    ] = False,
    server: Server = None,
    repository: Repository = None,
    yes: Yes = False,
    form: Output = Format.TEXT,
) -> int:
    """Restore a cluster, a database or a table to an earlier point in time.

    With --table or --database, the cluster serves throughout, and nothing is overwritten.

    A restore of the cluster itself stops PostgreSQL to put the data in place, or throughout if the
    disk has no room for both. What was written after that moment is lost to the cluster, but stays
    in the archive: a later restore can go back to it. Without a target it finishes a restore that
    was interrupted.
    """
    from pgstead.operations.backups.copy_file import StagingRequest  # noqa: PLC0415 - start-up time
    from pgstead.operations.backups.restore_plan import Wanted  # noqa: PLC0415
    from pgstead.operations.backups.restore_request import RestoreRequest  # noqa: PLC0415

    def accept(planned: Restoring) -> bool:
        _show_plan(planned, keeps=bool(planned.keep))
        return confirm("Continue?", yes=yes or preview)

    if sum((preview, copy is not None, lost is not None)) > 1:
        raise SpecError("give one of --preview, --as and --from")
    moment = moment_of(to) if to is not None else None
    wanted = Wanted(moment, point, server, overwrite, label, repository=repository)
    wanted = replace(wanted, transaction=transaction)
    request = RestoreRequest(file, wanted, latest, lost, clusters or (), passphrase_file)
    given, is_partial = request.has_target, look or table is not None or database is not None
    files = [_mask_of(word) for word in masks or ()]
    staged = StagingRequest.of(host, files, mask_role, staging=staging, refresh=refresh)
    _check_staging(staged, is_whole_copy=copy is not None and not is_partial)
    if is_partial:
        whole = {
            "--preview": preview,
            "--from": lost,
            "--cluster": clusters,
            "--overwrite": overwrite,
        }
        others = {"--table": table, "--as": copy, "--dry-run": dry_run} if look else {}
        if refused := [name for name, value in (whole | others).items() if value]:
            mode = "--look" if look else "--table or --database"
            raise SpecError(f"{refused[0]} cannot be combined with {mode}")
        request.require_target()
        if look:
            _only_look(file, wanted, database)
        else:
            _bring_back(
                file, wanted, (table, database, copy), asking(yes=yes, dry_run=dry_run), form
            )
        return 0
    if dry_run:
        raise SpecError(
            "--dry-run needs --table or --database", hint="or answer no to the question"
        )
    with telling():
        chosen = request.for_machines(beside=preview or copy is not None)
        if chosen is None:
            done = request.bring_back(partial(_accept_lost, yes=yes), _talk())
        elif copy is not None:
            done = _copy(file, chosen, copy, staged, given=given, yes=yes)
        elif preview and not _look(file, chosen, given=given, yes=yes):
            done = ()
        else:
            done = request.in_place(chosen, accept, _talk())
    _show_restored(done, form, file.absolute().with_name(f"{copy}.yaml") if copy else None)
    return 1 if any(one.invalid for one in done) else 0


def _bring_back(
    file: Path,
    wanted: Wanted,
    names: tuple[str | None, str | None, str | None],
    accept: Callable[[Undone], bool],
    form: Format,
) -> None:
    from pgstead.operations.undo.run import bring_back  # noqa: PLC0415 - start-up time

    table, database, new = names
    with telling():
        done = bring_back(
            file, wanted, accept=accept, say=say, table=table, database=database, new_name=new
        )
    show_undone(done, form)


def _only_look(file: Path, wanted: Wanted, database: str | None) -> None:
    from pgstead.operations.backups.preview import previewed  # noqa: PLC0415 - start-up time

    with telling(), previewed(file, wanted, say=say, on_standby=True, database=database) as opened:
        _show_copy(*opened)
        if sys.stdin.isatty():
            say("Press Enter to remove it.")
            sys.stdin.readline()
        else:
            _await_end_of_input()
    say("The copy is removed. Nothing was changed.")


def _show_copy(planned: Restoring, uri: str) -> None:
    err().print(f"{planned.target} at {planned.goal} can be read here:")
    out().print(f"psql '{uri}'", soft_wrap=True)
    sys.stdout.flush()


def _await_end_of_input() -> None:
    say("It is removed once standard input ends.")
    sys.stdin.read()


def _show_plan(planned: Restoring, *, keeps: bool) -> None:
    from pgstead.clusters.backups.timelines import shown  # noqa: PLC0415 - start-up time

    # A repository that is not read together with all others has its timeline named in any case.
    is_left = planned.timeline != "latest" and planned.place is None
    left = ", which an earlier restore has left" if is_left else ""
    if since := planned.moment or planned.point_made:
        lost = f"what was written in the last {_span(time.time() - since)}, since {shown(since)}"
    elif planned.point is not None:
        lost = "what was written after that point"
    else:
        lost = "nothing that is archived; a leader that runs archives its last writes first"
    wal = format_size(planned.wal)
    stops = " only at the end" if keeps else " at the end, or first if space is short"
    for line in (
        f"Restore {planned.target} to {planned.goal}:",
        f"  backup    {planned.backup} of {shown(planned.backup_end)}, {format_size(planned.size)}",
        f"  timeline  {planned.timeline_number}{left}; up to {wal} of archived WAL",
        f"  takes     about {_span(planned.seconds)}; PostgreSQL stops{stops}",
        f"  lost      {lost}",
        *(f"            {one}" for one in _not_restored(planned)),
        f"  old data  {'kept beside the new data' if keeps else 'deleted'}",
    ):
        err().print(line, soft_wrap=True)


def _not_restored(planned: Restoring) -> list[str]:
    found = list(planned.notes)
    if planned.unlogged is None:
        found.append("the rows of all unlogged tables")
    elif planned.unlogged:
        found.append(f"the rows of unlogged tables: {some(planned.unlogged, 20)}")
    if planned.slots:
        found.append(
            f"replication slots and their unread changes: {some(planned.slots, 20)}; their"
            " subscribers must copy their data again"
        )
    return found


def _span(seconds: float) -> str:
    for unit, length in (("days", 86400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{max(seconds, 1):.0f} s"


def _look(file: Path, wanted: Wanted, *, given: bool, yes: bool) -> bool:
    """Show the data as it was; returns whether the user wants it restored."""
    from pgstead.operations.backups.preview import preview  # noqa: PLC0415 - start-up time
    from pgstead.operations.backups.restore_plan import TARGETS  # noqa: PLC0415

    if yes or not given:
        why = "--preview asks before it restores: leave out --yes" if yes else "say what to look at"
        raise SpecError(why, hint=TARGETS)

    def look(planned: Restoring, uri: str) -> bool:
        _show_copy(planned, uri)
        if sys.stdin.isatty():
            _show_plan(planned, keeps=not wanted.overwrite)
            return confirm(f"Take {planned.target} back to this moment?", yes=False)
        _await_end_of_input()
        return False

    return preview(file, wanted, look, say=say)


def _check_staging(staging: StagingRequest | None, *, is_whole_copy: bool) -> None:
    """Without --as, such a command would restore the original."""
    if staging and not is_whole_copy:
        raise SpecError(
            "the options of a staging copy need --as NAME, without --table, --database and --look"
        )


def _mask_of(word: str) -> tuple[str, str]:
    """The database and the file; a file's own name may have `=` in it."""
    database, mark, file = word.partition("=")
    return (database, file) if mark and not Path(word).is_file() else ("", word)


def _copy(
    file: Path, wanted: Wanted, name: str, staging: StagingRequest | None, *, given: bool, yes: bool
) -> tuple[Restored, ...]:
    from pgstead.clusters.backups.timelines import shown  # noqa: PLC0415 - start-up time
    from pgstead.operations.backups import restore_elsewhere  # noqa: PLC0415
    from pgstead.operations.backups.restore_plan import TARGETS  # noqa: PLC0415

    if not given:
        raise SpecError("say what to copy", hint=TARGETS)

    def accept(planned: Restoring, new: Path) -> bool:
        what = f"Replace all data in {new}" if new.exists() else f"Make a new stack, {new},"
        err().print(
            f"{what} with the data of {planned.target} at {planned.goal}:"
            f" {format_size(planned.size)} from the backup of {shown(planned.backup_end)}, then"
            f" WAL of timeline {planned.timeline_number}. That takes about {_span(planned.seconds)}"
            " once its machines are there."
        )
        for one in _not_restored(replace(planned, slots=())):
            err().print(f"Not copied: {one}")
        return confirm(f"{planned.target} is not changed. Continue?", yes=yes)

    done = restore_elsewhere.copy(file, wanted, name, accept, _talk(), staging=staging)
    if done:
        new = file.with_name(f"{name}.yaml")
        err().print(
            f"Connect with `pgstead psql {new}`. Subscriptions and scheduled jobs are switched off"
            f" there.\nOnce you no longer need it: `pgstead destroy {new} --delete-data`"
        )
    return done


def _accept_lost(stored: Mapping[str, Any], *, yes: bool) -> bool:
    machines = [one["address"] for one in stored["resources"] if one["kind"] == "machine"]
    since = stored["applies"][-1]["ended"] if stored["applies"] else "an unknown time"
    if not machines:
        return confirm(f"Create the machines of {stored['stack']}, and restore?", yes=yes)
    err().print(
        f"The state of {stored['stack']} as of {since} has {counted(len(machines), 'machine')}."
        " Each is recreated with its keys and passwords, and gets its data from the backups."
    )
    return confirm("Continue?", yes=yes)


def _talk() -> Talk:
    from pgstead.cli.progress import progress  # noqa: PLC0415 - start-up time
    from pgstead.operations.backups.restore_elsewhere import Talk  # noqa: PLC0415
    from pgstead.operations.common.callbacks import Asking  # noqa: PLC0415

    asking = Asking(lambda _: True, watching=lambda: progress(err()), warn=warn)
    return Talk(asking, say, stopping)


def _show_restored(done: Sequence[Restored], form: Format, copy: Path | None = None) -> None:
    from pgstead.operations.backups.restore_request import invalid_databases, warnings  # noqa: PLC0415

    for one in done:
        warn(warnings(one))
        for error in invalid_databases(one):
            say(f"error: {error.message}\nhint: {error.hint}")
    if form is Format.JSON:
        print_json({**asdict(done[0]), **({"file": str(copy)} if copy else {})} if done else {})
        return
    if not done:
        out().print("Nothing was changed.")
    for one in done:
        but = f", but without database {', '.join(one.invalid)}" if one.invalid else ""
        out().print(f"{one.target} is back at {one.goal}, after {one.seconds:.1f} s{but}")
        if one.reached:
            out().print(f"It has every commit up to {one.reached.astimezone():%F %T %Z}.")
        if one.kept:
            out().print(f"Old data kept: {one.kept}; delete it when you no longer need it")


def restore_point(
    words: Annotated[list[str] | None, typer.Argument(metavar="[FILE] NAME", hidden=True)] = None,
    *,
    server: Server = None,
) -> None:
    """Create a named restore point, for `restore --to-point`."""
    from pgstead.operations.backups.take import restore_point as run  # noqa: PLC0415 - start-up time

    file, (name,) = file_and_words(words, "NAME")
    target, _ = run(file, name or "", server)
    out().print(f"{target}: restore point {name}")
