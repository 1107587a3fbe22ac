"""Facts as JSON, for a bug report and for tests, and as the parts that processes have collected."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import fields, is_dataclass, replace
from typing import Any

from pgstead.agent.health.facts import (
    NOT_ASKED,
    AgentReport,
    BackupFacts,
    BalancerAnswer,
    Cause,
    ClusterFacts,
    EtcdAnswer,
    EtcdFacts,
    Facts,
    Listing,
    MachineFacts,
    PatroniAnswer,
    PoolerQueues,
    Reported,
    Running,
    Unknown,
)
from pgstead.agent.health.finding import Finding, Severity
from pgstead.agent.health.problems import Disk, Memory

_TYPE = "@"

_TYPES = (
    *(Facts, MachineFacts, ClusterFacts, EtcdFacts, BackupFacts, Reported, Unknown),
    *(PatroniAnswer, EtcdAnswer, BalancerAnswer, Running, Listing, Cause),
    *(PoolerQueues, AgentReport, Disk, Memory),
)


def recorded(value: Any) -> Any:
    """Facts, or any part of them, without what was not asked."""
    if isinstance(value, Finding):
        return {_TYPE: "Finding", **{name: getattr(value, name) for name in Finding.__slots__}}
    if is_dataclass(value):
        parts = {part.name: getattr(value, part.name) for part in fields(value)}
        asked = {name: part for name, part in parts.items() if part != NOT_ASKED}
        return {_TYPE: type(value).__name__, **recorded(asked)}
    if isinstance(value, Mapping):
        return {key: recorded(part) for key, part in value.items()}
    return list(map(recorded, value)) if isinstance(value, (tuple, list)) else value


def replayed(record: Any) -> Any:
    """What was `recorded`, with tuples in place of lists."""
    if isinstance(record, list):
        return tuple(map(replayed, record))
    if not isinstance(record, dict):
        return record
    parts = {key: replayed(part) for key, part in record.items() if key != _TYPE}
    name = record.get(_TYPE)
    if name == "Finding":
        return Finding(**{**parts, "severity": Severity(parts["severity"])})
    kind = next((kind for kind in _TYPES if kind.__name__ == name), None)
    # A database may be called "@" too.
    return kind(**parts) if kind else {key: replayed(part) for key, part in record.items()}


def joined_facts(parts: Sequence[Facts]) -> Facts:
    """Where several parts tell of one machine or cluster, the first that has a fact counts."""
    return Facts(
        _by_name(machine for part in parts for machine in part.machines),
        _by_name(cluster for part in parts for cluster in part.clusters),
        _by_name(etcd for part in parts for etcd in part.etcd),
        tuple(backups for part in parts for backups in part.backups),
        tuple(report for part in parts for report in part.reported),
    )


def _by_name(parts: Iterable[Any]) -> tuple[Any, ...]:
    joined: dict[str, Any] = {}
    for part in parts:
        first, nothing = joined.setdefault(part.name, part), type(part)(part.name)
        names = (field.name for field in fields(part))
        lacking = (name for name in names if getattr(first, name) == getattr(nothing, name))
        joined[part.name] = replace(first, **{name: getattr(part, name) for name in lacking})
    return tuple(joined.values())
