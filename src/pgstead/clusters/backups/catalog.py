"""The contents of the backup repository, and its problems. Read-only."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

from pgstead.clusters.backups import calls, etcd_snapshots
from pgstead.clusters.backups.full_wal import has_backups
from pgstead.clusters.backups.timelines import (
    Hole,
    TakenBackup,
    Timeline,
    holes,
    in_words,
    shown,
    timelines_of,
    window,
)
from pgstead.clusters.condition import Problem
from pgstead.clusters.groups import EtcdCluster
from pgstead.clusters.servers import Servers, StackView, every_server, leading
from pgstead.errors import NotReady, PgsteadError, Refused, SpecError
from pgstead.machine import path
from pgstead.modules.backups.pgbackrest import NOTES, SCRIPT
from pgstead.parallel import together
from pgstead.reach.base import Finished
from pgstead.spec.backup import Backup, seconds

T = TypeVar("T", bound="Servers | EtcdCluster")

MANY = 8
"""Files of WAL that may wait before somebody is told: two or three are usual under load.
With a small `queue`, half of it."""

LATE = 150
"""Seconds that a file of WAL may wait: after three failures, PostgreSQL tries again in a minute."""

LONGEST = calls.LONGEST


@dataclass(frozen=True, slots=True)
class Verified:
    """The last backup that was restored to try it: when, whether it was whole, what was seen.

    The copy took writes after `recovery_seconds`. It then lacked `lost_commits` of the leader's,
    those of the last `lost_seconds`. None is what was not measured.
    """

    at: float
    ok: bool
    said: str
    recovery_seconds: int | None = None
    lost_commits: int | None = None
    lost_seconds: int | None = None
    databases: int | None = None
    tables: int | None = None
    rows: int | None = None


@dataclass(frozen=True, slots=True)
class Backups:
    """The backups of one target, the oldest first.

    `waiting` are files of WAL that are not archived yet, the oldest for so many `waiting_seconds`;
    `hole` tells that some were dropped, so that moments before the next full backup may be lost.
    `holes` are the moments that cannot be restored. `failed` says why the last backup failed, if it
    did.
    """

    target: str
    taken: tuple[TakenBackup, ...]
    waiting: int
    hole: bool = False
    failed: str = ""
    verified: Verified | None = None
    waiting_seconds: int = 0
    holes: tuple[Hole, ...] = ()


def targets(session: StackView, name: str | None = None) -> tuple[Servers, ...]:
    """PostgreSQL's backups: of all that has some, or the one of that name.

    Raises `SpecError` if there is none.
    """
    return _named(servers(session), name)


def everything(session: StackView, name: str | None = None) -> tuple[Servers | EtcdCluster, ...]:
    """All backup targets: PostgreSQL servers, and the etcd clusters that have snapshots."""
    return _named((*servers(session), *etcd_snapshots.clusters(session)), name)


def servers(session: StackView) -> tuple[Servers, ...]:
    """PostgreSQL's clusters and servers that have backups; maybe none."""
    if session.stack.backup is None:
        raise SpecError(
            f"the stack {session.stack.name} has no backups",
            hint=f"add `backup: {{}}` to {session.file}, and run `pgstead up`",
        )
    machines = {one.name: one for one in session.machines}
    return tuple(
        one for one in every_server(session) if one.scope or has_backups(machines[one.name])
    )


def _named(found: tuple[T, ...], name: str | None) -> tuple[T, ...]:
    chosen = tuple(one for one in found if name in (None, one.name))
    if not chosen:
        names = ", ".join(one.name for one in found) or "no PostgreSQL server"
        what = f"nothing called {name} has backups" if name else "there is nothing to back up"
        raise SpecError(what, hint=f"the stack has {names}")
    return chosen


def call(session: StackView, machine: str, *words: str, seconds: float = 120.0) -> str:
    """What the machine's script of that verb says. Raises `NotReady` with why it failed."""
    done = session.platform.reach(machine).run(("/bin/sh", path(SCRIPT), *words), timeout=seconds)
    if done.code != 0:
        raise failure(machine, done)
    return done.stdout


def failure(machine: str, done: Finished) -> NotReady:
    lines = [line.strip() for line in (done.stderr or done.stdout).splitlines() if line.strip()]
    # pgBackRest's error may be followed by many hints.
    errors = [line for line in lines[:-3] if "ERROR: " in line]
    said = "; ".join((*errors[-1:], *lines[-3:])) or f"exit code {done.code}"
    return NotReady(f"{machine}: {said}")


def taken_backups(
    session: calls.HasPlatform, machine: str, server: Mapping[str, str] | None = None
) -> tuple[TakenBackup, ...]:
    """The backups that a machine sees, the oldest first. `server` is as for `calls.ask`.

    Raises `NotReady` if it cannot read the repository, `Refused` if that is another cluster's.
    """
    try:
        answer = calls.ask(session, machine, "info", server=server)
    except calls.Failed as error:
        if error.kind == "foreign":
            raise Refused(error.message, hint=error.hint) from None
        raise
    return tuple(TakenBackup(**one) for one in answer["taken"])


def archived_timelines(
    session: calls.HasPlatform, machine: str, server: Mapping[str, str] | None = None
) -> tuple[Timeline, ...]:
    """The timelines in the archive that a machine sees. `server` is as for `calls.ask`."""
    what = "the WAL archive to be listed"
    return timelines_of(calls.follow(session, machine, "timelines", what=what, server=server))


def glance(session: StackView, target: Servers) -> Backups:
    """A target's backups, with a listing of the WAL archive that may be some minutes old."""
    return look(session, target)


def look(session: StackView, target: Servers) -> Backups:
    """The backups of one target, as whichever of its machines answers tells of them."""
    said: list[str] = []

    def ask(machine: str) -> Backups | None:
        try:
            taken = taken_backups(session, machine)
            missing = holes(taken, archived_timelines(session, machine))
            return replace(_noted(session, target, machine), taken=taken, holes=missing)
        except PgsteadError as error:
            said.append(error.message)
        return None

    best, *others = _best_first(target)
    found = ask(best)
    if found is None:  # a repository that hangs does so for each of them: do not add that up
        answers = together(ask, {one: one for one in others}).values()
        found = next(filter(None, answers), None)
    if found is None:
        raise NotReady(f"the backups of {target.name} cannot be listed: {'; '.join(said)}")
    return found


def condition(session: StackView) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """How the backups are, a sentence for each target, and what is wrong with them."""
    settings = session.stack.backup
    assert settings is not None  # noqa: S101 - the caller looked
    sentences: list[str] = []
    problems: list[str] = []
    for target in servers(session):
        try:
            found = glance(session, target)
            sentences.append(f"backups of {target.name}: {_in_words(found)}")
        except PgsteadError as error:
            problems.append(Problem(error.message, f"{target.name} backups"))
            try:
                found = _noted(session, target, _best_first(target)[0])
            except PgsteadError:
                continue
        problems += (
            Problem(f"backups of {target.name}: {words}", f"{target.name} backups {what}")
            for what, words in _wrong(found, settings)
        )
    etcd = etcd_snapshots.condition(session, settings)
    return (*sentences, *etcd[0]), (*problems, *etcd[1])


def _in_words(found: Backups) -> str:
    if not found.taken:
        return "none yet"
    since = window(found.taken, found.holes)
    tried = found.verified
    if tried is None or not tried.ok:
        return f"{since}; not verified, since none was restored as a test"
    return f"{since}; one was restored and checked on {shown(tried.at)}"


def _wrong(found: Backups, settings: Backup) -> Iterator[tuple[str, str]]:
    """What is wrong: a word that stays the same, and a sentence."""
    if found.failed:
        lines = found.failed.splitlines()
        error = next((line for line in lines if line.startswith("ERROR")), lines[-1])
        yield "failed", f"the last one failed: {error}"
    if found.waiting > min(MANY, settings.queue // 32) or found.waiting_seconds > LATE:
        yield (
            "archive",
            (
                f"{found.waiting} files of WAL wait for the repository, the oldest for"
                f" {found.waiting_seconds // 60} minutes; beyond {settings.queue} MiB,"
                " WAL is dropped"
            ),
        )
    if found.hole:
        yield (
            "hole",
            (
                "WAL was dropped to keep the disk from filling, which left a gap in the WAL"
                " archive: a full backup is due"
            ),
        )
    elif found.holes and found.holes[-1].end is None:
        yield (
            "hole",
            (
                f"nothing {in_words(found.holes[-1])} can be restored, since there is a gap in"
                " the WAL archive: a full backup is due"
            ),
        )
    if found.verified and not found.verified.ok:
        said = found.verified.said.splitlines()[-1]
        yield "check", f"the newest one could not be restored: {said}"
    late = 2 * min(seconds(settings.incremental), seconds(settings.full))
    if found.taken and time.time() - found.taken[-1].end > late:
        yield "late", f"the last one was taken on {shown(found.taken[-1].end)}"


def _best_first(target: Servers) -> Sequence[str]:
    try:
        first = leading(target)
    except PgsteadError:
        return target.machines
    return (first, *(one for one in target.machines if one != first))


def _noted(session: StackView, target: Servers, machine: str) -> Backups:
    """What the machines know without the repository."""
    head, _, failed = call(session, machine, "state").partition("\n")
    waiting, since = [*(int(word) for word in head.split() if word.isdigit()), 0][:2]
    found = [one for each in target.machines if (one := _verified(session, each))]
    return Backups(
        target.name,
        (),
        waiting,
        "hole" in head,
        failed.strip(),
        max(found, key=lambda one: one.at, default=None),
        since,
    )


def _verified(session: StackView, machine: str) -> Verified | None:
    try:
        text = session.platform.reach(machine).read(f"{NOTES}/verified")
    except PgsteadError:
        return None
    head, _, said = (text or "").partition("\n")
    words = head.split()
    said = said.strip() or "it gave no reason"
    figures = {"lost_commits": 0, "lost_seconds": 0} if "lacks no commit" in said else {}
    for found in _FIGURES.finditer(said):
        figures |= {name: int(value) for name, value in found.groupdict().items() if value}
    return Verified(float(words[1]), words[0] == "0", said, **figures) if words else None


_FIGURES = re.compile(
    r"ready after (?P<recovery_seconds>\d+) s"
    r"|lacks (?P<lost_commits>\d+) commits? of the last (?P<lost_seconds>\d+) s"
    r"|has (?P<rows>\d+) rows? in (?P<tables>\d+) tables? of (?P<databases>\d+) database"
)
