"""Pause the connection poolers during a switchover, so that their clients wait instead of failing.

A pooler ends a pause by itself after `membership.PAUSE_SECONDS`, in case pgstead is killed. One
that cannot be paused does not hold up the switchover.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass

from pgstead.clients import pgbouncer
from pgstead.clients.haproxy import HaproxyClient
from pgstead.clients.postgres import Login
from pgstead.clusters.groups import PatroniScope, api
from pgstead.errors import ClientError, NotReady
from pgstead.membership import POOLER, LoadBalancer
from pgstead.parallel import first_answer, together
from pgstead.waiting import wait

DRAIN_SECONDS = 2.0
"""For running transactions to end; all other clients wait meanwhile."""

ROUTE_SECONDS = 10.0
"""For HAProxy to find the new leader, and again for its promotion."""


@dataclass(frozen=True, slots=True)
class _Pooler:
    balancer: LoadBalancer
    login: Login
    console: pgbouncer.Console
    before: frozenset[str]
    """The servers to which its HAProxy sent writes."""


@contextmanager
def paused(scope: PatroniScope) -> Iterator[None]:
    """Hold the poolers' clients until the `with` has ended and the new leader takes them."""
    with ExitStack() as consoles:

        def reach(balancer: LoadBalancer) -> _Pooler | None:
            login = _login(balancer)
            with suppress(ClientError):
                console = consoles.enter_context(pgbouncer.console(login))
                return _Pooler(balancer, login, console, _primaries(balancer))
            return None

        # All are reached before one is paused: no client waits for a pooler that is down.
        poolers = {name: one for name, one in together(reach, scope.poolers).items() if one}
        try:
            together(_pause, poolers)
            yield
            together(_wait_routed, poolers)
            if poolers:
                _wait_promoted(scope)
        finally:
            together(_resume, poolers)


def reconnect(scope: PatroniScope) -> None:
    """Have the poolers that answer replace their connections, after a swap of sites.

    PgBouncer tells each client what its first server said, such as `in_hot_standby`, by which libpq
    chooses among hosts. A promotion ends no connection, so that would stay.
    """

    def ask(balancer: LoadBalancer) -> None:
        with suppress(ClientError), pgbouncer.console(_login(balancer)) as console:
            console.ask("RECONNECT")

    together(ask, scope.poolers)


def _login(balancer: LoadBalancer) -> Login:
    place = (balancer.address, balancer.pooler_port or 0)
    return Login(*place, POOLER, balancer.pooler_password, balancer.operator.ca)


def _pause(pooler: _Pooler) -> None:
    with suppress(ClientError):
        pooler.console.pause(DRAIN_SECONDS)


def _wait_routed(pooler: _Pooler) -> None:
    def routed() -> bool:
        now = _primaries(pooler.balancer)
        return len(now) == 1 and now != pooler.before

    if pooler.before:
        with suppress(NotReady):
            what = f"{pooler.balancer.name} to find the new leader"
            wait(routed, deadline=ROUTE_SECONDS, what=what, interval=(0.05, 0.1))


def _wait_promoted(scope: PatroniScope) -> None:
    """HAProxy sends clients to the holder of the lock, which is read-only until it is promoted."""

    def promoted() -> bool | None:
        return first_answer(lambda member: api(member).has_taken_over() or None, scope.members)

    with suppress(NotReady):
        what = "the new leader to be promoted"
        wait(promoted, deadline=ROUTE_SECONDS, what=what, interval=(0.05, 0.1))


def wait_left(balancer: LoadBalancer, leader: str) -> None:
    """Wait for HAProxy to drop a former leader, which may be a standby before three checks fail."""
    with suppress(NotReady):
        wait(
            lambda: leader not in _primaries(balancer),
            deadline=ROUTE_SECONDS,
            what=f"{balancer.name} to stop sending clients to {leader}",
            interval=(0.05, 0.1),
        )


def _resume(pooler: _Pooler) -> None:
    """By a new connection: the first one may still wait for its answer to PAUSE."""
    with suppress(ClientError), pgbouncer.console(pooler.login) as console:
        console.resume()


def _primaries(balancer: LoadBalancer) -> frozenset[str]:
    """Empty if HAProxy does not tell. A trial write might be refused by `allow_from`."""
    if balancer.statistics_port is not None:
        with suppress(ClientError):
            proxy = HaproxyClient(balancer.address, balancer.statistics_port, balancer.operator)
            return frozenset(s.name for s in proxy.servers() if s.proxy == "primary" and s.up)
    return frozenset()
