"""A Patroni member's machine: how it joins, leaves and is restarted."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import partial

from pgstead.clients.postgres import connect
from pgstead.clusters import condition, recorded_members
from pgstead.clusters.drain import after_draining, stops_postgresql
from pgstead.clusters.etcd.view import as_root
from pgstead.clusters.groups import (
    DataFolder,
    Groups,
    PatroniScope,
    Previous,
    api,
    patch_config,
    those_made,
)
from pgstead.clusters.logins import superuser_login
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.leaving_members import stop_counting
from pgstead.clusters.patroni.settings import NO_SLOTS_TTL, SLOTS_TTL
from pgstead.clusters.patroni.standby_copies import StandbyCopies
from pgstead.clusters.postgres import lost_password
from pgstead.clusters.recorded_members import RecordedMember
from pgstead.engine.lost import has_served
from pgstead.engine.resource import WHOLE_CLUSTER, Recorded, Resource, Step, Steps
from pgstead.errors import ClientError, NotReady, PlatformError, Refused
from pgstead.machine import Machine, OnChange, path
from pgstead.membership import PatroniMember
from pgstead.modules.patroni_server.machine import DATA
from pgstead.platforms.base import Platform
from pgstead.platforms.software import actions
from pgstead.waiting import wait

FORGET_SECONDS = 30.0
"""More than Patroni's ttl, after which etcd drops a stopped member's key."""

LOGIN_SECONDS = 5.0
"""More than three rounds of Patroni's loop: after that it probably cannot log in to PostgreSQL."""

RELOAD_SECONDS = 60.0
"""More than several rounds of Patroni's loop with the slowest usual settings."""

SLOT_SECONDS = 30.0


class PatroniMachines:
    """What Patroni needs around a platform's steps."""

    def __init__(
        self,
        platform: Platform,
        groups: Groups,
        recorded: Mapping[str, Recorded],
        previous: Previous,
    ) -> None:
        self.platform, self.groups = platform, groups
        self.recorded, self.previous = recorded, previous
        self._restarted: frozenset[str] = frozenset()
        self._stops_under: dict[str, str | None] = {}

    def serves(self, member: PatroniMember) -> bool:
        return patroni_view.serves(self.groups.patroni[member.scope], member.name)

    def create(self, resource: Resource, machine: Machine, recorded: Recorded | None) -> Steps:
        """Create it; a member that joins a running cluster is waited for until it streams.

        In a new cluster, `patroni.<scope>` waits for all members.
        """
        member = machine.membership
        assert isinstance(member, PatroniMember)  # noqa: S101 - the caller looked
        scope = self.groups.patroni[member.scope]
        if recorded is not None or self._established(scope):
            self._refuse_lost(scope)
        yield from self.platform.create(resource, {})
        if self._established(scope):
            title = f"wait until {member.name} serves in Patroni cluster {scope.name}"
            yield Step(title, self._serving(scope, member), is_long=True)
            title = f"write {member.name}'s data to disk"
            yield from patroni_steps.flush(self.platform, {machine.name: member}, title)

    def _established(self, scope: PatroniScope) -> bool:
        return has_served(self.recorded.get(scope.address))

    def _refuse_lost(self, scope: PatroniScope) -> None:
        """Refuse instead of waiting forever: etcd says there is data, but no member has any.

        Raises `Refused`.
        """
        if any(self._has_data(self.groups.machines[name]) for name in scope.members):
            return
        if patroni_view.ask(scope) is not None or not self._initialised(scope):
            return
        raise Refused(
            f"all members of Patroni cluster {scope.name} are gone, with all its data",
            hint="restore it from a backup, or `pgstead destroy` and `pgstead up` to start over",
        )

    def _initialised(self, scope: PatroniScope) -> bool:
        cluster = self.groups.etcd.get(scope.first.etcd_cluster or "")
        if cluster is None:
            return False
        with suppress(ClientError):
            keys = as_root(cluster, self.previous).range(f"{scope.prefix}initialize")
            return any(key.value for key in keys)
        return False

    def _has_data(self, machine: Machine) -> bool:
        folders = [d.path for d in machine.software.directories if d.data]
        with suppress(PlatformError):
            reach = self.platform.reach(machine.name)
            argvs = [["test", "-e", path(f"{folder}/PG_VERSION")] for folder in folders]
            return any(reach.run(argv).code == 0 for argv in argvs)
        return self.platform.keeps_data(machine.name) is not False

    def reloaded(self, machine: Machine, changed: Mapping[str, OnChange], steps: Steps) -> Steps:
        """Wait until a reload is in effect."""
        member = machine.membership
        assert isinstance(member, PatroniMember)  # noqa: S101 - the caller looked
        reads = "patroni" in actions(machine.software, changed).reload
        before = _loaded(member) if reads else None
        yield from steps
        if before is not None:
            title = f"wait until {member.name} has read its files"
            yield Step(title, partial(self._wait_read, machine, member, before))

    def _wait_read(self, machine: Machine, member: PatroniMember, before: datetime) -> None:
        """Wait until Patroni has read its files; to do that it must log in to PostgreSQL."""
        rounds = 3.0 * float(member.settings.get("loop_wait", 10))
        with suppress(NotReady):
            _wait_loaded(member, before, rounds + LOGIN_SECONDS)
            return
        lost_password.let_patroni_in(self.platform, machine, member.access.superuser)
        before = _loaded(member) or before
        api(member).reload()
        _wait_loaded(member, before, RELOAD_SECONDS)

    def around(self, member: PatroniMember, steps: Steps, *, keeps_leading: bool = False) -> Steps:
        """Restart a member only while all others serve; a leader after a switchover.

        A member that `keeps_leading` needs no switchover: PostgreSQL runs on without its
        Patroni, and the next Patroni of the same name still holds the leader lock.
        """
        scope = self.groups.patroni[member.scope]
        was_serving = self.serves(member)
        yield from patroni_steps.make_way(
            scope, member.name, keeps_leading=keeps_leading, preferred=self._restarted
        )
        holds = None
        for step in steps if keeps_leading else self.draining(scope.name, member.name, steps):
            if stops_postgresql(step) and patroni_view.leader(scope) == member.name:
                holds = WHOLE_CLUSTER  # until it is back
            yield replace(step, holds=holds or step.holds)
        if not keeps_leading:
            self._restarted |= {member.name}
        if was_serving:
            title = f"wait until {member.name} serves again"
            yield Step(title, self._serving(scope, member), holds=holds, is_long=holds is None)

    def draining(self, scope: str, name: str, steps: Steps) -> Steps:
        """The steps, with that member's readers drained before one of them stops it."""
        cluster = self.groups.patroni[scope]
        view = patroni_view.look(cluster)
        node, leader = (view.node(name), view.leader) if view else (None, None)
        is_needed = node is None or node.serving
        self._stops_under[name] = leader.name if leader and leader.serving and is_needed else None

        def confirmed(run: Callable[[], None]) -> None:
            self.confirm_leader(scope, name)
            run()

        for step in steps:
            run = partial(confirmed, step.run) if stops_postgresql(step) else step.run
            yield after_draining(cluster, name, replace(step, run=run))
            if stops_postgresql(step):
                self._stops_under[name] = None

    def confirm_leader(self, scope: str, name: str) -> None:
        """Raise `NotReady` if there was a failover since that member was allowed to stop."""
        patroni_steps.confirm_leader(self.groups.patroni[scope], name, self._stops_under.get(name))

    def _serving(self, scope: PatroniScope, member: PatroniMember) -> Callable[[], None]:
        """A step that waits until it serves, and shows what PostgreSQL says until then."""
        machine = scope.machine_of(member.name) or ""
        words = partial(condition.last_words, self.platform, [machine])
        return partial(patroni_steps.wait_serving, scope, member.name, words=words)

    def leave(self, place: RecordedMember) -> Steps:
        """Steps until a former member may be stopped for good.

        The load balancers still know a leader that leaves, and so no member that has just joined.
        """
        scope = self.groups.patroni[place.group]
        older = frozenset(scope.members[n].name for n in those_made(scope.members, self.recorded))
        for address, known in self.recorded.items():
            if recorded_members.read(known.place) == place:  # the handover runs on its machine
                reach = partial(self.platform.reach, address.partition(".")[2])
                folders = {**scope.folders, place.name: DataFolder(reach, path(DATA))}
                scope = replace(scope, folders=folders)
        former = self._all_former(scope)
        yield from patroni_steps.make_gone(scope, _former(scope, place), former, older)

    def copies_of(self, place: RecordedMember) -> StandbyCopies:
        """What keeps the commits that a former member has acknowledged."""
        scope = self.groups.patroni[place.group]
        return StandbyCopies(scope, place.name, self._all_former(scope))

    def _all_former(self, scope: PatroniScope) -> dict[str, PatroniMember]:
        """The members that have left the stack file, by name. Any of them may still lead."""
        places = (recorded_members.read(known.place) for known in self.recorded.values())
        return {
            place.name: _former(scope, place)
            for place in places
            if place and (place.kind, place.group) == ("patroni", scope.name)
            if scope.machine_of(place.name) is None
        }

    def after_leaving(self, place: RecordedMember) -> Steps:
        """Steps after the machine is gone: the others forget it; the last one removes the keys."""
        scope = self.groups.patroni.get(place.group)
        if scope is not None:
            title = f"have Patroni cluster {scope.name} forget {place.name}"
            yield Step(title, partial(self._forget, scope, place))
            title = f"drop the replication slot of {place.name}"
            yield Step(title, partial(drop_slot, scope, place.name))
        elif place.etcd_cluster in self.groups.etcd:
            title = f"remove the keys of Patroni cluster {place.group} from etcd"
            yield Step(title, partial(self._delete_keys, place))

    def _forget(self, scope: PatroniScope, place: RecordedMember) -> None:
        """Delete its key, which would expire only after Patroni's ttl; its processes are gone."""
        stop_counting(self.groups, scope, place.name)
        cluster = self.groups.etcd.get(place.etcd_cluster)
        if cluster is not None:
            with suppress(ClientError):
                key = f"{place.prefix}members/{place.name}"
                as_root(cluster, self.previous).delete_key(key)

        def forgotten() -> bool:
            asked = patroni_view.ask(scope)
            return asked is not None and asked[0].member(place.name) is None

        ttl = float(scope.first.settings.get("ttl", 30))
        deadline = ttl + FORGET_SECONDS
        wait(forgotten, deadline=deadline, what=f"Patroni to forget {place.name}")

    def _delete_keys(self, place: RecordedMember) -> None:
        cluster = self.groups.etcd[place.etcd_cluster]
        as_root(cluster, self.previous).delete_prefix(place.prefix)


def _former(scope: PatroniScope, place: RecordedMember) -> PatroniMember:
    first = scope.first
    return PatroniMember(
        scope=scope.name,
        namespace=first.namespace,
        name=place.name,
        address=place.address,
        operator=first.operator,
        settings=first.settings,
        access=first.access,
        api_port=place.port,
    )


def _loaded(member: PatroniMember) -> datetime | None:
    """When its PostgreSQL read its configuration; None if it does not answer."""
    with suppress(ClientError), connect(superuser_login(member)) as server:
        return server.loaded_at()
    return None


def _wait_loaded(member: PatroniMember, before: datetime, deadline: float) -> None:
    """Wait until the files are in effect.

    Patroni handles a signal in its next round, and always has PostgreSQL reload with it. A
    patch that changes nothing starts that round at once.
    """
    client = api(member)
    with suppress(ClientError):
        client.patch_config({"loop_wait": client.config().get("loop_wait", 10)})
    wait(
        lambda: (_loaded(member) or before) > before,
        deadline=deadline,
        what=f"{member.name} to read its files",
        interval=(0.1, 0.5),
    )


def drop_slot(scope: PatroniScope, name: str) -> None:
    """Have Patroni drop the slots of a member that is gone, which would retain WAL.

    Patroni keeps them for `member_slots_ttl`, so this is set to 0 for a moment; if that is
    interrupted, the next run sees drift and repairs it. Slots that stay are no error: Patroni
    drops them later.
    """
    slot = name.lower().replace("-", "_").replace(".", "_")
    if not _has_slot(scope, slot):
        return
    before = (patroni_view.config(scope) or {}).get(SLOTS_TTL)
    patch_config(scope, {SLOTS_TTL: NO_SLOTS_TTL})
    with suppress(NotReady):
        wait(
            lambda: not _has_slot(scope, slot),
            deadline=SLOT_SECONDS,
            what=f"replication slot {slot} to be dropped",
        )
    patch_config(scope, {SLOTS_TTL: None if before == NO_SLOTS_TTL else before})


def _has_slot(scope: PatroniScope, slot: str) -> bool:
    """Whether any answering server has the slot; Patroni keeps slots on standbys too."""
    for member in scope.members.values():
        with suppress(ClientError), connect(superuser_login(member)) as server:
            if any(found.name == slot for found in server.slots()):
                return True
    return False
