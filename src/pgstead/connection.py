"""How to connect to a PostgreSQL: a libpq URI, and the files it points to."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import Path
from urllib.parse import quote, urlencode


def bracketed(host: str) -> str:
    """A host as it stands before a port: an IPv6 address in brackets (RFC 3986, 3.2.2)."""
    return f"[{host}]" if ":" in host else host


def host_port(host: str, port: int | None) -> str:
    """`10.0.0.11:5432`, `db1.example.org:5432` or `[2001:db8::11]:5432`."""
    return f"{bracketed(host)}:{port}"


def split_host_port(text: str) -> tuple[str, int]:
    """The reverse of `host_port`."""
    host, _, port = text.rpartition(":")
    return host.strip("[]"), int(port)


def as_network(address: str) -> str:
    """The network that has only this address; a network stays as it is."""
    return address if "/" in address else f"{address}/{128 if ':' in address else 32}"


class Target(StrEnum):
    """Which endpoint of a cluster."""

    PRIMARY = "primary"
    REPLICA = "replica"
    POOLED = "pooled"
    REPORTS = "reports"
    """The standbys that never lead."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """Hosts with their ports, and what libpq should look for among several of them.

    `options` are further parameters of libpq with their values. It is `pooled` if it leads to
    connection poolers.
    """

    hosts: Sequence[tuple[str, int]]
    session: str | None = None
    options: tuple[tuple[str, str], ...] = ()
    pooled: bool = False


@dataclass(frozen=True, slots=True)
class Connection:
    """Everything that a client needs. `ca` and `passfile` are files of the user's own."""

    endpoint: Endpoint
    role: str
    database: str
    ca: Path
    passfile: Path
    password: str = field(repr=False)

    def uri(self, *, with_password: bool = False) -> str:
        """A libpq URI (PostgreSQL manual, 34.1.1.2), without a password unless asked for."""
        hosts = ",".join(host_port(*one) for one in self.endpoint.hosts)
        # By `quote`: libpq knows percent signs only, and takes a form's `+` as it is.
        query = urlencode(self.parameters(with_password=with_password), safe="/", quote_via=quote)
        user, database = self.user(with_password=with_password), quote(self.database, safe="")
        return f"postgresql://{user}@{hosts}/{database}?{query}"

    def user(self, *, with_password: bool) -> str:
        """The part of a URI before its `@`."""
        secret = f":{quote(self.password, safe='')}" if with_password else ""
        return f"{quote(self.role, safe='')}{secret}"

    def parameters(self, *, with_password: bool) -> dict[str, str]:
        """The parameters of libpq that a URI has after its `?`."""
        found = {"sslmode": "verify-full", "sslrootcert": str(self.ca)}
        if not with_password:
            found["passfile"] = str(self.passfile)
        if self.endpoint.session:
            found["target_session_attrs"] = self.endpoint.session
        return found | dict(self.endpoint.options)

    def each_host(self) -> tuple[str, ...]:
        """A URI for each host, for clients with timeouts of their own: they try one at a time."""
        ends = (replace(self.endpoint, hosts=[host]) for host in self.endpoint.hosts)
        return tuple(replace(self, endpoint=one).uri() for one in ends)

    def passfile_lines(self) -> str:
        """The lines of the password file (PostgreSQL manual, 34.16)."""
        return "".join(
            passfile_line(self.role, self.password, f"{_escaped(host)}:{port}")
            for host, port in self.endpoint.hosts
        )


def passfile_line(role: str, password: str, place: str = "*:*") -> str:
    """A line of the password file, by default for any host and port."""
    return f"{place}:*:{_escaped(role)}:{_escaped(password)}\n"


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace(":", "\\:")
