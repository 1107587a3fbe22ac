"""A session: everything that an operation needs to work on one stack.

Read `Session` from top to bottom to see how a stack file becomes machines, and machines a plan.
`open_session` then shows what happens before every command.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import cache, cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from pgstead import deadline, debug_log, redaction, spec
from pgstead.clients.etcd import EtcdClient
from pgstead.clusters.groups import Groups, group
from pgstead.clusters.postgres import spared
from pgstead.engine.resource import Present, Unknown
from pgstead.engine.secrets.materials import BACKUP_DEFAULTS, BACKUP_KEY, RECOVERY, StoredMaterials
from pgstead.engine.secrets.vault import Vault
from pgstead.engine.state.command_lock import LONG_SECONDS, CommandLock, long_commands
from pgstead.engine.state.lock import Locked, check_held, holder_of, is_free, refusal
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
from pgstead.modules.base import Backups, Context, Edition, Facts
from pgstead.operations.common import platforms
from pgstead.operations.session import addresses
from pgstead.operations.session.commands import (
    DRILL,
    ETCD_RESTORE,
    FAILOVER,
    RESTORE,
    UPGRADE,
    Rules,
    rules_of,
    runs_beside,
    waits_for,
)
from pgstead.operations.session.holds import Holds
from pgstead.operations.session.ownership import Ownership
from pgstead.operations.session.providers import observe, real_providers
from pgstead.operations.session.warnings import stack_warnings
from pgstead.operations.state import applied_files
from pgstead.operations.state.journal import Journal, take_over
from pgstead.operations.state.location import Machines, open_stack_state
from pgstead.platforms.base import HasHosts, SharesAddresses
from pgstead.sentinel import service
from pgstead.waiting import under_way

if TYPE_CHECKING:
    from pgstead.engine.addresses import Allocate
    from pgstead.engine.resource import Observed, Provider, Recorded, Resource
    from pgstead.engine.secrets.keys import KeyPlace
    from pgstead.engine.state.lock import Holder, Lock
    from pgstead.engine.state.sharing import Sharing
    from pgstead.machine import Machine
    from pgstead.membership import EtcdMember
    from pgstead.modules.build import Blueprint
    from pgstead.operations.common.placeholders import StandIns
    from pgstead.platforms.base import Platform
    from pgstead.platforms.local import LocalPlatform

__all__ = [
    "DRILL",
    "ETCD_RESTORE",
    "RESTORE",
    "UPGRADE",
    "Session",
    "archives",
    "in_maintenance",
    "observe",
    "open_session",
    "running_session",
    "state_is_silent",
]

_FROM_MACHINES = ("blueprint", "machines", "desired")
_CACHED = {
    "platform": ("platform",),
    "materials": ("materials", *_FROM_MACHINES),
    "addresses": _FROM_MACHINES,
    "machines": _FROM_MACHINES,
}
"""The cached properties that `Session.invalidate` drops for each of its arguments."""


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
    """Settings that `planning.preflight` has tried out, each with a warning if it could not."""
    stand_ins: StandIns | None = None
    """Placeholders for addresses that only a host or a cloud knows, for `render`."""
    lacking: MissingSoftware | None = None
    """Why the file cannot be applied, where the command does not apply it (`use_running`)."""
    sharing: Sharing | None = None
    """What keeps the state with the cluster, if it is kept there."""
    command: str = field(default="", init=False)
    """The command that it was opened for; empty if it only reads."""
    is_measured: bool = field(default=False, init=False)
    """Whether the machines were asked for their sizes (`operations.planning.tuning`)."""
    has_read_site: bool = field(default=False, init=False)
    """Whether the record of the other site is as new as it gets (`operations.sites`)."""
    is_built: bool = field(default=False, init=False, repr=False, compare=False)
    """Whether `blueprint` is cached, so that the machines' addresses are in use."""
    drain_warnings: list[str] = field(default_factory=list, init=False)
    """About clients that an apply has cut off. `up` shows them once its progress has ended."""
    _added_warnings: list[str] = field(default_factory=list, init=False)
    _are_addresses_settled: bool = field(default=False, init=False)
    _editions: dict[str, Edition] = field(default_factory=dict, init=False)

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
            secret=self.secret,
        )

    def secret(self, name: str) -> str:
        """A password for the platform: a line for each former value that still works, then it."""
        password = self.materials.password(name)
        return "\n".join((*self.materials.former_passwords(name), password))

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
            vault,
            allocate=self._allocate,
            passwords=given,
            hosts=hosts,
            generations=generations,
            rotation=self.stack.rotation,
        )
        if self.sharing is not None:
            # Beside a staging copy, the passphrase in the environment is that of its original.
            made.password(RECOVERY, *(() if self.stack.staging else self.sharing.given[:1]))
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

        records = cache(self.state.recorded)  # modules ask several times for each machine
        context = Context(
            self.facts,
            self.materials,
            backups=self.backups,
            look=self.read,
            recorded=lambda address: found.status if (found := records().get(address)) else None,
            recorded_values=lambda address: (
                found.values if (found := records().get(address)) else {}
            ),
            etcd_version=partial(self._told_by_etcd, EtcdClient.cluster_version),
            etcd_release=partial(self._told_by_etcd, EtcdClient.version),
            closed=self.journal.closed,
            is_staging=self.stack.staging is not None,
            replaced_by=self.materials.replaced_by,
        )
        made = build(self.stack, context, self._editions)
        redaction.remember(self.materials.secrets() | made.secrets)
        self.is_built = True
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
        is_new = self._has_new_backup_defaults()
        return Backups(settings, place, second_place=second, has_new_defaults=is_new)

    def _has_new_backup_defaults(self) -> bool:
        """Backups that an earlier release has set up keep that release's defaults."""
        if self.materials.recall(BACKUP_DEFAULTS) is None:
            if self.materials.has_password(BACKUP_KEY) and self.state.recorded():
                return False
            self.materials.remember(BACKUP_DEFAULTS, "yes")
        return True

    def read(self, machine: str, path: str) -> str | None:
        """The content of a file on a machine, if it can be read."""
        with suppress(PlatformError):
            return _unless_late(lambda: self.platform.reach(machine).read(path))
        return None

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
        planned, noted = self.blueprint.machines, self.journal.spared
        found = [spared.sparing(one, noted) for one in planned]
        if self.stack.platform.kind != "local":
            return tuple(found)
        platform, place = self.local_platform, (self.stack.name, self.state.stack_id)
        if self.stack.sentinel.enabled:
            found += service.machines(platform, planned, *place)
        if self.stack.alerts is not None:
            from pgstead.alerts import service as alerts  # noqa: PLC0415 - only for some stacks
            from pgstead.modules.closed_servers import without_heartbeat  # noqa: PLC0415

            about = alerts.watched(self.stack, self.file, planned)
            location = service.StackLocation.of(platform, *place)
            stack = without_heartbeat(self.stack, self.blueprint.withheld)
            found.append(alerts.machine(stack, about, location, str(platform.python)))
        return tuple(found)

    def machine(self, name: str) -> Machine:
        """The machine of that name. Raises `SpecError` if there is none."""
        for machine in self.machines:
            if machine.name == name:
                return machine
        names = ", ".join(machine.name for machine in self.machines)
        raise SpecError(f"the stack has no machine {name}", hint=f"it has {names}")

    @property
    def live_machines(self) -> tuple[Machine, ...]:
        """The machines that can be asked something: none on a platform without servers."""
        return self.machines if self.platform.has_servers else ()

    @property
    def groups(self) -> Groups:
        """The clusters that the machines form. Logins fall back to earlier passwords."""
        return group(self.machines, self.materials.server_passwords)

    @property
    def groups_with_reach(self) -> Groups:
        """As `groups`, for work that also runs commands on the machines."""
        return group(self.machines, self.materials.server_passwords, self.platform)

    @property
    def live_groups(self) -> Groups:
        """As `groups`, for questions to the servers: empty on a platform that has none."""
        return group(self.live_machines, self.materials.server_passwords)

    @property
    def local_platform(self) -> LocalPlatform:
        """The platform of a stack on this machine."""
        from pgstead.platforms.local import LocalPlatform  # noqa: PLC0415 - start-up time

        assert isinstance(self.platform, LocalPlatform)  # noqa: S101 - `kind` says so
        return self.platform

    def settle_addresses(self) -> None:
        """Give new machines addresses that are free. Call it before `machines` are first built."""
        if not self._are_addresses_settled:
            addresses.settle(self)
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

        def built_with(former: dict[str, Edition]) -> Sequence[Resource]:
            if former != self._editions:
                self._editions = former
                self.invalidate("machines")
            return self.platform.resources_of(self.machines, self.materials.digest)

        machines = built_with(self._editions)
        if not self.facts.alone:
            return machines
        from pgstead.platforms.guests.attributes import outdated  # noqa: PLC0415 - start-up time

        recorded = self.state.recorded()
        for edition in (Edition.OF_0_4_0, Edition.FIRST, Edition.CURRENT):
            if differing := outdated(machines, recorded):
                machines = built_with(self._editions | dict.fromkeys(differing, edition))
        return machines

    @property
    def providers(self) -> Mapping[str, Provider]:
        """The provider of each kind of resource, based on what is recorded now."""
        return platforms.fake(self.platform) or real_providers(self)

    @property
    def client_folder(self) -> Path:
        return platforms.folder_of(self.stack, self.file)

    def invalidate(self, part: Literal["platform", "materials", "addresses", "machines"]) -> None:
        """Drop a cached part, so that it is worked out again when it is next needed.

        A new `platform` asks hosts again that were down. New `materials` are read from the state,
        and need the `addresses` checked again, which in turn need the `machines` built again.
        """
        for name in _CACHED[part]:
            with suppress(AttributeError):  # it was not cached
                delattr(self, name)
        if part != "platform":
            self.is_built = False
        if part in ("materials", "addresses"):
            self._are_addresses_settled = False

    @property
    def journal(self) -> Journal:
        """The records of unfinished work."""
        return Journal(self.state, self.client_folder, self.stack.name, self.file)

    @cached_property
    def holds(self) -> Holds:
        """Keeps the sentinels and the agents from acting."""
        return Holds(self)

    @cached_property
    def ownership(self) -> Ownership:
        """Whether the state and the machines belong together."""
        return Ownership(self)

    @property
    def earlier_file(self) -> str:
        """The warning that a later stack file has been applied, or nothing."""
        applied = self.journal.entry(applied_files.ENTRY)
        return applied_files.early_warning(applied, self.stack, self.keys)

    @property
    def warnings(self) -> tuple[str, ...]:
        """All warnings about the stack file, the state and unfinished work."""
        return (*stack_warnings(self), *self._added_warnings, *filter(None, self.tried.values()))

    def warn(self, words: str) -> None:
        """Add a sentence to `warnings`, once."""
        if words and words not in self._added_warnings:
            self._added_warnings.append(words)

    @cached_property
    def closing(self) -> ExitStack:
        """Contexts that end with the session."""
        return ExitStack()

    @property
    def is_idle(self) -> bool:
        """Whether no command works on the stack: what one left undone stays so."""
        return self.held is None and self.state.is_idle()

    @property
    def is_unlocked(self) -> bool:
        """Whether no command changes the machines now. One may be waiting for a copy."""
        return self.held is None and is_free(self.state)

    @property
    def long_commands(self) -> tuple[Holder, ...]:
        """The commands that were in a long step when this one began beside them."""
        others = self.held.others if isinstance(self.held, CommandLock) else ()
        return tuple(other.holder for other in others)

    def unlocked(self) -> AbstractContextManager[None]:
        """Leave the state's lock to repairs, during long work that writes nothing to the state."""
        return self.held.unlocked() if isinstance(self.held, CommandLock) else nullcontext()

    def unlocked_if_long(self) -> AbstractContextManager[None]:
        """As `unlocked`, for work that often ends within seconds, such as a wait for health."""
        held = self.held
        return held.unlocked(LONG_SECONDS) if isinstance(held, CommandLock) else nullcontext()

    def locked(self) -> AbstractContextManager[None]:
        """Keep the state's lock, although work in another thread is `unlocked`."""
        return self.held.locked() if isinstance(self.held, CommandLock) else nullcontext()

    def must_run_beside(self, command: str) -> None:
        """For a command without the lock: raise `Locked` if its holder is now one that minds."""
        holder = holder_of(self.state) if self.held is None else None
        if holder is not None and not runs_beside(command, holder.command):
            raise _with_reason(refusal(self.state, holder), command)

    def check_held(self) -> None:
        """Raise `StateError` if the lock was lost, e.g. with its database connection."""
        if self.held is not None:
            check_held(self.held)

    def must_exist(self) -> None:
        """Raise `StateError` if the stack never came up."""
        if not self.state.recorded():
            self.ownership.must_have_state()
            hint = f"start it with `pgstead up {self.file}`"
            if self.stack.backup is not None:
                hint += (
                    f"; if its data was deleted, `pgstead restore {self.file} --latest` brings it"
                    f" back, and `pgstead backups {self.file} --all` lists what there is"
                )
            hint = "; ".join(self.ownership.lost_state_warnings) or hint
            raise StateError(f"the stack {self.stack.name} is not up", hint=hint)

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
        """The machines on hosts in maintenance, each with its host (`repairs.maintenance`)."""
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
    A command that `runs_beside` the lock's holder gets a session that only reads the state.

    Raises `SpecError` for a wrong file, `StateError` if the state cannot be used, is a copy, or is
    locked, `Refused` while unfinished work blocks the command or its record cannot be read, and
    `PlatformError` if something broken cannot be repaired.
    """
    debug_log.note(f"{debug_log.STACK_FILE}{file.absolute()}")
    stack = spec.load(file)
    if name is not None:
        stack = replace(stack, name=name)
    check(stack)
    rules = rules_of(command)
    with stack.located(), ExitStack() as closing:
        state, sharing = open_stack_state(
            stack, file, command=command, machines=machines, passphrases=passphrases
        )
        closing.callback(state.close)
        if held := _take_lock(state, sharing, command, rules) if command else None:
            closing.callback(held.release)
        session = Session(file, stack, state, held, sharing=sharing)
        session.command = command or ""
        closing.enter_context(session.closing)
        if earlier_file := session.earlier_file:
            applied_files.announce(earlier_file)
        if rules.refuses_copy or (sharing and sharing.is_stored):
            session.ownership.must_be_original()
            session.ownership.remember_home()
        if command and held:
            _prepare(session, command, rules)
        elif command:
            _prepare_without_lock(session, command)
        try:
            yield session
        except NotReady as error:
            if command and not rules.removes_machines:
                _explain(session, error)
            raise


def _take_lock(
    state: State, sharing: Sharing | None, command: str, rules: Rules
) -> CommandLock | None:
    """None if the command goes on without it. Either way, the state is up to date."""
    held = CommandLock(state, command, follows_plan=rules.follows_plan)
    try:
        held.take(lambda holder: waits_for(command, holder.command))
    except Locked as error:
        if error.holder is None or not runs_beside(command, error.holder.command):
            raise _with_reason(error, command) from None
        if sharing is not None:
            sharing.look()
            sharing.refresh()
        return None
    return held


def _with_reason(error: Locked, command: str) -> Locked:
    if command == FAILOVER and error.holder is not None:
        error.hint = (
            f"`{error.holder.command}` may be stopping or choosing the leader, so no failover runs"
            f" beside it. Run `failover` again in a moment, or {error.hint}"
        )
    return error


def _prepare_without_lock(session: Session, command: str) -> None:
    """A drill's damage stays, since that drill may be the lock's holder."""

    def refuse() -> None:
        raise refusal(session.state)

    session.state.before_write = refuse
    running = [other.holder.command for other in long_commands(session.state)]
    session.journal.must_be_finished(command, running=running)


def _prepare(session: Session, command: str, rules: Rules) -> None:
    """Refuse a command that has to wait, and repair a drill's damage."""
    for other in session.long_commands:
        if command not in rules_of(other.command).admits:
            raise refusal(session.state, other)
    if session.ownership.original is None:
        take_over(session.state, session.client_folder)
    if rules.changes_machines:
        session.holds.await_sentinels(command)
        running = [other.command for other in session.long_commands]
        session.journal.must_be_finished(command, running=running)
    if rules.needs_all_hosts and (hosts := session.state.maintenance()):
        raise in_maintenance(session.file, next(iter(hosts)))
    if rules.changes_machines and session.journal.has_damage:
        session.brought_back = _repair_damage(session, leaving=rules.removes_machines)


def _repair_damage(session: Session, *, leaving: bool) -> tuple[str, ...]:
    """Repair what a killed drill left broken: it cannot still be running, since we have the lock.

    If the machines are about to be removed (`leaving`), repair only what this would not end.
    """
    from pgstead.drills.faults.notes import Notes, bring_back  # noqa: PLC0415 - hardly ever

    journal = session.journal
    if shared := journal.shared_damage.load():
        Notes(journal.damage_file).take_over(shared)
        journal.shared_damage.clear()
    with session.holds.sentinels(DRILL):
        return bring_back(session.platform, journal.damage_file, leaving=leaving)


def _explain(session: Session, error: NotReady) -> None:
    """Whatever a command has waited for, say which services are down, and why."""
    from pgstead.clusters import services  # noqa: PLC0415 - only after an error

    with suppress(PgsteadError):
        if session.is_built and session.platform.has_servers:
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
