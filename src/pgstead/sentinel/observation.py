"""The result of one poll of a cluster. Whatever could not be seen is None, never a guess."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from types import MappingProxyType

from pgstead.agent.failover.cluster import ClusterState, LeaderKey, Member
from pgstead.platforms.base import SilentHost
from pgstead.sentinel.election import promotion_obstacle


@dataclass(frozen=True, slots=True)
class Lease:
    """A lease's remaining time, which etcd rounds down to seconds, and what was granted."""

    remaining: int
    granted: int

    @property
    def age(self) -> int:
        """Seconds since it was last renewed, at least: the rounding may hide one more."""
        return self.granted - self.remaining - 1


@dataclass(frozen=True, slots=True)
class Dcs(ClusterState):
    """What etcd held at one revision, read through its quorum.

    `lease` is None where nobody leads. `active_sentinel` is the one that may act. `resting` tells
    of a fencing a moment ago, `fenced` of the machines that a sentinel is fencing, with their
    boots. A command works on the `held_machines`. `leader_busy` is whether the leader's agent
    finds it under load.
    """

    lease: Lease | None = None
    active_sentinel: str = ""
    resting: bool = False
    fenced: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))
    held_machines: frozenset[str] = frozenset()
    leader_busy: bool = False


@dataclass(frozen=True, slots=True)
class Machine:
    """A machine as its platform sees it: `on` is None where the platform cannot tell.

    `boot` differs after every start. With a silent `host`, `on` is whether the host has power.
    """

    on: bool | None
    boot: str = ""
    reason: str = ""
    host: SilentHost | None = None


@dataclass(frozen=True, slots=True)
class Seen:
    """One look. `at` is in seconds of one steady clock, from before etcd was asked.

    `until` is when it ended. Machines are looked at after etcd has answered: one that is off
    was off with what etcd held then. `dcs` is None where etcd has no quorum, and `trouble` says
    why. `members` are the Patroni members by name where they were asked; `machine_of` names
    their machines. `held` says who else works on the stack, `later` which machines could not be
    started a moment ago. `quorum_without` is whether etcd keeps its quorum without the leader's
    host; None if that was not looked at.
    """

    at: float
    until: float
    dcs: Dcs | None
    machines: Mapping[str, Machine] = field(default_factory=lambda: MappingProxyType({}))
    members: Mapping[str, Member] | None = None
    machine_of: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))
    held: str = ""
    trouble: str = ""
    later: frozenset[str] = frozenset()
    quorum_without: bool | None = None

    @property
    def key(self) -> LeaderKey | None:
        """The leader's key."""
        return self.dcs.leader if self.dcs else None

    @property
    def leader_machine(self) -> str | None:
        """The machine of the member that holds the key; None if nobody does, or a stranger."""
        return self.machine_of.get(self.key.member) if self.key else None

    @property
    def leaders(self) -> Machine:
        """The leader's machine as it was seen."""
        unseen = Machine(None, reason="it was not looked at")
        return self.machines.get(self.leader_machine or "", unseen)

    @property
    def leader_answers(self) -> bool | None:
        """Whether the leader's Patroni answers; None if it was not asked."""
        if self.members is None or self.key is None or self.key.member not in self.members:
            return None
        return self.members[self.key.member].answers

    @property
    def others(self) -> tuple[Member, ...]:
        """The members that answer, but for the leader."""
        leader = self.key.member if self.key else ""
        asked = (self.members or {}).values()
        return tuple(member for member in asked if member.answers and member.name != leader)


def obstacle(seen: Seen) -> str:
    """Why Patroni would promote none of the members that answer; empty if it would."""
    return promotion_obstacle(seen.dcs or Dcs(), seen.others)


def all_standbys(seen: Seen) -> tuple[Member, ...]:
    """The standbys that run, if they are at least two and all members but one, and nobody leads."""
    standbys = tuple(member for member in seen.others if member.running and member.position > 0)
    are_enough = len(standbys) >= max(len(seen.machine_of) - 1, 2)
    is_led = any(member.primary or member.failsafe for member in seen.others)
    return standbys if are_enough and not is_led else ()
