"""A cluster's failover timings: every key of `cluster.timings`, and what a target stands for.

They stand in one place because they only make sense together. Their defaults, limits and meanings
are those of `pgstead.timings.table`.
"""

from __future__ import annotations

import bisect
from collections.abc import Mapping
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field, ValidationError, WithJsonSchema, model_validator

from pgstead.spec.models import Duration, Model, duration
from pgstead.timings import settings as plain
from pgstead.timings.table import BY_KEY, reads, seconds
from pgstead.timings.targets import LEAST_TTL, LONGEST_TTL, TARGETS, calmest, merged, stall_for

__all__ = ["Timings", "seconds_of"]


def _timing(key: str) -> Any:
    """The field of that timing, as the table has it."""
    one = BY_KEY[key]
    least, most = one.limits
    return Field(one.default, ge=least, le=most, description=one.description)


class EtcdTimings(Model):
    """How fast etcd's members notice that their leader is gone."""

    heartbeat_interval: int = _timing("etcd.heartbeat_interval")
    election_timeout: int = _timing("etcd.election_timeout")
    round_trip: Duration = _timing("etcd.round_trip")


class CheckTimings(Model):
    """How the load balancer finds the primary, by asking each member's Patroni."""

    inter: Duration = _timing("balancer.inter")
    fastinter: Duration = _timing("balancer.fastinter")
    downinter: Duration = _timing("balancer.downinter")
    fall: int = _timing("balancer.fall")
    rise: int = _timing("balancer.rise")
    timeout: Duration = _timing("balancer.check_timeout")
    shutdown_sessions_on_marked_down: bool = _timing("balancer.shutdown_sessions")


class TcpTimings(Model):
    """How fast PostgreSQL notices a client or standby whose machine is gone."""

    keepalives_idle: int = _timing("server.keepalives_idle")
    keepalives_interval: int = _timing("server.keepalives_interval")
    keepalives_count: int = _timing("server.keepalives_count")
    user_timeout: int = _timing("server.tcp_user_timeout")


class BalancerTcpTimings(Model):
    """How fast the load balancer notices a client or member whose machine is gone."""

    keepalives_idle: int = _timing("balancer.keepalives_idle")
    keepalives_interval: int = _timing("balancer.keepalives_interval")
    keepalives_count: int = _timing("balancer.keepalives_count")
    user_timeout: int = _timing("balancer.tcp_user_timeout")


class ClientTimings(Model):
    """What `pgstead dsn` adds to connection strings; libpq decides about the rest."""

    connect_timeout: int | None = _timing("client.connect_timeout")
    keepalives_idle: int | None = _timing("client.keepalives_idle")
    keepalives_interval: int | None = _timing("client.keepalives_interval")
    keepalives_count: int | None = _timing("client.keepalives_count")
    user_timeout: int | None = _timing("client.tcp_user_timeout")


class WatchdogTimings(Model):
    """When a machine whose Patroni hangs is reset; `postgres.watchdog` says by what."""

    mode: Literal["required", "automatic", "off"] = _timing("patroni.watchdog_mode")
    safety_margin: int = _timing("patroni.safety_margin")


def _target(value: str) -> str:
    if value in TARGETS:
        return value
    if "${" in value:
        raise ValueError("cannot be a reference, since the other timings are derived from it")
    try:
        return duration(value)
    except ValueError:
        names = ", ".join(TARGETS)
        raise ValueError(f"must be one of {names}, or a time such as 30s") from None


Target = Annotated[
    str,
    AfterValidator(_target),
    WithJsonSchema(
        {
            "anyOf": [
                {"enum": list(TARGETS)},
                {"type": "string", "pattern": "^[1-9][0-9]{0,8}(us|ms|s|m|h|d)$"},
            ]
        }
    ),
]
"""A set of timings by name, or the outage that a dead leader's machine may cost, e.g. 30s."""


class Timings(Model):
    """The timings of a cluster."""

    target: Target | None = Field(
        None,
        description="The set of timings to start from; timings that are given beside it win."
        " fast (the default): the fastest safe set. patroni: what Patroni, HAProxy and PostgreSQL"
        " do by default. seeds: the example of the Terraform modules. slow: for machines that"
        " stall for seconds. A time such as 40s: the most tolerant set whose write outage is no"
        " longer than that when the leader's machine is lost, even without the agents.",
    )
    stall: float | None = _timing("agent.stall")
    ttl: int = _timing("patroni.ttl")
    loop_wait: int = _timing("patroni.loop_wait")
    retry_timeout: int = _timing("patroni.retry_timeout")
    primary_start_timeout: int = _timing("patroni.primary_start_timeout")
    primary_stop_timeout: int = _timing("patroni.primary_stop_timeout")
    failsafe_mode: bool = _timing("patroni.failsafe_mode")
    etcd: EtcdTimings = Field(
        default_factory=EtcdTimings, description="When etcd elects a new leader."
    )
    checks: CheckTimings = Field(
        default_factory=CheckTimings, description="How the load balancer finds the primary."
    )
    connect: Duration = _timing("balancer.connect")
    idle: Duration = _timing("balancer.idle")
    tcp: TcpTimings = Field(
        default_factory=TcpTimings,
        description="How fast PostgreSQL notices a machine that is gone.",
    )
    balancer_tcp: BalancerTcpTimings = Field(
        default_factory=BalancerTcpTimings,
        description="How fast the load balancer notices a machine that is gone.",
    )
    client: ClientTimings = Field(
        default_factory=ClientTimings,
        description="What `pgstead dsn` adds to connection strings.",
    )
    watchdog: WatchdogTimings = Field(
        default_factory=WatchdogTimings,
        description="When a machine whose Patroni hangs is reset.",
    )
    wal_sender_timeout: Duration = _timing("server.wal_sender_timeout")
    wal_receiver_timeout: Duration = _timing("server.wal_receiver_timeout")
    wal_retrieve_retry_interval: Duration = _timing("server.wal_retrieve_retry_interval")

    @model_validator(mode="before")
    @classmethod
    def _start_from_target(cls, data: Any) -> Any:
        return _with_target(data) if isinstance(data, dict) else data

    def settings(self, *, etcd_members: int = 3) -> plain.Settings:
        """The timings as `pgstead.timings` works on them, in seconds."""
        return plain.Settings(
            patroni=plain.Patroni(**reads("patroni", self)),
            server=plain.Server(**reads("server", self)),
            etcd=plain.Etcd(members=etcd_members, **reads("etcd", self)),
            balancer=plain.Balancer(**reads("balancer", self)),
            client=plain.Client(**reads("client", self)),
            agent=plain.Agent(stall=self.stall or stall_for(self.ttl)),
        )


def seconds_of(target: str | None) -> float | None:
    """The outage in seconds that a target allows; None for a set by name."""
    return None if target is None or target in TARGETS else seconds(target)


def _with_target(given: Mapping[str, Any]) -> dict[str, Any]:
    """The timings of the target, replaced by those that are given."""
    target = given.get("target")
    if not isinstance(target, str):
        return dict(given)
    if target in TARGETS:
        return merged(TARGETS[target], given)
    try:
        wanted = seconds(duration(target))
    except ValueError:
        return dict(given)  # its own field says what is wrong with it
    return merged(_calmest_within(wanted, given), given)


def _calmest_within(wanted: float, given: Mapping[str, Any]) -> dict[str, Any]:
    """Patroni's timings with the longest lease for the wanted outage, or the shortest one.

    If the lease itself is given, the timings that go with it: the cluster's rules report one that
    is too long.
    """
    if isinstance(lease := given.get("ttl"), int):
        return calmest(max(LEAST_TTL, lease))
    leases = range(LEAST_TTL, LONGEST_TTL + 1)
    try:
        fitting = bisect.bisect_right(leases, wanted, key=lambda ttl: _outage(ttl, given))
    except ValidationError:
        return {}  # what is wrong with the rest is told where it is read
    return calmest(leases[max(0, fitting - 1)])


def _outage(ttl: int, given: Mapping[str, Any]) -> float:
    from pgstead.timings.worst_case import outage_of_a_dead_leader  # noqa: PLC0415 - seldom

    tree = {**merged(calmest(ttl), given), "target": None}
    return outage_of_a_dead_leader(Timings.model_validate(tree).settings())
