"""Which of two sites takes writes, and the steps that change it.

A site follows while Patroni's dynamic configuration has `standby_cluster`. Patroni never asks
whether the other site still takes writes (patroni#2587), so the order here is all that prevents two
writers: demote, see the last record arrive, promote. Everything is derived from what the servers
say, so a second run continues an interrupted one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from enum import StrEnum
from functools import partial
from itertools import pairwise
from typing import Any, Protocol

from pgstead.agent.common.progress import Amount
from pgstead.agent.failover.cluster import switch_text
from pgstead.agent.health.sites import REPLACED, replaced_on
from pgstead.agent.patroni.skipped_timelines import SKIPPED, SKIPPED_TIMELINES
from pgstead.agent.rebuild.conditions import LEADER_WAL_QUERY, LeaderWal
from pgstead.clients.postgres import Login, PostgresClient, connect
from pgstead.clusters import work
from pgstead.clusters.groups import PatroniScope, patch_config, status_of
from pgstead.clusters.logins import other_site_logins
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.rebuild_steps import Data
from pgstead.clusters.patroni.slots import as_superuser
from pgstead.engine.resource import Step, Steps
from pgstead.errors import ClientError, NotReady, PgsteadError, Refused
from pgstead.membership import STANDBY_CLUSTER, is_following
from pgstead.parallel import for_each, together
from pgstead.platforms.base import Platform
from pgstead.reach.work import Counters
from pgstead.waiting import wait

NEAR = 16 * 2**20
"""Bytes of lag below which writes may be stopped: they are replayed within about a second."""

CATCH_UP_SECONDS = 300.0
"""Seconds in which the lag must shrink."""

CHANGE_SECONDS = 90.0
"""For a demotion or a promotion; also for a stream to time out (`wal_receiver_timeout`)."""

LAST_RECORD_SECONDS = 20.0
"""Nobody can write meanwhile."""

FOLLOW_SECONDS = 300.0
STOP_SECONDS = 600.0
"""For the user to stop a source that pgstead does not manage."""

QUICKLY = (0.05, 0.1)

_SAVED = "SELECT pg_read_file('patroni.dynamic.json')::json ->> %s::text"

_UNCHANGED = "nothing was changed; see `pgstead status`"

_SERVER = """
SELECT NOT pg_is_in_recovery(),
  (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END
    - '0/0')::int8,
  EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming'),
  pg_last_xact_replay_timestamp(),
  coalesce((pg_last_wal_receive_lsn() - '0/0')::int8, 0)"""

_CLOSED = """
SELECT redo_lsn = checkpoint_lsn AND pg_last_wal_replay_lsn() - checkpoint_lsn <= 176
  AND pg_last_wal_replay_lsn() >= coalesce(pg_last_wal_receive_lsn(), '0/0')
FROM pg_control_checkpoint()"""
"""Only a shutdown checkpoint is its own redo point. With a page header it has 176 bytes at most."""


@dataclass(frozen=True, slots=True)
class Server:
    """What a member's PostgreSQL says. `position` is in bytes: written, or replayed."""

    writes: bool
    position: int
    streams: bool = False
    last_commit: datetime | None = None
    received: int = 0


@dataclass(frozen=True, slots=True)
class Seen:
    """A site now. `follows` is None if its Patroni does not tell.

    `role` and `timeline` are what the `leader` says itself; `servers` are the members that answer.
    `lacks_standby`: commits would wait for a synchronous standby that is not there.
    `replaced` is the other site's timeline, if this one has closed since that was promoted.
    """

    follows: bool | None = None
    leader: str = ""
    role: str = ""
    timeline: int = 0
    servers: Mapping[str, Server] = field(default_factory=dict)
    paused: bool = False
    lacks_standby: bool = False
    replaced: int = 0

    @property
    def lead(self) -> Server | None:
        """The leader's PostgreSQL."""
        return self.servers.get(self.leader)

    @property
    def writers(self) -> tuple[str, ...]:
        """The members that take writes."""
        return tuple(name for name, one in self.servers.items() if one.writes)

    @property
    def leads(self) -> bool:
        """Whether it takes writes, and is meant to."""
        return self.follows is False and self.writers == (self.leader,)

    @property
    def is_demoted(self) -> bool:
        """Whether no member takes writes, or is about to: one in promotion has another role."""
        return bool(self.follows and self.lead and self.role == "standby_leader") and (
            not self.writers
        )

    @property
    def streams(self) -> bool:
        """Whether its leader receives WAL from outside."""
        return bool(self.lead and self.lead.streams)

    @property
    def end(self) -> tuple[int, int]:
        """The leader's timeline and position."""
        return self.timeline, self.lead.position if self.lead else 0


class Site(Protocol):
    """One of the two clusters."""

    @property
    def name(self) -> str:
        """The name of its stack."""

    def look(self, *, everyone: bool = False) -> Seen:
        """How it is now; only its leader's PostgreSQL is asked, unless `everyone`."""

    def follow(self) -> None:
        """Have Patroni demote it, and follow the other site."""

    def lead(self, *, skip: int = 0) -> None:
        """Have Patroni promote it; `skip` timelines are left to the other site."""

    def checkpoint(self) -> None:
        """Write the leader's changed pages, so that a shutdown has little left to write."""

    def has_shutdown(self) -> bool:
        """Whether the last record that it received is its source's clean shutdown."""

    def shut_down_at(self, machine: str) -> tuple[int, int] | None:
        """Timeline and start of a member's last record, while it is down after it was primary."""


class Way(StrEnum):
    """What it takes to make a site the only one that takes writes."""

    SWAP = "swap"
    """The other site is demoted first, or was."""
    TAKE_OVER = "take-over"
    """The source is no stack, so it is stopped: by `clusters.source.shutdown`, or by the user."""
    FORCE = "force"
    """The other site is lost, and with it what has not arrived."""
    REJOIN = "rejoin"
    """This site leads, and the other one has to give up its own history."""
    NOTHING = "nothing"
    """This site leads already, or is about to."""


def choose(name: str, here: Seen, other_name: str, other: Seen | None, *, closed: bool) -> Way:
    """The way; `other` is None if pgstead does not manage it. `closed`: see `has_shutdown`.

    Raises `NotReady` or `Refused` if there is none.
    """
    if here.follows is None or here.lead is None:
        raise NotReady(f"{name} has no leader that answers", hint=_UNCHANGED)
    is_rival = other is not None and not other.follows and (other.follows is False or other.writers)
    if not (here.follows or is_rival or (other and other.replaced)):
        return Way.NOTHING
    for site, seen in ((name, here), (other_name, other)):
        if seen is not None and seen.paused:
            hint = "nothing was changed; `patronictl resume` ends the pause"
            raise Refused(f"Patroni is paused in {site}, and would not act", hint=hint)
    if not here.follows:
        return Way.REJOIN
    if other is None:
        if here.streams:
            _check_standby(name, here)
        return Way.TAKE_OVER if here.streams or closed else Way.FORCE
    return Way.SWAP if other.follows else _from_leading(name, here, other_name, other)


def _from_leading(name: str, here: Seen, other_name: str, other: Seen) -> Way:
    """The way if the other stack was not demoted yet."""
    if not other.writers and other.follows is None:
        return Way.FORCE
    if not other.writers:
        raise NotReady(
            f"{other_name} takes no writes now, but its Patroni runs and may elect a leader",
            hint=f"nothing was changed; wait for that, or stop {other_name} with `pgstead stop`"
            " and add --accept-loss",
        )
    if not other.leads:
        raise Refused(
            f"{', '.join(other.writers)} of {other_name} takes writes, and cannot be demoted",
            hint=f"nothing was changed; that needs the folder of {other_name}, its Patroni and its"
            " etcd. Repair what is missing, or stop that server",
        )
    if here.replaced:
        raise Refused(
            f"{name} is closed, since {other_name} was promoted without it and takes writes",
            hint=f"nothing was changed; run `pgstead promote` with the file of {other_name}. To"
            f" keep the data of {name} instead, stop {other_name}, and add --accept-loss",
        )
    if not here.streams:
        words = f"{name} receives no WAL from {other_name}, which takes writes"
        raise NotReady(words, hint=_UNCHANGED)
    _check_standby(name, here)
    return Way.SWAP


def _check_standby(name: str, here: Seen) -> None:
    if here.lacks_standby:
        words = f"{name} lacks a standby, so its commits would wait for ever"
        raise NotReady(words, hint=_UNCHANGED)


def swap(here: Site, other: Site, writes_stop: Callable[[], None]) -> Steps:
    """Demote `other`, and promote `here` once it has everything. Otherwise `other` leads again."""
    leads = not other.look().follows
    if leads:
        yield Step(f"write a checkpoint in {other.name}", other.checkpoint)
        yield Step(f"wait until {here.name} has caught up", partial(_wait_near, here, other))
    writes_stop()
    if leads:
        yield Step(f"demote {other.name}", other.follow)
    title = f"wait until {here.name} has the last record of {other.name}"
    yield Step(title, partial(_wait_last_record, here, other, was_leading=leads))
    yield Step(f"promote {here.name}", here.lead)


def take_over(
    here: Site, source: str, runs: Callable[[], bool], writes_stop: Callable[[], None]
) -> Steps:
    """Promote `here` once the user has stopped its source, and the last record has arrived."""

    def is_stopped() -> bool:
        return not here.look().streams and not runs()

    def wait_stopped() -> None:
        wait(is_stopped, deadline=STOP_SECONDS, what=f"you to stop {source}", interval=(0.2, 0.2))
        writes_stop()
        try:
            wait(
                lambda: here.has_shutdown() and is_stopped(),
                deadline=LAST_RECORD_SECONDS,
                what=f"the last record of {source}",
            )
        except NotReady as error:
            raise NotReady(
                f"{error.message}: {here.name} has not received a clean shutdown",
                hint=f"{here.name} still follows; start the source again, and stop it in fast mode",
            ) from None

    yield Step(f"wait until you have stopped every server of {source}", wait_stopped)
    yield Step(f"promote {here.name}", here.lead)


def force(here: Site, source: str, runs: Callable[[], bool], *, skip: int) -> Steps:
    """Promote `here` without the other site, unless that shows signs of life."""

    def wait_silent() -> None:
        try:
            wait(lambda: not here.look().streams, deadline=CHANGE_SECONDS, what="the stream to end")
            is_alive = runs()
        except NotReady:
            is_alive = True
        if is_alive:
            raise Refused(
                f"{source} is not lost: it still runs",
                hint="nothing was changed; run the command where both sites can be reached, or"
                f" stop {source} first",
            )

    yield Step(f"check that nothing arrives from {source}", wait_silent)
    yield Step(f"promote {here.name}", partial(here.lead, skip=skip))


def settled(site: Site) -> Seen:
    """How a site is, after a moment for a leader that Patroni is restarting or electing."""

    def is_settled() -> bool:
        seen = site.look()
        return seen.follows is None or seen.is_demoted or seen.leads

    with suppress(NotReady):
        wait(is_settled, deadline=LAST_RECORD_SECONDS, what=f"{site.name} to have a leader")
    return site.look(everyone=True)


def wait_leading(here: Site) -> None:
    """Return once it takes writes. Raises `NotReady`."""
    what = f"{here.name} to take writes"
    wait(
        lambda: here.look().leads,
        deadline=CHANGE_SECONDS,
        what=what,
        interval=QUICKLY,
        progress=_work_of(here),
    )


def wait_following(other: Site, here: Site, seconds: float | None = None) -> None:
    """Return once `other` streams on the timeline of `here`. Raises `NotReady`."""

    def follows() -> bool:
        seen = other.look()
        return seen.is_demoted and seen.streams and seen.timeline == here.look().timeline

    what = f"{other.name} to follow {here.name}"
    wait(
        follows,
        deadline=seconds or FOLLOW_SECONDS,
        what=what,
        interval=(0.2, 1.0),
        progress=_work_of(other),
    )


def _work_of(site: Site) -> Callable[[], Iterable[Amount]]:
    return work.of_scope(site.scope) if isinstance(site, PatroniSite) else tuple


def catching_up(lag: Callable[[], int | None]) -> Callable[[], Iterable[Amount]]:
    """The progress of a wait for a lag, in bytes, to shrink; None is one that is not known."""
    counters = Counters()

    def progress() -> Iterable[Amount]:
        if (left := lag()) is not None:
            yield Amount("catching up", *counters.countdown("lag", left))

    return progress


def _wait_near(here: Site, other: Site) -> None:
    def is_near() -> bool:
        theirs, ours = other.look(), here.look()
        on_its_timeline = theirs.leads and ours.streams and ours.timeline == theirs.timeline
        return on_its_timeline and theirs.end[1] - ours.end[1] < NEAR

    def lag() -> int | None:
        theirs, ours = other.look().lead, here.look().lead
        return theirs.position - ours.position if theirs and ours else None

    what = f"{here.name} to catch up with {other.name}"
    wait(is_near, deadline=CATCH_UP_SECONDS, what=what, progress=catching_up(lag))


def _wait_last_record(here: Site, other: Site, *, was_leading: bool) -> None:
    """If it does not arrive, `other` leads again, provided that it is known to have everything."""
    is_ahead = was_leading

    def last_record() -> tuple[int, int] | None:
        """What `here` must have replayed; known before Patroni has started `other` again."""
        seen = other.look()
        if seen.is_demoted and seen.timeline and seen.lead:
            # Its standby leader may still replay what its former leader wrote.
            return seen.timeline, max(seen.lead.position, seen.lead.received)
        if seen.follows and seen.role == "demoted" and (at := other.shut_down_at(seen.leader)):
            return at[0], at[1] + 1
        return None

    def has_all() -> bool:
        nonlocal is_ahead
        ours = here.look()
        is_ahead = was_leading or (ours.lead is not None and last > ours.end)
        return ours.timeline == last[0] and ours.end >= last

    try:
        what = f"{other.name} to be demoted"
        last = wait(
            last_record,
            deadline=CHANGE_SECONDS,
            what=what,
            interval=QUICKLY,
            progress=_work_of(other),
        )
        what = f"the last record of {other.name}"
        wait(has_all, deadline=LAST_RECORD_SECONDS, what=what, interval=QUICKLY)
    except NotReady as error:
        hint = "no site takes writes; run the command again, with --accept-loss if one is lost"
        if is_ahead:
            with suppress(ClientError, NotReady):
                other.lead()
                wait_leading(other)
                hint = f"{other.name} takes writes again, and nothing is lost; see `pgstead status`"
        raise NotReady(error.message, hint=hint) from None


@dataclass(frozen=True)
class PatroniSite:
    """A `Site` that runs. Without its `platform`, nothing is read on its machines."""

    name: str
    scope: PatroniScope
    platform: Platform | None = field(default=None, compare=False)
    _data: dict[str, Data] = field(default_factory=dict, compare=False)
    _leader: list[str] = field(default_factory=list, compare=False)

    @property
    def following(self) -> dict[str, Any]:
        """The patch of its configuration that makes it follow the other site."""
        other = self.scope.first.other_site
        assert other is not None  # noqa: S101 - only a paired stack is demoted
        return {STANDBY_CLUSTER: other.standby_cluster}

    def look_across(self) -> Seen:
        """The servers of the other site, without its stack: both have the same passwords."""
        assert self.scope.first.other_site is not None  # noqa: S101 - only a paired stack has one

        def server(login: Login) -> Server | None:
            with suppress(ClientError), connect(login) as client:
                return Server(*client.rows(_SERVER)[0])
            return None

        found = together(server, other_site_logins(self.scope.first))
        return Seen(servers={host: one for host, one in found.items() if one})

    def look(self, *, everyone: bool = False) -> Seen:
        asked = patroni_view.ask(self._leader_first())
        leader = asked[0].leader if asked else None
        machine = (self.scope.machine_of(leader.name) if leader else None) or ""
        self._leader[:] = filter(None, [machine])
        status = status_of(self.scope.members[machine]) if machine else None
        names = self.scope.members if everyone else self._leader
        found = for_each(self._server, names)
        servers = {name: one for name, one in found.items() if one}
        if asked is None:
            return Seen(servers=servers)
        view, config = asked
        standbys = [one for one in view.members if one.serves and not one.is_leader]
        is_strict = switch_text(config.get("synchronous_mode_strict")) == "on"
        is_synchronous = switch_text(config.get("synchronous_mode")) in ("on", "quorum")
        return Seen(
            is_following(config),
            machine,
            status.role if status else "",
            (status.timeline or 0) if status else 0,
            servers,
            view.paused,
            is_strict and is_synchronous and all(one.tags.get("nosync") for one in standbys),
            replaced_on(config),
        )

    def follow(self) -> None:
        change = self.following
        if replaced_on(patroni_view.config(self._leader_first()) or {}):
            change[STANDBY_CLUSTER] |= {"restore_command": None, REPLACED: None}
        self._patch(change)

    def lead(self, *, skip: int = 0) -> None:
        """See `Site`. The member that is promoted reads what to skip from Patroni's own copy."""
        if skip:
            seen = self.look()
            now = max(seen.timeline, seen.replaced)
            if not now:
                raise NotReady(f"{self.name} has no leader that answers")
            self._patch({SKIPPED: now + skip})
            with self._connect() as server:
                wait(
                    lambda: server.rows(_SAVED, SKIPPED)[0][0] == str(now + skip),
                    deadline=CHANGE_SECONDS,
                    what=f"the leader of {self.name} to save its configuration",
                    interval=QUICKLY,
                )
        self._patch({STANDBY_CLUSTER: None})

    def forget_skipped(self) -> None:
        """Remove from its configuration what `lead` has noted there."""
        if SKIPPED in (patroni_view.config(self.scope) or {}):
            self._patch({SKIPPED: None})

    def checkpoint(self) -> None:
        with self._connect() as server:
            server.unhurried()
            server.rows("CHECKPOINT")
        for machine in self._leader:  # the first contact is slow, and writes still go on
            self.shut_down_at(machine)

    def shut_down_at(self, machine: str) -> tuple[int, int] | None:
        """See `Site`; also None if the machine cannot be asked."""
        if self.platform is not None:
            with suppress(PgsteadError):
                if machine not in self._data:
                    self._data[machine] = Data.of(self.platform.reach(machine))
                return self._data[machine].shut_down_at()
        return None

    def has_shutdown(self) -> bool:
        """See `Site`. On a standby, CHECKPOINT puts the last replayed one into pg_control."""
        with suppress(ClientError, NotReady), self._connect() as server:
            server.unhurried()
            server.rows("CHECKPOINT")
            return bool(server.rows(_CLOSED)[0][0])
        return False

    def system(self) -> int:
        """The number that its data got from initdb, and every copy shares."""
        with self._connect() as server:
            return int(server.rows("SELECT system_identifier FROM pg_control_system()")[0][0])

    def parted_at(self) -> int | None:
        """The position at which it was last promoted without the other site, if it ever was."""
        with self._connect() as server:
            wal = LeaderWal.of(server.rows(LEADER_WAL_QUERY)[0])
        steps = pairwise([*sorted(wal.left), wal.current])
        forced = [old for old, new in steps if new - old > SKIPPED_TIMELINES]
        return wal.left[forced[-1]] if forced else None

    def logical_slots(self) -> tuple[str, ...]:
        """The names of its subscribers' slots, which the other site does not have."""
        with suppress(ClientError, NotReady), self._connect() as server:
            return tuple(one.name for one in server.logical_slots())
        return ()

    def _leader_first(self) -> PatroniScope:
        """A member that is down must not delay anything while nobody can write."""
        members = self.scope.members
        return replace(self.scope, members={**{k: members[k] for k in self._leader}, **members})

    def _patch(self, change: Mapping[str, Any]) -> None:
        """The member that gets the patch acts at once, and only the leader has to."""
        for machine in self._leader:
            with suppress(ClientError):
                only = {machine: self.scope.members[machine]}
                return patch_config(replace(self.scope, members=only), change)
        return patch_config(self.scope, change)

    def _server(self, machine: str) -> Server | None:
        with suppress(ClientError), self._connect(machine) as server:
            return Server(*server.rows(_SERVER)[0])
        return None

    def _connect(self, machine: str = "") -> AbstractContextManager[PostgresClient]:
        """To that member, or to the leader."""
        machine = machine or self.look().leader
        if not machine:
            raise NotReady(f"{self.name} has no leader", hint="see `pgstead status`")
        return as_superuser(self.scope, self.scope.members[machine])
