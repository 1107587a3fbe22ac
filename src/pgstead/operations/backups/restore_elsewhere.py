"""Restore into new machines: a copy beside the original, or everything after a total loss.

An ordinary `up` creates the machines with an empty PostgreSQL, and an ordinary restore then reads
another cluster's backups. Each pending restore is recorded in the state until its data is in place.
That keeps its servers closed to applications, and lets the next run finish one that was killed.
The refresh of a staging copy is an ordinary restore too, beside data that goes on serving.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from shutil import copyfileobj
from typing import Any

from pgstead import spec
from pgstead.clients.postgres import Login, connect
from pgstead.clusters.backups.catalog import targets
from pgstead.clusters.backups.etcd_snapshots import clusters, in_each_repository
from pgstead.clusters.backups.repositories import repositories_of
from pgstead.clusters.logins import other_site_logins
from pgstead.clusters.servers import Servers
from pgstead.engine.secrets.keys import passing_key
from pgstead.engine.state.export import put_content, read_passphrase
from pgstead.engine.state.store import draft, open_state, url_of
from pgstead.errors import ClientError, NotReady, PgsteadError, Refused, SpecError, StateError
from pgstead.modules.parts.postgresql import backups_key, materials_key
from pgstead.operations.backups import inventory, places
from pgstead.operations.backups.copy_file import StagingRequest, ask_hosts, check_version, copy_text
from pgstead.operations.backups.inventory import Found
from pgstead.operations.backups.masks import mask_warnings
from pgstead.operations.backups.restore import (
    Restored,
    carry_out,
    check_etcd,
    record_plan,
    unfinished,
)
from pgstead.operations.backups.restore_plan import (
    Restoring,
    Wanted,
    flush,
    machine_to_restore,
    make_plan,
    restored_target,
)
from pgstead.operations.backups.take import only_target
from pgstead.operations.common.callbacks import Asking
from pgstead.operations.common.interruption import Tell, nobody
from pgstead.operations.lifecycle.up import up
from pgstead.operations.planning.plan import major_of
from pgstead.operations.repairs.disks import missing_disks, refuse_missing
from pgstead.operations.session import RESTORE, Session, open_session
from pgstead.operations.sites.discovery import follow_of
from pgstead.operations.state.stored_state import latest, store, system_of
from pgstead.operations.upgrades.members import targets as by_owner
from pgstead.parallel import together
from pgstead.platforms.base import stamp
from pgstead.platforms.local.files import explained, write_file
from pgstead.spec.follow import AT
from pgstead.spec.loader import written_tree
from pgstead.spec.settings import StackSettings
from pgstead.spec.staging import Staging


@dataclass(frozen=True)
class Talk:
    """The callbacks that ask the user and show progress; `asking` is for the new machines."""

    asking: Asking
    say: Callable[[str], None]
    tell: Tell = nobody


# -- a copy beside the original --------------------------------------------------------------


def copy(
    file: Path,
    wanted: Wanted,
    name: str,
    accept: Callable[[Restoring, Path], bool],
    talk: Talk,
    *,
    staging: StagingRequest | None = None,
) -> tuple[Restored, ...]:
    """Make a new stack of that name with the data of this one; empty if the user declined.

    Its stack file appears beside the other. Raises `SpecError` if there is one by that name, unless
    that is a staging copy which is to be refreshed, or has no data yet.
    """
    new = file.absolute().parent / f"{name}.yaml"
    if staging is not None and new.exists():
        staging.check_agrees(spec.load(file), spec.load(new), new)
    if is_filling(new) and not (staging and _can_start_over(new)):
        change_target(new, replace(wanted, target=None, repository=None))
        return finish(new, talk)
    has_data = _has_data(new, staging)
    with open_session(file) as session:
        session.must_exist()
        if not new.exists():
            _check_name(session, name)
        plans = tuple(_plans_of_copy(session, wanted))
        text = _checked_text(session, new, plans, staging, talk)
        if not accept(plans[0], new):
            return ()
        for planned in plans:
            flush(session, only_target(session, planned.target), planned)
        if session.stack.cluster:  # it is called as its stack is
            plans = tuple(replace(planned, target=name) for planned in plans)
    if has_data:
        return (_refresh(new, plans[0], talk),)
    if text is not None:
        write_file(new, text)
    with open_session(new, command=RESTORE) as session:
        if session.state.recorded() and not session.journal.closed:
            # It is a colleague's, whose state has come from its machines.
            raise SpecError(f"there is a stack called {name} already: see {new}")
        session.journal.filling.write(plans)
    return finish(new, talk)


def _can_start_over(file: Path) -> bool:
    """Whether it is closed, and no restore has begun: the last one has failed, as on a mask."""
    with open_session(file) as session:
        return bool(session.journal.closed) and not session.journal.restoring.exists()


def _has_data(file: Path, staging: StagingRequest | None) -> bool:
    """Whether it is a staging copy to refresh. Raises `SpecError` if the file is in the way."""
    if not file.exists():
        return False
    has_data = staging is not None and is_up(file)
    if staging is None or (has_data and not staging.refresh):
        again = ", or add --refresh to replace its data" if "staging" in written_tree(file) else ""
        raise SpecError(f"{file} exists already", hint=f"give the copy another name{again}")
    return has_data


def _checked_text(
    original: Session,
    file: Path,
    plans: Sequence[Restoring],
    staging: StagingRequest | None,
    talk: Talk,
) -> str | None:
    """Raise what would prevent the copy. Returns the text of its file, unless that exists."""
    if not file.exists():
        if staging is not None:
            _warn_of_masks(original, staging.settings(original.stack), plans[0], talk)
        return copy_text(original, file, plans, staging, talk.say)
    with open_session(file) as session:
        if session.stack.staging is None:
            raise SpecError(f"{file} exists already", hint="give the copy another name")
        _warn_of_masks(original, session.stack.staging, plans[0], talk)
        if not session.state.recorded():
            _check_empty(session, ())
        check_version(original, session)
        ask_hosts(original, session, plans)
    return None


def _warn_of_masks(original: Session, staging: Staging, planned: Restoring, talk: Talk) -> None:
    target = only_target(original, planned.target)
    talk.asking.warn(tuple(mask_warnings(staging, target, is_latest=planned.wanted.is_latest)))


def _refresh(file: Path, planned: Restoring, talk: Talk) -> Restored:
    """Its former data serves until the new data is masked, if there is room for both."""
    began = time.monotonic()
    with open_session(file, command=RESTORE) as session:
        refuse_missing(missing_disks(session))
        run = partial(carry_out, session, say=talk.say, tell=talk.tell, began=began)
        if (begun := unfinished(session)) and begun.recovered:
            talk.say(f"finishing the interrupted refresh to {begun.goal} first")
            run(begun)
        target = restored_target(session, None)
        if begun is None:  # or else the restore starts what a loss of power has stopped
            check_etcd(session, target)
        machine = begun.machine if begun else machine_to_restore(target)
        return run(replace(planned, machine=machine))


def _check_name(session: Session, name: str) -> None:
    """Raise `SpecError` unless it is free: a state beside this one belongs to another stack."""
    try:
        StackSettings.model_validate({"name": name})
    except ValueError:
        raise SpecError(
            f"{name!r} cannot be the name of a stack", hint="use lower-case letters, digits and -"
        ) from None
    url = url_of(session.stack.state.url, session.file, name)
    with closing(open_state(url, name, create=False)) as state:
        taken = name == session.stack.name or state.recorded() or state.materials()
    if taken:
        raise SpecError(f"there is a stack called {name} already", hint="choose another name")


def _plans_of_copy(session: Session, wanted: Wanted) -> Iterator[Restoring]:
    if wanted.point is not None or wanted.transaction is not None:
        only_target(session, wanted.target)
    for target in targets(session, wanted.target):
        planned = make_plan(session, replace(wanted, target=target.name, overwrite=True))
        origin = (str(session.file.absolute()), target.name)
        yield replace(planned, system=planned.system or system_of(session, target), origin=origin)


# -- another cluster's data, and everything after a total loss -------------------------------


def of_cluster(
    file: Path, wanted: Wanted, cluster: str, place: str | None, passphrase_file: Path | None
) -> Wanted:
    """`wanted` for a running stack that is to restore the backups of the cluster with that id."""
    with open_session(file, command=RESTORE) as session:
        found, _ = _search(session, place, wanted, passphrase_file)
        chosen = inventory.named_cluster(found, cluster)
        target = _target_of(session, chosen, wanted.target)
        _check_version(session, target, chosen)
        wanted = replace(wanted, repository=_repository_of(session, chosen.place))
        if chosen.cluster.state == "in use":
            return replace(wanted, target=target.name)
        places.note_systems(session, [chosen.cluster.system])
        number = places.number_of(session, chosen.place)
        return replace(wanted, target=target.name, system=chosen.cluster.system, place=number)


def _search(
    session: Session, place: str | None, wanted: Wanted, passphrase_file: Path | None
) -> tuple[tuple[Found, ...], tuple[str, ...]]:
    if wanted.repository:
        repositories_of(session, wanted.repository)
    passphrase = read_passphrase(passphrase_file)
    return inventory.search(session, place, passphrase, repository=wanted.repository)


def _search_both(
    session: Session, passphrase_file: Path | None
) -> tuple[tuple[Found, ...], tuple[str, ...]]:
    """Of two repositories, the one that the user has not named may have the newer state."""
    with suppress(NotReady):
        if repositories_of(session)[1:]:
            return inventory.search(session, None, read_passphrase(passphrase_file), former=False)
    return (), ()


def _repository_of(session: Session, place: places.Place) -> str | None:
    """Which of the stack's two repositories a place is in, if any."""
    own = places.all_wanted(session)
    return next((name for name in own if own[name].is_same(place) and len(own) > 1), None)


def is_up(file: Path) -> bool:
    """Whether the stack has machines, other than those that still wait for their data."""
    with open_session(file) as session:
        journal = session.journal
        waits = journal.filling.load() is not None and journal.restoring.load() is None
        return bool(session.state.recorded()) and not waits


def bring_back(
    file: Path,
    place: str | None,
    wanted: Wanted,
    accept: Callable[[Mapping[str, Any]], bool],
    talk: Talk,
    *,
    given: bool,
    passphrase_file: Path | None = None,
    chosen: Sequence[str] = (),
) -> tuple[Restored, ...]:
    """Recreate a lost or destroyed stack from the backups in `place` or in its own repositories.

    `chosen` are ids of clusters, needed where several could be meant. `accept` gets the stored
    state; its lists are empty if the state is still here. If an interrupted run has created the
    machines, only their data is restored: to `wanted` if that was `given`, else to the earlier
    target. Raises `Refused` if it is not clear what to restore, or if the stack still has machines
    or data.
    """
    wanted.check_moment()
    if is_filling(file) and not chosen:
        if given:
            change_target(file, wanted)
        return finish(file, talk)
    with open_session(file) as session:
        _check_has_backups(session)
        _check_not_following(session)
        found, unread = _search(session, place, wanted, passphrase_file)
        in_both, unseen = _search_both(session, passphrase_file) if place else (found, unread)
        talk.asking.warn(tuple(dict.fromkeys((*unread, *unseen))))
        if unseen and repositories_of(session)[1:]:
            talk.asking.warn(("writes that only such a repository has are not restored",))
        _check_empty(session, found)
        picked = _choose_clusters(session, found, wanted, chosen, place or "its repository")
        stack, is_lost = session.stack, not session.state.materials()
    content: Mapping[str, Any] = {"stack": stack.name, "resources": [], "applies": []}
    if is_lost:
        content = _newest_state((*found, *in_both), next(iter(picked.values())))
        _check_machines_gone(stack, file, content["stack_id"])
    for name, candidate in picked.items():
        _announce(name, candidate, _goal_of(name, wanted), talk)
    if not accept(content):
        return ()
    if is_lost:
        with open_session(file, command="state import") as session:
            put_content(session.state, {**content, "resources": []})
    with open_session(file, command=RESTORE) as session:
        _prefer_versions(session, picked)
        lost = tuple(
            _pending_restore(
                session, name, candidate, wanted, named=bool(chosen), preferred=place is not None
            )
            for name, candidate in picked.items()
        )
        session.materials.save()
        session.journal.filling.write(lost)
    return finish(file, talk)


def _announce(name: str, found: Found, wanted: Wanted, talk: Talk) -> None:
    cluster = found.cluster
    talk.say(f"{name} gets the data of cluster {cluster.id} at {wanted.goal}: {cluster.in_words}")
    if wanted.moment is not None and wanted.moment < (cluster.first or 0):
        talk.asking.warn(("that is before its first backup, unless another repository has one",))


def _prefer_versions(session: Session, picked: Mapping[str, Found]) -> None:
    """New machines get the version of the backups, not that of the data that the state last saw."""
    if session.state.recorded():
        return
    for owner, target in by_owner(session).items():
        if target.name in picked and (major := picked[target.name].cluster.version):
            session.materials.forget(materials_key(owner))
            session.materials.remember(backups_key(owner), major)
    session.invalidate("addresses")


def _check_has_backups(session: Session) -> None:
    if session.stack.backup is None:
        hint = f"a restore needs `backup` in {session.file}"
        raise SpecError(f"the stack {session.stack.name} has no backups", hint=hint)


def _check_not_following(session: Session) -> None:
    """The new machines would copy the other site, and stay read-only with any data."""
    if follow_of(session.stack):
        raise session.stack.source.error(
            AT,
            "a cluster that is restored from backups takes writes, and cannot follow",
            hint="remove `follow` to restore it; or run `pgstead up` for a new copy of the other"
            " site",
        )


def _check_empty(session: Session, found: Sequence[Found]) -> None:
    """Raise `Refused` if the stack has data, running or kept."""
    name, file = session.stack.name, session.file
    if session.journal.filling.exists():
        return
    if session.state.recorded():
        there = f"; there are backups of:{inventory.listed(found)}" if found else ""
        raise Refused(
            f"the stack {name} is up, so it is not lost{there}",
            hint="to replace its data by a cluster's, add --cluster ID and --latest;"
            " to go back in time, leave out --from",
        )
    if session.state.materials() and session.platform.kept():
        raise Refused(
            f"the data of {name} was kept when it was destroyed",
            hint=f"`pgstead up {file}` starts it again; then you can restore",
        )


def _choose_clusters(
    session: Session, found: Sequence[Found], wanted: Wanted, chosen: Sequence[str], where: str
) -> dict[str, Found]:
    """The cluster whose data each target gets. None that has backups comes back empty."""
    if wanted.transaction is not None:  # each server counts its own ids
        only_target(session, wanted.target)
    asked = {target.name for target in targets(session, wanted.target)}
    named = (inventory.named_cluster(found, cluster_id) for cluster_id in chosen)
    picked = {_target_of(session, candidate, None).name: candidate for candidate in named}
    for target in targets(session):
        folder, moment = places.folder_name(session, target), _goal_of(target.name, wanted).moment
        is_due = target.name in asked or inventory.with_data(found, folder)
        if is_due and target.name not in picked:
            picked[target.name] = inventory.only_cluster(found, folder, where, moment)
    return picked


def _goal_of(name: str, wanted: Wanted) -> Wanted:
    """If one target is named, the others get their latest data."""
    is_meant = wanted.target in (None, name)
    latest = replace(wanted, moment=None, point=None, transaction=None, backup=None)
    return wanted if is_meant else latest


def _target_of(session: Session, found: Found, only: str | None) -> Servers:
    for target in targets(session, only):
        if places.folder_name(session, target) == found.cluster.target:
            return target
    raise SpecError(
        f"the cluster {found.cluster.id} was called {found.cluster.target}",
        hint=f"give a cluster or server that name in {session.file}",
    )


def _check_version(session: Session, target: Servers, found: Found) -> None:
    runs, needs = major_of(session, session.machine(target.machines[0])), found.cluster.version
    if runs and needs and runs != needs:
        hint = (
            f"write `version: {needs}` in {session.file}, and run"
            f" `pgstead restore --cluster {found.cluster.id}` with the moment that you want"
        )
        if session.state.recorded():
            hint = (
                "to replace the stack by it, run `pgstead destroy --delete-data`, which keeps the"
                f" backups of both; then {hint}"
            )
        raise Refused(
            f"the cluster {found.cluster.id} is of PostgreSQL {needs}, but {target.name} is set up"
            f" for {runs}",
            hint=hint,
        )


def _newest_state(found: Sequence[Found], chosen: Found) -> Mapping[str, Any]:
    """The last stored state of a cluster's stack, which may be in a later repository."""
    if chosen.state is None:
        message = f"no state that is stored in {chosen.cluster.place} opens with this passphrase"
        raise StateError(message, hint=inventory.ITS_PASSPHRASE)
    stack_id = chosen.state["stack_id"]
    own = (
        candidate.state
        for candidate in found
        if candidate.state and candidate.state["stack_id"] == stack_id
    )
    return latest(own)


def _check_machines_gone(stack: spec.Stack, file: Path, stack_id: str) -> None:
    with closing(draft(stack.name, stack_id)) as state:
        found = Session(file, stack, state, keys=passing_key(stack_id)).platform.found()
    if remaining := sorted({seen.machine for seen in found if seen.stack_id in ("", stack_id)}):
        raise Refused(
            f"machines of {stack.name} are still there: {', '.join(remaining)}",
            hint="`pgstead adopt` takes them over, with their data",
        )


def _pending_restore(
    session: Session, name: str, found: Found, wanted: Wanted, *, named: bool, preferred: bool
) -> Restoring:
    """The restore that a lost server needs. Its backup is chosen once there are machines to ask.

    Of the stack's two repositories, one that is `named` is read alone, a `preferred` one first.
    """
    _check_version(session, only_target(session, name), found)
    own, place, wanted = places.wanted(session), found.place, _goal_of(name, wanted)
    assert own is not None  # noqa: S101 - the stack has backups
    is_one_of_two = _repository_of(session, place) is not None
    # pgstead's own folder on a new computer gets a copy: the servers' user may not read the other.
    copied = (
        not is_one_of_two
        and session.stack.backup is not None
        and session.stack.backup.repository is None
        and (place.kind, place.key) == ("folder", own.key)
        and not Path(own.folder).exists()
    )
    # A former repository is found by itself, together with the WAL that follows in the present one.
    former = any(place.is_same(known) and known.until for known in places.remembered(session))
    alone = named or wanted.repository is not None
    if is_one_of_two:
        number = places.position_of(session, place) if alone or preferred else None
    else:
        number = None if copied or (former and not named) else places.number_of(session, place)
    return Restoring(
        target=name,
        machine="",
        backup=wanted.backup or "",
        backup_end=0.0,
        size=0,
        timeline="",
        **wanted.recorded(),
        keep=stamp(),
        system=found.cluster.system,
        folder=place.folder if copied else None,
        place=number,
        continues=is_one_of_two and not alone,
    )


# -- both ------------------------------------------------------------------------------------


def is_filling(file: Path) -> bool:
    """Whether the stack's new machines still wait for their data."""
    if not file.exists():
        return False
    with open_session(file) as session:
        return session.journal.filling.load() is not None


def is_closed(file: Path) -> bool:
    """Whether an interrupted restore was into servers that have admitted no application yet."""
    with open_session(file) as session:
        planned = unfinished(session)
        return planned is not None and planned.target in session.journal.closed


def change_target(file: Path, wanted: Wanted) -> None:
    """Give it to the pending restores. Raises `Refused` for one whose data is in place."""
    with open_session(file, command=RESTORE) as session:
        source: dict[str, Any] = {}
        if repositories_of(session, wanted.repository) == (wanted.repository,):
            only = places.all_wanted(session)[str(wanted.repository)]
            source = {"place": places.position_of(session, only), "continues": False}
        meant = {target.name for target in _restored_targets(session, wanted.target)}

        def changed(plan: Restoring) -> Restoring:
            if plan.target not in meant or (plan.origin and plan.is_for(wanted)):
                return replace(plan, **source)
            goal = {**wanted.recorded(), **source}
            return replace(plan, backup=wanted.backup or "", backup_end=0.0, **goal)

        begun = unfinished(session)
        if begun and begun.target in meant and not begun.is_for(wanted):
            if begun.recovered:
                raise Refused(
                    f"the interrupted restore has already brought {begun.target} to {begun.goal}",
                    hint=f"`pgstead restore {file}` finishes it; then restore or copy it again",
                )
            planned = _complete_plan(session, changed(begun))
            record_plan(session, replace(planned, machine=begun.machine))
        session.journal.filling.write(list(map(changed, session.journal.filling.load() or ())))


def _restored_targets(session: Session, name: str | None = None) -> tuple[Servers, ...]:
    return (restored_target(session, name),) if session.stack.staging else targets(session, name)


def finish(file: Path, talk: Talk) -> tuple[Restored, ...]:
    """Create the machines, and run the restores that are still pending."""
    began = time.monotonic()
    done: list[Restored] = []
    with open_session(file) as session:
        needs_machines = session.journal.filling.load() and not session.journal.restoring.exists()
    if needs_machines:
        up(file, talk.asking)
    while True:
        with open_session(file, command=RESTORE) as session:
            planned, plans = unfinished(session), session.journal.filling.load() or ()
            if planned is None and not plans:
                break
            if planned is None:
                planned = _complete_plan(session, plans[0])
                plans = (replace(plans[0], target=planned.target), *plans[1:])
                session.journal.filling.write(plans)
                record_plan(session, planned)  # from here on, an ordinary restore finishes it
            elif planned.target not in session.journal.closed:  # pgstead 0.4 had removed it by now
                plans = (replace(planned, backup=planned.backup if planned.origin else ""), *plans)
            try:
                done.append(carry_out(session, planned, say=talk.say, tell=talk.tell, began=began))
            except NotReady:
                if not session.journal.restoring.exists():  # the new machines are still empty
                    session.journal.filling.write(plans)
                raise
    with open_session(file, command=RESTORE) as session:
        session.journal.filling.clear()
        talk.asking.warn(store(session))
        # A copy beside the original has a repository of its own, and nothing in it.
        for etcd in clusters(session):
            if not any(snapshots.taken for snapshots in in_each_repository(session, etcd)):
                continue
            message = f"`pgstead etcd restore {file} --server {etcd.name} --latest` brings its keys"
            talk.asking.warn((f"etcd cluster {etcd.name} is new and empty: {message}",))
    return tuple(done)


def _complete_plan(session: Session, pending: Restoring) -> Restoring:
    """A pending restore's plan, now that the new machines exist."""
    wanted = replace(pending.wanted, backup=pending.backup or None)
    if pending.origin is not None:  # targets are called as their stack is
        file, name = pending.origin
        with open_session(Path(file)) as origin:
            names = [original.name for original in targets(origin)]
            if not pending.backup_end:  # its target was changed
                (pending,) = _plans_of_copy(origin, replace(wanted, target=name))
                flush(origin, only_target(origin, name), pending)
        target = _restored_targets(session)[names.index(name)]
        return replace(pending, target=target.name, machine=machine_to_restore(target), keep="")
    target = only_target(session, pending.target)
    _check_other_site(session, target)
    located = replace(pending, machine=machine_to_restore(target))
    if pending.folder is not None and session.stack.backup and not session.stack.backup.repository:
        _copy_backups(session, Path(pending.folder))
    try:
        return make_plan(session, wanted, located)
    except PgsteadError as error:
        closed = "the new servers stay closed to applications until a restore succeeds"
        error.hint = f"{error.hint}; {closed}" if error.hint else closed
        raise


def _check_other_site(session: Session, target: Servers) -> None:
    """The restored cluster would close itself, as any lost site does that starts again."""
    if target.scope is None or not (other := target.scope.first.other_site) or not other.stack_id:
        return

    def takes_writes(login: Login) -> bool:
        password = session.blueprint.withheld.get(target.name, login.password)
        with suppress(ClientError), connect(replace(login, password=password)) as server:
            return not server.in_recovery()
        return False

    if any(together(takes_writes, other_site_logins(target.scope.first)).values()):
        raise Refused(
            f"{other.name} was promoted, and takes writes in place of {target.name}",
            hint=f"for a copy of it, destroy {target.name} with its data, and create it again with"
            " `follow`; for an independent cluster, write `follow: false`, and restore again",
        )


def _copy_backups(session: Session, folder: Path) -> None:
    """Copy backups into the stack's folder on this computer; existing files stay.

    They are read as the current user, and written as the servers' user.
    """
    place, acting = session.local_platform.backups, session.local_platform.account.acting
    with explained(folder):
        for source in sorted(folder.rglob("*")) if folder != place else ():
            target = place / source.relative_to(folder)
            if source.is_symlink():
                link = source.readlink()
                with acting(), suppress(FileExistsError):
                    target.symlink_to(link)
            elif source.is_dir():
                with acting():
                    target.mkdir(mode=0o750, exist_ok=True)
            else:
                with (
                    source.open("rb") as old,
                    acting(),
                    suppress(FileExistsError),
                    target.open("xb") as new,
                ):
                    copyfileobj(old, new, 1 << 20)
                    # By the times of its files an archive tells when each timeline began.
                    new.flush()
                    at = os.fstat(old.fileno()).st_mtime_ns
                    os.utime(target, ns=(at, at))
