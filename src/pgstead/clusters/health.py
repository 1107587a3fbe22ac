"""Whether clusters are healthy enough to restart one of their stack's machines."""

from __future__ import annotations

from collections.abc import Iterable

from pgstead.clients.etcd import OUT_OF_SPACE
from pgstead.clusters.etcd import view as etcd_view
from pgstead.clusters.groups import EtcdCluster, Groups, PatroniScope, group
from pgstead.clusters.patroni import view as patroni_view
from pgstead.machine import Machine


def troubles(groups: Groups, *, without: str = "", space: bool = True) -> list[str]:
    """Why these clusters are not healthy; with `space`, an etcd that accepts no writes is not.

    One machine may be left out. Patroni's failsafe mode keeps a leader running without etcd only
    while all members of its cluster answer, and the other way round. So a restart anywhere in a
    stack waits for the health of every cluster in it.
    """
    reasons = [_etcd(cluster, without, space=space) for cluster in groups.etcd.values()]
    reasons += [_patroni(scope, without) for scope in groups.patroni.values()]
    return [reason for reason in reasons if reason]


def _etcd(cluster: EtcdCluster, without: str, *, space: bool) -> str:
    view = etcd_view.glance(cluster.without(without))
    member = cluster.members.get(without)
    left_out = etcd_view.peer_url(member) if member else ""
    if view is None:
        return f"{cluster.address}: no member answers" if cluster.without(without).members else ""
    ill = [s.name or s.peer_url for s in view.seats if not s.healthy and s.peer_url != left_out]
    if ill:
        return f"{cluster.address}: not healthy: {', '.join(ill)}"
    return f"{cluster.address}: {OUT_OF_SPACE}" if space and view.no_space else ""


def _patroni(scope: PatroniScope, without: str) -> str:
    others = scope.without(without)
    if not others.members:
        return ""
    view = patroni_view.look(others)
    if view is None:
        return f"{scope.address}: no member answers"
    member = scope.members.get(without)
    trouble = view.trouble(but=member.name if member else "")
    return f"{scope.address}: {trouble}" if trouble else ""


def leaders(machines: Iterable[Machine]) -> frozenset[str]:
    """The addresses of machines whose Patroni leads: restarted last, they move only once."""
    found = set()
    for scope in group(machines).patroni.values():
        asked = patroni_view.ask(scope)
        leader = asked[0].leader if asked else None
        machine = scope.machine_of(leader.name) if leader else None
        if machine:
            found.add(f"machine.{machine}")
    return frozenset(found)
