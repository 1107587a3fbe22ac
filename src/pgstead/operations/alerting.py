"""The process that sends a stack's alerts: it checks the stack as `pgstead status` does.

On the local platform it is the machine `alerts` (`python -m pgstead.operations.alerting CONFIG`),
elsewhere a child of `pgstead sentinel`. So it delays no sentinel, whatever it waits for.
"""

from __future__ import annotations

import multiprocessing
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from pgstead.agent.patroni import lost_slots
from pgstead.alerts import limits, service
from pgstead.alerts.limits import Filling
from pgstead.alerts.news import LEADER
from pgstead.alerts.notifier import Teller, Turn, log
from pgstead.clusters.condition import Condition, Problem
from pgstead.clusters.groups import Groups, group, never
from pgstead.clusters.patroni import slots
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.postgres import problems as postgres_problems
from pgstead.clusters.postgres import provider as postgres
from pgstead.clusters.servers import StackView
from pgstead.clusters.upgrades import fallback
from pgstead.errors import ClientError, PgsteadError
from pgstead.modules import upgrades
from pgstead.operations.alerts import notes_of, recipient
from pgstead.operations.results import MemberStatus
from pgstead.operations.session import open_session
from pgstead.operations.status import Seen, alike, look
from pgstead.sentinel.store import Store
from pgstead.sentinel.target import targets
from pgstead.waiting import pause

if TYPE_CHECKING:
    from pgstead.machine import Machine
    from pgstead.platforms.base import Platform

OFTEN, SELDOM = 5.0, 60.0
"""Seconds between two looks at members, and at disks and backups, which takes more work."""

AGAIN = 10.0
"""Seconds until a process that has died is started again."""

ALONE = 60.0
"""Seconds without etcd after which a sentinel also sends if it was not the active one."""


@dataclass(frozen=True, slots=True)
class View:
    """A stack without its state: implements `session.StackView`."""

    stack: service.Watched
    platform: Platform

    @property
    def file(self) -> Path:
        """The stack file, for hints."""
        return self.stack.file

    @property
    def machines(self) -> tuple[Machine, ...]:
        """All machines to look at."""
        return self.stack.machines


Looking = Callable[[], StackView]
"""Gives a view with a new platform: one is made for a single look, and does not ask a host again
that was down."""


def watch(view: Looking, teller: Teller) -> None:
    """Look and tell for ever. Nothing that goes wrong ends it."""
    log(f"watching {teller.stack}")
    conditions = Conditions(view, teller.lasting)
    while True:
        try:
            teller.tell((*of_members(view()), *conditions.latest()))
        except Exception as error:  # noqa: BLE001 - the next look may work
            log(f"could not check the stack: {_reason(error)}")
        pause(OFTEN)


def of_members(view: StackView) -> tuple[str, ...]:
    """Problems that the members tell of."""
    groups = _groups(view)
    seen = look(view, groups, conditions=False)
    if groups.patroni and seen.patroni is None:
        return (*seen.problems, Problem("no PostgreSQL server of the cluster answers", LEADER))
    return seen.problems


def of_conditions(view: StackView, filling: Filling) -> tuple[str, ...]:
    """Problems with disks, memory and backups, and with what runs out before long."""
    groups = _groups(view)
    seen = look(view, groups)
    shared, now = view.platform.kind == "local", time.monotonic()
    warned: dict[tuple[str, str], list[str]] = {}

    def warnings(one: MemberStatus, found: Condition) -> Iterator[str]:
        for disk in found.disks:
            key = ("" if shared else one.machine, disk.mount)
            if key not in warned:
                warned[key] = list(filling.warnings(key, disk, now))
            yield from warned[key]

    return (
        *alike(seen.members, lambda one, found: found.troubles(healthy=one.healthy)),
        *alike(seen.members, warnings),
        *seen.overdue,
        *seen.expiring,
        *limits.running_out(view.platform, view.machines, _leader(seen, groups), view.file),
        *_unread(groups),
        *_lost_slots(groups),
        *_ways_back(view, groups),
    )


def _ways_back(view: StackView, groups: Groups) -> Iterator[str]:
    """Ways back after a major upgrade that can no longer be taken."""
    for scope in groups.patroni.values():
        services = groups.machines[next(iter(scope.members))].software.services
        if any(one.name == upgrades.SERVICE for one in services):
            seen = fallback.look(view.platform, scope.members)
            if seen and seen.ended:
                yield Problem(str(seen), f"{scope.name} way back")


def _leader(seen: Seen, groups: Groups) -> str | None:
    """The machine of the cluster's leader."""
    if seen.patroni is None or seen.patroni.leader is None:
        return None
    names = (scope.machine_of(seen.patroni.leader.name) for scope in groups.patroni.values())
    return next(filter(None, names), None)


def _unread(groups: Groups) -> Iterator[str]:
    """Slots that nobody reads on servers of their own."""
    for target in postgres.targets(replace(groups, patroni={})).values():
        (machine,) = target.servers
        with suppress(ClientError), postgres.connected(target, machine, never) as server:
            for words in postgres_problems.unread(machine, server):
                yield Problem(words, words.partition(",")[0])  # without the figures behind it


def _lost_slots(groups: Groups) -> Iterator[str]:
    for scope in groups.patroni.values():
        if slots.possible(scope.first.settings):
            for name, reason in lost_slots.noted(patroni_view.config(scope) or {}).items():
                yield Problem(slots.lost_words(name, reason), f"{scope.name} slot {name}")


def _groups(view: StackView) -> Groups:
    """The clusters, without etcd's: the roles of its members would need a login."""
    return replace(group(view.machines), etcd={})


@dataclass(slots=True)
class Conditions:
    """Looks at disks and backups in a thread: a repository may take minutes to answer.

    `problems` are those that were seen last.
    """

    view: Looking
    problems: tuple[str, ...]
    filling: Filling = field(default_factory=Filling)
    _began: float = field(default=-SELDOM, init=False)
    _thread: threading.Thread | None = field(default=None, init=False)

    def latest(self) -> tuple[str, ...]:
        """What was seen last; begins another look when it is time."""
        running = self._thread is not None and self._thread.is_alive()
        if not running and time.monotonic() - self._began >= SELDOM:
            self._began = time.monotonic()
            self._thread = threading.Thread(target=self._look, daemon=True)
            self._thread.start()
        return self.problems

    def _look(self) -> None:
        try:
            self.problems = of_conditions(self.view(), self.filling)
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
            about = service.watched(session.stack, session.file, session.machines)
            turn: Turn = lambda: True  # noqa: E731 - the other one is an object
            if sentinel:
                (target,) = targets(group(session.machines))
                turn = ActiveSentinel(Store(target, sentinel))
            teller = Teller(about.name, recipient(session), notes_of(session), turn)
            watch(lambda: View(about, session.new_platform()), teller)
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
        """Whether it is this one."""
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
    teller = Teller(known.watched.name, known.recipient, known.notes)
    watch(lambda: View(known.watched, known.location.platform()), teller)
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
