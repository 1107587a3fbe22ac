"""PostgreSQL's settings that say for which standbys commits and subscribers wait."""

from __future__ import annotations

from collections.abc import Iterable

COMMITS, SUBSCRIBERS = "synchronous_standby_names", "synchronized_standby_slots"

NAMESAKES = "pgstead.namesakes"
"""Lists the members whose names other receivers of WAL use; see `patroni/namesakes.py`."""

ALIAS = "$member"
"""Ends the `application_name` of such a member."""

MEMBER_NAME = f"""CASE WHEN application_name = ANY(string_to_array(
current_setting('{NAMESAKES}', true), ',')) THEN ''
ELSE replace(application_name, '{ALIAS}', '') END"""
"""For pg_stat_replication: a member's own name, and none for its namesake."""

IS_STANDBY = "pid IN (SELECT active_pid FROM pg_catalog.pg_replication_slots WHERE datoid IS NULL)"
"""For pg_stat_replication, in which a subscriber or a copy may have a member's name."""

HOLDS_SINCE = 170000
"""The first version that can hold subscribers back. It does so only for a slot with `failover`."""


def any_of(members: Iterable[str]) -> str:
    """The value of `COMMITS` with which one of these members is enough."""
    return "ANY 1 ({})".format(",".join(f'"{name}"' for name in sorted(members)))
