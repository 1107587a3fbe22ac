"""How long a healthy member may not feed its watchdog, and the timings that allow for that.

Only the holder of the leader key has an armed watchdog. Patroni feeds it in each round, after it
has renewed the lease, or after that has failed and every member has confirmed the leader (failsafe
mode). A promotion with its guard, a switchover and a restart run beside these rounds, and a pause
disarms the watchdog. So the longest gap is the time that Patroni takes to give up on etcd.
"""

from __future__ import annotations

import math
from dataclasses import replace

from pgstead.timings.settings import Etcd, Patroni, Settings

HALF_OF_TTL = -1
LEAST_RETRY_TIMEOUT = 3

LEAST_ATTEMPTS = 3
"""Patroni asks the members of a smaller etcd repeatedly."""

FAILSAFE_REQUEST = 2
"""Seconds that the leader waits for a member's confirmation (`call_failsafe_member`)."""

VERDICT = 2 * FAILSAFE_REQUEST
"""Seconds for two such requests; without failsafe mode, for PostgreSQL to end its sessions."""


def longest_gap(patroni: Patroni, etcd: Etcd | None) -> int:
    """The most seconds between two feeds of a healthy member.

    A call that fails tries each of etcd's n members, and then asks them for the list of members
    (`api_execute` in patroni.dcs.etcd). It is worst if etcd fails during a round, and one member is
    left that has no quorum and is asked last. Then these requests time out, one after another:

    - 2n - 1 for the first key that this round still writes (`agent/patroni/etcd_writes.py`);
    - n - 1 until Patroni has read the cluster's keys again;
    - 2n - 1 for the lease, in the next round (`update_leader`).

    If no member is left, the reading fails, and Patroni gives up earlier.
    """
    waiting = (5 * _attempts(etcd) - 3) * request_timeout(patroni, etcd)
    return math.ceil(round(patroni.loop_wait + waiting + VERDICT, 3))


def gap_with_quorum(patroni: Patroni, etcd: Etcd | None) -> float:
    """The same if one member of etcd is silent: it is asked for the lease, and twice for a list."""
    return patroni.loop_wait + 3 * request_timeout(patroni, etcd)


def resets_healthy_leader(patroni: Patroni, etcd: Etcd | None) -> bool:
    """Whether the watchdog may fire only because etcd is lost."""
    return patroni.watchdog_mode != "off" and patroni.watchdog_timeout < longest_gap(patroni, etcd)


def fitted(
    patroni: Patroni, etcd: Etcd | None, *, margin: bool = True, retry_timeout: bool = True
) -> Patroni:
    """The nearest timings with the same lease that reset no healthy leader, or come closest.

    The flags say what may be lowered. The margin goes first, since a shorter `retry_timeout` also
    gives a slow etcd less time. That always outlasts an election, and stays at a second for each
    member, below which Patroni is no faster.
    """
    election = math.floor(2 * etcd.election_timeout) + 1 if etcd else 0
    longest = int(patroni.retry_timeout)
    least = max(LEAST_RETRY_TIMEOUT, _attempts(etcd), election) if retry_timeout else longest
    candidate = patroni
    for seconds in range(longest, min(least, longest) - 1, -1):
        candidate = replace(patroni, retry_timeout=seconds)
        if margin and resets_healthy_leader(candidate, etcd):
            later = replace(candidate, safety_margin=_least_margin(candidate, etcd))
            candidate = max(candidate, later, key=lambda timings: timings.watchdog_timeout)
        if not resets_healthy_leader(candidate, etcd):
            break
    return candidate


def advised(settings: Settings, *, margin: bool = True, retry_timeout: bool = True) -> Patroni:
    """`fitted`, with a longer lease where that is not enough.

    No change lets the watchdog fire sooner or makes the gap longer, so a running cluster may take
    them in any order.
    """
    assert settings.patroni is not None  # noqa: S101 - only Patroni has a watchdog
    patroni = fitted(settings.patroni, settings.etcd, margin=margin, retry_timeout=retry_timeout)
    return replace(patroni, ttl=sufficient_ttl(patroni, settings.etcd))


def sufficient_ttl(patroni: Patroni, etcd: Etcd | None) -> int:
    """The shortest lease, from the present one on, that resets no healthy leader."""
    if not resets_healthy_leader(patroni, etcd):
        return int(patroni.ttl)
    gap = longest_gap(patroni, etcd)
    ttl = 2 * gap if patroni.safety_margin == HALF_OF_TTL else gap + patroni.safety_margin
    return math.ceil(ttl)


def _least_margin(patroni: Patroni, etcd: Etcd | None) -> int:
    """The feed follows the renewal by a write of the leader's status, or by a confirmation."""
    return math.ceil(request_timeout(patroni, etcd)) + FAILSAFE_REQUEST


def _attempts(etcd: Etcd | None) -> int:
    return max(LEAST_ATTEMPTS, etcd.members if etcd else 0)


def request_timeout(patroni: Patroni, etcd: Etcd | None) -> float:
    """Seconds that Patroni waits for one member of etcd (`_calculate_timeouts`)."""
    return max(1.0, patroni.retry_timeout / _attempts(etcd))
