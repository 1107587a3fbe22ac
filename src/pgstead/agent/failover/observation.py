"""What an agent knows at one moment: the cluster's keys in etcd, and its own server. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.etcd import EtcdValue
from pgstead.agent.daemon.keys import (
    ACCEPTED_LOSS_KEY,
    AWAITED_KEY,
    FAILOVER_KEYS,
    HOLD_KEY,
    LAST_LEADER_KEY,
    PRESENCE_KEYS,
    RECOVERY,
    VOTE_KEYS,
)
from pgstead.agent.failover.cluster import (
    ClusterState,
    Member,
    cluster_state,
    member_in_etcd,
    stored_json,
)
from pgstead.agent.patroni.skipped_timelines import SKIPPED

SUSPECTS, REVOKED, WITHDRAWN = "suspects", "revoked", "withdrawn"
"""A standby finds that the leader has failed; it has also cut itself off; it takes that back."""

_QUICKLY_FETCHED = 16 << 20
"""Bytes of WAL that a member may lack, and still be preferred to a last choice that has them."""


@dataclass(frozen=True)
class Vote:
    """What a standby says of the leader of a term, and the etcd revision that stored it.

    `position` is how much WAL the standby had then, and `backlog` how much it had yet to replay.
    """

    state: str
    term: int
    revision: int
    position: int = 0
    backlog: int = 0


class LastLeader(NamedTuple):
    """The last member that was allowed to lead, and the highest timeline that was taken.

    `standbys` may have acknowledged commits; some may have left the cluster. The key
    `sync` describes every commit after the position `since`. That is None if it is not known.
    """

    member: str
    timeline: int
    standbys: tuple[str, ...] = ()
    since: WalEnd | None = None

    def to_json(self) -> str:
        return json.dumps(self._asdict())


@dataclass(frozen=True)
class EtcdView:
    """The cluster's keys at one revision, read through etcd's quorum.

    The `term` is the revision that last wrote the leader key, or 0 without one. `held` names the
    command that is changing the cluster. `failovers` are the terms that the agents ended recently,
    each with the member whose agent did it. `unfit` are the members that their agents find unable
    to lead, each with the reason. `last_choices` should lead only if no other member can; while a
    command chooses the leader, there are none. `keys` has all values as they are stored.
    """

    cluster: ClusterState
    term: int = 0
    members: Mapping[str, Member] = field(default_factory=dict)
    addresses: Mapping[str, str] = field(default_factory=dict)
    votes: Mapping[str, Vote] = field(default_factory=dict)
    held: str = ""
    failovers: Mapping[int, str] = field(default_factory=dict)
    keys: Mapping[str, EtcdValue] = field(default_factory=dict)
    last_leader: LastLeader | None = None
    unfit: Mapping[str, str] = field(default_factory=dict)
    loss_accepted_for: str = ""
    last_choices: frozenset[str] = frozenset()

    @property
    def leader(self) -> str:
        """The member in the leader key; it may not be promoted yet."""
        return self.cluster.leader.member if self.cluster.leader else ""

    @property
    def is_recovering(self) -> bool:
        """Whether no member may lead before `pgstead failover` has compared them."""
        return "leader" in self.keys and self.keys["leader"].value == RECOVERY

    @property
    def address(self) -> str:
        """The leader's address; empty if it is not known."""
        return self.addresses.get(self.leader, "")

    @property
    def last_timeline(self) -> int:
        """The highest timeline that a promotion has recorded, here or at another site."""
        noted = self.last_leader.timeline if self.last_leader else 0
        other_sites = (stored_json(self.keys, "config") or {}).get(SKIPPED) or 0
        return max(1, self.cluster.timeline, noted, int(other_sites))

    @property
    def guard_awaits(self) -> tuple[str, ...]:
        """The members for which the guard of this term has said that it waits."""
        note = stored_json(self.keys, AWAITED_KEY)
        is_current = isinstance(note, dict) and note.get("term") == self.term
        return tuple(note["members"]) if is_current else ()

    @property
    def standbys(self) -> list[Member]:
        """The other members whose PostgreSQL runs."""
        others = (member for member in self.members.values() if member.name != self.leader)
        return [member for member in others if member.running]

    @property
    def voters(self) -> tuple[str, ...]:
        """The standbys that may acknowledge the leader's commits: any, if `sync` names none."""
        sync = self.cluster.sync
        named = sync.standbys if sync and sync.leader == self.leader else ()
        return named or tuple(member.name for member in self.standbys)

    def vote_of(self, member: str) -> str:
        """The member's vote in this term; empty if there is none."""
        vote = self.votes.get(member)
        return vote.state if vote and vote.term == self.term else ""

    def may_lead(self, name: str) -> bool:
        """Whether that member's Patroni runs, its tags allow it to lead, and it is not sick."""
        member = self.members.get(name)
        return bool(member and member.running and member.eligible and name not in self.unfit)

    def best_of(self, ends: Mapping[str, WalEnd], backlogs: Mapping[str, int]) -> str:
        """Of those members that may lead, the one with most WAL; empty if there is none.

        A last choice gives way to a member that is nearly as far, whose guard fetches the rest.
        Among equals, the one with least to replay is promoted soonest.
        """

        def rank(name: str) -> tuple[int, ...]:
            timeline, position = ends[name]
            position -= _QUICKLY_FETCHED if name in self.last_choices else 0
            return timeline, position, self.members[name].priority, -backlogs[name]

        return max(sorted(filter(self.may_lead, ends)), key=rank, default="")

    def revisions(self, *names: str) -> dict[str, int]:
        """The revisions of those keys, for a transaction that needs them unchanged."""
        return {name: self.keys[name].revision if name in self.keys else 0 for name in names}

    def sync_rewritten(self) -> dict[str, str]:
        """Values that write `sync` again, so that a change that the old leader has prepared fails.

        The leader's note is written with it if it is valid, so that it stays valid.
        """
        noted = self.last_leader is not None and self.last_leader.since is not None
        names = ("sync", LAST_LEADER_KEY) if noted else ("sync",)
        return {name: self.keys[name].value for name in names if name in self.keys}


@dataclass(frozen=True)
class Promise:
    """This standby acknowledges nothing to the leader of that term. It is on disk before it counts.

    `lease` is the leader's lease, or 0 once it was ended. `after` is the revision of the suspicion
    that led to the promise.
    """

    leader: str
    address: str
    term: int
    lease: int
    after: int


@dataclass(frozen=True)
class OwnServer:
    """The agent's own PostgreSQL. It is neither `primary` nor `standby` while it is down.

    `streamed` is whether it has streamed since its start: only then has it replayed all WAL on
    its disk, so that `position` is its true end of WAL. `sender` is the address it streams from,
    and `backlog` the bytes that it has yet to replay.
    """

    primary: bool = False
    standby: bool = False
    streamed: bool = False
    sender: str = ""
    position: int = 0
    backlog: int = 0


@dataclass(frozen=True)
class Observation:
    """All that `decision.next_step` depends on. `view` is None without an answer from etcd.

    `leader_failed` is whether the leader of the view's term is silent, sick or full;
    `failed_long` is whether that has lasted for Patroni's `ttl`. `blocks` is whether the packet
    filter keeps the promise. The promise is `overdue` once the others have had enough time to make
    theirs, or if an earlier process made it. `trouble` is why this agent cannot take part.
    `leader_needed` is whether the guard would wait for the leader that has failed.
    """

    me: str
    view: EtcdView | None
    server: OwnServer
    leader_failed: bool = False
    failed_long: bool = False
    promise: Promise | None = None
    blocks: bool = False
    overdue: bool = False
    trouble: str = ""
    leader_needed: bool = False


def etcd_view(keys: Mapping[str, EtcdValue]) -> EtcdView:
    """Parse the cluster's keys. Without Patroni's configuration, nobody counts as the leader."""
    cluster = cluster_state(keys) or ClusterState()

    def below(prefix: str) -> dict[str, str]:
        return {key[len(prefix) :]: key for key in keys if key.startswith(prefix)}

    def documents(prefix: str) -> dict[str, dict[str, Any]]:
        parsed = {name: stored_json(keys, key) for name, key in below(prefix).items()}
        return {name: document for name, document in parsed.items() if isinstance(document, dict)}

    def reported(fact: str) -> dict[str, Any]:
        return {
            name: facts[fact]
            for name, presence in documents(PRESENCE_KEYS).items()
            for facts in presence.get("tasks", {}).values()
            if facts.get(fact)
        }

    members = documents("members/")
    return EtcdView(
        cluster,
        term=cluster.leader.revision if cluster.leader else 0,
        members={name: member_in_etcd(name, document) for name, document in members.items()},
        addresses={
            name: urlsplit(document.get("conn_url") or "").hostname or ""
            for name, document in members.items()
        },
        votes={
            name: Vote(
                vote["state"],
                vote["term"],
                keys[VOTE_KEYS + name].revision,
                vote.get("position", 0),
                vote.get("backlog", 0),
            )
            for name, vote in documents(VOTE_KEYS).items()
        },
        held=(keys[HOLD_KEY].value or "a command") if HOLD_KEY in keys else "",
        failovers={int(term): keys[key].value for term, key in below(FAILOVER_KEYS).items()},
        keys=keys,
        last_leader=_last_leader(keys),
        unfit=reported("unfit"),
        loss_accepted_for=keys[ACCEPTED_LOSS_KEY].value if ACCEPTED_LOSS_KEY in keys else "",
        last_choices=frozenset(() if HOLD_KEY in keys else reported("last_choice")),
    )


def takeover_problems(tasks: Mapping[str, Mapping[str, Any]]) -> list[str]:
    """What keeps a member from taking over, by the reports of its agent's tasks."""
    reported = ((facts.get("unfit"), *facts.get("problems", ())) for facts in tasks.values())
    return list(dict.fromkeys(problem for problems in reported for problem in problems if problem))


def _last_leader(keys: Mapping[str, EtcdValue]) -> LastLeader | None:
    """The note's position counts only if `sync` was not written after it."""
    note = stored_json(keys, LAST_LEADER_KEY)
    try:
        is_current = "sync" in keys and keys["sync"].revision <= keys[LAST_LEADER_KEY].revision
        since = WalEnd(*note["since"]) if is_current and note["since"] else None
        return LastLeader(note["member"], int(note["timeline"]), tuple(note["standbys"]), since)
    except (KeyError, TypeError, ValueError):
        return None
