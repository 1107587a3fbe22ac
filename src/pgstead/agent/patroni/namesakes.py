"""Keeps other receivers of WAL from acknowledging in a member's name. For Patroni's process.

PostgreSQL knows a standby only by its `application_name`. A member is the one that also reads from
its own slot. Any other is disconnected if it counts for commits. It may come back at once, so the
member gets an alias, and only that counts. The standbys read this in the leader's key of `members`,
and so the next leader knows it too. Patroni is told only the members' own names.
"""

from __future__ import annotations

import time
from typing import Any

from pgstead.agent.patroni.wrapping import patroni_module, read_roster, wrapping
from pgstead.agent.postgres.standby_settings import ALIAS, NAMESAKES

BORROWED: dict[str, float] = {}
"""The members whose names others have used lately, and when that was last seen."""

_ALIASED: set[str] = set()
"""The standbys that stream under their aliases. One whose Patroni is down cannot change back."""

_MEMORY_SECONDS = 3600

_SLOT_READER = "SELECT active_pid FROM pg_catalog.pg_replication_slots WHERE slot_name = %s"

_DISCONNECT = """SELECT CASE WHEN sync_priority > 0 THEN pg_catalog.pg_terminate_backend(pid) END
FROM pg_catalog.pg_stat_replication WHERE pid = %s"""


def streaming_name(member: str) -> str:
    return member + ALIAS * (member in BORROWED or member in _ALIASED)


def _is_namesake(server: Any, pid: int, member: str) -> bool:
    """The second query also tells whether the sender has merely ended since Patroni saw it."""
    slot = patroni_module("dcs").slot_name_from_member_name(member)
    if (pid,) in server.query(_SLOT_READER, slot):
        return False
    for (is_disconnected,) in server.query(_DISCONNECT, pid):
        BORROWED[member] = time.monotonic()
        if is_disconnected:
            patroni_module("ha").logger.warning("disconnected a namesake of %s", member)
    return True


def _member_called(name: str) -> str:
    members = read_roster()["addresses"] if patroni_module("global_config").use_slots else ()
    name = name.lower().removesuffix(ALIAS)
    return next((member for member in members if member.lower() == name), "")


def keep_namesakes_out() -> None:
    genuine: dict[int, str] = {}

    @wrapping(patroni_module("postgresql").Postgresql)
    def pg_stat_replication(read: Any, server: Any) -> Any:
        """Patroni chooses the synchronous standbys from these rows."""
        nonlocal genuine
        known, genuine, rows, senders = genuine, {}, [], read(server)
        _ALIASED.clear()
        for row in senders:
            pid, name = row["pid"], str(row["application_name"])
            if not (member := known.get(pid) or _member_called(name)):
                rows.append(row)
            elif pid in known or not _is_namesake(server, pid, member):
                genuine[pid] = member
                if name.endswith(ALIAS):
                    _ALIASED.add(member)
                if name == streaming_name(member):
                    rows.append({**row, "application_name": member})
        for name, seen in [*BORROWED.items()]:
            if time.monotonic() - seen > _MEMORY_SECONDS:
                del BORROWED[name]
        return rows


def share_aliases() -> None:
    @wrapping(patroni_module("dcs.etcd3").Etcd3)
    def touch_member(touch: Any, etcd: Any, data: Any) -> Any:
        return touch(etcd, {**data, NAMESAKES: sorted(BORROWED)} if BORROWED else data)

    @wrapping(patroni_module("postgresql").ConfigHandler)
    def primary_conninfo_params(build: Any, config: Any, leader: Any) -> Any:
        if parameters := build(config, leader):
            BORROWED.clear()
            BORROWED.update(dict.fromkeys(leader.data.get(NAMESAKES, ()), time.monotonic()))
            parameters["application_name"] = streaming_name(parameters["application_name"])
        return parameters
