"""Upgrade PostgreSQL to another major version in its place, standbys included.

The leader's data is upgraded, and the standbys get the same of links to their own files. Until the
new version leads, every failure brings the old one back. What is being done is noted in a file, so
that a run that was killed is finished, or taken back, by the next.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property, partial
from importlib import resources
from pathlib import Path
from typing import Any

from pgstead.clusters import patroni_steps, patroni_view
from pgstead.clusters.asking import together
from pgstead.clusters.full_wal import has_backups
from pgstead.clusters.groups import PatroniScope, status_of
from pgstead.connection import passfile_line
from pgstead.engine.apply import refresh
from pgstead.engine.resource import Resource, Step
from pgstead.errors import Interrupted, NotReady, PgsteadError, Refused
from pgstead.machine import File, OnChange, binary, path
from pgstead.membership import PostgresAccess
from pgstead.modules.parts.postgresql import materials_key
from pgstead.modules.patroni_server.machine import PORT, SOCKETS
from pgstead.operations import plan as planning
from pgstead.operations.backup import LONGEST, Target, every_server, leading
from pgstead.operations.checking import check_start
from pgstead.operations.connect import reachable
from pgstead.operations.first_write import FirstWrite
from pgstead.operations.power import start_servers, stop_servers
from pgstead.operations.recording import run_steps
from pgstead.operations.restore import etcd_of, follow, forget, lead
from pgstead.operations.session import UPGRADE, Session, open_session
from pgstead.operations.status import await_serving
from pgstead.operations.stopping import Tell, nobody
from pgstead.platforms.local.files import write_file
from pgstead.waiting import wait, waiting_for

PAUSE_SECONDS = 60.0
"""For all members to notice that no failover is to happen."""

LEADS = 120.0
"""For the new version to lead, before the old one is brought back."""

STOP_SECONDS = 900.0
"""For a server to write all it has in memory."""

OF_VERSION = ("file:", "service:")
"""Prefixes of attributes that name the folder of PostgreSQL's programs."""

WRITES_STOP = 10.0
"""Seconds that writes stop, besides those for the schema; see docs/upgrades.md."""


@dataclass(frozen=True, slots=True)
class Upgrading:
    """An upgrade that is planned, or under way.

    `owner` is whose data it is: `patroni.NAME`, or `machine.NAME`. `system` is the old cluster's
    identifier; `converted` is the new one's, once the leader's data is there. `serving` tells that
    the new version takes writes, and everybody follows.
    """

    owner: str
    old: str
    new: str
    leader: str
    standbys: tuple[str, ...] = ()
    system: str = ""
    converted: str = ""
    serving: bool = False


@dataclass(frozen=True, slots=True)
class Checked:
    """What an upgrade would do. With `problems`, none is begun; `notes` are what it changes.

    Writes stop for about so many `seconds`.
    """

    name: str
    old: str
    new: str
    problems: tuple[str, ...]
    notes: tuple[str, ...]
    seconds: float


@dataclass(frozen=True, slots=True)
class Upgraded:
    """What was upgraded, and for how many seconds writes stopped."""

    name: str
    old: str
    new: str
    seconds: float | None


def check(file: Path, *, say: Callable[[str], None]) -> tuple[Checked, ...]:
    """Whether the upgrades that the stack file asks for would work. No server is interrupted."""
    with open_session(file, command=UPGRADE) as session:
        session.must_exist()
        session.must_be_finished("upgrade --check")
        found = []
        for planned in _wanted(session):
            work = _Upgrade(session, planned, say)
            found.append(work.checked())
            work.clean()
        return tuple(found)


def upgrade(
    file: Path,
    *,
    accept: Callable[[Checked], bool],
    say: Callable[[str], None],
    tell: Tell = nobody,
) -> tuple[Upgraded, ...] | None:
    """Upgrade each PostgreSQL whose version is lower than the stack file's; None if declined.

    Raises `Refused` before anything stops, and `NotReady` where the old version serves again.
    """
    with open_session(file, command=UPGRADE) as session:
        session.must_exist()
        done = []
        if left := unfinished(session):
            work = _Upgrade(session, left, say)
            work.send()
            if left.converted:
                work.take_up()
                done.append(work.run(tell))
            else:
                work.bring_back()
        for planned in _wanted(session):
            work = _Upgrade(session, planned, say)
            checked = work.checked()
            if checked.problems:
                work.clean()
                raise Refused(
                    f"{checked.name} cannot be upgraded to PostgreSQL {checked.new}:\n  "
                    + "\n  ".join(checked.problems),
                    hint="nothing was stopped; `pgstead upgrade --check` looks again",
                )
            if not accept(checked):
                work.clean()
                return None
            done.append(work.run(tell))
        return tuple(done)


def back(file: Path, *, say: Callable[[str], None]) -> str:
    """Take an interrupted upgrade back; gives the name of what serves as before.

    Raises `Refused` if there is none, or the new version has taken writes.
    """
    with open_session(file, command=UPGRADE) as session:
        left = unfinished(session)
        if left is None:
            raise Refused("no upgrade is under way", hint="`pgstead status` shows what runs")
        if left.serving:
            raise _too_late(session, left)
        work = _Upgrade(session, left, say)
        work.send()
        work.bring_back()
        return work.target.name


def _too_late(session: Session, left: Upgrading) -> Refused:
    return Refused(
        f"PostgreSQL {left.new} has taken writes already",
        hint=f"`pgstead upgrade {session.file}` finishes the upgrade",
    )


def unfinished(session: Session) -> Upgrading | None:
    """What an interrupted upgrade was about to do."""
    with suppress(OSError, ValueError, TypeError):
        found = json.loads(session.upgrading.read_text(encoding="utf-8"))
        return Upgrading(**{**found, "standbys": tuple(found["standbys"])})
    return None


def _wanted(session: Session) -> Iterator[Upgrading]:
    """Upgrades that the stack file asks for."""
    for owner, target in _targets(session).items():
        machines = [session.machine(name) for name in target.machines]
        wanted = next((one.next_postgresql for one in machines if one.next_postgresql), None)
        if wanted is None and (refused := machines[0].refused):
            raise Refused(f"{target.name}: {refused[0]}", hint="; ".join(refused[1:]) or None)
        if wanted is not None and (old := machines[0].postgresql) is not None:
            yield Upgrading(owner, old, wanted, leader=machines[0].name)


def _targets(session: Session) -> dict[str, Target]:
    """PostgreSQL's clusters and servers, by the owner of their data."""
    found = every_server(session)
    return {one.scope.address if one.scope else f"machine.{one.name}": one for one in found}


@dataclass
class _Upgrade:
    """One upgrade; `note` is where it is."""

    session: Session
    note: Upgrading
    say: Callable[[str], None]
    stopped_at: float | None = None
    seconds: float | None = None
    first: FirstWrite | None = None
    wanted: dict[str, Resource] = field(default_factory=dict)
    """The machines with the new version."""
    packed: str = ""
    """What standbys need of the leader's new data."""
    behind: frozenset[str] = frozenset()
    """Standbys that lack what the leader wrote last: they copy all data."""

    @cached_property
    def target(self) -> Target:
        return _targets(self.session)[self.note.owner]

    @property
    def access(self) -> PostgresAccess:
        scope, server = self.target.scope, self.target.server
        held = scope or server
        assert held is not None  # noqa: S101 - a target is one of both
        return held.access

    @property
    def everyone(self) -> tuple[str, ...]:
        return (self.note.leader, *self.note.standbys)

    # -- before anything stops

    def checked(self) -> Checked:
        """Prepare the upgrade, and see whether it would work."""
        self._all_serve()
        note = self.note
        self.say(f"check whether PostgreSQL {note.new} can take the data")
        self.wanted = self._built(note.new)
        self._install()
        check_start(self.session, {one: self._programs(note.new) for one in self.everyone})
        self._built(note.old)
        self.send()
        with waiting_for(f"pg_upgrade's checks on {note.leader}", LONGEST):
            found = self._call(note.leader, "prepare")
        return Checked(
            self.target.name,
            note.old,
            note.new,
            tuple(found["problems"]),
            tuple(self._notes(found)),
            WRITES_STOP + found["seconds"],
        )

    def _all_serve(self) -> None:
        """Find the leader. Raises `Refused` where a member is missing, or does not follow."""
        scope = self.target.scope
        if scope is None:
            return
        view = patroni_view.look(scope)
        trouble = view.trouble() if view else "no member answers"
        leader = scope.machine_of(view.leader.name) if view and view.leader else None
        if trouble or leader is None:
            raise Refused(
                f"{scope.name} cannot be upgraded now: {trouble or 'nobody leads'}",
                hint="an upgrade takes all members: see `pgstead status`",
            )
        if etcd_of(self.session, scope) is None:
            raise Refused(
                f"{scope.name} keeps who leads in an etcd that is not the stack's",
                hint="dump the databases (pg_dumpall) and restore them into a new cluster",
            )
        standbys = tuple(one for one in scope.members if one != leader)
        self.note = replace(self.note, leader=leader, standbys=standbys)

    def _notes(self, found: Mapping[str, Any]) -> Iterator[str]:
        if found["slots"]:
            names = ", ".join(found["slots"])
            if int(self.note.old) < 17:  # noqa: PLR2004 - the first that takes them along
                yield f"these replication slots are lost, and their subscribers copy anew: {names}"
        if (found["longest"] or 0) > 1:
            yield f"open transactions are ended; the oldest has run for {found['longest']:.0f} s"

    def _built(self, major: str) -> dict[str, Resource]:
        """The machines as they are with that version."""
        session = self.session
        session.materials.remember(materials_key(self.note.owner), major)
        session.begin_anew()
        vars(self).pop("target", None)
        return {one.address.removeprefix("machine."): one for one in session.desired}

    def _programs(self, major: str) -> str:
        """The folder of that version's programs."""
        if self.session.platform.kind == "local":
            return str(self.session.local_platform.binaries.folder("postgresql", major))
        return f"/usr/lib/postgresql/{major}/bin"

    def _changed(self, machine: str) -> tuple[dict[str, OnChange], dict[str, OnChange]]:
        """What differs with the new version from what the state knows of a machine.

        First packages and setup commands with their scripts, which disturb no server; then others.
        """
        known = self.session.state.recorded()[f"machine.{machine}"].values
        attributes = self.wanted[machine].attributes
        changed = {k: one.on_change for k, one in attributes.items() if known.get(k) != one.value}
        setup = self.wanted[machine].body.software.setup
        words = [word for one in setup if f"setup:{one.creates}" in changed for word in one.argv]
        early = {
            key: effect
            for key, effect in changed.items()
            if key.startswith(("package:", "setup:"))
            or (key.startswith("file:") and any(key[5:] in word for word in words))
        }
        return early, {key: one for key, one in changed.items() if key not in early}

    def _install(self) -> None:
        """Install the new version beside the old one."""

        def install(machine: str) -> None:
            early, _ = self._changed(machine)
            if early:
                for step in self.session.platform.update(self.wanted[machine], early):
                    step.run()

        together(install, {one: one for one in self.everyone})

    def send(self) -> None:
        """Send the script, and the password with which it logs in."""
        text = (
            resources.files("pgstead.clusters").joinpath("major_on_machine.py").read_text("utf-8")
        )
        role = self.access.superuser

        def send(machine: str) -> None:
            place = f"{self._data(machine)}.upgrade"
            texts = {
                "py": text,
                "secret": role.password,
                "pgpass": passfile_line(role.name, role.password),
            }
            for end, content in texts.items():
                file = File(f"{place}.{end}", content, mode=0o600, owner="postgres", secret=True)
                self.session.platform.reach(machine).push(file)

        together(send, {one: one for one in self.everyone})

    def _data(self, machine: str) -> str:
        software = self.session.machine(machine).software
        return next(one.path for one in software.directories if one.data)

    def _call(self, machine: str, verb: str, **more: str) -> Any:
        """What the script on a machine answers. Raises `NotReady` with why it failed."""
        session, data = self.session, self._data(machine)
        options = {
            "old": self._programs(self.note.old),
            "new": self._programs(self.note.new),
            "data": path(data),
            "sockets": path(SOCKETS),
            "port": PORT,
            "user": self.access.superuser.name,
            "pgbackrest": binary("pgbackrest") if has_backups(session.machine(machine)) else "",
            **more,
        }
        is_local = session.platform.kind == "local"
        python = str(session.local_platform.python) if is_local else "/usr/bin/python3"
        words = [python, path(f"{data}.upgrade.py"), verb, json.dumps(options)]
        done = session.platform.reach(machine).run(words, timeout=LONGEST)
        if done.code != 0:
            raise NotReady(f"{machine}: {done.stderr.strip() or f'exit code {done.code}'}")
        return done.stdout if verb == "pack" else json.loads(done.stdout)

    def _call_all(self, verb: str) -> dict[str, Any]:
        return together(lambda one: self._call(one, verb), {one: one for one in self.everyone})

    # -- the upgrade

    def run(self, tell: Tell) -> Upgraded:
        """Do it, or what is left of it; where it fails, bring the old version back."""
        note, session = self.note, self.session
        message = f"interrupted: {self.target.name} is not upgraded yet"
        try:
            run_steps(
                session,
                UPGRADE,
                note.owner,
                self._steps(),
                say=self.say,
                message=message,
                hint=f"`pgstead upgrade {session.file}` goes on from here",
                tell=tell,
            )
        except PgsteadError as error:
            if self.note.serving:
                raise
            try:
                self.bring_back()
            except Refused as refused:
                raise NotReady(f"{error.message}; {refused.message}", hint=refused.hint) from error
            kind = Interrupted if isinstance(error, Interrupted) else NotReady
            raise kind(
                f"{self.target.name} was not upgraded, and serves with PostgreSQL {note.old} as"
                f" before: {error.message}",
                hint="`pgstead upgrade --check` tells whether it would work now",
            ) from error
        return Upgraded(self.target.name, note.old, note.new, self.seconds)

    def take_up(self) -> None:
        """Go on where an earlier run has converted the data. Raises `Refused` for another file."""
        self.wanted = self._built(self.note.new)
        if any(self.session.machine(one).postgresql != self.note.new for one in self.everyone):
            raise Refused(
                f"{self.target.name} is being upgraded to PostgreSQL {self.note.new}, and the stack"
                " file asks for another version",
                hint=f"set `version: {self.note.new}` to finish, or run `pgstead upgrade --back`",
            )

    def _steps(self) -> Iterator[Step]:
        old, new = self.note.old, self.note.new
        scope = self.target.scope
        if not self.note.converted:
            yield Step("note what is about to be done", self._write)
            if scope is not None:
                yield Step("have nobody take over", partial(self._pause, scope))
            yield Step(f"stop PostgreSQL {old}", self._stop)
            yield Step(f"upgrade the data to PostgreSQL {new}", self._convert)
        if not self.note.serving:
            if scope is not None:
                yield Step("have etcd forget the old version", partial(self._forget, scope))
            yield Step(f"start PostgreSQL {new}", self._start)
            if self.note.standbys:
                yield Step("have the others follow", self._follow)
            yield Step("wait until it takes writes", self._serve)
        yield Step("update extensions and gather statistics", self._finish)
        yield Step("wait until all is whole", partial(await_serving, self.session, self.everyone))
        yield Step("remove what only the upgrade needed", self.clean)
        yield Step("note that it is done", self._done)

    def _write(self, **changes: Any) -> None:
        """Note where the upgrade is."""
        self.note = replace(self.note, **changes)
        write_file(self.session.upgrading, json.dumps(asdict(self.note), indent=1) + "\n")

    def _pause(self, scope: PatroniScope) -> None:
        patroni_steps.patch(scope, {"pause": True})
        wait(
            lambda: all(one and one.paused for one in together(status_of, scope.members).values()),
            deadline=PAUSE_SECONDS,
            what="all members to keep their roles",
            interval=(0.05, 0.5),
        )
        self._call_all("checkpoint")

    def _stop(self) -> None:
        """Stop the leader's PostgreSQL while the standbys stream, then theirs, then all else."""
        leader, note = self.note.leader, self.note
        self.stopped_at = time.monotonic()
        with waiting_for(f"PostgreSQL on {leader} to stop", STOP_SECONDS):
            if self.target.scope is None:  # without Patroni, its service would start it again
                stop_servers(self.session, leader, self.target.service)
            ended = self._call(leader, "stop")

        def stop(machine: str) -> bool:
            """Whether it has all that the leader wrote."""
            same = True
            if machine != leader:
                position = self._call(machine, "stop", until=ended["position"])["position"]
                same = position == ended["position"]
            stop_servers(self.session, machine, self.target.service)
            return same

        whole = together(stop, {one: one for one in self.everyone})
        self.behind = frozenset(one for one in note.standbys if not whole[one])
        self._write(system=ended["system"])

    def _convert(self) -> None:
        """From here on the new data is what counts."""
        note = self.note
        with waiting_for("pg_upgrade", LONGEST):
            system = self._call(note.leader, "convert")["system"]
        if self.behind < frozenset(note.standbys):
            self.packed = self._call(note.leader, "pack")
        self.session.materials.remember(materials_key(note.owner), note.new)
        self.session.materials.save()
        self._write(converted=system)

    def _lay(self, machine: str) -> None:
        """Make the same data on a standby, of its own files, if that is possible."""
        if self.packed and machine not in self.behind:
            with suppress(NotReady):  # then it copies all data
                place = f"{self._data(machine)}.upgrade.pack"
                file = File(place, self.packed, mode=0o600, owner="postgres", secret=True)
                self.session.platform.reach(machine).push(file)
                self._call(machine, "lay")

    def _forget(self, scope: PatroniScope, system: str = "") -> None:
        """Keep the settings only; nobody who is named in the other keys leads any more.

        An earlier run may have come further, and the new version lead.
        """
        if patroni_view.leader(scope) is not None:
            return
        client = etcd_of(self.session, scope)
        assert client is not None  # noqa: S101 - `_all_serve` looked
        key = f"{scope.prefix}config"
        config = json.loads(next(one.value for one in client.range(key) if one.key == key))
        config.pop("pause", None)
        forget(client, scope.prefix)
        if system := system or self.note.converted:
            client.put(f"{scope.prefix}initialize", system)
        client.put(key, json.dumps(config, separators=(",", ":")))

    def _update(self, machine: str) -> None:
        """Bring the machine's files to the new version, and start its services."""
        services = self.wanted[machine].body.software.services
        starting = {f"running:{one.name}": OnChange.RESTART for one in services}
        _, changed = self._changed(machine)
        for step in self.session.platform.update(self.wanted[machine], changed | starting):
            step.run()

    def _serves(self, machine: str) -> bool:
        """Whether an earlier run has started it, and it leads or follows."""
        scope = self.target.scope
        view = patroni_view.look(scope) if scope else None
        node = view.node(scope.members[machine].name) if scope and view else None
        return node is not None and node.serving

    def _start(self) -> None:
        """Start the leader, and each standby once it has its data; return when one leads.

        A server of the new version has been tried by now, on the leader's data.
        """

        def started(machine: str) -> None:
            if machine != self.note.leader:
                self._lay(machine)
            if not self._serves(machine) and self._call(machine, "swap")["new"]:
                self._update(machine)

        if self.stopped_at is not None and (found := list(reachable(self.session).values())):
            self.first = FirstWrite(found[0], self.stopped_at)
            self.first.begin()
        together(started, {one: one for one in self.everyone})
        scope = self.target.scope
        if scope is not None:
            wait(
                lambda: patroni_view.leader(scope) is not None,
                deadline=LEADS,
                what=f"PostgreSQL {self.note.new} to lead",
                interval=(0.05, 0.5),
            )

    def _follow(self) -> None:
        """Standbys that could not be given the new data copy it."""

        def copy(machine: str) -> None:
            if not self._serves(machine) and not self._call(machine, "swap")["new"]:
                self._call(machine, "clear")
                self._update(machine)

        together(copy, {one: one for one in self.note.standbys})
        follow(self.session, self.target, list(self.note.standbys))

    def _serve(self) -> None:
        """From here on there is no way back."""
        if self.first is not None:
            with self.first.trying():
                self.seconds = self.first.wait()
        self._write(serving=True)

    def _finish(self) -> None:
        with waiting_for("the planner's statistics", LONGEST):
            self._call(leading(self.target), "finish")

    def clean(self) -> None:
        """Remove what the script has made, and the script."""
        self._call_all("clean")

    def _done(self) -> None:
        self.session.upgrading.unlink(missing_ok=True)
        self.session.begin_anew()
        made = planning.make(self.session)
        if not made.refused:
            refresh(made, self.session.state.record)

    # -- the way back

    def bring_back(self) -> None:
        """Have the old version serve again.

        Raises `Refused` if the new one has taken writes, or changed the only copy of the old data.
        """
        note, target = self.note, self.target
        self.say(f"bring PostgreSQL {note.old} back")
        if target.scope is not None and not note.system and _all_run(target.scope):
            patroni_steps.patch(target.scope, {"pause": None})
            self._end()
            return
        self._stop_new()
        whole = {one: said["whole"] for one, said in self._call_all("back").items()}
        first = next((one for one in self.everyone if whole[one]), None)
        if first is None:
            raise Refused(
                f"PostgreSQL {note.new} has changed the old data, and does not serve",
                hint="`pgstead logs` shows why; `pgstead restore` brings back a backup",
            )
        old = self._built(note.old)
        self.session.materials.save()
        if target.scope is not None:
            self._forget(target.scope, note.system)
        self._restore(old[first], whole=True)
        lead(self.session, self.target, first)
        others = {one: one for one in self.everyone if one != first}
        if others:
            together(lambda one: self._restore(old[one], whole=whole[one]), others)
            follow(self.session, self.target, list(others))
        self._end()

    def _stop_new(self) -> None:
        """Stop everything. Raises `Refused`, and all serve on, if the new version has writes."""
        service, everyone = self.target.service, {one: one for one in self.everyone}
        with suppress(NotReady):  # a server that starts or stops does not answer
            if self._has_written():
                raise _too_late(self.session, self.note)
        together(lambda one: stop_servers(self.session, one, service), everyone)
        if self._has_written():
            together(lambda one: start_servers(self.session, one, service), everyone)
            raise _too_late(self.session, self.note)

    def _has_written(self) -> bool:
        """Whether the new version has taken a transaction on any member."""
        return any(said["written"] for said in self._call_all("written").values())

    def _restore(self, old: Resource, *, whole: bool) -> None:
        """Restore a machine's files, if they may be the new version's; without data it copies."""
        if not whole:
            self._call(old.body.name, "clear")
        if self.note.converted:
            keys = [key for key in old.attributes if key.startswith(OF_VERSION)]
            for step in self.session.platform.update(old, dict.fromkeys(keys, OnChange.RELOAD)):
                step.run()

    def _end(self) -> None:
        await_serving(self.session, self.everyone)
        self.clean()
        self.session.upgrading.unlink(missing_ok=True)


def _all_run(scope: PatroniScope) -> bool:
    """Whether PostgreSQL was not stopped yet."""
    found = together(status_of, scope.members).values()
    return all(one is not None and one.state == "running" for one in found)
