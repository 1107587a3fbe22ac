"""The table of PostgreSQL's parameters: what each takes, and which of them a stack file may set.

Everything that asks whether a parameter is fixed, or needs a restart, asks here.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from importlib import resources
from types import MappingProxyType
from typing import Literal, cast

from pgstead.spec.parameters.values import Kind

__all__ = [
    "PATRONIS_LEAST",
    "RESTART_PARAMETERS",
    "VERSIONS",
    "Fixed",
    "Parameter",
    "every_parameter",
    "fixed",
    "kinds_of",
    "may_need_restart",
    "parameters",
    "refusal",
]

VERSIONS = range(13, 19)
"""The major versions that the table knows."""


@dataclass(frozen=True, slots=True)
class Fixed:
    """A parameter that `cluster.postgres.parameters` does not take, and why.

    `by` is who sets it. Modules refuse what belongs to a `server`, and `patroni-server` also what
    Patroni sets. The rest is `chosen` for a cluster: its modules get these from pgstead, and who
    writes modules may choose otherwise.
    """

    by: Literal["server", "patroni", "chosen"]
    why: str

    @property
    def owner(self) -> str:
        """Who sets it, in words."""
        return "Patroni" if self.by == "patroni" else "pgstead"


_PLACE = Fixed("server", "where a server listens and keeps its files depends on the platform")
_TLS = Fixed("server", "the stack's certificate authority signs the servers' certificates")
_ENCRYPTION = Fixed("chosen", "connections are encrypted with the servers' own certificates")
_REPLAY = Fixed("patroni", "it controls what a standby replays")
_LOGS = Fixed("chosen", "servers log to standard error; see `pgstead logs`")


def _timing(key: str) -> Fixed:
    return Fixed("chosen", f"use cluster.timings.{key}")


FIXED: Mapping[str, Fixed] = MappingProxyType(
    {
        "config_file": _PLACE,
        "data_directory": _PLACE,
        "external_pid_file": _PLACE,
        "hba_file": Fixed("server", "use cluster.postgres.pg_hba"),
        "ident_file": _PLACE,
        "listen_addresses": _PLACE,
        "port": Fixed("server", "servers listen on 5432, plus platform.port_offset"),
        "unix_socket_directories": _PLACE,
        "ssl": _TLS,
        "ssl_ca_file": _TLS,
        "ssl_cert_file": _TLS,
        "ssl_key_file": _TLS,
        "ssl_*": _ENCRYPTION,
        "password_encryption": Fixed("server", "logins need scram-sha-256"),
        "archive_cleanup_command": _REPLAY,
        "cluster_name": Fixed("patroni", "it is the member's name"),
        "hot_standby": Fixed("patroni", "standbys always answer reads"),
        "primary_conninfo": Fixed("patroni", "a standby follows the leader"),
        "primary_slot_name": Fixed("patroni", "each member has a slot of its own"),
        "promote_trigger_file": Fixed("patroni", "use `pgstead switchover`"),
        "recovery_end_command": _REPLAY,
        "recovery_min_apply_delay": _REPLAY,
        "recovery_target": _REPLAY,
        "recovery_target_action": _REPLAY,
        "recovery_target_inclusive": _REPLAY,
        "recovery_target_lsn": _REPLAY,
        "recovery_target_name": _REPLAY,
        "recovery_target_time": _REPLAY,
        "recovery_target_timeline": _REPLAY,
        "recovery_target_xid": _REPLAY,
        "recovery_*": Fixed("chosen", "how a server recovers is the same on every member"),
        "restore_command": _REPLAY,
        "synchronous_standby_names": Fixed("patroni", "use cluster.postgres.synchronous"),
        "wal_log_hints": Fixed("patroni", "pg_rewind needs it"),
        "log_destination": _LOGS,
        "log_directory": _LOGS,
        "log_filename": _LOGS,
        "logging_collector": _LOGS,
        "tcp_keepalives_count": _timing("tcp.keepalives_count"),
        "tcp_keepalives_idle": _timing("tcp.keepalives_idle"),
        "tcp_keepalives_interval": _timing("tcp.keepalives_interval"),
        "tcp_user_timeout": _timing("tcp.user_timeout"),
        "wal_receiver_timeout": _timing("wal_receiver_timeout"),
        "wal_retrieve_retry_interval": _timing("wal_retrieve_retry_interval"),
        "wal_sender_timeout": _timing("wal_sender_timeout"),
    }
)
"""By name in lower case; `ssl_*` is every other one that begins so. What Patroni sets, it ignores
or overrides where others say something else (its "Dynamic Configuration Settings")."""


FREE = (
    "ssl_ciphers",
    "ssl_ecdh_curve",
    "ssl_groups",
    "ssl_max_protocol_version",
    "ssl_min_protocol_version",
    "ssl_prefer_server_ciphers",
    "ssl_tls13_ciphers",
)
"""Those of the groups above that a cluster does take: how connections are encrypted."""


def fixed(name: str) -> Fixed | None:
    """Why a cluster does not take that parameter; None if it does."""
    lower = name.lower()
    if lower in FREE:
        return None
    return FIXED.get(lower) or FIXED.get(f"{lower.partition('_')[0]}_*")


def refusal(name: str, value: object, *, patroni: bool) -> str | None:
    """Why a module does not take that parameter; None if it does. `patroni` runs the server or not.

    `password_encryption` may be written out, as long as it says what holds anyway.
    """
    name = name.lower()
    found = FIXED.get(name)
    if (name, str(value).lower()) == ("password_encryption", "scram-sha-256"):
        return None
    if found is None or found.by == "chosen" or (found.by == "patroni" and not patroni):
        return None
    return f"{name} is set by {found.owner}: leave it out"


PATRONIS_LEAST: Mapping[str, int] = MappingProxyType(
    {
        "maintenance_work_mem": 1024,
        "max_connections": 25,
        "max_locks_per_transaction": 32,
        "max_replication_slots": 4,
        "max_wal_senders": 3,
        "max_worker_processes": 2,
    }
)
"""Below these, in the parameter's own unit, Patroni silently takes another value instead (its
`CMDLINE_OPTIONS` and `available_parameters/0_postgres.yml`)."""


@dataclass(frozen=True, slots=True)
class Parameter:
    """A parameter as `pg_settings` shows it, from major version `since` to `until`.

    `words` are an enumeration's values; `context` is `postmaster` for what needs a restart, and
    `internal` for what nobody can set.
    """

    name: str
    since: int
    until: int
    kind: Kind
    unit: str | None
    least: float
    most: float
    words: tuple[str, ...]
    context: str


@cache
def every_parameter() -> tuple[Parameter, ...]:
    """All of them; one that changed between versions is there more than once.

    `known.tsv` is what the servers themselves say, written by `scripts/parameters.py`.
    """
    text = resources.files(__package__).joinpath("known.tsv").read_text(encoding="utf-8")
    return tuple(_parameter(line) for line in text.splitlines() if not line.startswith("#"))


@cache
def parameters(major: int) -> Mapping[str, Parameter]:
    """Those of a major version, by their names in lower case.

    A version that the table does not know yet is treated as the newest one that it knows.
    """
    version = min(max(major, VERSIONS[0]), VERSIONS[-1])
    return MappingProxyType(
        {one.name.lower(): one for one in every_parameter() if one.since <= version <= one.until}
    )


def kinds_of(name: str) -> set[Kind]:
    """The types that a parameter has in the known versions; none for an extension's."""
    return {one.kind for one in every_parameter() if one.name.lower() == name.lower()}


def _parameter(line: str) -> Parameter:
    name, since, until, kind, unit, least, most, words, context = line.split("\t")
    return Parameter(
        name,
        int(since),
        int(until),
        cast("Kind", kind),
        unit or None,
        float(least or 0),
        float(most or 0),
        tuple(words.split(",")) if kind == "enum" else (),
        context,
    )


RESTART_PARAMETERS = frozenset(
    one.name.lower() for one in every_parameter() if one.context == "postmaster"
) - {"restore_command"}
"""Those that need a restart in any of the versions; `restore_command` needs one in 13 alone."""


def may_need_restart(name: str) -> bool:
    """Whether a change of the parameter may need a restart.

    Parameters of extensions, `extension.name`, may be of either kind.
    """
    return name.lower() in RESTART_PARAMETERS or "." in name
