"""The timings of Patroni members with a watchdog: fitted in a new cluster, and else warned about.

A cluster of an earlier release keeps its timings until its stack file changes them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from pgstead.connection import split_host_port
from pgstead.modules.base import Context
from pgstead.modules.etcd_server.variables import EtcdServer
from pgstead.modules.parts.certificates import Issuing
from pgstead.modules.patroni_server.machine import FOLDER, data_of, has_watchdog
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.spec import Stack
from pgstead.spec.timings import seconds_of
from pgstead.timings.rules import watchdog_warning
from pgstead.timings.settings import Etcd, Settings
from pgstead.timings.table import reads
from pgstead.timings.watchdog import HALF_OF_TTL, fitted, sufficient_ttl


def with_fitted_timings(parsed: Mapping[str, Issuing], context: Context) -> Mapping[str, Issuing]:
    """The variables by module, with the timings that the stack file leaves to pgstead."""
    clusters: dict[str, dict[str, PatroniServer]] = {}
    for key, server in parsed.items():
        if isinstance(server, PatroniServer):
            clusters.setdefault(data_of(server).owner, {})[key] = server
    changed = dict(parsed)
    for owner, servers in clusters.items():
        watched = [server for server in servers.values() if has_watchdog(server, context)]
        if not watched or not _is_fitted(owner, watched[0], context):
            continue
        etcd = _etcd_of(watched[0], parsed, context)
        may_lower = all(server.patroni.may_lower_retry_timeout for server in servers.values())
        # All members share retry_timeout, while each has a margin of its own.
        shortest = min(
            fitted(server.patroni.timings, etcd, margin=_is_margin_open(server)).retry_timeout
            for server in watched
        )
        for key, server in servers.items():
            lowered = _with(server, retry_timeout=shortest) if may_lower else server
            timings = fitted(
                lowered.patroni.timings, etcd, margin=_is_margin_open(server), retry_timeout=False
            )
            servers[key] = _with(lowered, watchdog_safety_margin=timings.safety_margin)
        changed |= _with_sufficient_lease(servers, etcd)
    return changed


def _with_sufficient_lease(
    servers: Mapping[str, PatroniServer], etcd: Etcd
) -> Mapping[str, PatroniServer]:
    """The last resort, for an etcd of over three members. The agents stay as fast."""
    if not all(server.patroni.may_raise_ttl for server in servers.values()):
        return servers
    ttl = max(sufficient_ttl(server.patroni.timings, etcd) for server in servers.values())

    def with_lease(server: PatroniServer) -> PatroniServer:
        agent = server.agent.model_copy(update={"stall": server.agent_timings.stall})
        return _with(server.model_copy(update={"agent": agent}), ttl=ttl)

    return {
        key: with_lease(server) if server.patroni.ttl < ttl else server
        for key, server in servers.items()
    }


def watchdog_cautions(
    stack: Stack, parsed: Mapping[str, Issuing], context: Context
) -> Iterator[tuple[str, str]]:
    """A warning for each module whose watchdog may reset a healthy leader."""
    for key, server in parsed.items():
        if not isinstance(server, PatroniServer) or not has_watchdog(server, context):
            continue
        exists = context.recorded(f"machine.{server.name}") is not None
        warning = watchdog_warning(
            Settings(
                patroni=server.patroni.timings,
                etcd=_etcd_of(server, parsed, context),
                agent=server.agent_timings,
            ),
            is_cluster=stack.cluster is not None,
            target=seconds_of(stack.cluster.timings.target) if stack.cluster else None,
            keeps_margin=exists and context.unreachable,  # a changed file replaces the machine
        )
        if warning:
            yield key, warning


def _is_fitted(owner: str, server: PatroniServer, context: Context) -> bool:
    """Whether the cluster is new, or was new when it got its timings."""
    mark = f"watchdog/{owner}"
    if context.materials.recall(mark) is None:
        if context.recorded(owner) not in (None, "creating"):
            return False
        # The state may have been lost: Patroni's file says how it runs.
        running = context.look(server.name, f"{FOLDER}/patroni.yml") or ""
        if f"safety_margin: {HALF_OF_TTL}\n" in running:
            return False
    context.materials.remember(mark, "fitted")
    return True


def _is_margin_open(server: PatroniServer) -> bool:
    return "watchdog_safety_margin" not in server.patroni.model_fields_set


def _with(server: PatroniServer, **timings: float) -> PatroniServer:
    return server.model_copy(update={"patroni": server.patroni.model_copy(update=timings)})


def _etcd_of(server: PatroniServer, parsed: Mapping[str, Issuing], context: Context) -> Etcd:
    """Patroni asks all of its members. One outside the stack is taken to have etcd's defaults."""
    endpoints = server.etcd.endpoints
    hosts = {split_host_port(endpoint)[0] for endpoint in endpoints}
    members = [member for member in parsed.values() if isinstance(member, EtcdServer)]
    tokens = [member.cluster.initial_token for member in members]
    for member in members:
        if context.materials.address(member.name, member.wanted_ip) in hosts:
            count = max(len(endpoints), tokens.count(member.cluster.initial_token))
            return Etcd(members=count, **reads("etcd", member.etcd, module=True))
    return Etcd(members=len(endpoints), heartbeat_interval=0.1, election_timeout=1, round_trip=None)
