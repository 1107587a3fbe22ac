"""Free space in an etcd cluster; each run reads its status again, so a rerun resumes.

The history is dropped, then each member rewrites its file, then the alarm is cleared (etcd's
manual, "Maintenance"). A member does not answer while it rewrites its file. So it is one member
at a time, while all others are healthy, and the leader last.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import StrEnum
from functools import partial

from pgstead.clients.etcd import alarms, compact, defragment, disarm
from pgstead.clients.etcd_answers import NO_SPACE
from pgstead.clusters.decisions import decided, wait_until_decided
from pgstead.clusters.etcd.view import as_root
from pgstead.clusters.groups import EtcdCluster, Previous
from pgstead.engine.resource import WHOLE_CLUSTER, Step, Steps
from pgstead.errors import ClientError, NotReady
from pgstead.parallel import side_by_side
from pgstead.waiting import wait

SETTLED_SECONDS = 60.0
"""For a member to drop the history, and for an alarm to be cleared."""

HINT = (
    "start all members first (`pgstead status`): a member does not answer while it is defragmented"
)
FULL = (
    "the data itself, without history and free pages, fills the quota: delete keys, or raise"
    " etcd.space_quota"
)


class Do(StrEnum):
    DEFRAGMENT = "defragment"
    DONE = "done"
    WAIT = "wait"


@dataclass(frozen=True, slots=True)
class Next:
    """What to do next, with which machine's member, or why to wait."""

    do: Do
    machine: str = ""
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Holder:
    """A member that holds the cluster's data, by its machine; sizes are in bytes.

    `leader` is the id of the leader that it knows, 0 for none; one that does not answer has no
    `id`. `revision` is the last change of a key that it has.
    """

    machine: str
    id: int = 0
    leader: int = 0
    size: int = 0
    used: int = 0
    revision: int = 0

    @property
    def leads(self) -> bool:
        return self.id != 0 and self.id == self.leader


def order(holders: Iterable[Holder]) -> list[Holder]:
    """Followers first, by their names; the leader last."""
    return sorted(holders, key=lambda one: (one.leads, one.machine))


def next_member(holders: Collection[Holder], done: Collection[str]) -> Next:
    """Which member is to rewrite its file next; waits while a member is not healthy."""
    left = [one for one in holders if one.machine not in done]
    if not left:
        return Next(Do.DONE)
    trouble = _trouble(holders)
    return Next(Do.WAIT, reason=trouble) if trouble else Next(Do.DEFRAGMENT, order(left)[0].machine)


def _trouble(holders: Collection[Holder]) -> str:
    ill = sorted(one.machine for one in holders if not one.leader)
    if ill:
        return f"not healthy: {', '.join(ill)}"
    if len({one.leader for one in holders}) > 1:
        return "its members do not agree on a leader"
    return ""


def observe(cluster: EtcdCluster) -> tuple[Holder, ...]:
    """The members as each describes itself, in the machines' order; asked side by side."""
    client = cluster.client()

    def ask(machine: str) -> Holder:
        """A member without a leader accepts no login: it may say nothing, and is not healthy."""
        try:
            said = client.at(*cluster.places[machine]).status()
        except ClientError:
            return Holder(machine)
        sizes = said.database_bytes, said.used_bytes
        return Holder(machine, said.member, said.leader, *sizes, said.revision)

    return tuple(side_by_side(ask, cluster.members))


def free_space(cluster: EtcdCluster, previous: Previous) -> Steps:
    """Compact, defragment member by member, clear the alarms.

    Raises `NotReady` where a member stays away or the alarm comes back, `ClientError` for what
    etcd refuses.
    """
    what = f"etcd cluster {cluster.name}"
    done: list[str] = []

    def decide() -> Next:
        return next_member(observe(cluster), done)

    yield from decided(decide, what=what, hint=HINT)  # all members, before anything begins
    yield Step(f"compact {what} to its current revision", partial(_compact, cluster, previous))
    while True:
        following = yield from decided(decide, what=f"defragmenting {what}", hint=HINT)
        if following.do is Do.DONE:
            break
        machine = following.machine
        leads = any(holder.leads for holder in observe(cluster) if holder.machine == machine)
        role = ", the leader" if leads else ""
        defragment = partial(_defragment, cluster, previous, machine)
        yield Step(f"defragment {machine}{role}", defragment, holds=WHOLE_CLUSTER)
        done.append(machine)
    yield Step(f"disarm the alarms of {what}", partial(_disarm, cluster, previous))


def _compact(cluster: EtcdCluster, previous: Previous) -> None:
    """Compact on the leader, which has every change; the others follow, and are waited for."""
    leader = order(observe(cluster))[-1]
    place = cluster.places[leader.machine]
    compact(as_root(cluster, previous, endpoints=[place]), *place, leader.revision)
    _await_compaction(cluster)


def _await_compaction(cluster: EtcdCluster) -> None:
    """Wait until no member's use of space shrinks any more: etcd drops history in small pieces.

    It may grow meanwhile, since clients go on writing.
    """
    last: dict[str, int] = {}

    def still() -> bool:
        used = {one.machine: one.used for one in observe(cluster)}
        shrinks = any(used[name] < last.get(name, used[name] + 1) for name in used)
        last.update(used)
        return not shrinks

    what = f"etcd cluster {cluster.name} to drop its history"
    wait(still, deadline=SETTLED_SECONDS, what=what, interval=(0.3, 1.0))


def _defragment(cluster: EtcdCluster, previous: Previous, machine: str) -> None:
    """Defragment one member, if the others are healthy right now; return once it is, too."""
    following = next_member(observe(cluster), set(cluster.members) - {machine})
    if following.do is not Do.DEFRAGMENT:
        raise NotReady(f"{machine} is not defragmented: {following.reason}", hint=HINT)
    place = cluster.places[machine]
    defragment(as_root(cluster, previous, endpoints=[place]), *place)
    wait_until_decided(partial(_well, cluster), what=f"{machine} to be healthy again")


def _well(cluster: EtcdCluster) -> Next:
    holders = observe(cluster)
    found = next_member(holders, ())
    if found.do is Do.WAIT:
        return found
    leading = order(holders)[-1].revision
    behind = sorted(holder.machine for holder in holders if holder.revision + ALLOWED < leading)
    return Next(Do.WAIT, reason=f"behind: {', '.join(behind)}") if behind else Next(Do.DONE)


ALLOWED = 100
"""How many changes a member may lack and still count as up to date: clients go on writing."""


def _disarm(cluster: EtcdCluster, previous: Previous) -> None:
    """Clear every alarm about space, and see that none comes back."""
    client = as_root(cluster, previous)

    def disarmed() -> bool:
        raised = [one for one in alarms(client) if one.kind == NO_SPACE]
        for alarm in raised:
            disarm(client, alarm)
        return not raised

    wait(
        disarmed,
        deadline=SETTLED_SECONDS,
        what=f"the alarm of etcd cluster {cluster.name} to stay cleared",
        error=lambda: FULL,
        interval=(0.1, 0.5),
        successes=2,
    )
