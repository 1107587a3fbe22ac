"""Evidence from several polls. Pure: each poll adds to the evidence so far."""

from __future__ import annotations

from dataclasses import dataclass, replace

from pgstead.agent.failover.cluster import LeaderKey
from pgstead.sentinel.observation import Seen

TRUNCATION = 1.0
"""etcd rounds a lease's remaining time down to seconds: it may be up to so much longer."""

OVERDUE = 1.0
"""A lease is overdue so many seconds after Patroni's `loop_wait`."""


@dataclass(frozen=True, slots=True)
class Evidence:
    """What is known of the holder of one leader key, from looks that followed each other.

    `boot` is the machine's boot that was seen to lead: after it had been seen to run, the lease
    was renewed. `ends` is when the lease ends at the latest, by what was read. `off` counts the
    last looks in a row that found the machine off and the lease not renewed, `silent` those in
    which it ran, at that boot or on a silent host, and neither answered nor renewed; `silent_from`
    is when they began.
    `leaderless` is since when no look found a leader on a machine that may run, and `keyless`
    since when Patroni could have elected one, and no look found the leader key.
    """

    key: LeaderKey | None = None
    boot: str = ""
    running: str = ""
    running_from: float = 0.0
    ends: float | None = None
    off: int = 0
    silent: int = 0
    silent_from: float = 0.0
    leaderless: float | None = None
    keyless: float | None = None

    def after(self, seen: Seen) -> Evidence:
        """The evidence with one more look. Without an answer from etcd, it starts from nothing."""
        if seen.dcs is None:
            return Evidence()
        since = _leaderless(self, seen)
        if seen.key is None:
            may_elect = not (seen.dcs.paused or seen.held)
            keyless = self.keyless if may_elect and self.keyless is not None else seen.at
            return Evidence(leaderless=since, keyless=keyless)
        known = self if seen.key == self.key else Evidence(seen.key)
        known = replace(known, leaderless=since)
        return _counted(_watched(known, seen), seen, renewed=_is_renewed(known, seen))


def _leaderless(known: Evidence, seen: Seen) -> float | None:
    if seen.key is not None and seen.leaders.on is not False:
        return None
    return seen.at if known.leaderless is None else known.leaderless


def _is_renewed(known: Evidence, seen: Seen) -> bool:
    """Whether the lease was renewed: it ends later than before."""
    end = _end(seen)
    return end is None or known.ends is None or end > known.ends + TRUNCATION


def _watched(known: Evidence, seen: Seen) -> Evidence:
    """Add what this look tells about the machine's boot."""
    machine, lease = seen.leaders, seen.dcs.lease if seen.dcs else None
    if not machine.on or machine.host:
        return known
    if machine.boot != known.running:
        return replace(known, boot="", running=machine.boot, running_from=seen.until)
    # The lease was renewed after this boot was first seen, so it is this boot that leads.
    if lease is not None and seen.at + lease.remaining - lease.granted > known.running_from:
        return replace(known, boot=machine.boot)
    return known


def _counted(known: Evidence, seen: Seen, *, renewed: bool) -> Evidence:
    """Count the looks in a row that found the leader off, or silent."""
    machine, end = seen.leaders, _end(seen)
    ends = known.ends if end is None else max(end, known.ends or end)
    off = known.off + 1 if machine.on is False and not renewed else 0
    quiet = seen.leader_answers is False and not renewed and is_overdue(seen)
    same = machine.boot == known.boot or machine.host is not None
    if not (quiet and machine.on and same):
        return replace(known, ends=ends, off=off, silent=0)
    begun = known.silent_from if known.silent else seen.at
    return replace(known, ends=ends, off=off, silent=known.silent + 1, silent_from=begun)


def is_overdue(seen: Seen) -> bool:
    """Whether the leader should have renewed its lease by now."""
    if seen.dcs is None or seen.dcs.lease is None:
        return False
    return seen.dcs.lease.age >= seen.dcs.loop_wait + OVERDUE


def _end(seen: Seen) -> float | None:
    lease = seen.dcs.lease if seen.dcs else None
    return None if lease is None else seen.at + lease.remaining
