"""What a plan stops, and the order in which a leader gives way only once. Pure.

Settings usually come first, and removals last. That would move the leader's role for the settings,
and again for a machine. So settings then reach only the standbys at first, and the leader gets them
with the one switchover that its machine needs.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from pgstead.clusters import recorded_members
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni import own_settings, settings
from pgstead.clusters.patroni.rolling_restart import View
from pgstead.engine.plan import MACHINE, RUNNING, Action, Change, Difference, Phase, Plan
from pgstead.engine.resource import EVERY_SERVICE
from pgstead.machine import Machine, OnChange
from pgstead.platforms.guests.attributes import OFF, POWER
from pgstead.platforms.software import OUTDATED, UNSUPERVISED, actions

POSTGRESQL = frozenset({EVERY_SERVICE, "patroni", "postgres"})
"""PostgreSQL stops with each of these services."""

_PARAMETER = f"{settings.PREFIX}{'.'.join(settings.PARAMETERS)}."
_STRICT = f"{settings.PREFIX}synchronous_mode_strict"
_FOR_NEW_MEMBERS = frozenset({"max_wal_senders", "max_replication_slots"})
"""Parameters that the leader may need before another member can copy its data."""


def stopped_services(machine: Machine, changed: Mapping[str, OnChange]) -> frozenset[str]:
    """The services that an update of these keys restarts or removes.

    A restart that is no service's own, as for more memory, is that of the whole machine.
    """
    for key, how in changed.items():
        is_restart = how.severity >= OnChange.RESTART.severity
        if is_restart and not actions(machine.software, {key: how}).restart:
            return frozenset({EVERY_SERVICE})
    todo = actions(machine.software, changed)
    stopped = frozenset((*todo.restart, *todo.retire))
    # PostgreSQL runs on while its supervisor takes Patroni over, whatever else is reloaded.
    others = {key: how for key, how in changed.items() if not key.startswith(RUNNING)}
    besides = actions(machine.software, others)
    return stopped if "patroni" in (*besides.restart, *besides.retire) else stopped - {"patroni"}


def stopped_by(change: Change, machine: Machine) -> frozenset[str]:
    """The services that run now, and that a change of this machine stops."""
    if change.action is Action.REPLACE:
        return frozenset({EVERY_SERVICE})
    before = {difference.key: difference.before for difference in change.differences}
    if change.action is not Action.UPDATE or before.get(POWER) == OFF:
        return frozenset()
    return frozenset(
        service
        for service in stopped_services(machine, change.changed)
        if before.get(f"{RUNNING}{service}", UNSUPERVISED) in (UNSUPERVISED, OUTDATED)
        or all(service != wanted.name for wanted in machine.software.services)
    )


def parameter_of(difference: Difference) -> tuple[str, str]:
    """The parameter of PostgreSQL that differs, and its machine if it is not the whole cluster's.

    Both are empty for any other difference.
    """
    if difference.key.startswith(_PARAMETER):
        return difference.key.removeprefix(_PARAMETER).lower(), ""
    if difference.key.startswith((own_settings.PREFIX, "guc:")):
        _, machine, name = difference.key.split(":", 2)
        return name.lower(), machine
    return "", ""


@dataclass(frozen=True, slots=True)
class Restarts:
    """What a plan does to the members of one cluster. They are named by their machines.

    `settings` and `overrides` restart for the cluster's settings, and to undo ALTER SYSTEM; with
    `lowered`, the leader must do so in place. The machines of `stopped` restart. `is_late` tells
    that the leader gets the settings only when all machines are done.
    """

    leader: str
    settings: frozenset[str] = frozenset()
    overrides: frozenset[str] = frozenset()
    stopped: tuple[str, ...] = ()
    joining: frozenset[str] = frozenset()
    leaving: frozenset[str] = frozenset()
    lowered: bool = False
    is_late: bool = False


def restarts_of(
    plan: Plan, scope: PatroniScope, machines: Mapping[str, Machine], view: View
) -> Restarts:
    """What the plan does to a cluster that is as in the `view`."""
    pending = {change.address: change for change in plan.pending}
    own = {name: pending[address] for name in scope.members if (address := _of(name)) in pending}
    leaving = dict(_leaving(plan, scope))
    by_member = {member.name: name for name, member in scope.members.items()} | leaving
    nodes = {by_member[node.name]: node for node in view.nodes if node.name in by_member}
    serving = frozenset(name for name in scope.members if name in nodes and nodes[name].serving)
    leader = by_member.get(view.leader.name, "") if view.leader else ""
    found = Restarts(
        leader,
        overrides=_restarting(pending.get(scope.postgres_address), serving),
        stopped=tuple(
            name
            for name, change in own.items()
            if name in serving and stopped_by(change, machines[name]) & POSTGRESQL
        ),
        joining=frozenset(name for name, change in own.items() if change.action is Action.CREATE),
        leaving=frozenset(leaving.values()),
    )
    change = pending.get(scope.address)
    if change is None or change.action is not Action.UPDATE:
        return found
    waiting = {name for name in serving if nodes[name].pending}
    lowered = any(node.lowering for node in nodes.values() if node.leader) or any(
        settings.lowers(parameter_of(one)[0], one.before, one.after) for one in change.differences
    )
    found = replace(found, settings=_restarting(change, serving) | waiting, lowered=lowered)
    return replace(found, is_late=_is_late(found, change, scope))


def _of(machine: str) -> str:
    return f"{MACHINE}.{machine}"


def _leaving(plan: Plan, scope: PatroniScope) -> Iterator[tuple[str, str]]:
    """The members that are removed, each with its machine."""
    for change in plan.pending:
        place = recorded_members.read(change.recorded.place) if change.recorded else None
        is_member = place is not None and (place.kind, place.group) == ("patroni", scope.name)
        if place and is_member and change.action is Action.DELETE:
            yield place.name, change.address.removeprefix(_of(""))


def _restarting(change: Change | None, serving: frozenset[str]) -> frozenset[str]:
    """The members that restart for a change's parameters."""
    found: set[str] = set()
    for difference in change.differences if change else ():
        name, machine = parameter_of(difference)
        if name and difference.on_change is OnChange.RESTART:
            found |= {machine} if machine else serving
    return serving & found


def _is_late(restarts: Restarts, change: Change, scope: PatroniScope) -> bool:
    if _STRICT in change.changed and lacks_standby(scope, restarts.joining):
        return True
    if restarts.leader in restarts.leaving:
        return bool(restarts.settings)
    names = {parameter_of(difference)[0] for difference in change.differences}
    is_needed_first = restarts.joining and names & _FOR_NEW_MEMBERS
    # Settings are taken back if the first server does not start with them. That takes a restart of
    # its own where there is no standby to try them on.
    is_tried = restarts.settings - {restarts.leader}
    return bool(is_tried and restarts.stopped and not is_needed_first)


def lacks_standby(scope: PatroniScope, joining: Collection[str]) -> bool:
    """Whether commits would wait for a standby that has yet to join."""
    there = [name for name in scope.may_lead if name not in joining]
    return bool(scope.first.settings.get("synchronous_mode_strict")) and len(there) == 1


def in_order(plan: Plan, clusters: Iterable[tuple[PatroniScope, Restarts]]) -> Plan:
    """The plan, with those changes put off that would otherwise interrupt clients once more."""
    phases = {change.address: change.phase for change in plan.pending}
    restarted: list[str] = []
    last: set[str] = set()
    for scope, restarts in clusters:
        restarted += [_of(name) for name in restarts.stopped if phases[_of(name)] < Phase.MACHINES]
        if restarts.is_late:
            last.add(scope.address)
        if restarts.leader in restarts.leaving:  # they would have no server until it hands over
            balancers = map(_of, scope.balancers)
            last.update(one for one in balancers if phases.get(one) in _OF_RUNNING_MACHINES)
    for change in plan.pending:
        after = change.resource.after if change.resource else ()
        if change.phase is Phase.MACHINES and last.intersection(after):
            last.add(change.address)
    later = dict.fromkeys(restarted, Phase.MACHINES) | dict.fromkeys(last, Phase.LAST)
    changes = tuple(replace(change, later=later.get(change.address)) for change in plan.changes)
    return replace(plan, changes=changes).with_last(restarted)


_OF_RUNNING_MACHINES = (Phase.FILES, Phase.MACHINES)
