"""PostgreSQL's settings that say for which standbys commits and subscribers wait."""

from __future__ import annotations

from collections.abc import Iterable

COMMITS, SUBSCRIBERS = "synchronous_standby_names", "synchronized_standby_slots"

HOLDS_SINCE = 170000
"""The first version that can hold subscribers back. It does so only for a slot with `failover`."""


def any_of(members: Iterable[str]) -> str:
    """The value of `COMMITS` with which one of these members is enough."""
    return "ANY 1 ({})".format(",".join(f'"{name}"' for name in sorted(members)))
