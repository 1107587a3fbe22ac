"""An etcd member's machine: how it joins, leaves and is restarted without losing quorum."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from pgstead import agent
from pgstead.clients.etcd import EtcdError
from pgstead.clusters import recorded_members
from pgstead.clusters.decisions import decided, wait_until_decided
from pgstead.clusters.etcd import membership
from pgstead.clusters.etcd.membership import Do, Next, View
from pgstead.clusters.etcd.stop import guarded
from pgstead.clusters.etcd.view import as_root, glance, insist, look, peer_url
from pgstead.clusters.groups import EtcdCluster, Groups, Previous
from pgstead.clusters.recorded_members import RecordedMember
from pgstead.connection import host_port
from pgstead.engine.lost import has_served
from pgstead.engine.resource import (
    WHOLE_CLUSTER,
    Data,
    Observed,
    Present,
    Recorded,
    Resource,
    Step,
    Steps,
)
from pgstead.errors import PlatformError
from pgstead.machine import Machine, path
from pgstead.membership import EtcdMember
from pgstead.platforms.base import Platform
from pgstead.platforms.software import RUNNING
from pgstead.reach.base import as_user
from pgstead.waiting import wait

JOIN_SECONDS = 120.0
ANNOUNCE_SECONDS = 30.0
NOT_FOUND = "member not found"
NOT_IN_SYNC = "in sync with leader"
UNHEALTHY = "unhealthy cluster"
HINT = (
    "start its other members first (`pgstead status`); if most of them lost their data, run"
    " `pgstead etcd recover`; if all did, `pgstead plan` says how to start over"
)


class EtcdMachines:
    """What etcd needs around a platform's steps."""

    def __init__(
        self,
        platform: Platform,
        groups: Groups,
        recorded: Mapping[str, Recorded],
        previous: Previous,
    ) -> None:
        self.platform, self.clusters = platform, groups.etcd
        self.recorded, self.previous = recorded, previous

    def serves(self, member: EtcdMember) -> bool:
        client = self.clusters[member.cluster].client()
        return client.health(member.address, member.client_port).serves

    def has_lost_data(self, machine: Machine | None, seen: Observed) -> bool:
        """Whether it is down and has to join again."""
        is_down = isinstance(seen, Present) and seen.values.get("running:etcd") != RUNNING
        return is_down and machine is not None and self._must_join_again(machine)

    def _must_join_again(self, machine: Machine) -> bool:
        """Without a quorum of the others, an emptied member is left to `etcd recover`."""
        member = machine.membership
        if not isinstance(member, EtcdMember) or committed_index(self.platform, machine) != 0:
            return False
        view = look(self._others(member))
        return view is not None and view.has_quorum and self._has_served(machine, view)

    def create(self, resource: Resource, machine: Machine, recorded: Recorded | None) -> Steps:
        """Steps until it is a voting member that serves; see `membership.join`."""
        member = machine.membership
        assert isinstance(member, EtcdMember)  # noqa: S101 - the caller looked
        if self._first_time(member):
            yield from self.platform.create(resource, {})
            return
        if self._must_join_again(machine):  # its etcd keeps restarting as the former member
            yield from self.platform.delete(_recorded(resource, recorded), data=Data.ASIDE)
        running = False
        while True:
            decide = partial(self._join, machine, member, running=running)
            what = f"etcd member {member.name} joining {member.cluster}"
            following = yield from decided(decide, what=what, hint=HINT, deadline=JOIN_SECONDS)
            if following.do is Do.DONE:
                return
            if following.do in (Do.BOOTSTRAP, Do.START):
                yield from self.platform.create(resource, self._bindings(member, following))
                running = True
            elif following.do is Do.WIPE:
                gone = _recorded(resource, recorded)
                yield from self.platform.delete(gone, data=Data.ASIDE)
                running = False
            else:
                yield self._step(member, following)

    def _first_time(self, member: EtcdMember) -> bool:
        """Whether no member of the cluster was ever made: then there is nobody to ask."""
        cluster = self.clusters[member.cluster]
        known = {f"machine.{name}" for name in cluster.members} | {cluster.address}
        return not any(address in self.recorded for address in known)

    def _established(self, member: EtcdMember) -> bool:
        """Whether its cluster served before; a cluster that starts over counts as new."""
        return has_served(self.recorded.get(self.clusters[member.cluster].address))

    def _join(self, machine: Machine, member: EtcdMember, *, running: bool) -> Next:
        view = look(self._others(member))
        return membership.join(
            view,
            name=member.name,
            peer_url=peer_url(member),
            has_data=self._has_data(machine, view),
            running=running,
            established=self._established(member),
        )

    def _has_data(self, machine: Machine, view: View | None) -> bool:
        """Whether there is a raft log: an etcd that fails to start creates its other files.

        A volume that the user provided cannot be looked into while its machine is gone: it
        holds data if the member has served before, and none if the member is new.
        """
        folders = [d.path for d in machine.software.directories if d.data]
        with suppress(PlatformError):
            reach = self.platform.reach(machine.name)
            logs = (path(f"{folder}/member/wal") for folder in folders)
            return any(reach.run(["test", "-e", log]).code == 0 for log in logs)
        kept = self.platform.keeps_data(machine.name)
        return self._has_served(machine, view) if kept is None else kept

    def _has_served(self, machine: Machine, view: View | None) -> bool:
        member = machine.membership
        assert isinstance(member, EtcdMember)  # noqa: S101 - only etcd's machines are asked for
        if view is None:
            return self._established(member)
        seat = view.seat(peer_url(member))
        return seat is not None and seat.started

    def _bindings(self, member: EtcdMember, following: Next) -> dict[str, str]:
        """What a joining member gets instead of its bootstrap values."""
        cluster = self.clusters[member.cluster]
        if following.do is Do.BOOTSTRAP:
            anew = recorded_members.token(self.recorded.get(cluster.address))
            return {"initial-cluster-token": f"{cluster.name}-{anew}"} if anew else {}
        view = look(self._others(member))
        if view is None:
            return {}
        told = view.initial_cluster(member.name, peer_url(member))
        return {"initial-cluster": told, "initial-cluster-state": "existing"}

    def _step(self, member: EtcdMember, following: Next) -> Step:
        others = self._others(member)
        if following.do is Do.REMOVE:
            title = f"remove {member.name} from etcd cluster {member.cluster}: {following.reason}"
            return Step(title, partial(self._remove, others, following.member), holds=WHOLE_CLUSTER)
        if following.do in (Do.ADD, Do.ADD_VOTER):
            learner = following.do is Do.ADD
            kind = "a learner" if learner else f"a voting member: {following.reason}"
            title = f"announce {member.name} to etcd cluster {member.cluster} as {kind}"
            add = partial(self._add, others, peer_url(member), learner=learner)
            return Step(title, add, holds=WHOLE_CLUSTER)
        title = f"promote {member.name} to a voting member"
        return Step(title, partial(self._promote, others, following.member), holds=WHOLE_CLUSTER)

    def _others(self, member: EtcdMember) -> EtcdCluster:
        """Its cluster without this member."""
        return self.clusters[member.cluster].without(self._machine(member))

    def _machine(self, member: EtcdMember) -> str:
        members = self.clusters[member.cluster].members
        return next(machine for machine, one in members.items() if one.name == member.name)

    def _remove(self, others: EtcdCluster, member: int) -> None:
        """Remove a member; right after another change etcd may refuse for a moment.

        It only counts members that it has been connected to for 5 s (etcd's `HealthInterval`).
        """
        client = as_root(others, self.previous)

        def removed(reasons: list[str]) -> bool:
            try:
                client.member_remove(member)
            except EtcdError as error:
                reasons[:] = [error.reason]
                if UNHEALTHY in error.reason:
                    return False
                if NOT_FOUND not in error.reason:
                    raise
            return True

        insist(removed, ANNOUNCE_SECONDS, f"etcd cluster {others.name} to remove a member")
        self._wait_well(others)

    def _add(self, others: EtcdCluster, url: str, *, learner: bool) -> None:
        """Add a member; right after a removal etcd may refuse for a moment."""
        self._wait_well(others)
        client = as_root(others, self.previous)

        def announced(reasons: list[str]) -> bool:
            try:
                client.member_add(url, learner=learner)
            except EtcdError as error:
                reasons[:] = [error.reason]
            view = look(others)
            return view is not None and view.seat(url) is not None

        insist(announced, ANNOUNCE_SECONDS, f"etcd cluster {others.name} to add a member")

    def _promote(self, others: EtcdCluster, member: int) -> None:
        """Promote a learner: etcd refuses until it is ready, so trying is the check."""
        client = as_root(others, self.previous)

        def promoted(reasons: list[str]) -> bool:
            try:
                client.member_promote(member)
            except EtcdError as error:
                if NOT_IN_SYNC not in error.reason:
                    return _is_voter(others, member)
                reasons[:] = [error.reason]
                return False
            return True

        insist(promoted, JOIN_SECONDS, "an etcd learner to be in sync")
        self._wait_well(others)

    def _wait_well(self, others: EtcdCluster) -> None:
        """Wait until those members, or as many of them as are listed, are healthy."""
        urls = set(map(peer_url, others.members.values()))

        def decide() -> Next:
            view = look(others)
            if view is None:
                return Next(Do.WAIT, "no member answers")
            ill = [s.name or s.peer_url for s in view.seats if s.peer_url in urls and not s.healthy]
            return Next(Do.WAIT, f"not healthy: {', '.join(ill)}") if ill else Next(Do.DONE)

        wait_until_decided(decide, what=f"etcd cluster {others.name}")

    def leave(self, place: RecordedMember) -> Steps:
        """Steps until the cluster does not list a former member any more."""
        yield from self._let_go(self.clusters[place.group], place.name, _peer_url(place))

    def leave_before_replacement(self, machine: Machine, recorded: Recorded) -> Steps:
        """Steps that remove a member whose machine is about to be replaced, with its data.

        It leaves while it still serves: of two members, the other one alone could not remove
        it. The new machine may have another address.
        """
        member = machine.membership
        assert isinstance(member, EtcdMember)  # noqa: S101 - the caller looked
        others = self.clusters[member.cluster].without(machine.name)
        if others.members and self.platform.keeps_data(machine.name) is False:
            place = recorded_members.read(recorded.place)
            url = _peer_url(place) if place else peer_url(member)
            yield from self._let_go(others, member.name, url, returns=True)

    def _let_go(self, others: EtcdCluster, name: str, url: str, *, returns: bool = False) -> Steps:
        what = f"etcd member {name} leaving {others.name}"
        following = yield from decided(
            lambda: membership.leave(look(others), url, returns=returns), what=what, hint=HINT
        )
        if following.do is Do.REMOVE:
            title = f"remove {name} from etcd cluster {others.name}"
            yield Step(title, partial(self._remove, others, following.member), holds=WHOLE_CLUSTER)

    def around(self, member: EtcdMember, steps: Steps) -> Steps:
        """Restart a member only while all others are healthy; wait until it is healthy again."""
        cluster = self.clusters[member.cluster]
        url = peer_url(member)
        following = yield from decided(
            lambda: membership.restart(glance(cluster), url),
            what=f"stopping etcd member {member.name}",
            hint=HINT,
        )
        for step in steps:
            yield guarded(self.platform, cluster, self._machine(member), step)
        if not following.reason:
            wait_step = partial(_wait_healthy, cluster, member)
            yield Step(f"wait until {member.name} serves again", wait_step)


def _peer_url(place: RecordedMember) -> str:
    return f"https://{host_port(place.address, place.port)}"


def _is_voter(others: EtcdCluster, member: int) -> bool:
    view = look(others)
    return view is not None and any(seat.id == member and not seat.learner for seat in view.seats)


def _wait_healthy(cluster: EtcdCluster, member: EtcdMember) -> None:
    health = partial(cluster.client().health, member.address, member.client_port)
    what = f"etcd member {member.name}"
    wait(lambda: health().serves, deadline=JOIN_SECONDS, what=what, error=lambda: health().reason)


def _recorded(resource: Resource, recorded: Recorded | None) -> Recorded:
    """The record from which a platform removes what is left of a machine."""
    return recorded or Recorded(
        resource.address, resource.kind, resource.values, "deleting", place=resource.place
    )


def committed_index(platform: Platform, machine: Machine) -> int | None:
    """0 if it has lost its data, even if it has begun a new raft log; None if that is not known."""
    (data,) = (folder for folder in machine.software.directories if folder.data)
    argv = as_user(data.owner, agent.command("etcd/raft_log.py", path(data.path)))
    with suppress(PlatformError, ValueError):
        return int(platform.reach(machine.name).run(argv, timeout=300).stdout)
    return None
