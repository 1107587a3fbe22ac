"""What an agent reads in etcd, for tests of its single decisions."""

from __future__ import annotations

import json
from typing import Any

from pgstead.agent.daemon.etcd import EtcdValue
from pgstead.agent.daemon.keys import PRESENCE_KEYS, VOTE_KEYS
from pgstead.agent.failover.observation import EtcdView, Observation, OwnServer, Promise, etcd_view

TERM, LEASE = 10, 7
ADDRESSES = {name: f"192.0.2.{number}" for number, name in enumerate("abcde", 1)}
PROMISE = Promise("a", ADDRESSES["a"], TERM, LEASE, after=20)
STANDBY = OwnServer(standby=True, streamed=True)

Keys = dict[str, EtcdValue | None]
"""None removes a key."""


def stored(value: object, revision: int = 15) -> EtcdValue:
    return EtcdValue(value if isinstance(value, str) else json.dumps(value), revision)


def leader(name: str, term: int = TERM, lease: int = LEASE) -> Keys:
    return {"leader": EtcdValue(name, term, term, lease)}


def config(**changes: object) -> Keys:
    usual = {"ttl": 20, "synchronous_mode": "quorum", "synchronous_mode_strict": True}
    return {"config": stored({**usual, **changes})}


def sync(names: str, quorum: int = 0, of: str = "a") -> Keys:
    return {"sync": stored({"leader": of, "sync_standby": ",".join(names), "quorum": quorum})}


def member(name: str, revision: int = 15, **changes: object) -> Keys:
    said = {
        "conn_url": f"postgres://{ADDRESSES[name]}:5432/postgres",
        "state": "running",
        "role": "primary" if name == "a" else "replica",
        "xlog_location": 100,
    }
    return {f"members/{name}": stored({**said, **changes}, revision)}


def unfit(name: str) -> Keys:
    return {PRESENCE_KEYS + name: stored({"tasks": {"failover": {"unfit": "its disk hangs"}}})}


def votes(
    revision: int = 30, term: int = TERM, position: int = 0, backlog: int = 0, **states: str
) -> Keys:
    wal = {"position": position, "backlog": backlog}
    return {
        VOTE_KEYS + name: stored({"state": state, "term": term, **wal}, revision)
        for name, state in states.items()
    }


def view(*changes: Keys) -> EtcdView:
    """Unless changed, a leads, and its commits wait for either b or c."""
    keys: Keys = {}
    for one in (leader("a"), config(), sync("bc", 1), *map(member, "abc"), *changes):
        keys.update(one)
    return etcd_view({key: one for key, one in keys.items() if one is not None})


def seen(*changes: Keys, **facts: Any) -> Observation:
    """By the standby b, to which the leader is silent."""
    usual = {"me": "b", "view": view(*changes), "server": STANDBY, "leader_failed": True}
    return Observation(**{**usual, **facts})


def promised(*changes: Keys, **facts: Any) -> Observation:
    """By b, once it has cut itself off from a."""
    return seen(*changes, **{"promise": PROMISE, "blocks": True, **facts})
