"""The resource `postgres.<name>`: roles, passwords, databases, grants, and no settings by hand."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial

from pgstead.clients.postgres import (
    CONNECT_SECONDS,
    Configuration,
    Denied,
    LogicalSlot,
    Login,
    PostgresClient,
    answers,
    connect_with_any,
    prepare,
)
from pgstead.clusters.groups import DataFolder, Groups, PatroniScope, Previous, api, those_made
from pgstead.clusters.patroni import own_settings, settings, sites, slots
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.bootstrap import FIRST_START_SECONDS, Attempts, watching
from pgstead.clusters.pooler.pause import Pause
from pgstead.clusters.postgres import content, grants, lost_password, obstacles, server_log
from pgstead.clusters.postgres import parameters as in_effect
from pgstead.clusters.provider import ClusterProvider
from pgstead.clusters.work import ServerWork
from pgstead.engine.resource import (
    Observed,
    Present,
    Recorded,
    Resource,
    Step,
    Steps,
    Unknown,
    Value,
)
from pgstead.errors import ClientError, NotReady
from pgstead.machine import OnChange, of_version
from pgstead.membership import PatroniMember, PostgresAccess, StandaloneServer
from pgstead.parallel import for_each, together
from pgstead.platforms.base import Digest, Platform
from pgstead.spec.parameters.known import may_need_restart
from pgstead.waiting import latest, wait

KIND = "postgres"
SERVER_SECONDS = 120.0
RELOAD_SECONDS = 20.0

SETTINGS_SECONDS = 5.0
"""For a server to apply its settings, in addition to two rounds of Patroni's loop."""

FOLLOWS = "follows another site: roles and databases are applied at the site that leads"

LOGIN_FILES = ("/patroni.yml", "/pg_hba.conf")
"""Files that say how roles may log in."""

CHANGE_SECONDS = 15
"""For a connection that changes something: a busy server must not fail the step."""

FAILOVERS = 3
"""How often a step begins again on a new primary."""


@dataclass(frozen=True, slots=True)
class Target:
    """A PostgreSQL whose roles and databases pgstead manages; its servers by machine name.

    `parameters` are what they should run with; `logical` is whether these allow logical slots.
    """

    address: str
    access: PostgresAccess
    servers: Mapping[str, tuple[str, int, str]]
    parameters: Mapping[str, object]
    scope: PatroniScope | None = None
    logical: bool = False
    folders: Mapping[str, DataFolder] = field(default_factory=dict, repr=False, compare=False)

    @property
    def service(self) -> str:
        """The service whose log has PostgreSQL's messages."""
        return "patroni" if self.scope else "postgres"

    @property
    def own_parameters(self) -> own_settings.Own:
        """Where members should run with other values than `parameters`, by machine."""
        return own_settings.wanted(self.scope) if self.scope else {}

    @property
    def search_path(self) -> str:
        """That of a session for whose role and database none is set."""
        return str(self.parameters.get("search_path", "public"))


@dataclass(frozen=True, slots=True)
class Looked:
    """What a server holds, if it is the primary, and its settings and subscribers' slots."""

    content: dict[str, Value | Unknown]
    configuration: Configuration
    notes: tuple[str, ...] = ()
    granted: grants.Seen = field(default_factory=grants.Seen)
    slots: Sequence[LogicalSlot] = ()


def targets(groups: Groups) -> dict[str, Target]:
    """The Patroni clusters and standalone servers of a stack, by resource address."""
    found = [of_scope(scope) for scope in groups.patroni.values()]
    found += [
        _of_server(name, server, groups.folders.get(name))
        for name, server in groups.standalone.items()
    ]
    return {target.address: target for target in found}


def of_scope(scope: PatroniScope) -> Target:
    servers = {name: (m.address, m.port, m.operator.ca) for name, m in scope.members.items()}
    parameters = settings.parameters(scope.first.settings)
    logical = slots.possible(scope.first.settings)
    return Target(
        scope.postgres_address, scope.access, servers, parameters, scope, logical, scope.folders
    )


def _of_server(machine: str, server: StandaloneServer, folder: DataFolder | None) -> Target:
    place = (server.address, server.port, server.ca)
    return Target(
        f"postgres.{server.name}",
        server.access,
        {machine: place},
        server.parameters,
        logical=server.logical,
        folders={machine: folder} if folder else {},
    )


def of_machine(groups: Groups, machine: str) -> Target | None:
    """The one server on a machine; None if it has none."""
    found = next((one for one in targets(groups).values() if machine in one.servers), None)
    return replace(found, servers={machine: found.servers[machine]}) if found else None


def resource_of(target: Target, digest: Digest) -> Resource:
    alone = next(iter(target.servers)) if target.scope is None else None
    dropped = {} if alone is None else slots.to_drop(target.access)
    copied = (target.scope.address,) if target.scope and target.scope.first.other_site else ()
    return Resource(
        target.address,
        KIND,
        content.attributes(target.access, digest, parameters=target.parameters, alone=alone)
        | grants.attributes(target.access)
        | dropped,
        (*(f"machine.{name}" for name in target.servers), *copied),
        body=target,
    )


def given_parameters(target: Target) -> Mapping[str, object] | None:
    """The parameters that Patroni was given for its servers; None where there is no Patroni."""
    if target.scope is None:
        return None
    config = patroni_view.config(target.scope) or {}
    changing = dict.fromkeys(settings.former(config))  # the command that changes them checks them
    return settings.parameters(config) | changing


def _settings(
    target: Target,
    seen: Mapping[str, Looked | ClientError],
    given: Mapping[str, object] | None,
    own: Mapping[str, Collection[str]],
) -> dict[str, Value | Unknown]:
    """What the servers run with, by machine; a server that does not answer counts as planned."""
    values: dict[str, Value | Unknown] = {}
    answered: dict[str, Configuration] = {}
    for machine, one in seen.items():
        if isinstance(one, ClientError):
            values[content.guc_key(machine, content.ANY)] = Unknown(one.message)
            continue
        answered[machine] = one.configuration
        values.update(content.by_hand(one.configuration, machine))
        if target.scope is None:
            waiting = content.waiting(one.configuration)
            values[content.restart_key(machine)] = ", ".join(waiting) or content.NONE
    return values | dict(content.in_use(answered, target.parameters, given, own))


class PostgresProvider(ClusterProvider):
    """Implements `engine.resource.Provider` for `postgres` resources: roles and databases."""

    def __init__(
        self,
        groups: Groups,
        platform: Platform,
        digest: Digest,
        *,
        recorded: Mapping[str, Recorded],
        previous: Previous,
    ) -> None:
        super().__init__(recorded)
        self.targets = targets(groups)
        self.machines, self.platform, self.digest = groups.machines, platform, digest
        self.previous = previous

    def observe_changed(self, resource: Resource, changed: Collection[str]) -> Observed:
        """Implements `engine.apply.ObservesChanges`: it logs in to the affected databases only."""
        observed, target = self._observe(resource.address, changed), self.targets[resource.address]
        if isinstance(observed, Unknown) and target.scope and not is_following(target):
            wait_primary(target)  # it may be failing over
            return self._observe(resource.address, changed)
        return observed

    def _observe(self, address: str, changed: Collection[str] | None = None) -> Observed:
        target = self.targets.get(address)
        if target is None:
            return Present({})
        made = self._was_made(address)
        with ThreadPoolExecutor(1) as pool:
            given = pool.submit(given_parameters, target)
            primary = find_primary(target)
        if primary is None and is_following(target):
            return self._following(target, given.result())
        if primary is None:
            shut = shut_out(target, self.previous) if made else None
            nobody = Unknown(f"{address} has no primary that answers") if made else None
            return nobody if shut is None else self._locked(target, shut)
        # A standalone server that has just answered exists, whether it is recorded or not.
        alone = target.scope is None
        there = target.servers if alone else those_made(target.servers, self.recorded)
        looked = for_each(partial(self._look, target, primary, changed=changed), {primary, *there})
        found = looked[primary]
        if isinstance(found, Denied):
            return self._locked(target, found)
        if isinstance(found, ClientError):
            return Unknown(found.message) if made else None
        seen = {machine: looked[machine] for machine in target.servers if machine in there}
        granted = found.granted
        values = (
            found.content
            | _slots_beyond_limit(target, found.configuration, looked)
            | granted.values
            | _settings(target, seen, given.result(), self._own(target))
        )
        labels = {key: content.label(key) for key in values if content.is_guc(key)}
        labels |= obstacles.labels(values) | granted.labels
        return Present(values, (*found.notes, *granted.notes), labels, tuple(granted.outgrown))

    def _following(self, target: Target, given: Mapping[str, object] | None) -> Observed:
        """Only the settings of a cluster that follows: its content is the other site's."""
        there = those_made(target.servers, self.recorded)
        seen = for_each(partial(self._look, target, ""), (m for m in target.servers if m in there))
        values: dict[str, Value | Unknown] = {**resource_of(target, self.digest).values}
        values |= _settings(target, seen, given, self._own(target))
        labels = {key: content.label(key) for key in values if content.is_guc(key)}
        return Present(values, (FOLLOWS,), labels)

    def _own(self, target: Target) -> Mapping[str, Collection[str]]:
        """The parameters that members have, or still have, of their own."""
        known = self.recorded.get(target.scope.address) if target.scope else None
        found = own_settings.recorded_names(known)
        for machine, names in target.own_parameters.items():
            found.setdefault(machine, set()).update(names)
        return found

    def _locked(self, target: Target, error: Denied) -> Observed:
        """What to report for a server that accepts none of our logins: something to repair."""
        role = target.access.superuser.name
        key = content.password_key(role)
        unseen = resource_of(target, self.digest).attributes
        reason = f"cannot be read while {role} cannot log in"
        values: dict[str, Value | Unknown] = dict.fromkeys(unseen, Unknown(reason))
        return Present({**values, key: content.OTHER}, (error.message,))

    def _look(
        self, target: Target, primary: str, machine: str, changed: Collection[str] | None = None
    ) -> Looked | ClientError:
        """What a server holds and runs with, over one connection to each."""
        earlier = partial(earlier_passwords, target, self.previous)
        held: dict[str, Value | Unknown] = {}
        notes: tuple[str, ...] = ()
        granted = grants.Seen()
        try:
            with connected(target, machine, self.previous) as server:
                configuration = server.configuration(target.parameters)
                there = slots.of_subscribers(server)
                if machine == primary:
                    databases = server.databases()
                    notes = (
                        *slots.notes(there, target.access, databases),
                        *obstacles.lasting(target.access, server.roles(), databases),
                    )
                    held.update(_slots(target, there))
                    held.update(content.seen(server, target.access, self.digest, earlier))
                    inside = partial(self._inside, target, machine)
                    access, known = target.access, self._values(target)
                    only = None if changed is None else grants.affected(server, access, changed)
                    granted = grants.seen(server, access, inside, known, only=only)
        except ClientError as error:
            return error
        return Looked(held, configuration, notes, granted, there)

    def _values(self, target: Target) -> Mapping[str, Value]:
        """What the state has recorded."""
        known = self.recorded.get(target.address)
        return known.values if known else {}

    @contextmanager
    def _inside(
        self, target: Target, machine: str, database: str, *, alone: bool = False
    ) -> Iterator[PostgresClient]:
        with connected(target, machine, self.previous, CHANGE_SECONDS, database=database) as server:
            if alone:
                server.commit_locally()
            yield server

    def create(self, resource: Resource, *, recorded: Recorded | None) -> Steps:
        """Wait for the primary, then create roles and databases."""
        del recorded
        target = self.targets[resource.address]
        if target.scope and target.scope.first.other_site and is_following(target):
            return
        yield Step(f"wait for the primary of {target.address}", partial(self._wait, target))
        yield Step("roles and databases", partial(self._fill, target))

    def _fill(self, target: Target) -> None:
        """Create roles and databases, and give a new server time to apply its settings."""
        self._converge(target)
        _agreed(target, self.previous, SETTINGS_SECONDS)

    def _wait(self, target: Target) -> None:
        prepare()
        with watching(self.platform, target.servers) as attempts:
            wait_primary(target, attempts if target.scope else None)

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Update passwords, roles and databases, then undo settings made by hand."""
        target = self.targets[resource.address]
        role = target.access.superuser
        if is_following(target):
            changed = {key: how for key, how in changed.items() if content.is_by_hand(key)}
        elif (
            content.password_key(role.name) in changed
            and shut_out(target, self.previous) is not None
        ):
            title = f"let role {role.name} log in again, through the server's local socket"
            yield Step(title, partial(self._regain, target))
        if any(not content.is_by_hand(key) for key in changed) and not is_following(target):
            # What a first attempt has done may hide from the next which databases are affected.
            first = partial(self._converge, target, changed)
            again = partial(self._converge, target, changed, everywhere=True)
            yield Step("roles and databases", partial(through_failovers, target, first, again))
        waits: PatroniScope | None = None
        for machine in target.servers:
            prefix = content.guc_key(machine, "")
            if names := [key.removeprefix(prefix) for key in changed if key.startswith(prefix)]:
                yield Step(f"undo ALTER SYSTEM on {machine}", partial(self._reset, target, machine))
                waits = target.scope if any(map(may_need_restart, names)) else waits
            if content.restart_key(machine) in changed:
                yield Step(f"restart {machine}", partial(self._restart, machine))
        if waits is not None:
            yield from patroni_steps.roll(self.platform, waits)
        if any(map(content.is_in_use, changed)):
            yield Step("have PostgreSQL read its settings again", partial(self._reread, target))

    def _regain(self, target: Target) -> None:
        """Have the superuser log in again, whether the password or pg_hba.conf keeps it out.

        Patroni writes pg_hba.conf again when it reads its files, whoever changed it.
        """
        machines = {name: self.machines[name] for name in target.servers}
        for name, machine in machines.items():
            for file in machine.software.files:
                if file.path.endswith(LOGIN_FILES):
                    text = of_version(file.content, machine.postgresql)
                    self.platform.reach(name).push(replace(file, content=text))
        lost_password.regain(self.platform, machines, target.access.superuser)
        for member in target.scope.members.values() if target.scope else ():
            with suppress(ClientError):
                api(member).reload()
        wait(
            lambda: shut_out(target, self.previous) is None,
            deadline=SERVER_SECONDS,
            what=f"{target.access.superuser.name} to be able to log in",
            error=lambda: str(shut_out(target, self.previous) or ""),
        )

    def _converge(
        self, target: Target, changed: Collection[str] | None = None, *, everywhere: bool = False
    ) -> None:
        """Apply the `changed` keys; None is everything, for a new cluster.

        That has no standby yet that could confirm a commit.
        """
        primary, access = wait_primary(target), target.access
        inside = partial(self._inside, target, primary, alone=changed is None)
        with inside(content.HOME) as server:
            for slot in access.slots:
                if slot.drop and target.scope is None:
                    server.drop_slot(slot.name)
            before = grants.affected(server, access, changed or ())
            grants.release(server, access, inside)
            content.converge(server, access)
            only = None
            if changed is not None and not everywhere:
                only = before | grants.affected(server, access, changed)
            grants.converge(server, access, inside, self._values(target), only=only)
            if access.counts_statements:
                content.count_statements(server)

    def _reset(self, target: Target, machine: str) -> None:
        with connected(target, machine, self.previous, CHANGE_SECONDS) as server:
            for name in server.configuration(()).overrides:
                server.reset_override(name)
            before = server.loaded_at()
            server.reload()
            wait(lambda: server.loaded_at() > before, deadline=RELOAD_SECONDS, what="a reload")
            waiting = server.pending_restarts()
        if target.scope is not None:
            _refresh_pending_restart(target.scope.members[machine], waiting=bool(waiting))

    def _reread(self, target: Target) -> None:
        """Have Patroni read its files, which makes it write PostgreSQL's files again."""
        for machine in target.servers:
            with suppress(ClientError):
                if target.scope is not None:
                    api(target.scope.members[machine]).reload()
                else:
                    with connected(target, machine, self.previous, CHANGE_SECONDS) as server:
                        server.reload()
        read_back(target, self.platform, self.previous, waiting=target.scope is None)

    def _restart(self, machine: str) -> None:
        service = self.machines[machine].software.services[0].name
        server = self.machines[machine].membership
        assert isinstance(server, StandaloneServer)  # noqa: S101 - Patroni restarts the others
        with Pause(server) as pooler:
            pooler.begin_after_transactions()
            self.platform.restart(machine, service)


class PrimaryProvider(ClusterProvider):
    """The base for resources that are read from a primary; the `body` of each is its `Target`."""

    def __init__(
        self,
        wanted: Iterable[Resource | None],
        recorded: Mapping[str, Recorded],
        previous: Previous,
    ) -> None:
        super().__init__(recorded)
        self.wanted = {resource.address: resource for resource in wanted if resource}
        self.previous = previous

    def _observe(self, address: str) -> Observed:
        return self._from_primary(address, self._seen)

    def _from_primary(
        self, address: str, seen: Callable[[Target, str], Iterable[tuple[str, Value | Unknown]]]
    ) -> Observed:
        wanted = self.wanted.get(address)
        if wanted is None:
            return None  # what has left the stack file stays in its databases
        target: Target = wanted.body
        primary = find_primary(target)
        if primary is None and is_following(target):
            return Present(wanted.values)
        if primary is None:
            made = self._was_made(target.address)
            return Unknown(f"{target.address} has no primary that answers") if made else None
        try:
            return Present(dict(seen(target, primary)))
        except ClientError as error:
            return Unknown(error.message) if self._was_made(address) else None

    @abstractmethod
    def _seen(self, target: Target, primary: str) -> Iterable[tuple[str, Value | Unknown]]:
        """The values of its attributes on that machine. Raises `ClientError`."""


def earlier_passwords(target: Target, previous: Previous, role: str) -> tuple[str, ...]:
    """The passwords that the servers may still have for a role."""
    return previous(f"{target.address}/{content.password_key(role)}")


def shut_out(target: Target, previous: Previous) -> Denied | None:
    """Why the superuser cannot log in, from the first server that refuses it; None if none does."""

    def refusal(machine: str) -> Denied | None:
        try:
            with connected(target, machine, previous):
                return None
        except ClientError as error:
            return error if isinstance(error, Denied) else None

    said = for_each(refusal, target.servers)
    return next((error for error in said.values() if error is not None), None)


def connected(
    target: Target,
    machine: str,
    previous: Previous,
    seconds: int = CONNECT_SECONDS,
    *,
    database: str = content.HOME,
) -> AbstractContextManager[PostgresClient]:
    """A connection as superuser, with the wanted password or an earlier one."""
    login = _login(target, machine, database)
    earlier = earlier_passwords(target, previous, login.user)
    return connect_with_any(login, earlier, seconds=seconds)


def changing(
    target: Target, previous: Previous, database: str
) -> AbstractContextManager[PostgresClient]:
    """A connection to one of the primary's databases, to change something there."""
    return connected(target, wait_primary(target), previous, CHANGE_SECONDS, database=database)


def through_failovers(
    target: Target, work: Callable[[], None], again: Callable[[], None] | None = None
) -> None:
    """Do work on the primary; if that fails over meanwhile, do it `again` on the next one."""
    for _ in range(FAILOVERS if target.scope else 0):
        primary = wait_primary(target)
        try:
            return work()
        except ClientError:
            if find_primary(target) == primary:
                raise
        work = again or work
    return work()


class NotInEffect(NotReady):
    """PostgreSQL does not run with the wanted settings; `parameters` are those not in effect."""

    parameters: frozenset[str] = frozenset()


def read_back(
    target: Target, platform: Platform, previous: Previous, *, waiting: bool = True
) -> None:
    """Return once every server that answers runs as the stack file says.

    Servers apply changes at their own pace. Raises `NotInEffect` with what differs, and with what
    PostgreSQL or Patroni says about it. Without `waiting`, parameters that wait for a restart are
    left to whoever restarts the servers.
    """
    rounds = float(target.scope.first.settings.get("loop_wait", 10)) if target.scope else 0.0
    found = _agreed(target, previous, 2 * rounds + SETTINGS_SECONDS, waiting=waiting)
    if not found:
        return
    lines: list[str] = []
    for words, machines in found.items():
        name = words.partition(" ")[0]
        log = server_log.read(platform, machines[0], target.service)
        said = server_log.objection_to(log, name)
        lines.append(f"{', '.join(machines)}: {words}{f': {said}' if said else ''}")
    error = NotInEffect(
        "PostgreSQL does not run as the stack file says:\n  " + "\n  ".join(lines),
        hint="correct it in the stack file and run `pgstead up` again",
    )
    error.parameters = frozenset(words.partition(" ")[0] for words in found)
    raise error


def _agreed(
    target: Target, previous: Previous, seconds: float, *, waiting: bool = True
) -> dict[str, list[str]]:
    """The `disagreements` that are left once there are none, or after so many seconds."""
    return latest(
        lambda: disagreements(target, previous, waiting=waiting),
        lambda seen: not seen,
        deadline=seconds,
        interval=(0.05, 0.5),
        what="PostgreSQL to apply its settings",
    )


def disagreements(
    target: Target, previous: Previous, *, waiting: bool = True
) -> dict[str, list[str]]:
    """Where the servers that answer differ from the stack file, in words, and on which machines."""

    def look(machine: str) -> Configuration | None:
        with suppress(ClientError), connected(target, machine, previous) as server:
            return server.configuration(target.parameters)
        return None

    found: dict[str, list[str]] = {}
    for machine, seen in for_each(look, target.servers).items():
        if seen is None:
            continue
        wanted = {**target.parameters, **target.own_parameters.get(machine, {})}
        differing = map(str, in_effect.differences(wanted, seen, waiting=waiting))
        for words in (*differing, *in_effect.refused(seen, target.parameters)):
            found.setdefault(words, []).append(machine)
    return found


def _refresh_pending_restart(member: PatroniMember, *, waiting: bool) -> None:
    """Have Patroni check again for pending restarts, and wait until it reports them."""
    client = api(member)
    client.reload()
    with suppress(NotReady):
        wait(
            lambda: client.status().pending_restart == waiting,
            deadline=RELOAD_SECONDS,
            what=f"{member.name} to report its pending restart",
        )


def _slots(target: Target, there: Sequence[LogicalSlot]) -> Iterator[tuple[str, Value]]:
    """Slots that are in the way, and those that a standalone server should drop."""
    if refused := list(slots.refusals(there, target.access, logical=target.logical)):
        yield slots.REFUSED, "; ".join(refused)
    if target.scope is None:
        yield from slots.dropped(target.access, lambda name: any(s.name == name for s in there))


def _slots_beyond_limit(
    target: Target, primary: Configuration, members: Mapping[str, Looked | ClientError]
) -> dict[str, Value | Unknown]:
    """On every member: a standby's copy of a slot lets go of WAL later than the slot."""
    limit, wanted = primary.parameters.get(slots.KEPT_WAL), target.parameters.get(slots.KEPT_WAL)
    lost = [
        f"on {machine}, {reason}"
        for machine, looked in sorted(members.items())
        if limit and isinstance(looked, Looked)
        for reason in slots.beyond_limit(looked.slots, target.access, limit.value, wanted)
    ]
    return {slots.BEYOND_LIMIT: "; ".join(lost)} if lost else {}


def _login(target: Target, machine: str, database: str = content.HOME) -> Login:
    (host, port, ca), role = target.servers[machine], target.access.superuser
    return Login(host, port, role.name, role.password, ca, database)


def find_primary(target: Target) -> str | None:
    """The machine whose server accepts writes; None if none answers."""
    if target.scope is None:
        return next(iter(target.servers))
    leads = together(lambda member: api(member).leads(), target.scope.members)
    return next((machine for machine, yes in leads.items() if yes), None)


def is_following(target: Target) -> bool:
    """Whether it follows another site, so that nothing can be changed inside it."""
    return target.scope is not None and bool(sites.follows(target.scope))


def wait_primary(target: Target, attempts: Attempts | None = None) -> str:
    """Wait for the primary; gives its machine. With `attempts`, stops if a first start failed."""

    def led() -> str | None:
        if attempts is None:
            return _led(target)
        if (primary := attempts.ask(partial(_led, target))) is None:
            attempts.check()
        return primary

    return wait(
        led,
        deadline=SERVER_SECONDS if attempts is None else FIRST_START_SECONDS,
        what=f"the primary of {target.address}",
        interval=(0.15, 0.15),
        progress=ServerWork(target.folders),
    )


def wait_answers(machine: str, server: StandaloneServer, folder: DataFolder | None = None) -> None:
    """Return once that server accepts connections."""
    wait_primary(_of_server(machine, server, folder))


def _led(target: Target) -> str | None:
    """The primary; while nobody leads, members are asked rarely, since they are busy."""
    if target.scope is None:
        (alone,) = target.servers
        return alone if answers(_login(target, alone)) else None
    name = patroni_view.leader(target.scope)
    machine = target.scope.machine_of(name) if name else None
    return machine if machine and api(target.scope.members[machine]).leads() else None
