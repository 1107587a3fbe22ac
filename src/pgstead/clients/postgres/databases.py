"""PostgreSQL's databases, with their locales, extensions and indexes."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from pgstead.agent.common.sql import quote_ident, quote_literal
from pgstead.clients.postgres.statements import AlreadyExists, Statements
from pgstead.errors import ClientError

INVALID_DATABASE = -2
"""In pg_database.datconnlimit."""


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


class DatabaseStatements(Statements):
    """The part of `PostgresClient` that reads and changes databases."""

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

    def create_database(
        self, name: str, owner: str, options: Mapping[str, str] | None = None
    ) -> None:
        """Create a database, unless it exists. `options` are those of its locale."""
        statement = f"create database {quote_ident(name)} owner {quote_ident(owner)}"
        if options:
            statement += " template template0"  # only the empty one may have another locale
            for key, value in options.items():
                statement += f" {quote_ident(key)} {quote_literal(value)}"
        with suppress(AlreadyExists), self.patiently(f"CREATE DATABASE {name}"):
            self.run(statement)

    def drop_database(self, name: str) -> None:
        """Remove a database with all its data, unless somebody is connected to it."""
        with self.patiently(f"DROP DATABASE {name}"):
            self._execute("drop database if exists {}", name)

    def alter_database_owner(self, name: str, owner: str) -> None:
        self._execute("alter database {} owner to {}", name, owner)

    def allow_connections(self, database: str) -> None:
        """Have a database accept connections."""
        self._execute("alter database {} allow_connections true", database)

    def end_connection_limit(self, database: str) -> None:
        """Have a database accept any number of connections."""
        self._execute("alter database {} connection limit -1", database)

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

    def reindex(self, schema: str, index: str, *, concurrently: bool = True) -> None:
        """Rebuild an index. An error names the key that is duplicated or in conflict."""
        import psycopg  # noqa: PLC0415 - heavy, and loaded by now

        how = "reindex index concurrently" if concurrently else "reindex index"
        try:
            self._connection.execute(f"{how} {quote_ident(schema)}.{quote_ident(index)}".encode())
        except psycopg.Error as error:
            detail = error.diag.message_detail if isinstance(error, psycopg.IntegrityError) else ""
            raise (
                ClientError(f"{self._login}: {detail}") if detail else self._error(error)
            ) from None


def locale_name(columns: Mapping[str, Any]) -> str:
    """A database's locale, from its columns in the catalogue, which differ between versions."""
    provider = columns.get("datlocprovider", "c")
    if provider == "i":
        return f"icu:{columns.get('datlocale') or columns.get('daticulocale')}"
    if provider == "b":
        return str(columns["datlocale"])
    collate, letters = str(columns["datcollate"]), str(columns["datctype"])
    return (letters if collate == "C" else collate).replace(".utf8", ".UTF-8")
