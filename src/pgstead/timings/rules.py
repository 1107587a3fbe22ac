"""Rules between timings, and warnings about those that are safe but have drawbacks.

A cluster with unsafe timings is refused; modules only get a warning.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace

from pgstead.timings.settings import Agent, Balancer, Etcd, Patroni, Settings
from pgstead.timings.table import AGENT, BY_KEY, ETCD, HAPROXY, PATRONI, WATCHDOG, Timing
from pgstead.timings.targets import LEAST_TTL
from pgstead.timings.watchdog import advised, longest_gap, request_timeout, resets_healthy_leader
from pgstead.timings.worst_case import marked_down

POOLS = "PgBouncer's server_idle_timeout and HikariCP's idleTimeout are 600 s by default"

TCP = "https://man7.org/linux/man-pages/man7/tcp.7.html"

LEASE_AGE = 1
"""Seconds between two renewals of the lease, with the default `loop_wait`."""

POSTGRES_ANSWER = 2
"""Seconds that the load balancer waits for the PostgreSQL of a leader whose Patroni is silent."""

LEAST_HEARTBEATS = 5
LEAST_ROUND_TRIPS = 10
LEAST_IDLE = 600.0
LONG_TTL = 60
LONG_START = 30


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem with a timing.

    `given` is its value, `must` what it has to be, or None if the value is safe; `why` is the
    reason, and `source` where the rule comes from.
    """

    key: str
    given: str
    must: str | None
    why: str
    source: str

    @property
    def refusal(self) -> str:
        """The words for a field that is refused."""
        return f"must be {self.must}, given {self.given}: {self.why} ({self.source})"

    @property
    def warning(self) -> str:
        """A whole sentence, with the name that the setting has among a module's variables."""
        name = BY_KEY[self.key].variable
        if self.must is None:
            return f"{name} is {self.given}: {self.why}."
        return f"{name} is {self.given}, but should be {self.must}: {self.why} ({self.source})."


def findings(settings: Settings) -> Iterator[Finding]:
    """All problems with the timings that are known."""
    if settings.patroni is not None:
        yield from _patroni(settings.patroni)
        yield from _watchdog(settings.patroni)
        if settings.agent is not None:
            yield from _stall(settings.agent, settings.patroni)
    if settings.etcd is not None:
        yield from _etcd(settings.etcd)
    if settings.balancer is not None:
        yield from _balancer(settings.balancer)
    yield from _user_timeouts(settings)
    yield from _together(settings)


def unsafe(settings: Settings) -> Iterator[Finding]:
    """The problems that a cluster is refused for."""
    return (found for found in findings(settings) if found.must is not None)


def grace(balancer: Balancer) -> int:
    """Seconds for which a leader keeps its sessions while only PostgreSQL's port is open.

    They count from the first failed check, and end before the shortest lease can. There are none if
    that check marks the leader down, or if the further checks take as long anyway.
    """
    first = marked_down(replace(balancer, fall=1)).seconds
    spare = int(LEAST_TTL - LEASE_AGE - first - POSTGRES_ANSWER)
    return spare if 0 < marked_down(balancer).seconds - first < spare else 0


def watchdog_warning(
    settings: Settings, *, is_cluster: bool, target: float | None, keeps_margin: bool
) -> str:
    """What to set if the watchdog may reset a healthy leader; else empty.

    This is no refusal, since earlier releases had such defaults. `target` is the write outage that
    the cluster's file allows.
    """
    patroni = settings.patroni
    if patroni is None or not resets_healthy_leader(patroni, settings.etcd):
        return ""

    def advice(safe: Patroni) -> str:
        keys, longer = ["patroni.retry_timeout", "patroni.safety_margin"], safe.ttl - patroni.ttl
        if longer:  # the defaults of the other two would follow the lease
            keys += ["patroni.ttl", "patroni.loop_wait", "agent.stall"]
        wanted = replace(settings, patroni=safe)
        changes = [f"{name(BY_KEY[key])} to {wanted.value(key):g}" for key in keys]
        if longer and target is not None:
            changes.append(f"timings.target to {math.ceil(target + longer)}s")
        cost = f"; a failover without the agents then takes {longer:g} s longer" if longer else ""
        return f"{', '.join(changes[:-1])} and {changes[-1]}{cost}"

    def name(timing: Timing) -> str:
        return f"timings.{timing.cluster}" if is_cluster else timing.variable

    fast = advised(settings, margin=not keeps_margin)
    patient = advised(settings, margin=not keeps_margin, retry_timeout=False)
    warning = (
        "the watchdog may reset the healthy leader when etcd is lost: it fires after"
        f" {max(patroni.watchdog_timeout, 0):g} s, and Patroni may not feed it for"
        f" {longest_gap(patroni, settings.etcd)} s. Set {advice(fast)}."
    )
    if patient != fast:
        slow = f"{request_timeout(fast, settings.etcd):.2g} s"
        warning += f" If etcd can take over {slow} to answer, instead set {advice(patient)}."
    return warning


def _patroni(patroni: Patroni) -> Iterator[Finding]:
    ttl, loop_wait, retry = patroni.ttl, patroni.loop_wait, patroni.retry_timeout
    needed = loop_wait + 2 * retry
    if ttl < LEAST_TTL:
        must, why = f"at least {LEAST_TTL}", "Patroni accepts no less"
        yield Finding("patroni.ttl", f"{ttl:g}", must, why, PATRONI)
    elif ttl < needed:
        must = (
            f"at least loop_wait + 2 x retry_timeout = {loop_wait:g} + 2 x {retry:g} = {needed:g}"
        )
        why = "otherwise a leader could lose its lease while it retries, and Patroni lowers both"
        yield Finding("patroni.ttl", f"{ttl:g}", must, why, PATRONI)
    yield from _slow(patroni)


def _slow(patroni: Patroni) -> Iterator[Finding]:
    if patroni.ttl >= LONG_TTL:
        why = "if the primary dies, writes stop for about as long; Patroni accepts 20 or more"
        yield Finding("patroni.ttl", f"{patroni.ttl:g} s", None, why, PATRONI)
    if patroni.primary_start_timeout >= LONG_START:
        given = f"{patroni.primary_start_timeout:g} s"
        why = (
            "if the primary crashes, no other member takes over for that long; with 0, one does at"
            " once"
        )
        yield Finding("patroni.primary_start_timeout", given, None, why, PATRONI)
    if not patroni.failsafe_mode:
        why = (
            "if etcd cannot be reached, the primary steps down and writes stop, although all"
            " members are healthy"
        )
        yield Finding("patroni.failsafe_mode", "off", None, why, PATRONI)


def _watchdog(patroni: Patroni) -> Iterator[Finding]:
    if patroni.watchdog_mode == "off":
        return
    key = "patroni.safety_margin"
    margin, timeout = patroni.safety_margin, patroni.watchdog_timeout
    if margin != -1 and margin < 1:
        why = "the watchdog would reset the machine only after another member may lead"
        yield Finding(key, f"{margin:g}", "-1 (half of ttl), or at least 1", why, WATCHDOG)
    elif timeout < patroni.loop_wait:
        why = (
            f"the watchdog would fire {max(timeout, 0):g} s after a renewal of the lease, before"
            f" the next one (loop_wait is {patroni.loop_wait:g} s). Patroni does not use such a"
            " watchdog, and does not lead if one is required"
        )
        yield Finding(key, f"{margin:g}", None, why, WATCHDOG)


def _stall(agent: Agent, patroni: Patroni) -> Iterator[Finding]:
    most = max(patroni.ttl, LEAST_TTL) / 2
    if agent.failover and agent.stall > most:
        why = "after a longer stall, the watchdog or Patroni may replace the leader anyway"
        yield Finding("agent.stall", f"{agent.stall:g}", f"at most ttl / 2 = {most:g}", why, AGENT)


def _etcd(etcd: Etcd) -> Iterator[Finding]:
    key, timeout = "etcd.election_timeout", _milliseconds(etcd.election_timeout)
    beats = LEAST_HEARTBEATS * _milliseconds(etcd.heartbeat_interval)
    if timeout < beats:
        must = f"at least {LEAST_HEARTBEATS} x heartbeat_interval = {beats:g} ms"
        yield Finding(key, f"{timeout:g}", must, "etcd does not start with less", ETCD)
    if etcd.round_trip is None:
        return
    trips = LEAST_ROUND_TRIPS * _milliseconds(etcd.round_trip)
    if timeout < trips:
        must = f"at least {LEAST_ROUND_TRIPS} x round_trip = {trips:g} ms"
        why = "otherwise answers come too late, and etcd repeats its elections"
        yield Finding(key, f"{timeout:g}", must, why, ETCD)


def _balancer(balancer: Balancer) -> Iterator[Finding]:
    if balancer.idle < LEAST_IDLE:
        why = "idle sessions of connection pools, and queries that take longer, are closed"
        must = f"at least {LEAST_IDLE / 60:g}m"
        yield Finding("balancer.idle", f"{balancer.idle:g}s", must, why, POOLS)
    if not balancer.shutdown_sessions:
        why = (
            "after a failover, sessions stay on the former primary, where they hang or read old"
            " data"
        )
        yield Finding("balancer.shutdown_sessions", "false", None, why, HAPROXY)
    if balancer.fall == 1:
        why = "a single failed check, e.g. because of a lost packet, disconnects the primary"
        yield Finding("balancer.fall", "1", None, why, HAPROXY)


def _user_timeouts(settings: Settings) -> Iterator[Finding]:
    why = "a living client that does not read for that long is disconnected, e.g. a slow pg_dump"
    for key, part in (("server", settings.server), ("balancer", settings.balancer)):
        if part is not None and part.tcp_user_timeout:
            given = f"{_milliseconds(part.tcp_user_timeout):g} ms"
            yield Finding(f"{key}.tcp_user_timeout", given, None, why, TCP)


def _together(settings: Settings) -> Iterator[Finding]:
    patroni, etcd, balancer = settings.patroni, settings.etcd, settings.balancer
    if patroni and etcd and not patroni.failsafe_mode:
        longest = 2 * etcd.election_timeout
        if longest >= patroni.retry_timeout:
            why = (
                f"an election may take twice as long, {longest:g} s, and the primary steps down"
                f" after {patroni.retry_timeout:g} s without etcd (retry_timeout)"
            )
            given = f"{_milliseconds(etcd.election_timeout):g} ms"
            yield Finding("etcd.election_timeout", given, None, why, ETCD)
    if patroni and balancer:
        down = marked_down(balancer).seconds
        if down > patroni.ttl:
            why = (
                f"it takes up to {down:g} s until a silent primary is marked down, but its lease"
                f" expires after {patroni.ttl:g} s: sessions stay on it while another member"
                " leads"
            )
            yield Finding("balancer.fall", f"{balancer.fall}", None, why, HAPROXY)


def _milliseconds(seconds: float) -> float:
    """Whole microseconds, so that 5 x 0.203 is no more than 1.015."""
    return round(seconds * 1000, 3)
