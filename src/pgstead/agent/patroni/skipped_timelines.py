"""Timelines that a promotion must skip, since another member or site may have used them.

PostgreSQL takes the first timeline that has no history file (`findNewestTimeLine`). A standby that
finds such a file takes it for the timeline to follow, and cannot start. So only the member that is
being promoted writes them, and only at that moment.
"""

from __future__ import annotations

import json
import os
import re

from pgstead.agent.common.wal import timeline_of

SKIPPED = "pgstead_skipped_timeline"
"""In Patroni's dynamic configuration: the last timeline that a promotion must not take."""


def skip_timelines(data: str, taken: int = 0) -> None:
    """Skip those up to `taken`, and those of the other site."""
    with open(f"{data}/patroni.dynamic.json", encoding="utf-8") as file:
        last = max(json.load(file).get(SKIPPED) or 0, taken)
    names = [one for one in os.listdir(f"{data}/pg_wal") if re.fullmatch(r"\w{8}\.history", one)]
    newest = max(map(timeline_of, names), default=1)
    for timeline in range(last, newest, -1):  # they count only once the lowest is there
        with open(f"{data}/pg_wal/{timeline:08X}.history", "x", encoding="utf-8") as file:
            file.write("# skipped\n")
