"""Asks HAProxy on its own machine: whether it took up a new configuration, and what it sees.

If it cannot take one up, it keeps the old one in silence.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from pgstead import agent
from pgstead.agent.services.reasons import CONSEQUENCE
from pgstead.clients.haproxy import Server, parse
from pgstead.connection import as_network
from pgstead.engine.resource import Step, Steps
from pgstead.errors import NotReady, PgsteadError
from pgstead.machine import Machine, path
from pgstead.membership import LoadBalancer
from pgstead.modules.postgres_load_balancer.machine import ADMIN_SOCKET, MASTER_SOCKET
from pgstead.platforms.base import Platform
from pgstead.reach.base import Reach, as_user
from pgstead.waiting import wait

SERVICE = "haproxy"

SECONDS = 60.0
"""For a new worker to start. One that finds a port taken tries for some seconds."""

LOG_LINES = 2000
"""How far back the reason is looked for: the log has a line for each connection."""

_MASTER = re.compile(r"^(\d+)\s+master\s+(\d+) \[failed: (\d+)\]", re.MULTILINE)
_WORKER = re.compile(r"^(\d+)\s+worker\s", re.MULTILINE)


class Master(NamedTuple):
    """HAProxy's master process: how often it reloaded, and how many of the last times failed."""

    pid: int
    reloads: int
    failed: int


def shut_out(balancer: LoadBalancer) -> str | None:
    """This computer's address towards the load balancer, if `allow_from` does not include it.

    A router in between may translate it to another one.
    """
    if not balancer.allow_from:
        return None
    family = socket.AF_INET6 if ":" in balancer.address else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((balancer.address, balancer.port))  # only chooses a route; nothing is sent
        own = ip_address(probe.getsockname()[0])
        allowed = (balancer.address, *balancer.allow_from)
        if not any(own in ip_network(one, strict=False) for one in allowed):
            return str(own)
    return None


def warnings(machines: Iterable[Machine]) -> Iterator[str]:
    """What pgstead cannot do where `allow_from` shuts this computer out."""
    for machine in machines:
        if isinstance(one := machine.membership, LoadBalancer) and (own := shut_out(one)):
            lost = ["`status` has to ask HAProxy on its machine"]
            lost += ["`metrics` gets no answer"] if one.metrics_port else []
            lost += ["the connection pooler is neither checked nor paused"] * bool(one.pooler_port)
            yield (
                f"allow_from does not include this computer ({own}): `psql` and drills cannot"
                f" connect through the load balancer, {', '.join(lost)};"
                f" add {as_network(own)} to it"
            )
            return


def servers(platform: Platform, machine: str) -> tuple[Server, ...]:
    """The statistics, without their port; empty if HAProxy does not answer."""
    with suppress(PgsteadError):
        return tuple(parse(_ask(platform.reach(machine), ADMIN_SOCKET, "show stat")))
    return ()


def servers_by_worker(reach: Reach, command: str = "") -> list[tuple[Server, ...]]:
    """The statistics of the present worker after `command`, then those of workers before reloads.

    Each counts only its own sessions. Empty if HAProxy does not run. Raises `PgsteadError` if its
    machine does not answer.
    """
    first = f"@1 {command}; " if command else ""
    answers = [_ask(reach, MASTER_SOCKET, f"show proc; {first}@1 show stat")]
    old = _WORKER.findall(answers[0].partition("# old workers")[2])
    answers += [_ask(reach, MASTER_SOCKET, f"@!{pid} show stat") for pid in old]
    tables = ("".join(answer.partition("# pxname")[1:]) for answer in answers)
    return [tuple(parse(table)) for table in tables] if answers[0] else []


def _ask(reach: Reach, socket: str, question: str) -> str:
    command = agent.command("load_balancer/ask.pl", path(socket), question)
    return reach.run(as_user("haproxy", command), timeout=15.0).stdout


def reload(platform: Platform, machine: str) -> None:
    """Have its master start itself again, from the installed program. Sessions go on."""
    _ask(platform.reach(machine), MASTER_SOCKET, "reload")


def reloaded(platform: Platform, machine: str, steps: Steps) -> Steps:
    """Steps that reload HAProxy, with a check of that where HAProxy can be asked.

    It comes at once, since the pooler is reloaded next, and may need a new port of HAProxy.
    """
    before = _master(platform, machine)
    for step in steps:
        yield step
        # On a shared host, a service's name has a prefix.
        if before is not None and (step.reloads or "").endswith(SERVICE):
            title = f"check that HAProxy of {machine} runs with its new files"
            yield Step(title, partial(_check, platform, machine, before))


def _check(platform: Platform, machine: str, before: Master) -> None:
    def after() -> Master | None:
        now = _master(platform, machine)
        return None if now == before else now

    if wait(after, deadline=SECONDS, what=f"HAProxy of {machine} to reload").failed:
        raise NotReady(
            f"HAProxy of {machine} still runs with its former configuration: "
            + (_reason(platform, machine) or f"see `pgstead logs {machine}`"),
            hint="remove the cause, or change the stack file; then run the same command again",
        )


def _master(platform: Platform, machine: str) -> Master | None:
    """None if it does not answer, or is older than 2.5, which does not tell of failures."""
    with suppress(PgsteadError):
        if found := _MASTER.search(_ask(platform.reach(machine), MASTER_SOCKET, "show proc")):
            return Master(*map(int, found.groups()))
    return None


def _reason(platform: Platform, machine: str) -> str:
    """HAProxy's last alert that names a cause."""
    with suppress(PgsteadError):
        lines = platform.reach(machine).logs(SERVICE, lines=LOG_LINES)
        alerts = [one.partition(") : ")[2] for one in lines if "[ALERT]" in one]
        return next((one for one in reversed(alerts) if not CONSEQUENCE.search(one)), "")
    return ""
