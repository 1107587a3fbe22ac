"""Keeps other receivers of WAL from acknowledging in a member's name. For Patroni's process.

PostgreSQL knows a standby only by its `application_name`. A member is the one that also reads from
its own slot. Any other is disconnected if it counts for commits. It may come back at once, so its
name stays out of `synchronous_standby_names` unless commits need the member.
"""

from __future__ import annotations

import time
from typing import Any

from pgstead.agent.patroni.wrapping import patroni_module, read_roster, wrapping

BORROWED: dict[str, float] = {}
"""The members whose names others have used lately, and until when that is remembered."""

_MEMORY_SECONDS = 60

_SLOT_READER = "SELECT active_pid FROM pg_catalog.pg_replication_slots WHERE slot_name = %s"

_DISCONNECT = """SELECT CASE WHEN sync_priority > 0 THEN pg_catalog.pg_terminate_backend(pid) END
FROM pg_catalog.pg_stat_replication WHERE pid = %s"""


def _is_namesake(server: Any, pid: int, member: str) -> bool:
    """The second query also tells whether the sender has merely ended since Patroni saw it."""
    slot = patroni_module("dcs").slot_name_from_member_name(member)
    if (pid,) in server.query(_SLOT_READER, slot):
        return False
    for (is_disconnected,) in server.query(_DISCONNECT, pid):
        BORROWED[member] = time.monotonic() + _MEMORY_SECONDS
        if is_disconnected:
            patroni_module("ha").logger.warning("disconnected a namesake of %s", member)
    return True


def keep_namesakes_out() -> None:
    genuine: set[int] = set()

    @wrapping(patroni_module("postgresql").Postgresql)
    def pg_stat_replication(read: Any, server: Any) -> Any:
        """Patroni chooses the synchronous standbys from these rows."""
        nonlocal genuine
        cluster, roster, rows = patroni_module("global_config"), read_roster(), []
        members = {name.lower(): name for name in roster["addresses"] if cluster.use_slots}
        known, genuine = genuine, set()
        for row in read(server):
            pid, member = row["pid"], members.get(str(row["application_name"]).lower())
            if not member:
                rows.append(row)
            elif pid in known or not _is_namesake(server, pid, member):
                genuine.add(pid)
                rows.append(row)
        for name in [name for name, until in BORROWED.items() if until < time.monotonic()]:
            del BORROWED[name]
        eligible = {*members.values()}.difference(roster["never_lead"], BORROWED)
        others = [row for row in rows if row["application_name"] in eligible]
        return others if BORROWED and len(others) >= cluster.synchronous_node_count else rows
