"""Make a standby the new leader."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from pgstead.agent.postgres.collations import COLLATIONS_TAG, DIFFERENT, collations_rank
from pgstead.clients.http import Unreachable
from pgstead.clients.patroni import ClusterMember, ClusterView
from pgstead.clusters.groups import PatroniScope, api
from pgstead.clusters.patroni import slots
from pgstead.clusters.patroni.handover import hand_over
from pgstead.clusters.patroni.rolling_restart import NEEDS_REINDEX
from pgstead.clusters.patroni.view import awaits_promotion
from pgstead.errors import NotReady, SpecError
from pgstead.membership import PatroniMember
from pgstead.operations.availability.cluster_choice import chosen_cluster
from pgstead.operations.common.interruption import Tell, nobody, stoppable
from pgstead.operations.common.results import SwitchedOver
from pgstead.operations.session import Session, open_session
from pgstead.operations.timeline.command_records import record_command
from pgstead.parallel import first_answer
from pgstead.platforms.base import HasHosts

NEVER = "nofailover"
"""Patroni's tag of a member that may not lead."""


def switchover(
    file: Path,
    to: str | None,
    *,
    accept: Callable[[str, str], bool],
    tell: Tell = nobody,
    cluster: str | None = None,
) -> SwitchedOver | None:
    """Switch to `to`, or to the best standby; None if the user declined.

    `accept` gets the names of the leader and of the candidates. Raises `SpecError` for a member
    that cannot lead or an unclear `cluster`, and `NotReady` if there is no leader. On Ctrl-C,
    `tell` is called at once and `Interrupted` raised.
    """
    with open_session(file, command="switchover") as session:
        session.use_running()
        scope = chosen_cluster(session, cluster, to)
        view = view_of(tuple(scope.members.values()))
        leader = view.leader
        if leader is None or awaits_promotion(scope, leader.name):
            raise NotReady("there is no leader to replace", hint="see `pgstead status`")
        if to and to in scope.members and view.member(to) is None:  # as at a second site
            to = scope.members[to].name
        if to and view.member(to) is None:
            _refuse_host(session, scope, to)
        candidates = (to,) if to else _candidates(view)
        for name in candidates:
            _check(view, name)
        words = " or ".join(candidates)
        differing = {m.name for m in view.members if m.tags.get(COLLATIONS_TAG) == DIFFERENT}
        warning = f" (it {NEEDS_REINDEX})" if differing.issuperset(candidates) else ""
        if not accept(leader.name, words + warning):
            return None
        record = record_command(session, "switchover")
        session.holds.hold_agents("switchover")
        named = "" if to is None and _may_choose(view) else candidates[0]
        done = stoppable(
            lambda: _switch(scope, leader.name, named),
            message=f"interrupted: Patroni may still switch over from {leader.name} to {words}",
            hint=f"`pgstead status {file}` shows who leads",
            tell=tell,
        )
        record.update(leader=done.after, outage=done.seconds)
        return replace(done, needs_reindex=done.after in differing)


def view_of(members: Sequence[PatroniMember]) -> ClusterView:
    """One cluster, as the first of its members to answer sees it. Raises `NotReady`."""
    reasons: list[str] = []

    def ask(member: PatroniMember) -> ClusterView | None:
        try:
            return api(member).cluster()
        except Unreachable as error:
            reasons.append(error.message)
        return None

    view = first_answer(ask, {member.name: member for member in members})
    if view is None:
        said = "; ".join(reasons)
        raise NotReady(f"no Patroni member answers: {said}", hint="see `pgstead status`")
    return view


def _candidates(view: ClusterView) -> tuple[str, ...]:
    """The standbys that Patroni can choose from, in order of their lag. Raises `NotReady`."""
    able = _able(view)
    if not able:
        may_lead = " and may lead" if any(m.tags.get(NEVER) for m in view.members) else ""
        raise NotReady(
            f"there is no standby that replicates{may_lead}, so none can take over",
            hint="see `pgstead status`",
        )
    chosen = [m for m in able if m.is_synchronous] or able
    if not _may_choose(view):
        chosen = [min(chosen, key=_worth)]
    return tuple(m.name for m in sorted(chosen, key=_worth))


def _able(view: ClusterView) -> list[ClusterMember]:
    return [m for m in view.members if not m.is_leader and m.serves and not m.tags.get(NEVER)]


def _worth(member: ClusterMember) -> tuple[int, int, str]:
    return collations_rank(member.tags.get(COLLATIONS_TAG)), member.lag or 0, member.name


def _may_choose(view: ClusterView) -> bool:
    """Whether Patroni can choose by itself: not while it is paused, or if a member is down.

    Nor if only some sort as the indexes do, since Patroni prefers whichever has more WAL.
    """
    sort_alike = len({_worth(m)[0] for m in _able(view)}) == 1
    return not view.paused and all(m.serves for m in view.members) and sort_alike


def _refuse_host(session: Session, scope: PatroniScope, name: str) -> None:
    """Raise `SpecError` if that is the name of a member's host."""
    platform = session.platform
    if isinstance(platform, HasHosts) and name in platform.hosts:
        for machine in platform.machines_on(name):
            if member := scope.members.get(machine):
                hint = f"its member is {member.name}: use `--to {member.name}`"
                raise SpecError(f"{name} is a host, not a member", hint=hint)


def _check(view: ClusterView, candidate: str) -> None:
    member = view.member(candidate)
    names = ", ".join(m.name for m in _able(view))
    hint = f"standbys that can take over: {names or 'none'}"
    if member is None:
        raise SpecError(f"there is no member {candidate}", hint=hint)
    if member.is_leader:
        raise SpecError(f"{candidate} is the leader already", hint=hint)
    if member.tags.get(NEVER):
        raise SpecError(f"{candidate} never leads: the stack file says never_leads", hint=hint)
    if not member.serves:
        raise SpecError(f"{candidate} is {member.state} and cannot take over", hint=hint)


def _switch(scope: PatroniScope, leader: str, named: str) -> SwitchedOver:
    for step in slots.keep(scope):
        step.run()
    done = hand_over(scope, leader, named)
    slots.after_switchover(scope, leader)
    return SwitchedOver(
        leader, done.leader, done.seconds, ended=done.ended, slower_since=done.slower_since
    )
