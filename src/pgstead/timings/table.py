"""The table of failover timings: what each means, its default and limits, and where it is written.

A cluster's keys are made from it (`spec/timings.py`), and its `reads` turns what a cluster or a
module says into `settings`, in seconds. What must hold between timings is checked by `rules`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from operator import attrgetter
from types import MappingProxyType
from typing import Any, Literal

__all__ = ["BY_KEY", "LONGEST_IDLE", "MODULES", "TABLE", "Timing", "meaning", "reads", "seconds"]

PATRONI = "https://patroni.readthedocs.io/en/latest/dynamic_configuration.html"
WATCHDOG = "https://patroni.readthedocs.io/en/latest/watchdog.html"
ETCD = "https://etcd.io/docs/v3.5/tuning/"
HAPROXY = "https://docs.haproxy.org/2.6/configuration.html"
POSTGRESQL = "https://www.postgresql.org/docs/current/runtime-config-connection.html"
REPLICATION = "https://www.postgresql.org/docs/current/runtime-config-replication.html"
LIBPQ = "https://www.postgresql.org/docs/current/libpq-connect.html"
AGENT = "docs/agent.md"

MODULES: Mapping[str, tuple[str, ...]] = MappingProxyType(
    {
        "agent": ("agent",),
        "patroni": ("patroni",),
        "server": ("postgres", "params"),
        "etcd": ("etcd",),
        "balancer": ("haproxy",),
        "client": ("postgres", "client"),
    }
)
"""Where the timings of a part stand among the variables of its module."""

LONGEST_IDLE = "24d"
"""HAProxy counts milliseconds in 31 bits, and warns at each start if there is no limit."""

_DURATION = re.compile(r"(\d{1,9})(us|ms|s|m|h|d)?")
_MILLISECONDS = {"us": 0.001, "ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}


def seconds(duration: str) -> float:
    """A time such as `300ms`, `1s`, `30m` or `24h`; HAProxy reads one without a unit as ms.

    Raises `ValueError` for what is none, and for 0.
    """
    found = _DURATION.fullmatch(duration)
    if found is None or int(found[1]) == 0:
        raise ValueError(f"{duration!r} is not a duration like 300ms, 1s, 30m or 24h")
    return int(found[1]) * _MILLISECONDS[found[2] or "ms"] / 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """A timing, one entry of the table.

    `cluster` is its key below `cluster.timings`, `module` the one below its part's place in
    `MODULES`; the latter is empty for what no module says. `written` is the unit of a
    number, `s` or `ms`; `time` for a text with its own unit, such as 300ms; empty for what is no
    time. `limits` are those of a number in a cluster: at least, at most.
    """

    key: str
    cluster: str
    module: str
    written: Literal["s", "ms", "time", ""]
    default: Any
    limits: tuple[int | None, int | None] = (None, None)
    meaning: str
    source: str

    @property
    def part(self) -> str:
        """The part of the settings that it belongs to."""
        return self.key.partition(".")[0]

    @property
    def name(self) -> str:
        """Its name within that part."""
        return self.key.partition(".")[2]

    @property
    def unit(self) -> str:
        """The unit of its value in `settings`: seconds, or none."""
        return "s" if self.written else ""

    @property
    def path(self) -> tuple[str, ...]:
        """Its path below `cluster.timings`."""
        return tuple(self.cluster.split("."))

    @property
    def variable(self) -> str:
        """Its name among the variables of its module, dotted."""
        return ".".join((*MODULES[self.part], self.module))

    @property
    def description(self) -> str:
        """Its meaning, with the unit that a stack file has it in."""
        unit = {"s": " In seconds.", "ms": " In milliseconds."}.get(self.written, "")
        return f"{self.meaning}{unit}"

    def value(self, written: Any) -> Any:
        """What a stack file says, in the unit of `settings`.

        What still waits for `${env:...}` is not a number: no rule is broken by it here.
        """
        if written is None or not self.written:
            return written
        if isinstance(written, str):
            return float("nan") if "${" in written else seconds(written)
        return written / 1000 if self.written == "ms" else written


def meaning(key: str) -> str:
    """The description of that timing, for the variables of modules."""
    return BY_KEY[key].description


def reads(part: str, model: object, *, module: bool = False) -> dict[str, Any]:
    """The timings of a part by name, from a cluster's `Timings` or from a module's variables."""
    found = {}
    for one in TABLE:
        place = one.module if module else one.cluster
        if one.part == part:
            found[one.name] = one.value(attrgetter(place)(model)) if place else None
    return found


def _tcp(
    part: str, cluster: str, module: str, *, whom: str, defaults: tuple[Any, ...], source: str
) -> tuple[Timing, ...]:
    """How fast the kernel notices that the other side is gone; `{}` is each one's own name."""
    idle, interval, count, user = defaults
    rows: tuple[tuple[str, Literal["s", "ms", ""], Any, str], ...] = (
        (
            "keepalives_idle",
            "s",
            idle,
            f"Idle time before the kernel sends a keepalive probe to {whom}.",
        ),
        ("keepalives_interval", "s", interval, f"Time between two keepalive probes to {whom}."),
        (
            "keepalives_count",
            "",
            count,
            f"Unanswered keepalive probes until {whom} counts as gone.",
        ),
        (
            "user_timeout",
            "ms",
            user,
            (
                f"How long data sent to {whom} may stay unacknowledged, or unread: it also ends the"
                " session of a living peer. 0: the kernel's own limit."
            ),
        ),
    )
    limits = {"keepalives_count": (1, 127), "user_timeout": (0, 3_600_000)}
    return tuple(
        Timing(
            key=f"{part}.{'tcp_user_timeout' if name == 'user_timeout' else name}",
            cluster=f"{cluster}.{name}",
            module=module.format(name),
            written=written,
            default=default,
            limits=limits.get(name, (1, 32_767)),
            meaning=meaning,
            source=source,
        )
        for name, written, default, meaning in rows
    )


TABLE: tuple[Timing, ...] = (
    Timing(
        key="agent.stall",
        cluster="stall",
        module="stall",
        written="s",
        default=None,
        limits=(1, 60),
        meaning=(
            "How long the leader may be silent before the agents replace it: a shorter stall causes"
            " no failover. At most half of ttl. By default it follows ttl: 1 for 20, 3 for 30, 10"
            " for 60."
        ),
        source=AGENT,
    ),
    Timing(
        key="patroni.ttl",
        cluster="ttl",
        module="ttl",
        written="s",
        default=20,
        limits=(1, 3600),
        meaning=(
            "How long the leader's lease lasts: a dead leader is replaced only after it. At least"
            " 20, and at least loop_wait + 2 x retry_timeout."
        ),
        source=PATRONI,
    ),
    Timing(
        key="patroni.loop_wait",
        cluster="loop_wait",
        module="loop_wait",
        written="s",
        default=1,
        limits=(1, 600),
        meaning=(
            "Time between two rounds in which Patroni checks the cluster: how late a crash is seen."
        ),
        source=PATRONI,
    ),
    Timing(
        key="patroni.retry_timeout",
        cluster="retry_timeout",
        module="retry_timeout",
        written="s",
        default=8,
        limits=(3, 600),
        meaning=(
            "How long etcd or PostgreSQL may fail before the leader steps down. A new cluster gets"
            " less than the default if its watchdog needs that."
        ),
        source=PATRONI,
    ),
    Timing(
        key="patroni.primary_start_timeout",
        cluster="primary_start_timeout",
        module="master_start_timeout",
        written="s",
        default=0,
        limits=(0, 3600),
        meaning=(
            "How long a crashed primary may take to start before another member takes over; 0:"
            " fail over at once, where that is possible."
        ),
        source=PATRONI,
    ),
    Timing(
        key="patroni.primary_stop_timeout",
        cluster="primary_stop_timeout",
        module="master_stop_timeout",
        written="s",
        default=0,
        limits=(0, 3600),
        meaning=(
            "How long a synchronous primary may take to stop before it is killed; 0: no limit."
        ),
        source=PATRONI,
    ),
    Timing(
        key="patroni.failsafe_mode",
        cluster="failsafe_mode",
        module="failsafe_mode",
        written="",
        default=True,
        meaning=(
            "Whether the primary continues without etcd as long as it reaches every other member."
        ),
        source=PATRONI,
    ),
    Timing(
        key="patroni.watchdog_mode",
        cluster="watchdog.mode",
        module="watchdog_mode",
        written="",
        default="required",
        meaning=(
            "Whether a watchdog resets a machine whose Patroni hangs. required: a member without"
            " a working one never leads; automatic: it is used where it works; off: there is none,"
            " as always on the platform local."
        ),
        source=WATCHDOG,
    ),
    Timing(
        key="patroni.safety_margin",
        cluster="watchdog.safety_margin",
        module="watchdog_safety_margin",
        written="s",
        default=-1,
        limits=(-1, 3600),
        meaning=(
            "How long before the leader's lease expires the watchdog resets the machine; -1:"
            " half of ttl. A new cluster gets a smaller margin by default if half of ttl could"
            " reset a healthy leader."
        ),
        source=WATCHDOG,
    ),
    Timing(
        key="etcd.heartbeat_interval",
        cluster="etcd.heartbeat_interval",
        module="heartbeat_interval",
        written="ms",
        default=100,
        limits=(10, 5000),
        meaning="Time between two heartbeats of etcd's leader.",
        source=ETCD,
    ),
    Timing(
        key="etcd.election_timeout",
        cluster="etcd.election_timeout",
        module="election_timeout",
        written="ms",
        default=500,
        limits=(50, 50_000),
        meaning=(
            "Time without a heartbeat after which etcd elects a new leader. At least five"
            " heartbeats, and ten round trips between the members."
        ),
        source=ETCD,
    ),
    Timing(
        key="etcd.round_trip",
        cluster="etcd.round_trip",
        module="",
        written="time",
        default="1ms",
        meaning=(
            "The longest usual round trip between two etcd members; it limits election_timeout."
        ),
        source=ETCD,
    ),
    Timing(
        key="balancer.inter",
        cluster="checks.inter",
        module="checks.inter",
        written="time",
        default="1s",
        meaning="Time between two checks of a member that is up.",
        source=HAPROXY,
    ),
    Timing(
        key="balancer.fastinter",
        cluster="checks.fastinter",
        module="checks.fastinter",
        written="time",
        default="300ms",
        meaning="Time between two checks while a member changes between up and down.",
        source=HAPROXY,
    ),
    Timing(
        key="balancer.downinter",
        cluster="checks.downinter",
        module="checks.downinter",
        written="time",
        default="300ms",
        meaning=(
            "Time between two checks while a member is down: how late a new primary is seen. For"
            " the read-only port it is at least inter."
        ),
        source=HAPROXY,
    ),
    Timing(
        key="balancer.fall",
        cluster="checks.fall",
        module="checks.fall",
        written="",
        default=3,
        limits=(1, 100),
        meaning="Failed checks until a member is down and gets no sessions.",
        source=HAPROXY,
    ),
    Timing(
        key="balancer.rise",
        cluster="checks.rise",
        module="checks.rise",
        written="",
        default=1,
        limits=(1, 100),
        meaning="Passed checks until a member is up again.",
        source=HAPROXY,
    ),
    Timing(
        key="balancer.check_timeout",
        cluster="checks.timeout",
        module="timeouts.check",
        written="time",
        default="2s",
        meaning=(
            "How long a check waits for its answer. Its connection and TLS may take as long, but no"
            " longer than inter."
        ),
        source=HAPROXY,
    ),
    Timing(
        key="balancer.connect",
        cluster="connect",
        module="timeouts.connect",
        written="time",
        default="300ms",
        meaning=(
            "How long the load balancer waits for a connection to a member, and before it tries"
            " again."
        ),
        source=HAPROXY,
    ),
    Timing(
        key="balancer.idle",
        cluster="idle",
        module="timeouts.idle",
        written="time",
        default=LONGEST_IDLE,
        meaning=(
            "How long a session through the load balancer may be silent before it is closed."
            " The default is the most that HAProxy takes in whole days."
        ),
        source=HAPROXY,
    ),
    Timing(
        key="balancer.shutdown_sessions",
        cluster="checks.shutdown_sessions_on_marked_down",
        module="checks.shutdown_sessions_on_marked_down",
        written="",
        default=True,
        meaning=(
            "Whether the sessions of a member that goes down are closed. Otherwise a client may"
            " continue to talk to an old primary."
        ),
        source=HAPROXY,
    ),
    *_tcp(
        "balancer",
        "balancer_tcp",
        "tcp.{}",
        whom="a client or member",
        defaults=(5, 1, 3, 0),
        source=HAPROXY,
    ),
    *_tcp(
        "server",
        "tcp",
        "tcp_{}",
        whom="a client or standby",
        defaults=(5, 1, 3, 0),
        source=POSTGRESQL,
    ),
    Timing(
        key="server.wal_sender_timeout",
        cluster="wal_sender_timeout",
        module="wal_sender_timeout",
        written="time",
        default="5s",
        meaning="How long the primary waits for a silent standby.",
        source=REPLICATION,
    ),
    Timing(
        key="server.wal_receiver_timeout",
        cluster="wal_receiver_timeout",
        module="wal_receiver_timeout",
        written="time",
        default="3s",
        meaning=(
            "How long a standby waits for a silent primary; after half of it, it asks for an"
            " answer."
        ),
        source=REPLICATION,
    ),
    Timing(
        key="server.wal_retrieve_retry_interval",
        cluster="wal_retrieve_retry_interval",
        module="wal_retrieve_retry_interval",
        written="time",
        default="1s",
        meaning="How long a standby waits before it tries to stream again.",
        source=REPLICATION,
    ),
    Timing(
        key="client.connect_timeout",
        cluster="client.connect_timeout",
        module="connect_timeout",
        written="s",
        default=None,
        limits=(2, 3600),
        meaning="How long a client tries each address of its connection string.",
        source=LIBPQ,
    ),
    *_tcp(
        "client",
        "client",
        "{}",
        whom="the server",
        defaults=(None, None, None, None),
        source=LIBPQ,
    ),
)

BY_KEY: Mapping[str, Timing] = MappingProxyType({one.key: one for one in TABLE})
