"""The load balancers in a handover: their clients wait, and then go to the new leader at once."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from pgstead.agent.common.wait import ask_all
from pgstead.agent.daemon.member import LocalMember, endpoint_of
from pgstead.agent.daemon.web import WebLink
from pgstead.agent.handover.poolers import Pooler

_LOGIN_SECONDS, _ANSWER_SECONDS = 3.0, 0.5


class _Haproxy:
    """The service of `load_balancer/leader.lua`. Without it, HAProxy goes by its checks."""

    def __init__(self, member: LocalMember, address: str, port: int) -> None:
        self._link = WebLink(endpoint_of(address, port), member.tls)
        self.prepare()

    def prepare(self) -> None:
        """Connect. Raises `OSError`."""
        self._link.close()
        self._link.request("GET", "/leader", timeout=_LOGIN_SECONDS)

    def tell(self, leader: str) -> None:
        """`leader` is an address; while it is empty, new connections wait."""
        for _ in range(2):  # HAProxy closes a connection that was idle for some seconds
            with suppress(OSError):
                self._link.request("POST", f"/leader?{leader}", timeout=_ANSWER_SECONDS)
                return


class Balancers:
    """Those that answer. `places` have a `name`, an `address`, and ports that may be None."""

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
        self._haproxies, self.poolers = dict(haproxies), dict(poolers)

    def prepare(self) -> None:
        """Renew the connections, after a long wait or a pause that was given up."""
        parts: list[_Haproxy | Pooler] = [*self._haproxies.values(), *self.poolers.values()]
        _all([part.prepare for part in parts], _LOGIN_SECONDS)

    def pause(self, seconds: float) -> bool:
        """Pause the poolers; whether their transactions have ended within that time."""
        poolers = self.poolers.values()
        _all([pooler.pause for pooler in poolers if pooler.keeps_sessions], 0)
        return _all([one.pause for one in poolers if not one.keeps_sessions], seconds)

    def hold(self) -> None:
        """Let new connections wait in HAProxy."""
        ask_all(lambda haproxy: haproxy.tell(""), list(self._haproxies.values()), _ANSWER_SECONDS)

    def resume(self, leader: str = "") -> None:
        """Let all clients go on, to the server at that address if it is known."""

        def one_after_the_other(name: str) -> None:
            if leader and name in self._haproxies:
                self._haproxies[name].tell(leader)
            if name in self.poolers:
                self.poolers[name].resume()

        ask_all(one_after_the_other, list({*self._haproxies, *self.poolers}), _LOGIN_SECONDS)


def _all(calls: Sequence[Callable[[], None]], seconds: float) -> bool:
    """Make the calls side by side; whether all have ended in time, even if by an error."""
    answers = ask_all(lambda call: call(), calls, seconds)
    return not any(isinstance(answer, TimeoutError) for answer in answers)
