"""The timings among PostgreSQL's parameters."""

from __future__ import annotations

import re
from collections.abc import Mapping

from pgstead.modules.patroni_server.variables import Postgres
from pgstead.timings.settings import Server

_TIME = re.compile(r"\s*(\d+(?:\.\d+)?)\s*(us|ms|s|min|h|d)?\s*")
_SECONDS = {"us": 1e-6, "ms": 1e-3, "s": 1.0, "min": 60.0, "h": 3600.0, "d": 86400.0}

_DEFAULTS: Mapping[str, float] = {
    "tcp_keepalives_idle": 7200,
    "tcp_keepalives_interval": 75,
    "tcp_keepalives_count": 9,
    "tcp_user_timeout": 0,
    "wal_sender_timeout": 60,
    "wal_receiver_timeout": 60,
    "wal_retrieve_retry_interval": 5,
}
"""PostgreSQL's defaults, in seconds (its manual, 20.3.2 and 20.6); keepalives are the kernel's."""

_UNITS = {"tcp_keepalives_idle": "s", "tcp_keepalives_interval": "s"}
"""Units of numbers that are written without one, if it is not milliseconds."""


def server_timings(postgres: Postgres) -> Server:
    """Those that are given, and PostgreSQL's defaults for the others."""
    given = postgres.given_parameters
    found = {name: _parameter(name, given.get(name)) for name in _DEFAULTS}
    return Server(
        keepalives_idle=found["tcp_keepalives_idle"],
        keepalives_interval=found["tcp_keepalives_interval"],
        keepalives_count=int(found["tcp_keepalives_count"]),
        tcp_user_timeout=found["tcp_user_timeout"],
        wal_sender_timeout=found["wal_sender_timeout"],
        wal_receiver_timeout=found["wal_receiver_timeout"],
        wal_retrieve_retry_interval=found["wal_retrieve_retry_interval"],
    )


def _parameter(name: str, value: object) -> float:
    """A parameter in seconds; a value that PostgreSQL would refuse counts as not given.

    For a keepalive, 0 means the kernel's own value, which is the default.
    """
    text = _TIME.fullmatch(str(value)) if value is not None else None
    if text is None:
        return _DEFAULTS[name]
    number = float(text[1])
    if name == "tcp_keepalives_count":
        return number or _DEFAULTS[name]
    seconds = number * _SECONDS[text[2] or _UNITS.get(name, "ms")]
    return seconds or (_DEFAULTS[name] if name in _UNITS else 0.0)
