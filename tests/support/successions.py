"""A cluster whose leader `a` is gone, in a short notation for tables of cases."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.keys import LAST_LEADER_KEY
from pgstead.agent.failover.observation import LastLeader
from pgstead.agent.failover.proof import Roster, WalReport
from pgstead.clusters.patroni.succession import Succession
from support.agent_views import ADDRESSES, Keys, leader, member, stored, view

FREE: Keys = {"leader": None}
"""Nobody has the leader key."""


def wal(position: int, timeline: int = 1, **changes: Any) -> WalReport:
    """Unless changed, of a standby that has replayed its WAL and is told to stream from b."""
    return replace(WalReport(WalEnd(timeline, position), source=ADDRESSES["b"]), **changes)


def note(standbys: str, since: int = 0, *, of: str = "a", timeline: int = 1) -> Keys:
    """What the last leader has noted, after the last change of `sync`."""
    last = LastLeader(of, timeline, tuple(standbys), WalEnd(1, since) if since else None)
    return {LAST_LEADER_KEY: stored(last.to_json(), 16)}


def succession(
    members: str, *changes: Keys, never_lead: str = "", **reports: int | WalReport
) -> Succession:
    """Each letter of `members` is in the stack file; only those with a report run.

    Unless changed, b has the leader key, and a's commits waited for either b or c.
    """
    keys: Keys = {f"members/{name}": None for name in "abc"}
    for name in reports:
        keys |= member(name, role="replica", tags={"nofailover": name in never_lead})
    return Succession(
        view(keys, leader("b"), *changes),
        Roster({name: ADDRESSES[name] for name in members}, frozenset(never_lead)),
        {name: wal(said) if isinstance(said, int) else said for name, said in reports.items()},
    )
