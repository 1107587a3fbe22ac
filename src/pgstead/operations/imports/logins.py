"""The source's roles in the stack: copy them, and know that their logins will work here."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.common.units import some
from pgstead.clusters.imports import fence, roles
from pgstead.clusters.imports.sides import Database, ServerError
from pgstead.errors import Refused
from pgstead.operations.imports.ends import Ends
from pgstead.operations.imports.record import Moving, Record


@dataclass(frozen=True, slots=True)
class Findings:
    """The `roles` that an import would create, what is in its way, and what else to know."""

    roles: list[str]
    problems: list[str]
    notes: list[str]


def new_roles(ends: Ends, server: Database) -> list[roles.Role]:
    """The source's roles that the target lacks."""
    there = set(ends.here.column("SELECT rolname FROM pg_roles"))
    return [one for one in roles.roles(server) if one.name not in there]


def check(ends: Ends, server: Database, databases: Sequence[Moving]) -> Findings:
    """What would become of the roles. Changes nothing."""
    del databases
    new = new_roles(ends, server)
    coming = {one.name for one in new if one.verifier}
    lacking = [one for one in roles.shut_out(server, ends.here) if one not in coming]
    logins = (one.name for one in roles.roles(server) if one.login)
    kept = [one for one in logins if one not in coming and one not in lacking]
    findings = {
        "these roles get no password, since theirs is md5 or cannot be read; before the cut-over,"
        f" {roles.REMEDY}": lacking,
        "these roles lose SUPERUSER and REPLICATION, unless the stack file gives that": [
            one.name for one in new if one.mighty
        ],
        "these roles exist in the target, and keep the passwords that they have there": kept,
    }
    notes = [f"{words}: {some(names)}" for words, names in findings.items() if names]
    return Findings([one.name for one in new], [], notes)


def copy_roles(ends: Ends, server: Database, record: Record) -> list[str]:
    """Make the target's roles like the source's; returns the settings that the target refuses."""
    record.roles += [one.name for one in new_roles(ends, server) if one.name not in record.roles]
    record.write(ends.session)
    given = ends.servers.access.roles
    made = [one for one in record.roles if all(one != each.name for each in given)]
    listed = [one.name for one in given[1:] if not (one.managed_by_patroni or one.replication)]
    refused = roles.copy_roles(server, ends.here, made=made, listed=listed)
    record.shut_out = roles.shut_out(server, ends.here)
    record.write(ends.session)
    return refused


def must_admit(ends: Ends, server: Database, record: Record, *, force: bool) -> list[str]:
    """Raise `Refused` if the cut-over would shut out a client; returns notes."""
    del ends
    lacking = record.shut_out
    for one in () if force else record.databases:
        if used := [role for role in fence.clients(server, one.source) if role in lacking]:
            raise Refused(
                f"{one.source} is used by roles that have no password here: {some(used)}",
                hint=f"the source serves as before; {roles.REMEDY}. Or end their sessions",
            )
    return [f"these roles cannot log in here: {some(lacking)}; {roles.REMEDY}"] if lacking else []


def undo_roles(ends: Ends, record: Record) -> list[str]:
    """Undo `copy_roles`, once the copies are dropped; returns notes."""
    listed = {one.name for one in ends.servers.access.roles}
    for name in (one for one in record.roles if one not in listed):
        with suppress(ServerError):  # it has got something of its own meanwhile
            ends.here.rows(f"DROP ROLE IF EXISTS {quote_ident(name)}")
    return []
