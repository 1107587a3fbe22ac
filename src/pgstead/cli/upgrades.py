"""The command `upgrade`: major versions, their rollback, and newer packages."""

from __future__ import annotations

from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.cli import signals
from pgstead.cli.arguments import (
    DEFAULT_FILE,
    Drain,
    Ignore,
    Output,
    StackFile,
    WaitTransactions,
    With,
    Yes,
)
from pgstead.cli.terminal import Format, confirm, err, out, print_json, say, stopping, telling
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from pgstead.clusters.upgrades.fallback import Following
    from pgstead.engine.plan import Impact
    from pgstead.operations.upgrades.checks import Checked
    from pgstead.operations.upgrades.major import Upgraded
    from pgstead.operations.upgrades.packages import Upgraded as UpgradedPackages

UP_TO_DATE = (
    "PostgreSQL has the major version that the stack file asks for: raise `version` there for"
    " another one. `pgstead upgrade --packages` installs minor versions."
)


def upgrade(
    file: StackFile = DEFAULT_FILE,
    *,
    packages: Annotated[
        bool,
        typer.Option("--packages", help="Install newer minor versions of the servers instead."),
    ] = False,
    check: Annotated[
        bool, typer.Option("--check", help="Only check whether it works, and estimate the outage.")
    ] = False,
    back: Annotated[
        bool,
        typer.Option(
            "--back", help="Roll back: needs `upgrade.fallback`, or an interrupted upgrade."
        ),
    ] = False,
    finish: Annotated[
        bool,
        typer.Option("--finish", help="Give up the rollback, and delete the old version's data."),
    ] = False,
    reboot: Annotated[
        bool,
        typer.Option("--reboot", help="With --packages: patch and reboot each whole host in turn."),
    ] = False,
    files: With = None,
    ignored: Ignore = None,
    yes: Yes = False,
    form: Output = Format.TEXT,
    transactions: WaitTransactions = None,  # noqa: ARG001 - see its callback
    drain: Drain = None,  # noqa: ARG001 - see its callback
) -> int:
    """Upgrade PostgreSQL's major version, or the servers' packages.

    Upgrades all servers at once to the version in the stack file, with a write outage of some
    seconds. If anything fails before the new version leads, pgstead rolls back to the old one.

    With `--packages`, installs newer packages of PostgreSQL, Patroni, etcd, HAProxy, PgBouncer and
    pgBackRest: one server at a time, and only while all others are healthy. With `--reboot` too,
    upgrades all packages of each host and reboots it; the leader's host comes last.
    """
    if packages + check + back + finish > 1:
        raise SpecError(
            "--packages, --check, --back and --finish exclude each other", hint="name one of them"
        )
    if (reboot or files or ignored) and not packages:
        raise SpecError("--reboot, --with and --ignore need --packages", hint="add --packages")
    if packages:
        _upgrade_packages(file, files or (), ignored or (), reboot=reboot, yes=yes, form=form)
        return 0
    if back or finish:
        _roll_back_or_finish(file, back=back, yes=yes, form=form)
        return 0
    if check:
        return _check_upgrade(file, form)
    from pgstead.operations.upgrades import major as major_upgrade  # noqa: PLC0415 - start-up time

    def accept(checked: Checked) -> bool:
        for line in _told(checked):
            err().print(line)
        return confirm("Upgrade now?", yes=yes)

    signals.outlive_terminal()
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
        outage = "" if one.seconds is None else f"; write outage: {one.seconds:.1f} s"
        out().print(f"{one.name} runs PostgreSQL {one.new}{outage}")
        for note in one.notes:
            out().print(f"  {note}")
        if one.way_back:
            out().print(one.way_back)


def _roll_back_or_finish(file: Path, *, back: bool, yes: bool, form: Format) -> None:
    from pgstead.operations.upgrades import fallback  # noqa: PLC0415 - start-up time

    def accept(name: str, seen: Following) -> bool:
        way = seen.way
        returning = (
            f"Roll {name} back to PostgreSQL {way.old}? Then {way.follower} leads, and standbys and"
            " subscribers have to copy all data again. Unlogged tables lose their rows. Writes stop"
            " for some seconds; with strict replication, they wait until the first standby has its"
            " copy."
        )
        staying = (
            f"Delete the data of PostgreSQL {way.old} on {way.follower}?"
            " You cannot roll back afterwards."
        )
        return confirm(returning if back else staying, yes=yes)

    signals.outlive_terminal()
    with telling():
        if back:
            done = fallback.back(file, accept=accept, say=say, tell=stopping)
        else:
            done = fallback.finish(file, accept=accept, say=say)
    _show_upgraded([done] if done else None, form)
    if done and back:
        err().print(f"`pgstead up` needs `version: {done.new}` in {file} now.")
    elif done:
        err().print(f"You can remove `upgrade` from {file} now.")


def _check_upgrade(file: Path, form: Format) -> int:
    """Print what an upgrade would do; returns 1 if it is not possible."""
    from pgstead.operations.upgrades import major as major_upgrade  # noqa: PLC0415 - start-up time

    with telling():
        found = major_upgrade.check(file, say=say)
    if form is Format.JSON:
        print_json([asdict(one) for one in found])
    else:
        lines = [line for one in found for line in _told(one)]
        for line in lines or [UP_TO_DATE]:
            out().print(line)
    return 1 if any(one.problems for one in found) else 0


def _told(checked: Checked) -> Iterator[str]:
    """What an upgrade would do, in sentences."""
    title = f"{checked.name}: PostgreSQL {checked.old} to {checked.new}"
    if checked.problems:
        yield f"{title} is not possible yet:"
        yield from (f"  {one}" for one in checked.problems)
        return
    yield f"{title} is possible: expect a write outage of about {checked.seconds:.0f} s"
    yield from (f"  {one}" for one in checked.notes)


def _upgrade_packages(
    file: Path,
    files: Sequence[Path],
    ignored: Sequence[str],
    *,
    reboot: bool,
    yes: bool,
    form: Format,
) -> None:
    from pgstead.cli.plan_view import show_impacts  # noqa: PLC0415 - start-up time
    from pgstead.operations.repairs.shared_hosts import OtherStacks  # noqa: PLC0415
    from pgstead.operations.upgrades.hosts import patch_hosts  # noqa: PLC0415
    from pgstead.operations.upgrades.packages import upgrade_packages  # noqa: PLC0415

    impacts: list[Impact] = []
    others = OtherStacks(files, ignored)

    def accept(older: tuple[str, ...]) -> bool:
        for sentence in older:
            err().print(sentence)
        if reboot:
            return confirm("Patch and reboot these, one host at a time?", yes=yes)
        show_impacts(impacts, err())
        return confirm("Upgrade these, one server at a time?", yes=yes)

    with telling():
        run = patch_hosts if reboot else partial(upgrade_packages, announce=impacts.extend)
        done = run(file, accept=accept, say=say, tell=stopping, others=others)
    if form is Format.JSON:
        print_json(asdict(done) if done else {})
        return
    _show_packages(done, reboot=reboot)


def _show_packages(done: UpgradedPackages | None, *, reboot: bool) -> None:
    if done is None:
        out().print("Nothing was changed.")
        return
    if done.rebooted:
        out().print(f"Patched and rebooted {', '.join(done.rebooted)} in {done.seconds:.0f} s.")
    elif reboot:
        out().print("No host has newer packages, and each was rebooted after its last ones.")
    elif done.machines:
        out().print(f"Upgraded {', '.join(done.machines)} in {done.seconds:.0f} s.")
    elif not done.left:
        out().print("All servers run the newest available versions.")
    for sentence in done.left:
        out().print(sentence)
