"""What an agent knows at one moment. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

from pgstead.agent.daemon.etcd import EtcdValue
from pgstead.agent.daemon.keys import EVENT_KEYS, FAILOVER_KEYS, HOLD_KEY, VOTE_KEYS
from pgstead.agent.failover.cluster import (
    ClusterState,
    Member,
    cluster_state,
    member_in_etcd,
    stored_json,
)

SUSPECTS, REVOKED, WITHDRAWN = "suspects", "revoked", "withdrawn"


@dataclass(frozen=True)
class Vote:
    """What a standby says of the leader of a term, and the revision in which it said so."""

    state: str
    term: int
    revision: int


@dataclass(frozen=True)
class EtcdView:
    """What etcd held at one revision, read through its quorum.

    A `term` lasts as long as the leader's key: it is the revision that created it, or 0. `held`
    names the command that is changing the cluster. `failovers` are the terms that were ended
    lately, each with the member whose agent did it. `keys` is all of it as it was stored.
    """

    cluster: ClusterState
    term: int = 0
    members: Mapping[str, Member] = field(default_factory=dict)
    addresses: Mapping[str, str] = field(default_factory=dict)
    votes: Mapping[str, Vote] = field(default_factory=dict)
    held: str = ""
    failovers: Mapping[int, str] = field(default_factory=dict)
    keys: Mapping[str, EtcdValue] = field(default_factory=dict)

    @property
    def leader(self) -> str:
        return self.cluster.leader.member if self.cluster.leader else ""

    @property
    def address(self) -> str:
        """The leader's; empty if it is not known."""
        return self.addresses.get(self.leader, "")

    @property
    def standbys(self) -> list[Member]:
        """Those that run."""
        return [one for one in self.members.values() if one.name != self.leader and one.running]

    @property
    def known(self) -> set[str]:
        """The members, with those whose key has gone with their lease: their events stay."""
        told = (key[len(EVENT_KEYS) :] for key in self.keys if key.startswith(EVENT_KEYS))
        return {*self.members, *told}

    @property
    def voters(self) -> tuple[str, ...]:
        """The standbys that may confirm the leader's commits."""
        sync = self.cluster.sync
        return sync.standbys if sync and sync.leader == self.leader else ()

    def says(self, member: str) -> str:
        """The member's vote in this term; empty if there is none."""
        vote = self.votes.get(member)
        return vote.state if vote and vote.term == self.term else ""

    def revisions(self, *names: str) -> dict[str, int]:
        """For a transaction that needs those keys unchanged."""
        return {one: self.keys[one].revision if one in self.keys else 0 for one in names}


@dataclass(frozen=True)
class Promise:
    """This standby confirms nothing to the leader of that term. It is on disk before it counts.

    `lease` is the leader's, 0 once it was ended. `after` is the revision of the suspicion that led
    to it.
    """

    leader: str
    address: str
    term: int
    lease: int
    after: int


@dataclass(frozen=True)
class OwnServer:
    """The agent's own PostgreSQL; it is neither `primary` nor `standby` while it is down.

    `streamed` is whether it has streamed since its start: only then has it replayed all WAL on
    its disk, so that it reports its true position. `sender` is the address that it streams from.
    """

    primary: bool = False
    standby: bool = False
    streamed: bool = False
    sender: str = ""


@dataclass(frozen=True)
class Observation:
    """`view` is None without an answer from etcd. `silent` is about the leader of its term.

    `blocks` is whether the packet filter keeps the promise. That is `overdue` once the others had
    enough time to make theirs, or if an earlier process made it. `trouble` is why this agent
    cannot take part. It has `listened` to this term's leader for so many seconds.
    """

    me: str
    view: EtcdView | None
    server: OwnServer
    silent: bool = False
    promise: Promise | None = None
    blocks: bool = False
    overdue: bool = False
    trouble: str = ""
    listened: float = 0.0


def etcd_view(keys: Mapping[str, EtcdValue]) -> EtcdView:
    """Parse the cluster's keys. Without Patroni's configuration, nobody counts as the leader."""
    cluster = cluster_state(keys) or ClusterState()

    def below(prefix: str) -> dict[str, str]:
        return {key[len(prefix) :]: key for key in keys if key.startswith(prefix)}

    def documents(prefix: str) -> dict[str, dict[str, Any]]:
        found = {name: stored_json(keys, key) for name, key in below(prefix).items()}
        return {name: one for name, one in found.items() if isinstance(one, dict)}

    members = documents("members/")
    return EtcdView(
        cluster,
        term=keys["leader"].created if cluster.leader else 0,
        members={name: member_in_etcd(name, one) for name, one in members.items()},
        addresses={
            name: urlsplit(one.get("conn_url") or "").hostname or ""
            for name, one in members.items()
        },
        votes={
            name: Vote(one["state"], one["term"], keys[VOTE_KEYS + name].revision)
            for name, one in documents(VOTE_KEYS).items()
        },
        held=(keys[HOLD_KEY].value or "a command") if HOLD_KEY in keys else "",
        failovers={int(term): keys[key].value for term, key in below(FAILOVER_KEYS).items()},
        keys=keys,
    )
