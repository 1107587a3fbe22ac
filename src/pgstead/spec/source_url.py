"""The URL of a PostgreSQL that a cluster follows. No error quotes it: it holds a password."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

__all__ = ["SourceUrl", "parse_url"]

_EXAMPLE = "postgresql://postgres:PASSWORD@db1:5432,db2:5432/postgres"
_TAKEN = {"host", "port", "user", "password", "dbname", "sslmode"}
_IGNORED = {"target_session_attrs", "connect_timeout", "application_name"}
_VERIFIED, _UNVERIFIED = ("verify-full", "verify-ca"), ("require", "prefer")


@dataclass(frozen=True, slots=True)
class SourceUrl:
    """A superuser's login. `ca` is the authority of the servers' certificates, in PEM, or empty."""

    hosts: tuple[str, ...]
    port: int
    user: str
    password: str = field(repr=False)
    database: str
    sslmode: str
    ca: str = field(default="", repr=False)

    def __str__(self) -> str:
        return f"{','.join(self.hosts)} (port {self.port})"


def parse_url(url: str, ca: str | None = None) -> SourceUrl:
    """Raises `ValueError`."""
    import psycopg.conninfo  # noqa: PLC0415 - heavy

    try:
        parts = {key: str(one) for key, one in psycopg.conninfo.conninfo_to_dict(url).items()}
    except (psycopg.Error, UnicodeError):
        raise ValueError(f"expected a URL like {_EXAMPLE}") from None
    if "sslrootcert" in parts:
        raise ValueError('take sslrootcert out of the URL, and add ca: "${file:PATH}" to `follow`')
    if others := sorted(parts.keys() - _TAKEN - _IGNORED):
        raise ValueError(f"take {', '.join(others)} out of the URL: the members cannot use that")
    hosts = tuple(dict.fromkeys(parts.get("host", "").split(",")))
    ports = {one or "5432" for one in parts.get("port", "").split(",")}
    is_whole = all(re.fullmatch(r"[\w.:-]+", one) for one in hosts) and parts.get("user")
    has_ports = all(one.isdecimal() and 0 < int(one) < 2**16 for one in ports)
    # With a bare @ in the password, libpq takes the rest of it for the host, which errors show.
    if not (is_whole and has_ports) or (url.startswith("postgres") and url.count("@") > 1):
        raise ValueError(
            f"expected a user and hosts, as in {_EXAMPLE}; in a password, write @ as %40, / as %2F"
        )
    if len(ports) > 1:
        raise ValueError("all hosts of the URL need the same port: Patroni takes only one")
    modes = _VERIFIED if ca else _UNVERIFIED
    mode = parts.get("sslmode", modes[0])
    if mode not in modes:
        raise ValueError(
            f"{'with' if ca else 'without'} `ca`, the URL's sslmode must be {' or '.join(modes)}"
        )
    login = parts["user"], parts.get("password", ""), parts.get("dbname", "postgres")
    return SourceUrl(hosts, int(ports.pop()), *login, mode, ca or "")
