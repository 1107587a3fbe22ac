"""Makes the member with restored or upgraded data the leader, without the promotion guard's proof.

That is sound only until the data has had its first leader. From then on any member may have commits
that this one lacks, so a command that is run again leaves the choice to Patroni and the guard.
"""

from __future__ import annotations

from collections.abc import Mapping

from pgstead.agent.daemon.keys import LAST_LEADER_KEY
from pgstead.agent.failover.observation import EtcdView, LastLeader
from pgstead.clients.etcd import EtcdClient, encoded
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni.stale_keys import IDENTITY

LEADER_KEYS = ("leader", "sync", "status", "failsafe", "history", "optime/leader")
"""Patroni's keys that name a leader or a WAL position; other data makes them wrong."""


def describes(view: EtcdView, system: str | None, timeline: int = 0) -> bool:
    """Whether etcd's keys are about that data already, so that they tell who may lead.

    An upgrade gives the data another system identifier, and a restore a higher timeline than any
    that etcd knows. Without `system`, the identifier is the one in etcd.
    """
    identity = view.keys.get(IDENTITY)
    is_same = not system or (identity is not None and identity.value == system)
    return is_same and timeline <= view.last_timeline


def last_to_lead(view: EtcdView, scope: PatroniScope) -> str:
    """The machine that the guard promotes without a witness; empty if there is none."""
    name = view.last_leader and view.last_leader.member
    return next((machine for machine, member in scope.members.items() if member.name == name), "")


def forget_leader(
    client: EtcdClient, prefix: str, leader: str = "", values: Mapping[str, str] | None = None
) -> None:
    """Delete the keys that name a leader or a WAL position, and write `values`, all or nothing.

    The data of the member `leader` counts from now on, so its promotion needs no other member.
    """
    noted = {LAST_LEADER_KEY: LastLeader(leader, timeline=0).to_json()} if leader else {}
    keys = {**dict.fromkeys((LAST_LEADER_KEY, *LEADER_KEYS)), **noted, **(values or {})}
    steps = [
        {"request_delete_range": {"key": encoded(prefix + key)}}
        if value is None
        else {"request_put": {"key": encoded(prefix + key), "value": encoded(value)}}
        for key, value in keys.items()
    ]
    client.delete_prefix(f"{prefix}members/")
    client.call("/v3/kv/txn", {"success": steps})
