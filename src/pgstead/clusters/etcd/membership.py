"""Decides the next step when an etcd member joins, leaves or restarts. Pure.

Each decision depends only on what is observed now, so a rerun after any interruption continues
where the work stopped. The rules are etcd's own: a member that lost its data folder is a
different member; a removed member can never come back with its old folder; a learner does not
count for the quorum until it is promoted.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from pgstead.agent.common.units import counted
from pgstead.modules.parts.etcd_versions import loses_promotions
from pgstead.modules.parts.software import numbers


class Do(StrEnum):
    """The next thing to do."""

    BOOTSTRAP = "bootstrap"
    START = "start"
    REMOVE = "remove"
    WIPE = "wipe"
    ADD = "add"
    ADD_VOTER = "add as voter"
    PROMOTE = "promote"
    GO = "go"
    DONE = "done"
    WAIT = "wait"
    REFUSE = "refuse"


@dataclass(frozen=True, slots=True)
class Next:
    """What to do next, and why; `member` is the id it is about."""

    do: Do
    reason: str = ""
    member: int = 0


@dataclass(frozen=True, slots=True)
class Seat:
    """A member as its cluster lists it, and whether it serves."""

    id: int
    name: str
    peer_url: str
    started: bool
    learner: bool = False
    healthy: bool = True


@dataclass(frozen=True, slots=True)
class View:
    """A cluster as the answering members describe it; without space it accepts no writes.

    `version` is the oldest that one of them runs.
    """

    seats: tuple[Seat, ...]
    version: str = ""
    no_space: bool = False

    @property
    def voters(self) -> tuple[Seat, ...]:
        """Those that count for the quorum."""
        return tuple(seat for seat in self.seats if not seat.learner)

    @property
    def has_quorum(self) -> bool:
        """Whether it can change anything, including its members."""
        return _healthy(self.voters) >= quorum(len(self.voters))

    def seat(self, peer_url: str) -> Seat | None:
        """The member with that peer URL."""
        return next((seat for seat in self.seats if seat.peer_url == peer_url), None)

    def initial_cluster(self, name: str, peer_url: str) -> str:
        """The list that a joining member starts with: `name=url,...`, itself included.

        etcd compares URLs; a member that never started has no name yet.
        """
        others = [s for s in self.seats if s.peer_url != peer_url]
        told = [f"{seat.name or f'member-{seat.id:x}'}={seat.peer_url}" for seat in others]
        return ",".join([*told, f"{name}={peer_url}"])


def quorum(voters: int) -> int:
    """How many of so many voters must agree."""
    return voters // 2 + 1


def _healthy(seats: tuple[Seat, ...]) -> int:
    return sum(seat.healthy for seat in seats)


def join(
    view: View | None,
    *,
    name: str,
    peer_url: str,
    has_data: bool,
    running: bool,
    established: bool,
) -> Next:
    """The next step for a member that should be there.

    `view` is None when no other member answers; `has_data` is about its own data folder;
    `running`: it has been started; `established`: the cluster served before.
    """
    if view is None:
        return _alone(name, has_data=has_data, running=running, established=established)
    seat = view.seat(peer_url)
    if seat is not None and seat.learner and (reason := promotion_refused(view.version)):
        return _given_up(view, seat, reason)
    if running and seat is not None:
        return _promotion(view, seat)
    if not view.has_quorum and not (has_data and seat is not None):
        # Of a cluster that is being made, each member may be the one that others wait for.
        fresh = not (established or has_data or running)
        return Next(Do.BOOTSTRAP) if fresh else Next(Do.WAIT, _lost(view))
    if seat is None:
        return _unlisted(view, name, has_data=has_data)
    return _listed(view, seat, has_data=has_data)


def _listed(view: View, seat: Seat, *, has_data: bool) -> Next:
    if seat.started and not has_data:
        return _replace(view, seat)
    return Next(Do.START, "it is listed" if has_data else "it is listed and never started")


def _alone(name: str, *, has_data: bool, running: bool, established: bool) -> Next:
    if running:
        return Next(Do.DONE)
    if has_data:
        return Next(Do.START, "it has its data")
    if established:
        return Next(Do.WAIT, f"no other member of the cluster answers {name}, and it has no data")
    return Next(Do.BOOTSTRAP)


def _unlisted(view: View, name: str, *, has_data: bool) -> Next:
    if has_data:
        return Next(Do.WIPE, "its data belongs to a member that was removed")
    former = next((seat for seat in view.seats if seat.name == name), None)
    if former:
        return _replace(view, former, f"{name} has another address now")
    learner = next((seat for seat in view.seats if seat.learner), None)
    if learner:
        return Next(Do.WAIT, f"{learner.name or learner.peer_url} is still joining")
    unhealthy = _unhealthy(view.voters)
    if unhealthy:
        return Next(Do.WAIT, unhealthy)
    return _added(view, len(view.voters))


def _added(view: View, voters: int) -> Next:
    """How to add a member to that many voters, all of them healthy.

    As a learner, which costs the quorum nothing until it has caught up. Where etcd cannot be
    trusted to promote one, as a voter, which the others must be able to wait for.
    """
    reason = promotion_refused(view.version)
    if reason is None:
        return Next(Do.ADD)
    if voters < quorum(voters + 1):
        return Next(Do.REFUSE, f"{reason}, and a new voting member would block the only one")
    return Next(Do.ADD_VOTER, reason)


def growth_refused(view: View) -> str | None:
    """Why the cluster can accept no further member, however healthy it is."""
    added = _added(view, len(view.voters))
    return added.reason if added.do is Do.REFUSE else None


def _given_up(view: View, seat: Seat, reason: str) -> Next:
    """Remove a learner that will never vote; it does not count for the quorum."""
    if not view.has_quorum:
        return Next(Do.WAIT, _lost(view))
    added = _added(view, len(view.voters))
    return added if added.do is Do.REFUSE else Next(Do.REMOVE, reason, seat.id)


def _replace(view: View, seat: Seat, reason: str = "its data folder is gone") -> Next:
    """Remove the member of the same name that lost its data, whatever listens at its address."""
    rest = tuple(other for other in view.voters if other.id != seat.id)
    if not seat.learner and _healthy(rest) < quorum(len(rest)):
        return Next(Do.WAIT, _lost(view))
    return Next(Do.REMOVE, reason, seat.id)


def _promotion(view: View, seat: Seat) -> Next:
    if not seat.started:
        return Next(Do.WAIT, f"{seat.name or seat.peer_url} has not joined yet")
    if not seat.learner:
        return Next(Do.DONE) if seat.healthy else Next(Do.WAIT, _unhealthy((seat,)))
    if _healthy(view.voters) + 1 < quorum(len(view.voters) + 1):
        return Next(Do.WAIT, _lost(view))
    return Next(Do.PROMOTE, member=seat.id)


def leave(view: View | None, peer_url: str, *, returns: bool = False) -> Next:
    """The next step towards a cluster without that member; `GO` once it is not listed.

    A member that `returns`, without its data, needs a cluster that can accept it again.
    """
    if view is None:
        return Next(Do.WAIT, "no member of the cluster answers")
    seat = view.seat(peer_url)
    if seat is None:
        return Next(Do.GO)
    if not view.has_quorum:
        return Next(Do.WAIT, _lost(view))
    if returns and not seat.learner:
        added = _added(view, len(view.voters) - 1)
        if added.do is Do.REFUSE:
            return added
    return _leave(view, seat)


def _leave(view: View, seat: Seat) -> Next:
    rest = tuple(other for other in view.voters if other.id != seat.id)
    if not rest:
        return Next(Do.REFUSE, "it is the last member that votes")
    if _healthy(rest) < quorum(len(rest)):
        return Next(Do.REFUSE, f"{_unhealthy(rest)}: without this member the quorum would be lost")
    if seat.healthy and not seat.learner and _unhealthy(rest):
        return Next(Do.WAIT, _unhealthy(rest))
    return Next(Do.REMOVE, "", seat.id)


def restart(view: View | None, peer_url: str) -> Next:
    """Whether that member may be stopped for a moment: only while all others are healthy."""
    if view is None:
        return Next(Do.GO, "no member answers, so this interrupts nothing")
    seat = view.seat(peer_url)
    if seat is None or not seat.healthy:
        return Next(Do.GO, "it does not serve, so this interrupts nothing")
    others = tuple(other for other in view.seats if other.id != seat.id)
    unhealthy = _unhealthy(others)
    return Next(Do.WAIT, unhealthy) if unhealthy else Next(Do.GO)


def rest(view: View | None, peer_url: str) -> Next:
    """Whether that member may be stopped for as long as it takes: the others keep a quorum."""
    seat = view.seat(peer_url) if view else None
    if view is None or seat is None or not seat.healthy:
        return Next(Do.GO, "it does not serve, so this interrupts nothing")
    if len(view.voters) - 1 < quorum(len(view.voters)) and not seat.learner:
        voters = counted(len(view.voters), "member")
        return Next(Do.REFUSE, f"etcd would lose its quorum: it has {voters}")
    return restart(view, peer_url)


def promotion_refused(version: str) -> str | None:
    """Why a learner must not be promoted with that version of etcd; None if it may."""
    if loses_promotions(numbers(version)):
        return f"etcd {version} can forget that a learner was promoted; 3.5.20 does not"
    return None


def _unhealthy(seats: tuple[Seat, ...]) -> str:
    names = [seat.name or seat.peer_url for seat in seats if not seat.healthy]
    return f"not healthy: {', '.join(names)}" if names else ""


def _lost(view: View) -> str:
    voters = view.voters
    need = quorum(len(voters))
    return f"{_healthy(voters)} of {len(voters)} members are healthy, {need} are needed"
