"""Etcd, PostgreSQL and Patroni, as far as failover needs them: the world of the agents' model.

Each process is a generator that may be held up, or ended, wherever it yields. It yields how many
ticks it sleeps; a tick is about half a second. The world knows what nobody in it does: which writes
were confirmed. It raises `Violation` as soon as one is lost, or a replaced leader confirms one.

Patroni is that of 4.1, with its own code for the key `sync`, and the real promotion guard.
Standbys lag, and report too little WAL after a restart. A leader goes on after its lease has
expired, until its Patroni notices. Patroni is granted only that a loop takes less than `ttl`.
Failsafe mode is left out.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Generator, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from random import Random
from typing import Any

from patroni.collections import CaseInsensitiveSet
from patroni.quorum import QuorumError, QuorumStateResolver

from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.etcd import EtcdValue
from pgstead.agent.failover.cluster import ClusterState, Member, Mode, Sync, cluster_state
from pgstead.agent.failover.leader_key import TAKE_OVER_SECONDS
from pgstead.agent.failover.observation import EtcdView, etcd_view
from pgstead.agent.failover.proof import Roster, WalReport
from pgstead.agent.failover.succession import (
    FetchWal,
    HandOver,
    Promote,
    guard_step,
    promotion_record,
)
from pgstead.sentinel.election import _wins

Process = Iterator[int]
Guard = Callable[..., object]
"""As `guard_step`."""

TTL = 24
ETCD = "etcd"
NO_WAL = WalEnd(0, 0)
_PATRONIS_KEYS = {"leader", "sync", "config", "history"}


class Violation(Exception):
    """Something happened that must never be."""


class Store:
    """Etcd's keys and leases."""

    def __init__(self) -> None:
        self.keys: dict[str, EtcdValue] = {}
        self.leases: dict[int, int] = {}  # with their ends
        self.revision = self._granted = 0
        self._view: EtcdView | None = None
        self._cluster: ClusterState | None = None

    @property
    def view(self) -> EtcdView:
        self._view = self._view or etcd_view(dict(self.keys))
        return self._view

    @property
    def cluster(self) -> ClusterState:
        self._cluster = self._cluster or cluster_state(self.keys) or ClusterState()
        return self._cluster

    def revision_of(self, key: str) -> int:
        return self.keys[key].revision if key in self.keys else 0

    def write(
        self,
        put: Mapping[str, str],
        delete: Collection[str] = (),
        leases: Mapping[str, int] | None = None,
        unchanged: Mapping[str, int] | None = None,
    ) -> bool:
        leases = leases or {}
        if any(self.revision_of(key) != one for key, one in (unchanged or {}).items()):
            return False
        if any(one not in self.leases for one in leases.values()):
            return False
        self.revision, self._view = self.revision + 1, None
        if not _PATRONIS_KEYS.isdisjoint((*put, *delete)):
            self._cluster = None
        for key in delete:
            self.keys.pop(key, None)
        for key, value in put.items():
            created = self.keys[key].created if key in self.keys else self.revision
            self.keys[key] = EtcdValue(value, self.revision, created, leases.get(key, 0))
        return True

    def renewed(self, lease: int, until: int) -> int:
        """That lease, or a new one if it has ended."""
        if lease not in self.leases:
            lease = self._granted = self._granted + 1
        self.leases[lease] = until
        return lease

    def revoke(self, lease: int) -> None:
        if self.leases.pop(lease, None) is not None:
            self.write({}, [key for key, one in self.keys.items() if one.lease == lease])


@dataclass
class Server:
    """A host with its PostgreSQL and Patroni.

    `source` is whom it is told to follow, `sender` whom it does. A commit waits for `waits` of
    `names`, or of anybody if there are none. `flushed` is what its standbys said, and when. Until
    `replays`, it has not replayed its own WAL; until `lags`, it streams but gets nothing. A new
    copy has not caught up before its WAL ends at `copied_at`. `refuses` is the address in its
    packet filter.
    """

    name: str
    address: str
    on: bool = True
    boots: int = 1
    frozen: bool = False
    primary: bool = False
    wal: tuple[int, ...] = (0,)
    timeline: int = 1
    source: str = ""
    sender: str = ""
    waits: int = 1
    names: frozenset[str] = frozenset()
    flushed: dict[str, tuple[int, int]] = field(default_factory=dict)
    names_at: int = 0
    ready: frozenset[str] = frozenset()
    replays: int = 0
    lags: int = 0
    copied_at: WalEnd = NO_WAL
    loop_began: int = 0
    lease: int = 0
    refuses: str = ""
    closed: bool = False

    @property
    def lives(self) -> bool:
        return self.on and not self.frozen


class World:
    """`cuts` are pairs of who cannot connect to whom, each with the time at which it can again.

    `elected` is the last to have become the leader, `confirmer` the last to confirm a write. A
    primary counts a standby that has gone for `patience` ticks. `guard` decides before a promotion;
    without one, it is plain Patroni.
    """

    def __init__(self, chance: Random, members: int, mode: Mode, node_count: int) -> None:
        self.chance, self.mode, self.node_count = chance, mode, node_count
        self.now, self.store, self.story = 0, Store(), list[str]()
        self.servers = {
            name: Server(name, f"192.0.2.{number}")
            for number, name in enumerate("abcde"[:members], 1)
        }
        self.cuts: dict[tuple[str, str], int] = {}
        self.patience, self.timelines = 10, {0: 1}
        self.guard: Guard | None = guard_step
        self.roster = Roster({name: server.address for name, server in self.servers.items()})
        self.confirmed: tuple[int, ...] = ()
        self.elected, self._records = self.servers["a"], 0
        self.confirmer = self.elected
        self.configure(paused=False)
        first, *others = self.servers.values()
        voters = [one.name for one in others][: node_count if mode is Mode.SYNCHRONOUS else None]
        first.primary, first.waits, first.names = True, node_count, frozenset(voters)
        first.ready = first.names
        self._take_key(first)
        self._write_sync(Sync("a", tuple(voters), len(voters) - node_count), 0)
        for one in others:
            one.source = one.sender = "a"
            first.flushed[one.name] = (1, 0)
        for one in self.servers.values():
            self._touch(one)

    def tell(self, text: str) -> None:
        self.story.append(f"{self.now:3} {text}")

    def configure(self, *, paused: bool) -> None:
        config = {
            "ttl": TTL,
            "loop_wait": 1,
            "pause": paused,
            "synchronous_mode": self.mode.value,
            "synchronous_mode_strict": True,
            "synchronous_node_count": self.node_count,
        }
        self.store.write({"config": json.dumps(config)})

    def tick(self) -> None:
        self.now += 1
        self.cuts = {pair: until for pair, until in self.cuts.items() if until > self.now}
        key = self.store.cluster.leader
        for lease in [one for one, until in self.store.leases.items() if until <= self.now]:
            if key and key.lease == lease:
                self.tell(f"the key of {key.member} expires")
            self.store.revoke(lease)

    def has_etcd(self, server: Server) -> bool:
        return (server.name, ETCD) not in self.cuts

    def connects(self, one: Server, other: Server) -> bool:
        refused = one.refuses == other.address or other.refuses == one.address
        return other.lives and not (refused or other.closed or (one.name, other.name) in self.cuts)

    def has_all(self, server: Server) -> bool:
        return server.wal[: len(self.confirmed)] == self.confirmed

    def member(self, server: Server) -> Member:
        """What its Patroni says when it is asked."""
        replays = self.now < server.replays
        return Member(
            server.name,
            answers=True,
            running=True,
            primary=server.primary,
            streams=bool(server.sender),
            position=1 if replays else len(server.wal),
            timeline=server.timeline,
        )

    def end_of(self, server: Server) -> WalEnd:
        return WalEnd(self.timelines[server.wal[-1]], len(server.wal))

    def reports(self, asker: Server) -> dict[str, WalReport]:
        """What the servers that it reaches say of their WAL."""
        reached = (s for s in self.servers.values() if s is asker or self.connects(asker, s))
        return {server.name: self._report(server) for server in reached}

    def _report(self, server: Server) -> WalReport:
        replayed = self.now >= server.replays
        end = self.end_of(server) if replayed else WalEnd(1, 1)
        source = self.servers[server.source].address if server.source else ""
        return WalReport(end, server.primary, replayed, end < server.copied_at, source)

    def give_key(self, name: str, unchanged: Mapping[str, int], **also: Any) -> bool:
        """`give_leader_key`."""
        lease = self.store.renewed(0, self.now + 2 * TAKE_OVER_SECONDS)
        leases = {**also.get("leases", {}), "leader": lease}
        done = self.store.write({**also.get("put", {}), "leader": name}, (), leases, unchanged)
        if done:
            self.tell(f"{name} is given the key")
        return done

    # -- PostgreSQL ------------------------------------------------------------------------------

    def postgres(self, server: Server) -> Process:
        """Clients write wherever there is a primary; a standby may be late with what it gets."""
        while True:
            source = self.servers.get(server.source)
            server.sender = ""
            if server.primary:
                self._append(server)
            elif source and self.now >= server.replays and self._can_stream(server, source):
                server.sender = source.name
                if self.now >= server.lags and self.chance.random() < 0.7:
                    server.wal, server.timeline = source.wal, source.timeline
                source.flushed[server.name] = (len(server.wal), self.now)
                self._confirm(source)
            yield 1

    def _append(self, server: Server) -> None:
        self._records += 1
        server.wal += (self._records,)
        self.timelines[self._records] = server.timeline

    def _can_stream(self, server: Server, source: Server) -> bool:
        follows = server.timeline <= source.timeline and source.wal[: len(server.wal)] == server.wal
        return follows and self.connects(server, source)

    def _confirm(self, server: Server) -> None:
        said = [at for name, (at, _) in server.flushed.items() if name in (server.names or name)]
        if not server.primary or len(said) < server.waits:
            return
        safe = server.wal[: sorted(said)[-server.waits]]
        # A client gets its answer only for a commit on the leader's own timeline.
        if self.timelines[safe[-1]] == server.timeline and safe != self.confirmed[: len(safe)]:
            if server is not self.elected:
                raise Violation(f"{server.name} confirms a write after {self.elected.name} won")
            self.confirmed, self.confirmer = safe, server

    # -- Patroni ---------------------------------------------------------------------------------

    def patroni(self, server: Server) -> Process:
        while True:
            server.loop_began = self.now
            for ticks in self._loop(server):
                yield ticks
                if self.now - server.loop_began >= TTL - 1:
                    server.primary = False
                    break
            yield 1

    def _etcd(self, server: Server) -> Process:
        """Until a request gets through."""
        yield 0
        while not self.has_etcd(server):
            yield 1

    def _loop(self, server: Server) -> Process:
        """`Ha._run_cycle`."""
        while not self.has_etcd(server):
            yield 1
        cluster, version = self.store.cluster, self.store.revision_of("sync")
        leader = cluster.leader.member if cluster.leader else ""
        if leader == server.name:
            yield from self._etcd(server)
            if self._keep_key(server, cluster):
                yield from self._lead(server, cluster, version)
            else:
                server.primary = False
        elif not leader and (yield from self._is_best(server, cluster)):
            self.tell(f"{server.name} finds itself the best")
            yield from self._etcd(server)
            if self._take_key(server):
                if server.primary:
                    self._elect(server)
                yield from self._lead(server, self.store.cluster, self.store.revision_of("sync"))
        else:
            yield 0
            self._follow(server, leader)
        if self.has_etcd(server):
            self._touch(server)

    def _take_key(self, server: Server) -> bool:
        if "leader" in self.store.keys:
            return False
        self._put_key(server)
        self.tell(f"{server.name} takes the key")
        return True

    def _elect(self, server: Server) -> None:
        self.elected = server
        if not self.has_all(server):
            raise Violation(f"{server.name} leads without a confirmed write")

    def _put_key(self, server: Server) -> None:
        server.lease = self.store.renewed(server.lease, self.now + TTL)
        self.store.write({"leader": server.name}, leases={"leader": server.lease})

    def _keep_key(self, server: Server, seen: ClusterState) -> bool:
        """`Etcd3._update_leader`: while its lease lives, it does not look at the key."""
        server.lease = self.store.renewed(server.lease, self.now + TTL)
        key = self.store.cluster.leader
        if seen.leader and seen.leader.lease == server.lease:
            return True
        if key and key.member == server.name:
            self._put_key(server)
            return True
        return self._take_key(server)

    def _is_best(self, server: Server, cluster: ClusterState) -> Generator[int, None, bool]:
        """`Ha.is_healthiest_node`."""
        if server.primary:
            return server.timeline >= cluster.timeline
        me, sync = self.member(server), cluster.sync
        if cluster.paused or sync is None or not me.running:
            return False
        yield 0
        asked = (self.servers[name] for name in sorted(sync.members - {server.name}))
        answers = [self.member(one) for one in asked if self.connects(server, one)]
        answers = [one for one in answers if one.running]
        return not any(one.primary for one in answers) and _wins(me, answers, cluster, sync)

    def _follow(self, server: Server, name: str) -> None:
        if server.primary or server.source != name:
            self.tell(f"{server.name} follows {name or 'nobody'}")
            server.primary, server.source, server.sender = False, name, ""
        leader = self.servers.get(name)
        if not (leader and leader.primary and self.connects(server, leader)):
            return
        while leader.wal[: len(server.wal)] != server.wal:
            server.wal = server.wal[:-1]  # pg_rewind
            server.timeline = self.end_of(server).timeline

    def _touch(self, server: Server) -> None:
        server.lease = self.store.renewed(server.lease, self.now + TTL)
        key, member = f"members/{server.name}", self.member(server)
        said = {
            "conn_url": f"postgres://{server.address}:5432/postgres",
            "state": "running",
            "role": "primary" if server.primary else "replica",
            "replication_state": "streaming" if member.streams else None,
            "xlog_location": member.position,
            "timeline": server.timeline,
        }
        text, before = json.dumps(said), self.store.keys.get(key)
        if before is None or (before.value, before.lease) != (text, server.lease):
            self.store.write({key: text}, leases={key: server.lease})

    def _lead(self, server: Server, cluster: ClusterState, version: int) -> Process:
        """`Ha.enforce_primary_role`."""
        sync = cluster.sync
        assert sync is not None
        if not server.primary:
            yield from self._promote(server, sync, version)
            return
        active = frozenset(
            name for name, (_, at) in server.flushed.items() if self.now - at <= self.patience
        )
        plan = _quorum_changes if self.mode is Mode.QUORUM else _synchronous_changes
        # `SyncHandler`: a standby is ready once it has reached the position of the last change.
        caught_up = (name for name in active if server.flushed[name][0] >= server.names_at)
        server.ready = (server.ready | frozenset(caught_up)) & server.names
        state = (server.waits, server.names, active, server.ready & active, self.node_count)
        for change in plan(server.name, sync, *state):
            if isinstance(change, Sync):
                self.tell(f"{server.name} prepares {change}")
                yield from self._etcd(server)
                if not self._write_sync(change, version):
                    return
                version = self.store.revision
            else:
                yield 0
                (server.waits, server.names), server.names_at = change, len(server.wal)
                server.ready &= server.names
                self.tell(f"{server.name} waits for {server.waits} of {sorted(server.names)}")

    def _promote(self, server: Server, sync: Sync, version: int) -> Process:
        """`Ha.process_sync_replication_prepromote`, and what follows it."""
        former = sync
        if self.mode is Mode.QUORUM:
            server.names = sync.members - {server.name}
            server.waits = max(len(server.names) - sync.quorum, 1)  # `require_a_standby`
        else:
            yield from self._etcd(server)
            if not self._write_sync(Sync(server.name), version):
                return
            server.waits, server.names = 1, frozenset()
        timeline = (yield from self._guard(server, former)) if self.guard else server.timeline + 1
        if not timeline:
            return
        yield 0
        self.tell(f"{server.name} is promoted")
        server.primary, server.source, server.sender, server.flushed = True, "", "", {}
        server.timeline, server.replays = timeline, 0
        server.names_at, server.ready = len(server.wal), frozenset()
        self._append(server)
        self._elect(server)
        yield 0
        if not self.guard and self.store.view.leader == server.name:
            self.store.write({"history": json.dumps([[timeline - 1]])})

    def _guard(self, server: Server, former: Sync) -> Generator[int, None, int]:
        """`PromotionGuard`, beside which Patroni keeps the key. Gives the new timeline, or 0."""
        assert self.guard
        began, me = self.now, server.name
        while True:
            yield from self._etcd(server)
            view, server.loop_began = self.store.view, self.now
            if view.leader != me:
                return 0
            self._touch(server)
            if self.mode is Mode.SYNCHRONOUS:
                view = replace(view, cluster=replace(view.cluster, sync=former))
            yield 0
            reports = self.reports(server)
            step = self.guard(me, view, self.roster, reports, patient=self.now - began < 2)
            yield from self._etcd(server)
            if isinstance(step, HandOver):
                self.give_key(step.member, view.revisions("leader"))
            elif isinstance(step, FetchWal):
                ahead = self.servers[step.member].wal
                server.wal = ahead if ahead[: len(server.wal)] == server.wal else server.wal
            elif isinstance(step, Promote):
                timeline, put, unchanged = promotion_record(me, view, reports, step)
                if self.store.write(put, unchanged=unchanged):
                    return timeline
            yield 1

    def _write_sync(self, sync: Sync, version: int) -> bool:
        names = ",".join(sync.standbys)
        text = json.dumps({"leader": sync.leader, "sync_standby": names, "quorum": sync.quorum})
        done = self.store.write({"sync": text}, unchanged={"sync": version})
        self.tell("sync is written" if done else "sync has changed meanwhile")
        return done


Names = frozenset[str]
Changes = list[Sync | tuple[int, Names]]
"""In order: values for the key `sync`, and for `synchronous_standby_names`."""


@cache
def _quorum_changes(  # noqa: PLR0917
    me: str, sync: Sync, waits: int, names: Names, active: Names, ready: Names, wanted: int
) -> Changes:
    """By Patroni's own code."""
    voters, named, there = (CaseInsensitiveSet(sorted(x)) for x in (sync.standbys, names, active))
    steps = QuorumStateResolver(
        sync.leader, sync.quorum, voters, waits, named, len(ready), there, wanted, me
    )
    try:
        return [
            Sync(leader, tuple(sorted(nodes)), number)
            if kind == "quorum"
            else (max(number, 1), frozenset(nodes))
            for kind, leader, number, nodes in steps
            if kind != "restart"
        ]
    except QuorumError:
        return []


def _synchronous_changes(  # noqa: PLR0917
    me: str, sync: Sync, waits: int, names: Names, active: Names, ready: Names, wanted: int
) -> Changes:
    """`Ha._process_multisync_replication`."""
    picked = frozenset(sorted(active, key=lambda one: (one not in names, one))[:wanted])
    voters = frozenset(sync.standbys)
    if sync.leader != me:
        return [Sync(me)]
    if picked == names:
        return [] if voters >= picked & ready else [Sync(me, tuple(sorted(picked & ready)))]
    kept: Changes = [] if voters <= picked else [Sync(me, tuple(sorted(voters & picked)))]
    return [*kept, (max(len(picked), 1), picked)]
