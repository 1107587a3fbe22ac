"""Decides whether a primary may serve clients. Pure.

A deposed leader confirms no commit, but until its Patroni notices it would answer with old rows.
So it serves only while it knows that it still leads: from etcd, or from a voter that follows it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from pgstead.agent.failover.decision import lasting_hindrance
from pgstead.agent.failover.observation import REVOKED, EtcdView

GATE_OPEN, GATE_HELD, GATE_SHUT = "open", "held", "shut"
"""Clients are served; their packets wait; they are turned away."""

_LONGEST_HOLD = 10.0
"""Seconds that a command's hold may last after it was last seen."""


@dataclass(frozen=True)
class Tenure:
    """What a primary has learnt from etcd since it became one.

    `view` is the last in which it led, and `confirmed` the time at which it asked for that one.
    `doubted` is whether the latest view no longer confirms it, `deposed` whether one since has
    said the opposite.
    """

    view: EtcdView | None = None
    confirmed: float = 0.0
    doubted: bool = False
    deposed: bool = False

    def after(self, view: EtcdView, me: str, asked: float) -> Tenure:
        if view.leader == me:
            revoked = bool(view.voters) and all(
                view.vote_of(name) == REVOKED for name in view.voters
            )
            return Tenure(view, asked, doubted=revoked)
        if self.view is None:
            return self
        # A key that is only missing proves nothing: a primary in failsafe mode takes it again.
        if self.view.term in view.failovers or (view.leader and not view.cluster.paused):
            return replace(self, doubted=True, deposed=True)
        # While Patroni is paused, a primary without the key is somebody's own business.
        return Tenure() if view.cluster.paused else replace(self, doubted=True)

    def is_exposed(self, now: float) -> bool:
        """Whether the standbys' agents might depose it without its knowing."""
        view = self.view
        if view is not None and now - self.confirmed > _LONGEST_HOLD:
            view = replace(view, held="")
        return view is not None and not lasting_hindrance(view)


def gate_state(
    tenure: Tenure, followed: float, now: float, limit: float, closed: float | None
) -> str:
    """`followed` is the last time at which a voter was known to follow.

    `closed` is since when the gate has not been open. Sessions end only after they have waited
    for `limit`, since it may be this agent alone that has stalled.
    """
    if tenure.deposed:
        return GATE_SHUT
    age = now - (followed if tenure.doubted else max(followed, tenure.confirmed))
    if age <= limit or not tenure.is_exposed(now):
        return GATE_OPEN
    return GATE_SHUT if closed is not None and now - closed > limit else GATE_HELD
