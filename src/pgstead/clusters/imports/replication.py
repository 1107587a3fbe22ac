"""The publication, slot and subscription by which a copy follows its source."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import starmap
from typing import Any

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.postgres.log_settings import SILENCE_TRANSACTION
from pgstead.agent.upgrades import fallback
from pgstead.clients.postgres import SERVER_MESSAGE_MARK
from pgstead.clusters.backups.calls import LONGEST
from pgstead.clusters.imports import contents
from pgstead.clusters.imports.catalog import UNIQUE_INDEX, Table
from pgstead.clusters.imports.sides import NAME, Database, ServerError, Side, literal
from pgstead.errors import NotReady
from pgstead.waiting import pause, wait, waiting_for

LOCK = "100ms"
"""How long the source's sessions may have to queue behind a lock that pgstead waits for."""

LOCK_SECONDS, SLOT_SECONDS = 120.0, 600
PAUSE_SECONDS = 0.5
"""How long a table's writers may wait for the copy to catch up, before it is compared."""

ATTEMPTS = 20
STALL_SECONDS = 30.0
"""A copy that applies nothing for so long is not merely behind."""

SMALL = 64 << 20
"""Up to so many bytes, a table is first compared without pausing its writers."""

_OLDEST_WRITER = """
SELECT pid FROM pg_stat_activity WHERE backend_xid IS NOT NULL ORDER BY age(backend_xid) DESC"""

_CURRENCY = f"""
INSERT INTO {fallback.NAME}.functions SELECT oid, proconfig FROM pg_proc
WHERE oid >= 16384 AND proconfig IS NOT NULL
  AND oid NOT IN (SELECT id FROM {fallback.NAME}.functions);
UPDATE pg_proc SET proconfig = ('lc_monetary=' || {{}}) || proconfig
WHERE oid IN (SELECT id FROM {fallback.NAME}.functions)"""

_LOCK_NOT_AVAILABLE = "55P03"
_IDENTITIES = {"d": "DEFAULT", "n": "NOTHING", "i": "NOTHING"}
"""A table whose identity is an index that was dropped behaves as one without."""

_WITH_IDENTITY = "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'r' AND relreplident = "

# The tables whose rows the copy finds by a unique index that is not their key.
_INDEXED = f"""SET jit = off;
SELECT * FROM (
  SELECT oid::regclass::text, (SELECT quote_ident(relname) FROM pg_class WHERE oid = {UNIQUE_INDEX})
  FROM {fallback.PUBLISHED} WHERE key IS NULL AND {{chosen}}) AS tables (name, index)
WHERE index IS NOT NULL"""


class Stalled(NotReady):
    """The copy does not apply what the source sends."""


@dataclass(frozen=True, slots=True)
class Slot:
    """Bytes of WAL that the copy is `behind`, and that the source has `kept` for it."""

    lost: bool
    behind: int
    kept: int


def gently(source: Database, statement: str) -> None:
    """Run a statement whose lock must not hold up the application; tries again while it would."""

    def ran() -> bool:
        try:
            source.rows(f"SET LOCAL lock_timeout = '{LOCK}'; {statement}")
        except ServerError as error:
            if error.code != _LOCK_NOT_AVAILABLE:
                raise
            return False
        return True

    what = f"a lock in {source.title}"
    wait(ran, deadline=LOCK_SECONDS, what=what, error=lambda: statement, interval=(0.3, 1.0))


def refusal(source: Side, database: str) -> str:
    """Why the source takes no replication connection; empty if it does."""
    try:
        with source.database(database, replication="database"):
            return ""
    except ServerError as error:
        said = error.message.rpartition(SERVER_MESSAGE_MARK)[2]
    if re.search("to start (walsender|WAL sender)", said):
        return f"the login needs REPLICATION ({said})"
    return f"it refuses a replication connection ({said})"


def identity_changes(source: Database, tables: Sequence[Table]) -> Iterator[str]:
    """What `publish` changes of these tables, in words."""
    indexes = dict(source.rows(_INDEXED.format(chosen="true")))
    names = [one.name for one in tables if one.needs_identity]
    if keyless := ", ".join(one for one in names if one not in indexes):
        yield f"REPLICA IDENTITY FULL for tables without a key: {keyless}"
    if indexed := ", ".join(f"{one} ({indexes[one]})" for one in names if one in indexes):
        yield f"REPLICA IDENTITY FULL for tables whose copy uses a unique index: {indexed}"


def publish(source: Database, tables: Sequence[Table]) -> None:
    """Publish these tables, by name: one that is created later must not refuse updates.

    A unique index is the identity only in the copy. PostgreSQL lets anyone drop such an index, as
    migrations do, and a published table refuses all updates from then on.
    """
    for table in (one for one in tables if one.needs_identity):
        gently(source, f"ALTER TABLE ONLY {table.name} REPLICA IDENTITY FULL")
    # Its locks block no writes, and autovacuum gives way to them after a second.
    source.rows(
        f"SET LOCAL lock_timeout = '{LOCK_SECONDS:.0f}s'; CREATE PUBLICATION {NAME}"
        f" FOR TABLE {', '.join(f'ONLY {one.name}' for one in tables)}"
    )


def refusing_updates(source: Database) -> list[str]:
    """The published tables that have lost their key since."""
    return source.column(
        f"SET jit = off; SELECT oid::regclass::text FROM {fallback.PUBLISHED}"
        " WHERE identity IS NULL AND relreplident <> 'f' AND oid IN (SELECT prrelid"
        " FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid"
        f" WHERE pubname = '{NAME}') ORDER BY 1"
    )


def unpublish(database: Database, identities: Mapping[str, str]) -> None:
    """Undo `publish`; `identities` are what the tables had before. A user's later choice stays."""
    database.rows(f"DROP PUBLICATION IF EXISTS {NAME}")
    for table in database.column(f"{_WITH_IDENTITY} 'f'"):
        if table in identities:
            gently(database, _set_identity(table, _IDENTITIES[identities[table]]))


def restore_identities(source: Database, copy: Database, identities: Mapping[str, str]) -> None:
    """Give the copy's tables the replica identities that the source's had before the import."""
    whole = set(source.column(f"{_WITH_IDENTITY} 'f'"))
    wanted = {table: "FULL" for table in copy.column(f"{_WITH_IDENTITY} 'i'") if table in whole}
    wanted |= {table: _IDENTITIES[was] for table, was in identities.items()}
    if wanted:
        gently(copy, "".join(starmap(_set_identity, wanted.items())))


def _set_identity(table: str, identity: str) -> str:
    return f"ALTER TABLE IF EXISTS ONLY {table} REPLICA IDENTITY {identity};"


@contextmanager
def first_snapshot(source: Side, database: str, name: str) -> Iterator[str]:
    """A snapshot, and a slot with all later changes. The slot goes if pgstead dies meanwhile."""
    with source.database(database, replication="database") as sender:
        sender.rows(f"SET lock_timeout = '{SLOT_SECONDS}s'")
        oldest = sender.value(_OLDEST_WRITER)
        what = "the source's open transactions to end"
        with waiting_for(f"{what} (process {oldest})" if oldest else what, SLOT_SECONDS):
            ((_, _, snapshot, _),) = sender.rows(
                f"CREATE_REPLICATION_SLOT {name}_first TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT"
            )
        yield snapshot


def subscribe(source: Database, copy: Database, name: str, conninfo: str) -> None:
    """Keep the slot of `first_snapshot`. A commit is confirmed only once a standby has it."""
    with copy.transaction():
        copy.rows(SILENCE_TRANSACTION)
        copy.rows(
            f"CREATE SUBSCRIPTION {name} CONNECTION {literal(conninfo)} PUBLICATION {NAME} WITH"
            " (create_slot = false, copy_data = false, enabled = false, synchronous_commit = on)"
        )
    source.rows(f"SELECT pg_copy_logical_replication_slot('{name}_first', '{name}', false)")


def follow(copy: Database, name: str, conninfo: str) -> None:
    """Have the copy apply changes, without the checks and triggers that the source has run."""
    with copy.transaction():
        copy.rows(SILENCE_TRANSACTION)
        if not _has_noted(copy, "relations"):
            tighten(copy)
            _use_indexes(copy)
            _relax(copy, fallback.RELAX)
        copy.rows(f"ALTER SUBSCRIPTION {name} CONNECTION {literal(conninfo)}")
        # At the level debug1, the subscription's worker logs its connection string.
        copy.rows(f"{_alter_worker(copy)} SET log_min_messages = warning")
        copy.rows(f"ALTER SUBSCRIPTION {name} ENABLE")


def _relax(copy: Database, statements: str) -> None:
    """Rows are read with the currency of C, so only functions can have the application's."""
    currency = copy.computing.get("lc_monetary", "C")
    copy.rows(statements + ("" if currency == "C" else _CURRENCY.format(literal(currency))))


def _use_indexes(copy: Database) -> None:
    """Before PostgreSQL 16, the worker would read the whole table for each changed row."""
    subscribed = "oid IN (SELECT srrelid FROM pg_subscription_rel)"
    for table, index in copy.rows(_INDEXED.format(chosen=subscribed)):
        copy.rows(_set_identity(table, f"USING INDEX {index}"))


def _alter_worker(copy: Database) -> str:
    """The start of a statement that changes a setting of the subscription's worker."""
    return f"ALTER ROLE CURRENT_USER IN DATABASE {quote_ident(copy.connection.info.dbname)}"


def _has_noted(copy: Database, what: str) -> bool:
    noted = f"to_regclass('{fallback.NAME}.{what}') IS NOT NULL"
    return bool(copy.value(f"SELECT {fallback.HAS_OWN_SCHEMA} AND {noted}"))


def tighten(copy: Database) -> None:
    """Bring back checks, triggers and functions as the source has them."""
    undoing = {"relations": fallback.RESTORE_RELATIONS, "functions": fallback.RESTORE_FUNCTIONS}
    needed = "".join(undo for what, undo in undoing.items() if _has_noted(copy, what))
    copy.rows(f"{needed}DROP SCHEMA IF EXISTS {fallback.NAME} CASCADE")


def _is_subscribed(copy: Database, name: str) -> bool:
    return bool(copy.value(f"SELECT true FROM pg_subscription WHERE subname = '{name}'"))


def halt(copy: Database, name: str) -> None:
    """Undo `follow`."""
    if _is_subscribed(copy, name):
        copy.rows(f"ALTER SUBSCRIPTION {name} DISABLE")
        worker = (
            f"SELECT pg_terminate_backend(pid) FROM pg_stat_subscription WHERE subname = '{name}'"
        )
        wait(lambda: not copy.value(worker), deadline=STALL_SECONDS, what="the copy to stop")
        copy.rows(f"{_alter_worker(copy)} RESET log_min_messages")
    tighten(copy)


@contextmanager
def unchecked(copy: Database) -> Iterator[None]:
    """Take rows without the checks that the source has run: they would run as the superuser."""
    _relax(copy, fallback.RELAX)
    yield
    tighten(copy)


@contextmanager
def finding_functions(copy: Database) -> Iterator[None]:
    """Let checks and indexes find the functions that they call: pg_restore has no search path."""
    _relax(copy, f"CREATE SCHEMA {fallback.NAME}; {fallback.RELAX_FUNCTIONS}")
    yield
    tighten(copy)


def unsubscribe(copy: Database, name: str) -> None:
    """Remove the subscription, without asking the source."""
    halt(copy, name)
    if _is_subscribed(copy, name):
        copy.rows(f"ALTER SUBSCRIPTION {name} SET (slot_name = NONE); DROP SUBSCRIPTION {name}")


def slot(source: Database, name: str) -> Slot | None:
    """The slot of that name; None if there is none."""
    found = source.rows(
        'SELECT restart_lsn IS NULL OR to_jsonb(s) @> \'{"wal_status": "lost"}\','
        " greatest(pg_current_wal_lsn() - confirmed_flush_lsn, 0)::int8,"
        " greatest(pg_current_wal_lsn() - restart_lsn, 0)::int8"
        f" FROM pg_replication_slots s WHERE slot_name = '{name}'"
    )
    return Slot(*found[0]) if found else None


def drop_slots(source: Database, name: str) -> None:
    """Remove the slot, and the first one of a pgstead that is still running."""
    ours = f"FROM pg_replication_slots WHERE starts_with(slot_name, '{name}')"

    def is_gone() -> bool:
        with suppress(ServerError):  # a sender that has just come back; the last look fails alone
            source.rows(f"SELECT pg_terminate_backend(active_pid) {ours}")
            source.rows(f"SELECT pg_drop_replication_slot(slot_name) {ours} AND NOT active")
        return not source.value(f"SELECT count(*) {ours}")

    wait(is_gone, deadline=STALL_SECONDS, what=f"slot {name} of the source to be dropped")


def _mark(source: Database) -> str:
    """A position after all commits so far. Its own commit flushes them, so that they are sent."""
    return str(source.value(f"SELECT pg_logical_emit_message(true, '{NAME}', '')"))


def _has_applied(copy: Database, name: str, mark: str) -> bool:
    """The worker takes a message only when it has committed the transactions before it."""
    asked = f"SELECT received_lsn >= '{mark}' FROM pg_stat_subscription WHERE subname = '{name}'"
    return bool(copy.value(asked))


def catch_up(source: Database, copy: Database, name: str, *, within: float = LONGEST) -> None:
    """Wait until the copy has all that is committed now. Raises `NotReady` if it gets nowhere."""
    mark = _mark(source)
    # A worker that fails comes back with another pid, and never gets further. While the source
    # decodes a long transaction, only its keepalives move.
    asked = f"SELECT pid, received_lsn FROM pg_stat_subscription WHERE subname = '{name}'"
    last, since = copy.rows(asked)[0], time.monotonic()

    def has_applied() -> bool:
        nonlocal last, since
        if _has_applied(copy, name, mark):
            return True
        now = copy.rows(asked)[0]
        if now[0] is not None and now[0] == last[0] and _works(copy, now, last):
            since = time.monotonic()
        last = now
        if time.monotonic() - since > STALL_SECONDS:
            raise Stalled(
                f"{copy.title} does not apply the source's changes",
                hint="the leader's log says why (`pgstead logs`). `pgstead import --back` removes"
                " the copy and what was changed in the source; then you can begin again",
            )
        return False

    wait(has_applied, deadline=within, what="the copy to catch up")


def _works(copy: Database, now: tuple[Any, ...], last: tuple[Any, ...]) -> bool:
    """Whether a worker that has outlived a first error gets or applies anything."""
    asked = (
        "SELECT xact_start IS NOT NULL FROM pg_stat_activity"
        f" WHERE pid = {now[0]} AND backend_start < now() - interval '3 s'"
    )
    busy = copy.value(asked)
    return busy is not None and (busy or now != last)


def is_equal_now(
    source: Database, locker: Database, copy: Database, name: str, table: Table
) -> bool | None:
    """Compare a table while it is written to; None if its writers could not be paused.

    Its writers wait only until the copy has caught up, and both sides have taken a snapshot.
    `locker` is a second session in the source.
    """
    if table.size < SMALL and contents.are_equal(source, copy, table):
        return True
    for _ in range(ATTEMPTS):
        catch_up(source, copy, name)
        if _pause_for_snapshots(source, locker, copy, name, table):
            try:
                return contents.are_equal(source, copy, table)
            finally:
                for one in (source, copy):
                    one.rows("ROLLBACK")
        pause(PAUSE_SECONDS)
    return None


def _pause_for_snapshots(
    source: Database, locker: Database, copy: Database, name: str, table: Table
) -> bool:
    try:
        with locker.transaction():
            # The server ends the pause by itself if pgstead hangs.
            locker.rows(
                f"SET LOCAL lock_timeout = '{LOCK}';"
                " SET LOCAL idle_in_transaction_session_timeout = '2s';"
                f" LOCK ONLY {table.name} IN SHARE MODE"
            )
            mark = _mark(source)
            wait(
                lambda: _has_applied(copy, name, mark),
                deadline=PAUSE_SECONDS,
                what="the copy to catch up",
                interval=(0.002, 0.02),
            )
            for one in (source, copy):
                one.rows("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    except NotReady:
        return False
    except ServerError as error:
        if error.code != _LOCK_NOT_AVAILABLE:
            raise
        return False
    return True
