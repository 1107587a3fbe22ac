"""One sample of a server's active sessions, and of those that block them."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from pgstead.agent.activity.literals import LONGEST_QUERY, without_literals
from pgstead.agent.activity.periods import (
    LOCK,
    ON_CPU,
    SLOT,
    Blocking,
    Period,
    Slot,
    Usage,
    add_counts,
    joined_key,
    short_key,
    wait_type,
)
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.postgres.own_work import OWN_BEGINNING, is_own_session

READ_ONLY = """
set default_transaction_read_only = on; set statement_timeout = '5s'; set lock_timeout = '200ms';
set jit = off;
"""

_TABLE_LOCK, _ADVISORY_LOCK = f"{LOCK}:relation", f"{LOCK}:advisory"

_MOST_ASKED = 50
"""Waiting sessions whose blockers are looked up. Each call of `pg_blocking_pids`
briefly locks the server's whole lock table."""

_LEFT_FREE = 2
"""A new session of the sampler leaves so many connections, for Patroni or a person."""

_REMEMBERED_SECONDS = 60
"""A transaction that has blocked nobody for so long counts as a new blocker."""

_LONGEST_CHARACTER = 4
"""Bytes. The server cuts a statement between two characters, and keeps a byte for its end."""

_COLUMNS = f"""
pid, coalesce(wait_event_type || ':' || wait_event, '{ON_CPU}'), coalesce(state, backend_type),
datname, usename, coalesce(nullif(application_name, ''), nullif(backend_type, 'client backend')),
left(query, {LONGEST_QUERY}), octet_length(query), xact_start
"""

_BLOCKERS = f"""
prepare blockers (int[]) as
with queue as materialized (
  select pid, pg_blocking_pids(pid) as blockers from unnest($1) as pid)
select array_to_string(blockers, ' '), {_COLUMNS} from pg_stat_activity left join queue using (pid)
 where pid in (select unnest(blockers || pid) from queue);
"""
"""The waiting sessions and their blockers in one query, since a blocker may be about to commit."""

_PREPARE = f"""
prepare sample as
select pg_is_in_recovery(), active.* from (select) as server left join (
  select {_COLUMNS} from pg_stat_activity
   where state in ('active', 'fastpath function call') and pid <> pg_backend_pid()
     and backend_type <> 'walsender' and wait_event_type is distinct from 'Activity'
     and wait_event is distinct from 'VacuumDelay'
   order by query_start) as active on true;
select current_setting('max_connections')::int - count(*),
       (select setting from pg_settings where name = 'track_activity_query_size')
  from pg_stat_activity where backend_type = 'client backend'
"""
"""WAL senders, and workers that wait for work or pause on purpose, are active but no load."""


class SampledSession(NamedTuple):
    pid: str
    wait: str = ""
    state: str = ""
    database: str = ""
    role: str = ""
    application: str = ""
    query: str = ""
    query_bytes: str = ""
    transaction: str = ""

    @property
    def client(self) -> str:
        return joined_key(self.database, self.role, self.application)


_PREPARED = SampledSession("0", state="prepared transaction")
"""`pg_blocking_pids` gives 0 for one."""


class _Holder(NamedTuple):
    """A `transaction` that blocks: its state and statement `at_first`, and when it was `seen`."""

    transaction: str
    at_first: str
    seen: int


class SessionSampler:
    """It keeps its connection, so that it also sees a server that has none left."""

    def __init__(self, member: LocalMember) -> None:
        self._superuser = member.superuser
        self._session = SqlSession(member)
        self._is_prepared = False
        self._cut_bytes = LONGEST_QUERY
        self._holders: dict[str, _Holder] = {}

    def sample(self, second: int) -> Period:
        """Raises `SqlError`."""
        if not self._is_prepared:
            self._prepare()
        rows = self._rows("execute sample")
        active = [
            session
            for session in (SampledSession(*row[1:]) for row in rows if row[1])
            if not is_own_session(session.role, session.application, self._superuser)
            if not (session.role == self._superuser and OWN_BEGINNING.match(session.query))
        ]
        slot = Slot(samples=1, as_primary=int(rows[0][0] == "f"))
        period = Period({second - second % SLOT: slot})
        statements = {session.pid: self._statement(session) for session in active}
        for session in active:
            usage = Usage(1, {session.wait: 1}, {session.client: 1})
            period.statements.setdefault(statements[session.pid], Usage()).add(usage)
            add_counts(period.waits, usage.waits)
            add_counts(period.clients, usage.clients)
            add_counts(slot.waits, {wait_type(session.wait): 1})
            add_counts(slot.statements, {short_key(statements[session.pid]): 1})
        if waiting := [session for session in active if wait_type(session.wait) == LOCK]:
            with suppress(SqlError):  # the sample counts without them
                period.blockers = self._blockers(waiting, statements, second)
        return period

    def close(self) -> None:
        self._is_prepared = False
        self._session.close()

    def _rows(self, sql: str) -> list[list[str]]:
        try:
            return self._session.rows(sql)
        except SqlError:
            self.close()
            raise

    def _prepare(self) -> None:
        free, tracked_bytes = map(int, self._rows(READ_ONLY + _BLOCKERS + _PREPARE)[0])
        if free < _LEFT_FREE:
            self.close()
            raise SqlError("the server's last connections are left to others")
        self._cut_bytes = min(tracked_bytes - _LONGEST_CHARACTER, LONGEST_QUERY)
        self._is_prepared = True

    def _statement(self, session: SampledSession) -> str:
        is_cut = int(session.query_bytes or 0) >= self._cut_bytes
        return without_literals(session.query, is_cut=is_cut)

    def _blockers(
        self, waiting: Sequence[SampledSession], statements: Mapping[str, str], second: int
    ) -> dict[str, Blocking]:
        """Beyond `_MOST_ASKED`, one counts like the oldest with its database and statement."""
        oldest: dict[tuple[str, str], str] = {}
        models = {
            session.pid: oldest.setdefault((session.database, statements[session.pid]), session.pid)
            for session in waiting
        }
        asked = list(dict.fromkeys((*oldest.values(), *models)))[:_MOST_ASKED]
        rows = self._rows(f"execute blockers (array[{', '.join(asked)}])")
        blocked_by = {row[1]: row[0].split() for row in rows if row[0]}
        sessions = {row[1]: SampledSession(*row[1:]) for row in rows}
        if any(_PREPARED.pid in pids for pids in blocked_by.values()):
            sessions[_PREPARED.pid] = self._prepared({session.database for session in waiting})
        heads = {pid: head_of_queue(pid, blocked_by) for pid in blocked_by}
        blockers: dict[str, Blocking] = {}
        by_head: dict[str, Blocking] = {}
        self._holders = {
            pid: holder
            for pid, holder in self._holders.items()
            if 0 <= second - holder.seen <= _REMEMBERED_SECONDS
        }
        for session in waiting:
            pid = session.pid if session.pid in asked else models[session.pid]
            head = sessions.get(heads.get(pid, ""))
            if head is None:  # the wait has ended meanwhile
                continue
            if head.pid not in by_head:
                by_head[head.pid] = self._blocking(head, session.wait, second, blockers)
            blocking = by_head[head.pid]
            blocking.waited += 1
            blocking.most_waiting += 1
            add_counts(blocking.victims, {statements[session.pid]: 1})
            ahead = statements.get(blocked_by[pid][0])
            if ahead and session.wait == _TABLE_LOCK and head.pid not in blocked_by[pid]:
                add_counts(blocking.between, {ahead: 1})
        return blockers

    def _blocking(
        self, head: SampledSession, wait: str, second: int, blockers: dict[str, Blocking]
    ) -> Blocking:
        """Its entry among the `blockers`, which is the same for all statements of a transaction.

        An advisory lock may outlast transactions.
        """
        now = joined_key(head.state, self._statement(head))
        transaction = joined_key(head.client, "" if wait == _ADVISORY_LOCK else head.transaction)
        known = self._holders.get(head.pid)
        goes_on = known is not None and known.transaction == transaction
        at_first = known.at_first if known and goes_on else now
        self._holders[head.pid] = _Holder(transaction, at_first, second)
        new = Blocking(int(head.pid), second, second, seconds=1)
        blocking = blockers.setdefault(joined_key(at_first, head.client), new)
        blocking.transactions += not goes_on
        if blocking is new and now != at_first:
            blocking.later[now] = 1
        return blocking

    def _prepared(self, databases: Container[str]) -> SampledSession:
        """With its database and role, if all that may be meant have the same."""
        rows = self._rows("select distinct database, owner from pg_prepared_xacts")
        clients = [row for row in rows if row[0] in databases]
        if len(clients) != 1:
            return _PREPARED
        return _PREPARED._replace(database=clients[0][0], role=clients[0][1])


def head_of_queue(pid: str, blocked_by: Mapping[str, Sequence[str]]) -> str:
    """The nearest of a session's blockers that waits for nobody; in a deadlock, its first one."""
    queue = list(dict.fromkeys(blocked_by[pid]))
    seen = set(queue)
    for blocker in queue:
        if blocker not in blocked_by:
            return blocker
        further = [other for other in blocked_by[blocker] if other not in seen]
        queue += further
        seen.update(further)
    return queue[0]
