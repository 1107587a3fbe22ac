"""Stop the source through a superuser's login, and promote the cluster that follows it.

Only a shutdown is a proof: read-only settings can be overridden, and background workers need no
login. PostgreSQL has no statement for it, so a server's own shell signals it (`COPY TO PROGRAM`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from pgstead.clients.postgres import PostgresClient
from pgstead.clusters import promotion
from pgstead.clusters.promotion import Site
from pgstead.clusters.source import server as source_server
from pgstead.engine.resource import Step, Steps
from pgstead.errors import ClientError, NotReady, Refused
from pgstead.parallel import for_each
from pgstead.spec.source_url import SourceUrl
from pgstead.waiting import wait

_FACTS = """
select system_identifier, not pg_is_in_recovery(),
  exists (select from pg_replication_slots where slot_name = %s and active)
from pg_control_system()"""

_POSITIONS = """
select timeline_id, (checkpoint_lsn - '0/0')::int8, (pg_current_wal_lsn() - '0/0')::int8
from pg_control_checkpoint()"""

# A server's programs run in its data folder.
_TRY = "copy (select where false) to program 'test -w . && kill -0 $(head -n 1 postmaster.pid)'"
_STOP = """copy (select where false) to program
  ': > standby.signal && kill -INT $(head -n 1 postmaster.pid)'"""
"""A fast shutdown. With that file the server is read-only if anything starts it again."""

_UNCHANGED = "nothing was changed"


@dataclass(frozen=True, slots=True)
class Running:
    """A server of the source.

    `feeds`: the cluster's slot is in use there; `standbys` includes that user. `paused` is None
    unless a Patroni runs the server.
    """

    system: int
    writes: bool
    feeds: bool = False
    standbys: int = 0
    paused: bool | None = None


@dataclass(frozen=True)
class Shutdown:
    """The way from the `servers` of a URL that answer to the cluster `here`, with its `system`."""

    here: Site
    system: int
    url: SourceUrl
    slot: str
    servers: Mapping[str, Running]

    @classmethod
    def planned(cls, here: Site, system: int, url: SourceUrl, slot: str) -> Shutdown:
        """Changes nothing. Raises `ClientError` if pgstead cannot stop the source, or `Refused`."""
        answers = for_each(partial(_look, url, slot), url.hosts)
        found = cls(here, system, url, slot, {host: one for host, one in answers.items() if one})
        for host, one in found.servers.items():
            found.check(host, one)
        if len(found.primaries) > 1:
            words = f"several servers of the source take writes: {', '.join(found.primaries)}"
            raise Refused(words, hint=f"{_UNCHANGED}; list each server once in `follow.url`")
        if not found.primaries and not here.has_shutdown():
            raise ClientError(f"no server of {url} that takes writes answers this computer")
        return found

    @property
    def primaries(self) -> list[str]:
        """The hosts that take writes."""
        return [host for host, one in self.servers.items() if one.writes]

    def check(self, host: str, one: Running) -> None:
        """Raise unless stopping that server is right, and lasts."""
        name = self.here.name
        if one.system != self.system:
            raise Refused(
                f"{host} in `follow.url` is not a server that {name} was copied from",
                hint=f"{_UNCHANGED}; correct the URL",
            )
        if one.paused is False:
            raise Refused(
                f"a Patroni runs {host}, and would start it again or promote another server",
                hint=f"{_UNCHANGED}; run `patronictl pause --wait` there, then this command again",
            )
        if one.writes and not one.feeds:
            raise NotReady(
                f"{name} receives no WAL from {host}, which takes writes",
                hint=f"{_UNCHANGED}; see `pgstead status`",
            )

    def risks(self) -> Iterator[str]:
        """The servers that pgstead will not stop."""
        risk = "make sure that nothing starts or promotes"
        if silent := [host for host in self.url.hosts if host not in self.servers]:
            yield f"no answer from {', '.join(silent)}: {risk} PostgreSQL there"
        if any(self.servers[host].standbys > len(self.servers) for host in self.primaries):
            yield f"the source has standbys that `follow.url` does not list: {risk} them"

    def steps(self, writes_stop: Callable[[], None]) -> Steps:
        """Without a primary, an interrupted run has stopped it."""
        name = self.here.name
        for host in self.primaries:
            yield Step(f"wait until {name} has caught up", partial(self._catch_up, host))
            yield Step(f"stop PostgreSQL on {host}", partial(self._stop_primary, host, writes_stop))
        yield Step(f"wait until {name} has the source's last record", self._wait_last_record)
        if standbys := [host for host, one in self.servers.items() if not one.writes]:
            title = f"stop PostgreSQL on {', '.join(standbys)}"
            yield Step(title, partial(self._stop_standbys, standbys))
        yield Step(f"promote {name}", self.here.lead)

    def _catch_up(self, host: str) -> None:
        """Checkpoints on both sides leave little to write while nobody can."""
        with source_server.session(self.url, host) as server:
            server.unhurried()
            server.rows("checkpoint")
            timeline, checkpoint, _ = server.rows(_POSITIONS)[0]

            def is_near() -> bool:
                end, ours = server.rows(_POSITIONS)[0][2], self.here.look()
                is_past = ours.timeline == timeline and ours.end[1] > checkpoint
                return ours.streams and is_past and end - ours.end[1] < promotion.NEAR

            def lag() -> int | None:
                ours = self.here.look().lead
                return server.rows(_POSITIONS)[0][2] - ours.position if ours else None

            def wait_near() -> None:
                what = f"{self.here.name} to catch up with {host}"
                progress = promotion.catching_up(lag)
                wait(is_near, deadline=promotion.CATCH_UP_SECONDS, what=what, progress=progress)

            wait_near()
            self.here.checkpoint()
            wait_near()

    def _stop_primary(self, host: str, writes_stop: Callable[[], None]) -> None:
        with source_server.session(self.url, host) as server:
            now = _running(server, self.slot)
            self.check(host, now)
            if not now.writes:
                raise NotReady(f"{host} no longer takes writes", hint="run the command again")
            writes_stop()
            _stop(server, host)

    def _wait_last_record(self) -> None:
        wait(
            self.here.has_shutdown,
            deadline=promotion.CHANGE_SECONDS,
            what="the source's shutdown checkpoint",
            interval=promotion.QUICKLY,
            hint="no server takes writes, and nothing is lost. If the source is still shutting"
            " down, run the command again. To go on there, delete standby.signal in its data"
            " folder, and start it",
        )

    def _stop_standbys(self, hosts: Iterable[str]) -> None:
        def stop(host: str) -> None:
            with source_server.session(self.url, host) as server:
                if not server.in_recovery():
                    raise Refused(
                        f"something has promoted {host}, so {self.here.name} goes on following",
                        hint="turn off the source's automatic failover, and run the command again",
                    )
                _stop(server, host)

        for_each(stop, hosts)


def _look(url: SourceUrl, slot: str, host: str) -> Running | None:
    if not source_server.answers(host, url.port):
        return None
    with source_server.session(url, host) as server:
        server.rows(_TRY)
        return _running(server, slot)


def _running(server: PostgresClient, slot: str) -> Running:
    patroni = source_server.patroni_settings(server)
    found = Running(*server.rows(_FACTS, slot)[0], *server.rows(source_server.STANDBYS)[0])
    return found if patroni is None else replace(found, paused=bool(patroni.get("pause")))


def _stop(server: PostgresClient, host: str) -> None:
    """The shutdown ends this session too, maybe before it answers."""
    said = None
    try:
        server.rows(_STOP)
    except ClientError as error:
        said = error.message

    def has_ended() -> bool:
        with suppress(ClientError):
            return not server.rows("select true")
        return True

    what = f"PostgreSQL on {host} to stop"
    wait(has_ended, deadline=promotion.LAST_RECORD_SECONDS, what=what, error=lambda: said)
