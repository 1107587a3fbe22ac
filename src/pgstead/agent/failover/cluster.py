"""What Patroni wrote into etcd, as the agents and the sentinel read it. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Any, Protocol

FOLLOWS = "the cluster follows another site"

PATRONIS_LAG = 1048576
"""Patroni's `maximum_lag_on_failover` where none is given (patroni.global_config)."""


class Mode(str, Enum):
    """The cluster's replication mode, as in Patroni's dynamic configuration."""

    ASYNCHRONOUS = "off"
    SYNCHRONOUS = "on"
    QUORUM = "quorum"


@dataclass(frozen=True)
class LeaderKey:
    """The leader's key in etcd: who holds it, the revision that wrote it, and its lease.

    Renewing the lease changes none of them; a Patroni that starts again writes the key with
    another lease before it leads (patroni.dcs.etcd3, `_update_leader`).
    """

    member: str
    revision: int
    lease: int


@dataclass(frozen=True)
class Sync:
    """Patroni's key `sync`: the standbys that commits waited for.

    `quorum` is how many other `members` a candidate must see.
    """

    leader: str
    standbys: tuple[str, ...] = ()
    quorum: int = 0

    @property
    def members(self) -> frozenset[str]:
        """The members that vote."""
        return frozenset((self.leader, *self.standbys))


@dataclass(frozen=True)
class ClusterState:
    """Patroni's keys at one revision, but for those of the members.

    `leader` is None where nobody leads. `failover` tells that a switchover or failover was asked
    for, `failsafe` who takes part in failsafe mode (None where it is off), `timeline` the last one
    that the history knows of (0 for none). `position` is how far the leader was when it last told,
    and `most_lag` how much of that a candidate may lack, in bytes. A commit waits for `node_count`
    standbys; with `strict`, also while there are none. A cluster that `follows` another site has
    no commits, and Patroni ignores its synchronous mode.
    """

    leader: LeaderKey | None = None
    sync: Sync | None = None
    mode: Mode = Mode.ASYNCHRONOUS
    paused: bool = False
    failover: bool = False
    failsafe: frozenset[str] | None = None
    timeline: int = 0
    position: int = 0
    most_lag: int = PATRONIS_LAG
    loop_wait: int = 10
    ttl: int = 30
    strict: bool = False
    node_count: int = 1
    follows: bool = False

    @property
    def is_strict(self) -> bool:
        """Whether every commit waits for a standby."""
        return self.mode is not Mode.ASYNCHRONOUS and self.strict and not self.follows


@dataclass(frozen=True)
class Member:
    """What a Patroni member says of itself; `answers` is false where nothing came back.

    `streams` tells that it receives WAL, `position` how much it has, in bytes. `failsafe` is
    whether a leader without etcd told it a moment ago that it goes on. Of members that are as far,
    the one with the highest `priority` leads.
    """

    name: str
    answers: bool
    running: bool = False
    primary: bool = False
    streams: bool = False
    position: int = 0
    timeline: int = 0
    paused: bool = False
    failsafe: bool = False
    eligible: bool = True
    priority: int = 1


class Stored(Protocol):
    """A key's value in etcd, the revision that wrote it, and its lease."""

    @property
    def value(self) -> str: ...
    @property
    def revision(self) -> int: ...
    @property
    def lease(self) -> int: ...


def cluster_state(patroni: Mapping[str, Stored]) -> ClusterState | None:
    """Parse Patroni's keys, given without their prefix.

    None if the dynamic configuration is missing or unreadable: without it, nobody knows whether
    Patroni is paused.
    """
    config = stored_json(patroni, "config")
    if not isinstance(config, Mapping):
        return None
    has_failsafe = switch_text(config.get("failsafe_mode")) == "on"
    return ClusterState(
        leader=_leader_in(patroni.get("leader")),
        sync=_sync_in(stored_json(patroni, "sync")),
        mode=_mode_in(config),
        paused=switch_text(config.get("pause")) == "on",
        failover=_is_asked_for(patroni),
        failsafe=_failsafe_in(patroni) if has_failsafe else None,
        timeline=_timeline_in(patroni),
        position=_position_in(patroni),
        most_lag=_whole_number(config.get("maximum_lag_on_failover"), PATRONIS_LAG),
        loop_wait=_whole_number(config.get("loop_wait"), 10),
        ttl=_whole_number(config.get("ttl"), 30),
        strict=switch_text(config.get("synchronous_mode_strict")) == "on",
        node_count=max(_whole_number(config.get("synchronous_node_count"), 1), 1),
        follows=bool(config.get("standby_cluster")),
    )


def member_in_etcd(name: str, document: Mapping[str, Any]) -> Member:
    """What a member last wrote into its key (`touch_member` in patroni.ha, and patroni.tags)."""
    tags = document.get("tags") or {}
    priority = _whole_number(tags.get("failover_priority"), 1)
    barred = priority <= 0 if tags.get("nofailover") is None else bool(tags["nofailover"])
    return Member(
        name,
        answers=True,
        running=document.get("state") == "running",
        primary=document.get("role") in ("primary", "master"),
        streams=document.get("replication_state") == "streaming",
        position=_whole_number(document.get("xlog_location"), 0),
        timeline=_whole_number(document.get("timeline"), 0),
        paused=bool(document.get("pause")),
        eligible=not barred,
        priority=priority,
    )


def switch_text(value: object) -> str:
    """A switch in one spelling, as Patroni understands it: on, off, or the value itself."""
    text = str(value or "off").lower()
    return {"true": "on", "yes": "on", "1": "on", "false": "off", "no": "off"}.get(text, text)


def _leader_in(stored: Stored | None) -> LeaderKey | None:
    return None if stored is None else LeaderKey(stored.value, stored.revision, stored.lease)


def _sync_in(document: Any) -> Sync | None:
    """Like `patroni.dcs.SyncState`: None without a leader, or if the quorum is not a number."""
    if not isinstance(document, Mapping) or not document.get("leader"):
        return None
    quorum = _whole_number(document.get("quorum") or 0, -1)
    names = str(document.get("sync_standby") or "").split(",")
    standbys = tuple(name.strip() for name in names if name.strip())
    return Sync(str(document["leader"]), standbys, quorum) if quorum >= 0 else None


def _is_asked_for(patroni: Mapping[str, Stored]) -> bool:
    """Whether a switchover or failover is requested; after one, an empty document stays."""
    request = stored_json(patroni, "failover")
    if isinstance(request, Mapping):
        return bool(request.get("leader") or request.get("member"))
    return bool(_stored_text(patroni, "failover").strip())


def _mode_in(config: Mapping[str, Any]) -> Mode:
    text = switch_text(config.get("synchronous_mode"))
    return Mode(text) if text in ("on", "quorum") else Mode.ASYNCHRONOUS


def _failsafe_in(patroni: Mapping[str, Stored]) -> frozenset[str] | None:
    """The members of failsafe mode; Patroni ignores an unreadable document, too."""
    members = stored_json(patroni, "failsafe")
    return frozenset(map(str, members)) if isinstance(members, Mapping) else None


def _timeline_in(patroni: Mapping[str, Stored]) -> int:
    """The current timeline: one more than the last in the history."""
    history = stored_json(patroni, "history")
    if not isinstance(history, list) or not history or not isinstance(history[-1], list):
        return 0
    return _whole_number(history[-1][0], -1) + 1


def _position_in(patroni: Mapping[str, Stored]) -> int:
    """The leader's last known position; Patroni before 2.1 wrote it as a plain number."""
    status = stored_json(patroni, "status" if _stored_text(patroni, "status") else "optime/leader")
    return _whole_number(status.get("optime") if isinstance(status, Mapping) else status, 0)


def stored_json(keys: Mapping[str, Stored], name: str) -> Any:
    try:
        return json.loads(_stored_text(keys, name))
    except ValueError:
        return None


def _stored_text(keys: Mapping[str, Stored], name: str) -> str:
    return keys[name].value if name in keys else ""


def _whole_number(value: Any, otherwise: int) -> int:
    try:
        return int(value)
    except (TypeError, ValueError):
        return otherwise
