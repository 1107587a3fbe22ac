"""Remove a stack; its data only on request."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from pgstead.engine.apply import Run, apply
from pgstead.engine.compare import make_plan
from pgstead.engine.plan import MACHINE, Action, Change, Plan
from pgstead.engine.resource import Data, Observed, Provider, Recorded, Resource, Steps
from pgstead.errors import Refused, SpecError, StateError
from pgstead.machine import OnChange
from pgstead.membership import AGENT
from pgstead.modules.parts import postgresql
from pgstead.modules.patroni_server import release
from pgstead.operations.backups.last_writes import archive_before_removal
from pgstead.operations.backups.places import all_wanted, remembered
from pgstead.operations.common import platforms
from pgstead.operations.common.callbacks import Asking
from pgstead.operations.common.results import Deletion, Destroyed
from pgstead.operations.lifecycle.up import apply_plan
from pgstead.operations.monitoring import alerts
from pgstead.operations.session import Session, observe, open_session
from pgstead.operations.sites import other_site, source
from pgstead.operations.timeline.history import AppliedJournal, run_recorded, unseen
from pgstead.platforms.guests.attributes import GIVEN_DATA


def destroy(
    file: Path,
    asking: Asking,
    *,
    delete_data: bool,
    delete_backups: bool = False,
    former: str | None = None,
    announce: Callable[[Deletion], None] | None = None,
    accept_loss: Callable[[], bool] | None = None,
) -> Destroyed:
    """Remove every resource that was made, then what they shared and the materials.

    `former` is a name that the stack had before: what was made under it goes, and nothing else.

    Unless `delete_data`, data stays in its place, and the materials that open it: the next
    `up` goes on with both. Interrupted, a rerun goes on. Raises `NotReady`, and forgets
    nothing, if a resource cannot be seen.

    `announce` gets what will be deleted, before the question; without it, old data gets a warning.
    `accept_loss` is asked after a warning that the backups may lack data that is to be deleted.
    """
    with open_session(file, command="destroy", name=former) as session:
        if former:
            session.must_exist()
        if session.platform.kind == "hosts":
            session.platform.resolve()  # refuses other ports: this may be the file of another stack
        if delete_backups:
            _check_backups(session)
        data = Data.DELETE if delete_data else Data.KEEP
        recorded = session.state.recorded()
        lost_state = session.ownership.lost_state_warnings
        asking.warn((*lost_state, *other_site.before_destroying(session)))
        asking.warn(_of_import(session))
        providers = _providers(session)
        made = _all_at_once(make_plan((), recorded, observe(recorded, providers)))
        doomed = _to_delete(session, made, data=delete_data, backups=delete_backups)
        if announce:
            announce(doomed)
        elif doomed.old_data:
            asking.warn(tuple(f"this data will be deleted, too: {one}" for one in doomed.old_data))
        if not asking.accept(made):
            return Destroyed((), (), accepted=False)
        _hold_agents(session)
        if not delete_backups:
            warn = partial(_warn_of_loss, file, asking, accept_loss if delete_data else None)
            archive_before_removal(session, made, warn, deletes=delete_data)
        removed = run_recorded(
            session,
            "destroy",
            lambda journal: _remove(session, made, asking, journal, data),
        )
        asking.warn(alerts.resolve_destroyed(session))
        asking.warn(other_site.release(session, asking, apply_plan))
        asking.warn(source.release(session, delete_data=delete_data))
        if delete_data:
            other_site.forget(session)
        if delete_backups:
            session.local_platform.delete_backups()
        keeps = session.stack.backup is not None and not delete_backups
        elsewhere = _repositories(session)
        kept = _end(session, data, keeps_backups=keeps or bool(elsewhere))
        backups = _local_backups(session) if keeps else None
        gone = tuple(place for place in doomed.old_data if place not in kept)
        places = (*kept, backups) if backups else kept
        deleted = replace(doomed, old_data=gone)
        return Destroyed(removed, places, deleted, backups=backups, repositories=elsewhere)


def _warn_of_loss(
    file: Path, asking: Asking, accept: Callable[[], bool] | None, warnings: tuple[str, ...]
) -> None:
    asking.warn(warnings)
    if accept and not accept():
        raise Refused("nothing was deleted", hint=f"`pgstead up {file}` starts whatever is stopped")


def _of_import(session: Session) -> tuple[str, ...]:
    if (record := session.journal.importing.load()) is None:
        return ()
    first = (
        "an import is not finished: `pgstead import --back` first leaves its source open, with all"
        " rows and nothing of pgstead's"
    )
    left = (*record.left_in_source(), *record.closed_in_source())
    return (first, *(f"otherwise: {one}" for one in left))


def _hold_agents(session: Session) -> None:
    """Keep sentinels and agents from replacing a leader that is being removed."""
    session.closing.enter_context(session.holds.sentinels("destroy"))
    recorded = session.state.recorded().values()
    if session.stack.platform.kind != "local" and any(
        f"service:{AGENT}" in one.values for one in recorded
    ):
        # A session of its own: the materials that the file's machines need must not be saved.
        other = replace(session)
        other.platform = session.platform
        session.closing.enter_context(other.holds.agents("destroy"))


def _repositories(session: Session) -> tuple[str, ...]:
    """The stack's folders in repositories that the user named, now or earlier."""
    named = session.stack.backup is not None and session.stack.backup.repository is not None
    found = []
    with suppress(StateError):  # the machines of a state whose key is lost can be removed, too
        if session.state.materials():
            found = [one for one in remembered(session) if one.until != 0]
            found += all_wanted(session).values() if named and not found else ()
    own = str(session.local_platform.backups) if session.stack.platform.kind == "local" else None
    return tuple(dict.fromkeys(one.address for one in found if one.address != own))


def _to_delete(session: Session, made: Plan, *, data: bool, backups: bool) -> Deletion:
    """The data and the backups that exist, of those that the user wants deleted."""
    return Deletion(
        tuple(sorted(one.name for one in made.pending if data and _has_own_data(session, one))),
        session.platform.kept() if data else (),
        _local_backups(session) if backups else None,
    )


def _has_own_data(session: Session, change: Change) -> bool:
    """Whether it is a machine with data; a volume that the stack file names is never deleted."""
    recorded = change.recorded
    if change.kind != MACHINE or not recorded or not recorded.holds_data:
        return False
    if GIVEN_DATA in recorded.place:
        return False
    return change.action is Action.DELETE or bool(session.platform.keeps_data(change.name))


def _check_backups(session: Session) -> None:
    """Raise `SpecError` for backups in a repository that the user chose: others may share it."""
    settings = session.stack.backup
    if session.stack.platform.kind != "local" or (settings and settings.repository):
        raise SpecError(
            "backups are deleted only where pgstead chose their place, on this machine",
            hint=f"the stack's own folder in the repository begins with {session.stack.name}-",
        )


def _remove(
    session: Session, made: Plan, asking: Asking, journal: AppliedJournal, data: Data
) -> tuple[str, ...]:
    with asking.watching() as progress:
        run = Run(
            _providers(session),
            journal,
            progress,
            data=data,
            still_held=session.check_held,
        )
        apply(made, run)
    if left := (*made.unknown, *made.left_out):
        raise unseen(left)
    return tuple(change.address for change in made.pending)


def _providers(session: Session) -> Mapping[str, Provider]:
    """The providers for removing a whole stack: machines go, with everything inside.

    No member has to leave its cluster first, since the cluster itself is removed.
    """
    from pgstead.clusters.machines import MachineProvider  # noqa: PLC0415 - start-up time

    platform = session.platform
    if (fake := platforms.fake(platform)) is not None:
        return fake
    machines = MachineProvider(platform, (), session.materials.digest, recorded={})
    inside = _Inside()
    kinds = ("etcd", "patroni", "postgres", "extensions", "pooler")
    return {"machine": machines, **dict.fromkeys(kinds, inside)}


class _Inside:
    """Resources inside machines: they are removed with them, so there is nothing to do."""

    def observe(self, targets: Mapping[str, Resource | Recorded]) -> Mapping[str, Observed]:
        """Nothing: it cannot exist without its machines."""
        return dict.fromkeys(targets)

    def create(self, resource: Resource, *, recorded: Recorded | None) -> Steps:
        """Never called while a stack is removed."""
        raise NotImplementedError(resource.address, recorded)

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Never called while a stack is removed."""
        raise NotImplementedError(resource.address, changed)

    def replace(self, resource: Resource, recorded: Recorded) -> Steps:
        """Never called while a stack is removed."""
        raise NotImplementedError(resource.address, recorded)

    def delete(self, recorded: Recorded, *, data: Data) -> Steps:
        """Do nothing: it is removed with its machines."""
        del recorded, data
        yield from ()


def _all_at_once(plan: Plan) -> Plan:
    """The plan without one-at-a-time changes: nothing has to keep running."""
    return Plan(tuple(replace(change, exclusive=False) for change in plan.changes))


def _end(session: Session, data: Data, *, keeps_backups: bool) -> tuple[Path, ...]:
    """Remove what all machines shared; gives the folders in which data still is."""
    kept = session.platform.dispose(data=data)
    if not kept and session.sharing is not None:  # with kept data, a colleague's `up` needs it
        session.sharing.withdraw(for_good=False)
    if not kept and not keeps_backups:  # whose passphrase is among the materials
        session.state.wipe()
    elif not kept:
        _free_versions(session)
    for name in session.state.journal():
        session.state.note(name, None)
    if session.client_folder.is_dir():
        shutil.rmtree(session.client_folder)
    return kept


def _free_versions(session: Session) -> None:
    """Without data, the next `up` or restore may take any version of PostgreSQL and Patroni."""
    with suppress(StateError):  # the machines of a state whose key is lost can be removed, too
        if session.state.materials():
            materials = session.materials
            for owner, major in materials.remembered(postgresql.materials_key("")).items():
                materials.forget(postgresql.materials_key(owner))
                materials.remember(postgresql.backups_key(owner), major)
            for key in (release.version_key, release.folder_key):
                for owner in materials.remembered(key("")):
                    materials.forget(key(owner))
            materials.save()


def _local_backups(session: Session) -> Path | None:
    """The folder of backups that pgstead chose on this computer, if there is one."""
    if session.stack.platform.kind != "local":
        return None
    folder = session.local_platform.backups
    return folder if folder.exists() else None
