"""Asks, from a member's machine, for whom a cluster without a leader waits."""

from __future__ import annotations

from contextlib import closing, suppress

from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.failover.observation import EtcdView, etcd_view
from pgstead.agent.failover.proof import Roster, addresses_of
from pgstead.agent.failover.succession import awaited_members, lacks_leader
from pgstead.agent.failover.wal_reports import read_wal_reports


def read_view(member: LocalMember) -> EtcdView | None:
    """The cluster's keys, with that member's login; None if no member of etcd answers."""
    assert member.etcd is not None  # noqa: S101 - it is a member of a cluster
    with closing(Etcd(member.etcd, member.address, timeout=2.0)) as etcd:
        for _ in member.etcd.endpoints:
            with suppress(OSError):
                return etcd_view(etcd.read())
    return None


def ask_awaited(member: LocalMember, view: EtcdView | None, roster: Roster) -> tuple[str, ...]:
    """The `awaited_members`, as that member's machine sees them. It needs no agent."""
    if view is None or not lacks_leader(view):
        return ()
    return awaited_members(view, roster, read_wal_reports(member, addresses_of(view, roster)))
