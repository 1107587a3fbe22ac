"""PostgreSQL over TLS, verified in full; psycopg is imported on the first connection."""

from __future__ import annotations

import math
import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, Literal, LiteralString, NamedTuple
from urllib.parse import quote

from pgstead.agent.postgres.log_settings import SILENCE_TRANSACTION
from pgstead.agent.postgres.pgoptions import PINNED, pgoptions, pin_newer
from pgstead.agent.postgres.reserve import (
    AS_WAL_SENDER,
    NO_CONNECTION_LEFT,
    NOT_READY,
    PASSING_REFUSALS,
)
from pgstead.agent.postgres.wal_positions import SLOT_LACKS_WAL
from pgstead.clients import scram
from pgstead.clients.postgres_progress import StatementProgress
from pgstead.connection import host_port
from pgstead.errors import ClientError, NotReady
from pgstead.membership import GRANT_GROUPS
from pgstead.pem_files import pem_file
from pgstead.waiting import wait, waiting_for

if TYPE_CHECKING:
    import psycopg

CONNECT_SECONDS = 3
BUSY_CONNECT_SECONDS = 15
STATEMENT_SECONDS = 30
"""For a statement; for one that runs `patiently`, only for each of its locks."""
FIRST_TO_CHECK_CLIENTS = 140000
FIRST_WITH_GRANTORS = 160000
"""Since then, a membership exists once for each role that has granted it."""
INVALID_AUTHORIZATION = ("28P01", "28000")
DUPLICATE = ("42710", "42P04")
AUTO_CONF = "postgresql.auto.conf"
INVALID_DATABASE = -2
"""In pg_database.datconnlimit."""

ITS_OWN_WORDS = ":  "
"""Follows the severity in a server's messages, which may be in any language; libpq's own errors
have one blank (pqBuildErrorMessage3 in fe-protocol3.c)."""

CONFIGURATION = """
with files as materialized (select * from pg_catalog.pg_file_settings)
select 'parameter', pg_catalog.lower(name), setting, pg_catalog.current_setting(name), vartype,
       unit, source, pending_restart, 0
  from pg_catalog.pg_settings
 where pg_catalog.lower(name) = any(%s) or pending_restart or source = 'command line'
union all
select case when sourcefile like %s then 'override' else 'line' end,
       name, setting, error, sourcefile, sourceline::text, null, null, seqno
  from files where sourcefile is not null
union all
select 'access', null, null, error, null, line_number::text, null, null, line_number
  from pg_catalog.pg_hba_file_rules where error is not null
"""
"""Rows of three shapes, told apart by their first column.

A line without a file stands for a parameter that was taken out of one and waits for a restart.
"""

_INHERITED_OTHERWISE: Final = """
from pg_catalog.pg_auth_members as m
where member = pg_authid.oid and (to_jsonb(m) ->> 'inherit_option')::bool <> rolinherit
  and not to_jsonb(m) @> '{"inherit_option": false, "set_option": false}'"""
"""A role's memberships that contradict its attribute INHERIT. One that only lets it manage the
group, as CREATEROLE gives to a role's creator, is not meant to confer the group's rights."""


class Denied(ClientError):
    """The server answered, and refuses this login."""


class WrongPassword(Denied):
    """The server refused the user or its password."""


@dataclass(frozen=True, slots=True)
class Login:
    """Where and as whom to connect. `ca` is PEM."""

    host: str
    port: int
    user: str
    password: str = field(repr=False)
    ca: str = field(repr=False)
    database: str = "postgres"

    def __str__(self) -> str:
        """For errors: everything but the secrets."""
        user, database = quote(self.user, safe=""), quote(self.database, safe="")
        return f"postgresql://{user}@{host_port(self.host, self.port)}/{database}"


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


@dataclass(frozen=True, slots=True)
class DatabaseSeen:
    """A database as the server knows it; `locale` as a stack file names it."""

    owner: str
    locale: str
    allows_connections: bool = True
    connection_limit: int = -1
    lets_owner_in: bool = True

    @property
    def invalid(self) -> bool:
        """Whether a DROP DATABASE was interrupted; nothing but another one helps then."""
        return self.connection_limit == INVALID_DATABASE


@dataclass(frozen=True, slots=True)
class Setting:
    """A parameter: `value` in `unit` (None: plain), `context` as in pg_settings."""

    name: str
    value: str
    unit: str | None
    context: str
    pending_restart: bool


@dataclass(frozen=True, slots=True)
class Parameter:
    """A parameter as it is in effect: `value` in `unit` (None: plain), `shown` as SHOW prints it.

    `vartype` is bool, enum, integer, real or string; `source` where the value comes from. Both
    as in pg_settings.
    """

    value: str
    shown: str
    vartype: Literal["bool", "enum", "integer", "real", "string"]
    unit: str | None = None
    source: str = "configuration file"
    pending_restart: bool = False


@dataclass(frozen=True, slots=True)
class Line:
    """A parameter's last line in the configuration files; `error`: why it is not applied."""

    value: str | None
    error: str | None = None


@dataclass(frozen=True, slots=True)
class Configuration:
    """What a server says of its own configuration; parameters by name in lower case.

    `lines` are of the configuration files, `overrides` what ALTER SYSTEM set, which goes before
    them. `errors` are lines without a parameter that cannot be read; `access` is what
    PostgreSQL refuses in pg_hba.conf.
    """

    parameters: Mapping[str, Parameter]
    lines: Mapping[str, Line] = field(default_factory=dict)
    overrides: Mapping[str, str] = field(default_factory=dict)
    errors: tuple[str, ...] = ()
    access: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class AccessLine:
    """A line of pg_hba.conf, as the server read it."""

    number: int
    kind: str
    databases: tuple[str, ...]
    roles: tuple[str, ...]
    address: str | None
    netmask: str | None
    method: str

    def __str__(self) -> str:
        """As it would stand in the file."""
        words = [self.kind, ",".join(self.databases), ",".join(self.roles)]
        words += [one for one in (self.address, self.netmask) if one is not None]
        return " ".join([*words, self.method])


@dataclass(frozen=True, slots=True)
class LogicalSlot:
    """A subscriber's slot; the server keeps `retained` bytes of WAL for it.

    A `lost` one lacks WAL that it needs. Since PostgreSQL 17, standbys can copy a `failover` slot;
    such a copy is `synced`.
    """

    name: str
    database: str
    active: bool
    retained: int
    plugin: str = "pgoutput"
    lost: bool = False
    failover: bool = False
    synced: bool = False


@dataclass(frozen=True, slots=True)
class Slot:
    """A replication slot."""

    name: str
    active: bool


class _Membership(NamedTuple):
    """Who has granted it, and what all these grants allow together, as options of GRANT."""

    grantors: list[str]
    options: str


class PostgresClient:
    """One connection, each statement committed by itself unless in a `transaction`."""

    def __init__(self, connection: psycopg.Connection[Any], login: Login) -> None:
        self._connection = connection
        self._login = login

    def rows(self, sql: LiteralString, *values: object) -> list[tuple[Any, ...]]:
        """The rows of a statement; none if it gives no rows."""
        import psycopg  # noqa: PLC0415 - heavy, and loaded by now

        try:
            cursor = self._connection.execute(sql, values or None)
            return cursor.fetchall() if cursor.description else []
        except psycopg.Error as error:
            raise self._error(error) from None

    def texts(self, statement: str) -> list[str]:
        """The one row of a statement as the server sends it; NULL is an empty text."""
        import psycopg  # noqa: PLC0415 - heavy, and loaded by now

        try:
            result = self._connection.execute(statement.encode(), prepare=False).pgresult
        except psycopg.Error as error:
            raise self._error(error) from None
        assert result is not None  # noqa: S101 - the statement has run
        return [(result.get_value(0, column) or b"").decode() for column in range(result.nfields)]

    def last_value(self, statements: str) -> Any:
        """The one value that the last of several statements gives; they are one transaction."""
        import psycopg  # noqa: PLC0415 - heavy, and loaded by now

        try:
            cursor = self._connection.execute(statements.encode(), prepare=False)
            while cursor.nextset():
                pass
            return cursor.fetchall()[0][0]
        except psycopg.Error as error:
            raise self._error(error) from None

    @contextmanager
    def transaction(self, *, flush: bool = True) -> Iterator[None]:
        """Commit everything within together, or nothing of it; raises `ClientError`.

        Without `flush` the commit waits neither for the disk nor for a standby: for changes
        that a later commit of the same session makes durable.
        """
        import psycopg  # noqa: PLC0415 - heavy, and loaded by now

        try:
            with self._connection.transaction():
                if not flush:
                    self._connection.execute("set local synchronous_commit to off")
                yield
        except psycopg.Error as error:
            raise self._error(error) from None

    @property
    def version(self) -> int:
        """The server's version as a number: 15.18 is 150018."""
        return self._connection.info.server_version

    def in_recovery(self) -> bool:
        """Whether this server is a standby."""
        return bool(self.rows("select pg_catalog.pg_is_in_recovery()")[0][0])

    def settings(self, names: Collection[str]) -> dict[str, Setting]:
        """The named parameters that the server knows."""
        rows = self.rows(
            "select name, setting, unit, context, pending_restart"
            " from pg_catalog.pg_settings where name = any(%s)",
            list(names),
        )
        return {row[0]: Setting(*row) for row in rows}

    def contexts(self) -> dict[str, str]:
        """Every parameter's context: those of `postmaster` need a restart."""
        return dict(self.rows("select name, context from pg_catalog.pg_settings"))

    def configuration(self, names: Collection[str]) -> Configuration:
        """What is in effect of the named parameters, in lower case, and what is wrong with files.

        Parameters that wait for a restart or stand on the command line are told as well, named or
        not. One statement: it is asked of every server by each `up`.
        """
        return _configuration(self.rows(CONFIGURATION, list(names), f"%/{AUTO_CONF}"))

    def overrides(self) -> dict[str, str]:
        """What ALTER SYSTEM set by hand: it overrides every configuration file."""
        return dict(
            self.rows(
                "select distinct on (name) name, setting from pg_catalog.pg_file_settings"
                " where sourcefile like %s and name is not null order by name, seqno desc",
                f"%/{AUTO_CONF}",
            )
        )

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

    def databases(self) -> dict[str, DatabaseSeen]:
        """The databases, without PostgreSQL's own templates."""
        rows = self.rows(
            "select datname, pg_get_userbyid(datdba), to_jsonb(database), datallowconn,"
            " datconnlimit, coalesce(has_database_privilege(datdba, oid, 'connect'), true)"
            " from pg_database as database where datname not in ('template0', 'template1')"
        )
        return {
            name: DatabaseSeen(owner, locale_name(columns), *more)
            for name, owner, columns, *more in rows
        }

    def extensions(self) -> dict[str, tuple[str, str]]:
        """The extensions of this database: the version of each, and the newest one there is."""
        rows = self.rows(
            "select extname, extversion, coalesce(default_version, extversion)"
            " from pg_catalog.pg_extension"
            " left join pg_catalog.pg_available_extensions on name operator(pg_catalog.=) extname"
        )
        return {name: (version, newest) for name, version, newest in rows}

    def has_extension(self, name: str) -> bool:
        """Whether this database has it; unlike `extensions`, this reads no files."""
        return bool(self.rows("select 1 from pg_catalog.pg_extension where extname = %s", name))

    def create_extension(self, name: str) -> None:
        """Create an extension in this database, with those that it needs."""
        try:
            with self.patiently(f"CREATE EXTENSION {name}"):
                self._execute("create extension if not exists {} cascade", name)
        except ClientError as error:
            if (
                self._connection.closed
                or self.rows("select pg_catalog.current_schema()")[0][0] is not None
            ):
                raise
            raise ClientError(
                error.message,
                hint=f"the database has no schema public: create the extension {name} yourself,"
                " in another schema (CREATE EXTENSION ... SCHEMA ...), and run the command again",
            ) from None

    def update_extension(self, name: str) -> None:
        """Bring an extension to the newest version that is installed."""
        with self.patiently(f"the update of extension {name}"):
            self._execute("alter extension {} update", name)

    def access_lines(self) -> list[AccessLine]:
        """The lines of pg_hba.conf that are in effect, in their order."""
        rows = self.rows(
            "select line_number, type, database, user_name, address, netmask, auth_method"
            " from pg_catalog.pg_hba_file_rules where error is null order by 1"
        )
        return [
            AccessLine(number, kind, tuple(databases), tuple(roles), address, netmask, method)
            for number, kind, databases, roles, address, netmask, method in rows
        ]

    def groups(self, role: str) -> tuple[str, ...]:
        """The roles whose member a role is, directly or not, and itself. Raises `ClientError`."""
        rows = self.rows(
            "select rolname from pg_catalog.pg_roles"
            " where pg_catalog.pg_has_role(%s, oid, 'member')",
            role,
        )
        return tuple(row[0] for row in rows)

    def slots(self) -> tuple[Slot, ...]:
        """The replication slots."""
        rows = self.rows("select slot_name, active from pg_catalog.pg_replication_slots")
        return tuple(Slot(*row) for row in rows)

    def logical_slots(self) -> tuple[LogicalSlot, ...]:
        """The slots of subscribers."""
        rows = self.rows(
            "select slot_name, database, active, coalesce(pg_catalog.pg_wal_lsn_diff("  # noqa: S608
            " case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn()"
            " else pg_catalog.pg_current_wal_lsn() end, restart_lsn), 0)::pg_catalog.int8, plugin,"
            f" {SLOT_LACKS_WAL},"
            " pg_catalog.to_jsonb(slot) from pg_catalog.pg_replication_slots as slot"
            " where slot_type = 'logical' and not temporary order by 1"
        )
        return tuple(
            replace(
                LogicalSlot(*row),
                lost=bool(too_old) or columns.get("wal_status") == "lost",
                failover=bool(columns.get("failover")),
                synced=bool(columns.get("synced")),
            )
            for *row, too_old, columns in rows
        )

    def create_slot(self, name: str, plugin: str) -> None:
        """Create a logical slot for this database; that waits for running transactions."""
        self.rows("select pg_catalog.pg_create_logical_replication_slot(%s, %s)", name, plugin)

    def drop_slot(self, name: str) -> None:
        """Remove a logical slot if it is there, unless somebody reads it."""
        self.rows(
            "select pg_catalog.pg_drop_replication_slot(slot_name)"
            " from pg_catalog.pg_replication_slots where slot_name = %s and slot_type = 'logical'",
            name,
        )

    def switch_wal(self) -> None:
        """End the current file of WAL, so that it is archived; a standby refuses."""
        self.rows("select pg_catalog.pg_switch_wal()")

    def streaming(self) -> tuple[str, ...]:
        """The application names of the standbys that stream from here."""
        rows = self.rows(
            "select application_name from pg_catalog.pg_stat_replication"
            " where state = 'streaming' order by 1"
        )
        return tuple(row[0] for row in rows)

    def commit_locally(self) -> None:
        """Do not wait for standbys from now on: commits may be lost with this server."""
        self.rows("set synchronous_commit to local")

    @contextmanager
    def searching(self, search_path: str) -> Iterator[None]:
        """Have another search path, for statements that name no function and no operator."""
        self.rows("select pg_catalog.set_config('search_path', %s, false)", search_path)
        try:
            yield
        finally:
            with suppress(ClientError):  # a broken connection has no settings
                self.rows("reset search_path")

    def unhurried(self) -> None:
        """Let statements take as long as they need from now on."""
        from pgstead.clients.postgres_connection import BoundedConnection  # noqa: PLC0415

        self.rows("set statement_timeout to 0")
        if isinstance(self._connection, BoundedConnection):
            self._connection.is_unhurried = True

    @contextmanager
    def patiently(self, what: str) -> Iterator[None]:
        """Run statements whose work grows with the data, for as long as they get on.

        `what` fits after "waiting for". Nothing is cancelled once it has its locks: if pgstead
        gives up or is interrupted, the server completes the statement by itself.
        """
        from pgstead.clients.postgres_connection import BoundedConnection  # noqa: PLC0415

        def rows_of_second_session(sql: LiteralString, pid: int) -> list[tuple[Any, ...]]:
            with connect(self._login, seconds=BUSY_CONNECT_SECONDS) as second:
                return second.rows(sql, pid)

        connection = self._connection
        assert isinstance(connection, BoundedConnection)  # noqa: S101 - as `connect` makes it
        settings = {"statement_timeout": "0", "lock_timeout": f"{STATEMENT_SECONDS}s"}
        if self.version >= FIRST_TO_CHECK_CLIENTS:
            settings["client_connection_check_interval"] = "0"
        self.rows("; ".join(f"set {name} to '{value}'" for name, value in settings.items()))
        with waiting_for(what, math.inf) as shown:
            progress = StatementProgress(connection.info.backend_pid, rows_of_second_session, shown)
            connection.has_moved = progress.has_moved
            try:
                yield
            except ClientError as error:
                if not progress.obstacle:
                    raise
                raise type(error)(
                    f"{error.message} (waiting for {what}: {progress.obstacle})",
                    hint="run the same command again to continue",
                ) from None
            finally:
                connection.has_moved = None
                with suppress(ClientError):  # a broken connection has no settings
                    self.rows("; ".join(f"reset {name}" for name in settings))

    def reindex(self, schema: str, index: str, *, concurrently: bool = True) -> None:
        """Rebuild an index. An error names the key that is duplicated or in conflict."""
        import psycopg.sql  # noqa: PLC0415 - heavy, and loaded by now

        how = psycopg.sql.SQL("reindex index concurrently " if concurrently else "reindex index ")
        try:
            self._connection.execute(how + psycopg.sql.Identifier(schema, index))
        except psycopg.Error as error:
            detail = error.diag.message_detail if isinstance(error, psycopg.IntegrityError) else ""
            raise (
                ClientError(f"{self._login}: {detail}") if detail else self._error(error)
            ) from None

    def run(self, statement: str) -> None:
        """Run a statement that gives no rows, and in which everything is quoted already."""
        import psycopg  # noqa: PLC0415 - heavy, and loaded by now

        try:
            self._connection.execute(statement.encode(), prepare=False)
        except psycopg.Error as error:
            raise self._error(error) from None

    def create_role(self, name: str) -> None:
        """Create a role without rights, unless it is there."""
        with suppress(_Duplicate), self.transaction():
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
        words = [
            "login" if login else "nologin",
            "superuser" if superuser else "nosuperuser",
            "replication" if replication else "noreplication",
            *(["valid until 'infinity' connection limit -1"] if unbound else []),
        ]
        self._execute("alter role {} " + " ".join(words), name)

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

    def allow_connections(self, database: str) -> None:
        """Have a database accept connections."""
        self._execute("alter database {} allow_connections true", database)

    def end_connection_limit(self, database: str) -> None:
        """Have a database accept any number of connections."""
        self._execute("alter database {} connection limit -1", database)

    def limit_connections(self, name: str, limit: int) -> None:
        """Set how many connections a role may have at once."""
        self._execute(f"alter role {{}} connection limit {int(limit)}", name)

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
        """Those in a role, by member; for PostgreSQL 16 and newer."""
        rows = self.rows(
            "select pg_get_userbyid(member)::text, array_agg(pg_get_userbyid(grantor)::text),"
            " concat('admin ', bool_or(admin_option)::text, ', inherit ',"
            " bool_or(inherit_option)::text, ', set ', bool_or(set_option)::text)"
            " from pg_auth_members where pg_get_userbyid(roleid) = %s group by 1",
            group,
        )
        return {member: _Membership(*more) for member, *more in rows}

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

    def set_password(self, name: str, password: str) -> None:
        """Set a role's password; only a verifier of it leaves this process."""
        import psycopg.sql  # noqa: PLC0415 - heavy, and loaded by now

        verifier = str(scram.make(password, os.urandom(16)))
        statement = psycopg.sql.SQL("alter role {} password {}").format(
            psycopg.sql.Identifier(name), psycopg.sql.Literal(verifier)
        )
        try:
            with self._connection.transaction():
                self._connection.execute(SILENCE_TRANSACTION.encode(), prepare=False)
                self._connection.execute(statement)
        except psycopg.Error as error:
            raise self._error(error) from None

    def create_database(
        self, name: str, owner: str, options: Mapping[str, str] | None = None
    ) -> None:
        """Create a database, unless it exists. `options` are those of its locale."""
        import psycopg.sql  # noqa: PLC0415 - heavy, and loaded by now

        statement = psycopg.sql.SQL("create database {} owner {}").format(
            psycopg.sql.Identifier(name), psycopg.sql.Identifier(owner)
        )
        if options:
            words = [
                psycopg.sql.SQL("{} {}").format(
                    psycopg.sql.Identifier(key), psycopg.sql.Literal(value)
                )
                for key, value in options.items()
            ]
            # Only the empty template may have another locale.
            template = psycopg.sql.SQL("template template0")
            statement = psycopg.sql.SQL(" ").join([statement, template, *words])
        with suppress(_Duplicate), self.patiently(f"CREATE DATABASE {name}"):
            self._run(statement)

    def drop_database(self, name: str) -> None:
        """Remove a database with all its data, unless somebody is connected to it."""
        with self.patiently(f"DROP DATABASE {name}"):
            self._execute("drop database if exists {}", name)

    def alter_database_owner(self, name: str, owner: str) -> None:
        """Change a database's owner."""
        self._execute("alter database {} owner to {}", name, owner)

    def reset_override(self, name: str) -> None:
        """Take back an ALTER SYSTEM; `reload` brings it into effect."""
        self._execute("alter system reset {}", name)

    def pending_restarts(self) -> list[str]:
        """The parameters that were changed and wait for a restart."""
        rows = self.rows("select name from pg_catalog.pg_settings where pending_restart order by 1")
        return [name for (name,) in rows]

    def grant_execute(self, function: LiteralString, role: str) -> None:
        """Let a role call a function; the function is given with its arguments' types."""
        self._execute(f"grant execute on function {function} to {{}}", role)

    def grant_connect(self, database: str, role: str) -> None:
        """Let a role connect to a database."""
        self._execute("grant connect on database {} to {}", database, role)

    def loaded_at(self) -> datetime:
        """When the server read its configuration last, by its own clock."""
        found = self.rows("select pg_catalog.pg_conf_load_time()")[0][0]
        assert isinstance(found, datetime)  # noqa: S101 - PostgreSQL's own type
        return found

    def reload(self) -> None:
        """Have the server read its configuration again."""
        self.rows("select pg_catalog.pg_reload_conf()")

    def _execute(self, statement: LiteralString, *names: str) -> None:
        """Run a statement, with identifiers for its `{}`."""
        import psycopg.sql  # noqa: PLC0415 - heavy, and loaded by now

        identifiers = [psycopg.sql.Identifier(*_parts(statement, name)) for name in names]
        self._run(psycopg.sql.SQL(statement).format(*identifiers))

    def _run(self, statement: psycopg.sql.Composed) -> None:
        import psycopg  # noqa: PLC0415 - heavy, and loaded by now

        try:
            self._connection.execute(statement)
        except psycopg.Error as error:
            raise self._error(error) from None

    def _error(self, error: psycopg.Error) -> ClientError:
        kind = _Duplicate if error.sqlstate in DUPLICATE else ClientError
        return kind(f"{self._login}: {first_line(error)}")


class _Duplicate(ClientError):
    """What should be created exists."""


def locale_name(columns: Mapping[str, Any]) -> str:
    """A database's locale, from its columns in the catalogue, which differ between versions."""
    provider = columns.get("datlocprovider", "c")
    if provider == "i":
        return f"icu:{columns.get('datlocale') or columns.get('daticulocale')}"
    if provider == "b":
        return str(columns["datlocale"])
    collate, letters = str(columns["datcollate"]), str(columns["datctype"])
    return (letters if collate == "C" else collate).replace(".utf8", ".UTF-8")


def _configuration(rows: Collection[tuple[Any, ...]]) -> Configuration:
    parameters: dict[str, Parameter] = {}
    lines: dict[str, Line] = {}
    overrides: dict[str, str] = {}
    errors: list[str] = []
    access: list[str] = []
    for kind, name, value, text, place, place_line, source, pending, _ in sorted(
        rows, key=lambda row: int(row[-1])
    ):
        if kind == "parameter":
            parameters[name] = Parameter(value, text, place, place_line, source, pending)
        elif kind == "access":
            access.append(f"line {place_line}: {text}")
        elif name is None:
            errors.append(f"{place}, line {place_line}: {text}")
        elif kind == "override":
            overrides[name] = value
        else:
            lines[name.lower()] = Line(value, text)
    return Configuration(parameters, lines, overrides, tuple(errors), tuple(access))


def prepare() -> None:
    """Load what the first connection needs, which takes a tenth of a second, ahead of time."""
    import psycopg.sql  # noqa: F401, PLC0415 - that is the work


@contextmanager
def connect(
    login: Login, *, seconds: int = CONNECT_SECONDS, as_wal_sender: bool = False
) -> Iterator[PostgresClient]:
    """A connection for the length of a `with`; `as_wal_sender` also takes replication commands.

    Raises `Denied` if the server refuses the login, `WrongPassword` where that is for the
    password, `ClientError` if it cannot be reached, its certificate is not the one expected,
    or a statement fails.
    """
    with (
        pem_file(login.ca) as ca,
        _opened(login, ca, seconds, as_wal_sender=as_wal_sender) as connection,
    ):
        yield PostgresClient(connection, login)


def connect_with_any(
    login: Login, earlier: Collection[str], *, seconds: int = CONNECT_SECONDS
) -> AbstractContextManager[PostgresClient]:
    """Connect to a server that may still have one of the `earlier` passwords."""

    def accepted(password: str) -> bool:
        with suppress(WrongPassword), connect(replace(login, password=password), seconds=seconds):
            return True
        return False

    *others, last = dict.fromkeys((login.password, *earlier))
    return connect(replace(login, password=next(filter(accepted, others), last)), seconds=seconds)


def answers(login: Login) -> bool:
    """Whether it accepts connections; a server that refuses a login counts."""
    try:
        with connect(login):
            return True
    except Denied:
        return True
    except ClientError:
        return False


def verified(login: Login, ca: str, seconds: int) -> dict[str, Any]:
    """Libpq's parameters for a login over TLS, verified in full; `ca` is a file."""
    return {
        "host": login.host,
        "port": login.port,
        "user": login.user,
        "password": login.password,
        "dbname": login.database,
        "sslmode": "verify-full",
        "sslrootcert": ca,
        "sslcert": "/nonexistent",  # never a certificate that lies in the home folder
        "connect_timeout": seconds,
    }


def _opened(
    login: Login, ca: str, seconds: int, *, as_wal_sender: bool = False
) -> psycopg.Connection[Any]:
    """A connection; a server that is still starting up is asked again, within the same time.

    One that has no connection left is asked for a WAL sender's slot.
    """
    import psycopg  # noqa: PLC0415 - heavy: a tenth of a second

    from pgstead.clients.postgres_connection import BoundedConnection  # noqa: PLC0415

    said: list[str] = []
    major = 0
    simple = {"cursor_factory": psycopg.ClientCursor, "prepare_threshold": None}
    crowded: dict[str, Any] = {**AS_WAL_SENDER, **simple} if as_wal_sender else {}

    def attempt() -> psycopg.Connection[Any] | None:
        nonlocal major
        try:
            connection = BoundedConnection.connect(
                **verified(login, ca, seconds),
                application_name="pgstead",
                options=pgoptions(major, statement_timeout=f"{STATEMENT_SECONDS}s"),
                client_encoding=PINNED["client_encoding"],  # PGCLIENTENCODING overrides options
                autocommit=True,
                **crowded,
            )
        except psycopg.OperationalError as error:
            if crowded and isinstance(_refusal(login, error), WrongPassword):
                raise _refusal(login, error) from None
            if crowded:
                raise ClientError(f"{login}: {said[0] if said else first_line(error)}") from None
            if NO_CONNECTION_LEFT in str(error):
                said[:] = [first_line(error)]
                crowded.update(AS_WAL_SENDER, **simple)
                return attempt()
            if not any(words in str(error) for words in NOT_READY):
                raise _refusal(login, error) from None
            said[:] = [first_line(error)]
            return None
        try:
            major = connection.info.server_version // 10_000
            connection.execute(pin_newer(major))
        except psycopg.Error as error:  # such a timeout was faster: the next options turn it off
            connection.close()
            said[:] = [first_line(error)]
            return None
        return connection

    try:
        return wait(attempt, deadline=seconds, what=f"{login} to start")
    except NotReady:
        raise ClientError(f"{login}: {said[0]}") from None


def _refusal(login: Login, error: psycopg.OperationalError) -> ClientError:
    said = first_line(error)
    if (error.sqlstate or "") in INVALID_AUTHORIZATION or "authentication failed" in said:
        return WrongPassword(f"{login}: {said}")
    denied = ITS_OWN_WORDS in said and not any(words in said for words in PASSING_REFUSALS)
    return (Denied if denied else ClientError)(f"{login}: {said}")


def first_line(error: BaseException) -> str:
    """Of a driver's error; further lines may quote statements and rows."""
    return next((line.strip() for line in str(error).splitlines() if line.strip()), repr(error))


def _parts(statement: str, name: str) -> list[str]:
    """An extension's parameter (`a.b`) has two identifiers; other names may hold any dot."""
    return name.split(".") if statement.startswith("alter system") else [name]


def matching(verifier: scram.Verifier | None, passwords: Mapping[str, str | None]) -> str | None:
    """The key of the first password that the verifier was made from."""
    if verifier is None:
        return None
    for key, password in passwords.items():
        if password is not None and verifier.matches(password):
            return key
    return None
