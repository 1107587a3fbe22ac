"""Commands for machines: stop, start, maintenance, rebuild, upgrade, doctor."""

from __future__ import annotations

from dataclasses import asdict
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.cli.arguments import (
    DEFAULT_FILE,
    Output,
    StackFile,
    Yes,
    as_called,
    at_most,
    split_file,
)
from pgstead.cli.terminal import Format, confirm, err, out, print_json, say, stopping
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from rich.console import Console

    from pgstead.clusters.upgrades.fallback import Following
    from pgstead.operations.upgrades.major import Checked, Upgraded
    from pgstead.platforms.finding import Finding

Words = Annotated[list[str] | None, typer.Argument(metavar="[FILE] [MACHINE]", hidden=True)]


class Purpose(StrEnum):
    """What `doctor` can check this computer for."""

    LOCAL = "local"
    LIBVIRT = "libvirt"
    OPENSTACK = "openstack"
    IMAGE = "image"


def add(app: typer.Typer) -> None:
    """Add these commands."""
    app.command()(stop)
    app.command()(start)
    app.command()(maintenance)
    app.command()(rebuild)
    app.command()(reindex)
    app.command()(upgrade)
    app.command()(doctor)


def stop(words: Words = None, *, yes: Yes = False) -> None:
    """Stop one machine, or the whole stack; data is kept."""
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.power import stop as run  # noqa: PLC0415

    def accept(names: tuple[str, ...]) -> bool:
        return confirm(f"Stop {', '.join(names)}?", yes=yes)

    file, rest = split_file(words)
    (machine,) = at_most(rest, "[MACHINE]")
    with telling():
        stopped = run(file, machine, accept=accept, tell=stopping)
    out().print(f"Stopped {', '.join(stopped)}." if stopped else "Nothing was stopped.")


def start(words: Words = None) -> None:
    """Start one machine, or the whole stack."""
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.power import start as run  # noqa: PLC0415

    file, rest = split_file(words)
    (machine,) = at_most(rest, "[MACHINE]")
    with telling():
        started = run(file, machine, tell=stopping)
    out().print(f"Started {', '.join(started)}.")


def maintenance(
    words: Annotated[list[str] | None, typer.Argument(metavar="[FILE] HOST", hidden=True)] = None,
    *,
    finish: Annotated[
        bool, typer.Option("--end", help="Take the host back: start its machines.")
    ] = False,
    reboot: Annotated[
        bool, typer.Option("--reboot", help="Reboot the host and take it back, in one go.")
    ] = False,
    yes: Yes = False,
) -> None:
    """Take a host out of service, so that you can reboot it or work on it.

    If the leader is there, another member takes over first. The host's machines then stay stopped,
    also when it reboots, until you run the command again with --end.
    """
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.maintenance import Resting, begin, end  # noqa: PLC0415

    def accept(planned: Resting) -> bool:
        what = f"Stop {', '.join(planned.machines)}" + (f" and reboot {host}?" if reboot else "?")
        if planned.leads:
            leads = ", ".join(planned.leads)
            what += f" {leads} leads: another member takes over, which interrupts writes briefly."
        return confirm(what, yes=yes)

    file, rest = split_file(words)
    host = str(at_most(rest, "HOST")[0])
    if finish and reboot:
        raise SpecError("--end and --reboot exclude each other", hint="--reboot includes --end")
    with telling():
        if finish:
            machines = end(file, host, say=say, tell=stopping)
            out().print(f"{host} is back: {', '.join(machines)} run again.")
            return
        done = begin(file, host, reboot=reboot, accept=accept, say=say, tell=stopping)
    if done is None:
        out().print("Nothing was changed.")
    elif reboot:
        out().print(f"{host} was rebooted: {', '.join(done.machines)} run again.")
    else:
        out().print(f"{host} can be rebooted or worked on now. When it is done, take it back:")
        out().print(f"  {as_called('maintenance', file, host, '--end')}", markup=False)


def reindex(file: StackFile = DEFAULT_FILE, *, yes: Yes = False) -> None:
    """Rebuild indexes that a system upgrade has put into the wrong order.

    `status` names them. They can be used meanwhile.
    """
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.reindex import reindex as run  # noqa: PLC0415

    def accept(count: int) -> bool:
        return confirm(f"Rebuild {count} indexes, one by one?", yes=yes)

    with telling():
        done = run(file, accept=accept, say=say)
    if done is None:
        out().print("Nothing was changed.")
    else:
        out().print(f"Indexes rebuilt: {done}" if done else "All indexes are in order.")


def rebuild(
    words: Annotated[list[str] | None, typer.Argument(metavar="[FILE] MEMBER", hidden=True)] = None,
    *,
    yes: Yes = False,
    form: Output = Format.TEXT,
) -> None:
    """Replace a standby's data with a new copy from the leader.

    For a standby whose data is damaged, or that lags too far behind. If the old data may hold
    transactions that the leader does not have, it is kept next to the new data.
    """
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.rebuild import Rebuilding  # noqa: PLC0415
    from pgstead.operations.rebuild import rebuild as run  # noqa: PLC0415

    def accept(planned: Rebuilding) -> bool:
        fate = "deleted: the leader has all of it"
        if planned.keeps:
            fate = f"kept: {planned.keeps}"
        question = (
            f"Replace the data of {planned.member} with a new copy from {planned.leader}?"
            f" The old data will be {fate}."
        )
        return confirm(question, yes=yes)

    file, rest = split_file(words)
    (member,) = at_most(rest, "MEMBER")
    with telling():
        done = run(
            file,
            member or "",
            accept=accept,
            say=say,
            tell=stopping,
        )
    if form is Format.JSON:
        print_json(asdict(done) if done else {})
    elif done is None:
        out().print("Nothing was changed.")
    else:
        out().print(
            f"{done.member} replicates from {done.leader} again, after {done.seconds:.1f} s"
        )
        if done.kept:
            out().print(f"Old data kept in {done.kept}; delete it when you no longer need it")


def upgrade(
    file: StackFile = DEFAULT_FILE,
    *,
    packages: Annotated[
        bool,
        typer.Option("--packages", help="Newer minor versions of the servers' packages instead."),
    ] = False,
    check: Annotated[
        bool, typer.Option("--check", help="Only tell whether it would work, and what it takes.")
    ] = False,
    back: Annotated[
        bool,
        typer.Option(
            "--back", help="Return to the old version: of `upgrade.fallback`, or if interrupted."
        ),
    ] = False,
    finish: Annotated[
        bool, typer.Option("--finish", help="End the way back, and delete the old version's data.")
    ] = False,
    yes: Yes = False,
    form: Output = Format.TEXT,
) -> int:
    """Upgrade PostgreSQL to the major version in the stack file, all servers at once.

    Writes stop for some seconds. If anything fails until the new version leads, the old one serves
    again. With `--packages`, bring in security patches of PostgreSQL, Patroni, etcd and HAProxy:
    one server at a time, and only while all others are healthy.
    """
    if packages + check + back + finish > 1:
        raise SpecError(
            "--packages, --check, --back and --finish exclude each other", hint="name one of them"
        )
    if packages:
        _upgrade_packages(file, yes=yes, form=form)
        return 0
    if back or finish:
        _end_way_back(file, back=back, yes=yes, form=form)
        return 0
    if check:
        return _check_upgrade(file, form)
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.upgrades import major as major_upgrade  # noqa: PLC0415

    def accept(checked: Checked) -> bool:
        for line in _told(checked):
            err().print(line, markup=False)
        return confirm("Upgrade now?", yes=yes)

    with telling():
        done = major_upgrade.upgrade(file, accept=accept, say=say, tell=stopping)
    _show_upgraded(done, form)
    return 0


def _show_upgraded(done: Sequence[Upgraded] | None, form: Format) -> None:
    if form is Format.JSON:
        print_json([asdict(one) for one in done or ()])
        return
    if not done:
        out().print("Nothing was changed." if done is None else UP_TO_DATE)
    for one in done or ():
        stood = "" if one.seconds is None else f"; writes stopped for {one.seconds:.1f} s"
        out().print(f"{one.name} runs PostgreSQL {one.new}{stood}", markup=False)
        if one.way_back:
            out().print(one.way_back, markup=False)


def _end_way_back(file: Path, *, back: bool, yes: bool, form: Format) -> None:
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.upgrades import fallback  # noqa: PLC0415

    def accept(name: str, seen: Following) -> bool:
        way = seen.way
        returning = (
            f"Take {name} back to PostgreSQL {way.old}? Writes stop for some seconds; then"
            f" {way.follower} leads, and standbys and subscribers have to copy all data anew."
        )
        staying = f"Delete the data of PostgreSQL {way.old} on {way.follower}, the way back?"
        return confirm(returning if back else staying, yes=yes)

    with telling():
        if back:
            done = fallback.back(file, accept=accept, say=say, tell=stopping)
        else:
            done = fallback.finish(file, accept=accept, say=say)
    _show_upgraded([done] if done else None, form)
    if done and back:
        err().print(f"`pgstead up` needs `version: {done.new}` in {file} now.", markup=False)
    elif done:
        err().print(f"You can remove `upgrade` from {file} now.", markup=False)


def _check_upgrade(file: Path, form: Format) -> int:
    """Tell what an upgrade would take; 1 if one is not possible."""
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.upgrades import major as major_upgrade  # noqa: PLC0415

    with telling():
        found = major_upgrade.check(file, say=say)
    if form is Format.JSON:
        print_json([asdict(one) for one in found])
    else:
        lines = [line for one in found for line in _told(one)]
        for line in lines or [UP_TO_DATE]:
            out().print(line, markup=False)
    return 1 if any(one.problems for one in found) else 0


UP_TO_DATE = (
    "PostgreSQL has the major version that the stack file asks for: raise `version` there for"
    " another one. `pgstead upgrade --packages` brings in minor versions."
)


def _told(checked: Checked) -> Iterator[str]:
    """What an upgrade would do, in sentences."""
    title = f"{checked.name}: PostgreSQL {checked.old} to {checked.new}"
    if checked.problems:
        yield f"{title} is not possible yet:"
        yield from (f"  {one}" for one in checked.problems)
        return
    yield f"{title} is possible: writes will stop for about {checked.seconds:.0f} s"
    yield from (f"  {one}" for one in checked.notes)


def _upgrade_packages(file: Path, *, yes: bool, form: Format) -> None:
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.upgrades.packages import upgrade_packages  # noqa: PLC0415

    def accept(older: tuple[str, ...]) -> bool:
        for sentence in older:
            err().print(sentence, markup=False)
        question = "Upgrade these, one server at a time? The leader's role moves once."
        return confirm(question, yes=yes)

    with telling():
        done = upgrade_packages(file, accept=accept, say=say, tell=stopping)
    if form is Format.JSON:
        print_json(asdict(done) if done else {})
        return
    if done is None:
        out().print("Nothing was changed.")
        return
    if done.machines:
        out().print(f"Upgraded {', '.join(done.machines)} in {done.seconds:.0f} s.")
    elif not done.left:
        out().print("All servers run the newest versions that can be had.")
    for sentence in done.left:
        out().print(sentence, markup=False)


def doctor(
    file: Annotated[
        Path | None,
        typer.Argument(metavar="[FILE]", help="A stack file: check what it needs."),
    ] = None,
    *,
    purpose: Annotated[
        Purpose | None,
        typer.Option("--for", help="What to check for without a FILE; the default is local."),
    ] = None,
    fix: Annotated[bool, typer.Option("--fix", help="Install what is missing.")] = False,
    form: Output = Format.TEXT,
) -> int:
    """Check whether this computer has everything pgstead needs.

    Prints how to install what is missing, and exits with 1 if anything is. With a FILE, also
    checks the hosts or the cloud it names. `--for image` checks for `pgstead image build`.
    """
    from pgstead.operations.doctor import doctor as run  # noqa: PLC0415 - start-up time

    wanted = purpose.value if purpose else None
    findings = run(wanted, file, fix=fix, say=lambda line: out().print(line))
    if form is Format.JSON:
        print_json([asdict(one) for one in findings])
    else:
        _show(findings, out())
    return 0 if all(finding.ok for finding in findings) else 1


def _show(findings: Sequence[Finding], console: Console) -> None:
    """Print all findings, then what to do about those that are missing."""
    from rich.table import Table  # noqa: PLC0415 - start-up time
    from rich.text import Text  # noqa: PLC0415

    table = Table(box=None)
    for column in ("", "what", "found", "version", "where"):
        table.add_column(column)
    for one in findings:
        mark = Text("✓", style="green") if one.ok else Text("✗", style="red")
        table.add_row(mark, Text(one.name), Text(one.found), one.version, Text(one.path))
    console.print(table)
    lacking = [one for one in findings if not one.ok]
    for one in lacking:
        todo = one.hint or f"apt-get install {one.package}"
        console.print(Text.assemble((f"{one.name}: ", "bold"), todo))
    if any(one.package for one in lacking):
        console.print("`pgstead doctor --fix` installs the missing packages.")
