"""The timings of each of a stack's Patroni clusters, and warnings that involve several modules.

Warnings about a single module are among its own cautions.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from pgstead.membership import EtcdMember, PatroniMember
from pgstead.modules.checks import Built
from pgstead.modules.etcd_server.variables import EtcdServer
from pgstead.modules.patroni_server.variables import Patroni, PatroniServer, Postgres
from pgstead.modules.postgres_load_balancer.variables import PostgresLoadBalancer
from pgstead.timings.rules import findings
from pgstead.timings.settings import Client, Etcd, Replication, Server, Settings
from pgstead.timings.table import reads

__all__ = ["ClusterTimings", "cluster_timings", "joint_cautions"]


_TIME = re.compile(r"\s*(\d+(?:\.\d+)?)\s*(us|ms|s|min|h|d)?\s*")
_SECONDS = {"us": 1e-6, "ms": 1e-3, "s": 1.0, "min": 60.0, "h": 3600.0, "d": 86400.0}

_DEFAULTS: Mapping[str, float] = {
    "tcp_keepalives_idle": 7200,
    "tcp_keepalives_interval": 75,
    "tcp_keepalives_count": 9,
    "tcp_user_timeout": 0,
    "wal_sender_timeout": 60,
    "wal_receiver_timeout": 60,
    "wal_retrieve_retry_interval": 5,
}
"""PostgreSQL's defaults, in seconds (its manual, 20.3.2 and 20.6); keepalives are the kernel's."""

_UNITS = {"tcp_keepalives_idle": "s", "tcp_keepalives_interval": "s"}
"""Units of numbers that are written without one, if it is not milliseconds."""


@dataclass(frozen=True, slots=True)
class ClusterTimings:
    """The timings of one Patroni cluster and of what serves it.

    `modules` are the keys of the modules that each part of the settings is read from.
    """

    scope: str
    settings: Settings
    modules: Mapping[str, str]


def cluster_timings(built: Sequence[Built]) -> tuple[ClusterTimings, ...]:
    """The timings of each Patroni cluster, in the file's order, as its first member has them."""
    scopes: dict[str, list[Built]] = {}
    for one in built:
        if isinstance(one.machine.membership, PatroniMember):
            scopes.setdefault(one.machine.membership.scope, []).append(one)
    return tuple(_of_scope(scope, members, built) for scope, members in scopes.items())


def _of_scope(scope: str, members: Sequence[Built], built: Sequence[Built]) -> ClusterTimings:
    first = members[0]
    assert isinstance(first.variables, PatroniServer)  # noqa: S101 - a PatroniMember's is
    variables, key = first.variables, first.module.key
    found = ClusterTimings(
        scope,
        Settings(
            patroni=variables.patroni.timings,
            replication=_replication(variables.patroni, len(members)),
            server=_server(variables.postgres),
            client=Client(**reads("client", variables.postgres.client, module=True)),
        ),
        dict.fromkeys(("patroni", "replication", "server", "client"), key),
    )
    addresses = {one.machine.address for one in members}
    return _with_balancer(_with_etcd(found, first, built), addresses, built)


def _replication(patroni: Patroni, members: int) -> Replication:
    """Who confirms a write in a cluster of so many members."""
    settings = patroni.synchronous_settings
    return Replication(
        members=members,
        synchronous=patroni.is_synchronous,
        strict=patroni.is_synchronous and settings.strict,
        node_count=settings.synchronous_node_count if patroni.is_synchronous else 0,
        quorum=patroni.is_synchronous and settings.mode == "quorum",
    )


def _server(postgres: Postgres) -> Server:
    """The timings among PostgreSQL's parameters."""
    given = {one.key.lower(): one.value for one in postgres.params}
    found = {name: _parameter(name, given.get(name)) for name in _DEFAULTS}
    return Server(
        keepalives_idle=found["tcp_keepalives_idle"],
        keepalives_interval=found["tcp_keepalives_interval"],
        keepalives_count=int(found["tcp_keepalives_count"]),
        tcp_user_timeout=found["tcp_user_timeout"],
        wal_sender_timeout=found["wal_sender_timeout"],
        wal_receiver_timeout=found["wal_receiver_timeout"],
        wal_retrieve_retry_interval=found["wal_retrieve_retry_interval"],
    )


def _parameter(name: str, value: object) -> float:
    """A parameter in seconds; a value that PostgreSQL would refuse counts as not given.

    For a keepalive, 0 means the kernel's own value, which is the default.
    """
    text = _TIME.fullmatch(str(value)) if value is not None else None
    if text is None:
        return _DEFAULTS[name]
    number = float(text[1])
    if name == "tcp_keepalives_count":
        return number or _DEFAULTS[name]
    seconds = number * _SECONDS[text[2] or _UNITS.get(name, "ms")]
    return seconds or (_DEFAULTS[name] if name in _UNITS else 0.0)


def _with_etcd(found: ClusterTimings, member: Built, built: Iterable[Built]) -> ClusterTimings:
    patroni = member.machine.membership
    wanted = patroni.etcd_cluster if isinstance(patroni, PatroniMember) else None
    etcds = [one for one in built if _etcd_cluster(one) == wanted is not None]
    if not etcds:
        return found
    variables = etcds[0].variables
    assert isinstance(variables, EtcdServer)  # noqa: S101 - an EtcdMember's are
    part = Etcd(members=len(etcds), **reads("etcd", variables.etcd, module=True))
    return _with(found, replace(found.settings, etcd=part), "etcd", etcds[0])


def _etcd_cluster(one: Built) -> str | None:
    membership = one.machine.membership
    return membership.cluster if isinstance(membership, EtcdMember) else None


def _with_balancer(
    found: ClusterTimings, addresses: set[str], built: Sequence[Built]
) -> ClusterTimings:
    """The first load balancer in front of these members, or one that finds them by a name."""
    for one in built:
        if not isinstance(one.variables, PostgresLoadBalancer):
            continue
        haproxy = one.variables.haproxy
        if haproxy.postgres_domain or addresses & {member.ip for member in haproxy.members}:
            part = haproxy.timings
            return _with(found, replace(found.settings, balancer=part), "balancer", one)
    return found


def _with(found: ClusterTimings, settings: Settings, part: str, one: Built) -> ClusterTimings:
    modules = {**found.modules, part: one.module.key}
    return replace(found, settings=settings, modules=modules)


def joint_cautions(clusters: Iterable[ClusterTimings]) -> Iterator[tuple[str, str]]:
    """Warnings about timings that conflict with those of another module, by module."""
    for cluster in clusters:
        alone = {found for part in _parts(cluster.settings) for found in findings(part)}
        for found in findings(cluster.settings):
            if found not in alone:
                yield cluster.modules[found.key.partition(".")[0]], found.warning


def _parts(settings: Settings) -> Iterator[Settings]:
    yield Settings(patroni=settings.patroni)
    yield Settings(etcd=settings.etcd)
    yield Settings(balancer=settings.balancer)
