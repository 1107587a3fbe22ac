"""The process that sends a stack's alerts: it checks the stack as `pgstead status` does.

On the local platform it is the machine `alerts` (`python -m pgstead.operations.alerting CONFIG`),
elsewhere a child of `pgstead sentinel`, so that it delays no sentinel. There, it leaves to the
agents what they send.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from pgstead.agent.alerts.news import told_events
from pgstead.agent.alerts.notifier import Teller, Turn
from pgstead.agent.alerts.succession import ask_awaited, read_view
from pgstead.agent.common.process import log_line
from pgstead.agent.daemon.keys import ALERT_TEST, COMMAND_EVENTS, COMMAND_EVENTS_KEY
from pgstead.agent.daemon.member import member_from
from pgstead.agent.failover.proof import roster_from
from pgstead.agent.health.clusters import waiting_problems
from pgstead.agent.health.facts import NOT_ASKED, Facts, MachineFacts, Unknown
from pgstead.agent.health.finding import (
    BACKUPS,
    CRASH,
    DISK,
    DOWN,
    LEADERLESS,
    LOST,
    MEMORY,
    NOTICE,
    START,
    Finding,
    stored_finding,
)
from pgstead.agent.health.problems import (
    Filling,
    rollback_problem,
)
from pgstead.agent.health.rules import WHOLE, findings
from pgstead.agent.health.sites import replaced_on
from pgstead.agent.patroni import lost_slots
from pgstead.agent.timeline.archive import ARCHIVE
from pgstead.agent.timeline.problems import archive_problem
from pgstead.alerts import service
from pgstead.alerts.sender import send
from pgstead.alerts.senders import senders
from pgstead.clusters.agents import etcd_of, read_keys
from pgstead.clusters.groups import EtcdCluster, Groups, PatroniScope, group, never
from pgstead.clusters.patroni import slots
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.postgres import site_links
from pgstead.clusters.postgres.checks import Readers
from pgstead.clusters.servers import StackView
from pgstead.clusters.upgrades import fallback
from pgstead.errors import ClientError, PgsteadError
from pgstead.machine import Machine
from pgstead.membership import PatroniMember, StandaloneServer
from pgstead.modules import upgrades
from pgstead.modules.agent.alerts import watched_by
from pgstead.modules.agent.software import NOTES, has_checks
from pgstead.modules.patroni_server.machine import HOOK_SETTINGS
from pgstead.operations.monitoring.alerts import notes_of, recipient
from pgstead.operations.session import open_session
from pgstead.operations.status import look
from pgstead.operations.status.facts import with_insides
from pgstead.platforms.base import Platform
from pgstead.redaction import redact
from pgstead.sentinel.store import Store
from pgstead.sentinel.target import targets
from pgstead.spec.backup import limits_by_repository
from pgstead.waiting import pause

OFTEN, SELDOM = 5.0, 60.0
"""Seconds between two looks at members, and at disks and backups, which takes more work."""

AGAIN = 10.0
"""Seconds until a process that has died is started again."""

ALONE = 60.0
"""Seconds without etcd after which a sentinel also sends if it was not the active one."""


@dataclass(frozen=True, slots=True)
class View:
    """A stack without its state: implements `StackView`."""

    stack: service.Watched
    platform: Platform

    @property
    def file(self) -> Path:
        """The stack file, for hints."""
        return self.stack.file

    @property
    def machines(self) -> tuple[Machine, ...]:
        return self.stack.machines


Looking = Callable[[], StackView]
"""Gives a view with a new platform: one is made for a single look, and does not ask a host again
that was down."""


def watch(view: Looking, teller: Teller, agents: Agents | None = None) -> None:
    """Check the stack in a loop, and send the alerts that the `agents` do not send."""
    log(f"watching {teller.stack}")
    teller.record = partial(archive_problem, str(Path(teller.file).with_name(ARCHIVE)))
    conditions = Conditions(view, teller.lasting)
    while True:
        try:
            _tell(view(), conditions, teller, agents)
        except Exception as error:  # noqa: BLE001 - the next look may work
            log(f"could not check the stack: {_reason(error)}")
        pause(OFTEN)


def _tell(view: StackView, conditions: Conditions, teller: Teller, agents: Agents | None) -> None:
    problems = of_members(view)
    groups = group(view.machines)
    down = any(
        problem.check == LEADERLESS or problem.subject in (WHOLE, *groups.standalone)
        for problem in problems
    )
    leads = bool(groups.patroni or groups.standalone) and not down
    problems += conditions.latest()
    if agents is not None and agents.send(view, teller):
        told = {subject for subject, known in teller.notes.known.items() if known.told}
        teller.tell(agents.left_over(view, problems, told))
        return
    if leads and teller.recipient.heartbeat:
        paired = (scope for scope in groups.patroni.values() if scope.first.other_site)
        leads = not any(replaced_on(patroni_view.config(scope) or {}) for scope in paired)
    teller.beat(leads=leads)
    events = {}
    with suppress(OSError, ValueError):
        events = json.loads(Path(teller.file).with_name(COMMAND_EVENTS).read_bytes())
    events |= agents.command_events() if agents else {}
    teller.tell(problems, {**events, **_new_leaders(view, groups)})
    with suppress(FileNotFoundError):
        request = Path(teller.file).with_name(ALERT_TEST).read_text(encoding="utf-8")
        teller.test(request, service.NAME, leads=leads)


def _new_leaders(view: StackView, groups: Groups) -> dict[str, list[Mapping[str, Any]]]:
    """What the agents on one computer have to tell; they send no alerts themselves."""
    members = (name for scope in groups.patroni.values() for name in scope.members)
    events = {}
    for name in members if view.platform.kind == "local" else ():
        with suppress(PgsteadError, ValueError):
            stored = view.platform.reach(name).read(f"{NOTES}/events")
            events[name] = told_events(json.loads(stored or "[]"))
    return events


@dataclass(slots=True)
class Agents:
    """What a sentinel leaves to the agents, once they send. `groups` have the passwords."""

    groups: Groups
    sending: bool = False

    def send(self, view: StackView, teller: Teller) -> bool:
        """Whether they have taken over; the `teller` then forgets what is theirs from now on.

        It keeps what it has told of, since only it knows that a receiver waits for the end.
        """
        if not self.sending:
            found = senders(view.platform, self.groups)
            self.sending = bool(found) and all(one.notes() for one in found)
            if self.sending:
                log("the agents send the alerts; this process adds only what they cannot see")
                known = teller.notes.known.items()
                own = {
                    subject: note
                    for subject, note in known
                    if note.told or not self._agents_see(view, stored_finding(subject, note.text))
                }
                teller.notes = replace(teller.notes, known=own)
        return self.sending

    def command_events(self) -> dict[str, Any]:
        """What commands have left in etcd, for a stack whose agents do not send."""
        events: dict[str, Any] = {}
        for scope in self.groups.patroni.values():
            with suppress(PgsteadError, ValueError):
                keys = read_keys(etcd_of(self.groups, scope), scope, COMMAND_EVENTS_KEY) or {}
                events |= json.loads(keys.get(COMMAND_EVENTS_KEY, "{}"))
        return events

    def left_over(
        self, view: StackView, problems: Sequence[Finding], told: Container[str] = ()
    ) -> list[Finding]:
        """Problems that no agent can see or that this process has `told` of, and lost clusters."""
        found = [
            problem
            for problem in problems
            if problem.subject in told or not self._agents_see(view, problem)
        ]
        outages = (problem for problem in problems if problem.check == DOWN)
        down = {name for problem in outages for name in (problem.machine, *problem.covers)}
        clusters = [tuple(one.members) for one in self.groups.patroni.values()]
        for machines in (*clusters, *((one,) for one in self.groups.standalone)):
            if down.issuperset(machines) and all(_is_lost(view, one) for one in machines):
                words = f"{', '.join(machines)} cannot be reached, so no agent can send alerts"
                found.append(Finding(words, LOST, key=f"{LOST} {machines[0]}"))
        return found

    def _agents_see(self, view: StackView, problem: Finding) -> bool:
        """Whether an agent finds this problem too. Agents read no logs, and only nearby disks."""
        servers = [one for one in view.machines if _is_server(one)]
        watched = {each.name for one in servers for each in watched_by(one, view.machines)}
        names = {one.name for one in view.machines}
        unwatched = {*names - watched, *(one.name for one in self._unused_etcd(watched))}
        if (problem.machine or problem.cluster) in unwatched or problem.check in (
            CRASH,
            START,
            LOST,
        ):
            return False
        if problem.in_server:
            return any(map(has_checks, self.groups.machines.values()))
        beside = {
            one.name for one in view.machines if one.address in {at.address for at in servers}
        }
        return not (problem.machine in names - beside and problem.check in (DISK, MEMORY))

    def _unused_etcd(self, watched: set[str]) -> Iterator[EtcdCluster]:
        return (one for one in self.groups.etcd.values() if watched.isdisjoint(one.members))


def _is_server(machine: Machine) -> bool:
    return isinstance(machine.membership, PatroniMember | StandaloneServer)


def _is_lost(view: StackView, machine: str) -> bool:
    """Whether its host does not answer. A machine that is off may have been stopped on purpose."""
    try:
        view.platform.power(machine)
    except PgsteadError:
        return True
    return False


def log(text: str) -> None:
    """A line of the service's log, without secrets."""
    log_line(redact(text))


def of_members(view: StackView) -> tuple[Finding, ...]:
    """Problems that the members tell of."""
    groups = _groups(view)
    seen = look(view, groups, conditions=False)
    if view.platform.kind == "local" and seen.has(LEADERLESS):
        return (*seen.problems, *waiting_problems(tuple(_awaited(view, groups)), view.file))
    return seen.problems


def _awaited(view: StackView, groups: Groups) -> Iterator[str]:
    """The service has no login to etcd, so it asks as a member's promotion guard does."""
    for scope in groups.patroni.values():
        for machine in scope.members:
            with suppress(PgsteadError, ValueError):
                settings = json.loads(view.platform.reach(machine).read(HOOK_SETTINGS) or "")
                member, roster = member_from(settings["member"]), roster_from(settings["roster"])
                yield from ask_awaited(member, read_view(member), roster)
                break


def of_conditions(
    view: StackView, filling: Filling, readers: Readers | None = None
) -> tuple[Finding, ...]:
    """Problems with disks, memory and backups, inside the servers, and with what runs out."""
    groups = _groups(view)
    seen = look(view, groups)
    readers, running = readers or Readers(), [one.machine for one in seen.members if one.healthy]
    answers = readers.again(readers.read(groups, never), groups, never, running)
    facts = with_insides(seen.facts, seen.members, answers)
    shared = view.platform.kind == "local"
    facts = replace(
        facts,
        machines=tuple(_with_growth(facts.machines, filling, shared=shared)),
        clusters=tuple(
            replace(cluster, lost_slots=_lost_slots(groups.patroni[cluster.name]))
            for cluster in facts.clusters
        ),
    )
    quick = _of_members_only(seen.facts)
    return (
        *(
            each
            for each in findings(facts, limits_by_repository(view.stack.backup))
            if each.severity is not NOTICE and each not in quick
        ),
        *seen.expiring,
        *site_links.look(groups, seen.patroni, view.file)[1],
        *_ways_back(view, groups),
    )


def _of_members_only(facts: Facts) -> list[Finding]:
    """What `of_members` finds too, and more often."""
    machines = (
        replace(machine, disks=NOT_ASKED, memory=NOT_ASKED, space=NOT_ASKED, logged=())
        for machine in facts.machines
    )
    reported = (report for report in facts.reported if report.finding.check != BACKUPS)
    return findings(replace(facts, machines=tuple(machines), backups=(), reported=tuple(reported)))


def _with_growth(
    machines: Sequence[MachineFacts], filling: Filling, *, shared: bool
) -> Iterator[MachineFacts]:
    """Add when the disks will be full. On one computer, the machines have `shared` disks."""
    now = time.monotonic()
    left: dict[tuple[str, str], float | None] = {}
    for machine in machines:
        full_in = {}
        for disk in () if isinstance(machine.disks, Unknown) else machine.disks:
            key = ("" if shared else machine.name, disk.mount)
            if key not in left:
                left[key] = filling.full_in(key, disk, now)
            if (seconds := left[key]) is not None:
                full_in[disk.mount] = seconds
        yield replace(machine, full_in=full_in)


def _ways_back(view: StackView, groups: Groups) -> Iterator[Finding]:
    """Ways back after a major upgrade that can no longer be taken."""
    for scope in groups.patroni.values():
        services = groups.machines[next(iter(scope.members))].software.services
        if any(one.name == upgrades.SERVICE for one in services):
            seen = fallback.look(view.platform, scope.members)
            if seen and seen.ended:
                yield rollback_problem(seen.way.old, seen.ended, scope.name)


def _lost_slots(scope: PatroniScope) -> dict[str, str]:
    if not slots.possible(scope.first.settings):
        return {}
    return dict(lost_slots.noted(patroni_view.config(scope) or {}))


def _groups(view: StackView) -> Groups:
    """The clusters, without etcd's: the roles of its members would need a login."""
    return replace(group(view.machines), etcd={})


@dataclass(slots=True)
class Conditions:
    """Looks at disks and backups in a thread: a repository may take minutes to answer.

    `problems` are those that were seen last.
    """

    view: Looking
    problems: tuple[Finding, ...]
    filling: Filling = field(default_factory=Filling)
    _readers: Readers = field(default_factory=Readers, init=False)
    _began: float = field(default=-SELDOM, init=False)
    _thread: threading.Thread | None = field(default=None, init=False)

    def latest(self) -> tuple[Finding, ...]:
        """What was seen last; begins another look when it is time."""
        running = self._thread is not None and self._thread.is_alive()
        if not running and time.monotonic() - self._began >= SELDOM:
            self._began = time.monotonic()
            self._thread = threading.Thread(target=self._look, daemon=True)
            self._thread.start()
        return self.problems

    def _look(self) -> None:
        try:
            self.problems = of_conditions(self.view(), self.filling, self._readers)
        except Exception as error:  # noqa: BLE001 - as above
            log(f"could not check disks and backups: {_reason(error)}")


def _reason(error: Exception) -> str:
    return error.message if isinstance(error, PgsteadError) else f"{type(error).__name__}: {error}"


@contextmanager
def beside(file: Path, sentinel: str) -> Iterator[None]:
    """Send a stack's alerts from a process of its own while the context lasts.

    `sentinel` is the name of the one in this process; empty if there is none.
    """
    ended = threading.Event()

    def keep() -> None:
        context = multiprocessing.get_context("spawn")
        while not ended.is_set():
            process = context.Process(target=_watch_file, args=(file, sentinel), daemon=True)
            process.start()
            while process.is_alive() and not ended.wait(1):
                pass
            process.terminate()
            ended.wait(AGAIN)

    thread = threading.Thread(target=keep, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def _watch_file(file: Path, sentinel: str) -> None:
    """Send alerts for the stack of that file, until the parent ends."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the parent
    threading.Thread(target=_end_with_parent, daemon=True).start()
    try:
        with open_session(file) as session:
            watched = service.watched(session.stack, session.file, session.machines)
            turn: Turn = lambda: True  # noqa: E731 - the other one is an object
            if sentinel:
                (target,) = targets(group(session.machines))
                turn = ActiveSentinel(Store(target, sentinel))
            teller = Teller(
                watched.name, recipient(session), notes_of(session), turn, send, log=log
            )
            agents = None if session.platform.kind == "local" else Agents(group(session.machines))
            watch(lambda: View(watched, session.new_platform()), teller, agents)
    except PgsteadError as error:
        log(f"alerts cannot be sent: {error.message}")


def _end_with_parent() -> None:
    parent = multiprocessing.parent_process()
    assert parent is not None  # noqa: S101 - `beside` started this
    parent.join()
    os._exit(0)


@dataclass(slots=True)
class ActiveSentinel:
    """Of several sentinels, the active one sends.

    Without etcd, which is when alerts matter most, the one that was active last does, and after a
    while every other one, which cannot know whether that still runs.
    """

    store: Store
    mine: bool = False
    heard: float = field(default_factory=time.monotonic)

    def __call__(self) -> bool | None:
        try:
            active = self.store.read().active_sentinel
        except ClientError:
            return True if self.mine or time.monotonic() - self.heard > ALONE else None
        self.heard, self.mine = time.monotonic(), active == self.store.me
        return self.mine if active else None


def main(config: Path) -> int:
    """The service on the local platform: send alerts for the stack of a configuration file."""
    try:
        known = service.read(config)
    except PgsteadError as error:
        log(error.message)
        return error.exit_code
    teller = Teller(known.watched.name, known.recipient, known.notes, send=send, log=log)
    watch(lambda: View(known.watched, known.location.platform()), teller)
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
