"""All that the console knows of one stack."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

from pgstead import spec
from pgstead.agent.timeline.entries import Entry
from pgstead.clusters.backups import catalog
from pgstead.console.facts import Archive, Facts, Planned
from pgstead.console.inside import Inspector
from pgstead.console.jobs import Job, Jobs
from pgstead.console.probe import Probe
from pgstead.console.record import Record, leader
from pgstead.drivers import Driver, connection_string
from pgstead.errors import NotReady, PgsteadError, Refused, as_pgstead_error
from pgstead.operations.availability import drill_reports
from pgstead.operations.common.platforms import folder_of
from pgstead.operations.connect.endpoints import reachable
from pgstead.operations.planning import plan
from pgstead.operations.session import Session, open_session
from pgstead.operations.status.poller import Look, Slowly, Watcher
from pgstead.operations.timeline.history import read_timeline

PLANS, BACKUPS, EVENTS = 30.0, 60.0, 10.0
"""Seconds between two looks at each; what changes the stack has them looked at at once."""

FRESH = 0.2
"""Seconds for which browsers share what was gathered for the first of them."""

PLAN_FILE = "console-plan.json"
"""In the stack's own folder: the plan that was confirmed in a browser, for `up`."""

SHOWN_EVENTS = 30


class Board:
    """One stack. `may_change` tells whether it may be changed from the console."""

    def __init__(self, file: Path, *, may_change: bool = False, measures: bool = False) -> None:
        self.file, self.may_change = file, may_change
        self.name = file.stem
        self._folder: Path | None = None
        with suppress(PgsteadError):  # the page says what is wrong with the file
            stack = spec.load(file)
            self.name, self._folder = stack.name, folder_of(stack, file)
        self._opened = datetime.now(UTC)
        self._record = Record()
        self._watcher = Watcher(file, self._notice)
        self._probe = Probe(file, self._record) if measures else None
        self._plan = Slowly(self._make_plan, PLANS)
        self._archive = Slowly(self._look_at_backups, BACKUPS)
        self._events = Slowly(self._look_back, EVENTS)
        self._connections = Slowly(self._connection_strings, PLANS)
        self.inspector = Inspector(self._session)
        self._guard = threading.Lock()
        self._facts: tuple[float, Facts] | None = None
        self._before: object = None
        self._job: Job | None = None

    def start(self) -> None:
        """Begin to look: writes may stand still while no browser is open."""
        self._watcher.keep_looking()
        if self._probe:
            self._probe.start()

    def close(self) -> None:
        """Stop looking; jobs go on."""
        if self._probe:
            self._probe.end()
        self._watcher.close()

    def facts(self, number: int, timeout: float) -> Facts:
        """All there is to show: at once if there was a look after this number, or after a while."""
        look = self._watcher.after(number, timeout)
        with self._guard:
            if self._facts is not None:
                gathered, facts = self._facts
                same = look is None or (facts.look and facts.look.number == look.number)
                if same and time.monotonic() - gathered < FRESH:
                    return facts
                look = look or facts.look
            facts = self._gather(look)
            self._facts = time.monotonic(), facts
            return facts

    def _gather(self, look: Look | None) -> Facts:
        jobs = self._jobs
        job = jobs.latest() if jobs else None
        if job != self._job:  # a backup holds no lock that would tell of it
            self._job = job
            self._look_again()
        if look and (look.complete or look.error):  # not before: it would delay the first page
            for one in (self._plan, self._archive, self._events, self._connections):
                one.latest()
        return Facts(
            name=self.name,
            file=self.file,
            opened=self._opened,
            may_change=self.may_change,
            measures=self._probe is not None,
            not_measured=self._probe.error if self._probe else "",
            look=look,
            points=self._record.points,
            outages=self._record.outages,
            succeeded=self._record.succeeded,
            plan=Planned(error=look.mistake) if look and look.mistake else self._plan.known,
            archive=self._archive.known,
            events=self._events.known or (),
            drills=drill_reports.kept(self._folder) if self._folder else (),
            job=job,
            log=(jobs.log(job.name) or "") if jobs and job else "",
            connections=self._connections.known or (),
        )

    @property
    def _jobs(self) -> Jobs | None:
        return Jobs(self._folder) if self._folder else None

    def _notice(self, look: Look) -> None:
        """Keep what a look has shown, and look at the rest again where it may have changed."""
        self._record.notice(look)
        status = look.status
        self.name = status.name if status else self.name
        health = (leader(status), status.whole) if status else None
        now = (look.changing, str(look.error), health, id(self._watcher.session))
        if now != self._before:
            self._before = now
            self._look_again()

    def _look_again(self) -> None:
        for one in (self._plan, self._archive, self._events, self._connections):
            one.soon()
        self.inspector.soon()

    # -- what takes longer to find out

    @contextmanager
    def _session(self) -> Iterator[Session]:
        """The session that looks, or one of our own while there is nothing to look at."""
        if session := self._watcher.session:
            yield session
            return
        with open_session(self.file) as session:
            yield session

    def _make_plan(self) -> Planned | None:
        """The plan; None while a command changes the stack, since it would show that half done."""
        try:
            with self._session() as session:
                self._folder = session.client_folder
                if not session.is_idle:
                    return None
                made = plan.make(session)
                saved = None if made.refused else plan.saved(session, made)
                return Planned(made, saved, warnings=session.warnings)
        except Exception as error:  # noqa: BLE001 - the page goes on without
            return Planned(error=as_pgstead_error(error))

    def _look_at_backups(self) -> Archive | None:
        try:
            with self._session() as session:
                session.must_exist()
                if session.stack.backup is None or not session.platform.has_servers:
                    return Archive(configured=session.stack.backup is not None)
                found = tuple(
                    backups
                    for target in catalog.servers(session)
                    for backups in catalog.in_each_repository(session, target, thorough=False)
                )
                return Archive(found)
        except Exception as error:  # noqa: BLE001 - as above
            return Archive(error=as_pgstead_error(error))

    def _connection_strings(self) -> tuple[tuple[str, str], ...] | None:
        try:
            with self._session() as session:
                session.must_exist()
                found = reachable(session) if session.is_idle else None
        except Exception:  # noqa: BLE001 - as above
            return ()
        if found is None:  # a command may be changing the passwords in the passfiles
            return self._connections.known
        return tuple(
            (target.value, connection_string(one, Driver.LIBPQ, with_password=False))
            for target, one in found.items()
        )

    def _look_back(self) -> tuple[Entry, ...] | None:
        try:
            with self._session() as session:
                timeline = read_timeline(session)
        except Exception:  # noqa: BLE001 - as above
            return None
        entries = timeline.entries
        if timeline.unasked:  # what only those machines have is not forgotten
            times = {entry.at for entry in entries}
            entries += tuple(entry for entry in self._events.known or () if entry.at not in times)
        changes = (entry for entry in entries if entry.former and entry.at > self._opened)
        self._record.learn(changes)
        return tuple(sorted(entries, key=lambda entry: entry.at, reverse=True)[:SHOWN_EVENTS])

    # -- changes

    def change(self, kind: str, seen: str) -> Job:
        """Start a job: `up`, `switchover` or `backup`.

        `seen` is what the user looked at when confirming: the plan's fingerprint, or the leader.
        Raises `Refused` if that is no longer so, or if another job runs.
        """
        job = self._begin(kind, seen)
        with self._guard:
            self._facts = None  # they do not have the job yet
        return job

    def _begin(self, kind: str, seen: str) -> Job:
        jobs = self._jobs
        if not self.may_change or jobs is None or self._folder is None:
            raise Refused("this console is read-only", hint="start it with --allow-changes")
        if kind == "backup":
            return jobs.start(kind, self.file)
        if kind == "switchover":
            latest = self._watcher.after(0, 5.0)
            now = leader(latest.status) if latest and latest.status else ""
            if now != seen:
                raise NotReady(f"{now or 'no server'} leads now, and not {seen}: nothing was done")
            return jobs.start(kind, self.file, "--yes")
        planned = self._plan.latest()
        if planned is None or planned.saved is None or planned.fingerprint != seen:
            raise NotReady("the plan has changed meanwhile: review it again; nothing was done")
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        target = self._folder / PLAN_FILE
        plan.write(planned.saved, target)
        return jobs.start("up", target, "--yes")

    def report(self, name: str) -> str | None:
        """A drill's report, as HTML; None if there is no such drill."""
        return drill_reports.page(self._folder, name) if self._folder else None
