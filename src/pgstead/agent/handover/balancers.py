"""The load balancers in a handover: their clients wait, and then go to the new leader at once."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from pgstead.agent.common.wait import ask_all
from pgstead.agent.daemon.member import LocalMember, endpoint_of
from pgstead.agent.daemon.web import WebLink
from pgstead.agent.handover.poolers import SETTLING_SECONDS, Pooler

_LOGIN_SECONDS, _ANSWER_SECONDS = 3.0, 0.5


class _Haproxy:
    """The service of `load_balancer/leader.lua`. Without it, HAProxy goes by its checks."""

    def __init__(self, member: LocalMember, address: str, port: int) -> None:
        self._link = WebLink(endpoint_of(address, port), member.tls)
        self.prepare()

    def prepare(self) -> None:
        """Connect. Raises `OSError`, also if its page of statistics answers instead."""
        self._link.close()
        if self._link.request("GET", "/leader", timeout=_LOGIN_SECONDS) != (200, ""):
            raise OSError(f"{self._link.place} has no such service")

    def tell(self, leader: str) -> None:
        """`leader` is an address; while it is empty, new connections wait."""
        for _ in range(2):  # HAProxy closes a connection that was idle for some seconds
            with suppress(OSError):
                self._link.request("POST", f"/leader?{leader}", timeout=_ANSWER_SECONDS)
                return


class Balancers:
    """Those that answer. `places` have a `name`, an `address`, and ports that may be None.

    A pooler is left out with its HAProxy: it would be resumed before that has found the leader.
    """

    def __init__(
        self, member: LocalMember, places: Sequence[Mapping[str, Any]], password: str
    ) -> None:
        haproxies: dict[str, _Haproxy] = {}
        poolers: dict[str, Pooler] = {}

        def reach(asked: tuple[Mapping[str, Any], str]) -> None:
            place, kind = asked
            name, address, port = place["name"], place["address"], place[kind]
            if port and kind == "pooler_port":
                poolers[name] = Pooler(member, address, port, password)
            elif port:
                haproxies[name] = _Haproxy(member, address, port)

        kinds = ("pooler_port", "statistics_port")
        ask_all(reach, [(place, kind) for place in places for kind in kinds], _LOGIN_SECONDS)
        self._haproxies = dict(haproxies)
        self._poolers = {name: poolers[name] for name in self._haproxies if name in poolers}

    @property
    def reached(self) -> dict[str, list[str]]:
        return {"haproxies": list(self._haproxies), "poolers": list(self._poolers)}

    def prepare(self) -> None:
        """Renew the connections, after a long wait or a pause that was given up."""
        parts: list[_Haproxy | Pooler] = [*self._haproxies.values(), *self._poolers.values()]
        _all([part.prepare for part in parts], _LOGIN_SECONDS)

    def shed(self) -> None:
        """Have the poolers close their unused connections, while their clients go on."""
        _all([pooler.shed for pooler in self._poolers.values()], SETTLING_SECONDS + _LOGIN_SECONDS)

    def pause(self, seconds: float) -> bool:
        """Pause the poolers; whether their transactions have ended within that time."""
        poolers = self._poolers.values()
        _all([pooler.pause for pooler in poolers if pooler.keeps_sessions], 0)
        return _all([one.pause for one in poolers if not one.keeps_sessions], seconds)

    def hold(self) -> None:
        """Let new connections wait in HAProxy."""
        _all([partial(one.tell, "") for one in self._haproxies.values()], 3 * _ANSWER_SECONDS)

    def resume(self, leader: str = "") -> None:
        """Let all clients go on, to the server at that address if it is known."""

        def one_after_the_other(name: str) -> None:
            if leader:
                self._haproxies[name].tell(leader)
            if name in self._poolers:
                self._poolers[name].resume()

        ask_all(one_after_the_other, list(self._haproxies), _LOGIN_SECONDS)

    def await_logins(self, seconds: float) -> None:
        """Wait for the poolers' logins to the new leader; other work would slow them down."""
        _all([partial(one.await_logins, seconds) for one in self._poolers.values()], seconds)


def _all(calls: Sequence[Callable[[], None]], seconds: float) -> bool:
    """Make the calls side by side; whether all have ended in time, even if by an error."""
    answers = ask_all(lambda call: call(), calls, seconds)
    return not any(isinstance(answer, TimeoutError) for answer in answers)
