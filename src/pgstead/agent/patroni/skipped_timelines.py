"""Timelines that a promotion must skip, since another member or site may have used them.

PostgreSQL takes the first timeline that has no history file (`findNewestTimeLine`). A standby that
finds such a file takes it for the timeline to follow, and cannot start. So only the member that is
being promoted writes them, and only at that moment. If the promotion breaks off, `postgres.sh.j2`
removes them before the next start.
"""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from pgstead.agent.common.pgdata import read_postmaster
from pgstead.agent.common.wal import timeline_of
from pgstead.agent.daemon.keys import TIMELINE_KEYS

SKIPPED = "pgstead_skipped_timeline"
"""In Patroni's dynamic configuration: the last timeline that a promotion must not take."""

SKIPPED_TIMELINES = 10
"""A lost site takes the next timeline when it starts again, and one more at each failover. Neither
Patroni nor pg_rewind nor a WAL archive can tell two timelines of the same number apart."""

PLACEHOLDER = "# skipped"


def taken_timeline(keys: Mapping[str, Any]) -> tuple[str, int]:
    """Among a cluster's keys in etcd, the one of `TIMELINE_KEYS` that counts, and its number."""
    key = TIMELINE_KEYS + (keys["initialize"].value if "initialize" in keys else "")
    return key, int(keys[key].value) if key in keys else 0


def newest_history(data: str) -> int:
    histories = Path(data, "pg_wal").glob("????????.history")
    return max((timeline_of(file.name) for file in histories), default=1)


def stop_streaming(data: str) -> None:
    """Make the server take its recorded number, however late Patroni promotes it.

    A standby that streams on gets the histories of later promotions, and would take the number
    after those, which nobody has recorded. Patroni puts the setting back when it follows a leader.
    """
    with open(f"{data}/postgresql.conf", "a", encoding="utf-8") as file:
        file.write("\nprimary_conninfo = ''\n")
    os.kill(int(read_postmaster(data).pid), signal.SIGHUP)


def skip_timelines(data: str, taken: int = 0) -> None:
    """Skip those up to `taken`, and those of the other site."""
    with open(f"{data}/patroni.dynamic.json", encoding="utf-8") as file:
        last = max(json.load(file).get(SKIPPED) or 0, taken)
    write_placeholders(data, newest_history(data), last)


def write_placeholders(data: str, newest: int, last: int) -> None:
    """Skip the timelines after `newest`, up to `last`. Standbys ask for each of these files."""
    for timeline in range(last, newest, -1):  # they count only once the lowest is there
        path = f"{data}/pg_wal/{timeline:08X}.history"
        with suppress(FileExistsError), open(path, "x", encoding="utf-8") as file:
            file.write(f"{PLACEHOLDER}\n")
