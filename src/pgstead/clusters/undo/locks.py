"""How an undo takes the locks that applications wait for.

While it waits for one lock, others wait for those that it has, and queue up behind it. So it waits
only briefly. Then it gives all of them back, and tries again once the holder has ended.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from pgstead.agent.common.units import some
from pgstead.clusters.imports.sides import Database, ServerError, Side, literal
from pgstead.errors import NotReady
from pgstead.waiting import wait

_log = logging.getLogger(__name__)

type BeforeRows = Callable[[Sequence[str]], None]
"""Work calls this with the tables whose rows it is about to lock.

Applications that write several rows in one transaction can deadlock with every attempt to lock many
rows. After two deadlocks, this therefore locks the tables against all writers.
"""

_TIMEOUTS = (0.5, 0.5, 0.5, 1, 1, 2, 2, 3, 3, 5)
"""Seconds that each attempt waits for a lock. They grow, since a busy table is never free."""

_SILENCE = "10s"
"""The server then ends the session of a command that is suspended, or has lost its network."""

# The first of two sessions that looks for a deadlock is its victim. That look also stops a vacuum.
_SETTINGS = """
SET LOCAL lock_timeout = '{timeout}s'; SET LOCAL deadlock_timeout = '10ms';
SET LOCAL idle_in_transaction_session_timeout = '{silence}';
SET LOCAL tcp_user_timeout = '{silence}'"""

_LOCKED, _DEADLOCK = "55P03", "40P01"

_TAKEN = ("23505", "23P01")
"""A unique value, which another transaction may have taken only since the undo has looked."""

_MOST_DEADLOCKS, _MOST_TAKEN = 2, 4

_LOOK_SECONDS = 0.1

_HINT = "nothing was changed; end that transaction or wait for it, and run the same command again"

_BLOCKERS = """
SELECT pg_blocking_pids(pid) FROM pg_stat_activity WHERE pid = {pid} AND wait_event_type = 'Lock'"""

# pg_blocking_pids gives 0 for any prepared transaction.
_HOLDERS = """
WITH locks AS (SELECT *, (locktype, database, relation, transactionid)::text AS tag FROM pg_locks)
SELECT DISTINCT virtualtransaction, CASE WHEN pid IS NULL THEN 'a prepared transaction'
  ELSE format('process %s (%s)', pid, coalesce('role ' || usesysid::regrole || ', ' || state,
    backend_type)) END
FROM locks LEFT JOIN pg_stat_activity USING (pid)
WHERE coalesce(pid, 0) = ANY ({blockers}::int[])
  AND (pid IS NOT NULL OR tag IN (SELECT tag FROM locks WHERE pid = {pid} AND NOT granted))"""

# Earlier work of the transaction may keep a table from being altered, even by the holder.
_ARE_OVER = """
SELECT NOT EXISTS (SELECT FROM pg_locks WHERE virtualtransaction = ANY ({}::text[]))
  OR EXISTS (SELECT FROM pg_locks
    WHERE CASE WHEN NOT granted THEN pg_backend_pid() = ANY (pg_blocking_pids(pid)) END
      AND locktype = 'relation')"""


def giving_way[T](leader: Side, live: Database, work: Callable[[BeforeRows], T]) -> T:
    """Do the work within a transaction of `live`, which is to commit soon afterwards.

    Raises `NotReady` if it does not get its locks.
    """
    failures: list[str | None] = []
    contended: list[str] = []

    def before_rows(tables: Sequence[str]) -> None:
        """A table that cannot be locked comes first next time, as it does for the application."""
        if failures.count(_DEADLOCK) >= _MOST_DEADLOCKS:
            _log.warning("the undo keeps deadlocking, so all writers of %s wait now", some(tables))
            for table in dict.fromkeys((*contended, *tables)):
                contended.insert(0, table)
                live.rows(f"LOCK ONLY {table} IN EXCLUSIVE MODE")
                del contended[0]

    with leader.database("postgres") as server:
        for attempt, timeout in enumerate(_TIMEOUTS, 1):
            try:
                with _holders(server, live.pid) as holders, live.transaction():
                    live.rows(_SETTINGS.format(timeout=timeout, silence=_SILENCE))
                    return work(before_rows)
            except ServerError as error:
                failures.append(error.code)
                is_race = error.code in _TAKEN and sum(map(failures.count, _TAKEN)) <= _MOST_TAKEN
                if not (is_race or error.code in (_LOCKED, _DEADLOCK)):
                    raise
            other = some(holders.values()) or "another transaction"
            _log.warning("attempt %d has given way to %s, and freed its locks", attempt, other)
            if failures[-1] == _LOCKED and holders and attempt < len(_TIMEOUTS):
                wait(
                    lambda: live.value(_ARE_OVER.format(literal(list(holders)))),
                    deadline=leader.patience.locks,
                    what=f"a lock of {other}",
                    interval=(0.05, 1),
                    hint=_HINT,
                )
    raise NotReady(
        f"other transactions held locks that are needed, in each of {len(_TIMEOUTS)} attempts",
        hint="nothing was changed; pause the jobs that use these tables, and run it again",
    )


@contextmanager
def _holders(server: Database, pid: int) -> Iterator[dict[str, str]]:
    """The transactions for which that process has waited last, each with words for the user."""
    found: dict[str, str] = {}
    over = threading.Event()

    def look() -> None:
        with suppress(ServerError):
            while not over.wait(_LOOK_SECONDS):
                if (blockers := server.value(_BLOCKERS.format(pid=pid))) and (
                    rows := server.rows(_HOLDERS.format(pid=pid, blockers=literal(blockers)))
                ):
                    found.clear()
                    found.update(rows)

    with ThreadPoolExecutor(1, thread_name_prefix="lock holders") as pool:
        pool.submit(look)
        try:
            yield found
        finally:
            over.set()
