"""A server's sessions: who runs what, who blocks whom; and how to end one."""

from __future__ import annotations

import shlex
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Literal, NamedTuple

from pgstead.agent.common.sql import quote_literal
from pgstead.agent.common.units import counted, some
from pgstead.agent.postgres.own_work import is_own_session
from pgstead.clusters.inspection import texts
from pgstead.clusters.inspection.servers import Database, Server, Unanswered
from pgstead.clusters.inspection.texts import duration
from pgstead.errors import ClientError, NotReady
from pgstead.waiting import wait

Kind = Literal["client", "autovacuum", "worker", "subscriber", "replication", "server"]

_Key = int | str
"""A session's process id, or a prepared transaction's name."""

ACTIVE, IDLE, LOGGING_IN = "active", "idle", "logging in"
ADVISORY = "an advisory lock"

ENDING_SECONDS = 5.0
"""For a session to react to its signal."""

SERVER = """
select now(), pg_is_in_recovery(),
       current_setting('max_connections')::int
         - current_setting('superuser_reserved_connections')::int
         - coalesce(current_setting('reserved_connections', true)::int, 0),
       (select coalesce(sum(pg_stat_get_db_xact_commit(oid) + pg_stat_get_db_xact_rollback(oid)), 0)
          from pg_database where datname <> current_database())::bigint
"""

SESSIONS = """
select pid, case backend_type when 'parallel worker' then leader_pid end, backend_type, usename,
       datid, a.datname, pg_encoding_to_char(encoding), application_name, host(client_addr), state,
       wait_event_type, wait_event, backend_start, xact_start, query_start, state_change, query,
       case when wait_event_type = 'Lock' and backend_type = 'startup' then array(
              select held.pid from pg_locks as held
                join pg_locks as wanted using (database, relation)
               where wanted.pid = a.pid and not wanted.granted
                 and held.granted and held.pid <> a.pid)
            when wait_event_type = 'Lock' then pg_blocking_pids(pid) end
  from pg_stat_activity as a left join pg_database as d on d.oid = datid
 where pid <> pg_backend_pid()
union all
select pid, null, 'client backend', null, d.oid, datname, null, null, null, 'logging in', 'Lock',
       locktype, null, null, null, null, null, pg_blocking_pids(pid)
  from pg_locks left join pg_database as d
    on d.oid = case classid when 'pg_database'::regclass then objid else database end
 where not granted and pid not in (select pid from pg_stat_activity)
"""
"""`pg_blocking_pids` names the leader for a parallel worker, and 0 for a prepared transaction.

It knows no blockers of a standby's replay, whose locks conflict with all others. A login that waits
for a lock on the catalog is not in pg_stat_activity yet.
"""

NAMES = "select oid, oid::regclass::text from pg_class where oid = any(%s::oid[])"

FIRST_OF_USERS = 16384
"""Below this oid are the catalogs, which are the same in all databases."""

PREPARED = """
select transaction::text, gid, owner, database, pg_encoding_to_char(encoding), prepared
  from pg_prepared_xacts left join pg_database on datname = database order by prepared
"""

LOCKS = """
select pid, virtualtransaction, granted, locktype, mode, database, relation, transactionid::text,
       (locktype, database, relation, page, tuple, virtualxid, transactionid, classid, objid,
        objsubid)::text,
       case when not granted then (to_jsonb(l) ->> 'waitstart')::timestamptz end
  from pg_locks as l where not granted or locktype = 'tuple' or pid is null
"""
"""PostgreSQL 13 has no `waitstart`."""

CONFLICTS = {
    b"AccessShareLock": "       x",
    b"RowShareLock": "      xx",
    b"RowExclusiveLock": "    xxxx",
    b"ShareUpdateExclusiveLock": "   xxxxx",
    b"ShareLock": "  xx xxx",
    b"ShareRowExclusiveLock": "  xxxxxx",
    b"ExclusiveLock": " xxxxxxx",
    b"AccessExclusiveLock": "xxxxxxxx",
}
"""Table 13.2 of PostgreSQL's manual; the columns are in the order of the rows."""


@dataclass(frozen=True, slots=True)
class Backend:
    """A session, or another process of the server.

    `own` ones belong to Patroni, pgstead, the pooler or the server itself. `via` is the load
    balancer that has the `client`'s address. `seconds` is how long it has been in its `state`, and
    `statement` is the last one if it is idle. `lock` is the one that it has been waiting for since
    `lock_seconds`; `blocked_by` are process ids, `blocked_by_prepared` names of transactions.
    `workers` are the process ids of its parallel workers.
    """

    machine: str
    pid: int
    kind: Kind = "client"
    own: bool = False
    role: str = ""
    database: str = ""
    application: str = ""
    client: str = ""
    via: str = ""
    state: str = ""
    wait_event: str = ""
    seconds: float | None = None
    transaction_seconds: float | None = None
    statement: str = ""
    lock: str = ""
    lock_seconds: float | None = None
    blocked_by: tuple[int, ...] = ()
    blocked_by_prepared: tuple[str, ...] = ()
    workers: tuple[int, ...] = ()
    started: datetime | None = None
    transaction_started: datetime | None = None
    statement_started: datetime | None = None

    @property
    def blocked(self) -> bool:
        return bool(self.blocked_by or self.blocked_by_prepared)

    @property
    def awaits_standby(self) -> bool:
        """Whether its commit waits for a standby. Cancelled now, it would report success."""
        return self.wait_event.endswith(":SyncRep")

    @property
    def who(self) -> str:
        """Role, database, application and address, as far as it has them."""
        return _who(self)

    @property
    def doing(self) -> str:
        """Its state, and for how long."""
        seconds = self.seconds if self.lock_seconds is None else self.lock_seconds
        length = "" if seconds is None else f" {duration(seconds)}"
        if self.blocked:
            words = [LOGGING_IN] if self.state == LOGGING_IN else []
            words += [f"waits{length} for {self.lock or 'a lock'}"]
        elif self.state:
            words = [f"{self.state}{length and ' for'}{length}"]
            words += [self.wait_event] if self.state == ACTIVE and self.wait_event else []
        else:
            words = ["replays the leader's changes" if self.application == "startup" else "runs"]
        if self.transaction_seconds and self.transaction_seconds > (seconds or 0) + 1:
            words.append(f"transaction open for {duration(self.transaction_seconds)}")
        if self.workers:
            words.append(counted(len(self.workers), "parallel worker"))
        return ", ".join(words)


@dataclass(frozen=True, slots=True)
class Prepared:
    """A prepared transaction: it keeps its locks, and has no session."""

    name: str
    role: str
    database: str
    seconds: float

    @property
    def who(self) -> str:
        return f"{self.role}@{self.database}"

    @property
    def doing(self) -> str:
        return f"prepared {duration(self.seconds)} ago"

    @property
    def statement(self) -> str:
        return f"PREPARE TRANSACTION {quote_literal(self.name)}"


@dataclass(frozen=True, slots=True)
class Clients:
    """How many connections one application has."""

    role: str
    database: str
    application: str
    client: str
    via: str
    connections: int
    idle: int

    @property
    def who(self) -> str:
        return _who(self)


def _who(one: Backend | Clients) -> str:
    login = f"{one.role}@{one.database}" if one.database else one.role
    origin = one.client and f"from {one.client}" + (f" ({one.via})" if one.via else "")
    return " ".join(filter(None, (login, one.application, origin)))


@dataclass(frozen=True, slots=True)
class ServerActivity:
    """One server; its `role` is leader, standby or standalone.

    Ordinary roles are refused once there are `connection_limit` connections. `transactions` is a
    counter, of all databases but `postgres`, where Patroni and pgstead ask.
    """

    machine: str
    role: str
    at: datetime
    connections: int
    connection_limit: int
    transactions: int
    sessions: tuple[Backend, ...] = ()
    prepared: tuple[Prepared, ...] = ()
    clients: tuple[Clients, ...] = ()

    @property
    def blocked(self) -> int:
        return sum(one.blocked for one in self.sessions)


@dataclass(frozen=True, slots=True)
class Activity:
    """The servers that have answered, leaders first."""

    servers: tuple[ServerActivity, ...]
    unanswered: tuple[Unanswered, ...] = ()


class _Row(NamedTuple):
    pid: int
    leader: int | None
    type: bytes | None
    role: bytes | None
    database_oid: int | None
    database: bytes | None
    encoding: bytes | None
    application: bytes | None
    client: bytes | None
    state: bytes | None
    wait_type: bytes | None
    wait_event: bytes | None
    started: datetime | None
    transaction_started: datetime | None
    statement_started: datetime | None
    changed: datetime | None
    statement: bytes | None
    blockers: list[int] | None


class _Lock(NamedTuple):
    pid: int | None
    holder: bytes
    granted: bool
    type: bytes
    mode: bytes
    database: int | None
    relation: int | None
    transaction: bytes | None
    on: bytes
    since: datetime | None


def read(server: Server, balancers: Mapping[str, str]) -> ServerActivity:
    """All of its processes; `balancers` are machines by address."""
    with server.reading() as reader:
        rows = [_Row(*row) for row in reader.rows(SESSIONS)]
        waiting = any(row.blockers for row in rows)
        locks = [_Lock(*row) for row in reader.rows(LOCKS)] if waiting else []
        databases = reader.databases() if waiting else []
        oids = [one.relation for one in locks if 0 < (one.relation or 0) < FIRST_OF_USERS]
        catalogs = {
            oid: texts.name(name) for oid, name in (reader.rows(NAMES, oids) if oids else ())
        }
        listed = reader.rows(PREPARED)
        now, standby, limit, transactions = reader.rows(SERVER)[0]
    prepared = {
        xid: Prepared(
            texts.name(gid, encoding), texts.name(role), texts.name(database), _age(now, at) or 0
        )
        for xid, gid, role, database, encoding, at in listed
    }
    groups: dict[int, list[_Row]] = defaultdict(list)
    for row in sorted(rows, key=lambda row: row.leader is not None):
        groups[row.leader or row.pid].append(row)
    wanted = {lock.pid: lock for lock in locks if not lock.granted}
    names = _relations(server, databases, locks)
    # Who waits for a row waits for its transaction; only the lock on the tuple names the table.
    tuples = {one.pid: one for one in locks if one.type == b"tuple"}
    sessions = []
    for first, *workers in groups.values():
        one = _backend(server, first, now, balancers)
        blockers = {pid for row in (first, *workers) for pid in row.blockers or ()}
        one = replace(
            one, blocked_by=tuple(sorted(blockers - {0})), workers=tuple(w.pid for w in workers)
        )
        lock = next((wanted[row.pid] for row in (first, *workers) if row.pid in wanted), None)
        if lock and blockers:
            place = lock if lock.relation else tuples.get(lock.pid, lock)
            holders = _prepared_holders(lock, locks, prepared) if 0 in blockers else ()
            name = names.get((place.database, place.relation), catalogs.get(place.relation, ""))
            one = replace(
                one,
                lock=_in_words(lock, name),
                lock_seconds=_age(now, lock.since),
                blocked_by_prepared=holders,
            )
        sessions.append(one)
    clients = [one for one in sessions if one.kind == "client"]
    return ServerActivity(
        server.machine,
        "standby" if standby else "leader" if server.target.scope else "standalone",
        now,
        len(clients),
        limit,
        transactions,
        tuple(sorted(sessions, key=_longest_first)),
        tuple(prepared.values()),
        _by_application(one for one in clients if not one.own),
    )


def _age(now: datetime, moment: datetime | None) -> float | None:
    return None if moment is None else round(max(0.0, (now - moment).total_seconds()), 3)


def _longest_first(one: Backend) -> tuple[bool, float, int]:
    return one.state in (IDLE, ""), -(one.transaction_seconds or one.seconds or 0), one.pid


def _kind(row: _Row) -> Kind:
    match row.type:
        case b"client backend":
            return "client"
        case b"autovacuum worker":
            return "autovacuum"
        case b"walsender":
            return "subscriber" if row.database else "replication"
    return "worker" if row.database and row.state else "server"


def _backend(server: Server, row: _Row, now: datetime, balancers: Mapping[str, str]) -> Backend:
    kind, role, application = _kind(row), texts.name(row.role), texts.name(row.application)
    ours = is_own_session(role, application, server.target.access.superuser.name)
    state, client = texts.name(row.state), texts.name(row.client)
    return Backend(
        server.machine,
        row.pid,
        kind,
        own=kind in ("replication", "server") or ours,
        role=role,
        database=texts.name(row.database),
        application=application if application or kind == "client" else texts.name(row.type),
        client=client,
        via=balancers.get(client, ""),
        state=state,
        wait_event=":".join(texts.name(one) for one in (row.wait_type, row.wait_event) if one),
        seconds=_age(now, row.statement_started if state == ACTIVE else row.changed),
        transaction_seconds=_age(now, row.transaction_started),
        statement=texts.statement(row.statement, row.encoding),
        started=row.started,
        transaction_started=row.transaction_started,
        statement_started=row.statement_started,
    )


def _relations(
    server: Server, databases: Iterable[Database], locks: Sequence[_Lock]
) -> dict[tuple[int | None, int | None], str]:
    """The names of the tables that sessions wait for: only their own database knows them."""
    found: dict[tuple[int | None, int | None], str] = {}
    for database in databases:
        oids = {one.relation for one in locks if one.pid and one.database == database.oid} - {None}
        if oids and not database.closed:
            with suppress(ClientError), server.reading(database.name) as reader:
                encoding = reader.encoding()
                for oid, name in reader.rows(NAMES, list(oids)):
                    found[database.oid, oid] = texts.name(name, encoding)
    return found


def _in_words(lock: _Lock, relation: str) -> str:
    match lock.type:
        case b"transactionid" | b"tuple":
            return f"a row of {relation}" if relation else "a row that another transaction writes"
        case b"virtualxid":
            return "an older transaction to end"
        case b"relation":
            return f"{texts.name(lock.mode)} on {relation or f'relation {lock.relation}'}"
        case b"advisory":
            return ADVISORY
    return f"{texts.name(lock.mode)} ({texts.name(lock.type)})"


def _prepared_holders(
    wanted: _Lock, locks: Iterable[_Lock], prepared: Mapping[bytes, Prepared]
) -> tuple[str, ...]:
    """The prepared transactions that are in a lock's way; each has a lock on its own id."""
    marks = zip(CONFLICTS, CONFLICTS[wanted.mode], strict=True)
    modes = {mode for mode, mark in marks if mark == "x"}
    held = [one for one in locks if one.pid is None]
    holders = {one.holder for one in held if one.on == wanted.on and one.mode in modes}
    ids = {one.transaction for one in held if one.holder in holders}
    return tuple(one.name for xid, one in prepared.items() if xid in ids)


def _by_application(sessions: Iterable[Backend]) -> tuple[Clients, ...]:
    every: Counter[tuple[str, str, str, str, str]] = Counter()
    idle = every.copy()
    for one in sessions:
        key = one.role, one.database, one.application, one.client, one.via
        every[key] += 1
        idle[key] += one.state == IDLE
    return tuple(Clients(*key, number, idle[key]) for key, number in every.most_common())


def narrowed(seen: ServerActivity, database: str | None, *, everything: bool) -> ServerActivity:
    """Only the sessions that matter, in that database if one is named; and whoever blocks them."""

    def matters(one: Backend) -> bool:
        if everything or one.blocked:
            return True
        if one.own or one.kind == "subscriber":
            return one.kind == "client" and (one.transaction_seconds or 0) > 1
        return one.state not in (IDLE, "")

    by_pid = {one.pid: one for one in seen.sessions}
    kept = {one.pid for one in seen.sessions if database in (None, one.database) and matters(one)}
    unvisited = list(kept)
    while unvisited:
        blockers = (by_pid.keys() & by_pid[unvisited.pop()].blocked_by) - kept
        kept |= blockers
        unvisited += blockers
    sessions = tuple(one for one in seen.sessions if one.pid in kept)
    blocking = {name for one in sessions for name in one.blocked_by_prepared}
    return replace(
        seen,
        sessions=sessions,
        prepared=tuple(
            one for one in seen.prepared if database in (None, one.database) or one.name in blocking
        ),
        clients=tuple(one for one in seen.clients if database in (None, one.database)),
    )


@dataclass(frozen=True, slots=True)
class Branch:
    """A line of the tree. `last` says for it and each ancestor whether no sibling follows.

    `blocks` is how many wait for a root, directly or not. `remark` is what the tree cannot show.
    """

    entry: Backend | Prepared
    last: tuple[bool, ...] = ()
    blocks: int = 0
    remark: str = ""
    has_children: bool = False

    @property
    def label(self) -> str:
        return str(self.entry.pid) if isinstance(self.entry, Backend) else "transaction"


def tree(seen: ServerActivity) -> list[Branch]:
    """Each session once, as near to a root as it can be; the worst blockers first."""
    entries: dict[_Key, Backend | Prepared] = {one.name: one for one in seen.prepared}
    entries |= {one.pid: one for one in seen.sessions}
    blockers: dict[_Key, list[_Key]] = {key: [] for key in entries}
    for one in seen.sessions:
        named: tuple[_Key, ...] = (*one.blocked_by, *one.blocked_by_prepared)
        blockers[one.pid] = [key for key in named if key in entries]  # others have just ended
    reach, children = _forest(blockers)
    stack: list[tuple[_Key, _Key | None, tuple[bool, ...]]]
    stack = [(key, None, ()) for key in sorted(reach, key=lambda key: -reach[key])[::-1]]
    found = []
    while stack:
        key, parent, last = stack.pop()
        if remark := some((repr(one) for one in blockers[key] if one != parent), 3):
            remark = f"also behind {remark}" if last else f"in a cycle with {remark}"
        found.append(Branch(entries[key], last, reach.get(key, 0), remark, bool(children[key])))
        below = enumerate(reversed(children[key]))
        stack += [(one, key, (*last, place == 0)) for place, one in below]
    return found


def _forest(
    blockers: Mapping[_Key, Sequence[_Key]],
) -> tuple[dict[_Key, int], dict[_Key, list[_Key]]]:
    """How many wait for each root, and who stands directly below whom."""
    waiters: dict[_Key, list[_Key]] = defaultdict(list)
    for key, each in blockers.items():
        for one in each:
            waiters[one].append(key)
    reach: dict[_Key, int] = {}
    children: dict[_Key, list[_Key]] = defaultdict(list)
    placed: set[_Key] = set()
    for start in sorted(blockers, key=lambda key: bool(blockers[key])):
        if start in placed:
            continue
        root, passed = start, set()
        while blockers[root] and root not in passed:  # it waits in a cycle, or for one
            passed.add(root)
            root = blockers[root][0]
        reached, queue = {root}, deque([root])
        while queue:
            key = queue.popleft()
            new = [one for one in waiters[key] if one not in reached]
            children[key] += [one for one in new if one not in placed]
            reached.update(new)
            queue += new
        placed |= reached
        reach[root] = len(reached) - 1
    return reach, children


def advice(branches: Sequence[Branch], file: Path) -> tuple[str, str]:
    """What frees the sessions behind the worst blocker, and the command for it; maybe empty."""
    one = branches[0].entry if branches and branches[0].blocks else None
    if isinstance(one, Prepared):
        return (
            "A prepared transaction belongs to a transaction manager. If that is gone, decide it"
            " with COMMIT PREPARED or ROLLBACK PREPARED in its database."
        ), ""
    if one is None or one.own:
        return "", ""
    if one.awaits_standby:
        return f"The commit of {one.pid} waits for a standby. To see why:", shlex.join(
            ("pgstead", "status", str(file))
        )
    if one.kind == "autovacuum" and one.statement.endswith("(to prevent wraparound)"):
        return (
            "This vacuum prevents wraparound, and would start again at once. Let it finish, and"
            " cancel the statement that waits for it if others queue behind that."
        ), ""
    # A cancelled statement ends its transaction, but an advisory lock may outlive both.
    advisory = any(getattr(each.entry, "lock", "") == ADVISORY for each in branches[1:2])
    option = "--cancel" if one.state == ACTIVE and not advisory else "--terminate"
    words = ("inspect", "activity", str(file), "--machine", one.machine, option, str(one.pid))
    return f"To free those behind {one.pid}:", shlex.join(("pgstead", *words))


def signal(server: Server, session: Backend, *, terminate: bool) -> None:
    """Cancel the session's statement, or end the session, if it still is the one that was seen.

    A process id is used again, and a pooler hands a session to another client after each
    transaction. Raises `NotReady` if it has moved on, or does not react.
    """
    same = "from pg_stat_activity where pid = %s and backend_start = %s"
    values: tuple[object, ...] = (session.pid, session.started)
    lasts = same, values
    if not terminate:
        same += " and state = 'active' and query_start = %s"
        values += (session.statement_started,)
        lasts = same, values
        same += " and wait_event is distinct from 'SyncRep'"
    elif server.target.access.pooled:
        same += " and xact_start is not distinct from %s::timestamptz"
        values += (session.transaction_started,)
    function = "pg_terminate_backend" if terminate else "pg_cancel_backend"
    which = f"session {session.pid} on {session.machine}"
    with server.reading() as reader:
        if reader.rows(f"select {function}(pid) {same}", *values) != [(True,)]:
            raise NotReady(
                f"{which} has ended or moved on meanwhile; nothing was done",
                hint="look again with `pgstead inspect activity`",
            )
        try:
            wait(
                lambda: not reader.rows(f"select 1 {lasts[0]}", *lasts[1]),
                deadline=ENDING_SECONDS,
                what=f"{which} to stop",
            )
        except NotReady:
            raise NotReady(
                f"{which} got the signal, but still runs after {ENDING_SECONDS:.0f} s",
                hint="it may be waiting for the disk or the network; never use `kill -9`, which"
                " restarts the whole server"
                if terminate
                else f"--terminate {session.pid} ends the session",
            ) from None
