"""The task `failover`: observes, lets `decision.py` and `gate.py` decide, and acts."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from pgstead.agent.common.files import read_text
from pgstead.agent.daemon.keys import (
    FAILOVER_KEYS,
    FENCED_NOTE,
    PRESENCE_KEYS,
    TIMELINE_TASK,
    VOTE_KEYS,
)
from pgstead.agent.daemon.member import address_in
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.daemon.web import web_request
from pgstead.agent.failover.decision import (
    FAILOVER_PERIOD,
    failover_report,
    has_room_elsewhere,
    hindrance,
    is_in_order,
    next_step,
)
from pgstead.agent.failover.gate import GATE_HELD, GATE_OPEN, Tenure, gate_state
from pgstead.agent.failover.invariants import check_step
from pgstead.agent.failover.leader_health import LeaderHealth
from pgstead.agent.failover.leader_key import give_leader_key
from pgstead.agent.failover.load import COMMIT_SECONDS
from pgstead.agent.failover.observation import (
    REVOKED,
    SUSPECTS,
    EtcdView,
    Observation,
    Promise,
    etcd_view,
)
from pgstead.agent.failover.packet_filter import PacketFilter
from pgstead.agent.failover.probes import DiskProbe, FollowerProbe, LoadProbe, OwnProbe
from pgstead.agent.failover.proof import Roster, needs_leader, roster_from
from pgstead.agent.failover.room import Room
from pgstead.agent.failover.steps import (
    Block,
    CastVote,
    Depose,
    EndLease,
    FailoverStep,
    Lift,
    MakePromise,
    Wait,
)
from pgstead.agent.postgres.wal_positions import COPIED_AT

_SETTLED_SECONDS, _CALM_SECONDS, _CLOSE_SECONDS = 4.0, 1.0, 0.02
"""Between two reads of etcd: while all is well, while there is nothing to do, and in the middle of
a failover. The probes end each of these pauses as soon as they find trouble."""

_SETTLING_SECONDS = 10.0
"""For so long all must have been well."""

_FILTER_SECONDS, _BLOCK_SECONDS = 10.0, 0.2
"""Between two checks of the packet filter: without a promise, and with one."""

_LAST_SECONDS = 2
"""A leader whose lease has no more left counts as silent, since Patroni would replace it anyway,
and without fencing."""


class Gatekeeper(threading.Thread):
    """Keeps the gate of a primary, in a thread of its own: etcd may be slow to fail."""

    def __init__(self, agent: Agent, own: OwnProbe, packets: PacketFilter, stall: float) -> None:
        super().__init__(daemon=True)
        self.tenure, self.ended = Tenure(), False
        self._agent, self._own, self._packets, self._stall = agent, own, packets, stall
        self._followers: dict[str, FollowerProbe] = {}
        self._doubt = threading.Event()

    @property
    def followed(self) -> float:
        return max((probe.followed for probe in list(self._followers.values())), default=0.0)

    def out_of_touch(self, now: float) -> float:
        """Seconds since any voter that follows, or its kernel, was last heard.

        A voter that revokes this server drops its packets, so a slow answer is no reason to doubt.
        """
        followers = list(self._followers.values())
        return min([now - self.followed, *(probe.out_of_touch(now) for probe in followers)])

    def have_all_followed(self, since: float) -> bool:
        return all(probe.followed > since for probe in self._followers.values())

    def learn(self, view: EtcdView, asked: float) -> None:
        """Ask the voters while this server is a primary that could be deposed."""
        member = self._agent.member
        tenure = self.tenure.after(view, member.name, asked)
        self.tenure = tenure if self._own.server.primary else Tenure()
        if self.tenure.doubted:
            self._doubt.set()
        last = self.tenure.view
        wanted = {last.addresses.get(name, "") for name in last.voters} - {""} if last else set()
        for address in set(self._followers) - wanted:
            self._followers.pop(address).ended = True
        for address in wanted - set(self._followers):
            self._followers[address] = FollowerProbe(member, address, self._stall / 5)
            self._followers[address].start()

    def run(self) -> None:
        closed: float | None = None
        while not self.ended:
            if not self._own.server.primary:
                self.tenure = Tenure()
            # A little longer than the standbys wait, so that holding never makes them suspect.
            now = time.monotonic()
            followed = now - self.out_of_touch(now)
            state = gate_state(self.tenure, followed, now, 1.2 * self._stall, closed)
            closed = None if state == GATE_OPEN else closed or now
            if state != self._packets.gate:
                with suppress(OSError):  # the task reports a packet filter that fails
                    self._packets.set_gate(state)
                    self._agent.event("decided", self._describe(state))
            # An answer that is so fresh keeps the gate open for longer than the longer pause.
            is_sure = state == GATE_OPEN and now - self.followed < self._stall / 2
            is_idle = self.tenure.view is None or (is_sure and not self.tenure.doubted)
            self._doubt.wait(self._stall / (2 if is_idle else 20))
            self._doubt.clear()
        for probe in self._followers.values():
            probe.ended = True

    def _describe(self, state: str) -> str:
        name = self._agent.member.name
        if state == GATE_OPEN:
            return f"{name} is open to clients again"
        if state == GATE_HELD:
            return (
                f"{name} makes its clients wait: neither a standby nor etcd confirms that it leads"
            )
        return f"{name} is closed to clients: it may no longer be the leader"


class FailoverAges:
    """How long the records of failovers have been seen: each election of etcd renews a lease."""

    def __init__(self) -> None:
        self._since: dict[int, float] = {}

    def outdated(self, terms: Iterable[int], now: float) -> list[str]:
        """The keys of those that count no longer."""
        self._since = {term: self._since.get(term, now) for term in terms}
        old = (term for term, since in self._since.items() if now - since > FAILOVER_PERIOD)
        return [f"{FAILOVER_KEYS}{term}" for term in old]


class FailoverWatch:
    """`stall` is how long a leader may be silent; most other times are in proportion to it.

    `replicator` is the login with which the members replicate.
    """

    def __init__(
        self, agent: Agent, stall: float, replicator: dict[str, str], roster: Roster
    ) -> None:
        self._agent, self._member, self._stall = agent, agent.member, stall
        self._replicator, self._roster = replicator, roster
        self._etcd = agent.etcd(timeout=max(stall, 1.0))
        self._packets = _own_filter(agent)
        self._own, self._disk = OwnProbe(self._member, None, stall / 5), DiskProbe(self._member)
        report = agent.for_task("load").report  # this must not hide a watch that is stuck
        self._load = LoadProbe(self._own, self._disk, lambda at: report("failover", busy=at))
        self._gate = Gatekeeper(agent, self._own, self._packets, stall)
        self._leader: LeaderHealth | None = None
        self._ages = FailoverAges()
        self._promise, self._promised = _kept_promise(agent), float("-inf")
        self._packets.revoked = self._promise.address if self._promise else ""
        self._term = self._announced_term = self._calm_elections = 0
        self._check_filter_at = self._check_lease_at = 0.0
        self._lease_ends, self._filter_trouble, self._explained = False, "", False
        self._troubled_at = time.monotonic()
        self._failure = ""
        """How the leader has failed, in words; empty while it works."""

    def run(self) -> None:
        for thread in (self._own, self._disk, self._load, self._gate):
            thread.start()
        while True:
            seen = self._observe()
            step = next_step(seen)
            check_step(step, seen)
            self._report(seen)
            if step != Wait() or not self._is_well(seen):
                self._troubled_at = time.monotonic()
            if seen.view and time.monotonic() - self._troubled_at > _SETTLING_SECONDS:
                self._agent.settle(_SETTLED_SECONDS + _CALM_SECONDS)
                self._wait_while_settled(seen.view)
                continue
            self._agent.settle(0)
            if isinstance(step, Wait):
                self._wait(_CLOSE_SECONDS * self._stall if step.closely else _CALM_SECONDS)
                continue
            try:
                self._act(step, seen)
            except OSError as error:
                self._agent.log(f"{type(step).__name__} failed: {error}")
                time.sleep(0.1)

    def close(self) -> None:
        """The block stays for the next watch. A gate that nobody keeps is opened."""
        self._own.ended = self._disk.ended = self._load.ended = self._gate.ended = True
        if self._leader is not None:
            self._leader.end()
        self._etcd.close()
        if self._gate.is_alive():
            self._gate.join()
        if self._packets.gate != GATE_OPEN:
            self._packets.set_gate(GATE_OPEN)

    def _is_well(self, seen: Observation) -> bool:
        view = seen.view
        if view is None or seen.leader_failed or self._why_not_ready(seen):
            return False
        return is_in_order(view) and self._are_probes_well(view)

    def _are_probes_well(self, view: EtcdView) -> bool:
        server, leader, now = self._own.server, self._leader, time.monotonic()
        if self._lateness(now) > self._stall / 3 or not self._disk.good_for(now):
            return False
        if self._disk.room == Room.NONE:
            return False
        if leader is None:
            return server.primary and self._gate.have_all_followed(now - self._stall)
        return server.sender == view.address and leader.commit_waits_for(now) < 1.0

    def _wait_while_settled(self, view: EtcdView) -> None:
        """It notices a silent leader with time to spare, and is back in time for the lease."""
        now = time.monotonic()
        until = now + _SETTLED_SECONDS
        if self._leader is not None:
            until = min(until, max(self._check_lease_at, now + _CALM_SECONDS))
        while (left := until - time.monotonic()) > 0:
            time.sleep(min(self._stall / 4, left, _CALM_SECONDS))
            if not self._are_probes_well(view):
                return

    def _wait(self, seconds: float) -> None:
        """Wait so long, or until the leader, or this leader's voters, are late with an answer."""
        until, tick = time.monotonic() + seconds, min(self._stall / 10, seconds)
        if self._silence(time.monotonic()) > 5 * self._stall:  # the others still hear it
            time.sleep(self._stall / 4)
        while time.monotonic() < until:
            until_failed = self._stall - self._silence(time.monotonic())
            time.sleep(until_failed if 0 < until_failed < tick else tick)
            now = time.monotonic()
            has_stalled = self._leader and self._leader.stalled_for(now) > self._commit_limit
            if self._lateness(now) > self._stall / 3 or (has_stalled and not self._failure):
                return

    def _lateness(self, now: float) -> float:
        if self._gate.tenure.view is None:
            return self._silence(now)
        late = max(self._gate.out_of_touch(now), self._own.silence(now))
        return late if self._gate.tenure.is_exposed(now) else 0.0

    def _silence(self, now: float) -> float:
        return self._leader.silent_for(now) if self._leader else 0.0

    def _observe(self) -> Observation:
        self._check_filter()
        asked, leader = time.monotonic(), self._leader
        if leader and (
            leader.silent_for(asked) > self._stall / 3 or leader.commit_waits_for(asked) > 1.0
        ):
            self._etcd.avoid(leader.address)
        try:
            view = etcd_view(self._etcd.read())
            self._follow(view, asked)
        except OSError:
            view = None
        now, promise = time.monotonic(), self._promise
        stalled = self._leader.stalled_for(now) if self._leader else 0.0
        failures = (
            (self._silence(now) > self._stall, f"has been silent for {self._stall:g} s"),
            (self._lease_ends, "does not renew its lease"),
            (self._leader and view and has_room_elsewhere(view), "has a full disk"),
            (
                stalled > self._commit_limit,
                f"has kept clients waiting for {self._commit_limit:g} s",
            ),
        )
        self._failure = next((failure for holds, failure in failures if holds), "")
        return Observation(
            self._member.name,
            view,
            self._own.server,
            leader_failed=bool(self._failure),
            failed_long=view is not None and max(stalled, self._silence(now)) > view.cluster.ttl,
            promise=promise,
            blocks=promise is not None and self._packets.blocks(promise.address),
            overdue=now - self._promised > 3 * self._stall,
            trouble=self._filter_trouble,
            leader_needed=bool(self._failure and view and self._is_leader_needed(view)),
        )

    def _is_leader_needed(self, view: EtcdView) -> bool:
        """A copy that is still catching up is no witness."""
        copied_at = (read_text(f"{self._member.data}/{COPIED_AT}") or "0").split()[-1]
        behind = [self._member.name] if self._own.server.position < int(copied_at) else []
        return needs_leader(view, self._roster, behind)

    @property
    def _commit_limit(self) -> float:
        return self._stall + COMMIT_SECONDS

    def _follow(self, view: EtcdView, asked: float) -> None:
        """Turn to the leader of this view."""
        me = self._member.name
        self._gate.learn(view, asked)
        if self._leader is None or self._leader.unanswered_for(time.monotonic()) < self._stall / 5:
            self._calm_elections = self._etcd.elections
        self._packets.seconds = 2 * view.cluster.ttl + 20
        if (
            view.failovers.get(self._term) == me
            and self._announced_term != self._term
            and self._promise
        ):
            self._announced_term, old = self._term, self._promise.leader
            text = f"deposed the leader {old}, so that a standby takes over"
            # With that task, the new leader's agent has the one alert sent.
            self._agent.event("done", text, deposed=old, quiet=TIMELINE_TASK in self._agent.reports)
        address = view.addresses.get(view.leader) if view.leader != me else None
        if view.term != self._term or address != (self._leader and self._leader.address):
            if self._leader is not None:
                self._leader.end()
            self._term, self._leader = view.term, None
            self._lease_ends, self._check_lease_at = False, 0.0
            if address:
                self._leader = LeaderHealth(address, self._own, self._disk, self._stall, asked)
        if self._leader is not None:
            self._leader.hear_of_load(failover_report(view.keys, view.leader), asked)
            self._leader.lease = view.cluster.ttl
            peers = [view.addresses[member.name] for member in view.standbys if member.name != me]
            self._leader.ask_peers(self._member, peers, self._replicator, asked)
        if address and view.cluster.leader and asked >= self._check_lease_at:
            left = self._etcd.seconds_left(view.cluster.leader.lease)
            self._check_lease_at = asked + max(left - _LAST_SECONDS - 1, 0)
            self._lease_ends = 0 <= left <= _LAST_SECONDS and not self._is_in_failsafe()
        if outdated := self._ages.outdated(view.failovers, asked):
            with suppress(OSError):
                self._etcd.write(delete=outdated)

    def _is_in_failsafe(self) -> bool:
        """Whether a leader without etcd has told this member that it goes on; if in doubt, yes."""
        with suppress(OSError):
            _, status = web_request(f"{self._member.api}/patroni", self._member.tls, timeout=1)
            return not isinstance(status, dict) or bool(status.get("failsafe_mode_is_active"))
        return True

    def _check_filter(self) -> None:
        packets, now = self._packets, time.monotonic()
        if now < self._check_filter_at:
            return
        try:
            if not packets.written or self._filter_trouble:
                packets.write()
            elif not packets.is_in_place():
                packets.write()
                self._agent.event(
                    "seen", f"nftables table {packets.table} was flushed; restored it"
                )
            elif packets.is_active and now - packets.written > _FILTER_SECONDS:
                packets.write()
            self._filter_trouble = ""
        except OSError as error:
            self._filter_trouble = f"no packet filter: {error}"
        self._check_filter_at = time.monotonic() + (
            _BLOCK_SECONDS if self._promise else _FILTER_SECONDS
        )

    def _report(self, seen: Observation) -> None:
        room, unfit = self._disk.room, self._disk.trouble(time.monotonic(), self._commit_limit)
        unfit = unfit or ("its disk is full" if room == Room.NONE else "")
        reason = seen.trouble or unfit or self._why_not_ready(seen)
        self._agent.report(
            "failover",
            ready=not reason,
            reason=reason,
            unfit=unfit or None,
            room=int(room),
            last_choice=room != Room.AMPLE or None,
        )
        if not seen.leader_failed:
            self._explained = False
        elif reason and not (self._explained or seen.promise or (seen.view and seen.view.held)):
            self._explained = True
            self._agent.event("seen", f"the leader {self._failure}, but {reason}")

    def _why_not_ready(self, seen: Observation) -> str:
        view = seen.view
        if view is None:
            return "etcd does not answer"
        lacking = ", ".join(name for name in view.voters if PRESENCE_KEYS + name not in view.keys)
        leads, heard = view.leader == seen.me, self._leader and self._leader.has_answered
        reasons = (
            (lacking, f"no agent runs on {lacking}"),
            (seen.leader_needed, "it may have acknowledged commits that the standbys lack"),
            (seen.promise, f"{seen.me} still refuses the former leader"),
            (leads and not self._gate.followed, "no standby has answered yet"),
            (not leads and not seen.server.streamed, f"{seen.me} has not streamed yet"),
            (not leads and not heard, f"{view.leader} has not answered yet"),
        )
        return hindrance(view) or next((reason for holds, reason in reasons if holds), "")

    def _act(self, step: FailoverStep, seen: Observation) -> None:
        view, promise = seen.view, seen.promise
        if isinstance(step, MakePromise):
            self._keep(step.promise)
            self._promised = time.monotonic()
            Path(self._agent.folder, FENCED_NOTE).touch()
        elif isinstance(step, Block) and promise:
            self._block(promise)
        elif isinstance(step, CastVote) and view:
            self._cast(step, view)
        elif isinstance(step, Depose) and view:
            record = f"{FAILOVER_KEYS}{view.term}"
            also = {**view.sync_rewritten(), record: seen.me}
            leases = {record: self._etcd.grant(FAILOVER_PERIOD)}
            give_leader_key(self._etcd, step.successor, step.unchanged, also, leases)
        elif isinstance(step, EndLease) and promise:
            self._etcd.revoke(promise.lease)
            self._promise = replace(promise, lease=0)
        elif isinstance(step, Lift) and promise and view:
            self._keep(None)
            self._packets.lift()
            if self._leader is not None:  # it could not be heard through the block
                self._leader.since = time.monotonic()
            leads = f"; {view.leader} leads" if view.leader else ""
            self._agent.event("decided", f"no longer refuses {promise.leader}{leads}")

    def _keep(self, promise: Promise | None) -> None:
        self._agent.keep("promise", promise and asdict(promise))
        self._promise = promise

    def _block(self, promise: Promise) -> None:
        """Etcd on the leader's host is blocked only for speed: Patroni would wait for it."""
        login = self._member.etcd
        endpoints = login.endpoints if login else []
        ports = [
            int(endpoint.split(":")[-1])
            for endpoint in endpoints
            if address_in(endpoint) == promise.address
        ]
        try:
            self._packets.block(promise.address, ports if len(endpoints) > len(ports) else ())
        except OSError as error:
            self._filter_trouble = f"no packet filter: {error}"
            raise
        self._check_filter_at = time.monotonic() + _BLOCK_SECONDS
        stuck = endpoints if self._etcd.elections != self._calm_elections else []
        threading.Thread(target=self._packets.release_waiting, args=[stuck], daemon=True).start()

    def _cast(self, step: CastVote, view: EtcdView) -> None:
        key, lease = VOTE_KEYS + self._member.name, self._agent.lease
        if not lease:
            raise OSError("the agent has no lease in etcd")
        wal = {"position": step.position, "backlog": step.backlog}
        vote = json.dumps({"state": step.state, "term": view.term, **wal})
        if not self._etcd.write({key: vote}, leases={key: lease}, unchanged=step.unchanged):
            return
        if step.state == SUSPECTS:
            now, health = time.monotonic(), self._leader
            failed_for = max(self._silence(now), health.stalled_for(now) if health else 0.0)
            text = f"the leader {view.leader} {self._failure}"
            self._agent.event("seen", text, suspect=view.leader, since=time.time() - failed_for)
        elif step.state == REVOKED:
            self._agent.event("decided", f"refuses to confirm the commits of {view.leader}")
        else:
            self._agent.event("decided", f"withdraws its vote against {view.leader}")


def _own_filter(agent: Agent) -> PacketFilter:
    return PacketFilter(agent.member, urlsplit(str(agent.member.api)).port or 0)


def _kept_promise(agent: Agent) -> Promise | None:
    kept = agent.note("promise")
    return Promise(**kept) if kept else None


def restore_filter(agent: Agent, _settings: Mapping[str, Any]) -> None:
    """While the agent does not run, only a promise is in force: at boot, before Patroni starts."""
    promise, packets = _kept_promise(agent), _own_filter(agent)
    if promise is None:
        packets.remove()
    else:
        packets.block(promise.address)


@task("failover", before=restore_filter, after=restore_filter, filters=True)
def run_failover(agent: Agent, settings: Mapping[str, Any]) -> None:
    roster = roster_from(settings["roster"])
    with closing(FailoverWatch(agent, settings["stall"], settings["replicator"], roster)) as watch:
        watch.run()
