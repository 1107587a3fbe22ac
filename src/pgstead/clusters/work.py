"""How far servers are with work that grows with their data: a copy, replay, a checkpoint."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

from pgstead.agent.common.progress import Amount
from pgstead.agent.common.units import format_size
from pgstead.agent.postgres.work import COPYING_DATA, REWINDING, RUNNING, STARTING, STOPPING, Work
from pgstead.clients.postgres import Login, connect
from pgstead.clusters.groups import DataFolder, Groups, PatroniScope
from pgstead.clusters.logins import other_site_logins, superuser_login
from pgstead.errors import ClientError, NotReady, PgsteadError
from pgstead.membership import PatroniMember, StandaloneServer
from pgstead.parallel import first_answer, together
from pgstead.reach.work import DELETING, Counters, call_patiently, read_crash_recovery, read_work
from pgstead.waiting import wait

QUIET_SECONDS = 10.0
"""Most waits end sooner, and ask no machine for its progress."""

CHECKPOINT_PATIENCE = 30.0
"""Seconds without progress after which a server is stopped without a checkpoint before."""

SHUTDOWN_PATIENCE = 120.0

_NEAR = 32 << 20
"""Bytes of WAL. A standby that keeps up is within two files of the leader."""

_SMALL_FILES = 1 << 20
"""Bytes. A server's start removes less, and nobody should read that it is being deleted."""

_SIZE = "SELECT sum(pg_database_size(oid))::int8 FROM pg_database"
_SENT = "SELECT sum(backup_streamed)::int8 FROM pg_stat_progress_basebackup"
_WAL_END = """
SELECT (CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_lsn()
  WHEN EXISTS (SELECT FROM pg_stat_wal_receiver) THEN pg_last_wal_receive_lsn() END
  - '0/0')::int8"""


class ServerWork:
    """The `progress` of one wait for the servers in these `folders`, by machine.

    The `sources` tell how much there is to copy and to replay. No amount grows for ever on a busy
    cluster: replay counts up to the WAL that there was at first, and then while the lag shrinks.
    """

    def __init__(self, folders: Mapping[str, DataFolder], sources: Sequence[Login] = ()) -> None:
        self._folders = folders
        self._sources = {f"{login.host}:{login.port}": login for login in sources}
        self._began, self._counters, self._size = time.monotonic(), Counters(), 0

    def __call__(self) -> list[Amount]:
        if time.monotonic() - self._began < QUIET_SECONDS:
            return []
        works = {name: work for name, work in together(_read, self._folders).items() if work}
        end = 0
        if any(work.replayed for work in works.values()):
            ends = together(partial(_ask, _WAL_END), self._sources).values()
            end = max(filter(None, ends), default=0)
        amounts = [amount for name in works for amount in self._amounts(name, works[name], end)]
        # Of a machine that cannot be reached, its source still knows how much it has sent.
        if len(works) < len(self._folders) and (sent := self._any_source(_SENT)):
            amounts.append(self._copied(COPYING_DATA, sent))
        return amounts

    def _any_source(self, query: str) -> int:
        return first_answer(partial(_ask, query), self._sources) or 0

    def _copied(self, stage: str, done: int) -> Amount:
        self._size = self._size or self._any_source(_SIZE)
        return Amount(stage, done, self._size)

    def _amounts(self, machine: str, work: Work, end: int) -> Iterator[Amount]:
        counters, stage, attempt = self._counters, f"{machine} {work.stage}", work.process
        if work.stage == COPYING_DATA:
            yield self._copied(stage, work.written)
        elif work.stage == REWINDING:
            yield Amount(stage, work.written)
        elif work.stage in (STARTING, STOPPING):
            if written := counters.growth((stage, attempt), work.written):
                yield Amount(f"{stage}, written", written)
        elif not work.stage and (deleted := counters.countdown(machine, work.size))[0]:
            yield Amount(f"{machine} {DELETING}", *deleted, is_shown=deleted[0] > _SMALL_FILES)
        if work.disk and work.stage != RUNNING:
            traffic = counters.growth((stage, attempt, "disk"), work.disk)
            yield Amount(f"{stage}, disk", traffic, is_shown=False)
        if work.replayed:
            yield from self._replay(machine, work, end)

    def _replay(self, machine: str, work: Work, sources_end: int) -> Iterator[Amount]:
        counters, attempt = self._counters, (machine, work.process)
        end = max(sources_end, work.wal_end)
        has_no_source = not sources_end and not work.streams
        if work.stage == RUNNING and end - work.replayed <= _NEAR and not has_no_source:
            return
        begin = counters.first((attempt, "begin"), work.replayed)
        target = end if has_no_source else counters.first((attempt, "target"), end)
        if has_no_source or work.replayed <= target:
            yield Amount(f"{machine} replaying WAL", work.replayed - begin, max(target - begin, 0))
        else:
            lag = max(end - work.replayed, 0)
            yield Amount(f"{machine} catching up", *counters.countdown((attempt, "lag"), lag))


def _read(folder: DataFolder) -> Work | None:
    with suppress(PgsteadError):
        return read_work(folder.reach(), folder.path)
    return None


def _ask(query: str, login: Login) -> int | None:
    with suppress(ClientError), connect(login) as server:
        number: int | None = server.rows(query)[0][0]
        return number
    return None


def of_scope(scope: PatroniScope) -> ServerWork:
    """That of all members: one may wait for another."""
    sources = list(map(superuser_login, scope.members.values()))
    if (other := scope.first.other_site) and other.stack_id:
        sources += other_site_logins(scope.first).values()
    return ServerWork(scope.folders, sources)


def of_groups(groups: Groups) -> Callable[[], Iterable[Amount]]:
    """That of all PostgreSQL servers of a stack."""
    alone = {name: folder for name, folder in groups.folders.items() if name in groups.standalone}
    works = [*map(of_scope, groups.patroni.values()), ServerWork(alone)]
    return lambda: [amount for work in works for amount in work()]


def write_checkpoint(
    machine: str, server: PatroniMember | StandaloneServer, folder: DataFolder | None
) -> None:
    """Have a server that is about to stop write its changed pages, while it still serves.

    Its supervisor allows a minute for the shutdown, and Patroni answers a request in about as long.
    A server that cannot do this is stopped all the same.
    """
    if folder is None:
        return
    counters = Counters()

    def checkpoint() -> None:
        with connect(superuser_login(server)) as session:
            session.unhurried()
            session.rows("CHECKPOINT")

    def progress() -> Iterator[Amount]:
        work = read_work(folder.reach(), folder.path)
        yield Amount("written", counters.growth("written", work.written))
        if work.disk:
            yield Amount("disk", work.disk, is_shown=False)

    with suppress(ClientError, NotReady):
        what = f"a checkpoint on {machine}"
        call_patiently(checkpoint, progress, what=what, patience=CHECKPOINT_PATIENCE)


def crash_recovery(folder: DataFolder | None) -> str:
    """How far that server is in its crash recovery, in words; empty if none is seen."""
    with suppress(PgsteadError):
        return read_crash_recovery(folder.reach(), folder.path) if folder else ""
    return ""


def replay_left(folder: DataFolder | None) -> str:
    """How much of its own WAL a starting server has yet to replay, in words; empty if none."""
    work = _read(folder) if folder else None
    if work is None or work.stage != STARTING or not 0 < work.replayed < work.wal_end:
        return ""
    return f"replaying WAL, {format_size(work.wal_end - work.replayed)} left"


def wait_recovered(machine: str, folder: DataFolder) -> None:
    """Let a crash recovery end, for as long as it gets on: after a restart it begins again."""
    with suppress(NotReady):
        wait(
            lambda: not crash_recovery(folder),
            deadline=SHUTDOWN_PATIENCE,
            what=f"the crash recovery of {machine}",
            interval=(1.0, 2.0),
            progress=ServerWork({machine: folder}),
        )


def stop_cleanly(
    groups: Groups, machine: str, stop: Callable[[], None], *, checkpoint: bool = True
) -> None:
    """Call `stop` after a checkpoint, and return once the machine's PostgreSQL has shut down.

    When a Patroni's time to stop is over, systemd ends only Patroni, and the shutdown goes on.
    """
    server, folder = groups.machines[machine].membership, groups.folders.get(machine)
    if checkpoint and isinstance(server, PatroniMember | StandaloneServer):
        write_checkpoint(machine, server, folder)
    began = time.monotonic()
    stop()
    limits = (service.stop_seconds for service in groups.machines[machine].software.services)
    if folder is not None and time.monotonic() - began >= max(limits, default=0):
        wait(
            lambda: (_read(folder) or Work()).stage != STOPPING,
            deadline=SHUTDOWN_PATIENCE,
            what=f"PostgreSQL on {machine} to shut down",
            interval=(1.0, 2.0),
            progress=ServerWork({machine: folder}),
        )
