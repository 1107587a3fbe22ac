"""Gives Patroni's leader key to a member, without an election."""

from __future__ import annotations

from collections.abc import Mapping

from pgstead.agent.daemon.etcd import Etcd

TAKE_OVER_SECONDS = 5
"""The key expires after this time unless the member's Patroni has moved it to its own lease."""


def give_leader_key(
    etcd: Etcd,
    member: str,
    unchanged: Mapping[str, int],
    also: Mapping[str, str] | None = None,
    leases: Mapping[str, int] | None = None,
) -> bool:
    """Write the key, and `also` those, if the `unchanged` keys have those revisions.

    A Patroni that finds its name in the key promotes its server, and all others follow it. If the
    key were deleted instead, a leader that still runs would win the election for it.
    """
    leases = {**(leases or {}), "leader": etcd.grant(TAKE_OVER_SECONDS)}
    return etcd.write({**(also or {}), "leader": member}, leases=leases, unchanged=unchanged)
