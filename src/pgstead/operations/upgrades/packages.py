"""Bring in newer versions of the servers' packages, one machine at a time."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from itertools import chain
from pathlib import Path

from pgstead.clusters import balancer, condition
from pgstead.clusters.decisions import decided
from pgstead.clusters.groups import Groups, group, those_made
from pgstead.clusters.machines import MachineProvider
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.clusters.pooler import renewal
from pgstead.clusters.upgrades import order, versions
from pgstead.clusters.upgrades.order import Do, Kind, Next, Server
from pgstead.clusters.upgrades.versions import HAPROXY, PGBACKREST, PGBOUNCER, Program
from pgstead.clusters.work import of_groups
from pgstead.engine.plan import Impact
from pgstead.engine.resource import Step, Steps, holding
from pgstead.errors import Interrupted, NotReady, PgsteadError, PlatformError
from pgstead.machine import Machine
from pgstead.membership import EtcdMember, LoadBalancer, PatroniMember, StandaloneServer
from pgstead.modules.patroni_server.release import TESTED
from pgstead.operations.common.interruption import Tell, nobody, stoppable
from pgstead.operations.planning import client_impact
from pgstead.operations.repairs.shared_hosts import (
    NO_OTHERS,
    OtherStacks,
    open_sessions,
    refuse_strangers,
)
from pgstead.operations.session import UPGRADE, Session
from pgstead.operations.status import look
from pgstead.operations.timeline.history import run_steps
from pgstead.parallel import for_each
from pgstead.platforms.base import SharesAddresses
from pgstead.platforms.guests import packages
from pgstead.spec.hosts import HostsPlatform
from pgstead.waiting import wait, working

SECONDS = 60.0
"""For machines to tell the versions of their packages."""

RELOAD_SECONDS = 60.0

COMMAND = f"{UPGRADE} --packages"

KINDS = {
    LoadBalancer: (Kind.LOAD_BALANCER, "haproxy"),
    EtcdMember: (Kind.ETCD, "etcd"),
    PatroniMember: (Kind.POSTGRESQL, "patroni"),
    StandaloneServer: (Kind.POSTGRESQL, "postgres"),
}
"""What each membership is in the order of upgrades, and its service."""


@dataclass(frozen=True, slots=True)
class Upgraded:
    """What was done. `left` are sentences: what is still older than what can be had, and why."""

    machines: tuple[str, ...]
    seconds: float
    left: tuple[str, ...]
    rebooted: tuple[str, ...] = ()


def upgrade_packages(
    file: Path,
    *,
    accept: Callable[[tuple[str, ...]], bool],
    say: Callable[[str], None],
    tell: Tell = nobody,
    announce: Callable[[tuple[Impact, ...]], None] = lambda _: None,
    others: OtherStacks = NO_OTHERS,
) -> Upgraded | None:
    """Install what is newer and restart what runs an older version; None if the user declined.

    `accept` gets a sentence for each version that is brought in; `say` gets each step's title.
    Before the question, `announce` gets what clients will notice.
    Nothing is changed if a source of packages does not answer (`PlatformError`). If a server does
    not come back, `NotReady` says what to do, and no other one is touched.
    """
    with open_sessions(file, others, COMMAND) as sessions:
        works = [PackageUpgrade(session) for session in sessions]
        stopping = {
            "message": "interrupted: some servers may run newer versions than others",
            "hint": f"run `pgstead {COMMAND} {file}{others.options}` again to continue",
        }
        older: list[str] = []
        for work in works:
            stoppable(partial(work.ask_sources, say), **stopping, tell=tell)
            seen = work.programs()
            behind = {name: [p for p in found if p.is_behind] for name, found in seen.items()}
            if any(behind.values()):
                ordered = sorted(sessions, key=lambda session: session is not work.session)
                effect = "would run older programs than those installed"
                refuse_strangers(ordered, others, work.hosts_to_install(behind), effect)
                announce(client_impact.of_upgrade(work.session, work.stops(behind)))
                older += _of_stack(works, work, versions.sentences(behind))
        if older and not accept(tuple(older)):
            return None
        began = time.monotonic()
        for work in works if older else ():
            with closing(work.steps()) as steps:  # see `MachineProvider.disturbed`
                run_steps(
                    work.session,
                    UPGRADE,
                    "packages",
                    steps,
                    say=say,
                    **stopping,
                    tell=tell,
                    holds=(),
                )
        left = (_of_stack(works, work, versions.sentences(work.programs())) for work in works)
        done = tuple(name for work in works for name in _of_stack(works, work, work.done))
        return Upgraded(done, time.monotonic() - began if older else 0.0, tuple(chain(*left)))


def _of_stack(
    works: Sequence[PackageUpgrade], work: PackageUpgrade, texts: Sequence[str]
) -> list[str]:
    """Those of other stacks than the first begin with the stack's name."""
    return [text if work is works[0] else f"{work.session.stack.name}: {text}" for text in texts]


@dataclass
class PackageUpgrade:
    """One run; `done` are the upgraded machines."""

    session: Session
    done: list[str] = field(default_factory=list)

    @cached_property
    def machines(self) -> dict[str, Machine]:
        """The machines with a server, as far as they were made."""
        session = self.session
        made = those_made((one.name for one in session.machines), session.state.recorded())
        kinds = tuple(KINDS)
        return {
            one.name: one
            for one in session.machines
            if one.name in made and isinstance(one.membership, kinds)
        }

    @cached_property
    def groups(self) -> Groups:
        previous = self.session.materials.server_passwords
        return group(self.machines.values(), previous, self.session.platform)

    @property
    def proxy(self) -> str | None:
        settings = self.session.stack.platform
        return settings.http_proxy if isinstance(settings, HostsPlatform) else None

    def ask_sources(self, say: Callable[[str], None]) -> None:
        """Have each system get new lists of packages, and pip look for the tested Patroni."""
        platform = self.session.platform
        if not self.session.stack.platform.is_remote:
            return
        say("get new lists of packages")
        errors: dict[str, None] = {}

        @working("get new lists of packages")
        def lists(machine: str) -> None:
            try:
                packages.update_lists(platform.reach(machine), self._system(machine), self.proxy)
            except PgsteadError as error:
                errors[error.message] = None

        @working("look for Patroni in pip's index")
        def patroni(machine: str) -> None:
            venv = venvs[machine]
            try:
                packages.find_patroni(platform.reach(machine), machine, venv, TESTED, self.proxy)
            except PgsteadError as error:
                errors[error.message] = None

        systems = {one.address: name for name, one in self.machines.items()}
        venvs = {
            name: one.venv
            for name, found in self.programs().items()
            for one in found
            if one.venv and one.can_be_had
        }
        for_each(lists, systems.values())
        for_each(patroni, venvs)
        if errors:
            raise PlatformError(
                "not all sources of packages answer, so nothing was changed:\n  "
                + "\n  ".join(errors),
                hint="correct or remove the source on that machine, or try again later",
            )

    def _system(self, machine: str) -> str:
        """The name of the system that the machine's packages are on."""
        platform, address = self.session.platform, self.machines[machine].address
        return platform.host_at(address) if isinstance(platform, SharesAddresses) else machine

    def programs(self) -> dict[str, tuple[Program, ...]]:
        """The programs of all machines. Raises `NotReady` if one does not tell."""
        local = self.session.facts.versions if self.session.platform.kind == "local" else {}
        machines = self.machines.values()
        seen = versions.look(self.session.platform, machines, local, seconds=SECONDS)
        silent = [one.name for one in machines if versions.has_programs(one)]
        if missing := [name for name in silent if name not in seen]:
            raise NotReady(
                f"no versions of packages could be read on: {', '.join(missing)}",
                hint="`pgstead status` shows whether these machines answer",
            )
        return seen

    def hosts_to_install(self, behind: dict[str, list[Program]]) -> set[str]:
        """Where packages would change, which all stacks there share."""
        return {
            self._system(name)
            for name, programs in behind.items()
            if any(program.can_be_had and not program.venv for program in programs)
        }

    def stops(self, behind: dict[str, list[Program]]) -> dict[str, frozenset[str]]:
        """The services that get a new process, by machine; HAProxy is only reloaded."""
        return {
            name: frozenset(
                "pgbouncer" if one.name == PGBOUNCER else KINDS[type(machine.membership)][1]
                for one in behind.get(name, ())
                if one.name not in (HAPROXY, PGBACKREST)
            )
            for name, machine in self.machines.items()
        }

    def steps(self) -> Generator[Step]:
        """Steps until no server is behind."""
        while True:
            seen: dict[str, tuple[Program, ...]] = {}
            following = yield from decided(
                partial(self._decide, seen),
                what="all servers to serve",
                hint="see `pgstead status`",
                progress=of_groups(self.groups),
            )
            if following.do is Do.DONE:
                return
            name = following.machine
            behind = [one for one in seen[name] if one.is_behind]
            if name in self.done:
                raise NotReady(
                    f"{'; '.join(versions.sentences({name: behind}))}, also after its upgrade",
                    hint=f"`pgstead logs {self.session.file} {name}` may show why",
                )
            yield from holding((name,), self._upgrade(self.machines[name], behind))
            self.done.append(name)

    def _decide(self, seen: dict[str, tuple[Program, ...]]) -> Next:
        """What is next; `seen` gets the versions that this is based on."""
        seen.clear()
        seen.update(self.programs())
        status = {
            one.machine: one for one in look(self.session, self.groups, conditions=False).members
        }
        return order.following(
            [
                Server(
                    name,
                    KINDS[type(machine.membership)][0],
                    behind=any(one.is_behind for one in seen.get(name, ())),
                    serving=status[name].healthy,
                    leader=status[name].role.endswith("leader"),
                )
                for name, machine in self.machines.items()
            ]
        )

    def _upgrade(self, machine: Machine, behind: list[Program]) -> Steps:
        """Install what is newer on that machine, and have its servers run it."""
        name = machine.name
        new = [one for one in behind if one.can_be_had]
        if new:
            what = ", ".join(f"{one.name} {one.available}" for one in new)
            yield Step(f"install {what} on {name}", partial(self.install, name, new))
        if others := [one for one in behind if one.name not in (PGBOUNCER, PGBACKREST)]:
            yield from self._restart(machine, others)
        if pooler := [one for one in behind if one.name == PGBOUNCER]:
            for step in renewal.replaced(self.session.platform, machine):
                yield replace(step, run=self._explained(machine, pooler, step.run))

    def _restart(self, machine: Machine, behind: list[Program]) -> Steps:
        """Have the machine's main server run what is installed."""
        platform, name = self.session.platform, machine.name
        service = KINDS[type(machine.membership)][1]
        if behind[0].name == HAPROXY and platform.kind != "local":
            # Its master starts itself again from the new program, and keeps the connections.
            reload = partial(self._reload, machine, service)
            yield Step(f"reload {service} of {name}", self._explained(machine, behind, reload))
            return
        if behind[0].name == HAPROXY:
            run = self._explained(machine, behind, partial(balancer.reload, platform, name))
            step = Step(f"reload {service} of {name}", run, reloads=service)
            yield from balancer.reloaded(platform, name, iter([step]))
            # A script in the program's place may lead to another file by now.
            if not any(one.name == HAPROXY and one.needs_restart for one in self.programs()[name]):
                return
        provider = self.session.providers["machine"]
        assert isinstance(provider, MachineProvider)  # noqa: S101 - memory has no programs
        begun = False

        def restart() -> Steps:
            nonlocal begun
            begun = True
            work = partial(platform.restart, name, service)
            yield Step(f"restart {service} of {name}", work, stops=service)
            if isinstance(machine.membership, PatroniMember):
                yield Step(f"wait until {name} is back", partial(self._wait_back, machine))

        for step in provider.disturbed(name, restart()):
            run = self._explained(machine, behind, step.run) if begun else step.run
            yield replace(step, run=run)

    def install(self, name: str, new: list[Program]) -> None:
        reach = self.session.platform.reach(name)
        for one in new:
            if one.venv and one.available:
                packages.upgrade_patroni(reach, name, one.venv, one.available, self.proxy)
        if names := [package for one in new if not one.venv for package in one.packages]:
            packages.upgrade(reach, name, names, self.proxy)

    def _reload(self, machine: Machine, service: str) -> None:
        """Reload a service, and wait until the installed version answers."""
        platform, name = self.session.platform, machine.name
        done = platform.reach(name).run(("systemctl", "reload", service), timeout=60.0)
        done.check(f"cannot reload {service} of {name}")

        def is_new() -> bool:
            seen = versions.look(platform, [machine], {}, seconds=SECONDS).get(name, ())
            return any(one.name == HAPROXY and one.runs and not one.needs_restart for one in seen)

        wait(is_new, deadline=RELOAD_SECONDS, what=f"the new {service} of {name}")

    def _wait_back(self, machine: Machine) -> None:
        member = machine.membership
        assert isinstance(member, PatroniMember)  # noqa: S101 - the caller looked
        words = partial(condition.last_words, self.session.platform, [machine.name])
        patroni_steps.wait_back(self.groups.patroni[member.scope], member.name, words)

    def _explained(
        self, machine: Machine, behind: list[Program], run: Callable[[], None]
    ) -> Callable[[], None]:
        """Wrap `run` so that, if the server does not come back, the error says what to do."""

        def explained() -> None:
            try:
                run()
            except Interrupted:
                raise
            except PgsteadError as error:
                newest = ", ".join(f"{one.name} {one.newest}" for one in behind)
                former = ", ".join(f"{one.name} {one.runs or one.installed}" for one in behind)
                file, name = self.session.file, machine.name
                raise NotReady(
                    f"{name} does not come back with {newest}: {error.message};"
                    " no other server was touched after it",
                    hint=f"`pgstead logs {file} {name}` shows why. Repair it, or install {former}"
                    " there again and hold the package (apt-mark hold); then run"
                    f" `pgstead upgrade --packages {file}` again to continue",
                ) from error

        return explained
