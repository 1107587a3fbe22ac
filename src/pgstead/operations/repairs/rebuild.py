"""Replace a standby's data with a new copy from the leader."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from pgstead.agent.rebuild.conditions import Rebuild
from pgstead.clusters.groups import PatroniScope, group
from pgstead.clusters.patroni import rebuild_steps
from pgstead.errors import Refused, SpecError
from pgstead.operations.common.interruption import Tell, nobody
from pgstead.operations.repairs.disks import missing_disks, refuse_missing
from pgstead.operations.session import Session, open_session
from pgstead.operations.timeline.history import run_steps


@dataclass(frozen=True, slots=True)
class Rebuilding:
    """What is about to be done. `keeps` says why the old data is kept; empty if it is deleted."""

    member: str
    leader: str
    keeps: str


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """What was done. `kept` is the folder with the old data; None if the leader has all of it."""

    member: str
    leader: str
    seconds: float
    kept: str | None


def rebuild(
    file: Path,
    machine: str,
    *,
    accept: Callable[[Rebuilding], bool],
    say: Callable[[str], None],
    tell: Tell = nobody,
) -> Rebuilt | None:
    """Copy the leader's data to that machine; None if the user declined.

    `say` gets each step's title. Raises `SpecError` if it is not a standby, and `Refused` if data
    could be lost for good. On Ctrl-C, `tell` is called at once and `Interrupted` raised, but
    Patroni finishes what it has begun.
    """
    with open_session(file, command="rebuild") as session:
        session.must_exist()
        session.must_not_rest(machine)
        session.journal.must_not_restore(machine)
        scope = _scope(session, machine)
        refuse_missing(missing_disks(session, [machine]))
        found = rebuild_steps.examine(session.platform, scope, machine, named=True)
        verdict, member = found.verdict, found.member.name
        if verdict.do is Rebuild.REFUSE:
            raise Refused(
                f"the data of {member} cannot be replaced: {verdict.reason}",
                hint=f"nothing was changed; `pgstead status {file}` shows who leads",
            )
        keeps = verdict.reason if verdict.do is Rebuild.KEEP else ""
        if not accept(Rebuilding(member, found.leader, keeps)):
            return None
        began, kept = time.monotonic(), list[str]()
        run_steps(
            session,
            "rebuild",
            scope.address,
            rebuild_steps.steps(session.platform, scope, found, kept.append),
            say=say,
            message=f"interrupted: {member} may still be copied from {found.leader}",
            hint=f"run `pgstead rebuild {file} {machine}` again to continue",
            tell=tell,
            what=f"{member} from {found.leader}",
            holds=(machine,),
        )
        return Rebuilt(member, found.leader, time.monotonic() - began, next(iter(kept), None))


def _scope(session: Session, machine: str) -> PatroniScope:
    """The Patroni cluster of that machine. Raises `SpecError` if it is in none."""
    name = session.machine(machine).name
    scopes = group(session.machines, platform=session.platform).patroni.values()
    for scope in scopes:
        if name in scope.members:
            return scope
    members = ", ".join(member for scope in scopes for member in scope.members)
    raise SpecError(
        f"{name} is not a member of a Patroni cluster, so there is no leader to copy from",
        hint=f"members are: {members or 'none in this stack'}",
    )
