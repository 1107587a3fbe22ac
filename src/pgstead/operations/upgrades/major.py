"""Upgrade PostgreSQL to another major version in its place, standbys included.

The leader's data is upgraded, and the standbys get the same of links to their own files. Until the
new version leads, every failure brings the old one back. The state has what is being done, so
that a run that was killed is finished, or taken back, by the next.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from pgstead.agent.common.progress import Amount
from pgstead.agent.failover.cluster import switch_text
from pgstead.agent.patroni import lost_slots
from pgstead.agent.upgrades.fallback import NAME
from pgstead.clients.etcd import EtcdClient
from pgstead.clusters.backups.catalog import LONGEST
from pgstead.clusters.groups import api, status_of
from pgstead.clusters.patroni import settings, slots
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.appointment import describes, forget_leader
from pgstead.clusters.patroni.stale_keys import IDENTITY
from pgstead.clusters.patroni.succession import view_through
from pgstead.clusters.pooler.pause import Pause
from pgstead.clusters.servers import leading
from pgstead.clusters.upgrades import fallback
from pgstead.clusters.upgrades.fallback import Following
from pgstead.clusters.upgrades.standbys import Layout
from pgstead.engine.apply import refresh
from pgstead.engine.resource import Resource, Step, holding
from pgstead.errors import ClientError, Interrupted, NotReady, PgsteadError, PlatformError, Refused
from pgstead.machine import OnChange
from pgstead.modules import upgrades
from pgstead.modules.parts.postgresql import materials_key
from pgstead.modules.pooler.pgbouncer import SERVICE as PGBOUNCER
from pgstead.operations.backups.places import note_upgrade
from pgstead.operations.backups.restore import etcd_of, start_leader, start_standbys
from pgstead.operations.common.interruption import Tell, nobody
from pgstead.operations.connect.endpoints import for_first_write
from pgstead.operations.lifecycle.first_write import FirstWrite
from pgstead.operations.lifecycle.power import start_servers, stop_servers
from pgstead.operations.planning import plan as planning
from pgstead.operations.session import UPGRADE, Session, open_session
from pgstead.operations.sites.refusals import refuse_followed, refuse_following
from pgstead.operations.state.stored_state import store
from pgstead.operations.status import await_serving
from pgstead.operations.timeline.history import run_steps
from pgstead.operations.upgrades.checks import Checked, Checks, copies_all, left_to_do
from pgstead.operations.upgrades.members import Upgrading, targets
from pgstead.parallel import for_each
from pgstead.waiting import wait, waiting_for

PAUSE_SECONDS = 60.0
"""For all members to notice that no failover is to happen."""

LEADS = 120.0
"""For the new version to lead, before the old one is brought back."""

STOP_SECONDS = 900.0
"""For a server to write all it has in memory."""

TAKES_KEY = 15.0
"""For Patroni to take the leader key for a primary that runs."""

CATCHES_UP, NEAR = 60.0, 16 << 20
"""Seconds for the old version to get closer, until it follows within so many bytes."""

HOLD_CLIENTS = "wait for long transactions, and pause connection poolers"

OF_VERSION = ("file:", "service:")
"""Prefixes of attributes that name the folder of PostgreSQL's programs."""


@dataclass(frozen=True, slots=True)
class Upgraded:
    """What was upgraded, and for how many seconds writes stopped; `way_back` is a sentence.

    `notes` tell what is left for the user to do.
    """

    name: str
    old: str
    new: str
    seconds: float | None
    way_back: str = ""
    notes: tuple[str, ...] = ()


def check(file: Path, *, say: Callable[[str], None]) -> tuple[Checked, ...]:
    """Whether the upgrades that the stack file asks for would work. No server is interrupted."""
    with open_session(file, command=f"{UPGRADE} --check") as session:
        session.must_exist()
        _refuse_other_servers(session)
        found = []
        for planned in _wanted(session):
            work = Upgrade(session, planned, say)
            found.append(work.checked())
            work.clean()
        return tuple(found)


def _refuse_other_servers(session: Session) -> None:
    hint = f"destroy {session.stack.name}, upgrade the site that leads, and bring this one up again"
    refuse_following(session, "it has that site's major version", hint)
    refuse_followed(session, "a major upgrade")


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
            if left.returning:
                raise Refused(
                    f"the rollback to PostgreSQL {left.old} was interrupted",
                    hint=f"`pgstead upgrade {file} --back` finishes it",
                )
            work = Upgrade(session, left, say)
            work.send()
            if left.converted and not left.undoing:
                work.take_up()
                done.append(work.run(tell))
            else:
                work.bring_back()
        else:
            _refuse_other_servers(session)
        for planned in _wanted(session):
            work = Upgrade(session, planned, say)
            checked = work.checked()
            if not checked.problems and not accept(checked):
                work.clean()
                return None
            if problems := checked.problems or work.remaining_problems():
                work.clean()
                raise Refused(
                    f"{checked.name} cannot be upgraded to PostgreSQL {checked.new}:\n  "
                    + "\n  ".join(problems),
                    hint="nothing was stopped; `pgstead upgrade --check` repeats the checks",
                )
            done.append(work.run(tell))
        return tuple(done)


def too_late(session: Session, left: Upgrading) -> Refused:
    """Why an interrupted upgrade cannot be undone."""
    return Refused(
        f"PostgreSQL {left.new} has taken writes already",
        hint=f"`pgstead upgrade {session.file}` finishes the upgrade",
    )


def unfinished(session: Session) -> Upgrading | None:
    """The note that an interrupted upgrade left."""
    return session.journal.upgrading.load()


def _wanted(session: Session) -> Iterator[Upgrading]:
    """Upgrades that the stack file asks for."""
    for owner, target in targets(session).items():
        machines = [session.machine(name) for name in target.machines]
        wanted = next((one.next_postgresql for one in machines if one.next_postgresql), None)
        if wanted is None and (refused := machines[0].refused):
            raise Refused(f"{target.name}: {refused[0]}", hint="; ".join(refused[1:]) or None)
        if wanted is not None and (old := machines[0].postgresql) is not None:
            yield Upgrading(owner, old, wanted, leader=machines[0].name)


@dataclass
class Upgrade(Checks):
    """One upgrade; `note` is where it is."""

    session: Session
    note: Upgrading
    say: Callable[[str], None]
    stopped_at: float | None = None
    seconds: float | None = None
    first: FirstWrite | None = None
    wanted: dict[str, Resource] = field(default_factory=dict)
    position: str = ""
    """Where the leader's old data ends."""
    packed: str = ""
    """What standbys need of the leader's new data."""
    behind: frozenset[str] = frozenset()
    started: set[str] = field(default_factory=set)
    """Machines on which this run has started the new version."""
    layouts: dict[str, Layout] = field(default_factory=dict)
    left_to_do: tuple[str, ...] = ()

    @cached_property
    def poolers(self) -> Pause:
        """Their clients wait while no version serves."""
        return Pause(self.served)

    def run(self, tell: Tell) -> Upgraded:
        """Do it, or what is left of it."""
        with self.poolers:
            return self._run(tell)

    def _run(self, tell: Tell) -> Upgraded:
        """Where it fails, bring the old version back."""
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
                hint=f"`pgstead upgrade {session.file}` continues from here",
                tell=tell,
                summary=f"PostgreSQL {note.old} to {note.new}",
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
                hint="`pgstead upgrade --check` shows whether it would work now",
            ) from error
        seen = self._following() if note.way else None
        name, way_back = self.target.name, str(seen or "")
        return Upgraded(name, note.old, note.new, self.seconds, way_back, self.left_to_do)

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
                yield from slots.keep(scope)
                yield Step("pause automatic failover", self._pause)
            else:
                yield Step("write a checkpoint", self._checkpoint)
            yield Step(HOLD_CLIENTS, self._hold_clients)
            yield Step(f"stop PostgreSQL {old}", self._stop)
            yield Step(f"upgrade the data to PostgreSQL {new}", self._convert)
        if not self.note.serving:
            if scope is not None:
                forgetting = partial(self._forget, self.note.leader, following=True, paused=True)
                yield Step("have etcd forget the old version", forgetting)
            yield Step(f"start PostgreSQL {new}", self._start)
            if self.note.standbys:
                yield Step("have the others follow", self._follow, holds=tuple(self.note.standbys))
            yield Step("wait until it takes writes", self._serve)
        yield from holding((), self._steps_while_serving())

    def _steps_while_serving(self) -> Iterator[Step]:
        if self.target.server and self.target.server.pooler_port:
            yield Step("update the connection pooler", self._update_pooler)
        way = self.note.way
        follower = (way.follower,) if way else ()
        if way:
            title = f"keep PostgreSQL {self.note.old} on {way.follower}"
            yield Step(title, partial(self._keep, way.follower), holds=follower)
        title = "update extensions and gather statistics"
        yield Step(title, self._finish, holds=follower, is_long=True)
        if way:
            copying = partial(start_standbys, self.session, self.target, [way.follower])
            title = f"have {way.follower} copy the new version's data"
            yield Step(title, copying, holds=follower, is_long=True)
        healthy = partial(await_serving, self.session, self.everyone)
        yield Step("wait until all are healthy", healthy, is_long=True)
        yield Step("remove what only the upgrade needed", self.clean)
        yield Step("note that it is done", self._done)

    def _write(self, **changes: Any) -> None:
        """Note where the upgrade is."""
        self.note = replace(self.note, **changes)
        self.session.journal.upgrading.write(self.note)

    def _etcd(self) -> EtcdClient:
        client = etcd_of(self.session, self.scope)
        assert client is not None  # noqa: S101 - `find_leader` looked
        return client

    def _pause(self) -> None:
        scope = self.scope
        patroni_steps.patch(scope, {"pause": True})
        client = self._etcd()

        def paused() -> bool:
            """A member's API reports a pause before its loop obeys it; the loop writes this key."""
            keys = client.range(f"{scope.prefix}members/")
            names = {
                one.key.rpartition("/")[2] for one in keys if json.loads(one.value).get("pause")
            }
            return all(one.name in names for one in scope.members.values())

        what = "all members to keep their roles"
        wait(paused, deadline=PAUSE_SECONDS, what=what, interval=(0.05, 0.5))
        if patroni_view.leader(scope) != scope.members[self.note.leader].name:
            raise NotReady(f"{self.note.leader} no longer leads")
        self._checkpoint()

    def _checkpoint(self) -> None:
        """Standbys can only follow the leader's. The leader's second one has little to write."""
        leader = self.note.leader
        following = [one for one in self.note.standbys if one not in self.behind]
        with waiting_for("the archive and the standbys to catch up", LONGEST):
            self._call_all(
                "checkpoint", following, until=self._call(leader, "checkpoint")["position"]
            )
            self._call(leader, "checkpoint", hurried=True)

    def _resume(self) -> None:
        """End the pause, as soon as a member answers."""

        def resumed() -> bool:
            with suppress(ClientError):
                patroni_steps.patch(self.scope, {"pause": None})
                return True
            return False

        wait(resumed, deadline=PAUSE_SECONDS, what="a member to end the pause")

    def _hold_clients(self) -> None:
        for transaction in self.poolers.begin_after_transactions():
            self.say(f"abort the transaction of {transaction}")

    def _stop(self) -> None:
        """Stop the leader's PostgreSQL while the standbys stream."""
        leader = self.note.leader
        subscribers = self._call(leader, "check_slots")["slots"]
        self._write(stopping=True)
        self.stopped_at = time.monotonic()
        with waiting_for(f"PostgreSQL on {leader} to stop", STOP_SECONDS):
            # From 17 on pg_upgrade checks it, but a standalone server's stop waits for nobody.
            if subscribers and (int(self.note.old) < 17 or self.target.scope is None):  # noqa: PLR2004
                self._call(leader, "drain")
            self._stop_service(leader)
            ended = self._call(leader, "stop")
        self._stop_servers(leader)
        self.position = ended["position"]
        self._write(system=ended["system"])

    def _stop_service(self, machine: str) -> None:
        """A paused Patroni leaves PostgreSQL running, and ends sooner while that still answers."""
        if self.session.platform.kind == "local":
            self.session.local_platform.stop_service(machine, self.target.service)
        else:
            stop_servers(self.session, machine, self.target.service)

    def _stop_servers(self, machine: str) -> None:
        """A standalone server's pooler runs on, also where a whole machine would be stopped."""
        if self.target.scope is None:
            self._stop_service(machine)
        else:
            stop_servers(self.session, machine, self.target.service)

    def _convert(self) -> None:
        """Upgrade the leader's data, and link the standbys'. Then the new data is what counts."""
        note = self.note

        def work(machine: str) -> Any:
            if machine == note.leader:
                return self._call(machine, "convert", pack=bool(self.linked))
            until = "" if machine in self.behind else self.position
            position = self._call(machine, "stop", until=until)["position"]
            stop_servers(self.session, machine, self.target.service)
            return position

        with waiting_for("pg_upgrade", LONGEST):
            answers = for_each(work, self.everyone)
        made = answers[note.leader]
        self.packed = self._fetch(made["packed"])
        if note.way and answers[note.way.follower] != self.position:
            raise NotReady(
                f"{note.way.follower} lacks the last writes, and cannot be used for a rollback"
            )
        self._link(answers)
        self.session.materials.remember(materials_key(note.owner), note.new)
        self.session.materials.save()
        until = time.time() + self.session.machine(note.leader).fallback
        way = note.way and replace(note.way, shared=made["shared"], until=until)
        self._write(converted=made["system"], way=way)

    def _link(self, positions: Mapping[str, Any]) -> None:
        """Make the new data on the standbys. Raises `NotReady` unless enough of them have it."""

        def why_not(machine: str) -> str:
            if positions[machine] != self.position:
                return f"its data ends at {positions[machine]}, the leader's at {self.position}"
            try:
                self._push(machine, "pack", self.packed)
                self._call(machine, "lay")
            except (NotReady, PlatformError) as error:
                return error.message.removeprefix(f"{machine}: ")
            return ""

        tried = for_each(why_not, self.linked)
        unlinked = {machine: why for machine, why in tried.items() if why}
        if refused := list(self._refusals(unlinked)):
            raise NotReady("; ".join(refused))
        self.behind = frozenset(unlinked)
        for one in unlinked.items():
            self.say(copies_all(*one))

    def _swap(self, machine: str) -> bool:
        """Put the new data in place; False for a standby that could not link its files."""
        return bool(self._call(machine, "swap", strict=self._is_strict(machine))["new"])

    def _is_strict(self, machine: str) -> bool:
        """Whether it will start as a primary that must not confirm a write by itself."""
        names = ("synchronous_mode", "synchronous_mode_strict")
        mode, strict = (switch_text(self._setting(name)) for name in names)
        return machine == self.note.leader and mode in ("on", "quorum") and strict == "on"

    def _forget(
        self, leader: str, system: str = "", *, following: bool = False, paused: bool = False
    ) -> None:
        """Keep the settings only, and have that machine lead: it alone has the logical slots.

        With `following`, the old version is to follow, if there is a fallback. If `paused`, no
        server starts until `_start_primary`. An earlier run may have come further, and started the
        leader.
        """
        scope, way = self.scope, self.note.way
        if patroni_view.leader(scope) is not None:
            return
        client = self._etcd()
        view, system = view_through(client, scope), system or self.note.converted
        if describes(view, system) and not view.cluster.paused:  # nobody is promoted in the pause
            return
        config = json.loads(view.keys["config"].value)
        config.pop("pause", None)
        config |= {"pause": True} if paused else {}
        config["ignore_slots"] = ignoring(config, way.databases if way and following else ())
        if not config["ignore_slots"]:
            del config["ignore_slots"]
        if way:
            wanted = settings.parameters(scope.first.settings)
            needed = {name: wanted[name] for name in upgrades.LOGICAL if name in wanted}
            config = settings.with_parameters(config, settings.parameters(config) | needed)
        if way and leader == way.follower:  # logical replication has carried no slots there
            config = lost_slots.given_up(config, (), lost_slots.BY_ROLLBACK)
        values = {"config": json.dumps(config, separators=(",", ":"))}
        if not paused:  # without a lease; Patroni puts its own on the key in its first round
            values["leader"] = scope.members[leader].name
        if system:
            values[IDENTITY] = system
        forget_leader(client, scope.prefix, scope.members[leader].name, values)

    def _update(self, machine: str) -> None:
        """Bring the machine's files to the wanted version, and start its services.

        All files are written: after a rollback, the state may not know which version they name.
        """
        wanted = self.wanted[machine]
        starting = {
            f"running:{one.name}": OnChange.RESTART for one in wanted.body.software.services
        }
        _, changed = self._changed(machine)
        self._apply(wanted, _of_version(wanted) | changed | starting)

    def _apply(self, wanted: Resource, changes: Mapping[str, OnChange]) -> None:
        """Make the changes, but none of a pooler on that machine: its clients are waiting."""
        spared = _of_pooler(wanted)
        changes = {key: effect for key, effect in changes.items() if key not in spared}
        for step in self.session.platform.update(wanted, changes):
            step.run()

    def _update_pooler(self) -> None:
        """A standalone server's; its files may name PostgreSQL's programs."""
        wanted, (_, changed) = self.wanted[self.note.leader], self._changed(self.note.leader)
        files = {key: OnChange.RELOAD for key in wanted.attributes if key.startswith("file:")}
        keys = _of_pooler(wanted)
        changes = {key: effect for key, effect in (files | changed).items() if key in keys}
        for step in self.session.providers["machine"].update(wanted, changes):
            step.run()

    def _serves(self, machine: str) -> bool:
        """Whether an earlier run has started it, and it leads or follows."""
        scope = self.target.scope
        view = patroni_view.look(scope) if scope else None
        node = view.node(scope.members[machine].name) if scope and view else None
        return node is not None and node.serving

    def _start(self) -> None:
        """Start the leader, and as many standbys as must confirm a write; return when it leads.

        A server of the new version has been tried by now, on the leader's data.
        """

        def started(machine: str) -> None:
            if not self._serves(machine) and self._swap(machine):
                self._update(machine)
                self.started.add(machine)
            if machine == self.note.leader and self.target.scope is not None:
                self._start_primary()

        confirming = self._setting("synchronous_node_count") or 0
        ready = [one for one in self.linked if one not in self.behind]
        self._try_writing()
        self.poolers.begin(0)  # after a run that was killed
        for_each(started, (self.note.leader, *ready[:confirming]))
        if self.target.scope is not None:
            self._await_leader(self.note.new)
        self.poolers.end()

    def _start_primary(self) -> None:
        """Have the leader's paused Patroni start PostgreSQL, and end the pause.

        By itself, Patroni would start it as a standby and promote it. That empties unlogged tables.
        """
        scope = self.scope
        member = scope.members[self.note.leader]
        wait(lambda: status_of(member), deadline=PAUSE_SECONDS, what=f"{member.name} to answer")
        if api(member).config().get("pause") and patroni_view.leader(scope) is None:
            api(member).restart(timeout=int(LEADS))
            with suppress(NotReady):  # it has become a standby since an earlier run started it
                wait(
                    lambda: patroni_view.leader(scope),
                    deadline=TAKES_KEY,
                    what=f"{member.name} to lead",
                    interval=(0.02, 0.1),
                )
        self._resume()

    def _try_writing(self) -> None:
        if self.stopped_at is not None and (found := for_first_write(self.session)):
            self.first = FirstWrite(found, self.stopped_at)
            self.first.begin()

    def _await_leader(self, major: str) -> None:
        def leads() -> bool:
            view = patroni_view.look(self.scope)
            return bool(view and view.leader and view.leader.serving)

        wait(leads, deadline=LEADS, what=f"PostgreSQL {major} to lead", interval=(0.2, 0.5))

    def _follow(self) -> None:
        """Start the other standbys. One that is not linked keeps its data until those follow."""

        def is_linked(machine: str) -> bool:
            if machine in self.started or self._serves(machine):
                return True
            if linked := self._swap(machine):
                self._update(machine)
            return linked

        found = for_each(is_linked, self.linked)
        start_standbys(self.session, self.target, [one for one in found if found[one]])
        for machine in (one for one in found if not found[one]):
            self.say(f"have {machine} copy all data")
            stop_servers(self.session, machine, self.target.service)
            self._call(machine, "clear")
            self._update(machine)
            start_standbys(self.session, self.target, [machine])

    def _keep(self, follower: str) -> None:
        """Give a standby's old data to a server of its own, which a service starts."""
        if not self._serves(follower):
            stop_servers(self.session, follower, self.target.service)
            self._call(follower, "stay")
            self._update(follower)

    def _following(self) -> Following | None:
        """The rollback's status, once the old version has caught up, or gets no closer."""
        answers: list[Following | None] = []

        def is_near() -> bool:
            answers.append(seen := fallback.look(self.session.platform, self.everyone))
            return not seen or bool(seen.ended) or (seen.is_open and seen.behind < NEAR)

        def caught_up() -> list[Amount]:
            lags = [seen.behind for seen in answers if seen and seen.is_open]
            return [Amount("applying", lags[0] - min(lags), lags[0])] if lags else []

        what = f"PostgreSQL {self.note.old} to catch up"
        with suppress(NotReady):
            wait(is_near, deadline=CATCHES_UP, what=what, interval=(0.5, 2.0), progress=caught_up)
        return answers[-1] if answers else None

    def _serve(self) -> None:
        """From here on a failure undoes nothing."""
        if self.first is not None:
            with self.first.trying():
                self.seconds = self.first.wait()
        self._write(serving=True)

    def _finish(self) -> None:
        with waiting_for("the planner's statistics", LONGEST):
            self.left_to_do = tuple(left_to_do(self._call(leading(self.target), "finish")))

    def clean(self) -> None:
        """Remove what the programs have made, and their password."""
        self._call_all("clean")

    def _done(self) -> None:
        if not self.note.returning:
            note_upgrade(self.session, self.note.system, self.note.converted)
        self.session.journal.upgrading.clear()
        self.session.invalidate("addresses")
        made = planning.make(self.session)
        if not made.refused:
            refresh(made, self.session.state.record)
        # The stored state says which version's backups bring everything back.
        for sentence in store(self.session):
            self.say(sentence)

    # -- undoing it

    def bring_back(self) -> None:
        """Have the old version serve again.

        Raises `Refused` if the new one has taken writes, or changed the only copy of the old data.
        """
        with self.poolers:
            self._bring_back()

    def _bring_back(self) -> None:
        note, target = self.note, self.target
        self.say(f"bring PostgreSQL {note.old} back")
        self.session.holds.hold_agents(UPGRADE)
        if not note.stopping:
            if target.scope is not None:
                self._resume()
            self._end()
            return
        if not note.undoing:
            self._stop_new()
            self._write(undoing=True)
        self.poolers.begin(0)
        whole = for_each(
            lambda one: self._call(one, "back", strict=self._is_strict(one))["whole"], self.everyone
        )
        first = next((one for one in self.everyone if whole[one]), None)
        if first is None:
            raise Refused(
                f"PostgreSQL {note.new} has changed the old data, and does not serve",
                hint="`pgstead logs` shows why; `pgstead restore` brings back a backup",
            )
        old = self._built(note.old)
        self.session.materials.save()
        as_primary = target.scope is not None and first == note.leader
        if target.scope is not None:
            self._forget(first, note.system, paused=as_primary)
        self._restore(old[first], whole=True)
        if as_primary:
            start_servers(self.session, first, target.service)
            self._start_primary()
        start_leader(self.session, self.target, first)
        self.poolers.end()
        if others := [one for one in self.everyone if one != first]:
            for_each(lambda one: self._restore(old[one], whole=whole[one]), others)
            start_standbys(self.session, self.target, others)
        self._end()

    def _stop_new(self) -> None:
        """Stop everything. Raises `Refused`, and all serve on, if the new version has writes."""
        with suppress(NotReady):  # a server that starts or stops does not answer
            if self._has_written():
                raise too_late(self.session, self.note)
        self.poolers.begin(0)
        for_each(self._stop_servers, self.everyone)
        self._call_all("stop_new")  # a paused Patroni leaves PostgreSQL running
        if self._has_written():
            for_each(
                lambda one: start_servers(self.session, one, self.target.service), self.everyone
            )
            if self.target.scope is not None:
                self._start_primary()
            self.poolers.end()
            raise too_late(self.session, self.note)

    def _has_written(self) -> bool:
        """Whether the new version has taken a transaction on any member."""
        return any(said["written"] for said in self._call_all("written").values())

    def _restore(self, old: Resource, *, whole: bool) -> None:
        """Restore a machine's files, if they may be the new version's; without data it copies."""
        if not whole:
            self._call(old.body.name, "clear")
        if self.note.converted:
            self._apply(old, _of_version(old))

    def _end(self) -> None:
        self.poolers.end()
        await_serving(self.session, self.everyone)
        self.clean()
        self.session.journal.upgrading.clear()


def _of_version(machine: Resource) -> dict[str, OnChange]:
    """Changes that write everything which may name a version."""
    return {key: OnChange.RELOAD for key in machine.attributes if key.startswith(OF_VERSION)}


def _of_pooler(machine: Resource) -> set[str]:
    """The keys of its pooler's attributes."""
    files = (one.path for one in machine.body.software.files if one.service == PGBOUNCER)
    return {f"service:{PGBOUNCER}", f"running:{PGBOUNCER}", *(f"file:{path}" for path in files)}


def ignoring(config: Mapping[str, Any], names: Iterable[str]) -> list[Any]:
    """Patroni's `ignore_slots`, with these slots of a fallback and no others of one."""
    there = config.get("ignore_slots") or ()
    others = (one for one in there if not str(one.get("name")).startswith(NAME))
    return [*others, *({"name": name} for name in names)]
