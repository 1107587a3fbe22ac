"""Send a load balancer's clients to the others before it stops.

The hosts undo all of it by themselves when the time is over (`agent/load_balancer/drain.py`).
"""

from __future__ import annotations

import json
import math
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from pgstead import agent
from pgstead.agent.common.units import counted
from pgstead.clusters import drain
from pgstead.clusters.virtual_ip import KEEPALIVED, address_of, holds
from pgstead.engine.plan import MACHINE, Action, Change, Plan
from pgstead.engine.resource import EVERY_SERVICE, Step
from pgstead.errors import NotReady, PlatformError
from pgstead.machine import Machine
from pgstead.membership import LoadBalancer
from pgstead.parallel import together
from pgstead.platforms.base import HasHosts, Platform
from pgstead.waiting import wait

_MOVE_SECONDS = 10.0

_SERVING = (EVERY_SERVICE, "haproxy", "pgbouncer", KEEPALIVED)
"""Clients lose their connections when one of these stops."""

_SPARE_SECONDS = 60
"""How much longer than its wait a drain lasts: for the address to move, and the servers to stop."""


@dataclass(frozen=True, slots=True)
class _Counted:
    sessions: int = 0
    listening: bool = False
    has_nft: bool = False


class BalancerDrain:
    """The drain of one load balancer on the platform `hosts`, among the stack's `machines`.

    `tell` gets a sentence if the drain fails, or leaves sessions open.
    """

    def __init__(
        self,
        platform: Platform,
        stack: str,
        machine: Machine,
        machines: Iterable[Machine],
        tell: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.name, self._tell = machine.name, tell
        self._platform, self._stack, self._machine = platform, stack, machine
        self._others = {
            other.name: other
            for other in machines
            if isinstance(other.membership, LoadBalancer) and other.name != machine.name
            if other.membership.members == _balancer(machine).members
        }

    def sessions(self) -> int:
        """Its clients, on HAProxy's ports for PostgreSQL and on the pooler's."""
        return self._count(self._machine).sessions

    def obstacle(self) -> str:
        """Why it cannot be drained; empty if it can."""
        counts = together(self._count, {self.name: self._machine, **self._others})
        if not any(counts[name].listening for name in self._others):
            return "no other load balancer could take them"
        needed = [self.name, *self._heirs()]
        if lacking := [n for n in needed if counts[n].listening and not counts[n].has_nft]:
            return f"{lacking[0]} needs the package nftables to move them"
        return ""

    def send_away(self, seconds: float, meanwhile: Callable[[], None] = lambda: None) -> None:
        """Send new clients to the others, and give those that it has so many seconds to leave.

        What is done `meanwhile` shares that time, and is also done if the drain fails.
        """
        try:
            self._begin(seconds)
        except (PlatformError, NotReady) as error:
            self._give_up(error.message)
            meanwhile()
            return
        ends = time.monotonic() + seconds
        meanwhile()
        seconds = max(ends - time.monotonic(), 0.0)
        if left := drain.await_leaving(self.sessions, seconds, f"clients to leave {self.name}"):
            sessions = counted(left, "session")
            self._tell(f"the drain of {self.name} left {sessions} open, which its stop ends")

    def _give_up(self, reason: str) -> None:
        self._tell(f"{self.name} could not be drained, so its stop ends its sessions: {reason}")

    def _begin(self, seconds: float) -> None:
        """Have new clients go to the others, for a wait of so many seconds.

        Raises `PlatformError`, or `NotReady` if no other load balancer takes the virtual IP.
        """
        heirs, holder = self._heirs(), self._machine.address
        begin = partial(self._ask, "begin", seconds=math.ceil(seconds) + _SPARE_SECONDS)

        def prepare(other: Machine) -> None:
            if other.name in heirs:
                begin(other, refuses=False, keeps=False, passes_to=holder)
            else:
                with suppress(PlatformError):  # an interrupted drain may go on there
                    begin(other, refuses=False, keeps=False, passes_to=None)

        together(prepare, self._others)
        begin(self._machine, refuses=True, keeps=bool(heirs), passes_to=None)
        if heirs:
            # It gives the address up, and stays ready to take it if nobody else does.
            self._platform.restart(self.name, KEEPALIVED)
            wait(
                lambda: any(together(partial(holds, self._platform), heirs).values()),
                deadline=_MOVE_SECONDS,
                what="another load balancer to take the virtual IP",
            )

    def end(self) -> None:
        """Undo `send_away` on the hosts that answer."""

        def undo(machine: Machine) -> None:
            with suppress(PlatformError):
                self._ask("end", machine)

        together(undo, {self.name: self._machine, **self._others})

    def around(self, step: Step) -> Step:
        """Wrap a step so that, if it ends the clients' connections, they get time to leave first.

        A load balancer that cannot be drained stops anyway.
        """

        def run() -> None:
            seconds = drain.drain_seconds()
            if not (seconds and self._count(self._machine).listening):
                step.run()
                return
            if obstacle := self.obstacle():
                if self.sessions():
                    self._give_up(obstacle)
                step.run()
                return
            # After Ctrl-C the drain goes on, since its end would cut the virtual IP's old sessions.
            self.send_away(seconds)
            with suppress(PlatformError):
                self._ask("admit_root", self._machine)
            try:
                step.run()
            finally:
                self.end()

        # On a shared host, a service's name has a prefix.
        is_due = isinstance(self._platform, HasHosts) and (step.stops or "").endswith(_SERVING)
        return replace(step, run=run) if is_due else step

    def _heirs(self) -> dict[str, Machine]:
        """Those that may take its virtual IP; none unless it holds one."""
        if not holds(self._platform, self._machine):
            return {}
        address = address_of(self._machine)
        sharing = {name: one for name, one in self._others.items() if address_of(one) == address}
        holding = together(partial(holds, self._platform), sharing)
        return {name: one for name, one in sharing.items() if holding[name] is False}

    def _count(self, machine: Machine) -> _Counted:
        with suppress(PlatformError):
            return _Counted(**self._ask("count", machine))
        return _Counted()

    def _ask(self, verb: str, machine: Machine, **settings: object) -> dict[str, Any]:
        balancer = _balancer(machine)
        ports = (balancer.port, balancer.read_only_port, balancer.pooler_port)
        settings["balancer"] = {
            "name": f"pgstead-drain-{self._stack}-{machine.name}",
            "address": balancer.address,
            "ports": [port for port in ports if port is not None],
            "user": "haproxy",
            "virtual": balancer.virtual_ip,
        }
        command = agent.command("load_balancer/drain.py", verb, json.dumps(settings))
        done = self._platform.reach(machine.name).run(command).check(machine.name, lines=1)
        return dict(json.loads(done.stdout))


def leaving_early(change: Change, plan: Plan, machines: Mapping[str, Machine]) -> Machine | None:
    """The load balancer that a change takes from its address, if another one serves meanwhile.

    It must stop before the others get their new files. Their keepalived would no longer send to
    it, so that it would take the virtual IP too. And no switchover would pause its pooler.

    The stack file no longer describes it, so it is taken to be like the one that stays.
    """
    known, name = change.recorded, change.address.removeprefix(f"{MACHINE}.")
    if known is None or "service:haproxy" not in known.values:
        return None
    address = known.place.get("address", "")
    moves = change.action is Action.REPLACE and address not in ("", machines[name].address)
    balancers = [each for each in machines.values() if isinstance(each.membership, LoadBalancer)]
    unfit = {c.address for c in plan.changes if c.action not in (Action.NONE, Action.UPDATE)}
    staying = [m for m in balancers if m.guest.running and f"{MACHINE}.{m.name}" not in unfit]
    is_one_cluster = len({_balancer(each).members for each in balancers}) == 1
    if not ((moves or change.action is Action.DELETE) and staying and is_one_cluster):
        return None
    membership = replace(_balancer(staying[0]), name=name, address=address)
    return replace(staying[0], name=name, address=address, membership=membership)


def _balancer(machine: Machine) -> LoadBalancer:
    assert isinstance(machine.membership, LoadBalancer)  # noqa: S101 - the caller looked
    return machine.membership
