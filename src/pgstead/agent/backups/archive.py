"""The WAL archive, apart from what the shell script does for each segment."""

from __future__ import annotations

import fcntl
import os
import struct
from collections.abc import Iterator
from contextlib import ExitStack, suppress

from pgstead.agent.backups.listing import waiting_files
from pgstead.agent.backups.repository import (
    archive_ids,
    check_answers,
    is_number_taken,
    prepare_stanza,
)
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.common.files import read_text, remove_file
from pgstead.agent.common.wait import wait_for_zero
from pgstead.agent.common.wal import (
    WAL_FILE_NAME,
    parse_lsn,
    segment_begin,
    timeline_ends,
    timeline_of,
)

FLUSH_PATIENCE = 170.0
"""Seconds without an archived file. After failures, PostgreSQL tries again once a minute."""

_UNAVAILABLE_SECONDS = 30

_SLOT_ON_DISK = struct.Struct("=I76xI12xQ")
"""Of ReplicationSlotOnDisk (slot.c), the same from 9.4 on: magic, database, restart_lsn."""

_SLOT_MAGIC = 0x1051CA1


def _segment_bytes(server: Server) -> int:
    return int(server.control().get("Bytes per WAL segment", 0))


def _local_segments(server: Server) -> list[str]:
    return sorted(filter(WAL_FILE_NAME.fullmatch, os.listdir(f"{server.data}/pg_wal")))


def _has_status(server: Server, name: str, status: str) -> bool:
    return os.path.exists(f"{server.data}/pg_wal/archive_status/{name}.{status}")


def _timeline_ends(server: Server) -> dict[int, int]:
    """Where each earlier timeline ended, by the newest history in pg_wal."""
    names = [one for one in os.listdir(f"{server.data}/pg_wal") if one.endswith(".history")]
    text = read_text(f"{server.data}/pg_wal/{max(names)}") if names else ""
    return timeline_ends(text or "")


def _is_past_end(name: str, size: int, ends: dict[int, int]) -> bool:
    """Whether its timeline ended in the segment, or before: `ended` in the shell script."""
    end = ends.get(timeline_of(name))
    return end is not None and segment_begin(name, size) + size > end


def _push_segment(server: Server, name: str) -> None:
    if not is_number_taken(server, name):
        server.backrest("archive-push", f"{server.data}/pg_wal/{name}")


def is_archived(server: Server, name: str) -> bool:
    """Whether the repository has that segment."""
    whole = f"--filter=^{name}-[0-9a-f]{{40}}([.][a-z0-9]+)?$"
    return any(
        server.backrest(
            "repo-ls", f"archive/{server.stanza()}/{one}/{name[:16]}", whole, seconds=60
        )
        for one in archive_ids(server)[-1:]
    )


def archive_missed(server: Server) -> None:
    """Archive a new timeline's history, and the former one's segments that nobody has marked.

    A standby whose leader dies at the very end of a segment has that one whole, but walreceiver
    marks a segment only when it opens the next. Until a checkpoint, recoveries would end there.
    """
    prepare_stanza(server, histories=True)
    size, ends = _segment_bytes(server), _timeline_ends(server)
    for name in _local_segments(server):
        marked = _has_status(server, name, "ready") or _has_status(server, name, "done")
        former = timeline_of(name) == max(ends, default=0)
        if former and not marked and not _is_past_end(name, size, ends):
            _push_segment(server, name)


def check_takes_wal(server: Server) -> None:
    """Raise `Failure` if this is one of two repositories, and has failed for half a minute.

    Nothing waits for it then, since the other one may do. The rule is `unavailable` in the script.
    """
    if server.other and (server.age("trying") or 0) > _UNAVAILABLE_SECONDS:
        raise Failure(f"the {server.repository} repository takes no WAL: {_refusal(server)}")


def _refusal(server: Server) -> str:
    return (read_text(server.note("refusal")) or "").strip() or "it hangs"


def flush_archive(server: Server) -> bool:
    """Wait until all that was written is in this repository. False if the server takes no writes.

    The commit gives any moment until now a later one, without which a recovery could not tell that
    it got there.
    """
    try:
        last = server.sql(
            "SET synchronous_commit = local;"
            " SELECT pg_logical_emit_message(true, 'pgstead', '') AS at \\gset\n"
            "SELECT pg_walfile_name(pg_switch_wal())"
        )
    except Failure:
        return False

    def left() -> int:
        waiting = _waiting_until(server, last)
        if waiting:
            check_takes_wal(server)
        server.report(f"{waiting} left")
        return waiting

    if not wait_for_zero(left, FLUSH_PATIENCE, 0.05):
        check_answers(server)
        raise Failure(f"no WAL was archived for {FLUSH_PATIENCE:g} s: {_refusal(server)}")
    if not is_archived(server, last):
        raise Failure(f"the WAL segment {last} was dropped, and is not in the archive")
    return True


def _waiting_until(server: Server, last: str) -> int:
    is_marked = _has_status(server, last, "ready") or _has_status(server, last, "done")
    waiting = {name for name in waiting_files(server) if name[:24] <= last}
    if not is_marked and os.path.exists(f"{server.data}/pg_wal/{last}"):
        waiting.add(last)
    return len(waiting)


def is_wal_full(server: Server) -> bool:
    """Whether PostgreSQL has no room for another segment."""
    with suppress(OSError):
        disk = os.statvfs(f"{server.data}/pg_wal")
        return disk.f_bavail * disk.f_frsize < _segment_bytes(server)
    return False


def free_wal(server: Server, *, how: str, drops: bool = True) -> str:
    """Remove the segments that recovery does not need, as the next checkpoint would.

    They are archived first: by this server (`push`), or by the leader (`keep`). What no repository
    takes is dropped (`drop`), if the caller `drops`. Gives how the next server is to do it.
    """
    control = server.control()
    if "Latest checkpoint's REDO location" not in control:
        raise Failure("pg_controldata does not tell which WAL is needed")
    size, ends = _segment_bytes(server), _timeline_ends(server)
    needed = min((parse_lsn(control["Latest checkpoint's REDO location"]), *_slot_starts(server)))
    repositories = server.repositories()
    with ExitStack() as locks:
        for each in repositories:
            lock = locks.enter_context(open(each.note("delivering"), "w", encoding="utf-8"))
            fcntl.flock(lock, fcntl.LOCK_EX)
        old = [one for one in _local_segments(server) if segment_begin(one, size) + size <= needed]
        working = [] if how == "drop" else list(filter(_has_archive, repositories))
        for number, name in enumerate(old):
            server.report(f"{len(old) - number} segments left")
            # Patroni removes all statuses before it has a server recover on its own.
            if not _has_status(server, name, "done") and not _is_past_end(name, size, ends):
                has_it = _archived_in(working, name, pushes=how == "push")
                if has_it is None or (working and not has_it):
                    continue
                if not (working or drops):
                    raise Failure("the repository takes no WAL", kind="repository")
                for each in repositories:
                    if each not in working:
                        each.touch("hole")
            _remove_segment(server, name)
    if is_wal_full(server):
        raise Failure("all of its WAL is needed")
    return "keep" if working else "drop"


def _archived_in(working: list[Server], name: str, *, pushes: bool) -> bool | None:
    """Whether one of these repositories has the segment now; those that fail leave the list.

    None if it is gone: with the first room the server starts, and may remove it itself.
    """
    has_it = False
    for server in list(working):
        try:
            if pushes:
                _push_segment(server, name)
            has_it = has_it or pushes or is_archived(server, name)
        except Failure:
            if not os.path.exists(f"{server.data}/pg_wal/{name}"):
                return None
            working.remove(server)
    return has_it


def _remove_segment(server: Server, name: str) -> None:
    for file in (name, f"archive_status/{name}.done", f"archive_status/{name}.ready"):
        remove_file(f"{server.data}/pg_wal/{file}")


def _has_archive(server: Server) -> bool:
    with suppress(Failure):
        return bool(archive_ids(server))
    return False


def _slot_starts(server: Server) -> Iterator[int]:
    """From where logical slots need WAL: without it, their subscribers would lose rows."""
    for slot in os.listdir(f"{server.data}/pg_replslot"):
        file = f"{server.data}/pg_replslot/{slot}/state"
        with suppress(FileNotFoundError), open(file, "rb") as state:
            head = state.read(_SLOT_ON_DISK.size).ljust(_SLOT_ON_DISK.size)
            magic, database, start = _SLOT_ON_DISK.unpack(head)
            if magic != _SLOT_MAGIC:
                raise Failure(f"{file} is not the state of a replication slot")
            if database and start:
                yield start
