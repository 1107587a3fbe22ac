"""Pause the connection poolers while no primary serves, so that their clients wait and do not fail.

A pooler ends a pause by itself after `membership.PAUSE_SECONDS`, in case pgstead is killed. Each
further PAUSE renews that time, and lifts the limits for waiting clients until the pause has ended
(`agent/pooler/`). A pooler that cannot be paused does not hold up the work.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Self

from pgstead.agent.pooler.console import is_logging_in
from pgstead.clients import pgbouncer
from pgstead.clients.haproxy import HaproxyClient
from pgstead.clients.postgres import Login, answers, connect
from pgstead.clusters.client_waits import client_waits, waiting_for_clients
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.logins import console_logins, superuser_login
from pgstead.clusters.patroni.slots import as_superuser
from pgstead.clusters.patroni.view import serving_leader
from pgstead.clusters.postgres.transactions import Awaited, Connect, wait_for_transactions
from pgstead.errors import ClientError, NotReady
from pgstead.membership import LoadBalancer, StandaloneServer
from pgstead.parallel import for_each, together
from pgstead.waiting import latest, pause, wait

DRAIN_SECONDS = 2.0
"""For running transactions to end; all other clients wait meanwhile."""

ROUTE_SECONDS = 10.0
"""For HAProxy to find the leader."""

PRIMARY_SECONDS = 60.0
"""For a primary to serve again, once the work is done."""

RENEW_SECONDS = 2.0

_SERVED_SECONDS = 1.0
"""At least, between two pauses: the clients that have waited get new connections first."""

_QUICKLY = (0.05, 0.1)

type Pooled = PatroniScope | StandaloneServer


class Pause:
    """The pause of the poolers in front of a cluster or a server, from `begin` to `end`.

    Both may be called again. The end of a `with` ends it too: after an error, at once.
    """

    def __init__(self, target: Pooled) -> None:
        self._target = target
        self._renewals: list[threading.Thread] = []
        self._ended = threading.Event()
        self._leader: str | None = None
        self._routes: Mapping[str, frozenset[str] | None] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None:
            self.end()
        self._resume()

    def begin_after_transactions(self) -> tuple[str, ...]:
        """Wait for long transactions, also without a pooler, and begin. Names those still open."""
        if self._renewals:
            return ()
        awaited = self._await_transactions(client_waits().transactions)
        self.begin(awaited.seconds_left)
        return awaited.still_open

    def begin(self, seconds: float) -> None:
        """Pause. For these `seconds`, clients go on again whenever a transaction takes too long."""
        logins, ends_at = _logins(self._target), time.monotonic() + seconds
        if self._renewals or not logins:
            return
        if isinstance(scope := self._target, PatroniScope):
            self._leader, self._routes = serving_leader(scope), together(_primaries, scope.poolers)
        while not self._pause(logins) and ends_at - time.monotonic() > _SERVED_SECONDS:
            self._resume()
            pause(_SERVED_SECONDS)
            self._await_transactions(max(ends_at - time.monotonic(), 0.0))

    def end(self) -> None:
        """Let the clients go on, as soon as the poolers' way leads to a primary."""
        try:
            if self._renewals:
                with suppress(NotReady):
                    self._await_primary()
        finally:
            self._resume()

    def _await_transactions(self, seconds: float) -> Awaited:
        with waiting_for_clients(transactions=seconds):
            return wait_for_transactions(_sessions(self._target))

    def _pause(self, logins: Mapping[str, Login]) -> bool:
        """Whether all transactions have ended in time; the poolers are paused in any case."""
        self._ended.clear()
        with ExitStack() as closing:

            def reach(login: Login) -> pgbouncer.Console | None:
                with suppress(ClientError):
                    return closing.enter_context(pgbouncer.console(login))
                return None

            # All are reached before one is paused: no client waits for a pooler that is down.
            consoles = {name: one for name, one in together(reach, logins).items() if one}
            for login in logins.values():
                renewal = threading.Thread(target=self._renew, args=(login,), daemon=True)
                renewal.start()
                self._renewals.append(renewal)
            return all(together(_drain, consoles).values())

    def _renew(self, login: Login) -> None:
        """Keep a pooler paused, also one that answers late or was restarted, and then resume it."""
        while not self._ended.wait(RENEW_SECONDS):
            with suppress(ClientError), pgbouncer.console(login) as console:
                console.ask("PAUSE", RENEW_SECONDS)
        with suppress(ClientError), pgbouncer.console(login) as console:
            console.ask("RECONNECT")  # see `reconnect`: the server may have another version now
            console.resume()

    def _resume(self) -> None:
        self._ended.set()
        while self._renewals:
            self._renewals.pop().join()

    def _await_primary(self) -> None:
        target = self._target
        if isinstance(target, StandaloneServer):
            is_back, what = partial(answers, superuser_login(target)), f"{target.name} to answer"
            wait(is_back, deadline=PRIMARY_SECONDS, what=what, interval=_QUICKLY)
            return
        find, what = partial(serving_leader, target), "a member to lead"
        leader = wait(find, deadline=PRIMARY_SECONDS, what=what, interval=_QUICKLY)
        has_moved = self._leader not in (None, leader)

        def wait_routed(name: str) -> None:
            def is_routed() -> bool:
                now = _primaries(target.poolers[name])
                return now is None or (len(now) == 1 and (not has_moved or now != before))

            before, what = self._routes[name], f"{name} to find the leader"
            wait(is_routed, deadline=ROUTE_SECONDS, what=what, interval=_QUICKLY)

        for_each(wait_routed, target.poolers)


@contextmanager
def paused(scope: PatroniScope, seconds: float | None = None) -> Iterator[None]:
    """Hold the poolers' clients until the `with` has ended and a leader takes them.

    `seconds` are what is left of the wait for transactions; by default all of it.
    """
    with Pause(scope) as poolers:
        poolers.begin(client_waits().transactions if seconds is None else seconds)
        yield


def reconnect(scope: PatroniScope) -> None:
    """Have the poolers that answer replace their connections, after a swap of sites.

    PgBouncer tells each client what its first server said, such as `in_hot_standby`, by which libpq
    chooses among hosts. A promotion ends no connection, so that would stay.
    """

    def ask(login: Login) -> None:
        with suppress(ClientError), pgbouncer.console(login) as console:
            console.ask("RECONNECT")

    together(ask, _logins(scope))


def settings_of(target: Pooled) -> dict[str, Mapping[str, str] | None]:
    """The settings that each pooler runs with, by its name; None if it does not answer."""

    def ask(login: Login) -> Mapping[str, str] | None:
        with suppress(ClientError), pgbouncer.console(login) as console:
            return console.settings()
        return None

    return together(ask, _logins(target))


def wait_left(balancer: LoadBalancer, leader: str) -> None:
    """Wait for HAProxy to drop a former leader, which may be a standby before three checks fail."""
    with suppress(NotReady):
        wait(
            lambda: leader not in (_primaries(balancer) or ()),
            deadline=ROUTE_SECONDS,
            what=f"{balancer.name} to stop sending clients to {leader}",
            interval=_QUICKLY,
        )


def _logins(target: Pooled) -> dict[str, Login]:
    if isinstance(target, StandaloneServer):
        return console_logins({target.name: target})
    return console_logins(target.poolers)


def _sessions(target: Pooled) -> dict[str, Connect]:
    if isinstance(target, StandaloneServer):
        return {target.name: partial(connect, superuser_login(target))}
    return {one.name: partial(as_superuser, target, one) for one in target.members.values()}


def _drain(console: pgbouncer.Console) -> bool:
    """Pause; False if transactions still run. A run that was killed may have paused it already."""
    try:
        pools = partial(console.ask, "SHOW POOLS")
        latest(pools, lambda rows: not is_logging_in(rows), deadline=0.2, interval=(0.005, 0.02))
        console.pause(DRAIN_SECONDS)
    except ClientError as error:
        return not isinstance(error, pgbouncer.Busy)
    return True


def _primaries(balancer: LoadBalancer) -> frozenset[str] | None:
    """None if HAProxy does not tell. A trial write might be refused by `allow_from`."""
    if balancer.statistics_port is not None:
        with suppress(ClientError):
            proxy = HaproxyClient(balancer.address, balancer.statistics_port, balancer.operator)
            return frozenset(s.name for s in proxy.servers() if s.proxy == "primary" and s.up)
    return None
