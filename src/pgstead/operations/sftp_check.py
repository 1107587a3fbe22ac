"""Refuses an SFTP repository, before anything changes, where pgBackRest is too old for it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from pgstead.clusters.backups.full_wal import has_backups
from pgstead.engine.plan import MACHINE, Action, Plan
from pgstead.errors import MissingSoftware, PgsteadError
from pgstead.machine import binary
from pgstead.modules.parts.pgbackrest import NEWER, WITH_SFTP, too_old
from pgstead.modules.parts.software import numbers
from pgstead.operations.session import Session


def check_sftp(session: Session, plan: Plan) -> None:
    """Raise `MissingSoftware` if a machine that changes could not reach the SFTP repository.

    One that has no pgBackRest yet checks that itself, when it is set up.
    """
    for where, version in _versions(session, plan):
        if () < numbers(version) < numbers(WITH_SFTP):
            raise MissingSoftware(f"{where}: {too_old(version)}; nothing was changed", hint=NEWER)


def _versions(session: Session, plan: Plan) -> Iterator[tuple[str, str]]:
    actions = {change.address: change.action for change in plan.pending}
    for machine in filter(has_backups, session.machines):
        action = actions.get(f"{MACHINE}.{machine.name}")
        if action is not None and session.platform.kind == "local":
            found = session.local_platform.binaries.require("pgbackrest")
            yield str(found.path), found.version
        elif action is Action.UPDATE and session.platform.kind != "memory":
            with suppress(PgsteadError):
                said = session.platform.reach(machine.name).run((binary("pgbackrest"), "version"))
                yield machine.name, said.stdout.strip().rpartition(" ")[2]
