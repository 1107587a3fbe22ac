"""The agent's task that notes the logical slots which subscribers ask for in vain.

Only the log shows that: such a session ends at once, and no statistic counts it. A subscriber may
try rarely, so a slot stays in the note until it exists, or until somebody tries to drop it. A
subscription does that when it gives up a table or is dropped.
"""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Iterable, Mapping
from typing import Any

from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.health.limits import MISSING_SLOT
from pgstead.agent.patroni.lost_slots import noted
from pgstead.agent.postgres.log_search import LogSearch
from pgstead.agent.postgres.slot_readers import MISSING_SLOTS

_PAUSE, _MOST_SLOTS = 10.0, 100

_NO_SLOT = r'ERROR:  (?:42704: )?replication slot "(\w{1,63})" does not exist$'
_STATEMENT = r"STATEMENT:  (?i:(START_REPLICATION SLOT \S+ LOGICAL )|.*drop_replication_slot)"


@task("missing-slots")
def run_missing_slots(agent: Agent, settings: Mapping[str, Any]) -> None:
    slots = MissingSlots(agent.member.data, **settings)
    while True:
        agent.pause(_PAUSE)
        try:
            slots.update(time.time())
        except (OSError, ValueError) as error:
            agent.report(agent.task, error=f"cannot look for missing slots: {error}")
        else:
            agent.report(agent.task, error=None)


class MissingSlots:
    """`log` is for `LogSearch`."""

    def __init__(self, data: str, **log: str) -> None:
        self._data, self._log = data, LogSearch(f"{_NO_SLOT}|{_STATEMENT}", data, **log)
        self._refused = ""
        """The slot in the last line, whose statement comes in the next."""

    def update(self, now: float) -> None:
        stored, asked = self._document(MISSING_SLOTS), {}
        if os.path.exists(f"{self._data}/standby.signal"):
            self._log.skip()
        else:
            asked = {**stored, **self._requests(self._log.new_lines(), now)}
        lost = noted(self._document("patroni.dynamic.json")) if asked else {}
        missing = {
            name: asked[name]
            for name in sorted(asked, key=asked.__getitem__)[-_MOST_SLOTS:]
            if now - asked[name] < MISSING_SLOT and name not in lost
            if not (
                name.startswith("pgstead_") or os.path.isdir(f"{self._data}/pg_replslot/{name}")
            )
        }
        if missing != stored:
            write_durably(f"{self._data}/{MISSING_SLOTS}", json.dumps(missing), only_writer=True)

    def _document(self, name: str) -> Any:
        return json.loads(read_text(f"{self._data}/{name}") or "{}")

    def _requests(self, lines: Iterable[str], now: float) -> dict[str, float]:
        """When each slot was last asked for; 0 if it was given up."""
        asked = {}
        for line in lines:
            error, statement = re.search(_NO_SLOT, line), re.search(_STATEMENT, line)
            if self._refused and statement and self._refused in line.lower():
                asked[self._refused] = now if statement[1] else 0
            self._refused = error[1] if error else ""
        return asked
