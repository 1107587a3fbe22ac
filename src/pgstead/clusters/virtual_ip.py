"""Who holds the load balancers' virtual address, as their machines really have it."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from pgstead.agent.health.finding import Finding
from pgstead.agent.health.problems import holders_problem
from pgstead.agent.services.states import next_step
from pgstead.clusters import services
from pgstead.deadline import Question
from pgstead.errors import PgsteadError
from pgstead.machine import Machine
from pgstead.membership import LoadBalancer
from pgstead.parallel import together
from pgstead.platforms.base import Platform
from pgstead.waiting import latest

KEEPALIVED = "keepalived"

MOVING_SECONDS = 3.0
"""For so long nobody may hold an address that is moving, or two may seem to."""


@dataclass(frozen=True, slots=True)
class VirtualIp:
    """An address and the load balancers that hold it; the `unchecked` ones could not be asked.

    `hosts` are those of the holders, where machines have hosts.
    """

    address: str
    holders: tuple[str, ...]
    hosts: tuple[str, ...] = ()
    unchecked: tuple[str, ...] = ()

    @property
    def named_holders(self) -> tuple[str, ...]:
        """Each holder with its host."""
        return tuple(map("{} on {}".format, self.holders, self.hosts, strict=False)) or self.holders

    def __str__(self) -> str:
        """The address and its holders, in a sentence."""
        unknown = "an unknown machine" if self.unchecked else "nobody"
        held = f"virtual IP {self.address} is held by {' and '.join(self.named_holders) or unknown}"
        return held + f"; not checked: {', '.join(self.unchecked)}" * bool(self.unchecked)


def address_of(machine: Machine) -> str | None:
    """The virtual address that a machine shares, if it shares one."""
    member = machine.membership
    return member.virtual_ip if isinstance(member, LoadBalancer) else None


def holds(platform: Platform, machine: Machine) -> bool | None:
    """Whether a machine has its virtual address now; None if it cannot be asked."""
    if (address := address_of(machine)) is None:
        return False
    with suppress(PgsteadError):
        done = platform.reach(machine.name).run(
            ["ip", "-oneline", "address", "show", "to", address]
        )
        return bool(done.stdout.strip()) if done.code == 0 else None
    return None


class Holders:
    """Asks the load balancers that share an address at once; `answer` waits for them."""

    def __init__(self, platform: Platform, machines: Iterable[Machine]) -> None:
        self._platform = platform
        self._machines = {one.name: one for one in machines if address_of(one)}
        each = self._machines.items()
        self._holding = {name: Question(partial(holds, platform, one)) for name, one in each}
        self._keepalived = {
            name: Question(partial(services.down_on, platform, one, [KEEPALIVED]))
            for name, one in each
        }

    def answer(
        self, hosts: Mapping[str, str], off: Collection[str], late: Collection[str]
    ) -> tuple[VirtualIp, ...]:
        """Machines that are `off`, or whose host is `late`, are not waited for."""
        found = []
        for address in dict.fromkeys(map(address_of, self._machines.values())):
            said = {
                name: self._first(name, waits=name not in {*off, *late})
                for name, one in self._machines.items()
                if address_of(one) == address
            }
            unchecked = tuple(name for name, one in said.items() if one is None and name not in off)
            asked = {name: self._machines[name] for name, one in said.items() if one is not None}
            if asked and not _is_settled(said):
                said = Question(partial(self._settled, asked)).answer_or(said)
            holders = tuple(name for name, one in said.items() if one)
            on = tuple(hosts[name] for name in holders if name in hosts)
            found.append(VirtualIp(str(address), holders, on, unchecked))
        return tuple(found)

    def _first(self, name: str, *, waits: bool) -> bool | None:
        question = self._holding[name]
        return question.answer_or(None) if waits or question.is_done_within(0) else None

    def _settled(self, machines: Mapping[str, Machine]) -> dict[str, bool | None]:
        ask = partial(together, partial(holds, self._platform), machines)
        what = "the virtual IP to have one holder"
        return latest(ask, _is_settled, deadline=MOVING_SECONDS, interval=(0.5, 0.5), what=what)

    def keepalived_problems(self, healthy: Collection[str], file: Path) -> Iterator[Finding]:
        """Load balancers that serve, but could not take the address."""
        for name, question in self._keepalived.items():
            if down := question.answer_or(()) if name in healthy else ():
                yield Finding(services.in_words(down), KEEPALIVED, next_step(down, file, name)).on(
                    name
                )


def _is_settled(said: Mapping[str, bool | None]) -> bool:
    return sum(map(bool, said.values())) == 1


def problems(found: Iterable[VirtualIp]) -> Iterator[Finding]:
    """Addresses that several hold, or certainly nobody."""
    for one in found:
        if one.holders or not one.unchecked:
            yield from holders_problem(one.address, one.named_holders)
