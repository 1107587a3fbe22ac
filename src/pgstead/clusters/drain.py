"""Send readers elsewhere before a standby restarts, stops or is promoted.

A load balancer ends a drain by itself unless it is renewed (`agent/load_balancer/readers.lua.j2`),
in case pgstead is killed. One that cannot be asked holds up nothing.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import chain

from pgstead.agent.common.units import counted
from pgstead.clients.haproxy import Server
from pgstead.clusters import balancer
from pgstead.clusters.client_waits import client_waits
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.restart_order import POSTGRESQL
from pgstead.engine.resource import Step
from pgstead.errors import NotReady, PgsteadError
from pgstead.parallel import side_by_side
from pgstead.waiting import wait

SECONDS = 5.0
"""For sessions to leave, unless the user says otherwise."""

LEASE = 60
"""Seconds after its last renewal when a drain ends. Most handovers need no renewal, which would
take processor time from their pause."""

_RETURN_SECONDS = 10.0
"""For HAProxy's checks to find a standby that Patroni already sees streaming."""

_waits: list[float] = []


def drain_seconds() -> float:
    """How long sessions get to leave a standby or a load balancer."""
    chosen = client_waits().drain
    return SECONDS if chosen is None else chosen


def seconds_waited() -> float:
    """A clock that runs only while this process waits for readers to leave."""
    return sum(_waits)


class Readers:
    """The sessions that load balancers have led from their ports for reading to one member."""

    def __init__(self, scope: PatroniScope, name: str) -> None:
        self._scope, self._name = scope, name
        self._words = [name]
        if machine := scope.machine_of(name):
            self._words += [machine, scope.members[machine].address]
        self._balancers = {key for key, one in scope.balancers.items() if one.read_only_port}

    def drain(self) -> int:
        """Send new ones elsewhere for `LEASE` seconds; gives how many could leave and have not."""
        left = 0
        for workers in self._ask(LEASE):
            if not any(server.up for server in filter(self._is_member, workers[0])):
                left += sum(server.sessions for server in filter(self._is_member, chain(*workers)))
        return left

    def release(self) -> None:
        """The member gets readers again, once it has passed a check."""
        self._ask(0)

    def await_alternative(self) -> None:
        """Wait for the load balancers to find another standby that has only just come back."""

        def is_missing() -> bool:
            return any(map(self._lacks_alternative, self._ask()))

        view = patroni_view.look(self._scope) if is_missing() else None
        if view and any(n.serving and not n.leader and n.name != self._name for n in view.nodes):
            what = f"another standby to take the readers of {self._name}"
            with suppress(NotReady):
                wait(lambda: not is_missing(), deadline=_RETURN_SECONDS, what=what)

    def _lacks_alternative(self, workers: list[list[Server]]) -> bool:
        is_used = any(server.total_sessions for server in chain(*workers))
        return is_used and {self._is_member(server) for server in workers[0] if server.up} == {True}

    def _is_member(self, server: Server) -> bool:
        return server.name in self._words or server.address in self._words

    def _ask(self, lease: int | None = None) -> list[list[list[Server]]]:
        """For each load balancer that answers, the members as each of its workers sees them."""
        reach = self._scope.reach
        command = "" if lease is None else f"drain-readers {lease} {','.join(self._words)}"

        def ask(name: str) -> list[list[Server]]:
            try:
                workers = balancer.servers_by_worker(reach(name), command) if reach else []
            except PgsteadError:
                self._balancers.discard(name)  # each further question would take as long
                return []
            return [[one for one in servers if one.proxy == "read_only"] for servers in workers]

        return [found for found in side_by_side(ask, [*self._balancers]) if found]


@contextmanager
def drained(scope: PatroniScope, name: str) -> Iterator[None]:
    """That member gets no new readers meanwhile, and those that it has get time to leave first."""
    readers, ending = Readers(scope, name), threading.Event()
    seconds = drain_seconds()

    def renew() -> None:
        while not ending.wait(LEASE / 3):
            readers.drain()

    if seconds:
        readers.await_alternative()
    renewal = threading.Thread(target=renew, name="drain", daemon=True)
    try:
        began = time.monotonic()
        await_leaving(readers.drain, seconds, f"readers to leave {name}")
        _waits.append(time.monotonic() - began)
        renewal.start()
        yield
    finally:
        ending.set()
        if renewal.is_alive():
            renewal.join()
        readers.release()


def await_leaving(sessions: Callable[[], int], seconds: float, what: str) -> int:
    """Wait so long at most until there are no `sessions`; gives how many are left."""
    left = 0

    def have_left() -> bool:
        nonlocal left
        left = sessions()
        return not left

    with suppress(NotReady):
        wait(
            have_left,
            deadline=seconds,
            what=what,
            error=lambda: f"{counted(left, 'session')} still open",
            interval=(0.25, 1.0),
        )
    return left


def after_draining(scope: PatroniScope, name: str, step: Step) -> Step:
    """Wrap a step so that, if it stops that member's PostgreSQL, its readers are drained first."""

    def run() -> None:
        with drained(scope, name):
            step.run()

    return replace(step, run=run) if stops_postgresql(step) else step


def stops_postgresql(step: Step) -> bool:
    """On a shared host, a service's name has a prefix."""
    return (step.stops or "").endswith(tuple(POSTGRESQL))
