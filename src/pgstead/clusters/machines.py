"""Machines, with what their clusters need before, between and after a platform's steps."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from pgstead.clusters import balancer, recorded_members, work
from pgstead.clusters.backups import full_wal
from pgstead.clusters.balancer_drain import BalancerDrain, leaving_early
from pgstead.clusters.decisions import wait_until_decided
from pgstead.clusters.drain import stops_postgresql
from pgstead.clusters.etcd import member as etcd_member
from pgstead.clusters.groups import DataFolder, Groups, Previous, group, never
from pgstead.clusters.health import troubles
from pgstead.clusters.patroni import member as patroni_member
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.rolling_restart import Do, Next
from pgstead.clusters.patroni.standby_copies import StandbyCopies
from pgstead.clusters.pooler import renewal
from pgstead.clusters.pooler.pause import Pause, Pooled
from pgstead.clusters.postgres import provider as postgres
from pgstead.clusters.restart_order import POSTGRESQL, stopped_services
from pgstead.engine.plan import RUNNING, Change, Plan
from pgstead.engine.resource import EVERY_SERVICE, Data, Observed, Recorded, Resource, Step, Steps
from pgstead.machine import Machine, OnChange
from pgstead.membership import EtcdMember, LoadBalancer, PatroniMember, StandaloneServer
from pgstead.modules.pooler import pgbouncer
from pgstead.platforms.base import Digest, Platform
from pgstead.platforms.software import actions

PREFIX = "machine."


class MachineProvider:
    """Implements `engine.resource.Provider` for `machine` resources.

    `machines` are the desired ones; `recorded` is the state at the beginning, which tells a new
    cluster from one that serves already. `tell` is as for `BalancerDrain`.
    """

    def __init__(
        self,
        platform: Platform,
        machines: Iterable[Machine],
        digest: Digest,
        *,
        recorded: Mapping[str, Recorded],
        previous: Previous = never,
        stack: str = "",
        tell: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.platform, self.digest, self.recorded = platform, digest, recorded
        self.previous, self._stack, self._tell = previous, stack, tell
        self.groups: Groups = group(machines, previous, platform)
        self.etcd = etcd_member.EtcdMachines(platform, self.groups, recorded, previous)
        self.patroni = patroni_member.PatroniMachines(platform, self.groups, recorded, previous)

    def observe(self, targets: Mapping[str, Resource | Recorded]) -> Mapping[str, Observed]:
        """What the platform sees. An etcd member without its data has to join again."""
        return {
            address: None if self.etcd.has_lost_data(self._machine(address), seen) else seen
            for address, seen in self.platform.observe(targets, self.digest).items()
        }

    def create(self, resource: Resource, *, recorded: Recorded | None) -> Steps:
        """Create the machine and have it join its cluster."""
        machine = self._machine(resource.address)
        if machine is not None and isinstance(machine.membership, EtcdMember):
            yield from self.etcd.create(resource, machine, recorded)
        elif machine is not None and isinstance(machine.membership, PatroniMember):
            yield from self.patroni.create(resource, machine, recorded)
        else:
            yield from self.platform.create(resource, {})

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Apply changes; a step that stops a service waits until its cluster allows it."""
        steps = self.platform.update(resource, changed)
        name = resource.address.removeprefix(PREFIX)
        if name in self.groups.standalone and any(key.startswith(RUNNING) for key in changed):
            yield from full_wal.alone(self.platform, name)
        machine = self._machine(resource.address)
        reloads = actions(machine.software, changed).reload if machine is not None else ()
        if balancer.SERVICE in reloads:
            steps = balancer.reloaded(self.platform, name, steps)
        if machine is not None and pgbouncer.SERVICE in reloads:
            steps = renewal.reloaded(self.platform, machine, steps)
        if _disturbs(changed):
            adopted = _taken_over(changed) or _spares_postgresql(machine, changed)
            yield from self.disturbed(name, steps, adopted=adopted)
            return
        if machine is not None and isinstance(machine.membership, PatroniMember):
            steps = self.patroni.reloaded(machine, changed, steps)
        yield from steps
        if machine is not None and reloads:
            yield from self._check_files(machine)

    def _check_files(self, machine: Machine) -> Steps:
        """Check that PostgreSQL accepted its files: it ignores lines that it refuses."""
        target = postgres.of_machine(self.groups, machine.name)
        if target is not None and machine.guest.running:
            title = f"check that PostgreSQL of {machine.name} accepts its files"
            # A member's restart for settings may come later in this command.
            check = partial(postgres.read_back, waiting=target.scope is None)
            yield Step(title, partial(check, target, self.platform, self.previous))

    def replace(self, resource: Resource, recorded: Recorded) -> Steps:
        """Recreate the machine around its data; for its cluster this is like a long restart."""
        machine = self._machine(resource.address)

        def steps() -> Steps:
            if machine is not None and isinstance(machine.membership, EtcdMember):
                yield from self.etcd.leave_before_replacement(machine, recorded)
            removal = self.platform.delete(recorded, data=Data.KEEP)
            if machine is not None and isinstance(member := machine.membership, PatroniMember):
                scope = self.groups.patroni[member.scope]
                removal = StandbyCopies(scope, member.name).around(removal)
            yield from removal
            yield from self.create(resource, recorded=recorded)

        yield from self.disturbed(resource.address.removeprefix(PREFIX), steps())

    def delete(self, recorded: Recorded, *, data: Data) -> Steps:
        """Leave the cluster, if there is one left, then stop and remove the machine."""
        place = recorded_members.read(recorded.place)
        removal = self.platform.delete(recorded, data=data)
        if place is not None and place.kind == "etcd" and place.group in self.groups.etcd:
            yield from self.etcd.leave(place)
        elif place is not None and place.kind == "patroni" and place.group in self.groups.patroni:
            yield from self.patroni.leave(place)
            removal = self.patroni.draining(place.group, place.name, removal)
            removal = self.patroni.copies_of(place).around(removal)
        yield from removal
        if place is not None and place.kind == "patroni":
            yield from self.patroni.after_leaving(place)

    def retire(self, change: Change, plan: Plan) -> Steps:
        """Implements `engine.apply.Retires`: drain and stop a load balancer that leaves."""
        if change.recorded and (leaving := leaving_early(change, plan, self.groups.machines)):
            removal = self.platform.delete(change.recorded, data=Data.KEEP)
            yield from map(self._drain_of(leaving).around, (step for step in removal if step.stops))

    def _drain_of(self, machine: Machine) -> BalancerDrain:
        machines = self.groups.machines.values()
        return BalancerDrain(self.platform, self._stack, machine, machines, self._tell)

    def _machine(self, address: str) -> Machine | None:
        return self.groups.machines.get(address.removeprefix(PREFIX))

    def disturbed(self, name: str, steps: Steps, *, adopted: bool = False) -> Steps:
        """Steps that stop a machine's services: taken once its cluster allows it.

        A leader hands over first, unless it is `adopted`: its PostgreSQL runs on. In the end the
        machine serves again, if it did before. Whoever takes no more of the steps has to close or
        drop them, since they may hold a pooler paused.
        """
        with ExitStack() as pauses:
            if name in self.groups.folders and not adopted:
                steps = (self._stopping_cleanly(name, step, pauses) for step in steps)
            yield from self._in_turn(name, steps, adopted=adopted)

    def _in_turn(self, name: str, steps: Steps, *, adopted: bool) -> Steps:
        machine = self.groups.machines.get(name)
        if machine is not None and isinstance(machine.membership, EtcdMember):
            if self.etcd.serves(machine.membership):
                yield from self._all_well(machine.name, space=False)
            yield from self.etcd.around(machine.membership, steps)
        elif machine is not None and isinstance(machine.membership, PatroniMember):
            if self.patroni.serves(machine.membership):
                yield from self._all_well(machine.name)
            yield from self.patroni.around(machine.membership, steps, keeps_leading=adopted)
        elif machine is not None and isinstance(machine.membership, LoadBalancer) and not adopted:
            yield from map(self._drain_of(machine).around, steps)
        else:
            yield from steps
            if machine is not None and isinstance(machine.membership, StandaloneServer):
                yield from _answering(machine, machine.membership, self.groups.folders.get(name))
                yield from self._check_files(machine)

    def _stopping_cleanly(self, name: str, step: Step, pauses: ExitStack) -> Step:
        """If nobody has taken over, pooled clients wait until the server is back.

        After a stop of the whole machine, that is when `pauses` is closed.
        """
        if not stops_postgresql(step):
            return step

        def stop() -> None:
            if isinstance(member := self.groups.machines[name].membership, PatroniMember):
                self.patroni.confirm_leader(member.scope, member.name)  # a checkpoint can be long
            if served := self._served_by(name):
                pauses.enter_context(Pause(served)).begin_after_transactions()
            step.run()

        def run() -> None:
            work.wait_recovered(name, self.groups.folders[name])
            work.stop_cleanly(self.groups, name, stop)
            if step.stops != EVERY_SERVICE:
                pauses.close()

        return replace(step, run=run)

    def _served_by(self, name: str) -> Pooled | None:
        """The standalone server of that machine, or the cluster that it leads."""
        member = self.groups.machines[name].membership
        if isinstance(member, PatroniMember):
            scope = self.groups.patroni[member.scope]
            return scope if patroni_view.leader(scope) == member.name else None
        return self.groups.standalone.get(name)

    def _all_well(self, name: str, *, space: bool = True) -> Steps:
        """Wait until every other member in the stack is healthy, whatever its cluster.

        Only a machine that serves needs this: the start of another interrupts nothing. With
        `space`, an etcd that is full counts as unhealthy, since no Patroni member could take over.
        etcd's own members are restarted even then: a larger quota may need that.
        """

        def decide() -> Next:
            reasons = troubles(self.groups, without=name, space=space)
            return Next(Do.WAIT, "; ".join(reasons)) if reasons else Next(Do.GO)

        if decide().do is Do.WAIT:
            what = f"the stack's clusters before {name} is disturbed"
            yield Step(f"wait for {what}", partial(_wait, self.groups, decide, what), is_long=True)


def _answering(machine: Machine, server: StandaloneServer, folder: DataFolder | None) -> Steps:
    """Wait until it answers: a server that listens may still be recovering, or about to stop."""
    if machine.guest.running:
        title = f"wait until {machine.name} accepts connections"
        yield Step(title, partial(postgres.wait_answers, machine.name, server, folder))


def _wait(groups: Groups, decide: Callable[[], Next], what: str) -> None:
    wait_until_decided(decide, what=what, progress=work.of_groups(groups))


def _disturbs(changed: Mapping[str, OnChange]) -> bool:
    return any(change.severity >= OnChange.RESTART.severity for change in changed.values())


def _spares_postgresql(machine: Machine | None, changed: Mapping[str, OnChange]) -> bool:
    """Whether only services beside a database server restart, such as chrony."""
    if machine is None or not isinstance(machine.membership, PatroniMember | StandaloneServer):
        return False
    return not stopped_services(machine, changed) & POSTGRESQL


def _taken_over(changed: Mapping[str, OnChange]) -> bool:
    """Whether the supervisor only takes over running services, which restarts Patroni alone.

    Services that do not run are simply started, which interrupts nothing.
    """
    return all(key.startswith(RUNNING) for key in changed)
