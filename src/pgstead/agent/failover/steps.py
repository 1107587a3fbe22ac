"""The steps of an agent. It is safe to stop after any of them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from pgstead.agent.failover.observation import Promise


class FailoverStep:
    """The base class of the steps below."""


@dataclass(frozen=True)
class Wait(FailoverStep):
    """Do nothing. With `closely`, look again at once."""

    closely: bool = False


@dataclass(frozen=True)
class CastVote(FailoverStep):
    """Write this member's vote for the current term, if those keys still have those revisions."""

    state: str
    unchanged: Mapping[str, int]
    position: int = 0
    backlog: int = 0


@dataclass(frozen=True)
class MakePromise(FailoverStep):
    """Write the promise to disk, so that a reboot keeps it."""

    promise: Promise


@dataclass(frozen=True)
class Block(FailoverStep):
    """Cut this server off from the promise's leader, whatever Patroni tells it to follow."""


@dataclass(frozen=True)
class Depose(FailoverStep):
    """Give the leader key to the `successor`, if those keys still have those revisions.

    The same transaction writes `sync` again, so that a change that the leader has prepared fails.
    """

    successor: str
    unchanged: Mapping[str, int]


@dataclass(frozen=True)
class EndLease(FailoverStep):
    """End the deposed leader's lease.

    Patroni renews it without reading the key (`_update_leader` in patroni.dcs.etcd3), so that a
    leader that comes back may otherwise promote itself again.
    """


@dataclass(frozen=True)
class Lift(FailoverStep):
    """Forget the promise, and remove the block."""
