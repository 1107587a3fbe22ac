"""Timelines that a promotion must skip, since another member or site may have used them.

PostgreSQL takes the first timeline that has no history file (`findNewestTimeLine`). A standby that
finds such a file takes it for the timeline to follow, and cannot start. So only the member that is
being promoted writes them, and only at that moment. If the promotion breaks off, `postgres.sh.j2`
removes them before the next start.
"""

from __future__ import annotations

import json
from pathlib import Path

from pgstead.agent.common.wal import timeline_of

SKIPPED = "pgstead_skipped_timeline"
"""In Patroni's dynamic configuration: the last timeline that a promotion must not take."""

PLACEHOLDER = "# skipped"


def skip_timelines(data: str, taken: int = 0) -> None:
    """Skip those up to `taken`, and those of the other site."""
    with open(f"{data}/patroni.dynamic.json", encoding="utf-8") as file:
        last = max(json.load(file).get(SKIPPED) or 0, taken)
    histories = Path(data, "pg_wal").glob("????????.history")
    newest = max((timeline_of(file.name) for file in histories), default=1)
    write_placeholders(data, newest, last)


def write_placeholders(data: str, newest: int, last: int) -> None:
    """Skip the timelines after `newest`, up to `last`. Standbys ask for each of these files."""
    for timeline in range(last, newest, -1):  # they count only once the lowest is there
        with open(f"{data}/pg_wal/{timeline:08X}.history", "x", encoding="utf-8") as file:
            file.write(f"{PLACEHOLDER}\n")
