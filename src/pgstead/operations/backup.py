"""Backups of a stack's PostgreSQL servers: taken, listed, tried out."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TypeVar

from pgstead.clients.postgres import Login, connect
from pgstead.clusters.backups.full_wal import has_backups
from pgstead.clusters.backups.timelines import (
    Hole,
    TakenBackup,
    holes,
    in_words,
    parse_backups,
    parse_timelines,
    shown,
    window,
)
from pgstead.clusters.condition import Problem
from pgstead.clusters.groups import EtcdCluster, PatroniScope, group
from pgstead.clusters.patroni import view as patroni_view
from pgstead.errors import NotReady, PgsteadError, SpecError
from pgstead.machine import path
from pgstead.membership import StandaloneServer
from pgstead.modules.parts.pgbackrest import NOTES, SCRIPT
from pgstead.operations import etcd_backup
from pgstead.operations.etcd_backup import Snapshots
from pgstead.operations.session import Session, StackView, open_session
from pgstead.operations.stopping import Tell, nobody, stoppable
from pgstead.parallel import together
from pgstead.platforms.local.files import write_file
from pgstead.reach.base import Finished
from pgstead.spec.backup import Backup, seconds
from pgstead.waiting import waiting_for

T = TypeVar("T", bound="Target | EtcdCluster")
R = TypeVar("R")

MANY = 8
"""Files of WAL that may wait before somebody is told: two or three are usual under load.
With a small `queue`, half of it."""

LATE = 150
"""Seconds that a file of WAL may wait: after three failures, PostgreSQL tries again in a minute."""

POINTS = "restore-points.json"
"""The file, in the stack's folder, with the times of restore points: which backup to begin with."""

LONGEST = 7 * 24 * 3600.0
"""Seconds for a copy of all data."""


@dataclass(frozen=True, slots=True)
class Target:
    """What has backups of its own: a Patroni cluster, or a server that stands alone.

    `machines` are those of its PostgreSQL servers.
    """

    name: str
    machines: tuple[str, ...]
    scope: PatroniScope | None = None
    server: StandaloneServer | None = None

    @property
    def service(self) -> str:
        """The service that runs PostgreSQL."""
        return "postgres" if self.scope is None else "patroni"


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


def targets(session: StackView, name: str | None = None) -> tuple[Target, ...]:
    """PostgreSQL's backups: of all that has some, or the one of that name.

    Raises `SpecError` if there is none.
    """
    return _named(servers(session), name)


def everything(session: StackView, name: str | None = None) -> tuple[Target | EtcdCluster, ...]:
    """The same, with the etcd clusters that have snapshots."""
    return _named((*servers(session), *etcd_backup.clusters(session)), name)


def servers(session: StackView) -> tuple[Target, ...]:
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


def every_server(session: StackView) -> tuple[Target, ...]:
    """The same, and servers without backups."""
    groups = group(session.machines)
    return (
        *(Target(one.name, tuple(one.members), scope=one) for one in groups.patroni.values()),
        *(Target(machine, (machine,), server=one) for machine, one in groups.standalone.items()),
    )


def _named(found: tuple[T, ...], name: str | None) -> tuple[T, ...]:
    chosen = tuple(one for one in found if name in (None, one.name))
    if not chosen:
        names = ", ".join(one.name for one in found) or "no PostgreSQL server"
        what = f"nothing called {name} has backups" if name else "there is nothing to back up"
        raise SpecError(what, hint=f"the stack has {names}")
    return chosen


def only_target(session: Session, name: str | None) -> Target:
    """The one of that name, or the only one there is. Raises `SpecError` where there are more."""
    found = targets(session, name)
    if len(found) > 1:
        names = ", ".join(one.name for one in found)
        raise SpecError("the stack has several servers", hint=f"name one with --server: {names}")
    return found[0]


def leading(target: Target) -> str:
    """The machine of the server that takes writes. Raises `NotReady` where none does."""
    if target.scope is None:
        return target.machines[0]
    leader = patroni_view.leader(target.scope)
    machine = target.scope.machine_of(leader) if leader else None
    if machine is None:
        raise NotReady(f"no member of {target.name} leads", hint="see `pgstead status`")
    return machine


def call(session: StackView, machine: str, *words: str, seconds: float = 120.0) -> str:
    """What the machine's script of that verb says. Raises `NotReady` with why it failed."""
    done = session.platform.reach(machine).run(("/bin/sh", path(SCRIPT), *words), timeout=seconds)
    if done.code != 0:
        raise _failure(machine, done)
    return done.stdout


def _failure(machine: str, done: Finished) -> NotReady:
    lines = [line.strip() for line in (done.stderr or done.stdout).splitlines() if line.strip()]
    # pgBackRest's error may be followed by many hints.
    errors = [line for line in lines[:-3] if "ERROR: " in line]
    said = "; ".join((*errors[-1:], *lines[-3:])) or f"exit code {done.code}"
    return NotReady(f"{machine}: {said}")


def backup(
    file: Path,
    name: str | None,
    *,
    full: bool,
    say: Callable[[str], None],
    tell: Tell = nobody,
) -> tuple[Backups | Snapshots, ...]:
    """Take a backup now, of all or of that target; only what changed, unless `full`.

    Raises `SpecError` where there are none, `NotReady` with pgBackRest's words where it fails, and
    `Interrupted` on Ctrl-C: what has begun on a server goes on there.
    """
    return _on_each(
        file,
        name,
        partial(_taken, full=full, say=say),
        message="interrupted: a backup that has begun goes on",
        hint=f"`pgstead backups {file}` shows it once it is done",
        tell=tell,
        some=everything,
    )


def _on_each(
    file: Path,
    name: str | None,
    work: Callable[[Session, T], R],
    *,
    message: str,
    hint: str,
    tell: Tell,
    some: Callable[[Session, str | None], tuple[T, ...]],
) -> tuple[R, ...]:
    """Do the work on `some`, or the one of that name; `message` and `hint` are for Ctrl-C."""
    with open_session(file) as session:
        session.must_exist()
        chosen = some(session, name)
        return stoppable(
            lambda: tuple(work(session, one) for one in chosen),
            message=message,
            hint=hint,
            tell=tell,
        )


def _taken(
    session: Session, target: Target | EtcdCluster, *, full: bool, say: Callable[[str], None]
) -> Backups | Snapshots:
    if isinstance(target, EtcdCluster):
        return etcd_backup.take(session, target, say=say)
    machine = leading(target)
    kind = "full" if full else "incr"
    say(f"{target.name}: taking a backup on {machine}")
    with waiting_for(f"the backup of {target.name}", LONGEST):
        call(session, machine, "backup", kind, seconds=LONGEST)
    return look(session, target)


def backups(file: Path) -> tuple[Backups | Snapshots, ...]:
    """The backups of every target. Raises `SpecError` where the stack has none."""
    with open_session(file) as session:
        session.must_exist()
        return tuple(
            etcd_backup.look(session, one) if isinstance(one, EtcdCluster) else look(session, one)
            for one in everything(session)
        )


def look(session: StackView, target: Target) -> Backups:
    """The backups of one target, as whichever of its machines answers tells of them."""
    return _look(session, target, _holes)


def glance(session: StackView, target: Target) -> Backups:
    """The same, but the archive as a machine listed it some minutes ago: that takes a while."""
    return _look(session, target, _noted_holes)


def _holes(session: StackView, machine: str, taken: Sequence[TakenBackup]) -> tuple[Hole, ...]:
    return holes(taken, parse_timelines(call(session, machine, "timelines")))


def _noted_holes(
    session: StackView, machine: str, taken: Sequence[TakenBackup]
) -> tuple[Hole, ...]:
    """By the machine's last listing, unless they may only be due to its age.

    A former leader's lacks the timelines since, so that no earlier backup seems to lead to them.
    """
    listed = parse_timelines(session.platform.reach(machine).read(f"{NOTES}/timelines") or "")
    found = holes(taken, listed)
    old = not {one.timeline for one in taken} <= {one.number for one in listed}
    return _holes(session, machine, taken) if any(old or not one.end for one in found) else found


def _look(
    session: StackView,
    target: Target,
    find_holes: Callable[[StackView, str, Sequence[TakenBackup]], tuple[Hole, ...]],
) -> Backups:
    said: list[str] = []

    def ask(machine: str) -> Backups | None:
        try:
            taken = parse_backups(call(session, machine, "info"))
            missing = find_holes(session, machine, taken)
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
        raise NotReady(f"the backups of {target.name} cannot be seen: {'; '.join(said)}")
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
    etcd = etcd_backup.condition(session, settings)
    return (*sentences, *etcd[0]), (*problems, *etcd[1])


def _in_words(found: Backups) -> str:
    if not found.taken:
        return "none yet"
    since = window(found.taken, found.holes)
    tried = found.verified
    if tried is None or not tried.ok:
        return f"{since}; unproved, since none was restored to try it"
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
        yield "hole", "WAL was dropped to spare the disk: a full backup is due"
    elif found.holes and found.holes[-1].end is None:
        yield (
            "hole",
            (
                f"nothing {in_words(found.holes[-1])} can be restored, since WAL is missing in the"
                " archive: a full backup is due"
            ),
        )
    if found.verified and not found.verified.ok:
        said = found.verified.said.splitlines()[-1]
        yield "check", f"the newest one could not be restored: {said}"
    late = 2 * min(seconds(settings.incremental), seconds(settings.full))
    if found.taken and time.time() - found.taken[-1].end > late:
        yield "late", f"the last one was taken on {shown(found.taken[-1].end)}"


def _best_first(target: Target) -> Sequence[str]:
    try:
        first = leading(target)
    except PgsteadError:
        return target.machines
    return (first, *(one for one in target.machines if one != first))


def _noted(session: StackView, target: Target, machine: str) -> Backups:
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


def verify(
    file: Path, name: str | None, *, say: Callable[[str], None], tell: Tell = nobody
) -> tuple[Backups, ...]:
    """Restore the newest backup beside the leader's data, check every page and index, remove it.

    The result says whether it was whole. Raises `NotReady` if the check could not begin.
    """
    return _on_each(
        file,
        name,
        partial(_tried, say=say),
        message="interrupted: a copy that is being checked is removed once that is done",
        hint=f"`pgstead backups {file}` shows how it ended",
        tell=tell,
        some=targets,
    )


def _tried(session: Session, target: Target, *, say: Callable[[str], None]) -> Backups:
    machine = leading(target)
    say(f"{target.name}: restoring the newest backup beside the data of {machine}")
    with waiting_for(f"the copy of {target.name} to be checked", LONGEST):
        words = ("/bin/sh", path(SCRIPT), "verify")
        done = session.platform.reach(machine).run(words, timeout=LONGEST)
    if done.code != 0 and not done.stdout.strip():  # what is noted is an earlier check's result
        raise _failure(machine, done)
    return look(session, target)


def restore_point(file: Path, point: str, name: str | None) -> tuple[str, float]:
    """Give this moment a name that can be restored to; gives whose it is, and the time."""
    with open_session(file) as session:
        session.must_exist()
        target = only_target(session, name)
        if not point.strip():
            raise SpecError("a restore point needs a name")
        known = points(session)
        if f"{target.name}/{point}" in known:
            raise SpecError(f"{target.name} has a restore point {point} already")
        at = time.time()
        with connect(login_to(target)) as server:
            server.rows("SELECT pg_catalog.pg_create_restore_point(%s)", point)
        known[f"{target.name}/{point}"] = at
        write_file(session.client_folder / POINTS, json.dumps(known, indent=1) + "\n")
        return target.name, at


def points(session: Session) -> dict[str, float]:
    """When restore points were made from here, by target and name."""
    try:
        found = json.loads((session.client_folder / POINTS).read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return {}
    return dict(found) if isinstance(found, dict) else {}


def login_to(target: Target) -> Login:
    """How to log in to the server that takes writes, as its superuser."""
    if target.server is not None:
        one, role = target.server, target.server.access.superuser
        return Login(one.address, one.port, role.name, role.password, one.ca)
    machine = leading(target)
    assert target.scope is not None  # noqa: S101 - a target has a server or a scope
    member, role = target.scope.members[machine], target.scope.access.superuser
    return Login(member.address, member.port, role.name, role.password, member.operator.ca)
