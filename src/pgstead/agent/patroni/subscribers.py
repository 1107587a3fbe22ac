"""How Patroni treats subscribers and their slots. For Patroni's process.

PostgreSQL holds a subscriber behind the standbys only if its slot has the flag `failover`, and
Patroni leaves such a slot to PostgreSQL's own copying. That gives a former leader no copy until the
subscriber has caught up. So Patroni creates its listed slots with the flag, and still copies them,
unless `sync_replication_slots` is on.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from pgstead.agent.patroni.lost_slots import LOST, guarded
from pgstead.agent.patroni.wrapping import patroni_module, wrapping
from pgstead.agent.postgres.shutdown import SUBSCRIBER_SECONDS, end_subscribers
from pgstead.agent.postgres.standby_settings import HOLDS_SINCE

_CREATE = "pg_create_logical_replication_slot(%s, %s"


def _with_listed_slots(sql: str) -> str:
    """One of Patroni's statements. It also sees the lost slots, so that it drops their copies."""
    cluster = patroni_module("global_config")
    names = (name for key in ("slots", LOST) for name in cluster.get(key) or ())
    listed = ",".join(filter(re.compile(r"\w+").fullmatch, names))
    return sql.replace(_CREATE, f"{_CREATE}, failover => true").replace(
        "NOT failover",
        f"(NOT failover OR NOT synced AND slot_name = ANY('{{{listed}}}')"
        " AND pg_catalog.current_setting('sync_replication_slots') = 'off')",
    )


class _Cursor:
    def __init__(self, cursor: Any) -> None:
        self._cursor = cursor

    def execute(self, sql: str, *arguments: Any) -> None:
        self._cursor.execute(_with_listed_slots(sql), *arguments)

    def __iter__(self) -> Any:
        return iter(self._cursor)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._cursor, name)


def copy_failover_slots() -> None:
    postgresql = patroni_module("postgresql")

    @wrapping(postgresql.Postgresql)
    def _query(query: Any, server: Any, sql: str, *arguments: Any) -> Any:
        return query(server, _with_listed_slots(sql), *arguments)

    @wrapping(patroni_module("postgresql.slots"))
    @contextmanager
    def get_connection_cursor(connect: Any, **options: Any) -> Iterator[Any]:
        with connect(**options) as cursor:
            yield _Cursor(cursor) if cursor.connection.server_version >= HOLDS_SINCE else cursor


def keep_unlisted_slots() -> None:
    """Patroni would drop them while they are inactive, as a table's is during its first copy."""

    @wrapping(patroni_module("postgresql").SlotsHandler)
    def ignore_replication_slot(ignores: Any, slots: Any, cluster: Any, name: str) -> bool:
        slot, server = slots._replication_slots[name], slots._postgresql  # noqa: SLF001
        is_lost = name in (patroni_module("global_config").get(LOST) or ())
        works = slot["type"] == "logical" and slot.get("wal_status") != "lost" and not is_lost
        is_kept = works and not name.startswith("pgstead_") and server.is_primary()
        return bool(is_kept or ignores(slots, cluster, name))


def leave_dropped_slots() -> None:
    """Patroni would recreate a guarded slot before `dropped_slots.py` has given it up."""
    seen_in: dict[str, Any] = {}

    @wrapping(patroni_module("postgresql").SlotsHandler)
    def _ensure_logical_slots_primary(ensure: Any, slots: Any, wanted: Any) -> None:
        postmaster, there = slots._postgresql.is_running(), slots._replication_slots  # noqa: SLF001
        before = dict(seen_in)
        seen_in.clear()
        for name in guarded(patroni_module("global_config")):
            if there.get(name, {}).get("datoid"):
                seen_in[name] = postmaster
            elif name in before and before[name] == postmaster:
                seen_in[name] = postmaster
                wanted.pop(name, None)
                slots.schedule()
        ensure(slots, wanted)


def stop_without_subscribers() -> None:
    @wrapping(patroni_module("postgresql").PostmasterProcess)
    def signal_stop(stop: Any, postmaster: Any, *arguments: Any) -> Any:
        with suppress(RuntimeError):  # no thread can start
            timer = threading.Timer(SUBSCRIBER_SECONDS, end_subscribers, [postmaster.pid])
            timer.daemon = True
            timer.start()
        return stop(postmaster, *arguments)
