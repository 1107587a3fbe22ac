"""The timings of each of a stack's Patroni clusters, and warnings that involve several modules.

Warnings about a single module are among its own cautions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from pgstead.membership import PatroniMember
from pgstead.modules.base import Context
from pgstead.modules.checks import Built
from pgstead.modules.etcd_server.variables import EtcdServer
from pgstead.modules.patroni_server.machine import has_watchdog
from pgstead.modules.patroni_server.timings import server_timings
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.modules.postgres_load_balancer.variables import HAProxy, PostgresLoadBalancer
from pgstead.timings.rules import findings
from pgstead.timings.settings import Client, Etcd, Settings
from pgstead.timings.table import TABLE, reads


@dataclass(frozen=True, slots=True)
class ClusterTimings:
    """The timings of one Patroni cluster and of what serves it.

    `modules` are the keys of the modules that each part of the settings is read from.
    `fitted` are the keys of the timings that were changed for the watchdog.
    """

    scope: str
    settings: Settings
    modules: Mapping[str, str]
    fitted: frozenset[str] = frozenset()


def cluster_timings(
    built: Sequence[Built], given: Mapping[str, object], context: Context
) -> tuple[ClusterTimings, ...]:
    """The timings of each Patroni cluster, in the file's order, as its first member has them.

    `given` are the variables by module, as the stack file has them.
    """
    scopes: dict[str, list[Built]] = {}
    for one in built:
        if isinstance(one.machine.membership, PatroniMember):
            scopes.setdefault(one.machine.membership.scope, []).append(one)
    clusters = (_of_scope(scope, members, built, context) for scope, members in scopes.items())
    return tuple(_with_fitted(cluster, given[cluster.modules["patroni"]]) for cluster in clusters)


def _with_fitted(cluster: ClusterTimings, given: object) -> ClusterTimings:
    assert isinstance(given, PatroniServer)  # noqa: S101 - a PatroniMember's is
    before = replace(cluster.settings, patroni=given.patroni.timings)
    keys = (timing.key for timing in TABLE if timing.part == "patroni")
    fitted = frozenset(key for key in keys if before.value(key) != cluster.settings.value(key))
    return replace(cluster, fitted=fitted)


def _of_scope(
    scope: str, members: Sequence[Built], built: Sequence[Built], context: Context
) -> ClusterTimings:
    variables, key = members[0].variables, members[0].module.key
    assert isinstance(variables, PatroniServer)  # noqa: S101 - a PatroniMember's is
    has_room = not any("failover" in one.left_out for one in members)
    given = [m for one in members if isinstance(m := one.machine.membership, PatroniMember)]
    never_leading = sum(member.never_leads for member in given)
    settings = Settings(
        patroni=variables.patroni.timings,
        replication=variables.patroni.replication(len(members), never_leading),
        server=server_timings(variables.postgres),
        client=Client(**reads("client", variables.postgres.client, module=True)),
        agent=replace(variables.agent_timings, has_room=has_room),
        has_watchdog=has_watchdog(variables, context),
    )
    modules = dict.fromkeys(("agent", "patroni", "replication", "server", "client"), key)
    etcds = [
        (one.module.key, one.variables.etcd)
        for one in built
        if isinstance(one.variables, EtcdServer)
        and one.variables.cluster.initial_token == given[0].etcd_cluster
    ]
    if etcds:
        modules["etcd"], etcd = etcds[0]
        part = Etcd(members=len(etcds), **reads("etcd", etcd, module=True))
        settings = replace(settings, etcd=part)
    if balancer := _balancer({one.machine.address for one in members}, built):
        modules["balancer"], haproxy = balancer
        settings = replace(settings, balancer=haproxy.timings)
    return ClusterTimings(scope, settings, modules)


def _balancer(addresses: set[str], built: Sequence[Built]) -> tuple[str, HAProxy] | None:
    """The first load balancer in front of these members, or one that finds them by a name."""
    for one in built:
        if isinstance(one.variables, PostgresLoadBalancer):
            haproxy = one.variables.haproxy
            if haproxy.postgres_domain or addresses & {member.ip for member in haproxy.members}:
                return one.module.key, haproxy
    return None


def joint_cautions(clusters: Iterable[ClusterTimings]) -> Iterator[tuple[str, str]]:
    """Warnings about timings that conflict with those of another module, by module."""
    for cluster in clusters:
        alone = {found for part in _parts(cluster.settings) for found in findings(part)}
        for found in findings(cluster.settings):
            if found not in alone:
                yield cluster.modules[found.key.partition(".")[0]], found.warning


def _parts(settings: Settings) -> Iterator[Settings]:
    yield Settings(patroni=settings.patroni, agent=settings.agent)
    yield Settings(etcd=settings.etcd)
    yield Settings(balancer=settings.balancer)
