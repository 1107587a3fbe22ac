"""Send a load balancer's clients to the others before its host is taken out of service.

The hosts undo all of it by themselves when the time is over (`agent/load_balancer/drain.py`).
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from pgstead import agent
from pgstead.clusters.virtual_ip import KEEPALIVED, address_of, holds
from pgstead.errors import PlatformError
from pgstead.machine import Machine
from pgstead.membership import LoadBalancer
from pgstead.parallel import together
from pgstead.platforms.base import Platform
from pgstead.waiting import wait

_MOVE_SECONDS = 10.0

_SPARE_SECONDS = 60
"""How much longer than its wait a drain lasts: for the address to move, and the servers to stop."""


@dataclass(frozen=True, slots=True)
class _Counted:
    sessions: int = 0
    listening: bool = False
    has_nft: bool = False


class BalancerDrain:
    """The drain of one load balancer on the platform `hosts`, among the stack's `machines`."""

    def __init__(
        self, platform: Platform, stack: str, machine: Machine, machines: Iterable[Machine]
    ) -> None:
        self.name = machine.name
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
        counted = together(self._count, {self.name: self._machine, **self._others})
        if not any(counted[name].listening for name in self._others):
            return "no other load balancer could take them"
        needed = [self.name, *self._heirs()]
        if lacking := [n for n in needed if counted[n].listening and not counted[n].has_nft]:
            return f"{lacking[0]} needs the package nftables to move them"
        return ""

    def begin(self, seconds: float) -> None:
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
        """Undo `begin` on the hosts that answer."""

        def undo(machine: Machine) -> None:
            with suppress(PlatformError):
                self._ask("end", machine)

        together(undo, {self.name: self._machine, **self._others})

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
        done = self._platform.reach(machine.name).run(command)
        if done.code != 0:
            reason = done.stderr.strip().rpartition("\n")[2]
            raise PlatformError(f"{machine.name}: {reason}")
        return dict(json.loads(done.stdout))


def _balancer(machine: Machine) -> LoadBalancer:
    assert isinstance(machine.membership, LoadBalancer)  # noqa: S101 - the caller looked
    return machine.membership
