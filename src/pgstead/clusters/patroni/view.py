"""The status of a Patroni cluster, from its members' answers, as `rolling_restart` uses it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from pgstead import debug_log
from pgstead.agent.failover.cluster import switch_text
from pgstead.agent.postgres.collations import COLLATIONS_TAG
from pgstead.clients.patroni import STARTING, ClusterMember, ClusterView, NodeStatus, PatroniClient
from pgstead.clusters.groups import PatroniScope, api, status_of
from pgstead.clusters.patroni import settings
from pgstead.clusters.patroni.rolling_restart import Node, View
from pgstead.errors import ClientError
from pgstead.membership import PatroniMember, is_following
from pgstead.parallel import first_answer, together
from pgstead.spec.parameters.known import may_need_restart


@dataclass(frozen=True, slots=True)
class Answer:
    """What a member reports; `ready`: it leads, or streams without much lag."""

    status: NodeStatus | None
    ready: bool


def ask(scope: PatroniScope) -> tuple[ClusterView, dict[str, Any]] | None:
    """The cluster's members and dynamic configuration, from the first that answers."""
    return _first_answer(scope, lambda client: (client.cluster(), client.config()))


def _first_answer[T](scope: PatroniScope, question: Callable[[PatroniClient], T]) -> T | None:
    """All members know the same, so one answer is enough."""

    def ask_member(member: PatroniMember) -> T | None:
        with debug_log.suppressed(ClientError, f"{member.name} gives no view of the cluster"):
            return question(api(member))
        return None

    return first_answer(ask_member, scope.members)


def leader(scope: PatroniScope) -> str | None:
    """The holder of the leader key, from the first member that answers; None if there is none."""
    cluster = _first_answer(scope, lambda client: client.cluster())
    return cluster.leader.name if cluster and cluster.leader else None


def promoted_leader(scope: PatroniScope) -> str | None:
    """The holder of the leader key, unless it `awaits_promotion`."""
    name = leader(scope)
    return None if name is None or awaits_promotion(scope, name) else name


def serving_leader(scope: PatroniScope, *, but: str = "") -> str | None:
    """The member that says itself that it leads, which it does only once it is promoted."""

    def leads(member: PatroniMember) -> str | None:
        with debug_log.suppressed(ClientError, f"{member.name} does not say whether it leads"):
            return member.name if api(member).has_taken_over() else None
        return None

    return first_answer(leads, {k: m for k, m in scope.members.items() if m.name != but})


def awaits_promotion(scope: PatroniScope, holder: str) -> bool:
    """Whether the holder of the leader key says that it is still a standby. That may last."""
    machine = scope.machine_of(holder)
    status = status_of(scope.members[machine]) if machine else None
    return status is not None and status.role == "replica"


def config(scope: PatroniScope) -> dict[str, Any] | None:
    """The dynamic configuration, from the first member that answers."""
    return _first_answer(scope, lambda client: client.config())


def look(scope: PatroniScope, *, expected: frozenset[str] | None = None) -> View | None:
    """The cluster now; None if no member answers.

    What members publish in etcd can be as old as `loop_wait`. So each member that should serve,
    or could not start, is asked itself. The others are not: every question costs them an
    attempt to connect to PostgreSQL. `expected` are the members that should be there, by
    default all of the scope's.
    """
    asked = ask(scope)
    if asked is None:
        return None
    cluster, dynamic = asked
    telling = {member.name for member in cluster.members if member.serves or member.failed}
    by_name = together(_answer, {m.name: m for m in scope.members.values() if m.name in telling})
    mode = "off" if is_following(dynamic) else switch_text(dynamic.get("synchronous_mode"))
    nodes = (
        _node(member, by_name.get(member.name), is_known=bool(scope.machine_of(member.name)))
        for member in cluster.members
    )
    return View(
        tuple(nodes),
        expected or frozenset(member.name for member in scope.members.values()),
        paused=cluster.paused,
        synchronous=mode in ("on", "quorum"),
        strict=switch_text(dynamic.get("synchronous_mode_strict")) == "on",
        node_count=_count(dynamic),
        changing=any(map(may_need_restart, settings.former(dynamic))),
        never_leading=frozenset(one.name for one in scope.members.values() if one.never_leads),
    )


def node_of(scope: PatroniScope, name: str) -> Node | None:
    """That member now; None if the cluster does not list it, or no member answers."""
    view = look(scope)
    return view.node(name) if view else None


def serves(scope: PatroniScope, name: str) -> bool:
    """Whether that member leads or streams now."""
    node = node_of(scope, name)
    return node is not None and node.serving


def _count(dynamic: Mapping[str, Any]) -> int:
    try:
        return int(dynamic.get("synchronous_node_count") or 1)
    except TypeError, ValueError:
        return 1


def _answer(member: PatroniMember) -> Answer:
    client = api(member)
    with debug_log.suppressed(ClientError, f"{member.name} counts as not serving"):
        return Answer(client.status(), client.ready())
    return Answer(None, False)


def _node(seen: ClusterMember, answer: Answer | None, *, is_known: bool = True) -> Node:
    """A member, from what it published and what it answers now.

    A leader that has left the stack file cannot be asked. It serves until it has handed over.
    """
    status = answer.status if answer else None
    serving = bool(answer and answer.ready and status and status.state == "running" and seen.serves)
    if seen.is_leader and not is_known:
        serving = seen.serves
    if seen.is_leader and status and status.role == "replica":  # its promotion has not ended
        serving = False
    pending = status.pending if status else seen.pending
    waits = status.pending_restart if status else seen.pending_restart
    return Node(
        seen.name,
        leader=seen.is_leader,
        serving=serving,
        synchronous=seen.is_synchronous,
        pending=waits,
        lowering=any(settings.lowers(name, old, new) for name, (old, new) in pending.items()),
        eligible=not seen.tags.get("nofailover"),
        failed=bool(status and status.failed),
        starting=(status.state if status else seen.state) in STARTING,
        collations=str(seen.tags.get(COLLATIONS_TAG, "")),
    )
