"""A session: everything that an operation needs to work on one stack.

Read it from top to bottom to see how a stack file becomes machines, and machines a plan.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pgstead import deadline, redaction, spec
from pgstead.agent.daemon.keys import ALERTS_TASK, HOLD_KEY
from pgstead.agent.patroni.lost_slots import BY_RESTORE
from pgstead.clients.etcd import EtcdClient
from pgstead.clusters.postgres import spared
from pgstead.clusters.postgres.spared import Spared
from pgstead.engine.resource import Present, Unknown
from pgstead.engine.secrets.materials import RECOVERY, StoredMaterials
from pgstead.engine.secrets.vault import Vault
from pgstead.engine.state.home import Home, home_of, is_copy
from pgstead.engine.state.lock import check_held, is_free, lock
from pgstead.engine.state.store import State
from pgstead.errors import (
    ClientError,
    MissingSoftware,
    NoAnswer,
    NotReady,
    PgsteadError,
    PlatformError,
    Refused,
    SpecError,
    StateError,
)
from pgstead.modules.base import Backups, Context, Facts
from pgstead.operations import former_names, platforms
from pgstead.operations.journal import KINDS, Entry, Unreadable, Work, take_over, unreadable
from pgstead.operations.state import applied_files
from pgstead.operations.state.location import Machines, open_stack_state
from pgstead.platforms.base import HasHosts, IsRemote, SharesAddresses
from pgstead.sentinel import service
from pgstead.sentinel.lock import held
from pgstead.waiting import under_way, waiting_for

if TYPE_CHECKING:
    from pgstead.clusters.groups import EtcdCluster
    from pgstead.drills.faults.repair import Repairs
    from pgstead.engine.addresses import Allocate
    from pgstead.engine.resource import Observed, Provider, Recorded, Resource
    from pgstead.engine.secrets.keys import KeyPlace
    from pgstead.engine.state.lock import Lock
    from pgstead.engine.state.sharing import Sharing
    from pgstead.machine import Machine
    from pgstead.membership import EtcdMember, TlsClient
    from pgstead.modules.build import Blueprint
    from pgstead.operations.backups import etcd_restore, restore_plan
    from pgstead.operations.imports import record
    from pgstead.operations.placeholders import StandIns
    from pgstead.operations.upgrades import members
    from pgstead.platforms.base import Platform
    from pgstead.platforms.local import LocalPlatform

BROKEN = "broken.json"
"""The file of `Session.broken`."""

WHOSE = (
    "if you moved the stack's folder here, run `pgstead state moved`; for a new stack, run"
    " `pgstead state new`, or change `name` in the file"
)

DESTROY, STATE = "destroy", "state "
"""The command that removes machines, and the prefix of commands that do not touch them."""

FILLING = "filling.json"
"""The file in which pgstead 0.2 kept `Session.filling`."""

RESTORE, ETCD_RESTORE = "restore", "etcd restore"

UPGRADE = "upgrade"

DRILL = "drill"
"""The command that breaks things for the sentinel to react to: it holds it off only at times."""

WHOLE = frozenset({DRILL, RESTORE, ETCD_RESTORE})
"""Commands that need all machines, so that no host may be in maintenance."""

ANYWHERE = frozenset({"state export", "state moved", "state new"})
"""Commands that work on a copied state: they change no machine, or say whose state it is."""


@dataclass
class Session:
    """One stack. Each part is worked out when it is first needed."""

    file: Path
    stack: spec.Stack
    state: State
    held: Lock | None = None
    brought_back: tuple[str, ...] = ()
    """What a killed drill had left broken, and this session repaired, in words."""
    keys: KeyPlace | None = None
    """Where the encryption key is; by default in the stack's own place."""
    tried: dict[str, str] = field(default_factory=dict)
    """Settings that were tried out (`operations.preflight`), and why that failed, if it did."""
    stand_ins: StandIns | None = None
    """Placeholders for addresses that only a host or a cloud knows, for `render`."""
    lacking: MissingSoftware | None = None
    """Why the file cannot be applied, where the command does not apply it (`use_running`)."""
    sharing: Sharing | None = None
    """What keeps the state with the cluster, if it is kept there."""
    is_measured: bool = field(default=False, init=False)
    """Whether the machines were asked for their sizes (`operations.tuning`)."""
    has_read_site: bool = field(default=False, init=False)
    """Whether the record of the other site is as new as it gets (`operations.sites`)."""
    _are_addresses_settled: bool = field(default=False, init=False)
    _former_first_boots: set[str] = field(default_factory=set, init=False)

    def __post_init__(self) -> None:
        if isinstance(self.stack, spec.Stack):
            self.stack = platforms.with_members_placed(self.stack, self.state)

    @cached_property
    def platform(self) -> Platform:
        """Where the machines are: this computer, libvirt hosts or a cloud."""
        return self.new_platform()

    def new_platform(self) -> Platform:
        """A platform that has not cached which hosts are unreachable, for long-running commands."""
        return platforms.make(
            self.stack,
            self.state.stack_id,
            self.file,
            recorded=self.state.recorded,
            secret=self._secret,
        )

    def _secret(self, name: str) -> str:
        return self.materials.password(name)

    @cached_property
    def facts(self) -> Facts:
        """Facts about the platform that the modules need, e.g. versions of its software."""
        found = self.platform.resolve()
        return found if self.stand_ins is None else self.stand_ins.facts(found)

    @cached_property
    def materials(self) -> StoredMaterials:
        """Keys, certificates, passwords and addresses."""
        given = {
            name: password.value.get_secret_value()
            for name, password in self.stack.passwords.items()
            if password.value is not None
        }
        vault = Vault(self.state, self.keys)
        hosts = self.platform.addresses if isinstance(self.platform, SharesAddresses) else ()
        generations = {name: one.generation for name, one in self.stack.passwords.items()}
        made = StoredMaterials(
            vault, allocate=self._allocate, passwords=given, hosts=hosts, generations=generations
        )
        if self.sharing is not None:
            made.password(RECOVERY, *self.sharing.given[:1])
        return made

    @property
    def _allocate(self) -> Allocate:
        """Gives free addresses: the platform's, or placeholders."""
        ask = self.platform.allocate
        return ask if self.stand_ins is None else self.stand_ins.allocate(ask)

    @cached_property
    def blueprint(self) -> Blueprint:
        """The machines and outputs that the modules of the stack file describe."""
        from pgstead.modules.build import build  # noqa: PLC0415 - not for destroy and history

        context = Context(
            self.facts,
            self.materials,
            backups=self.backups,
            look=self.read,
            recorded=self._status,
            recorded_values=self._values,
            etcd_version=partial(self._told_by_etcd, EtcdClient.cluster_version),
            etcd_release=partial(self._told_by_etcd, EtcdClient.version),
        )
        made = build(self.stack, context, self._former_first_boots)
        redaction.remember(self.materials.secrets() | made.secrets)
        return made

    @property
    def backups(self) -> Backups | None:
        """The stack's backups, and its own folder in each repository."""
        settings = self.stack.backup
        if settings is None:
            return None
        self.materials.password(RECOVERY)
        own = f"{self.stack.name}-{self.state.stack_id}"
        repository = settings.repository
        if repository is None and self.stack.platform.kind != "local":
            words = "is required here: a folder that all servers see, or a bucket"
            raise self.stack.source.error(("backup", "repository"), words)
        place = f"{repository.path}/{own}" if repository else str(self.local_platform.backups)
        second = f"{settings.second.repository.path}/{own}" if settings.second else ""
        return Backups(settings, place, second_place=second)

    def read(self, machine: str, path: str) -> str | None:
        """The content of a file on a machine, if it can be read."""
        with suppress(PlatformError):
            return _unless_late(lambda: self.platform.reach(machine).read(path))
        return None

    def _status(self, address: str) -> str | None:
        """The recorded status of a resource, if there is one."""
        found = self.state.recorded().get(address)
        return None if found is None else found.status

    def _values(self, address: str) -> Mapping[str, object]:
        record = self.state.recorded().get(address)
        return {} if record is None else record.values

    def _told_by_etcd(
        self, ask: Callable[[EtcdClient], str | None], member: EtcdMember
    ) -> str | None:
        """An etcd member's version, if it exists and answers."""
        made = f"machine.{member.name}" in self.state.recorded()
        if not made or not self.platform.has_servers:
            return None
        with suppress(ClientError):
            place = (member.address, member.client_port)
            return _unless_late(partial(ask, EtcdClient([place], member.operator))) or None
        return None

    @cached_property
    def machines(self) -> tuple[Machine, ...]:
        """All machines in the order of the stack file, then those that watch them."""
        planned, noted = self.blueprint.machines, self.spared
        found = [spared.sparing(one, noted) for one in planned]
        if self.stack.platform.kind != "local":
            return tuple(found)
        platform, place = self.local_platform, (self.stack.name, self.state.stack_id)
        if self.stack.sentinel.enabled:
            found += service.machines(platform, planned, *place)
        if self.stack.alerts is not None:
            from pgstead.alerts import service as alerts  # noqa: PLC0415 - only for some stacks

            about = alerts.watched(self.stack, self.file, planned)
            location = service.StackLocation.of(platform, *place)
            found.append(alerts.machine(self.stack, about, location, str(platform.python)))
        return tuple(found)

    @property
    def spared(self) -> Mapping[str, Spared]:
        """What a restore has brought back and the stack file must not remove, by its server."""
        with suppress(Unreadable):  # `warnings` names it, and no command changes the stack then
            return self._work(spared.ENTRY).load() or {}
        return {}

    def spare(self, noted: Mapping[str, Spared]) -> None:
        """Record what is `spared` from now on."""
        left = {name: kept for name, kept in noted.items() if kept != Spared()}
        self._work(spared.ENTRY).write(left or None)

    @property
    def lost_slots(self) -> tuple[str, ...]:
        """The slots that standalone servers lost in a restore, in words."""
        from pgstead.agent.alerts.problems import lost_words  # noqa: PLC0415 - start-up time

        names = (name for one in self.spared.values() for name in one.slots)
        return tuple(lost_words(name, BY_RESTORE) for name in names)

    def _spared_warnings(self) -> Iterator[str]:
        if noted := self.spared:
            for name, access in spared.accesses(self.blueprint.machines).items():
                yield from noted.get(name, Spared()).still_removed(access).warnings()
            yield from self.lost_slots

    @property
    def local_platform(self) -> LocalPlatform:
        """The platform of a stack on this machine."""
        from pgstead.platforms.local import LocalPlatform  # noqa: PLC0415 - start-up time

        assert isinstance(self.platform, LocalPlatform)  # noqa: S101 - `kind` says so
        return self.platform

    @property
    def warnings(self) -> tuple[str, ...]:
        """All warnings about the stack file, the state and unfinished work."""
        from pgstead.clusters import balancer  # noqa: PLC0415 - start-up time
        from pgstead.clusters.resources import left_behind  # noqa: PLC0415 - start-up time

        is_made_up = not self.platform.has_servers or (self.stand_ins and self.stand_ins.reason)
        mended = (f"repaired what a killed drill had left broken: {w}" for w in self.brought_back)
        unfinished = (f"{one.message}: {one.hint}" for one in self.unfinished.values())
        return (
            *mended,
            *(unfinished if self.held is None else ()),
            *self.of_another,
            *self._sharing_warnings(),
            *self._spared_warnings(),
            *former_names.warnings(self.stack, self.file, self.client_folder.parent),
            *self.stack.warnings,
            *self.blueprint.warnings,
            *left_behind(self.blueprint.machines, self.state.recorded()),
            *self.materials.warnings(),
            *(() if is_made_up else balancer.warnings(self.blueprint.machines)),
            *self.unadopted,
            *filter(None, self.tried.values()),
        )

    def warn(self, words: str) -> None:
        """Add a sentence to `warnings`."""
        self.tried[words] = words

    def _sharing_warnings(self) -> Iterator[str]:
        if self.sharing is None or not self.state.recorded():
            return
        applied = self.journal(applied_files.ENTRY)
        yield from applied_files.warnings(applied, self.stack, self.materials)
        if self.stack.state.shared is False:
            yield "`up` removes the state from the machines: only this folder will have it"
        elif not self.sharing.stores:
            yield "`up` stores the state on the machines, encrypted, and locks it there"

    @cached_property
    def original(self) -> Home | None:
        """Where the state was copied from; None if it is no copy, or the machines have it too."""
        database = self.state.path
        known = self.state.home() if database else None
        if known is None or database is None or (self.sharing and self.sharing.is_stored):
            return None
        return known if is_copy(known, home_of(database, self.file)) else None

    @property
    def of_another(self) -> tuple[str, ...]:
        """A warning if the state is a copy: it describes another stack's machines."""
        if self.original is None:
            return ()
        words = f"this state is a copy of {self.original}, and shows the machines of that stack"
        return (f"{words}; before you can change anything: {WHOSE}",)

    def must_be_at_home(self) -> None:
        """Raise `StateError` if the state is a copy: its machines belong to the original."""
        if self.original is not None:
            raise StateError(
                f"the state of {self.stack.name} is a copy of {self.original}: "
                "this command would change the machines of that stack",
                hint=WHOSE,
            )

    def settle(self) -> None:
        """Remember where the state is now, to notice if it is copied."""
        database = self.state.path
        if database is not None and (here := home_of(database, self.file)) != self.state.home():
            self.state.remember_home(here)

    @cached_property
    def unadopted(self) -> tuple[str, ...]:
        """A warning if the state is empty although there are machines: it may have been lost."""
        if not (names := self._unrecorded):
            return ()
        words = (
            f"there are machines of a stack called {self.stack.name} that are not in this"
            f" state: {names}; if the state was lost, `pgstead adopt` rebuilds it"
        )
        return (words,)

    @cached_property
    def _unrecorded(self) -> str:
        """The names of the machines that exist although the state has none."""
        if self.state.recorded():
            return ""
        with suppress(PgsteadError):
            platform = self.platform
            found = (
                platform.found_reachable() if isinstance(platform, IsRemote) else platform.found()
            )
            return ", ".join(sorted({one.machine for one in found}))
        return ""

    def must_have_state(self) -> None:
        """Raise `StateError` if the stack exists without this state: it must not be made again.

        On this computer, stacks of one name do not get in each other's way.
        """
        if isinstance(self.platform, IsRemote) and self._unrecorded:
            raise StateError(
                f"the stack {self.stack.name} exists ({self._unrecorded}), but its state is not"
                " here",
                hint="whoever has the state can share it: `state: {shared: true}` in the stack"
                " file, then `pgstead up`. If the state was lost, `pgstead adopt` rebuilds it. For"
                " another stack, choose another `name`",
            )

    def settle_addresses(self) -> None:
        """Give new machines addresses that are free. Call it before `machines` are first built."""
        if not self._are_addresses_settled:
            _settle_addresses(self)
            self._are_addresses_settled = True

    @cached_property
    def desired(self) -> tuple[Resource, ...]:
        """The resources that should exist. Raises `Refused` if an address is no longer free."""
        from pgstead.clusters.resources import annotate, resources_of  # noqa: PLC0415 - start-up time

        if self.lacking is not None:
            raise self.lacking.with_traceback(None)
        self.settle_addresses()
        machines, digest = self._machine_resources(), self.materials.digest
        return (*annotate(machines, self.machines), *resources_of(self.machines, digest))

    def _machine_resources(self) -> Sequence[Resource]:
        """A machine keeps an earlier release's first boot only if that avoids its replacement."""

        def built_with(former: set[str]) -> Sequence[Resource]:
            if former != self._former_first_boots:
                self._former_first_boots = former
                self.build_anew()
            return self.platform.resources_of(self.machines, self.materials.digest)

        machines = built_with(self._former_first_boots)
        if not self.facts.alone:
            return machines
        from pgstead.platforms.guests.attributes import outdated  # noqa: PLC0415 - start-up time

        recorded = self.state.recorded()
        if differing := outdated(machines, recorded):
            tried = self._former_first_boots | differing
            return built_with(tried - outdated(built_with(tried), recorded))
        return machines

    @property
    def providers(self) -> Mapping[str, Provider]:
        """The provider of each kind of resource, based on what is recorded now."""
        return platforms.fake(self.platform) or _providers(self)

    @property
    def client_folder(self) -> Path:
        """The folder with the files that clients need."""
        return platforms.folder_of(self.stack, self.file)

    @property
    def sentinel_hold(self) -> Path:
        """The lock file that keeps a sentinel on this computer from acting."""
        return self.client_folder / "sentinel.hold"

    @contextmanager
    def sentinels_held(self, command: str) -> Iterator[None]:
        """Keep the stack's sentinels from acting while the context lasts.

        Raises `NotReady` if a sentinel's current step does not end.
        """
        with ExitStack() as holding:
            holding.enter_context(held(self.sentinel_hold, command))
            if self.stack.platform.kind == "local":
                with suppress(PlatformError):  # without its user there are no machines
                    platform = self.local_platform
                    for place in platform.places.machines.glob(
                        f"{service.NAME}*/{service.HOLD[1:]}"
                    ):
                        holding.enter_context(held(place, command, platform.account.acting))
            yield

    @contextmanager
    def agents_held(self, command: str) -> Iterator[None]:
        """Keep the stack's agents from failing over or repairing while the context lasts."""
        from pgstead.clusters import agents, holds  # noqa: PLC0415 - start-up time
        from pgstead.clusters.groups import group, those_made  # noqa: PLC0415

        kind, recorded = self.stack.platform.kind, self.state.recorded()
        who = f"`pgstead {command}` (process {os.getpid()})"

        def acts(machine: Machine) -> bool:
            wanted = not (agents.ACTING | {ALERTS_TASK}).isdisjoint(agents.tasks_of(machine))
            # The file may have just switched off what still runs.
            return wanted or (kind != "local" and agents.has_agent(recorded, machine.name))

        with ExitStack() as holding:
            with suppress(PgsteadError):  # the command itself says so, if it needs the machines
                machines = self.machines if self.platform.has_servers else ()
                groups = group(machines, self.materials.server_passwords)
                for scope in groups.patroni.values():
                    if any(acts(groups.machines[name]) for name in scope.members):
                        client, key = agents.etcd_of(groups, scope), scope.prefix + HOLD_KEY
                        made = bool(those_made(scope.members, recorded))
                        holding.enter_context(holds.held(client, key, who, expected=made))
            yield

    def hold_agents(self, command: str) -> None:
        """Hold the agents until the session ends. Call it once the user has answered."""
        self.closing.enter_context(self.agents_held(command))

    @cached_property
    def closing(self) -> ExitStack:
        """What ends with the session."""
        return ExitStack()

    @property
    def broken(self) -> Path:
        """The file in which a drill notes what it breaks, until it is repaired."""
        return self.client_folder / BROKEN

    @property
    def shared_damage(self) -> Work[Repairs]:
        """What `broken` holds on the computer of a drill, if the state is kept with the cluster."""
        return self._work("damage")

    def journal(self, name: str) -> Entry:
        """An entry of the stack's journal."""
        return Entry(self.state, self.client_folder, name)

    def _work(self, name: str) -> Work[Any]:
        return Work(self.state, self.client_folder, name)

    @property
    def restoring(self) -> Work[restore_plan.Restoring]:
        """What a restore is about to do, until it is done."""
        return self._work("restore")

    @property
    def filling(self) -> Work[restore_plan.Restores]:
        """Which data still has to be restored into new machines."""
        return self._work("filling")

    @property
    def restoring_etcd(self) -> Work[etcd_restore.Restoring]:
        """The goal of a restore of etcd, until it is done."""
        return self._work("etcd-restore")

    @property
    def upgrading(self) -> Work[members.Upgrading]:
        """The progress of a major upgrade, until it is done."""
        return self._work("upgrade")

    @property
    def importing(self) -> Work[record.Record]:
        """An import, until it is finished or undone (`operations.imports`)."""
        return self._work("import")

    @property
    def unfinished(self) -> Mapping[str, Refused]:
        """Why other commands have to wait, by the command that finishes what was interrupted.

        A record that cannot be read is there by its name if no command finishes it.
        """
        errors: dict[str, Refused] = dict(unreadable(self.state, self.client_folder))
        interrupted = {
            kind.ended_by[0]: errors.pop(name, kind.refusal(self.stack.name, self.file))
            for name, kind in KINDS.items()
            if kind.ended_by and self._work(name).exists()
        }
        return interrupted | errors

    def must_be_finished(self, command: str) -> None:
        """Raise `Refused` while unfinished work blocks the command (`journal.KINDS`)."""
        for _, error in unreadable(self.state, self.client_folder):
            raise error
        for name, kind in KINDS.items():
            waits = command not in kind.ended_by if kind.ended_by else command in kind.blocks
            if waits and command != DESTROY and self._work(name).exists():
                raise kind.refusal(self.stack.name, self.file)

    @property
    def is_idle(self) -> bool:
        """Whether no command works on the stack: what one left undone stays so."""
        return self.held is None and is_free(self.state)

    @property
    def left_broken(self) -> bool:
        """Whether a drill was killed before it could repair what it broke."""
        return (self.broken.exists() or self.shared_damage.exists()) and self.is_idle

    def ask_hosts_anew(self) -> None:
        """Forget which hosts were down: a platform does not ask them a second time."""
        vars(self).pop("platform", None)

    def begin_anew(self) -> None:
        """Forget everything that depends on the machines' addresses, to work it out again."""
        self._are_addresses_settled = False
        self.build_anew()

    def build_anew(self) -> None:
        """Forget the machines, since something changed that they are built from."""
        for built in ("blueprint", "machines", "desired"):
            vars(self).pop(built, None)

    def read_materials_anew(self) -> None:
        """Read the saved materials again, for the next step of replacing an authority."""
        vars(self).pop("materials", None)
        self.begin_anew()

    def machine(self, name: str) -> Machine:
        """The machine of that name. Raises `SpecError` if there is none."""
        for machine in self.machines:
            if machine.name == name:
                return machine
        names = ", ".join(machine.name for machine in self.machines)
        raise SpecError(f"the stack has no machine {name}", hint=f"it has {names}")

    def check_held(self) -> None:
        """Raise `StateError` if the lock was lost, e.g. with its database connection."""
        if self.held is not None:
            check_held(self.held)

    def must_exist(self) -> None:
        """Raise `StateError` if the stack never came up."""
        if not self.state.recorded():
            self.must_have_state()
            hint = f"start it with `pgstead up {self.file}`"
            if self.stack.backup is not None:
                hint += (
                    f"; if its data was deleted, `pgstead restore {self.file} --latest` brings it"
                    f" back, and `pgstead backups {self.file} --all` lists what there is"
                )
            raise StateError(
                f"the stack {self.stack.name} is not up", hint="; ".join(self.unadopted) or hint
            )

    def use_running(self) -> None:
        """Raise `StateError` unless the stack is up; missing software then only prevents plans."""
        self.must_exist()
        try:
            _ = self.blueprint
        except MissingSoftware as error:
            self.lacking = error
            self.facts = replace(
                self.facts, lacks_extension=lambda *_: False, lacks_locale=lambda *_: None
            )

    @property
    def resting(self) -> Mapping[str, str]:
        """The machines on hosts in maintenance, each with its host (`operations.maintenance`)."""
        hosts, platform = self.state.maintenance(), self.platform
        if not hosts or not isinstance(platform, HasHosts):
            return {}
        known = (host for host in hosts if host in platform.hosts)
        return {machine: host for host in known for machine in platform.machines_on(host)}

    def must_not_rest(self, machine: str) -> None:
        """Raise `Refused` for a machine whose host is in maintenance."""
        if (host := self.resting.get(machine)) is not None:
            raise in_maintenance(self.file, host)

    def observe(self) -> Mapping[str, Observed]:
        """Check everything that should exist, or was recorded.

        Machines on hosts in maintenance are left alone, as if their hosts were down.
        """
        targets: dict[str, Resource | Recorded] = dict(self.state.recorded())
        targets.update({resource.address: resource for resource in self.desired})
        resting = {f"machine.{name}": host for name, host in self.resting.items()}
        left = {address: one for address, one in targets.items() if address not in resting}
        found = dict(observe(left, self.providers))
        for address in targets.keys() & resting.keys():
            found[address] = Unknown(f"host {resting[address]} is in maintenance", down=True)
        away = [name for name, one in found.items() if isinstance(one, Unknown) and one.down]
        return _without_servers(found, away) if away else found


def _unless_late(ask: Callable[[], str | None]) -> str | None:
    """Under a deadline, a machine that hangs gets a small share of it, and then counts as down."""
    return deadline.Question(ask, share=0.2).answer_or(None) if deadline.is_set() else ask()


def _without_servers(found: Mapping[str, Observed], away: Iterable[str]) -> Mapping[str, Observed]:
    """Expect no answer from a server whose machine is known to be away."""
    from pgstead.clusters.postgres.content import ANY, guc_key  # noqa: PLC0415 - seldom

    silent = {guc_key(address.removeprefix("machine."), ANY) for address in away}
    return {
        address: replace(one, values={k: v for k, v in one.values.items() if k not in silent})
        if isinstance(one, Present)
        else one
        for address, one in found.items()
    }


def archives(recorded: Recorded) -> bool:
    """Whether a machine was set up with backups of its PostgreSQL."""
    return any(key.endswith("/pgbackrest.conf") for key in recorded.values)


def in_maintenance(file: Path, host: str) -> Refused:
    """The error of a command that needs a host which is in maintenance."""
    hint = f"`pgstead maintenance {file} {host} --end` takes it back"
    return Refused(f"host {host} is in maintenance", hint=hint)


def _providers(session: Session) -> Mapping[str, Provider]:
    from pgstead.clusters.etcd.users import EtcdProvider  # noqa: PLC0415 - start-up time
    from pgstead.clusters.groups import group  # noqa: PLC0415
    from pgstead.clusters.machines import MachineProvider  # noqa: PLC0415
    from pgstead.clusters.patroni.config import PatroniProvider  # noqa: PLC0415
    from pgstead.clusters.pooler.provider import PoolerProvider  # noqa: PLC0415
    from pgstead.clusters.postgres.extensions import ExtensionsProvider  # noqa: PLC0415
    from pgstead.clusters.postgres.provider import PostgresProvider  # noqa: PLC0415

    platform, digest = session.platform, session.materials.digest
    machines, recorded = session.machines, session.state.recorded()
    previous = session.materials.server_passwords
    groups = group(machines, previous, platform)
    return {
        "machine": MachineProvider(
            platform,
            machines,
            digest,
            recorded=recorded,
            previous=previous,
            stack=session.stack.name,
        ),
        "etcd": EtcdProvider(
            groups.etcd,
            platform,
            digest,
            recorded=recorded,
            previous=previous,
            root=partial(_root, session.materials),
        ),
        "patroni": PatroniProvider(groups, platform, recorded=recorded, previous=previous),
        "postgres": PostgresProvider(
            groups, platform, digest, recorded=recorded, previous=previous
        ),
        "pooler": PoolerProvider(groups, recorded=recorded, previous=previous),
        "extensions": ExtensionsProvider(
            groups, recorded=recorded, previous=previous, warn=session.warn
        ),
    }


def _root(materials: StoredMaterials, cluster: EtcdCluster) -> TlsClient:
    """A client certificate for etcd's root user, valid for an hour."""
    from pgstead.certificates import CertificateRequest  # noqa: PLC0415 - hardly ever
    from pgstead.membership import TlsClient  # noqa: PLC0415 - as above

    trusted = cluster.client().tls.ca
    request = CertificateRequest(
        f"root of {cluster.name}",
        "",
        "root",
        "pgstead",
        server=False,
        client=True,
        validity_hours=1,
    )
    pair = materials.certificate_once(request, trusted)
    return TlsClient(trusted, pair.certificate, pair.key)


def _settle_addresses(session: Session) -> None:
    """Make sure that nobody else uses a machine's address.

    A machine that does not exist yet gets another address. Raises `Refused` for an existing one,
    whose address is in its files, in certificates and in its cluster.
    """
    given = session.materials.addresses()
    occupied = session.platform.occupied(given)
    if not occupied:
        return
    # Once machines were built with their addresses it is too late to give others.
    if "blueprint" not in vars(session):
        recorded = session.state.recorded()
        for name in occupied:
            if f"machine.{name}" not in recorded:
                session.materials.release_address(name)
    taken = {
        machine.name: occupied[machine.name]
        for machine in session.machines
        if machine.name in occupied and machine.address == given[machine.name]
    }
    if taken:
        raise _taken(taken)


def _taken(taken: Mapping[str, str]) -> Refused:
    lines = [f"{name}: {words}" for name, words in taken.items()]
    return Refused(
        "the addresses of these machines are used by others:\n  " + "\n  ".join(lines),
        hint="stop what uses them, or change its address; then run the command again",
    )


def observe(
    targets: Mapping[str, Resource | Recorded], providers: Mapping[str, Provider]
) -> Mapping[str, Observed]:
    """Check these resources; the providers of the different kinds work in parallel."""
    kinds = {target.kind for target in targets.values()}
    of_kind = {
        kind: {address: target for address, target in targets.items() if target.kind == kind}
        for kind in kinds
    }
    what = "all machines and servers to answer"
    with (
        waiting_for(what, math.inf),
        ThreadPoolExecutor(max(1, len(kinds)), thread_name_prefix="observe") as pool,
    ):
        answers = pool.map(lambda kind: providers[kind].observe(of_kind[kind]), kinds)
    return {address: one for answer in answers for address, one in answer.items()}


@contextmanager
def open_session(
    file: Path,
    *,
    command: str | None = None,
    name: str | None = None,
    check: Callable[[spec.Stack], None] = lambda _: None,
    machines: Machines = Machines.NEEDED,
    passphrases: tuple[str, ...] = (),
) -> Iterator[Session]:
    """Open the stack of a file; with a `command`, create its state if needed, and lock it.

    `check` may raise an error before anything is touched. `name` selects the state of a former
    name. A state that is kept with the cluster comes from the `machines`, and is opened with the
    user's passphrase or those `passphrases`. What a killed drill left broken is repaired first.

    Raises `SpecError` for a wrong file, `StateError` if the state cannot be used, is a copy, or is
    locked, `Refused` while unfinished work blocks the command or its record cannot be read, and
    `PlatformError` if something broken cannot be repaired.
    """
    stack = spec.load(file)
    if name is not None:
        stack = replace(stack, name=name)
    check(stack)
    with stack.located(), ExitStack() as closing:
        state, sharing = open_stack_state(
            stack, file, command=command, machines=machines, passphrases=passphrases
        )
        closing.callback(state.close)
        held = closing.enter_context(lock(state, command)) if command else None
        session = Session(file, stack, state, held, sharing=sharing)
        closing.enter_context(session.closing)
        if (command and command not in ANYWHERE) or (sharing and sharing.is_stored):
            session.must_be_at_home()
            session.settle()
        if command and session.original is None:
            take_over(state, session.client_folder)
        if command and command != DRILL:
            closing.enter_context(session.sentinels_held(command))
        if command and not command.startswith(STATE):
            session.must_be_finished(command)
        if command in WHOLE and (hosts := state.maintenance()):
            raise in_maintenance(file, next(iter(hosts)))
        if (
            command
            and not command.startswith(STATE)
            and (session.broken.exists() or session.shared_damage.exists())
        ):
            session.brought_back = _bring_back(session, leaving=command == DESTROY)
        try:
            yield session
        except NotReady as error:
            if command and command != DESTROY:
                _explain(session, error)
            raise


def _explain(session: Session, error: NotReady) -> None:
    """Whatever a command has waited for, say which services are down, and why."""
    from pgstead.clusters import services  # noqa: PLC0415 - only after an error

    with suppress(PgsteadError):
        if "blueprint" in vars(session) and session.platform.has_servers:
            recorded, resting = session.state.recorded(), session.resting
            made = (one for one in session.machines if f"machine.{one.name}" in recorded)
            meant = [one for one in made if one.guest.running and one.name not in resting]
            services.explain(error, services.down_in(session.platform, meant), session.file)


@contextmanager
def running_session(file: Path) -> Iterator[Session]:
    """Open a stack that is up, only to read, by the caller's deadline or within the usual time.

    Raises `NoAnswer` if its state does not answer, and the errors of `open_session`.
    """
    with ExitStack() as closing:

        def opened() -> Session:
            session = closing.enter_context(open_session(file))
            session.use_running()
            _ = session.machines
            return session

        yield deadline.in_time(opened, partial(state_is_silent, file))


def state_is_silent(file: Path) -> NoAnswer:
    """The error of a command that does not get as far as asking the stack's servers."""
    waits = ", ".join(dict.fromkeys(wait.what for wait in under_way()))
    return NoAnswer(
        f"the state of {file} could not be read in time" + f", waiting for {waits}" * bool(waits),
        hint="check the place that keeps it: the file's folder, the database in `state.url`, or the"
        " machines and their platform. On a host, `pgstead-host` works without the state",
    )


def _bring_back(session: Session, *, leaving: bool) -> tuple[str, ...]:
    """Repair what a killed drill left broken: it cannot still be running, since we have the lock.

    If the machines are about to be removed (`leaving`), repair only what this would not end.
    """
    from pgstead.drills.faults.notes import Notes, bring_back  # noqa: PLC0415 - hardly ever

    if shared := session.shared_damage.load():
        Notes(session.broken).take_over(shared)
        session.shared_damage.clear()
    return bring_back(session.platform, session.broken, leaving=leaving)
