"""Patroni's keys in an etcd that has lost writes, or all of its data.

None that says who has the latest commits can be trusted. Nor may the leader key be free: a former
leader that still runs as a primary would take it without any check. So it goes to the primary that
has led without etcd, or else to `RECOVERY`, which is no member, until the survivors were compared.
"""

from __future__ import annotations

from collections.abc import Mapping

from pgstead.agent.daemon.keys import (
    ACCEPTED_LOSS_KEY,
    AWAITED_KEY,
    LAST_LEADER_KEY,
    RECOVERY,
    VOTE_KEYS,
    WAL_REPORT_KEYS,
)
from pgstead.clients.etcd import EtcdClient
from pgstead.clients.patroni import NodeStatus
from pgstead.clusters.groups import PatroniScope, status_of
from pgstead.parallel import together

NAMESPACE, IDENTITY = "/service/", "initialize"
"""Below which Patroni keeps its keys unless it is told otherwise, and the one that always stays."""

_STALE = ("leader", "sync", "failsafe", "failover", LAST_LEADER_KEY, ACCEPTED_LOSS_KEY, AWAITED_KEY)
"""`history` and `status` stay: the cluster has come at least that far."""


def patroni_prefixes(client: EtcdClient) -> dict[str, bool]:
    """The prefixes of the Patroni clusters of any stack, and whether each has a leader now."""
    keys = {entry.key for entry in client.range(NAMESPACE)}
    found = (key.removesuffix(IDENTITY) for key in keys if key.endswith(f"/{IDENTITY}"))
    return {prefix: f"{prefix}leader" in keys for prefix in found}


def delete_stale_keys(client: EtcdClient, prefix: str) -> None:
    for key in _STALE:
        client.delete_key(prefix + key)
    for folder in ("members/", VOTE_KEYS, WAL_REPORT_KEYS):
        client.delete_prefix(prefix + folder)


def read_first_holder(scope: PatroniScope) -> str:
    members = {member.name: member for member in scope.members.values()}
    return first_holder(together(status_of, members))


def first_holder(answers: Mapping[str, NodeStatus | None]) -> str:
    """Who gets the leader key, by what each member's Patroni says; None is for a silent one.

    In failsafe mode, every member that could have replaced the primary has just confirmed it.
    """
    running = {name: own for name, own in answers.items() if own and own.state == "running"}
    primaries = [name for name, own in running.items() if own.role == "primary"]
    if len(primaries) != 1:
        return RECOVERY
    primary = running[primaries[0]]
    is_newest = all((own.timeline or 0) <= (primary.timeline or 0) for own in running.values())
    is_confirmed = primary.failsafe or len(running) == len(answers)
    return primaries[0] if is_newest and is_confirmed else RECOVERY
