"""What clients notice when a stack's servers change, and how that is said. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, StrEnum

from pgstead.clusters import recorded_members
from pgstead.clusters.balancer_drain import leaving_early
from pgstead.clusters.groups import Groups, PatroniScope
from pgstead.clusters.patroni import settings
from pgstead.clusters.patroni.config import UNKEPT
from pgstead.clusters.postgres.content import password_key, restart_key
from pgstead.clusters.postgres.provider import Target
from pgstead.clusters.restart_order import POSTGRESQL, Restarts, stopped_by
from pgstead.engine.plan import MACHINE, Action, Change, Impact, Plan
from pgstead.engine.resource import EVERY_SERVICE
from pgstead.machine import Machine
from pgstead.membership import POOLER, EtcdMember, LoadBalancer, StandaloneServer
from pgstead.modules.pooler.pgbouncer import START_FILES
from pgstead.platforms.guests.attributes import SOFTWARE

Stops = Mapping[str, frozenset[str]]
"""The services that stop, by machine."""

Found = Iterator[tuple[str, Impact]]
"""Each with the address of the change that causes it."""


class Kind(StrEnum):
    """The kinds of impacts, each with its words for a change's own line in `_BRIEF`."""

    SWITCHOVER = "switchover"
    RESTART = "restart"
    REPEATED = "repeated"
    READERS = "readers"
    COMMITS = "commits"
    CONNECTIONS = "connections"
    CREDENTIALS = "credentials"
    SESSIONS = "sessions"


_BRIEF = {
    Kind.SWITCHOVER: "switchover",
    Kind.RESTART: "clients wait or reconnect",
    Kind.REPEATED: "",
    Kind.READERS: "readers reconnect",
    Kind.COMMITS: "commits wait",
    Kind.CONNECTIONS: "connections end",
    Kind.CREDENTIALS: "logins change",
    Kind.SESSIONS: "sessions end",
}


class Pooling(Enum):
    """How the poolers in front of a server run, with what that means when the server stops."""

    NONE = "Clients reconnect once."
    TRANSACTION = "Pooled clients wait without an error; other clients reconnect once."
    SESSION = "Clients reconnect once, pooled ones too: the pooler is in session mode."
    OLD = "Clients reconnect once, pooled ones too: PgBouncer 1.18 is in session mode."
    UNKNOWN = "Clients reconnect once; those of a pooler in transaction mode wait instead."

    @classmethod
    def of(cls, poolers: Iterable[Mapping[str, str] | None]) -> Pooling:
        """From the settings of each pooler; None is one that does not answer."""
        found = {cls._of_one(running) for running in poolers} or {cls.NONE}
        return found.pop() if len(found) == 1 else cls.UNKNOWN

    @classmethod
    def _of_one(cls, running: Mapping[str, str] | None) -> Pooling:
        if running is None:
            return cls.UNKNOWN
        if running["pool_mode"] == "transaction":
            return cls.TRANSACTION
        return cls.SESSION if "max_prepared_statements" in running else cls.OLD


@dataclass(frozen=True, slots=True)
class Cluster:
    """A cluster that runs. `slow` says why Patroni has to do its switchovers, if it has."""

    scope: PatroniScope
    restarts: Restarts
    slow: str = ""


@dataclass(frozen=True, slots=True)
class Running:
    """A stack as it runs. `pooling` is by the name of a cluster, or of a standalone machine.

    Transactions get `transaction_seconds` to end. With `has_new_authority`, another certificate
    authority signs from now on. `fragile_poolers` are the machines whose PgBouncer has to stop
    before another can start. A load balancer is drained for `drain_seconds`, if at all.
    """

    groups: Groups
    clusters: Sequence[Cluster] = ()
    pooling: Mapping[str, Pooling] = field(default_factory=dict)
    transaction_seconds: float = 0.0
    has_new_authority: bool = False
    fragile_poolers: frozenset[str] = frozenset()
    drain_seconds: float = 0.0


def with_impacts(plan: Plan, running: Running) -> Plan:
    """The plan, in which each change says what clients will notice of it."""
    machines = running.groups.machines
    stops = {
        name: stopped_by(change, machines[name])
        for change in plan.pending
        if (name := change.address.removeprefix(f"{MACHINE}.")) in machines
    }
    others = (
        (change.address, impact)
        for change in plan.pending
        for impact in _of_change(change, plan, running)
    )
    found: dict[str, list[Impact]] = {}
    for address, impact in _counted([*_of_stops(stops, running), *others]):
        found.setdefault(address, []).append(impact)
    changes = (
        replace(change, impacts=tuple(dict.fromkeys(found.get(change.address, ()))))
        for change in plan.changes
    )
    return replace(plan, changes=tuple(changes))


def of_stops(stops: Stops, running: Running) -> tuple[Impact, ...]:
    """What clients notice if these services restart, one machine at a time and leaders last."""
    return tuple(impact for _, impact in _counted([*_of_stops(stops, running)]))


def impact_of(kind: Kind, subject: str, text: str) -> Impact:
    return Impact(kind.value, subject, _BRIEF[kind], text)


def _of_stops(stops: Stops, running: Running) -> Found:
    for cluster in running.clusters:
        yield from _of_cluster(cluster, running)
    for name, services in stops.items():
        for impact in _of_machine(running.groups.machines[name], services, running):
            yield f"{MACHINE}.{name}", impact


def _counted(found: Sequence[tuple[str, Impact]]) -> Found:
    """The same, and a sentence wherever a leader's clients are interrupted more than once."""
    yield from found
    stops = [one for one in found if one[1].kind in (Kind.SWITCHOVER, Kind.RESTART)]
    last = {impact.subject: address for address, impact in stops}
    for subject, count in Counter(impact.subject for _, impact in stops).items():
        if count > 1:
            times = "twice" if count == 2 else f"{count} times"  # noqa: PLR2004 - a word
            text = f"In all, the clients of {subject} are interrupted {times}."
            yield last[subject], impact_of(Kind.REPEATED, subject, text)


# -- a cluster's members


def _of_cluster(cluster: Cluster, running: Running) -> Found:
    """Follow the leader's role through the restarts, in the order of `restart_order`."""
    scope, restarts = cluster.scope, cluster.restarts
    leaders = {restarts.leader}  # after a switchover: all to which it may have gone
    able = set(scope.may_lead) - restarts.joining

    def stop(address: str, machines: Iterable[str], *, lowered: bool = False) -> Found:
        nonlocal leaders
        is_hit, successors = bool(leaders.intersection(machines)), able - leaders or able
        moves = is_hit and not lowered and successors != leaders
        if moves or set(machines) - leaders:
            yield from ((address, one) for one in _of_standby(cluster, set(machines), able))
        if moves:
            yield address, _switchover(cluster, running)
            leaders = successors
        elif is_hit:
            why = ", since lowered settings must reach it first" * (len(able) > 1)
            yield address, _restart(f"The leader of {scope.name}", scope.name, running, why)

    if restarts.is_late:  # the standbys still come first
        yield from stop(scope.address, restarts.settings - leaders)
    else:
        yield from stop(scope.address, restarts.settings, lowered=restarts.lowered)
    yield from stop(scope.postgres_address, restarts.overrides)
    able = set(scope.may_lead)
    last = [name for name in restarts.stopped if name in leaders][-1:]
    for name in restarts.stopped:
        if name not in last:
            yield from ((f"{MACHINE}.{name}", one) for one in _of_standby(cluster, {name}, able))
    for name in (*last, *sorted(restarts.leaving)):
        yield from stop(f"{MACHINE}.{name}", {name})
    if restarts.is_late and (restarts.lowered or leaders == {restarts.leader}):
        yield from stop(scope.address, restarts.settings & leaders, lowered=restarts.lowered)


def _switchover(cluster: Cluster, running: Running) -> Impact:
    scope, wanted = cluster.scope, cluster.scope.first.settings
    needed = int(wanted.get("synchronous_node_count", 1)) if wanted.get("synchronous_mode") else 0
    standbys = len(scope.may_lead) + len(cluster.restarts.leaving) - 1
    is_needed = needed >= standbys
    why = [cluster.slow, "commits wait for the former leader to come back" * is_needed]
    reasons = " and ".join(filter(None, why))
    length = "3 to 6 s" if all(why) else "about 3 s" if cluster.slow else "about 4 s"
    pause = f"{length}, since {reasons}" if reasons else "about a second"
    text = f"{scope.name} switches over, with a pause of {pause}. {_clients(scope.name, running)}"
    return impact_of(Kind.SWITCHOVER, scope.name, text)


def _restart(server: str, subject: str, running: Running, why: str = "") -> Impact:
    text = f"{server} restarts in place{why}. It serves nobody until it is back."
    return impact_of(Kind.RESTART, subject, f"{text} {_clients(subject, running)}")


def _clients(subject: str, running: Running) -> str:
    pooling = running.pooling.get(subject, Pooling.NONE)
    return f"{pooling.value} Open transactions get {running.transaction_seconds:g} s to end."


def _of_standby(cluster: Cluster, machines: set[str], able: set[str]) -> Iterator[Impact]:
    """Those machines stop as standbys; the `able` ones may lead, or confirm a commit."""
    scope = cluster.scope
    if any(balancer.read_only_port for balancer in scope.balancers.values()):
        text = "are drained from a standby for some seconds; those that stay reconnect."
    else:
        text = "reconnect when their standby stops."
    yield impact_of(Kind.READERS, scope.name, f"Readers of {scope.name} {text}")
    is_pair = len(able | cluster.restarts.leaving) == 2  # noqa: PLR2004 - a leader and a standby
    if is_pair and machines & able and scope.first.settings.get("synchronous_mode_strict"):
        text = f"Commits in {scope.name} wait whenever its only synchronous standby restarts."
        yield impact_of(Kind.COMMITS, scope.name, text)


# -- other machines


def _of_machine(machine: Machine, services: frozenset[str], running: Running) -> Iterator[Impact]:
    name, member, is_whole = machine.name, machine.membership, EVERY_SERVICE in services
    if isinstance(member, StandaloneServer) and services & POSTGRESQL:
        takes_pooler = is_whole or "pgbouncer" in services
        yield _restart(name, name, replace(running, pooling={}) if takes_pooler else running)
    elif isinstance(member, EtcdMember) and (is_whole or "etcd" in services):
        yield from _without_quorum(member, running.groups)
    elif isinstance(member, LoadBalancer) and (is_whole or "haproxy" in services):
        yield impact_of(Kind.CONNECTIONS, name, _of_balancer(member, running))
    else:
        if "pgbouncer" in services:
            yield impact_of(
                Kind.CONNECTIONS, name, "A PgBouncer that stops disconnects its clients."
            )
        if "keepalived" in services:
            text = "Connections to the virtual IP end when the keepalived of its holder stops."
            yield impact_of(Kind.CONNECTIONS, name, text + _drained(running))


def _drained(running: Running) -> str:
    if not running.drain_seconds:
        return ""
    return (
        f" Before that, pools that renew their connections get {running.drain_seconds:g} s to move"
        " to another load balancer (--drain); this needs nftables on the hosts."
    )


def _of_balancer(balancer: LoadBalancer, running: Running) -> str:
    found = (machine.membership for machine in running.groups.machines.values())
    if sum(isinstance(one, LoadBalancer) and one.members == balancer.members for one in found) == 1:
        return f"Connections through {balancer.name} end, and new ones fail until it is back."
    way = "to the virtual IP, which moves within 2 s" if balancer.virtual_ip else "to another one"
    return (
        f"Connections through a load balancer end when it stops. Clients reconnect {way},"
        f" and again if that one stops later.{_drained(running)}"
    )


def _without_quorum(member: EtcdMember, groups: Groups) -> Iterator[Impact]:
    """In failsafe mode, Patroni's leader does without etcd."""
    if len(groups.etcd[member.cluster].members) < 3:  # noqa: PLR2004 - the fewest with a spare one
        for scope in groups.patroni.values():
            wanted = scope.first.settings
            if scope.first.etcd_cluster == member.cluster and not wanted.get("failsafe_mode"):
                text = (
                    f"etcd has no quorum while a member restarts. If that takes more than"
                    f" {wanted['retry_timeout']} s, {scope.name} takes no writes until it is back."
                )
                yield impact_of(Kind.COMMITS, scope.name, text)


# -- what is no restart of a machine's service


def _of_change(change: Change, plan: Plan, running: Running) -> Iterator[Impact]:
    name = change.address.partition(".")[2]
    if change.action is Action.DELETE and _had_clients(change, running.groups):
        drained = _drained(running) if leaving_early(change, plan, running.groups.machines) else ""
        text = f"Connections to {name} end, since it is removed.{drained}"
        yield impact_of(Kind.CONNECTIONS, name, text)
    if change.action is not Action.UPDATE or change.resource is None:
        return
    changed = {one.key for one in change.differences if one.before is not None}
    added = change.changed.keys() - changed
    if isinstance(target := change.resource.body, Target):
        yield from _of_content(target, changed, name, running)
    if UNKEPT in changed or any(_is_slot(key) for key in added):
        text = (
            f"Patroni restarts the standbys of {name} for a replication slot. Readers reconnect,"
            " and commits that need a standby wait."
        )
        yield impact_of(Kind.READERS, name, text)
    if name in running.fragile_poolers and {f"file:{one}" for one in START_FILES} & changed:
        text = (
            "A PgBouncer that cannot hand over its port restarts for another address, port, mode"
            " or max_clients, and disconnects its clients."
        )
        yield replace(impact_of(Kind.CONNECTIONS, name, text), brief="pooled clients may reconnect")
    if running.has_new_authority and any(key.endswith("/server.crt") for key in changed):
        text = "Clients that verify the server need the new ca.crt for their next connection."
        yield impact_of(Kind.CREDENTIALS, name, text)


def _had_clients(change: Change, groups: Groups) -> bool:
    """Whether it is a machine that clients connect to, and no member of a cluster that stays."""
    if change.recorded is None:
        return False
    if place := recorded_members.read(change.recorded.place):
        return place.kind == "patroni" and place.group not in groups.patroni
    return bool({"service:haproxy", "service:postgres", SOFTWARE} & change.recorded.values.keys())


def _is_slot(key: str) -> bool:
    """Whether it is a setting that only a logical slot has."""
    return key.startswith(f"{settings.PREFIX}slots.") and key.endswith(".plugin")


def _of_content(target: Target, changed: set[str], name: str, running: Running) -> Iterator[Impact]:
    for machine in target.servers:
        if restart_key(machine) in changed:
            yield _restart(machine, machine, running)
    renewed = [
        role
        for role in target.access.roles
        if password_key(role.name) in changed and role.name != POOLER
        if role.superuser or not role.managed_by_patroni
    ]
    if roles := ", ".join(role.name for role in renewed):
        text = f"New logins need the new password: {roles} in {name}."
        if target.access.pooled and any(not role.superuser for role in renewed):
            text += " Their pooled connections may fail too, since the pooler logs in again."
        yield impact_of(Kind.CREDENTIALS, name, text)
