"""Close a database to all clients, and open it again. Its owner may do both."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.common.units import some
from pgstead.agent.postgres.subscriptions import OUTAGE_MARK
from pgstead.clusters.imports.cron import SCHEDULER
from pgstead.clusters.imports.sides import NAME, Database, ServerError, literal
from pgstead.errors import Refused
from pgstead.waiting import wait

LEAVING_SECONDS = 10.0

READ_ONLY = "default_transaction_read_only"

# Autovacuum has no user. Senders of logical replication write nothing; without the right to see a
# session's kind, they are known by their slots. pg_cron's scheduler stays, since its jobs cannot
# enter a closed database, and since it may not come back (`cron.dismiss`).
SESSIONS = f"""
FROM pg_stat_activity WHERE datname = {{name}} AND usesysid IS NOT NULL AND pid <> pg_backend_pid()
  AND pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active)
  AND NOT {SCHEDULER}"""

_CLIENTS = f"SELECT DISTINCT usename::text {SESSIONS} AND application_name <> '{NAME}'"

# A session that is still logging in holds this lock, and is not in pg_stat_activity yet.
_ARRIVING = """
SELECT pid, 'a new session' FROM pg_locks JOIN pg_database d ON objid = d.oid
WHERE classid = 'pg_database'::regclass AND datname = {name} AND pid <> pg_backend_pid()"""

_END_OUTAGE = f"""
SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin
WHERE starts_with(roname, '{OUTAGE_MARK}')"""


def is_read_only(server: Database, name: str) -> bool:
    """Whether the database's own setting makes transactions read-only."""
    return bool(
        server.value(
            "SELECT bool_or(split_part(setting, '=', 2)::bool)"
            " FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase,"
            f" unnest(setconfig) AS setting WHERE datname = {literal(name)} AND setrole = 0"
            f" AND starts_with(setting, '{READ_ONLY}=')"
        )
    )


def close(server: Database, name: str, *, keep: Collection[int]) -> None:
    """Refuse new sessions, and end all but those to `keep`. `server` is in another database.

    It also becomes read-only, for the moment in which pgstead lets itself in again. Raises
    `NotReady` if a session stays, and `Refused` for prepared transactions, which may yet commit.
    """
    server.rows(
        f"ALTER DATABASE {quote_ident(name)} ALLOW_CONNECTIONS false;"
        f"ALTER DATABASE {quote_ident(name)} SET {READ_ONLY} = on"
    )
    left: list[str] = []

    def is_empty() -> bool:
        asked = f"{_ARRIVING} UNION ALL SELECT pid, usename::text {SESSIONS}"
        found = [one for one in server.rows(asked.format(name=literal(name))) if one[0] not in keep]
        for pid, _ in found:
            with suppress(ServerError):  # another's session, which may still end by itself
                server.rows(f"SELECT pg_terminate_backend({pid})")
        left[:] = [f"process {pid} of {user}" for pid, user in found]
        return not found

    wait(
        is_empty,
        deadline=LEAVING_SECONDS,
        what=f"the sessions of database {name} to end",
        error=lambda: some(left),
        successes=2,
    )
    refuse_prepared(server, name)


def refuse_prepared(server: Database, name: str, *, older: float = 0) -> None:
    """Raise `Refused` if it has prepared transactions; `older` leaves out so many seconds."""
    asked = f"SELECT gid FROM pg_prepared_xacts WHERE database = {literal(name)}"
    if older:
        asked += f" AND prepared < now() - interval '{older} s'"
    if prepared := server.column(asked):
        raise Refused(
            f"database {name} has prepared transactions: {some(prepared)}",
            hint="commit them or roll them back, and run the command again",
        )


def unlock(server: Database, name: str) -> None:
    """Accept sessions; they are read-only unless they ask otherwise, as pgstead's do."""
    server.rows(f"ALTER DATABASE {quote_ident(name)} ALLOW_CONNECTIONS true")


def reopen(server: Database, name: str, *, read_only: bool) -> None:
    """Undo `close`; `read_only` is what the database was before."""
    setting = f"SET {READ_ONLY} = on" if read_only else f"RESET {READ_ONLY}"
    database = f"ALTER DATABASE {quote_ident(name)}"
    server.rows(f"{database} {setting}; {database} ALLOW_CONNECTIONS true")


def note_outage(target: Database) -> None:
    """Tell the stack's agents that writes stop now: they send an alert if pgstead never returns."""
    target.rows(
        f"{_END_OUTAGE}; SELECT pg_replication_origin_create("
        f"'{OUTAGE_MARK}' || extract(epoch FROM now())::int8)"
    )


def end_outage(target: Database) -> None:
    """Undo `note_outage`, if that was called."""
    target.rows(_END_OUTAGE)


def staying(server: Database, name: str) -> list[str]:
    """The roles that have sessions there which this login could not end."""
    if server.is_superuser:
        return []
    return server.column(
        f"{_CLIENTS.format(name=literal(name))} AND"
        " ((SELECT rolsuper FROM pg_roles WHERE oid = usesysid) OR NOT"
        " (pg_has_role(usesysid, 'USAGE') OR pg_has_role('pg_signal_backend', 'USAGE')))"
    )
