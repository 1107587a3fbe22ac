"""After a major upgrade: return to the old version of PostgreSQL, or give it up for good.

The new version stops, and is then asked whether the old one has every transaction. Until it has
said so, a failure or an interruption ends with the new version serving again; afterwards, the next
run finishes the return.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from pgstead.clusters import servers
from pgstead.clusters.backups.full_wal import has_backups
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.upgrades import fallback
from pgstead.clusters.upgrades.fallback import Following, WayBack
from pgstead.engine.resource import Step, holding
from pgstead.errors import Interrupted, NotReady, PgsteadError, Refused
from pgstead.operations.backups.restore import start_standbys
from pgstead.operations.backups.take import full_backups
from pgstead.operations.common.interruption import Tell, nobody
from pgstead.operations.lifecycle.power import start_servers, stop_servers
from pgstead.operations.session import UPGRADE, Session, open_session
from pgstead.operations.sites.refusals import refuse_followed
from pgstead.operations.status import await_serving
from pgstead.operations.timeline.history import run_steps
from pgstead.operations.upgrades.major import (
    HOLD_CLIENTS,
    NEAR,
    STOP_SECONDS,
    Upgrade,
    Upgraded,
    ignoring,
    too_late,
    unfinished,
)
from pgstead.operations.upgrades.members import Upgrading
from pgstead.parallel import for_each
from pgstead.platforms.base import KEPT, stamp
from pgstead.waiting import waiting_for

Accept = Callable[[str, Following], bool]
"""Asked with the name of a cluster."""


def back(
    file: Path, *, accept: Accept, say: Callable[[str], None], tell: Tell = nobody
) -> Upgraded | None:
    """Roll back, or undo an interrupted upgrade; None if declined.

    Raises `Refused` before anything stops, and `NotReady` where the new version serves again.
    """
    with open_session(file, command=f"{UPGRADE} --back") as session:
        session.must_exist()
        left = unfinished(session)
        if left is not None and not left.returning:
            if left.serving:
                raise too_late(session, left)
            upgrade = Upgrade(session, left, say)
            upgrade.send()
            upgrade.bring_back()
            return Upgraded(upgrade.target.name, left.new, left.old, None)
        if left is not None:
            work = _Return(session, left, say)
            work.send()
            if left.kept:
                return work.run(tell)
            with work.poolers:
                work.serve_again()
        work, seen = _found(session, say)
        if seen.ended:
            raise Refused(str(seen), hint="nothing was stopped; pg_dump can carry the data back")
        refuse_followed(session, "a rollback")
        work.find_leader("be rolled back")
        seen = work.await_following()
        for sentence in work.pooled_clients():
            say(sentence)
        if not accept(work.target.name, seen):
            return None
        work.send()
        return work.run(tell)


def finish(file: Path, *, accept: Accept, say: Callable[[str], None]) -> Upgraded | None:
    """Give up the rollback, and remove the old version's data; None if declined."""
    with open_session(file, command=f"{UPGRADE} --finish") as session:
        session.must_exist()
        work, seen = _found(session, say)
        work.find_leader("finish its upgrade")
        if not accept(work.target.name, seen):
            return None
        run_steps(
            session,
            f"{UPGRADE} --finish",
            work.note.owner,
            work.finishing(),
            say=say,
            message="interrupted: the old version, kept for a rollback, is not removed yet",
            hint="run the command again",
            holds=(),
        )
        return Upgraded(work.target.name, seen.way.old, seen.way.new, None)


def _found(session: Session, say: Callable[[str], None]) -> tuple[_Return, Following]:
    for target in servers.every_server(session):
        if target.scope and (seen := fallback.look(session.platform, target.machines)):
            way = seen.way
            note = Upgrading(
                target.scope.address, way.old, way.new, way.source, way=way, returning=True
            )
            return _Return(session, note, say), seen
    raise Refused(
        "no upgrade is under way, and no old version of PostgreSQL is kept",
        hint="an upgrade keeps one with `upgrade: {fallback: 1d}` beside `version`",
    )


@dataclass
class _Return(Upgrade):
    """An upgrade in the other direction."""

    sequences: str = ""

    @property
    def way(self) -> WayBack:
        assert self.note.way is not None  # noqa: S101 - there is no return without one
        return self.note.way

    def _run(self, tell: Tell) -> Upgraded:
        """Go back, or do what is left of it."""
        name, note = self.target.name, self.note
        again = f"`pgstead upgrade {self.session.file} --back`"
        try:
            run_steps(
                self.session,
                f"{UPGRADE} --back",
                note.owner,
                self._steps(),
                say=self.say,
                message=f"interrupted: {name} is not back at PostgreSQL {note.old} yet",
                hint=f"{again} continues from here",
                tell=tell,
                summary=f"PostgreSQL {note.new} back to {note.old}",
            )
        except PgsteadError as error:
            if self.note.kept:
                raise
            self.serve_again()
            kind = Interrupted if isinstance(error, Interrupted) else NotReady
            raise kind(
                f"{name} was not rolled back, and serves with PostgreSQL {note.new} as before:"
                f" {error.message}",
                hint=f"`pgstead status` shows whether a rollback is possible; {again} tries again",
            ) from error
        self._done()
        if has_backups(self.session.machine(self.way.follower)):
            self._back_up()
        return Upgraded(name, note.new, note.old, self.seconds)

    def _steps(self) -> Iterator[Step]:
        way, session = self.way, self.session
        others = [one for one in self.everyone if one != way.follower]
        if not self.note.kept:
            if self.note.leader != way.source:
                yield Step(f"switch over to {way.source}", self._switch_to_source)
            yield Step("note what is about to be done", self._write)
            yield Step("pause automatic failover", self._pause)
            yield Step(HOLD_CLIENTS, self._hold_clients)
            yield Step(f"stop PostgreSQL {way.new}, and check that nothing is missing", self._stop)
            yield Step("carry the sequences over", self._set_sequences)
        if not self.note.converted:
            yield Step(f"put the data of PostgreSQL {way.old} in place", self._convert)
        self.wanted = self._built(way.old)
        session.materials.save()
        if not self.note.serving:
            yield Step("have etcd forget the new version", partial(self._forget, way.follower))
            yield Step(f"start PostgreSQL {way.old}", self._start)
            yield Step("note that it leads", partial(self._write, serving=True))
        yield from holding(tuple(others), self._copying(others))

    def _copying(self, others: list[str]) -> Iterator[Step]:
        session = self.session
        yield Step(
            "have the others copy the data", partial(start_standbys, session, self.target, others)
        )
        yield Step("wait until it takes writes", self._serve)  # commits wait for the first copy
        yield Step("wait until all are healthy", partial(await_serving, session, self.everyone))
        yield Step("check what was not replicated", self._name_outdated)
        yield Step("remove what only the upgrade needed", self.clean)

    def await_following(self) -> Following:
        """Wait until the old version has nearly everything. Raises `Refused` if it does not."""
        seen = self._following()
        if seen is None or not seen.is_open or seen.behind >= NEAR:
            words = f"PostgreSQL {self.way.old} has not caught up: {seen or 'no member answers'}"
            raise Refused(words, hint="nothing was stopped; `pgstead status` shows how far it is")
        return seen

    def _switch_to_source(self) -> None:
        """Only the source's slots can tell what the follower lacks."""
        names = (self.scope.members[one].name for one in (self.note.leader, self.way.source))
        patroni_steps.switch_over(self.scope, *names)
        await_serving(self.session, self.everyone)
        self.find_leader("be rolled back")
        if self.note.leader != self.way.source:
            raise NotReady(f"{self.way.source} did not take over")
        self.await_following()

    def _stop(self) -> None:
        source = self.way.source
        self._write(stopping=True)
        self.stopped_at = time.monotonic()
        with waiting_for(f"PostgreSQL on {source} to stop", STOP_SECONDS):
            self._stop_service(source)
            self._call(source, "stop_new")
        applied = self._call(self.way.follower, "applied")

        def stop(machine: str) -> None:
            self._stop_member(machine)
            if machine == source:
                self.sequences = json.dumps(self._call(source, "prove", **applied))

        with waiting_for(f"{source} to report whether anything is missing", STOP_SECONDS):
            for_each(stop, self.everyone)

    def _stop_member(self, machine: str) -> None:
        self._call(machine, "stop_new")  # a paused Patroni would leave it running
        stop_servers(self.session, machine, self.target.service)

    def _set_sequences(self) -> None:
        """From here on the old version's data is what counts."""
        self._push(self.way.follower, "pack", self.sequences)
        self._call(self.way.follower, "set_sequences")
        self._write(kept=f"{KEPT}{stamp()}Z")

    def _convert(self) -> None:
        follower = self.way.follower
        if self.stopped_at is None:  # machines may have booted since the earlier run
            for_each(self._stop_member, self.everyone)
        system = self._call(follower, "take_over", keep=self.note.kept)["system"]
        self._call_all("give_way", [one for one in self.everyone if one != follower])
        self._write(converted=system)

    def _start(self) -> None:
        self._try_writing()
        self.poolers.begin(0)  # after a run that was killed

        def prepare(machine: str) -> None:
            if machine != self.way.follower:
                self._call(machine, "make_room")
            elif not self._serves(machine):
                self._update(machine)

        for_each(prepare, self.everyone)
        self._await_leader(self.way.old)  # Patroni waits 5 s after a copy that came too early
        waiting = (one for one in self.everyone if one != self.way.follower)
        for_each(self._update, [one for one in waiting if not self._serves(one)])
        self.poolers.end()

    def _name_outdated(self) -> None:
        if names := self._call(servers.leading(self.target), "survey")["apart"]:
            self.say(f"refresh these materialized views and unlogged tables: {', '.join(names)}")

    def _back_up(self) -> None:
        """Nothing of the follower's WAL is in the archive."""
        self.say(f"{self.target.name} is back; take a full backup")
        full_backups(self.session, self.target, self.say)

    def serve_again(self) -> None:
        """Have the new version serve, as before the return began."""
        self.say(f"have PostgreSQL {self.note.new} serve again")
        self.session.holds.hold_agents(UPGRADE)
        if self.note.stopping:
            self.poolers.begin(0)
            self._stop_member(self.way.source)
            for_each(self._stop_member, self.everyone)
            self._forget(self.way.source, following=True)
            # Only the source has the slots. Its Patroni would take the stopped server for one that
            # has crashed, and fail over to a standby that runs already.
            start_servers(self.session, self.way.source, self.target.service)
            with suppress(NotReady):  # then a standby has to serve
                self._await_leader(self.note.new)
            self._write(stopping=False)
        for_each(lambda one: start_servers(self.session, one, self.target.service), self.everyone)
        self._resume()
        self._end()

    def finishing(self) -> Iterator[Step]:
        """Steps that remove the fallback. The machines' notes go last, for a rerun to find it."""

        def unignore() -> None:
            config = patroni_view.config(self.scope) or {}
            patroni_steps.patch(self.scope, {"ignore_slots": ignoring(config, ()) or None})

        yield Step("send the upgrade's programs", self.send)
        yield Step(f"stop PostgreSQL {self.way.old}", partial(self._call_all, "close"))
        yield Step("remove the publications", partial(self._call, self.note.leader, "unpublish"))
        yield Step("have Patroni forget the slots", unignore)
        yield Step("remove the old version's data", partial(self._call_all, "discard"))
        yield Step("remove what only the upgrade needed", self.clean)
