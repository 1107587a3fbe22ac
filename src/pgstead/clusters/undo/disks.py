"""Whether the members' disks have room for what comes back."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import ExitStack

from pgstead.agent.common.units import format_size
from pgstead.clusters.imports.sides import Database, ServerError, literal
from pgstead.clusters.undo.old_copy import OldCopy
from pgstead.errors import Refused

_RESERVE = 256 << 20


def check_room(copy: OldCopy, leader: Database, needs: Mapping[str, int], written: int) -> None:
    """Raise `Refused` unless the bytes fit in these folders, and the WAL for what is `written`.

    Standbys get only what is written, and commits would stop if their disks filled up.
    """
    wal = min(written, 2 * leader.value("SELECT pg_size_bytes(current_setting('max_wal_size'))"))
    _check_server(leader, "the leader", {**needs, "pg_wal": wal})
    replayed = {folder: min(size, written) for folder, size in needs.items()}
    for side in copy.standbys:
        with ExitStack() as opened:
            try:
                standby = opened.enter_context(side.database("postgres", connect_timeout="5"))
            except ServerError:
                continue  # one that is down must not keep a mistake from being undone
            _check_server(standby, side.title, {**replayed, "pg_wal": wal})


def _check_server(server: Database, name: str, needs: Mapping[str, int]) -> None:
    disks = _disks(server, list(needs))
    for mount, free in dict(disks.values()).items():
        need = _RESERVE + sum(size for folder, size in needs.items() if disks[folder][0] == mount)
        if need > free:
            raise Refused(
                f"that takes {format_size(need)} on {name}'s disk {mount}, with its WAL and a"
                f" reserve, and {format_size(free)} are free",
                hint="nothing was changed; make room, or grow the disk",
            )


def _disks(server: Database, folders: list[str]) -> dict[str, tuple[str, int]]:
    """The mount point and the free bytes of each folder."""
    # A standby cannot copy a program's output into a table. Backups leave this folder out.
    file = f"pg_stat_tmp/undo.{server.pid}"
    program = f"df -Pk {' '.join(f'{folder}/' for folder in folders)} > {file}"
    server.rows(f"COPY (SELECT WHERE false) TO PROGRAM {literal(program)}")
    lines = server.value(f"SELECT pg_read_file({literal(file)})").splitlines()[1:]
    server.rows(f"COPY (SELECT WHERE false) TO PROGRAM 'rm -f {file}'")
    found = (re.split(r" (\d+) +\S+% +", line, maxsplit=1) for line in lines)
    return {
        folder: (mount, int(free) << 10)
        for folder, (_, free, mount) in zip(folders, found, strict=True)
    }


def folder_of(leader: Database, tablespace: str | None = None) -> str:
    """That of a tablespace; of the database's default one if there is none of that name."""
    return str(
        leader.value(
            "SELECT CASE WHEN oid < 16384 THEN 'base' ELSE 'pg_tblspc/' || oid END"
            f" FROM pg_tablespace WHERE spcname = {literal(tablespace or '')} OR oid = (SELECT"
            " dattablespace FROM pg_database WHERE datname = current_database())"
            f" ORDER BY spcname = {literal(tablespace or '')} DESC"
        )
    )
