"""PostgreSQL's roles: their attributes, passwords, memberships and privileges."""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, LiteralString

from pgstead.agent.common.sql import quote_ident, quote_literal
from pgstead.agent.postgres.log_settings import SILENCE_TRANSACTION
from pgstead.clients import scram
from pgstead.clients.postgres.memberships import Membership, Memberships
from pgstead.clients.postgres.statements import AlreadyExists, Statements
from pgstead.errors import ClientError
from pgstead.membership import GRANT_GROUPS

FIRST_WITH_GRANTORS = 160000
"""Since then, a membership exists once for each role that has granted it."""

_ONLY_MANAGES: Final = """to_jsonb(m) @> '{"inherit_option": false, "set_option": false}'"""
_INHERITED: Final = "coalesce((to_jsonb(m) ->> 'inherit_option')::bool, rolinherit)"
_MEMBERSHIPS: Final = "pg_auth_members as m join pg_authid on pg_authid.oid = member"

_CONNECTING = """
select distinct case when grantee <> 0 then pg_get_userbyid(grantee)::text end,
  datname = 'postgres', datistemplate
from pg_database, aclexplode(nullif(coalesce(datacl, acldefault('d', datdba)), '{}'))
where privilege_type = 'CONNECT'
"""

_SETTINGS_OF: LiteralString = (
    "from pg_db_role_setting where setrole = (select oid from pg_roles where rolname = %s)"
)
# If the role switches to a third one itself, that setting stays.
_ACTING: LiteralString = f"""(
select setdatabase, setconfig {_SETTINGS_OF} and setdatabase <> 0
union all select 0::oid,
  case when exists (select from unnest(own) one where one ~ '^role=') then own
  else own || ('role=' || %s::text) end
from (select (select setconfig {_SETTINGS_OF} and setdatabase = 0) as own) as everywhere)"""  # noqa: S608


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


class RoleStatements(Statements):
    """The part of `PostgresClient` that reads and changes roles."""

    def roles(self) -> dict[str, RoleSeen]:
        """All roles but PostgreSQL's own; a superuser sees the passwords' verifiers."""
        rows = self.rows(
            "select rolname, rolcanlogin, rolsuper, rolreplication, rolpassword,"
            " pg_catalog.concat_ws(', ',"
            " 'until ' || nullif(rolvaliduntil, 'infinity')::pg_catalog.text,"
            " 'at most ' || nullif(rolconnlimit, -1) || ' at once'), rolconnlimit,"
            " rolcreatedb, case when rolvaliduntil < now() then rolvaliduntil::text else '' end,"
            " rolinherit, rolbypassrls from pg_catalog.pg_authid where rolname !~ '^pg_'"
        )
        memberships, connecting = self.memberships(), self.rows(_CONNECTING)

        def admitted(grantees: set[str]) -> Collection[str]:
            return {row[0] for row in rows} if None in grantees else memberships.heirs(grantees)

        anywhere = admitted({role for role, _, is_template in connecting if not is_template})
        at_home = admitted({role for role, is_postgres, _ in connecting if is_postgres})
        found = {}
        for name, login, superuser, replication, password, bounds, limit, *more in rows:
            createdb, expired, inherit, bypassrls = more
            held = memberships.of_member.get(name, ())
            groups = {one.group for one in held if not one.group.startswith(GRANT_GROUPS)}
            otherwise = {m.group for m in held if m.inherited != inherit and not m.only_manages}
            found[name] = RoleSeen(
                name,
                login,
                superuser,
                replication,
                scram.parse(password or ""),
                bounds,
                limit,
                member_of=tuple(sorted(groups)),
                createdb=createdb,
                expired=expired,
                md5=(password or "").startswith("md5"),
                has_database=superuser or name in anywhere,
                has_postgres=superuser or name in at_home,
                inherit=inherit,
                bypassrls=bypassrls,
                inherits_otherwise=sorted(otherwise),
            )
        return found

    def memberships(self) -> Memberships:
        rows = self.rows(
            "select pg_get_userbyid(roleid)::text, rolname::text,"  # noqa: S608
            f" {_INHERITED}, {_ONLY_MANAGES} from {_MEMBERSHIPS}"
        )
        return Memberships(Membership(*row) for row in rows)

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
            "select pg_get_userbyid(roleid)::text, pg_get_userbyid(grantor)::text"  # noqa: S608
            f" from {_MEMBERSHIPS} where rolname = %s"
            f" and {_INHERITED} <> rolinherit and not {_ONLY_MANAGES}",
            name,
        )
        option: LiteralString = "true" if inherit else "false"
        for group, grantor in memberships:
            statement = f"grant {{}} to {{}} with inherit {option} granted by {{}}"
            self._execute(statement, group, name, grantor)

    def acts_as(self, name: str, other: str) -> bool:
        """Whether a role has exactly the settings that `act_as` gives it."""
        own: LiteralString = f"select setdatabase, setconfig {_SETTINGS_OF}"
        differences = f"({own} except {_ACTING}) union all ({_ACTING} except {own})"
        return not self.rows(f"select 1 from ({differences}) d", name, *[other] * 6, name)  # noqa: S608

    def act_as(self, name: str, other: str) -> None:
        """Give a role the settings of another, and have its sessions switch to that one.

        They are copied within the catalog, since they may hold secrets.
        """
        with self.transaction():
            self.rows(f"delete {_SETTINGS_OF}", name)
            self.rows(
                "insert into pg_db_role_setting select setdatabase, oid, setconfig"  # noqa: S608
                f" from pg_roles, {_ACTING} as settings where rolname = %s",
                *[other] * 3,
                name,
            )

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
            its_own = self.rows(
                "select pg_get_userbyid(grantor)::text, admin_option from pg_auth_members"
                " where roleid = to_regrole(%s) and member = to_regrole(%s)",
                quote_ident(group),
                quote_ident(name),
            )
            before = self._options(group) if any(admin for _, admin in its_own) else {}
            for grantor, _ in its_own:
                self._execute("revoke {} from {} granted by {} cascade", group, name, grantor)
            if not before:  # it could not pass the membership on
                return
            after = self._options(group)
            if name in after:
                raise ClientError(f"{self._login}: role {name} is still a member of {group}")
            for member, options in before.items():
                if member != name and after.get(member) != options:
                    self._execute(f"grant {{}} to {{}} with {options}", group, member)

    def _options(self, group: str) -> dict[str, str]:
        """The options of GRANT that each member's grants add up to; for PostgreSQL 16 and newer."""
        rows = self.rows(
            "select pg_get_userbyid(member)::text,"
            " concat('admin ', bool_or(admin_option)::text, ', inherit ',"
            " bool_or(inherit_option)::text, ', set ', bool_or(set_option)::text)"
            " from pg_auth_members where roleid = to_regrole(%s) group by 1",
            quote_ident(group),
        )
        return dict(rows)

    def grant_execute(self, function: LiteralString, role: str) -> None:
        """Let a role call a function; the function is given with its arguments' types."""
        self._execute(f"grant execute on function {function} to {{}}", role)

    def grant_connect(self, database: str, role: str, *others: str) -> None:
        statement = "grant connect on database {} to {}" + ", {}" * len(others)
        self._execute(statement, database, role, *others)

    def drop_role(self, name: str) -> None:
        """Remove a role, unless it owns something or has rights somewhere.

        The memberships that it has granted stay.
        """
        with self.transaction():
            if self.version >= FIRST_WITH_GRANTORS:
                passed_on = self.rows(
                    "select distinct pg_get_userbyid(roleid)::text from pg_auth_members"
                    " where grantor = to_regrole(%s)",
                    quote_ident(name),
                )
                for (group,) in passed_on:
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
