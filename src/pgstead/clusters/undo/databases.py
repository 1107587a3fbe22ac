"""Bring back a whole database from a copy of earlier data into the running cluster.

It is filled under a hidden name, which only superusers can enter, and gets its name and its owner
in the last transaction. Generated columns and materialized views are copied like other rows, not
computed again: so they are as they were, and need no role's code.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from pgstead import agent
from pgstead.agent.common.progress import Amount
from pgstead.agent.common.sql import conninfo, quote_ident
from pgstead.agent.common.units import counted, some
from pgstead.agent.postgres.log_settings import SILENCE_TRANSACTION
from pgstead.agent.postgres.pgoptions import pgoptions
from pgstead.agent.postgres.role_code import CALLS
from pgstead.agent.upgrades import fallback
from pgstead.clusters.backups.calls import LONGEST
from pgstead.clusters.imports import (
    catalog,
    cron,
    extensions,
    locales,
    properties,
    reactions,
    settings,
)
from pgstead.clusters.imports.sides import READING, Database, ServerError, literal
from pgstead.clusters.undo import role_functions
from pgstead.clusters.undo.disks import check_room
from pgstead.clusters.undo.old_copy import UNSEEN, OldCopy
from pgstead.errors import CommandFailed, NotReady, PgsteadError, Refused
from pgstead.modules.base import Facts
from pgstead.modules.parts.scripts import python
from pgstead.reach.base import Finished
from pgstead.waiting import interruption, waiting_for

HIDDEN = "pgstead_restoring_"
"""Begins the name of a database while it is filled. Its command holds a lock of that name."""

_LONGEST_NAME = 63

_CLEAN_SECONDS = 45

_LEFTOVERS = f"SELECT datname::text FROM pg_database WHERE datname ~ '^{HIDDEN}[0-9a-f]{{16}}$'"

_ROLES = """
SELECT DISTINCT pg_get_userbyid(refobjid)::text FROM pg_shdepend, pg_database d
WHERE datname = current_database() AND refclassid = 'pg_authid'::regclass
  AND (dbid = d.oid OR (classid, objid) = (d.tableoid, d.oid))"""

_BYTES_BY_TABLESPACE = """
SELECT spcname::text, coalesce(sum(pg_relation_size(c.oid)), 0)::int8
FROM pg_database JOIN pg_class c ON NOT relisshared
JOIN pg_tablespace t ON t.oid = coalesce(nullif(reltablespace, 0), dattablespace)
WHERE datname = current_database() GROUP BY 1"""

_OWN_ROW = """
SELECT spcname::text, datistemplate FROM pg_database JOIN pg_tablespace t ON t.oid = dattablespace
WHERE datname = current_database()"""

_FOLDERS = """
SELECT spcname::text, CASE spcname WHEN 'pg_default' THEN 'base' ELSE 'pg_tblspc/' || oid END
FROM pg_tablespace WHERE spcname <> 'pg_global'"""

# PostgreSQL evaluates a partition key as whoever opens the table. pg_dump reads an extension's
# table with a query, whose planning evaluates parts of its indexes.
_UNSAFE = f"""SET jit = off; WITH {CALLS}
SELECT DISTINCT format('%s (role %s)', name, role::regrole)
FROM calls JOIN pg_roles r ON r.oid = role WHERE NOT rolsuper
  AND (kind = 'partition' OR relation IN (SELECT unnest(extconfig) FROM pg_extension)) ORDER BY 1"""

_SUBSCRIPTIONS = """
SELECT subname::text FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
WHERE datname = current_database() ORDER BY 1"""

_SETTINGS = """
SELECT CASE WHEN setrole <> 0 THEN pg_get_userbyid(setrole)::text END, setconfig
FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase
WHERE datname = current_database()"""

_GIVE_SETTINGS = """
INSERT INTO pg_db_role_setting SELECT d.oid, r.oid, {values}::text[] FROM pg_database d,
  (SELECT oid, rolname FROM pg_roles UNION ALL SELECT 0, NULL) AS r
WHERE datname = {database} AND rolname IS NOT DISTINCT FROM {role}"""

# As patterns of pg_dump, which takes letters as they are only within quotes.
_FILLED_VIEWS = f"""{catalog.OWN}
SELECT format('"%s"."%s"', replace(nspname, '"', '""'), replace(relname, '"', '""'))
FROM relations JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'm' AND relispopulated"""

# Until the last step, the schema `public` belongs to the superuser, through pg_database_owner.
_OF_DATABASE_OWNER = "WHERE nspowner = to_regrole('pg_database_owner') AND nspacl IS NOT NULL"
_LEND_SCHEMAS = f"""
UPDATE pg_namespace SET nspacl = nspacl || makeaclitem({{owner}}::regrole, nspowner, 'USAGE', false)
{_OF_DATABASE_OWNER}"""
_TAKE_SCHEMAS = f"""
UPDATE pg_namespace SET nspacl = nspacl[:cardinality(nspacl) - 1] {_OF_DATABASE_OWNER}"""


@dataclass(frozen=True, slots=True)
class DatabasePlan:
    """The database `name` of the copy becomes `new_name`. `notes` are sentences for the user."""

    name: str
    new_name: str
    size: int
    tables: int
    notes: tuple[str, ...]


def plan_database(copy: OldCopy, name: str, new_name: str | None = None) -> DatabasePlan:
    """Raises `Refused` if it cannot be brought back. Nothing in the cluster is changed."""
    new_name = name if new_name is None else new_name
    with copy.leader.database("postgres") as server, _opened(copy, name) as (old, _):
        _check_name(server, new_name)
        _check_contents(server, old)
        sizes = _sizes_by_folder(server, old)
        _check_room(copy, server, sizes)
        asked = f"{catalog.OWN} SELECT count(*) FROM relations WHERE relkind = 'r'"
        notes = tuple(_notes(server, old))
        return DatabasePlan(name, new_name, sum(sizes.values()), old.value(asked), notes)


def bring_back_database(copy: OldCopy, plan: DatabasePlan) -> None:
    """Also removes what a killed command has left. Raises `Refused` if the name is taken by now."""
    hidden = f"{HIDDEN}{os.urandom(8).hex()}"
    with copy.leader.database("postgres") as server, _opened(copy, plan.name) as (old, is_open):
        _check_name(server, plan.new_name)
        for leftover in _leftovers(server):
            server.rows(f"DROP DATABASE IF EXISTS {leftover} WITH (FORCE)")
        server.rows(f"SELECT pg_advisory_lock(hashtextextended('{hidden}', 0))")
        like = properties.read(old, copy.side, copy.side)
        keeps_tablespaces = not _lost_tablespaces(server, old)
        try:
            _create(server, old, hidden, keeps_tablespaces=keeps_tablespaces)
            with copy.leader.database(hidden) as new:
                new.rows("SET session_replication_role = replica")
                _Restore(copy, old, new, plan.size, keeps_tablespaces).run(like.owner)
            _check_name(server, plan.new_name)
            _publish(server, old, hidden, plan.new_name, like, is_open=is_open)
        except BaseException:
            interruption.clear()
            with suppress(PgsteadError), copy.leader.database("postgres") as again:
                again.rows(f"DROP DATABASE IF EXISTS {hidden} WITH (FORCE)")
            raise


@contextmanager
def _opened(copy: OldCopy, name: str) -> Iterator[tuple[Database, bool]]:
    """A session in that database of the copy, and whether the database allowed connections."""
    with copy.side.database("postgres") as server:
        own = f"datname = {literal(name)}::text AND datconnlimit <> -2"
        is_open = server.value(f"SELECT datallowconn FROM pg_database WHERE {own}")
        if is_open is None:
            others = "SELECT datname::text FROM pg_database WHERE datname !~ '^template[01]$'"
            raise Refused(
                f"there was no database {name} at that moment",
                hint=f"choose another moment, or one of: {some(sorted(server.column(others)), 10)}",
            )
        with (
            _changed(server, "pg_database", "datallowconn", "true", f"{own} AND NOT datallowconn"),
            copy.database(name) as old,
        ):
            yield old, is_open


# -- the plan


def _check_name(server: Database, name: str) -> None:
    hint = "choose another name with --as NAME"
    if not name or "\0" in name or len(name.encode()) > _LONGEST_NAME:
        raise Refused(f"a database's name must have 1 to {_LONGEST_NAME} bytes", hint=hint)
    if name.startswith(HIDDEN):
        raise Refused(f"names that begin with {HIDDEN} are pgstead's own", hint=hint)
    if server.value(f"SELECT true FROM pg_database WHERE datname = {literal(name)}"):
        raise Refused(f"a database {name} exists, and is never overwritten", hint=hint)


def _check_contents(server: Database, old: Database) -> None:
    name = old.connection.info.dbname
    if gone := sorted(set(old.column(_ROLES)) - _roles(server)):
        raise Refused(
            f"database {name} needs roles that no longer exist: {', '.join(gone)}",
            hint="create them again, in the stack file or with CREATE ROLE",
        )
    installed = set(old.column("SELECT extname::text FROM pg_extension"))
    available = server.column("SELECT name::text FROM pg_available_extensions")
    if lacking := sorted(installed.difference(available)):
        raise Refused(
            f"database {name} needs extensions that the leader lacks: {', '.join(lacking)}",
            hint="add them to the stack file, and run `pgstead up`",
        )
    by_hand = "open the copy with `pgstead restore --look`, and dump the database from there"
    if "timescaledb" in installed:
        reason = "TimescaleDB, which needs its own steps for a restore"
        raise Refused(f"database {name} has {reason}", hint=by_hand)
    if unsafe := old.column(_UNSAFE):
        raise Refused(
            f"restoring {name} would run code of these objects as a superuser: {some(unsafe, 5)}",
            hint=f"if you trust their roles, {by_hand}",
        )


def _roles(server: Database) -> set[str]:
    return set(server.column("SELECT rolname::text FROM pg_roles"))


def _lost_tablespaces(server: Database, old: Database) -> list[str]:
    return sorted(dict(old.rows(_BYTES_BY_TABLESPACE)).keys() - dict(server.rows(_FOLDERS)).keys())


def _sizes_by_folder(server: Database, old: Database) -> dict[str, int]:
    """The bytes that it will have in each folder, which is named from the leader's data."""
    sizes, folders = dict(old.rows(_BYTES_BY_TABLESPACE)), dict(server.rows(_FOLDERS))
    if sizes.keys() - folders.keys():
        return {"base": sum(sizes.values())}
    return {folders[tablespace]: size for tablespace, size in sizes.items()}


def _check_room(copy: OldCopy, server: Database, sizes: Mapping[str, int]) -> None:
    """A tenth is added for sorting."""
    needs = {folder: size + size // 10 for folder, size in sizes.items()}
    if leftovers := _leftovers(server):
        freed = (
            f"SELECT sum(pg_database_size(one))::int8 FROM unnest({literal(leftovers)}::name[]) one"
        )
        needs["base"] = needs.get("base", 0) - (server.value(freed) or 0)
    check_room(copy, server, needs, sum(sizes.values()))


def _leftovers(server: Database) -> list[str]:
    """The hidden databases whose command has ended. This session then holds their locks."""
    return [
        name
        for name in server.column(_LEFTOVERS)
        if server.value(f"SELECT pg_try_advisory_lock(hashtextextended('{name}', 0))")
    ]


def _notes(server: Database, old: Database) -> Iterator[str]:
    if names := old.column(_SUBSCRIPTIONS):
        yield f"Its subscriptions are not brought back; create them again: {some(names, 5)}."
    if cron.is_in(old) and (jobs := old.value("SELECT count(*) FROM cron.job WHERE active")):
        yield (
            f"It has {counted(jobs, 'scheduled job')} of pg_cron. All come back inactive; start"
            " each with cron.alter_job(ID, active => true)."
        )
    if names := old.column("SELECT pubname::text FROM pg_publication ORDER BY 1"):
        yield (
            "Its publications come back without replication slots, so subscribers must start"
            f" over: {some(names, 5)}."
        )
    unlogged = "SELECT name FROM relations WHERE relkind = 'r' AND relpersistence = 'u' ORDER BY 1"
    if names := old.column(f"{catalog.OWN} {unlogged}"):
        yield f"Unlogged tables are in no backup, and come back empty: {some(names, 5)}."
    if names := _lost_tablespaces(server, old):
        yield f"All goes into the default tablespace, since these are gone: {some(names, 5)}."
    if names := sorted({role for role, _ in old.rows(_SETTINGS) if role} - _roles(server)):
        yield f"The settings of roles that no longer exist are left out: {some(names, 5)}."
    versions = dict(server.rows("SELECT name::text, default_version FROM pg_available_extensions"))
    for name, version in old.rows("SELECT extname::text, extversion FROM pg_extension ORDER BY 1"):
        if versions[name] != version:
            yield f"The extension {name} had version {version}, and gets {versions[name]}."


# -- the restore


def _create(server: Database, old: Database, hidden: str, *, keeps_tablespaces: bool) -> None:
    """It belongs to the superuser: another owner could open it."""
    options = locales.options(old, server.major, None)
    tablespace = old.value(_OWN_ROW) if keeps_tablespaces else "pg_default"
    server.rows(
        f"CREATE DATABASE {hidden} TEMPLATE template0 CONNECTION LIMIT 0"
        f" TABLESPACE {quote_ident(tablespace)}"
        + "".join(f" {key} {literal(value)}" for key, value in options.items())
    )


@dataclass(frozen=True, slots=True)
class _Restore:
    """Fills the empty database of the session `new` from that of `old`, which has that `size`."""

    copy: OldCopy
    old: Database
    new: Database
    size: int
    keeps_tablespaces: bool

    def run(self, owner: str) -> None:
        old, new = self.old, self.new
        self._prepare()
        self._call("tables", "define", schemas=",".join(extensions.operator_schemas(old)))
        new.rows(_LEND_SCHEMAS.format(owner=literal(quote_ident(owner))))
        self._load("pg_attribute", "attgenerated", "", "attgenerated = 's'")
        with role_functions.as_their_owners(new):
            self._call("keys", "complete", part="keys")
        self._call("views", "complete", part="views")
        if views := old.column(_FILLED_VIEWS):
            filled = f"oid = ANY ({literal(views)}::regclass[])"
            new.rows(f"UPDATE pg_class SET relispopulated = true WHERE {filled}")
            self._load("pg_class", "relkind", "r", filled, tables=views)
        with role_functions.as_their_owners(new):
            self._call("indexes", "complete", part="indexes")
        self._call("constraints", "complete", part="rest")
        with waiting_for(f"the statistics of {old.connection.info.dbname}", LONGEST):
            self._finish()

    def _prepare(self) -> None:
        old, new = self.old, self.new
        if old.value(f"SELECT {fallback.HAS_OWN_SCHEMA}"):
            with old.transaction(), reactions.unseen(old):
                own = fallback.NAME
                old.rows(f"DROP PUBLICATION IF EXISTS {own}; DROP SCHEMA {own} CASCADE")
        if cron.is_in(old):
            cron.create(new)
        role_functions.disarm(new)
        defaults = settings.defaults(self.copy.side, old)
        stored = replace(defaults, values=_of_all_roles(defaults))
        new.computing = settings.computing(stored.of_role(settings.writer(old, stored)), new)
        settings.share_computing(new)

    def _load(self, table: str, column: str, value: str, where: str, **more: object) -> None:
        """The catalogs of both sides are changed meanwhile, so that derived rows are copied."""
        with (
            _changed(self.old, table, column, value, where),
            _changed(self.new, table, column, value, where),
            role_functions.unchecked(self.new),
        ):
            self._call("rows", "load", skipped=" ".join(cron.HISTORY), **more)

    def _finish(self) -> None:
        new = self.new
        with _changed(new, "pg_event_trigger", "evtenabled", "D", "true"):
            with role_functions.as_their_owners(new):
                try:
                    new.rows("ANALYZE")
                except ServerError as error:  # a role's function has failed; autovacuum goes on
                    if error.is_passing:
                        raise
            if cron.is_in(new):
                new.rows("UPDATE cron.job SET active = false")
            extensions.give_owners(new, extensions.owners(self.old))
            new.rows(_TAKE_SCHEMAS)
            role_functions.put_back(new)

    def _call(self, what: str, verb: str, **more: object) -> None:
        """Run `agent/imports/dump.py` on the copy's machine. Raises `CommandFailed`."""

        def size() -> Iterator[Amount]:
            """In a session of its own, since that of `new` would seem to work."""
            with self.copy.leader.database("postgres") as server:
                hidden = literal(self.new.connection.info.dbname)
                done = server.value(f"SELECT pg_database_size({hidden})")
            yield Amount("restored", done, self.size)

        try:
            done = self.copy.patiently(
                f"the {what} of {self.old.connection.info.dbname}",
                lambda: self._run(verb, more, LONGEST),
                size,
            )
        except NotReady, KeyboardInterrupt:
            with suppress(PgsteadError):
                self._run("clean", {}, _CLEAN_SECONDS)  # this ends the program
            raise
        done.check(
            self.copy.machine,
            hint="nothing was changed; correct that, and run the same command again",
            error=CommandFailed,
        )

    def _run(self, verb: str, more: Mapping[str, object], timeout: float) -> Finished:
        copy, here = self.copy, self.copy.on_machine
        source = conninfo(
            host="/proc/self/cwd",
            port=str(here.port),
            user=here.role,
            dbname=self.old.connection.info.dbname,
            options=f"{pgoptions(self.old.major, **READING)} {UNSEEN}",
        )
        target = {**here.leader, "dbname": self.new.connection.info.dbname}
        options = {
            "programs": here.programs,
            "sockets": here.folder,
            "data": f"{here.folder}/dump",
            "source": source,
            "target": conninfo(**target, application_name=copy.leader.application),
            "major": self.new.major,
            "encoding": self.old.encoding,
            "tablespaces": self.keeps_tablespaces,
        }
        program = agent.command("imports/dump.py", verb, json.dumps({**options, **more}))[1:]
        words = [python(Facts(copy.platform.kind, {})), *program]
        return copy.platform.reach(copy.machine).run(words, timeout=timeout)


def _of_all_roles(defaults: settings.Defaults) -> dict[str, str]:
    """Without the values of the copy's server, which reads no configuration file."""
    stored = (*defaults.of_all, *defaults.of_database)
    return {one.name.lower(): one.value for one in stored if one.role is None}


@contextmanager
def _changed(database: Database, table: str, column: str, value: str, where: str) -> Iterator[None]:
    """Within this, those rows of a catalog have that value."""
    key = "(attrelid, attnum)" if table == "pg_attribute" else "oid"
    former = database.rows(
        f"SELECT {column}::text, array_agg({key}::text) FROM {table} WHERE {where} GROUP BY 1"
    )

    def update(to: str, keys: list[str]) -> None:
        chosen = f"{key}::text IN (SELECT unnest({literal(keys)}::text[]))"
        database.rows(f"UPDATE {table} SET {column} = {literal(to)} WHERE {chosen}")

    if former:
        update(value, [one for _, keys in former for one in keys])
    try:
        yield
    except BaseException:
        with suppress(PgsteadError):  # the first error tells the cause
            for was, keys in former:
                update(was, keys)
        raise
    for was, keys in former:
        update(was, keys)


def _publish(
    server: Database,
    old: Database,
    hidden: str,
    name: str,
    like: properties.Properties,
    *,
    is_open: bool,
) -> None:
    """Give it all of its properties and its name, in one transaction."""
    ((_, is_template),) = old.rows(_OWN_ROW)
    settings.end_sharing(server, hidden)
    server.rows(f"ALTER DATABASE {hidden} ALLOW_CONNECTIONS false")
    server.rows(
        f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{hidden}'"
    )
    with server.transaction():
        server.rows(SILENCE_TRANSACTION)  # a custom setting may be a secret
        properties.give(server, hidden, replace(like, settings=[]), superuser="")
        for role, values in old.rows(_SETTINGS):
            given = {"values": values, "database": hidden, "role": role}
            server.rows(_GIVE_SETTINGS.format(**{key: literal(one) for key, one in given.items()}))
        server.rows(
            f"ALTER DATABASE {hidden} CONNECTION LIMIT {like.connection_limit}"
            f" ALLOW_CONNECTIONS {is_open} IS_TEMPLATE {is_template};"
            f" ALTER DATABASE {hidden} RENAME TO {quote_ident(name)}"
        )
