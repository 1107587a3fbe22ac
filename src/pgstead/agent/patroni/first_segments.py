"""The first segment of a timeline whose leader was lost at once. For Patroni's process.

That segment repeats the former timeline up to the fork, and PostgreSQL prefers it to the former
one's. A standby that has received only a part of it panics when it is promoted. After a restart, it
does not become consistent, or reports less WAL than it has acknowledged. A new leader that lacks
the segment cannot send the former timeline's end to a standby that lags.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Any

from pgstead.agent.common.wal import segment_at, timeline_ends, timeline_of
from pgstead.agent.patroni.wrapping import patroni_module, wrapping


def _segment_size(folder: Path) -> int:
    return max(folder.glob("?" * 24)).stat().st_size


def complete_first_segments(data: str) -> None:
    """A standby asks for a timeline only when it has all of the former one."""
    folder, size = Path(data, "pg_wal"), 0
    for history in sorted(folder.glob("????????.history")):
        with suppress(OSError, ValueError):  # the segments are gone, or the timeline was skipped
            size = size or _segment_size(folder)
            ends = timeline_ends(history.read_text("latin-1"))
            fork = ends[max(ends)]
            with open(folder / segment_at(timeline_of(history.name), fork, size), "r+b") as file:
                if not any(os.pread(file.fileno(), 64, fork % size)):
                    former = min(timeline for timeline in ends if ends[timeline] >= fork)
                    wal = (folder / segment_at(former, fork, size)).read_bytes()
                    file.write(wal[: fork % size])


def add_first_segments(data: str) -> None:
    """Only after a promotion: a standby that has read such a file cannot go back a timeline."""
    folder = Path(data, "pg_wal")
    with suppress(OSError, ValueError):
        history = max(folder.glob("????????.history"))
        ends = timeline_ends(history.read_text("latin-1"))
        fork, size = ends[max(ends)], _segment_size(folder)
        for begin, timeline in zip(ends.values(), [*ends][1:]):
            name = segment_at(timeline, fork, size)
            if begin // size == fork // size and not (folder / name).exists():
                wal = (folder / segment_at(timeline_of(history.name), fork, size)).read_bytes()
                (folder / f"archive_status/{name}.done").touch()
                (folder / name).write_bytes(wal[: fork % size].ljust(size, b"\0"))


def mend_first_segments() -> None:
    postgresql = patroni_module("postgresql").Postgresql

    @wrapping(postgresql)
    def start(start: Any, server: Any, *arguments: Any, **named: Any) -> Any:
        complete_first_segments(server.data_dir)
        return start(server, *arguments, **named)

    @wrapping(postgresql)
    def _pre_promote(guard: Any, server: Any) -> Any:
        is_proved = guard(server)
        complete_first_segments(server.data_dir)
        return is_proved

    @wrapping(postgresql)
    def set_role(set_role: Any, server: Any, role: str) -> None:
        if role == "primary" and getattr(server, "_role", None) == "promoted":
            add_first_segments(server.data_dir)
        set_role(server, role)
