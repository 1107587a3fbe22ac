"""Create a stack, or change it to match its file."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from pgstead.agent.common.units import counted
from pgstead.agent.rebuild.conditions import REBUILD_COMMAND
from pgstead.clusters.groups import api
from pgstead.clusters.patroni.leaving_members import count_leaving
from pgstead.clusters.pooler.provider import await_logins
from pgstead.clusters.recorded_members import with_token
from pgstead.clusters.resources import passwords
from pgstead.drivers import Driver, connection_string
from pgstead.engine.apply import Run, apply, refresh, refusal
from pgstead.engine.plan import ETCD, MACHINE, Action, Change, Phase, Plan
from pgstead.engine.state import lock
from pgstead.errors import ClientError, NotReady, Refused, Unreachable
from pgstead.membership import PatroniMember
from pgstead.modules.sites import pairing_of
from pgstead.operations import rotation
from pgstead.operations.availability import agents
from pgstead.operations.backups import inventory, repository_change
from pgstead.operations.backups.restore_outcome import review
from pgstead.operations.common.callbacks import Asking
from pgstead.operations.common.results import Footprint, Up
from pgstead.operations.connect.endpoints import for_first_write, reachable, refresh_files
from pgstead.operations.etcd import recreation as etcd_recreation
from pgstead.operations.lifecycle.doctor import require
from pgstead.operations.lifecycle.expired_certificates import replace_expired
from pgstead.operations.lifecycle.first_write import FirstWrite, Witness, is_awaited
from pgstead.operations.planning import plan as planning
from pgstead.operations.planning.plan_report import as_shown
from pgstead.operations.planning.tuning import after_resizing
from pgstead.operations.session import RESTORE, Session, open_session
from pgstead.operations.sites import other_site, source
from pgstead.operations.state import applied_files
from pgstead.operations.state.stored_state import about_sharing, store
from pgstead.operations.status import await_serving
from pgstead.operations.timeline.history import AppliedJournal, run_recorded, unseen
from pgstead.platforms.base import ReservesAddresses
from pgstead.waiting import AGAIN, wait

ROUNDS = 3
"""How often to plan and apply: what was down can be checked only after its repair."""

ELECTION = 30.0
"""Seconds for members to elect a leader again, e.g. once they can log in to etcd. Until then a
standby that cannot serve may do so by itself."""

ANSWERS = 240.0
"""Seconds for repaired servers to answer again: they may have to recover first, and an emulated
machine takes minutes for what others do in seconds."""

RESTART_SENTINEL = "pgstead has a new certificate: restart `pgstead sentinel` wherever it runs"


def up(
    file: Path,
    asking: Asking,
    *,
    recreate: Collection[str] = (),
    began: float | None = None,
    announce: Callable[[Footprint], None] = lambda _: None,
    saved: planning.SavedPlan | None = None,
) -> Up:
    """Plan, ask, apply, and wait until the stack accepts a write.

    `file` is a stack file, or a plan saved by `plan`. Seconds are counted from `began`, by
    `time.monotonic` (default: now), without the time the user takes to answer. Raises `Refused` if
    data would be lost or a saved plan is out of date, and whatever a failing step raised.

    For a stack that is not up yet, `announce` gets what it will use, before the question. `saved`
    is a plan that a program has kept in memory.
    """
    began = time.monotonic() if began is None else began
    saved = saved or planning.read(file)
    file, recreate = (saved.file, saved.recreate) if saved else (file, recreate)
    with open_session(file, command="up", check=require) as session:
        made = planning.make(session, recreate=recreate)
        shown = as_shown(session, made)
        asking.warn(session.warnings)
        if made.refused:
            raise refusal(made)
        _must_spare_long_commands(session, made)
        if saved:
            planning.check(session, shown, saved)
        if uses := planning.footprint(session):
            announce(uses)
        asked = time.monotonic()
        if not asking.accept(shown):
            return Up(session.stack.name, session.file, (), "nothing was changed", accepted=False)
        if made.pending and _claim_addresses(session):
            made = planning.make(session, recreate=recreate)
        began += time.monotonic() - asked
        at_other_site = [one.address for one in shown.pending if one.kind == other_site.KIND]
        if at_other_site:
            other_site.prepare(session, asking, apply_plan)
        source.prepare(session)
        has_backups = planning.concerns_backups(session)
        if has_backups:
            repository_change.prepare(session, made)
        rotation.begin(session, shown)
        done = _carried_out(session, made, asking, began, recreate)
        if session.materials.goes_on():
            done = _with_internal_authority(session, made, asking, began, done)
        done = rotation.finish(session, shown, done, reached_all=_reached_all(made))
        untold = other_site.finish(session, asking, apply_plan, is_shown=bool(at_other_site))
        done = replace(
            done, changed=(*done.changed, *at_other_site), left_to_do=(*done.left_to_do, *untold)
        )
        if session.journal.spared:
            review(session)
        told = _about_backups(session, made, asking) if has_backups else ()
        told = (*told, *about_sharing(session), *after_resizing(session, made))
        return replace(done, left_to_do=(*done.left_to_do, *told), uses=uses)


def _must_spare_long_commands(session: Session, made: Plan) -> None:
    """Beside them, only a repair may interrupt clients. Beside a restore, nothing else is done."""
    asked_for = [
        change
        for change in made.pending
        if not all(difference.drift for difference in change.differences)
    ]
    for other in session.long_commands:
        if any(one.exclusive or one.impacts or other.command == RESTORE for one in asked_for):
            error = lock.refusal(session.state, other)
            error.hint = f"{error.hint}. Until then, `up` only repairs: undo the file's changes"
            raise error


def apply_plan(session: Session, made: Plan, asking: Asking) -> None:
    """Carry out a plan that the user has accepted as a part of another stack's."""
    _carried_out(session, made, asking, time.monotonic())
    if planning.concerns_backups(session):
        asking.warn(store(session))


def _about_backups(session: Session, made: Plan, asking: Asking) -> tuple[str, ...]:
    """Store the state in the repository, and try that; gives what the user should know."""
    told = (*inventory.beside_new_clusters(session), *store(session))
    for name in sorted(session.journal.closed):
        told += (f"{name} is closed to applications until `pgstead restore` brings its data",)
    try:
        return (*repository_change.confirm(session, made), *told)
    except NotReady:
        asking.warn(told)
        raise


def _claim_addresses(session: Session) -> bool:
    """Get the new machines' addresses from a platform that chooses them itself.

    True if one differs from the plan, so that the plan must be made again. Raises `Refused` if the
    stack file asks for a different one.
    """
    platform, recorded = session.platform, session.state.recorded()
    if not isinstance(platform, ReservesAddresses):
        return False
    new = {one.name: one for one in session.machines if f"machine.{one.name}" not in recorded}
    given = platform.claim(new.values())
    others = {name: one for name, one in given.items() if new[name].address != one}
    if not others:
        return False
    for name in others:
        session.materials.release_address(name)
    for name, address in others.items():
        session.materials.address(name, address)
    session.materials.save()
    session.invalidate("addresses")
    for machine in session.machines:
        if machine.address != others.get(machine.name, machine.address):
            raise Refused(
                f"{machine.name} cannot have the address {machine.address}: its network belongs to"
                f" another project, which gives it {others[machine.name]}",
                hint="remove `ip` from the stack file",
            )
    return True


def _carried_out(
    session: Session, made: Plan, asking: Asking, began: float, recreate: Collection[str] = ()
) -> Up:
    """Apply the plan, and wait for the first write if there is a new PostgreSQL."""
    session.materials.save()
    if session.sharing is not None:
        session.sharing.begin()
    if session.sharing is not None or session.stack.state.url is not None:
        applied_files.note(
            session.journal.entry(applied_files.ENTRY), session.stack, session.materials
        )
    new_etcd = etcd_recreation.new_clusters(session, made)
    if not (made.pending or made.unknown or new_etcd):
        refresh(made, session.state.record)
        _settled(session, made)
        return _result(session, made, ())
    # A cluster that is being created has no leader yet to protect, and a new etcd does not know it.
    if new_etcd or any(map(_creates_cluster, made.pending)):
        session.holds.hold_agents("up")
    elif any(change.phase is Phase.REPAIR for change in made.pending):
        session.closing.enter_context(session.holds.until_led("up"))
    before = _kept(session, asking)
    session.materials.mark_tried(passwords(session.machines))
    for cluster in made.renewed:
        session.state.record(with_token(cluster))
    first = _first_write(session, made, began)
    with first.trying() if first else nullcontext():
        try:
            rounds = partial(_rounds, session, made, asking, first=first, recreate=recreate)
            changed = run_recorded(session, "up", rounds, what=_rotation(session))
        except ClientError as error:  # such as a failover in the middle of a step
            error.hint = error.hint or AGAIN
            raise
        finally:
            asking.warn(tuple(session.drain_warnings))
            session.drain_warnings.clear()
        _settled(session, made)
        # No step of the plan checks the health of what was started again.
        is_repair = new_etcd or any(change.phase is Phase.REPAIR for change in made.pending)
        if is_repair and session.platform.has_servers:
            with session.unlocked_if_long():  # a member may have hours of WAL to replay
                await_serving(session, _in_sight(session, made))
        await_logins(session.live_groups, session.materials.server_passwords)
        ready = time.monotonic() - began
        written = first.wait() if first else None
        agents.await_reports(session, made)
    after = None if before is None else _kept(session, asking)
    aside = tuple(place for place in after or () if place not in (before or ()))
    done = _result(session, made, changed)
    return replace(done, first_write_seconds=written, ready_seconds=ready, put_aside=aside)


def _rotation(session: Session) -> str:
    """Which secrets this run replaces, in words for the timeline; empty if none."""
    known = session.materials.server_passwords
    replaced = [name for name in passwords(session.machines) if len(known(name)) > 1]
    secrets = [counted(len(replaced), "password")] if replaced else []
    if session.materials.rotates_authority():
        secrets.append("the certificate authority")
    return f"rotation of {' and '.join(secrets)}" if secrets else ""


def _kept(session: Session, asking: Asking) -> tuple[Path, ...] | None:
    """The places of old data; None while a host is down, such as that of a former leader."""
    try:
        return session.platform.kept()
    except Unreachable as error:
        if not session.state.recorded():  # a new stack needs all its hosts
            raise
        asking.warn((f"old data that this run may keep is not listed: {error.message}",))
        return None


def _creates_cluster(change: Change) -> bool:
    return change.kind == "patroni" and change.action is Action.CREATE


def _with_internal_authority(
    session: Session, made: Plan, asking: Asking, began: float, done: Up
) -> Up:
    """Take the remaining steps to a new internal authority, each when all machines have the last.

    The plan's warnings have announced them.
    """
    former = _patroni_members(session)
    while session.materials.goes_on() and _reached_all(made):
        session.invalidate("materials")
        _await_patroni(_patroni_members(session), accepts=True)
        made = planning.make(session)
        more = _carried_out(session, made, asking, began)
        done = replace(
            done,
            changed=tuple(dict.fromkeys((*done.changed, *more.changed))),
            ready_seconds=more.ready_seconds,
            left_out=more.left_out,
            left_to_do=more.left_to_do,
        )
    now = _patroni_members(session)
    if not done.left_to_do and not done.left_out:
        renewed = [old for old, new in zip(former, now, strict=True) if old != new]
        _await_patroni(renewed, accepts=False)
        _await_patroni(now, accepts=True)
    if now != former and session.platform.kind != "local":  # there, `up` has restarted it
        done = replace(done, left_to_do=(*done.left_to_do, RESTART_SENTINEL))
    return done


def _patroni_members(session: Session) -> list[PatroniMember]:
    scopes = session.live_groups.patroni.values()
    return [member for scope in scopes for member in scope.members.values()]


def _await_patroni(members: Sequence[PatroniMember], *, accepts: bool) -> None:
    """Wait until they accept pgstead's certificate, or refuse it: Patroni reloads in its loop."""
    wait(
        lambda: all(api(member).answers() == accepts for member in members),
        deadline=ANSWERS,
        what=f"Patroni to {'accept the new' if accepts else 'refuse the former'} certificates",
    )


def _reached_all(made: Plan) -> bool:
    return not any(change.kind == MACHINE for change in (*made.left_out, *made.unknown))


def _in_sight(session: Session, made: Plan) -> list[str]:
    """The names of all machines, without those whose changes are postponed."""
    away = {change.address for change in made.left_out}
    return [one.name for one in session.machines if f"{MACHINE}.{one.name}" not in away]


def _settled(session: Session, made: Plan) -> None:
    """Record which passwords and authorities are in use now, and delete unused ones."""
    session.materials.mark_applied(passwords(session.machines))
    if _reached_all(made):
        session.materials.mark_trusted()
    session.materials.prune()


def _rounds(
    session: Session,
    made: Plan,
    asking: Asking,
    journal: AppliedJournal,
    *,
    first: FirstWrite | None,
    recreate: Collection[str],
) -> tuple[str, ...]:
    """Apply the plan, and what shows only afterwards, such as that a stopped etcd is empty."""
    changed: list[str] = []
    with asking.watching() as shown:
        progress = Witness(shown, first, lambda: refresh_files(session))
        if replace_expired(session, made, journal):
            made = planning.make(session, recreate=recreate)
        for _ in range(ROUNDS):
            run = Run(
                session.providers,
                journal,
                progress,
                still_held=session.check_held,
                leaders=lambda: planning.leaders(session),
                hold=partial(session.holds.hold, "up"),
                locked=session.locked,
                unlocked=session.unlocked_if_long,
            )
            count_leaving(session.live_groups, made)
            with etcd_recreation.restarts_afterwards(session, made):
                apply(made, run)
            changed.extend(change.address for change in made.pending)
            if not _unseen(session, made):
                return tuple(changed)
            made = _look_again(session)
            if not made.pending:
                break
    left = (*_unseen(session, made), *made.pending)
    if left:
        raise unseen((*_users_own(made), *left))
    return tuple(changed)


def _unseen(session: Session, made: Plan) -> tuple[Change, ...]:
    """What could not be checked, but should have been.

    While a certificate authority is being replaced, pgstead may have no certificate yet that etcd
    accepts for listing its users; the next `up`, which is needed anyway, has one.
    """
    spared = ETCD if session.materials.left_to_do() else None
    return tuple(change for change in made.unknown if change.kind != spared)


def _users_own(made: Plan) -> tuple[Change, ...]:
    """What only the user can decide: replacing a standby's data that may be needed."""
    return tuple(c for c in made.changes if any(REBUILD_COMMAND in reason for reason in c.reasons))


def _look_again(session: Session) -> Plan:
    """Plan again; what was just started gets time to answer."""
    seen: list[Plan] = []
    elected = time.monotonic() + ELECTION

    def look() -> bool:
        seen.append(planning.make(session))
        stuck = _users_own(seen[-1]) and time.monotonic() > elected
        return bool(seen[-1].pending or not _unseen(session, seen[-1]) or stuck)

    def why() -> str:
        unseen = _unseen(session, seen[-1])
        return "; ".join(f"{c.address}: {reason}" for c in unseen for reason in c.reasons)

    with session.unlocked_if_long(), suppress(NotReady):
        wait(
            look,
            deadline=ANSWERS,
            what="what was started to answer",
            error=why,
            interval=(0.2, 1.0),
        )
    return seen[-1]


def _first_write(session: Session, made: Plan, began: float) -> FirstWrite | None:
    """Prepare to measure the first write, if this plan creates a PostgreSQL."""
    pairing = pairing_of(session.materials)
    if pairing.other or pairing.prefix:  # it may follow, whatever its file says
        return None
    found = for_first_write(session) if any(map(is_awaited, made.pending)) else None
    return FirstWrite(found, began) if found else None


def _result(session: Session, made: Plan, changed: tuple[str, ...]) -> Up:
    found = {target.value: each for target, each in reachable(session).items()}
    return Up(
        session.stack.name,
        session.file,
        changed,
        made.summary,
        connections={name: each.uri() for name, each in found.items()},
        connections_with_timeouts={
            name: connection_string(each, Driver.LIBPQ, with_password=False)
            for name, each in found.items()
        },
        left_out={change.address: "; ".join(change.reasons) for change in made.left_out},
        left_to_do=session.materials.left_to_do(),
    )
