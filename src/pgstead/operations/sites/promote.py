"""Make a stack the one of two sites that takes writes."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial
from pathlib import Path

from pgstead.agent.common.units import some
from pgstead.agent.common.wal import format_lsn
from pgstead.agent.health.checks import harmless
from pgstead.agent.patroni.skipped_timelines import SKIPPED_TIMELINES
from pgstead.clusters import promotion
from pgstead.clusters.pooler.pause import reconnect
from pgstead.clusters.postgres import jobs, replay
from pgstead.clusters.promotion import Seen, Way
from pgstead.clusters.source.shutdown import Shutdown
from pgstead.engine.resource import Step, Steps, holding
from pgstead.errors import ClientError, NotReady, Refused, SpecError
from pgstead.operations.common.interruption import Tell, nobody
from pgstead.operations.monitoring.alerts import note_accepted_loss
from pgstead.operations.session import open_session
from pgstead.operations.sites import differences, discovery, rejoin, source
from pgstead.operations.sites.differences import SiteDifference
from pgstead.operations.sites.pair import Pair, open_pair
from pgstead.operations.timeline.history import run_steps
from pgstead.waiting import pause, uninterrupted

COMMAND = "promote"


@dataclass(frozen=True, slots=True)
class Wanted:
    """What the user allows.

    `accept_loss`: promote without the other site. `discard` names the other site, whose own writes
    are then given up; with `new_copy` all its data is copied again, instead of rewound.
    """

    accept_loss: bool = False
    discard: str | None = None
    new_copy: bool = False


@dataclass(frozen=True, slots=True)
class Promoting:
    """What is about to be done. `loss` says what that may lose; `warnings` what else to know.

    `stops` are the hosts of `follow.url` whose PostgreSQL pgstead stops. `differences` are the
    settings, roles and databases that this site has otherwise than the other.
    """

    stack: str
    other: str
    way: Way
    loss: str = ""
    warnings: tuple[str, ...] = ()
    stops: tuple[str, ...] = ()
    differences: tuple[SiteDifference, ...] = ()


@dataclass(frozen=True, slots=True)
class Promoted:
    """What was done.

    `seconds` is how long no site took writes; None if that is not known, or they never stopped.
    `last_commit` is the last transaction that had arrived from a site that was lost.
    `differences` are those of `Promoting`.
    """

    stack: str
    other: str
    way: Way
    timeline: int
    seconds: float | None
    other_follows: bool
    last_commit: datetime | None = None
    warnings: tuple[str, ...] = ()
    differences: tuple[SiteDifference, ...] = ()


def promote(
    file: Path,
    wanted: Wanted = Wanted(),
    *,
    accept: Callable[[Promoting], bool],
    say: Callable[[str], None] = lambda _: None,
    tell: Tell = nobody,
) -> Promoted | None:
    """Make this stack take writes, and the other site follow it; None if the user declined.

    `say` gets each step's title. Raises `SpecError` without a second site, `Refused` if data would
    be lost that `wanted` does not give up, and `NotReady` if a site does not get there. On Ctrl-C,
    `tell` is called at once, and `Interrupted` raised as soon as a site takes writes; a second call
    continues.
    """
    with (
        open_session(file, command=COMMAND) as session,
        open_pair(session, COMMAND, even_silent=wanted.discard is not None) as pair,
    ):
        work = Promotion(pair, wanted)
        planned = work.plan()
        if planned.way is not Way.NOTHING and not accept(planned):
            return None
        if pair.other_session is not None and work.theirs and work.theirs.follows is not None:
            pair.other_session.holds.hold_agents(COMMAND)
        run_steps(
            session,
            COMMAND,
            pair.here.scope.address,
            work.steps(),
            say=say,
            message="interrupted: the promotion may be incomplete",
            hint=f"run `pgstead promote {file}` again to continue",
            tell=tell,
            summary=f"{pair.here.name} leads ({planned.way})",
        )
        return work.result()


@dataclass
class Promotion:
    """One promotion of `pair.here`: first `plan`, then `steps`, then `result`."""

    pair: Pair
    wanted: Wanted = Wanted()
    way: Way = field(default=Way.NOTHING, init=False)
    ours: Seen = field(default_factory=Seen, init=False)
    theirs: Seen | None = field(default=None, init=False)
    stopped: float | None = field(default=None, init=False)
    """When writes stopped, by `time.monotonic`."""
    _seconds: float | None = field(default=None, init=False)
    _other_follows: bool = field(default=False, init=False)
    _shutdown: Shutdown | None = field(default=None, init=False)
    _differences: list[SiteDifference] = field(default_factory=list, init=False)
    _must_finish: bool = field(default=False, init=False)
    _jobs: list[str] = field(default_factory=list, init=False)
    _taken_over: tuple[str, ...] = field(default=(), init=False)

    def plan(self) -> Promoting:
        """Look at both sites. Raises as `promote` does, and changes nothing."""
        here, name = self.pair.here, self.pair.other_name
        wanted = self.wanted
        if wanted.discard is not None and wanted.discard != name:
            raise SpecError(
                f"--discard names {wanted.discard!r}, but the other site is {name}",
                hint="run the command with the file of the site whose data you keep",
            )
        if wanted.new_copy and wanted.discard is None:
            hint = f"add --discard {name}"
            raise SpecError(f"--new-copy deletes all data of {name}", hint=hint)
        other = self.pair.other
        theirs = self.theirs = promotion.settled(other) if other else self.pair.look_across()
        ours = self.ours = promotion.settled(here)
        closed = bool(ours.follows) and not ours.streams and here.has_shutdown()
        way = promotion.choose(here.name, ours, name, theirs, closed=closed)
        if way is Way.SWAP and wanted.accept_loss and theirs and theirs.lead is None:
            way = Way.FORCE
        if way is Way.TAKE_OVER and self.pair.has_parted:
            way = Way.FORCE
        if wanted.discard is not None:
            way = self._discarding(way)
        self.way = way
        loss = self._loss(closed=closed)
        if way is Way.FORCE and not wanted.accept_loss:
            raise self._needs_flag(loss)
        if way is Way.REJOIN:
            self._check_rejoin(loss)
        if way is Way.TAKE_OVER:
            self._shutdown, told = source.plan_shutdown(self.pair.session, here)
            stops = tuple(self._shutdown.servers) if self._shutdown else ()
            return Promoting(here.name, name, way, loss, told, stops)
        self._check_passwords()
        warnings = (*self._lost_slots(), *self._plan_jobs())
        try:
            self._differences = list(self._compare())
        except ClientError as error:
            warnings += (f"the sites' settings and roles could not be compared: {error.message}",)
        return Promoting(here.name, name, way, loss, warnings, (), tuple(self._differences))

    def steps(self) -> Steps:
        """The steps of the way that was planned."""
        self._record_content()
        with replay.unhindered(self.pair.here.scope) if self.ours.follows else nullcontext():
            for step in self._steps():
                yield replace(step, run=partial(self._run, step))
        self._record_content()  # with what was still on its way

    def _run(self, step: Step) -> None:
        """Ctrl-C must not leave both sites closed. Each wait until then has a limit."""
        with uninterrupted(lambda: self._must_finish):
            step.run()

    def _steps(self) -> Steps:
        pair, way = self.pair, self.way
        here, other, name = pair.here, pair.other, pair.other_name
        skip = SKIPPED_TIMELINES if pair.is_stack else 0
        if way is Way.SWAP and other is not None:
            yield from promotion.swap(here, other, self._writes_stop)
        elif self._shutdown is not None:
            yield from self._shutdown.steps(self._writes_stop)
        elif way is Way.TAKE_OVER:
            yield from promotion.take_over(here, name, pair.source_runs, self._writes_stop)
        elif pair.has_parted:
            yield from self._alone()
        elif way is Way.FORCE:
            yield from promotion.force(here, name, pair.source_runs, skip=skip)
        if way is Way.FORCE:
            loss = f"{here.name} leads without {name}, and lacks what had not arrived from there"
            note_accepted_loss(pair.session, COMMAND, here.scope, loss)
        yield Step(f"wait until {here.name} takes writes", self._wait_writes)
        if way is Way.FORCE and pair.is_stack:  # only now: a lost site's state may be slow to read
            self._taken_over = discovery.take_over_passwords(pair.session)
        if way is Way.REJOIN:
            yield from holding((), rejoin.steps(pair, new_copy=self.wanted.new_copy))
            self._other_follows = True
        elif other and (way is Way.SWAP or (way is Way.NOTHING and other.look().follows)):
            yield Step(f"wait until {name} follows", self._wait_followed, holds=(), is_long=True)

    def _plan_jobs(self) -> Iterator[str]:
        if self.way is Way.FORCE and self.pair.has_parted:
            self._jobs = jobs.enabled(self.pair.here.scope)
        if self._jobs:
            yield f"these will be disabled, since the source may still run them: {self._named}"

    def _alone(self) -> Steps:
        """A copy would take the rows of its source's subscriptions, and run its jobs again."""
        here = self.pair.here
        is_held = bool(self._jobs) or jobs.is_held(here.scope)
        self._must_finish = True
        if self._jobs:
            title = "restart the leader without subscriptions and scheduled jobs"
            yield Step(title, partial(jobs.hold, here.scope))
        if self.way is Way.FORCE:
            yield Step(f"promote {here.name}", here.lead)
        if is_held:
            yield Step("disable the subscriptions and scheduled jobs", self._disable_jobs)

    def _disable_jobs(self) -> None:
        promotion.wait_leading(self.pair.here)
        self._jobs = jobs.enabled(self.pair.here.scope)
        jobs.disable(self.pair.here.scope)

    @property
    def _named(self) -> str:
        return some(map(harmless, self._jobs), 20)

    def result(self) -> Promoted:
        pair, lead = self.pair, self.ours.lead
        warnings: tuple[str, ...] = ()
        if pair.is_stack and not self._other_follows:
            words = (
                f"{pair.other_name} does not follow. If it still runs, or starts where it cannot"
                " reach this site, it takes writes too. When it is back, run"
                f" `pgstead promote {pair.session.file}` again"
            )
            warnings = (words,)
        elif not (pair.is_stack or pair.has_parted) and self.way is not Way.NOTHING:
            warnings = source.after_promotion(pair.session, self._shutdown)
        if self._jobs:
            warnings += (f"enable these if nothing else runs them any more: {self._named}",)
        if self._taken_over:
            words = (
                f"{pair.other_name} had changed the password of {some(self._taken_over)}, and this"
                f" site keeps that; run `pgstead up {pair.session.file}` to give it to its servers"
            )
            warnings += (words,)
        return Promoted(
            pair.here.name,
            pair.other_name,
            self.way,
            pair.here.look().timeline,
            self._seconds,
            self._other_follows,
            lead.last_commit if lead and self.way is Way.FORCE else None,
            warnings,
            tuple(self._differences),
        )

    @property
    def _takes_over_from_stack(self) -> bool:
        return self.pair.is_stack and self.way in (Way.SWAP, Way.FORCE)

    def _compare(self) -> Iterator[SiteDifference]:
        if not self._takes_over_from_stack:
            return
        here, other, leader = self.pair.here.scope, self.pair.other, self.ours.leader
        if other and self.theirs and self.theirs.lead:
            yield from differences.of_settings(here, leader, other.scope, self.theirs.leader)
        content = differences.of_content(self.pair.session, here, leader)
        yield from differences.named(content)
        if other:
            yield from differences.unlisted(here.access, other.scope.access)

    def _record_content(self) -> None:
        if self._takes_over_from_stack:
            session, here = self.pair.session, self.pair.here.scope
            with suppress(ClientError):
                content = differences.of_content(session, here, self.ours.leader)
                differences.record(session, here, content)

    def _needs_flag(self, loss: str) -> Refused:
        here, name = self.pair.here.name, self.pair.other_name
        if self.pair.has_parted:
            hint = "nothing was changed; --accept-loss makes it a cluster of its own"
            return Refused(f"{here} has no other site any more. {loss}", hint=hint)
        why = self.pair.why_not or "it has no leader that answers"
        if not self.pair.is_stack:
            why = f"{here} receives no WAL from it, and has not seen it shut down"
        hint = f"nothing was changed; if {name} is lost, add --accept-loss"
        return Refused(f"{name} cannot be reached: {why}. {loss}", hint=hint)

    def _discarding(self, way: Way) -> Way:
        here, name = self.pair.here.name, self.pair.other_name
        if way not in (Way.REJOIN, Way.NOTHING):
            hint = f"promote {here} first, without --discard"
            raise Refused(f"{here} does not lead, so {name} cannot follow it", hint=hint)
        if not self.pair.is_stack:
            raise Refused(f"{name} is not a stack, so pgstead cannot make it follow")
        is_silent = self.theirs is None or self.theirs.follows is None
        if self.pair.other is None or (is_silent and not self.wanted.new_copy):
            why = self.pair.why_not or "no Patroni member answers"
            hint = "that needs its folder, and its machines must run"
            raise NotReady(f"{name} cannot be made to follow: {why}", hint=hint)
        return Way.REJOIN

    def _loss(self, *, closed: bool) -> str:
        here, name, lead = self.pair.here.name, self.pair.other_name, self.ours.lead
        if self.way is Way.REJOIN:
            return rejoin.loss(self.pair, self.theirs or Seen(), new_copy=self.wanted.new_copy)
        if self.way is not Way.FORCE or lead is None:
            return ""
        if closed:
            return f"{here} has all up to a clean shutdown; only later writes would be lost."
        position = f"WAL position {format_lsn(lead.position)}"
        if lead.last_commit is None:
            return f"All that {name} committed after {position} would be lost."
        age = max(time.time() - lead.last_commit.timestamp(), 0)
        return (
            f"The last commit that {here} has is from {lead.last_commit:%Y-%m-%d %H:%M:%S %Z},"
            f" {age:.0f} s ago ({position}); all that {name} committed later would be lost."
        )

    def _check_rejoin(self, loss: str) -> None:
        pair, theirs = self.pair, self.theirs or Seen()
        here, name = pair.here.name, pair.other_name
        both = f"both {here} and {name} lead"
        if not theirs.follows and theirs.timeline >= self.ours.timeline:
            raise Refused(
                f"{both}, and {name} is on the later timeline ({theirs.timeline}, against"
                f" {self.ours.timeline}), so it cannot follow {here}",
                hint=f"to keep the data of {name}, run `pgstead promote` with its file; to keep"
                f" that of {here}, destroy {name} with its data, and create it again with `follow`",
            )
        if self.wanted.discard is None:
            closed = f"{name} is back, and closed to applications"
            state = closed if theirs.replaced else f"{both}: {name} is a second writer"
            raise Refused(
                f"{state}. {loss}",
                hint=f"nothing was changed; save what you need from {name} (`pg_dump`), then add"
                f" --discard {name}",
            )

    def _check_passwords(self) -> None:
        session, other = self.pair.session, self.pair.other_session
        if not (self.way is Way.SWAP and other and self.theirs and self.theirs.leads):
            return
        if roles := discovery.stale_passwords(session, other):
            raise Refused(
                f"{self.pair.other_name} has another password for {some(roles)}, and"
                f" {self.pair.here.name} would set its own again",
                hint=f"nothing was changed; run `pgstead up {session.file}` first",
            )

    def _lost_slots(self) -> Iterator[str]:
        other = self.pair.other
        if self.way is Way.SWAP and other and (names := other.logical_slots()):
            yield (
                f"{self.pair.here.name} does not have the logical replication slots of"
                f" {other.name} ({', '.join(names)}): their subscribers have to start again"
            )

    def _writes_stop(self) -> None:
        pause(0)  # the last moment at which Ctrl-C ends the work
        self._must_finish = True
        if self.ours.streams and (self.theirs is None or self.theirs.leads):
            self.stopped = time.monotonic()

    def _wait_writes(self) -> None:
        here = self.pair.here
        promotion.wait_leading(here)
        if self.way is not Way.REJOIN:
            reconnect(here.scope)
        if self.stopped is not None:
            self._seconds = time.monotonic() - self.stopped
        here.forget_skipped()
        self._must_finish = False

    def _wait_followed(self) -> None:
        rejoin.wait_following(self.pair)
        self._other_follows = True
