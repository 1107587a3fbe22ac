"""Ask the servers what a plan or an upgrade would restart, and what their clients would notice."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from pgstead.clusters.groups import Groups, PatroniScope, group, those_made
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.config import needing_restart
from pgstead.clusters.patroni.rolling_restart import Node, View
from pgstead.clusters.patroni.slots import as_superuser
from pgstead.clusters.postgres.content import is_guc
from pgstead.clusters.postgres.parameters import alike
from pgstead.clusters.restart_order import in_order, parameter_of, restarts_of
from pgstead.engine.plan import Change, Difference, Plan
from pgstead.errors import ClientError
from pgstead.machine import OnChange
from pgstead.operations.session import Session
from pgstead.spec.parameters.known import may_need_restart


def with_restarts(session: Session, plan: Plan) -> Plan:
    """The plan, with the restarts that a comparison cannot know of.

    These are for parameters of extensions, those that are removed, and those of ALTER SYSTEM.
    """
    scopes = _groups(session).patroni.values()
    owners = {address: one for one in scopes for address in (one.address, one.postgres_address)}
    changes = (
        _with_restarts(change, owners[change.address]) if change.address in owners else change
        for change in plan.changes
    )
    return replace(plan, changes=tuple(changes))


def _with_restarts(change: Change, scope: PatroniScope) -> Change:
    unsure = {
        difference: name
        for difference in change.differences
        if difference.on_change is OnChange.RELOAD
        and may_need_restart(name := parameter_of(difference)[0])
    }
    names = needing_restart(scope, unsure.values(), scope.previous)
    sure = {one for one, name in unsure.items() if name in names and _is_in_effect(one, scope)}
    differences = tuple(
        replace(one, on_change=OnChange.RESTART) if one in sure else one
        for one in change.differences
    )
    return replace(change, differences=differences, exclusive=change.exclusive or bool(sure))


def _is_in_effect(difference: Difference, scope: PatroniScope) -> bool:
    """False for a value of ALTER SYSTEM with which its server has never started."""
    name, machine = parameter_of(difference)
    if is_guc(difference.key):
        with suppress(ClientError), as_superuser(scope, scope.members[machine]) as server:
            there = server.configuration([name]).parameters.get(name)
            return there is None or alike(difference.before, there.value, there)
    return True


def arranged(session: Session, plan: Plan) -> Plan:
    """The plan in the order that interrupts clients least."""
    groups = _groups(session)
    seen = _views(session, groups) if any(map(_may_restart, plan.pending)) else ()
    clusters = [(scope, restarts_of(plan, scope, groups.machines, view)) for scope, view in seen]
    return in_order(plan, clusters)


def _may_restart(change: Change) -> bool:
    return change.exclusive or change.kind == "patroni"


def _groups(session: Session) -> Groups:
    return group(session.machines, session.materials.server_passwords)


def _views(session: Session, groups: Groups) -> Iterator[tuple[PatroniScope, View]]:
    """The clusters that run. On the platform memory, where nothing does, the first member leads."""
    for scope in groups.patroni.values():
        made = those_made(scope.members, session.state.recorded())
        if made and session.platform.kind == "memory":
            names = [member.name for name, member in scope.members.items() if name in made]
            nodes = tuple(Node(name, leader=name == names[0], serving=True) for name in names)
            yield scope, View(nodes, frozenset(names))
        elif made and (view := patroni_view.look(scope)):
            yield scope, view
