"""Whether a cluster follows another site, or is followed by one, as its leader sees it. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from pgstead.agent.common.units import format_size, rough_span
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.limits import SITE_LAG_SECONDS, STANDBY_LAG, WAL_FILE

REPLACED = "pgstead_replaced"
"""In `standby_cluster` of a closed site (`patroni/lost_site.py`): the other site's timeline."""

SITES_QUERY = """
SELECT to_json(facts) FROM (SELECT pg_is_in_recovery() AS standby,
  current_setting('recovery_min_apply_delay') <> '0' AS delayed,
  pg_read_file('patroni.dynamic.json', 0, 1048576, true)::json
    #> '{standby_cluster,pgstead_replaced}' AS replaced,
  (SELECT one FROM (
    SELECT sender_host AS host, greatest(latest_end_lsn - pg_last_wal_replay_lsn(), 0) AS lag,
      greatest(extract(epoch FROM now() - pg_last_xact_replay_timestamp()), 0) AS seconds
    FROM pg_stat_wal_receiver WHERE status = 'streaming') one) AS source,
  (SELECT one FROM (
    SELECT active, coalesce(wal_status = 'lost', false) AS lost,
      greatest(pg_current_wal_lsn() - coalesce(replay_lsn, restart_lsn), 0) AS lag,
      coalesce(extract(epoch FROM replay_lag), 0) AS seconds
    FROM pg_replication_slots LEFT JOIN pg_stat_replication ON pid = active_pid
    WHERE slot_name = 'pgstead_site' AND NOT pg_is_in_recovery()) one) AS follower) facts"""
"""The `source` that a standby streams from, and a primary's `follower`; `lag` is in bytes."""


def replaced_on(config: Mapping[str, Any]) -> int:
    """The value of `REPLACED` in Patroni's dynamic configuration; 0 unless the site is closed."""
    return int((config.get("standby_cluster") or {}).get(REPLACED) or 0)


def closed_problem(cluster: str, closed: str, leading: str) -> Finding:
    return Finding(
        f"{closed} is closed to applications, since {leading} was promoted without it",
        "closed",
        f"`pgstead promote --discard {closed}` with the stack file of {leading} makes it follow",
        cluster=cluster,
    )


def lag_words(one: Mapping[str, Any]) -> str:
    """How far a site is behind."""
    long = one["lag"] >= 2 * WAL_FILE and one["seconds"] >= SITE_LAG_SECONDS
    return f"{format_size(one['lag'])}{' and ' + rough_span(one['seconds']) if long else ''} behind"


def _is_behind(one: Mapping[str, Any]) -> bool:
    least = 2 * WAL_FILE if one["seconds"] >= SITE_LAG_SECONDS else STANDBY_LAG
    return bool(one["lag"] >= least)


def source_problems(
    cluster: str, machine: str, facts: Mapping[str, Any], file: object, other: str
) -> Iterator[Finding]:
    """Those of a cluster that follows the `other` site, by the facts of its standby leader."""
    source = facts["source"]
    if facts.get("replaced"):
        yield closed_problem(cluster, cluster, other)
    elif facts["standby"] and not source:
        yield Finding(
            f"{cluster} no longer follows {other}: {machine} receives no WAL",
            "source",
            f"`pgstead logs {file} {machine}` says why. If {other} is lost,"
            f" `pgstead promote {file}` lets this site take writes",
            cluster=cluster,
        )
    elif source and _is_behind(source) and not facts["delayed"]:
        yield Finding(
            f"{cluster} is {lag_words(source)} {other}",
            "source_lag",
            "look for a slow network between the sites, or a slow disk or long queries on"
            f" {machine}",
            key="source lag",
            cluster=cluster,
        )


def follower_problems(cluster: str, facts: Mapping[str, Any], other: str) -> Iterator[Finding]:
    """Those of the `other` site, which is to follow a cluster, by the facts of its primary."""
    one, hint = facts["follower"], f"see `pgstead status` of {other}"
    if not one:
        return
    if one["lost"]:
        words = "cannot follow any more: the WAL that it needs is gone"
        hint = "destroy and recreate it"
    elif not one["active"]:
        words = f"does not follow, and {format_size(one['lag'])} of WAL are kept for it"
    elif _is_behind(one):
        words = f"is {lag_words(one)}"
    else:
        return
    yield Finding(f"the site {other} {words}", "follower", hint, cluster=cluster)
