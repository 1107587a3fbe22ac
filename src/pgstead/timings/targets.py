"""Sets of timings by name, and the most patient set for an outage in seconds.

A set has only what differs from the defaults, as a stack file would write it. The defaults are the
fastest safe timings, so that `fast` changes nothing.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

_SERVERS_OWN = {
    "keepalives_idle": 7200,
    "keepalives_interval": 75,
    "keepalives_count": 9,
    "user_timeout": 0,
}
"""The kernel's own keepalives (its ip-sysctl documentation)."""

_PATRONI: Mapping[str, Any] = {
    "ttl": 30,
    "loop_wait": 10,
    "retry_timeout": 10,
    "primary_start_timeout": 300,
    "failsafe_mode": False,
    "etcd": {"heartbeat_interval": 100, "election_timeout": 1000},
    "checks": {
        "inter": "3s",
        "fastinter": "3s",
        "downinter": "3s",
        "fall": 3,
        "rise": 2,
        "timeout": "5s",
    },
    "connect": "4s",
    "idle": "30m",
    "tcp": _SERVERS_OWN,
    "wal_sender_timeout": "60s",
    "wal_receiver_timeout": "60s",
    "wal_retrieve_retry_interval": "5s",
}
"""The defaults of Patroni, etcd and PostgreSQL, and the HAProxy configuration that Patroni ships
(extras/confd/templates/haproxy.tmpl)."""

_SEEDS: Mapping[str, Any] = {
    "ttl": 60,
    "loop_wait": 5,
    "retry_timeout": 10,
    "primary_start_timeout": 300,
    "primary_stop_timeout": 300,
    "failsafe_mode": False,
    "etcd": {"heartbeat_interval": 100, "election_timeout": 1000},
    "checks": {
        "inter": "1s",
        "fastinter": "1s",
        "downinter": "1s",
        "fall": 1,
        "rise": 1,
        "timeout": "15s",
        "shutdown_sessions_on_marked_down": False,
    },
    "connect": "15s",
    "tcp": _SERVERS_OWN,
    "wal_sender_timeout": "60s",
    "wal_receiver_timeout": "60s",
    "wal_retrieve_retry_interval": "5s",
}
"""The example of the Terraform modules, without its idle timeout of 60 s, which breaks connection
pools."""

_SLOW: Mapping[str, Any] = {
    "stall": 10,
    "ttl": 60,
    "loop_wait": 5,
    "retry_timeout": 10,
    "primary_start_timeout": 60,
    "etcd": {"heartbeat_interval": 500, "election_timeout": 5000},
    "checks": {"inter": "3s", "fastinter": "1s", "downinter": "1s", "timeout": "10s"},
    "connect": "10s",
    "wal_sender_timeout": "30s",
    "wal_receiver_timeout": "30s",
}
"""For machines that stall for seconds: emulated, overcommitted, on slow shared disks."""

TARGETS: Mapping[str, Mapping[str, Any]] = MappingProxyType(
    {"fast": {}, "patroni": _PATRONI, "seeds": _SEEDS, "slow": _SLOW}
)

LEAST_TTL = 20
LONGEST_TTL = 300
_LOOP_WAITS = 10


def calmest(ttl: int) -> dict[str, Any]:
    """Patroni's timings for a lease of that many seconds: the longer, the fewer false failovers.

    `loop_wait` is a tenth of the lease, and `retry_timeout` as long as ttl >= loop_wait + 2 x
    retry_timeout allows, up to Patroni's default of 10 s.
    """
    loop_wait = max(1, min(ttl // _LOOP_WAITS - 1, _LOOP_WAITS))
    retry = min(10, (ttl - loop_wait) // 2 - (ttl == LEAST_TTL))
    return {"ttl": ttl, "loop_wait": loop_wait, "retry_timeout": retry}


def stall_for(ttl: float) -> int:
    """The agents' default limit: who chose a longer lease expects longer stalls.

    It is 1 s for the shortest lease, 10 s for that of `slow`, and a minute at most.
    """
    return max(1, min(60, 1 + int(ttl - LEAST_TTL) * 9 // 40))


def merged(base: Mapping[str, Any], over: Mapping[str, Any]) -> dict[str, Any]:
    """`base`, with what `over` says instead, section by section."""
    found = {key: dict(one) if isinstance(one, Mapping) else one for key, one in base.items()}
    for key, value in over.items():
        below = found.get(key)
        if isinstance(below, dict) and (value is None or isinstance(value, Mapping)):
            found[key] = merged(below, value or {})
        else:
            found[key] = value
    return found
