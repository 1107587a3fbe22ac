"""Polls a cluster: etcd first, then everything else in parallel, with short timeouts."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from concurrent.futures import wait as wait_for
from dataclasses import dataclass, field
from typing import Protocol

from pgstead.agent.failover.cluster import Member
from pgstead.clients.http import Unreachable
from pgstead.clients.patroni import PatroniClient
from pgstead.deadline import stretch
from pgstead.errors import ClientError, PgsteadError
from pgstead.platforms.base import Power
from pgstead.sentinel.lock import WatchedLock
from pgstead.sentinel.observation import Dcs, Machine, Seen
from pgstead.sentinel.store import Store
from pgstead.sentinel.target import Place, Target

ANSWER_SECONDS = 0.5
"""Timeout for each part of a standby's answer (connection, TLS, HTTP), normally 10 ms in all."""

LEADERS_SECONDS, OPEN_SECONDS = 0.3, 3.0
"""How long a look waits for the leader, whose silence counts only after several looks, and the
timeout of that request. It stays open for the next looks: each new one would cost a slow leader
another TLS handshake."""

POWER_SECONDS = 2.0
"""Timeout for asking a platform whether machines are on: a hypervisor's host may hang."""

TOO_LATE = Machine(None, reason="its platform did not answer in time")


class PowerReader(Protocol):
    """What looking at a cluster needs of a platform."""

    def power(self, machine: str) -> Power:
        """Whether it is on, and which boot of it."""


@dataclass(slots=True)
class Observer:
    """Looks at one cluster. `later` gives the machines that are not to be started yet.

    `power_seconds` is how long a look waits for the platform.
    """

    target: Target
    store: Store
    platform: PowerReader
    hold: WatchedLock
    later: Callable[[], frozenset[str]] = frozenset
    power_seconds: float = POWER_SECONDS
    clock: Callable[[], float] = time.monotonic
    late: dict[str, Future[Machine]] = field(default_factory=dict, init=False)
    unanswered: dict[str, Future[Member]] = field(default_factory=dict, init=False)
    """The request that the leader has left open in the last look, by its name."""
    pool: ThreadPoolExecutor = field(init=False)

    def __post_init__(self) -> None:
        # Enough for the members, the leader's machine and the fenced ones.
        self.pool = ThreadPoolExecutor(2 * len(self.target.members), thread_name_prefix="look")

    def look(self, closely: bool) -> Seen:  # noqa: FBT001 - `decision.Look`
        """Look now; `closely` asks every member. Normally takes less than a second."""
        at = self.clock()
        dcs, trouble = self._etcd()
        machines = self._machines(dcs)
        unanswered, self.unanswered = self.unanswered, {}
        members = self._members(dcs, unanswered) if closely and dcs else None
        powers = self._powers(machines)
        return Seen(
            at=at,
            until=self.clock(),
            dcs=dcs,
            machines=powers,
            members=members() if members else None,
            machine_of=self.target.machine_of,
            held=self.hold.holder(),
            trouble=trouble,
            later=self.later(),
            quorum_without=self._quorum_without(dcs, powers) if dcs else None,
        )

    def close(self) -> None:
        """End the threads."""
        self.pool.shutdown(wait=False, cancel_futures=True)

    def _etcd(self) -> tuple[Dcs | None, str]:
        try:
            dcs = self.store.read()
            self.store.campaign(dcs.active_sentinel)
        except Unreachable:  # its own message would differ from look to look
            return None, "no member answers in time"
        except ClientError as error:
            return None, error.message
        return dcs, ""

    def _machines(self, dcs: Dcs | None) -> list[str]:
        """The leader's machine, and those that were fenced."""
        if dcs is None:
            return []
        leaders = self.target.machine_of.get(dcs.leader.member) if dcs.leader else None
        known = self.target.machine_of.values()
        return list(
            dict.fromkeys(name for name in (leaders, *dcs.fenced) if name in known and name)
        )

    def _members(
        self, dcs: Dcs, unanswered: Mapping[str, Future[Member]]
    ) -> Callable[[], Mapping[str, Member]]:
        """Ask all of them in parallel; calling the result waits for the answers."""
        leader = dcs.leader.member if dcs.leader else ""
        requests = {
            place.name: unanswered[leader]
            if place.name == leader and leader in unanswered
            else self.pool.submit(_asked, place, self.target, leads=place.name == leader)
            for place in self.target.members
        }
        deadline = time.monotonic() + LEADERS_SECONDS * stretch()

        def answer(name: str) -> Member:
            seconds = max(deadline - time.monotonic(), 0) if name == leader else None
            if wait_for([requests[name]], seconds).done:
                return requests[name].result()
            self.unanswered[name] = requests[name]
            return Member(name, answers=False)

        return lambda: {name: answer(name) for name in requests}

    def _powers(self, machines: Iterable[str]) -> dict[str, Machine]:
        """Whether they are on; the look does not wait for a platform that is slow to answer.

        A late answer is thrown away: it may be older than what was read from etcd.
        """
        late = {name for name, future in self.late.items() if not future.done()}
        asked = {n: self.pool.submit(self._power, n) for n in machines if n not in late}
        wait_for(asked.values(), self.power_seconds)
        known = {name: future.result() for name, future in asked.items() if future.done()}
        self.late.update({name: future for name, future in asked.items() if not future.done()})
        return {name: known.get(name, TOO_LATE) for name in machines}

    def _power(self, machine: str) -> Machine:
        try:
            power = self.platform.power(machine)
        except PgsteadError as error:
            return Machine(None, reason=error.message)
        return Machine(power.on, power.boot, host=power.host)

    def _quorum_without(self, dcs: Dcs, powers: Mapping[str, Machine]) -> bool | None:
        """Whether enough etcd members elsewhere know a leader; asked only if the host is silent."""
        leader = next((place for place in self.target.members if _leads(place, dcs)), None)
        machine = powers.get(leader.machine) if leader else None
        if leader is None or machine is None or not machine.on or machine.host is None:
            return None
        elsewhere = [(host, port) for host, port in self.target.endpoints if host != leader.address]
        healthy = self.pool.map(lambda endpoint: self.store.client.health(*endpoint).ok, elsewhere)
        return 2 * sum(healthy) > len(self.target.endpoints)


def _leads(place: Place, dcs: Dcs) -> bool:
    return dcs.leader is not None and dcs.leader.member == place.name


def _asked(place: Place, target: Target, *, leads: bool) -> Member:
    """Ask a member for its status; a leader only whether it answers, which needs no query."""
    seconds = OPEN_SECONDS if leads else ANSWER_SECONDS
    client = PatroniClient(place.address, place.api_port, target.patroni_tls, seconds)
    if leads:
        return Member(place.name, client.answers())
    try:
        status = client.status()
    except ClientError:
        return Member(place.name, answers=False)
    return Member(
        place.name,
        answers=True,
        running=status.state == "running",
        primary=status.role in ("primary", "master"),
        streams=status.streams,
        position=status.position,
        timeline=status.timeline or 0,
        paused=status.paused,
        failsafe=status.failsafe,
        eligible=status.eligible,
        priority=status.priority,
    )
