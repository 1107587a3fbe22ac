"""The URL of a PostgreSQL to follow or to import. No error quotes it: it holds a password."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from pgstead.agent.common import urls

__all__ = ["SourceUrl", "libpq_parameters", "parse_url"]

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


def libpq_parameters(text: str) -> dict[str, str]:
    """The parameters in a URL or a connection string. Raises `ValueError`.

    libpq ends a login at its first `@` or `/`. It would take the rest of the password for the host
    or the port, which its errors show.
    """
    import psycopg.conninfo  # noqa: PLC0415 - heavy

    if text.startswith("postgres") and {"@", "/"} & set(urls.parse_url(text).login):
        raise ValueError(f"has a bare @ or / before its host; {urls.ESCAPES}")
    try:
        return {key: str(value) for key, value in psycopg.conninfo.conninfo_to_dict(text).items()}
    except (psycopg.Error, UnicodeError):  # libpq's words would quote the password
        raise ValueError(f"expected a URL like {_EXAMPLE}") from None


def parse_url(url: str, ca: str | None = None) -> SourceUrl:
    """Raises `ValueError`."""
    parts = libpq_parameters(url)
    if "sslrootcert" in parts:
        raise ValueError('take sslrootcert out of the URL, and add ca: "${file:PATH}" to `follow`')
    if others := sorted(parts.keys() - _TAKEN - _IGNORED):
        raise ValueError(f"take {', '.join(others)} out of the URL: the members cannot use that")
    hosts = tuple(dict.fromkeys(parts.get("host", "").split(",")))
    ports = {one or "5432" for one in parts.get("port", "").split(",")}
    is_whole = all(re.fullmatch(r"[\w.:-]+", one) for one in hosts) and parts.get("user")
    has_ports = all(one.isdecimal() and 0 < int(one) < 2**16 for one in ports)
    if not (is_whole and has_ports):
        raise ValueError(f"expected a user and hosts, as in {_EXAMPLE}")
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
