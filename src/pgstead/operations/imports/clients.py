"""The source's clients, and whether each will be able to log in to the stack."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from pgstead.clients import scram
from pgstead.clients.postgres import AccessLine
from pgstead.clusters.imports import fence, roles
from pgstead.clusters.imports.rights import Comparison
from pgstead.clusters.imports.roles import Role, Roles
from pgstead.clusters.imports.sides import NAME, Database, ServerError, literal
from pgstead.clusters.postgres import hba
from pgstead.membership import LoadBalancer
from pgstead.operations.imports.ends import Ends
from pgstead.operations.imports.record import Moving
from pgstead.passwords import prepared

# The kind, address and TLS of a session are hidden from a login without the rights of its role.
# Then workers are known by their names. pg_cron's jobs log in like clients.
_CLIENTS = f"""
SELECT usename::text, host(client_addr),
  CASE WHEN backend_type IS NOT NULL THEN pid IN (SELECT pid FROM pg_stat_ssl WHERE ssl) END,
  count(*)
{fence.SESSIONS} AND usename IS NOT NULL
  AND coalesce(backend_type, 'client backend') = 'client backend'
  AND pid NOT IN (SELECT pid FROM pg_stat_subscription WHERE pid IS NOT NULL)
  AND application_name !~ '^({NAME}$|pg_cron$|pg_cron scheduler$|pg_partman dynamic background )'
GROUP BY 1, 2, 3 ORDER BY 1, 2, 3"""

_CONNECTIONS = """
SELECT current_setting('max_connections')::int
  - current_setting('superuser_reserved_connections')::int
  - coalesce(current_setting('reserved_connections', true), '0')::int"""

_BY_PASSWORD = ("scram-sha-256", "md5", "password")

_UP = "run `pgstead up`"


class Fault(NamedTuple):
    """`reason` follows the words "roles that"."""

    reason: str
    remedy: str


NO_PASSWORD = Fault("have no password here", roles.REMEDY)


@dataclass(frozen=True, slots=True)
class Client:
    """The `sessions` of a role from one address, which is None for a socket or if it is hidden.

    `tls` is None if the login may not see it.
    """

    role: str
    address: str | None
    tls: bool | None
    sessions: int


def connected(server: Database, database: str) -> list[Client]:
    """The clients of a database of the source, without pgstead and the server's own workers."""
    return [Client(*row) for row in server.rows(_CLIENTS.format(name=literal(database)))]


def _matches(role: Role, password: str) -> bool:
    if verifier := scram.parse(role.password or ""):
        return verifier.matches(password)
    digest = hashlib.md5((password + role.name).encode(), usedforsecurity=False)
    return role.password == f"md5{digest.hexdigest()}"


class Admission:
    """Judges logins by the roles `there`, in the source, and `here`.

    `trusted` are the roles whose password in the stack file could not be checked.
    """

    def __init__(
        self, ends: Ends, server: Database, target: roles.Target, there: Roles, here: Roles
    ) -> None:
        self.ends, self.server, self.target = ends, server, target
        self.there, self.here = there, here
        self.trusted: list[str] = []
        self._passwords: dict[str, Fault | None] = {}

    def faults(
        self,
        moving: Moving,
        rights: Comparison,
        clients: Sequence[Client],
        everywhere: Sequence[Client],
    ) -> Iterator[tuple[str, Fault]]:
        """What keeps the `clients` of one database out, by role; `everywhere` are those of all."""
        for client in clients:
            name, role = client.role, self.here[client.role]
            found = [*self._of_role(role, everywhere), *self._of_access(client, moving)]
            if not rights.may_connect(name):
                remedy = "GRANT CONNECT on the database to each, in the source"
                found.append(Fault("lack CONNECT here", remedy))
            if not role.superuser and 0 <= rights.connection_limit < _sessions(clients):
                remedy = "raise it in the source, with ALTER DATABASE"
                found.append(Fault("exceed the database's CONNECTION LIMIT here", remedy))
            if _sessions(everywhere) > self._connections and not self.target.access.pooled:
                reason = f"have {_sessions(everywhere)} sessions in all, and the stack takes"
                remedy = f"raise max_connections in the stack file's `parameters`, and {_UP}"
                found.append(Fault(f"{reason} {self._connections}", remedy))
            yield from ((name, fault) for fault in found)

    def _of_role(self, role: Role, everywhere: Sequence[Client]) -> Iterator[Fault]:
        if not role.login:
            yield Fault(
                "may not log in here",
                f"give each `login: true` and a `password` in the stack file's `roles`, and {_UP}",
            )
        if role.expired:
            yield Fault("have an expired password", "extend its VALID UNTIL in the source")
        sessions = _sessions([one for one in everywhere if one.role == role.name])
        if not role.superuser and 0 <= role.connection_limit < sessions:
            yield Fault(
                "have more sessions than their connection limit here",
                f"raise `connection_limit` in the stack file's `roles` and {_UP}, or raise it in"
                " the source",
            )

    @cached_property
    def _connections(self) -> int:
        return int(self.ends.here.value(_CONNECTIONS))

    # -- access rules

    @cached_property
    def _lines(self) -> list[AccessLine]:
        return _access_lines(self.ends.here)

    @cached_property
    def _balancer(self) -> LoadBalancer | None:
        """`pgstead dsn` leads through it."""
        parts = (machine.membership for machine in self.ends.session.machines)
        return next((one for one in parts if isinstance(one, LoadBalancer)), None)

    def _of_access(self, client: Client, moving: Moving) -> Iterator[Fault]:
        facts, address = self.ends.session.facts, client.address
        if address and ip_address(address).is_loopback and not facts.shares_kernel:
            address = None  # it runs beside the source, and will come from another address
        origin = f" from {address}" if address else ""
        if balancer := self._balancer:
            networks = [ip_network(one, strict=False) for one in balancer.allow_from]
            if address and networks and not any(ip_address(address) in one for one in networks):
                remedy = f"add that address to its `allow_from`, and {_UP}"
                yield Fault(f"the load balancer refuses{origin}", remedy)
            address, origin = facts.peer_address(balancer.address), ""
        groups = roles.groups_of(self.here, client.role)
        attempt = hba.Attempt(client.role, moving.target, address or "", groups)
        method = _method(self._lines, replace(attempt, tls=client.tls is not False))
        if method is None and client.tls is False and (method := _method(self._lines, attempt)):
            yield self._without_tls
        if method is None:
            remedy = f"admit them in the stack file's `access`, and {_UP}"
            yield Fault(f"the stack's access rules refuse{origin}", remedy)
        elif method in _BY_PASSWORD:
            yield from filter(None, [self.password(client.role, moving.source)])
        elif method != "trust":
            remedy = "see to it that their clients can, and add --force"
            yield Fault(f"log in here by {method}, which pgstead cannot check", remedy)

    def newly_admitted(self, moving: Moving) -> list[str]:
        """The logins that the source's pg_hba.conf keeps off the network, if that can be read."""
        if not self.server.is_superuser:
            return []
        theirs = _access_lines(self.server)

        def is_admitted(lines: Sequence[AccessLine], side: Roles, name: str, database: str) -> bool:
            attempt = hba.Attempt(name, database, "", roles.groups_of(side, name))
            return any(_method(lines, replace(attempt, tls=tls)) for tls in (True, False))

        return [
            name
            for name, role in self.there.items()
            if role.login and self.here[name].login and self.here[name].verifier
            if not self.target.is_own(name)
            if not is_admitted(theirs, self.there, name, moving.source)
            if is_admitted(self._lines, self.here, name, moving.target)
        ]

    @cached_property
    def _without_tls(self) -> Fault:
        remedy = "give their clients sslmode=require"
        if self.server.value("SHOW ssl") != "on":
            remedy = (
                "the source offers none, so make sure that their clients will use it (libpq and"
                " JDBC do unless they have sslmode=disable), and add --force"
            )
        return Fault("connect without TLS, which the stack requires", remedy)

    # -- passwords

    def password(self, name: str, database: str) -> Fault | None:
        """Why the password that the role's clients have may not work here."""
        if name not in self._passwords:
            self._passwords[name] = self._compare(self.there[name], self.here[name], database)
        return self._passwords[name]

    def _compare(self, theirs: Role, ours: Role, database: str) -> Fault | None:
        name, connection = theirs.name, self.server.connection
        declared = self.target.declared(name)
        used = name == connection.info.user and connection.pgconn.used_password
        known = connection.info.password if used else None
        remedy = f"write their clients' `password` into the stack file's `roles`, and {_UP}"
        if self.target.is_own(name):
            remedy = (
                "the stack has a role of that name for itself. Give the clients another role, or"
                f" write their password into the stack file's `passwords` and {_UP}"
            )
        if declared is None or not declared.login:
            if not ours.verifier:
                return NO_PASSWORD
            is_same = ours.password == theirs.password or (known and _matches(ours, known))
            return None if is_same else Fault("may have another password here", remedy)
        word = declared.password
        if theirs.password not in (None, roles.HIDDEN):
            is_right = _matches(theirs, word)
        elif known:
            is_right = prepared(known) == prepared(word)
        elif self.ends.session.materials.is_generated(word):
            return Fault("have a password here that pgstead has generated", remedy)
        else:
            is_right = self._is_accepted(theirs, word, database)
        if not is_right:
            return Fault("have another password here", remedy)
        if not _matches(ours, word):
            return Fault("do not have the stack file's password yet", _UP)
        return None

    def _is_accepted(self, role: Role, password: str, database: str) -> bool:
        """Log in to the source once. Only its refusal of the password speaks against that."""
        if role.password == roles.HIDDEN and not role.is_locked:
            try:
                with self.ends.source.database(database, user=role.name, password=password) as own:
                    if own.connection.pgconn.used_password:
                        return True
            except ServerError as error:
                if "password authentication failed" in error.message:
                    return False
        self.trusted.append(role.name)
        return True


def _access_lines(server: Database) -> list[AccessLine]:
    with server.errors():
        return roles.client(server).access_lines()


def _method(lines: Sequence[AccessLine], attempt: hba.Attempt) -> str | None:
    """How it logs in; None if it is refused. A line that only may hold counts if it admits."""
    if attempt.address:
        decisive, unsure = hba.decisive(lines, attempt), hba.by_host_name(lines, attempt)
    else:
        unsure = hba.from_anywhere(lines, attempt)
        decisive = next((one for one in unsure if one.address == "all"), None)
    earlier = (one for one in unsure if decisive is None or one.number < decisive.number)
    methods = (one.method for one in (*filter(None, [decisive]), *earlier))
    return next((one for one in methods if one != "reject"), None)


def _sessions(clients: Sequence[Client]) -> int:
    return sum(one.sessions for one in clients)
