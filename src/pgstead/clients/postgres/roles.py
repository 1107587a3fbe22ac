"""PostgreSQL's roles: their attributes, passwords, memberships and privileges."""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, LiteralString, NamedTuple

from pgstead.agent.common.sql import quote_ident, quote_literal
from pgstead.agent.postgres.log_settings import SILENCE_TRANSACTION
from pgstead.clients import scram
from pgstead.clients.postgres.statements import AlreadyExists, Statements
from pgstead.errors import ClientError
from pgstead.membership import GRANT_GROUPS

FIRST_WITH_GRANTORS = 160000
"""Since then, a membership exists once for each role that has granted it."""

_INHERITED_OTHERWISE: Final = """
from pg_catalog.pg_auth_members as m
where member = pg_authid.oid and (to_jsonb(m) ->> 'inherit_option')::bool <> rolinherit
  and not to_jsonb(m) @> '{"inherit_option": false, "set_option": false}'"""
"""A role's memberships that contradict its attribute INHERIT. One that only lets it manage the
group, as CREATEROLE gives to a role's creator, is not meant to confer the group's rights."""


@dataclass(frozen=True, slots=True)
class RoleSeen:
    """A role as the server knows it; `verifier` None means that it has no SCRAM password.

    `bounds` says in words until when it may log in, and how often at once; empty for any.
    `connection_limit` is that number, or -1, and `member_of` are the roles whose rights it has,
    without those of `grants`.
    `expired` is when its password expired, if it has. `has_database` is whether it has the right to
    connect to any database, `has_postgres` to the one of that name.
    Since PostgreSQL 16, each membership says whether it is inherited, and `inherit` is only the
    default for new ones. It `inherits_otherwise` from the groups for which the two differ.
    """

    name: str
    login: bool
    superuser: bool
    replication: bool
    verifier: scram.Verifier | None = field(default=None, repr=False)
    bounds: str = ""
    connection_limit: int = -1
    member_of: tuple[str, ...] = ()
    createdb: bool = False
    expired: str = ""
    md5: bool = False
    has_database: bool = True
    has_postgres: bool = True
    inherit: bool = True
    bypassrls: bool = False
    inherits_otherwise: Sequence[str] = ()


class _Membership(NamedTuple):
    """The grantors of a membership, and the options of GRANT that their grants add up to."""

    grantors: list[str]
    options: str


class RoleStatements(Statements):
    """The part of `PostgresClient` that reads and changes roles."""

    def roles(self) -> dict[str, RoleSeen]:
        """All roles but PostgreSQL's own; a superuser sees the passwords' verifiers."""
        rows = self.rows(
            "select rolname, rolcanlogin, rolsuper, rolreplication, rolpassword,"  # noqa: S608
            " pg_catalog.concat_ws(', ',"
            " 'until ' || nullif(rolvaliduntil, 'infinity')::pg_catalog.text,"
            " 'at most ' || nullif(rolconnlimit, -1) || ' at once'), rolconnlimit,"
            " array(select pg_catalog.pg_get_userbyid(roleid)::pg_catalog.text"
            " from pg_catalog.pg_auth_members where member = pg_authid.oid"
            " and not starts_with(pg_get_userbyid(roleid), %s) order by 1),"
            " rolcreatedb, case when rolvaliduntil < now() then rolvaliduntil::text else '' end,"
            " coalesce(starts_with(rolpassword, 'md5'), false),"
            " exists (select from pg_database as one where not datistemplate"
            " and has_database_privilege(pg_authid.oid, one.oid, 'connect')),"
            " exists (select from pg_database as one where datname = 'postgres'"
            " and has_database_privilege(pg_authid.oid, one.oid, 'connect')),"
            " rolinherit, rolbypassrls, array(select distinct pg_get_userbyid(roleid)::text"
            f"{_INHERITED_OTHERWISE} order by 1)"
            " from pg_catalog.pg_authid where rolname !~ '^pg_'",
            GRANT_GROUPS,
        )
        return {
            name: RoleSeen(
                name,
                login,
                superuser,
                replication,
                scram.parse(password or ""),
                bounds,
                limit,
                tuple(dict.fromkeys(groups)),  # since PostgreSQL 16, several may have granted one
                *more,
            )
            for name, login, superuser, replication, password, bounds, limit, groups, *more in rows
        }

    def groups(self, role: str) -> tuple[str, ...]:
        """The roles whose member a role is, directly or not, and itself. Raises `ClientError`."""
        rows = self.rows(
            "select rolname from pg_catalog.pg_roles"
            " where pg_catalog.pg_has_role(%s, oid, 'member')",
            role,
        )
        return tuple(row[0] for row in rows)

    def may(self, role: str, database: str, functions: Collection[str]) -> bool:
        """Whether a role may connect to a database and call those functions."""
        rows = self.rows(
            "select pg_catalog.has_database_privilege(%s, %s, 'connect') and"
            " pg_catalog.bool_and(pg_catalog.has_function_privilege(%s, name, 'execute'))"
            " from pg_catalog.unnest(%s::pg_catalog.text[]) as name",
            role,
            database,
            role,
            list(functions),
        )
        return bool(rows[0][0])

    def create_role(self, name: str) -> None:
        """Create a role without rights, unless it is there."""
        with suppress(AlreadyExists), self.transaction():
            self._execute("create role {}", name)

    def alter_role(
        self,
        name: str,
        *,
        login: bool = True,
        superuser: bool = False,
        replication: bool = False,
        unbound: bool = False,
    ) -> None:
        """Set a role's rights; an `unbound` one has no expiry and no connection limit."""
        attributes = [
            "login" if login else "nologin",
            "superuser" if superuser else "nosuperuser",
            "replication" if replication else "noreplication",
            *(["valid until 'infinity' connection limit -1"] if unbound else []),
        ]
        self._execute("alter role {} " + " ".join(attributes), name)

    def allow_createdb(self, name: str, *, allowed: bool) -> None:
        """Set whether a role may create databases."""
        self._execute("alter role {} createdb" if allowed else "alter role {} nocreatedb", name)

    def allow_bypassrls(self, name: str, *, allowed: bool) -> None:
        """Set whether a role bypasses row-level security."""
        self._execute("alter role {} bypassrls" if allowed else "alter role {} nobypassrls", name)

    def set_inherit(self, name: str, *, inherit: bool) -> None:
        """Set whether a role inherits from its groups, also from those that it has already."""
        self._execute("alter role {} inherit" if inherit else "alter role {} noinherit", name)
        memberships = self.rows(
            "select pg_get_userbyid(roleid)::text, pg_get_userbyid(grantor)::text from pg_authid,"  # noqa: S608
            f" lateral (select roleid, grantor {_INHERITED_OTHERWISE}) as other where rolname = %s",
            name,
        )
        option: LiteralString = "true" if inherit else "false"
        for group, grantor in memberships:
            statement = f"grant {{}} to {{}} with inherit {option} granted by {{}}"
            self._execute(statement, group, name, grantor)

    def end_expiry(self, name: str) -> None:
        """Have a role's password be valid for ever."""
        self._execute("alter role {} valid until 'infinity'", name)

    def limit_connections(self, name: str, limit: int) -> None:
        """Set how many connections a role may have at once."""
        self._execute(f"alter role {{}} connection limit {int(limit)}", name)

    def set_password(self, name: str, password: str) -> None:
        """Set a role's password; only a verifier of it leaves this process."""
        verifier = str(scram.make(password, os.urandom(16)))
        with self.transaction():
            self.run(SILENCE_TRANSACTION)
            self.run(f"alter role {quote_ident(name)} password {quote_literal(verifier)}")

    def grant_role(self, group: str, name: str) -> None:
        """Give a role the rights of another."""
        self._execute("grant {} to {}", group, name)

    def revoke_role(self, group: str, name: str) -> None:
        """Take the rights of another role from a role, whoever granted them.

        Others to whom it has passed them on keep them, as they do before PostgreSQL 16.
        """
        if self.version < FIRST_WITH_GRANTORS:
            self._execute("revoke {} from {}", group, name)
            return
        with self.transaction():
            before = self._memberships(group)
            for grantor in before[name].grantors if name in before else ():
                self._execute("revoke {} from {} granted by {} cascade", group, name, grantor)
            after = self._memberships(group)
            if name in after:
                raise ClientError(f"{self._login}: role {name} is still a member of {group}")
            for member, (_, options) in before.items():
                if member != name and (member not in after or after[member].options != options):
                    self._execute(f"grant {{}} to {{}} with {options}", group, member)

    def _memberships(self, group: str) -> dict[str, _Membership]:
        """The memberships in a role, by member; for PostgreSQL 16 and newer."""
        rows = self.rows(
            "select pg_get_userbyid(member)::text, array_agg(pg_get_userbyid(grantor)::text),"
            " concat('admin ', bool_or(admin_option)::text, ', inherit ',"
            " bool_or(inherit_option)::text, ', set ', bool_or(set_option)::text)"
            " from pg_auth_members where pg_get_userbyid(roleid) = %s group by 1",
            group,
        )
        return {member: _Membership(*more) for member, *more in rows}

    def grant_execute(self, function: LiteralString, role: str) -> None:
        """Let a role call a function; the function is given with its arguments' types."""
        self._execute(f"grant execute on function {function} to {{}}", role)

    def grant_connect(self, database: str, role: str) -> None:
        self._execute("grant connect on database {} to {}", database, role)

    def drop_role(self, name: str) -> None:
        """Remove a role, unless it owns something or has rights somewhere.

        The memberships that it has granted stay.
        """
        with self.transaction():
            passed_on = self.rows(
                "select distinct pg_get_userbyid(roleid)::text from pg_auth_members"
                " where pg_get_userbyid(grantor) = %s",
                name,
            )
            for (group,) in passed_on if self.version >= FIRST_WITH_GRANTORS else ():
                self.revoke_role(group, name)
            self._execute("drop role if exists {}", name)


def matching(verifier: scram.Verifier | None, passwords: Mapping[str, str | None]) -> str | None:
    """The key of the first password that the verifier was made from."""
    if verifier is None:
        return None
    for key, password in passwords.items():
        if password is not None and verifier.matches(password):
            return key
    return None
