"""Check whether PostgreSQL accepts a login, and by which rule of pg_hba.conf."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from pathlib import Path

from pgstead import deadline
from pgstead.clients.postgres import PostgresClient
from pgstead.clusters.postgres import hba
from pgstead.clusters.postgres.provider import Target, connected, find_primary, targets
from pgstead.connection import Connection
from pgstead.errors import ClientError, NotReady, SpecError
from pgstead.operations.session import Session, open_session

ANSWER_SECONDS = 5.0
"""For a member to show its rules. One that is down must not keep a string from being printed."""


@dataclass(frozen=True, slots=True)
class Decision:
    """What a server says to a login: `rule` is the line of its pg_hba.conf that decides.

    The `unchecked` lines come before it and name hosts, which only the server can look up.
    """

    machine: str
    role: str
    database: str
    address: str
    allowed: bool
    method: str | None
    line: int | None
    rule: str
    unchecked: tuple[int, ...] = ()

    def __str__(self) -> str:
        what = f"role {self.role} from {self.address} to database {self.database}"
        numbers = " or ".join(map(str, self.unchecked))
        unless = f" (unless it is a host of line {numbers})" if numbers else ""
        if self.line is None:
            return f"{self.machine} refuses {what}: no rule holds for it{unless}"
        verb = "lets" if self.allowed else "refuses"
        how = f" in, by {self.method}" if self.allowed else ""
        return f"{self.machine} {verb} {what}{how}: line {self.line}, {self.rule}{unless}"


def decide(file: Path, role: str, address: str, database: str | None) -> Decision:
    """Which rule decides about a direct connection to the primary."""
    with open_session(file) as session:
        session.must_exist()
        previous = session.materials.server_passwords
        found = list(targets(session.groups).values())
        if len(found) != 1:
            raise SpecError("this works only for a stack with one PostgreSQL")
        (target,) = found
        primary = find_primary(target)
        if primary is None:
            raise NotReady(f"{target.address} has no primary that answers")
        wanted = database or target.access.database_of(role) or role
        with connected(target, primary, previous) as server:
            return _decision(server, primary, role, wanted, address)


def _decision(
    server: PostgresClient, machine: str, role: str, database: str, address: str
) -> Decision:
    attempt, lines = (
        hba.Attempt(role, database, address, server.groups(role)),
        server.access_lines(),
    )
    line = hba.decisive(lines, attempt)
    unsure = (one.number for one in hba.by_host_name(lines, attempt))
    return Decision(
        machine,
        role,
        database,
        address,
        line is not None and line.method != "reject",
        line.method if line else None,
        line.number if line else None,
        str(line) if line else "",
        tuple(number for number in unsure if line is None or number < line.number),
    )


def refusals(session: Session, connection: Connection, client: str | None) -> tuple[str, ...]:
    """Warnings about the connection's servers: those that refuse it, and those that do not answer.

    `client` is the application's address; by default this computer's, as each server sees it.
    """
    previous = session.materials.server_passwords
    hosts = {host for host, _ in connection.endpoint.hosts}

    def ask(target: Target, machine: str) -> Decision | str:
        try:
            with connected(target, machine, previous) as server:
                address = client or server.rows(_OWN_ADDRESS)[0][0]
                return _decision(server, machine, connection.role, connection.database, address)
        except ClientError as error:
            return error.message

    asked = {
        machine: partial(ask, target, machine)
        for target in targets(session.live_groups).values()
        for machine, (address, _, _) in target.servers.items()
        if (session.facts.dns_name(address) or address) in hosts
    }
    said = deadline.answers(asked, "it does not answer", ANSWER_SECONDS)
    found = [f"{name} was not checked: {one}" for name, one in said.items() if isinstance(one, str)]
    refusing = [one for one in said.values() if isinstance(one, Decision) and not one.allowed]
    if refusing:
        others = ", ".join(one.machine for one in refusing[1:])
        found.append(
            f"{refusing[0]}.{f' It is also refused by {others}.' if others else ''} Admit that"
            " address in `allowed_networks`, or in `access` or `pg_hba` if the stack file has"
            " them, and run `pgstead up`."
        )
    return tuple(found)


_OWN_ADDRESS = "select pg_catalog.host(pg_catalog.inet_client_addr())"
