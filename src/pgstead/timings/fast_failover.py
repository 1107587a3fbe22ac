"""When the agents can replace a leader before its lease expires, and how long writes stop then."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import replace

from pgstead.agent.failover.load import COMMIT_SECONDS
from pgstead.timings.settings import Client, Settings
from pgstead.timings.table import AGENT, LIBPQ, PATRONI
from pgstead.timings.worst_case import (
    ASSUMED,
    KERNEL_GIVES_UP,
    Bound,
    Term,
    election,
    promotion,
    replay,
    seen_up,
    total,
    unhung,
)

VOTES = 0.5

KERNEL_CONNECTS = 127.0
"""Seconds until Linux gives up connecting: tcp_syn_retries is 6 (its ip-sysctl documentation)."""

FAULTS = {
    "leader-dead": "dead",
    "leader-unplugged": "dead",
    "both-leaders-dead": "dead",
    "leader-frozen": "frozen",
    "postgres-frozen": "frozen",
    "cut-standbys": "frozen",
    "bulk-load": "dead",
    "bulk-load-frozen": "frozen",
}
"""The faults that the agents shorten, and what becomes of the leader."""


def obstacle(settings: Settings) -> str:  # noqa: PLR0911 - one for each reason
    """Why the agents cannot fail over with these settings; empty if they can."""
    agent, replication = settings.agent, settings.replication
    if agent is None or replication is None or not agent.failover:
        return "it is switched off (agent.failover)"
    if replication.leading == 1:
        return "no standby may lead" if replication.never_leading else "there is no standby"
    if not replication.synchronous:
        return "replication is asynchronous"
    if not replication.strict:
        return "synchronous replication is not strict"
    # The new leader needs that many standbys to confirm its writes.
    needed = replication.node_count + 2
    if replication.members < needed:
        return f"it needs {needed} members, and there are {replication.members}"
    if not agent.has_room:
        return "the machines' user data has no room for it (platform.delivery: user_data)"
    return ""


def with_agents(settings: Settings, *, shares_hosts: bool) -> Mapping[str, Bound]:
    """The bound for each of `FAULTS`; empty where the agents cannot act.

    If a load balancer `shares_hosts` with the members, the agent beside it cuts its sessions with
    a lost leader. But it may be lost itself: then the timeouts of `settings.client` count, too.
    """
    if obstacle(settings):
        return {}
    return {fault: _bound(settings, fault, shares_hosts=shares_hosts) for fault in FAULTS}


def _bound(settings: Settings, fault: str, *, shares_hosts: bool) -> Bound:
    over, balancer = total(_failover(settings, fault)), settings.balancer
    if not shares_hosts or balancer is None:
        return unhung(settings, over, FAULTS[fault])
    if fault == "postgres-frozen":
        return over if balancer.shutdown_sessions else unhung(settings, over, "frozen")
    if not balancer.shutdown_sessions:
        return unhung(settings, over, FAULTS[fault])
    if FAULTS[fault] == "frozen":
        return replace(over, note="for clients of another host, or of the virtual address")
    client = settings.client or Client()
    longer = max(over, total([_given_up(client)]), key=lambda bound: bound.seconds or 0.0)
    return total(longer.terms, [_tried_again(client)])


def _failover(settings: Settings, fault: str) -> Iterator[Term]:
    assert settings.agent is not None  # noqa: S101 - there is no obstacle
    yield Term(settings.agent.stall, "the leader is silent (stall)", AGENT)
    if fault.endswith("frozen"):
        yield Term(COMMIT_SECONDS, "its kernel answers, so it may only be slow", AGENT)
    if fault == "both-leaders-dead" and settings.etcd is not None:
        # The election runs meanwhile, and the votes wait for its end.
        elected = next(election(settings.etcd))
        if elected.seconds > settings.agent.stall:
            yield replace(elected, seconds=elected.seconds - settings.agent.stall)
    yield Term(VOTES, "the standbys vote, and refuse it", ASSUMED)
    if fault.startswith("bulk-load"):
        yield from replay()
    yield from promotion()
    replication, patroni = settings.replication, settings.patroni
    if replication and patroni and not replication.has_spare_standby:
        yield Term(2 * patroni.loop_wait, "Patroni asks other standbys", PATRONI)
    yield from seen_up(settings.balancer)


def _given_up(client: Client) -> Term:
    """With a user timeout, the first keepalive probe after it ends the session (tcp(7))."""
    idle, interval = client.keepalives_idle or 7200, client.keepalives_interval or 75
    if client.tcp_user_timeout:
        seconds = max(idle, client.tcp_user_timeout) + interval
    else:
        seconds = max(idle + interval * (client.keepalives_count or 9), KERNEL_GIVES_UP)
    return Term(seconds, "a client of the dead host gives up its session", LIBPQ)


def _tried_again(client: Client) -> Term:
    limits = (client.connect_timeout or KERNEL_CONNECTS, client.tcp_user_timeout or math.inf)
    return Term(min(limits), "a client tries the dead host first", LIBPQ)
