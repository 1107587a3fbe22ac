"""Whether the statement of a PostgreSQL session makes progress, as a second session sees it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, LiteralString

from pgstead.errors import ClientError
from pgstead.waiting import Wait, pause

# PostgreSQL reports no progress of these statements, nor of an immediate checkpoint. So the
# kernel's counters of the process that does the work stand in: they stop when it hangs. Without
# /proc, a process that waits for nothing counts as working.
_ACTIVITY = """
select worker.backend_type, concat_ws(' ', session.wait_event_type, session.wait_event),
  pg_blocking_pids(session.pid),
  case when worker.pid is not null then coalesce(
    nullif(
      coalesce(pg_read_binary_file('/proc/' || worker.pid || '/stat', 0, 4096, true), '')
      || coalesce(pg_read_binary_file('/proc/' || worker.pid || '/schedstat', 0, 4096, true), ''),
      '')::text,
    worker.wait_event, clock_timestamp()::text) end
from pg_stat_activity as session left join pg_stat_activity as worker on case
  when session.wait_event in ('CheckpointStart', 'CheckpointDone')
    then worker.backend_type = 'checkpointer'
  when session.wait_event_type in ('Lock', 'IPC', 'Client') then false
  else worker.pid = session.pid end
where session.pid = %s
"""


@dataclass
class StatementProgress:
    """Follows the session with that `pid`, and says in `shown` what it does.

    `rows` runs a statement in another session of the same server. `obstacle` is why it made no
    progress when it was last asked.
    """

    pid: int
    rows: Callable[[LiteralString, int], list[tuple[Any, ...]]]
    shown: Wait
    obstacle: str = ""
    _counters: str | None = None

    def has_moved(self) -> bool:
        """Whether it has worked since the last call. Raises `Interrupted`, as any wait does."""
        pause(0)
        try:
            self.obstacle = self._find_obstacle()
        except ClientError as error:
            self.obstacle = error.message
        self.shown.reason = self.obstacle or "the server is working"
        return not self.obstacle

    def _find_obstacle(self) -> str:
        activity = self.rows(_ACTIVITY, self.pid)
        if not activity:
            return "its session has ended"
        worker, event, blockers, counters = activity[0]
        before, self._counters = self._counters, counters
        if blockers:
            return f"process {blockers[0]} holds a lock"
        if counters not in (None, before):
            return ""
        return (
            "a checkpoint is stuck" if worker == "checkpointer" else f"stuck at {event or 'work'}"
        )
