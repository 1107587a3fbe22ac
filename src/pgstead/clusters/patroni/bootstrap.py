"""The first start of a Patroni cluster: why it fails, and how a corrected stack file reaches it.

Until a member has initialized the cluster, Patroni uses `bootstrap.yml`. After a failure it
starts over, with the file as it was when Patroni itself was started.
"""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial

from pgstead import agent
from pgstead.clusters.etcd.view import as_root
from pgstead.clusters.groups import Groups, PatroniScope, Previous
from pgstead.clusters.postgres import server_log
from pgstead.deadline import within
from pgstead.engine.resource import Step, Steps
from pgstead.errors import ClientError, NotReady, PlatformError
from pgstead.machine import File, Machine, of_version, path
from pgstead.parallel import together
from pgstead.platforms.base import Platform
from pgstead.reach.base import as_user
from pgstead.waiting import pause, rest_after

BOOTSTRAP = "/bootstrap.yml"
GIVEN_UP = "removing initialize key after failed attempt to bootstrap the cluster"
"""Patroni's log line for a failed first start (its ha.py, `cancel_initialization`)."""

FIRST_START_SECONDS = 900.0
"""For a new cluster. One attempt takes up to four minutes on an emulated processor; starts that
have failed end the wait at once (`Attempts`)."""

_MOST_FAILURES = 3
"""Without a complaint of PostgreSQL. A busy machine can miss Patroni's 2 s for a statement."""

_EXCEPTION = re.compile(r"(?:\bpsycopg2?\.[\w.]+|\binitdb: error): (.+)")

LOOKS = 2.0
"""Seconds between two looks at the logs: the machines are busy enough."""

_USUAL_SECONDS, _LONGEST_PAUSE = 30.0, 10.0

_STRETCH = 5
"""How many times longer a member may take to answer once the start is overdue. Patroni keeps no
connection open, and a request that is given up has cost it a TLS handshake for nothing."""


class Attempts:
    """Watches for a failed first start while something else waits for it."""

    def __init__(self, platform: Platform, machines: Iterable[str]) -> None:
        self.platform, self.machines = platform, {name: name for name in machines}
        self.known: dict[str, str] = {}
        self._began, self._failures = time.monotonic(), 0
        self.next = self._began + LOOKS
        self._reading = threading.Lock()
        self._failure: NotReady | None = None

    @property
    def _overdue(self) -> float:
        return time.monotonic() - self._began - _USUAL_SECONDS

    def ask[T](self, question: Callable[[], T]) -> T:
        """Ask the members, with longer timeouts if the start takes longer than usual."""
        with within(stretched=_STRETCH if self._overdue > 0 else 0):
            return question()

    def check(self) -> None:
        """Raise `NotReady`, with PostgreSQL's own words, if a start has failed meanwhile.

        If the start takes longer than usual, it pauses first, so that the caller asks less often.
        """
        if self._overdue > 0:
            pause(min(self._overdue / 10, _LONGEST_PAUSE))
        with self._reading:
            self._failure = self._failure or self._new_failure()
        if self._failure:
            raise NotReady(self._failure.message, hint=self._failure.hint)

    def _new_failure(self) -> NotReady | None:
        if (asked := time.monotonic()) < self.next:
            return None
        logs = together(partial(server_log.read, self.platform, service="patroni"), self.machines)
        known = self.known
        self.known = given_up = {  # a log that cannot be read now has no news
            name: next((line for line in log[::-1] if GIVEN_UP in line), known.get(name, ""))
            for name, log in logs.items()
        }
        for name, line in given_up.items():
            if line == known.get(name, line):
                continue
            self._failures += 1
            if words := server_log.why_it_ended(logs[name]):
                return NotReady(
                    f"PostgreSQL of {name} does not start: {'; '.join(words)}",
                    hint="correct it in the stack file and run `pgstead up` again",
                )
            if self._failures >= _MOST_FAILURES:
                before = "\n".join(logs[name]).rpartition(GIVEN_UP)[0]
                why = ["no reason is known", *_EXCEPTION.findall(before)][-1]
                return NotReady(
                    f"Patroni fails again and again to create the cluster; on {name}: {why}",
                    hint=f"see `pgstead logs {name} patroni`, and whether its machine is too busy",
                )
        self.next = time.monotonic() + max(rest_after(time.monotonic() - asked), LOOKS)
        return None


_watched: list[Attempts] = []
"""An entry for each wait that is under way."""
_joining = threading.Lock()


@contextmanager
def watching(platform: Platform, machines: Iterable[str]) -> Iterator[Attempts]:
    """The `Attempts` that all waits for a cluster share: logs are read once, and all fail alike."""
    own = Attempts(platform, machines)
    with _joining:
        on_platform = (other for other in _watched if other.platform is platform)
        attempts = next((other for other in on_platform if other.machines == own.machines), own)
        _watched.append(attempts)
    try:
        yield attempts
    finally:
        with _joining:
            _watched.remove(attempts)


def correct_settings(
    platform: Platform, groups: Groups, scope: PatroniScope, previous: Previous
) -> Steps:
    """Steps that give the current settings to a cluster that no member has initialized yet."""
    machines = {name: groups.machines[name] for name in scope.members}
    if any(together(partial(_differs, platform), machines).values()) and _is_uninitialized(
        groups, scope, previous
    ):
        title = f"start Patroni cluster {scope.name} over with the corrected settings"
        yield Step(title, partial(_start_over, platform, groups, scope, previous))


def _file(machine: Machine) -> File:
    return next(file for file in machine.software.files if file.path.endswith(BOOTSTRAP))


def _differs(platform: Platform, machine: Machine) -> bool:
    file = _file(machine)
    with suppress(PlatformError):
        return platform.reach(machine.name).read(file.path) != file.content
    return False


def _is_uninitialized(groups: Groups, scope: PatroniScope, previous: Previous) -> bool:
    """Whether etcd says that no member has initialized the cluster; False where it cannot tell.

    The key is empty while a member tries (Patroni's dcs/__init__.py, `initialize`).
    """
    cluster = groups.etcd.get(scope.first.etcd_cluster or "")
    if cluster is None:
        return False
    with suppress(ClientError):
        keys = as_root(cluster, previous).range(scope.prefix)
        made = {f"{scope.prefix}{name}" for name in ("initialize", "config", "leader", "history")}
        return not any(key.key in made and key.value for key in keys)
    return False


def _start_over(
    platform: Platform, groups: Groups, scope: PatroniScope, previous: Previous
) -> None:
    """Start over. No member runs, so none can have initialized the cluster since the last look."""
    names = {name: name for name in scope.members}
    together(platform.stop, names)
    try:
        if _is_uninitialized(groups, scope, previous):
            cluster = groups.etcd[scope.first.etcd_cluster or ""]
            as_root(cluster, previous).delete_key(f"{scope.prefix}initialize")
            for name in scope.members:
                _renew(platform, groups.machines[name])
    finally:
        together(platform.start, names)


def _renew(platform: Platform, machine: Machine) -> None:
    file, reach = _file(machine), platform.reach(machine.name)
    data = next(one.path for one in machine.software.directories if one.data)
    clear = agent.command("patroni/clear-failed-bootstrap.sh", path(data), path(file.path))
    reach.run(as_user("postgres", clear))
    reach.push(replace(file, content=of_version(file.content, machine.postgresql)))
