"""When and how a standby copies a slot, for which Patroni restarts it. For Patroni's process.

Standbys take turns. Patroni also copies a slot again whenever the copy cannot advance for lack of
WAL, and so would restart a new or rebuilt standby for as long as the subscriber is behind.

Patroni copies only the slot's own file. If transactions were running at its `restart_lsn`, decoding
also needs the snapshot of that position, or it skips commits without an error (snapbuild.c).
"""

from __future__ import annotations

import os
import threading
import time
from contextlib import suppress
from copy import copy as duplicate
from types import SimpleNamespace
from typing import Any

from pgstead.agent.common.files import write_durably
from pgstead.agent.patroni.wrapping import has_slot, patroni_module, wrapping
from pgstead.agent.postgres.standby_settings import MEMBER_NAME

_PATIENCE_SECONDS = 60
"""After that, the copy matters more than the commits that it delays."""

_TAKE_TURN = f"""SELECT pg_catalog.pg_try_advisory_lock(1885827956),
ARRAY(SELECT {MEMBER_NAME} FROM pg_catalog.pg_stat_replication),
ARRAY(SELECT ARRAY[slot_name::text, pg_catalog.pg_walfile_name(restart_lsn)]
FROM pg_catalog.pg_replication_slots)"""  # noqa: S608 - made of constants

_SNAPSHOTS = """SELECT file, pg_read_binary_file(file) FROM pg_replication_slots, concat(
'pg_logical/snapshots/', regexp_replace(restart_lsn::text, '/0*(.)', '-\\1'), '.snap') file
WHERE (pg_stat_file(file, true)).size > 0"""


def _is_in_vain(server: Any, slot: str, segment: str | None) -> bool:
    """Whether there is a copy already, and a new one would lack its first segment, too."""
    present = {file[8:] for file in os.listdir(f"{server.data_dir}/pg_wal")}
    has_wal = segment is not None and segment[8:] in present
    return has_slot(server, slot) and not has_wal


def _can_be_spared(name: str, cluster: Any, streaming: list[str]) -> bool:
    """Whether as many others acknowledge commits as are needed, or as there can be."""
    settings = patroni_module("global_config")
    others = {member.name for member in cluster.members if not (member.nosync or member.nofailover)}
    others -= {name, cluster.leader.name}
    ready = others.intersection(streaming)
    if settings.is_quorum_commit_mode:
        ready = {*filter(cluster.sync.matches, ready)}
    return len(ready) >= min(len(others), int(settings.synchronous_node_count))


def _read_snapshots(cursor: Any) -> dict[str, Any]:
    cursor.execute("SET search_path = pg_catalog")
    cursor.execute(_SNAPSHOTS)
    return dict(cursor.fetchall())


def advance_slots_quietly() -> None:
    """PostgreSQL would log six lines for each advance. Patroni logs a failure by itself."""

    @wrapping(patroni_module("postgresql").SlotsHandler)
    def get_local_connection_cursor(connect: Any, slots: Any, **named: Any) -> Any:
        if "options" in named:  # only the session that advances slots has any
            named["options"] += " -c log_min_messages=fatal"
        return connect(slots, **named)


def copy_slots_in_turn() -> None:
    waits_since, copying, postgresql = 0.0, threading.local(), patroni_module("postgresql")
    was_in_vain = False

    @wrapping(postgresql.SlotsHandler)
    def copy_logical_slots(copy: Any, slots: Any, cluster: Any, tags: Any, names: Any) -> None:
        nonlocal waits_since, was_in_vain
        waits_since = waits_since or time.monotonic()
        server = slots._postgresql  # noqa: SLF001
        with slots._get_leader_connection_cursor(cluster.leader) as cursor:  # noqa: SLF001
            with suppress(Exception):  # the leader lacks the slot, or is not promoted yet
                cursor.execute(_TAKE_TURN)
                has_turn, streaming, starts = cursor.fetchone()
                was_in_vain = all(_is_in_vain(server, name, dict(starts)[name]) for name in names)
                if was_in_vain:
                    waits_since = 0.0
                    return
                may_stop = has_turn and _can_be_spared(server.name, cluster, streaming)
                if not may_stop and time.monotonic() < waits_since + _PATIENCE_SECONDS:
                    return  # Patroni tries again in its next round
            waits_since, earlier = 0.0, _read_snapshots(cursor)
            copying.read_snapshots = lambda: {**earlier, **_read_snapshots(cursor)}
            try:
                copy(slots, cluster, tags, names)
            finally:
                del copying.read_snapshots

    @wrapping(postgresql.Postgresql)
    def stop(stop: Any, server: Any, *arguments: Any, **named: Any) -> Any:
        """A slot may have moved before Patroni read it, and the stop removes unused snapshots."""
        snapshots: dict[str, Any] = getattr(copying, "read_snapshots", dict)()
        if is_stopped := stop(server, *arguments, **named):
            for file, content in snapshots.items():
                write_durably(f"{server.data_dir}/{file}", bytes(content))
        return is_stopped

    @wrapping(patroni_module("ha").Ha)
    def touch_member(touch: Any, ha: Any) -> Any:
        """While a task runs, Patroni does not tell that it streams. This one recurs for hours."""
        if was_in_vain and ha._async_executor.scheduled_action == "copy_logical_slots":  # noqa: SLF001
            ha = duplicate(ha)
            ha._async_executor = SimpleNamespace(scheduled_action=None)  # noqa: SLF001
        return touch(ha)
