"""Ask the servers what a plan or an upgrade would restart, and what their clients would notice."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from pgstead.clusters import client_impact
from pgstead.clusters.client_impact import Cluster, Pooling, Running, Stops
from pgstead.clusters.client_waits import client_waits
from pgstead.clusters.drain import drain_seconds
from pgstead.clusters.groups import Groups, PatroniScope, those_made
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.config import needing_restart
from pgstead.clusters.patroni.rolling_restart import Node, View
from pgstead.clusters.patroni.slots import as_superuser
from pgstead.clusters.pooler.pause import Pooled, settings_of
from pgstead.clusters.postgres.content import is_guc
from pgstead.clusters.postgres.parameters import alike
from pgstead.clusters.restart_order import POSTGRESQL, in_order, parameter_of, restarts_of
from pgstead.engine.plan import MACHINE, Change, Difference, Impact, Plan
from pgstead.errors import ClientError
from pgstead.machine import OnChange
from pgstead.modules.patroni_server.machine import HANDOVER
from pgstead.modules.pooler import pgbouncer
from pgstead.operations.session import Session
from pgstead.operations.sites.refusals import is_following
from pgstead.parallel import together
from pgstead.platforms.base import HasHosts
from pgstead.platforms.guests.attributes import SOFTWARE
from pgstead.spec.parameters.known import may_need_restart


def with_restarts(session: Session, plan: Plan) -> Plan:
    """The plan, with the restarts that a comparison cannot know of.

    These are for parameters of extensions, those that are removed, and those of ALTER SYSTEM.
    """
    scopes = session.live_groups.patroni.values()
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
    """The plan in the order that interrupts clients least, with what they notice of each change."""
    running = Running(session.groups, has_new_authority=session.materials.signs_anew())
    if any(map(_may_restart, plan.pending)):
        running = _asked(session, plan, running)
    plan = in_order(plan, [(one.scope, one.restarts) for one in running.clusters])
    return client_impact.with_impacts(plan, running)


def of_upgrade(session: Session, stops: Stops) -> tuple[Impact, ...]:
    """What clients notice when these services get new programs; PgBouncer may not have to stop."""
    running = _asked(session, Plan(()), Running(session.groups))
    stops = {
        name: services if name in running.fragile_poolers else services - {pgbouncer.SERVICE}
        for name, services in stops.items()
    }
    clusters = []
    for one in running.clusters:
        stopped = tuple(name for name in one.scope.members if stops.get(name, set()) & POSTGRESQL)
        clusters.append(replace(one, restarts=replace(one.restarts, stopped=stopped)))
    return client_impact.of_stops(stops, replace(running, clusters=clusters))


def _may_restart(change: Change) -> bool:
    is_of_pooler = any(f"file:{file}" in change.changed for file in pgbouncer.START_FILES)
    return change.exclusive or change.kind == "patroni" or is_of_pooler


def _asked(session: Session, plan: Plan, running: Running) -> Running:
    """With what the clusters and the poolers say."""
    groups, recorded = running.groups, session.state.recorded()
    clusters = []
    for scope, view in _views(session, groups):
        restarts = restarts_of(plan, scope, groups.machines, view)
        clusters.append(Cluster(scope, restarts, _why_slow(session, scope, restarts.leader)))
    live = session.live_groups
    targets: dict[str, Pooled] = {
        name: live.standalone[name] for name in those_made(live.standalone, recorded)
    }
    for name, scope in live.patroni.items():
        made = {one: scope.poolers[one] for one in those_made(scope.poolers, recorded)}
        targets[name] = replace(scope, poolers=made)
    poolers = together(settings_of, targets)
    return replace(
        running,
        clusters=clusters,
        pooling={name: Pooling.of(found.values()) for name, found in poolers.items()},
        transaction_seconds=client_waits().transactions,
        drain_seconds=drain_seconds() if isinstance(session.platform, HasHosts) else 0,
        fragile_poolers=frozenset(
            machine
            for found in poolers.values()
            for machine, settings in found.items()
            if settings and settings["listen_addr"]  # else its supervisor lends it the sockets
        ),
    )


def _why_slow(session: Session, scope: PatroniScope, leader: str) -> str:
    """Why the handover cannot run on the leader's machine (`clusters.patroni.handover`)."""
    known = session.state.recorded().get(f"{MACHINE}.{leader}")
    if scope.first.other_site and is_following(session):
        return "it follows another site"
    if known is None or f"file:{HANDOVER}" in known.values:
        return ""
    if SOFTWARE in known.values:
        return "pgstead cannot reach the leader's machine"
    return "the leader still has the files of an earlier pgstead"


def _views(session: Session, groups: Groups) -> Iterator[tuple[PatroniScope, View]]:
    """The clusters that run. On a platform without servers, the first member counts as leader."""
    for scope in groups.patroni.values():
        made = those_made(scope.members, session.state.recorded())
        if made and not session.platform.has_servers:
            names = [member.name for name, member in scope.members.items() if name in made]
            nodes = tuple(Node(name, leader=name == names[0], serving=True) for name in names)
            yield scope, View(nodes, frozenset(names))
        elif made and (view := patroni_view.look(scope)):
            yield scope, view
