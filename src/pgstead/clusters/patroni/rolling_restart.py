"""Decides the next step when members of a Patroni cluster are restarted or removed. Pure.

One member at a time, only while all others serve; standbys first and the leader last, after a
switchover. The exception are parameters that must be lowered on the primary before its standbys
(`settings.PRIMARY_FIRST`). Each decision depends only on what is observed now.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum

from pgstead.agent.postgres.collations import DIFFERENT, collations_rank
from pgstead.agent.rebuild.conditions import PAUSED_CLUSTER


class Do(StrEnum):
    """The next thing to do."""

    RESTART = "restart"
    SWITCHOVER = "switchover"
    UNDO = "undo"
    GO = "go"
    DONE = "done"
    WAIT = "wait"
    REFUSE = "refuse"


@dataclass(frozen=True, slots=True)
class Next:
    """What to do next, and why.

    In a switchover `candidate` takes over from `member`; where it is empty, Patroni chooses.
    """

    do: Do
    reason: str = ""
    member: str = ""
    candidate: str = ""


@dataclass(frozen=True, slots=True)
class Node:
    """A member; `serving`: a leader that runs, or a standby that streams.

    `pending`: settings wait for a restart; `lowering`: one of them must reach the primary
    first; `eligible`: Patroni may make it the leader; `failed`: PostgreSQL was started and
    ended; `starting`: it does not run yet, or not again. `collations` is its agent's tag.
    """

    name: str
    leader: bool
    serving: bool
    synchronous: bool = False
    pending: bool = False
    lowering: bool = False
    eligible: bool = True
    failed: bool = False
    starting: bool = False
    collations: str = ""


@dataclass(frozen=True, slots=True)
class View:
    """A cluster as its members report it; `expected` are the names that should be there.

    `synchronous`: commits wait for `node_count` standbys; `strict`: they wait even when there
    is none; `changing`: parameters that need a restart were changed, and the former values are
    kept until every member has been seen to run with the new ones. Members that are
    `never_leading` are not chosen to confirm commits either. Those that are `preferred` take over
    before others, which the command may still have to stop.
    """

    nodes: tuple[Node, ...]
    expected: frozenset[str]
    paused: bool = False
    synchronous: bool = False
    strict: bool = False
    node_count: int = 1
    changing: bool = False
    never_leading: frozenset[str] = frozenset()
    preferred: frozenset[str] = frozenset()

    @property
    def leader(self) -> Node | None:
        """The member that holds the leader lock, if it runs."""
        return next((node for node in self.nodes if node.leader and node.serving), None)

    def node(self, name: str) -> Node | None:
        return next((node for node in self.nodes if node.name == name), None)

    def trouble(self, *, but: str = "") -> str:
        """Why it is not healthy, in words; empty if it is. The member `but` is left out."""
        found = {node.name: node for node in self.nodes}
        down = sorted(
            name for name in self.expected - {but} if name not in found or not found[name].serving
        )
        if down:
            return f"not serving: {', '.join(down)}"
        return "" if self.leader or self._is_leader(but) else "it has no leader"

    def _is_leader(self, name: str) -> bool:
        node = self.node(name)
        return node is not None and node.leader

    def candidates(self, among: Collection[str]) -> tuple[Node, ...]:
        """Standbys that may lead; first those that sort alike, and have no pending settings."""
        able = (
            node
            for node in self.nodes
            if node.name in among and node.serving and node.eligible and not node.leader
            if node.name not in self.never_leading
        )
        fit = [node for node in able if node.synchronous or not self.synchronous]
        return tuple(sorted(fit, key=lambda node: (self.rank(node), node.name)))

    def rank(self, node: Node) -> tuple[int, bool, bool]:
        """Lower for a better successor."""
        return collations_rank(node.collations), node.pending, node.name not in self.preferred


PAUSED = PAUSED_CLUSTER

NEEDS_REINDEX = "sorts text differently from the indexes: run `pgstead reindex` once it leads"


def roll(view: View, tried: Collection[str] = (), *, standbys_only: bool = False) -> Next:
    """The next step until no member has settings that wait for a restart.

    `tried` are the members restarted since the settings changed. If one of them does not come
    back, the settings are undone before another member is restarted. With `standbys_only`, the
    leader keeps waiting, and so do standbys with a value that it has to lower first.
    """
    failed = [node for node in view.nodes if node.failed and node.name in view.expected]
    down = next((node for node in failed if node.name in tried), None)
    if down:
        return Next(Do.UNDO, "it does not start", down.name)
    pending = [node for node in view.nodes if node.pending and node.name in view.expected]
    if standbys_only:
        pending = [node for node in pending if not (node.leader or node.lowering)]
    resumed = failed if view.changing else []
    unsure = [] if resumed else _unsure(view, tried)
    if not pending and not resumed and not unsure:
        return Next(Do.DONE)
    if view.paused:
        return Next(Do.REFUSE, PAUSED)
    if unsure:
        return Next(Do.WAIT, f"not serving: {', '.join(unsure)}")
    if resumed:
        # Whoever changed the settings was interrupted: whether they are at fault shows now.
        return Next(Do.RESTART, "it does not run", resumed[0].name)
    return _restarted(view, _restarted_next(pending))


def _unsure(view: View, tried: Collection[str]) -> list[str]:
    """Members for which it is not clear yet whether they start with the changed settings.

    Patroni tries again each round, so a member that cannot start is seen starting now and then.
    """
    serving = {node.name for node in view.nodes if node.serving}
    starting = {node.name for node in view.nodes if node.starting} if view.changing else set()
    return sorted(view.expected.intersection({*tried, *starting}) - serving)


def _restarted(view: View, chosen: Node) -> Next:
    trouble = view.trouble(but="" if chosen.leader else chosen.name)
    if trouble:
        return Next(Do.WAIT, trouble)
    if not chosen.leader or chosen.lowering:
        return Next(Do.RESTART, _why(chosen), chosen.name)
    return _leader(view, chosen, view.expected, alone=Do.RESTART)


def _restarted_next(pending: list[Node]) -> Node:
    lowering = [node for node in pending if node.leader and node.lowering]
    standbys = [node for node in pending if not node.leader]
    standbys.sort(key=lambda node: (node.synchronous, node.name))
    return [*lowering, *standbys, *pending][0]


def _why(node: Node) -> str:
    return "lowered on the primary first" if node.leader else ""


def disturb(view: View | None, name: str, *, keeps_leading: bool = False) -> Next:
    """Whether that member's services may be stopped for a moment; `GO` if so.

    A leader `keeps_leading` if only its Patroni is restarted, within the ttl.
    """
    node = view.node(name) if view else None
    if view is None or node is None or not node.serving:
        return Next(Do.GO, "it does not serve, so this interrupts nothing")
    if view.expected <= {name}:
        return Next(Do.GO, "there is no other member")
    if view.paused:
        return Next(Do.REFUSE, PAUSED)
    trouble = view.trouble(but=name)
    if trouble:
        return Next(Do.WAIT, trouble)
    if node.leader and not keeps_leading:
        return _leader(view, node, view.expected, alone=Do.GO)
    return Next(Do.GO)


def rest(view: View | None, name: str) -> Next:
    """Whether that member may be stopped for as long as it takes; `GO` if so.

    The others have to serve without it, and in strict mode to confirm commits.
    """
    node = view.node(name) if view else None
    if view is None or node is None or not node.serving:
        return Next(Do.GO, "it does not serve, so this interrupts nothing")
    others = view.expected - view.never_leading - {name}
    if not others:
        may_lead = " that may lead" if view.never_leading else ""
        return Next(Do.REFUSE, f"there is no other member{may_lead}")
    if view.synchronous and view.strict and len(others) == 1 and name not in view.never_leading:
        return Next(Do.REFUSE, "no synchronous standby would be left")
    return disturb(view, name)


def remove(view: View | None, name: str) -> Next:
    """Whether that member may be removed for good; the others are those `expected`."""
    if view is None:
        return Next(Do.WAIT, "no member answers")
    node = view.node(name)
    if node is None:
        return Next(Do.GO, "the cluster does not know it")
    if view.paused:
        return Next(Do.REFUSE, PAUSED)
    return _remove(view, node, view.expected - view.never_leading - {name})


def _remove(view: View, node: Node, rest: frozenset[str]) -> Next:
    strict = view.synchronous and view.strict
    if strict and len(rest) == 1:
        return Next(
            Do.REFUSE,
            "no synchronous standby would be left, and strict mode allows no writes without one",
        )
    if view.leader is None:
        return Next(Do.WAIT, "it has no leader")
    if node.leader:
        return _leader(view, node, rest, alone=Do.REFUSE)
    return _standby_goes(view, rest) if strict else Next(Do.GO)


def _standby_goes(view: View, rest: frozenset[str]) -> Next:
    """Strict mode must keep as many standbys as it can have, and at least one."""
    left = [n.name for n in view.nodes if n.name in rest and n.serving and not n.leader]
    needed = max(1, min(view.node_count, len(rest) - 1))
    if len(left) < needed:
        return Next(Do.WAIT, f"{len(left)} other standbys stream, {needed} are needed")
    return Next(Do.GO)


def _leader(view: View, leader: Node, among: Collection[str], *, alone: Do) -> Next:
    """Switch over to another member, or do `alone` where there is none."""
    if not set(among) - view.never_leading - {leader.name}:
        return Next(alone, "there is no other member to lead", leader.name)
    candidates = view.candidates(among)
    if not candidates:
        return Next(Do.WAIT, "no standby can take over yet")
    chosen = "" if _any_will_do(view, leader, candidates) else candidates[0].name
    why = NEEDS_REINDEX if candidates[0].collations == DIFFERENT else ""
    return Next(Do.SWITCHOVER, why, leader.name, chosen)


def _any_will_do(view: View, leader: Node, candidates: Collection[Node]) -> bool:
    """Whether several candidates are equally good, so that none needs to be named.

    That is quicker where Patroni does the switchover: standbys that see another one named sleep for
    2 s before they follow it (its ha.py, `process_unhealthy_cluster`). Without a name, all that
    vote have to serve (`is_failover_possible`).
    """
    others = [node for node in view.nodes if node.name != leader.name]
    able = {node.name for node in candidates}
    could_win = (n for n in others if n.eligible and (n.synchronous or not view.synchronous))
    return (
        len(others) > 1
        and len(set(map(view.rank, candidates))) == 1
        and all(node.serving for node in others)
        and all(node.name in able and not node.pending for node in could_win)
    )
