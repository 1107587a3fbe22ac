"""The plan of a restore: from which backup, along which timeline, and to which target."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from math import inf
from typing import Any

from pgstead.agent.backups.repository_names import IN_OTHER_REPOSITORY
from pgstead.agent.common.wal import format_lsn
from pgstead.clusters.backups.calls import ask, follow
from pgstead.clusters.backups.catalog import taken_backups
from pgstead.clusters.backups.repositories import repositories_of
from pgstead.clusters.backups.timelines import (
    Choice,
    TakenBackup,
    Timeline,
    check_label,
    choose,
    shown,
)
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.servers import Servers, every_server, leading
from pgstead.errors import NotReady, Refused, SpecError
from pgstead.operations.backups.commits import Commit, OwnArchive, check_committed, short_id
from pgstead.operations.backups.restore_outcome import losses_ahead
from pgstead.operations.backups.restore_source import (
    Source,
    candidates,
    continuation,
    only_in,
    reading,
    repositories_read,
    source_notes,
    timelines_in,
)
from pgstead.operations.backups.take import only_target, points
from pgstead.operations.session import Session
from pgstead.platforms.base import stamp
from pgstead.spec.nearest import suggestion

TARGETS = "--to TIME, --to-point NAME, --before-transaction ID or --latest"

FLUSHED = 200.0
"""Unused, and kept for programs that import it: `flush` waits while archiving makes progress."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """The recovery target.

    That is a time (seconds since 1970), a restore point, a transaction, or the archive's end.
    """

    moment: float | None = None
    point: str | None = None
    target: str | None = None
    overwrite: bool = False
    """Whether the current data may be deleted; then no disk space is needed for a second copy."""
    backup: str | None = None
    """The label of the backup to begin with; by default the newest one that leads there."""
    system: str | None = None
    place: int | None = None
    """Another cluster's backups to restore, as in `restore_source.Source`."""
    repository: str | None = None
    """`first` or `second`, to read only that one; by default the first one that can serve."""
    transaction: int | None = None
    """The id of the transaction just before whose commit the recovery stops."""

    def check_moment(self) -> None:
        if self.moment is not None and self.moment > time.time():
            raise SpecError(f"{shown(self.moment)} is in the future")

    @property
    def goal(self) -> str:
        """The recovery target, in words."""
        if self.transaction is not None:
            return f"just before transaction {self.transaction}"
        if self.point is not None:
            return f"the restore point {self.point}"
        return "the end of the archive" if self.moment is None else shown(self.moment)

    @property
    def is_latest(self) -> bool:
        """Whether the recovery target is the archive's end."""
        return self.moment is None and self.point is None and self.transaction is None

    def recorded(self, committed: float = 0.0) -> dict[str, Any]:
        """The `moment` and `point` of a `Restoring` for it."""
        if self.transaction is None:
            return {"moment": self.moment, "point": self.point}
        return {"moment": committed, "point": str(self.transaction)}


@dataclass(frozen=True, slots=True)
class Restoring:
    """A restore that is planned, or under way.

    `backup` is the label of the one that it begins with, `machine` whose data it is restored to,
    and `keep` the suffix under which its former data stays; empty where it is
    overwritten. `recovered` tells that the data is there, and only the others have to follow.
    Where another cluster's data comes here, `system` is its identifier; if it is another stack's,
    `origin` is that stack's file and the target's name there. `folder` is where its backups were
    found, if they have to be brought here first. For the user: `timeline_number`, the most `wal`
    to replay, about how many `seconds` it takes, and `point_made`, the time of the restore point.

    `lsn` is the WAL position before which it stops, where that is known beforehand. `older` are
    the labels of older backups that also lead to the goal with unbroken WAL, the newest first.
    `dropping` are the rows of pg_database that a running DROP DATABASE had marked by then.

    A record cannot get new fields, so a transaction as the target has both a `moment`, which is
    the time of its commit or 0 until that is known, and a `point`, which is its id.

    What cannot come back: the unread changes of `slots`, and the rows of `unlogged` tables, which
    is None where no server could tell. `notes` are sentences for the user.

    `place` and `continues` are as in `restore_source.Source`; with `origin`, in that stack's state.
    """

    target: str
    machine: str
    backup: str
    backup_end: float
    size: int
    timeline: str
    moment: float | None
    point: str | None
    keep: str
    recovered: bool = False
    system: str | None = None
    origin: tuple[str, str] | None = None
    folder: str | None = None
    timeline_number: int = 0
    wal: int = 0
    seconds: float = 0.0
    point_made: float | None = None
    lsn: str | None = None
    older: tuple[str, ...] = ()
    dropping: tuple[str, ...] = ()
    slots: tuple[str, ...] = ()
    unlogged: tuple[str, ...] | None = None
    notes: tuple[str, ...] = ()
    place: int | None = None
    continues: bool = False

    def is_for(self, wanted: Wanted) -> bool:
        """Whether this restore has the cluster and the recovery target of `wanted`."""
        same = wanted.target in (None, self.target) and wanted.system in (None, self.system)
        own = self.wanted
        if own.transaction is not None and wanted.transaction is not None:
            return same and short_id(own.transaction) == short_id(wanted.transaction)
        return same and wanted.recorded() == own.recorded()

    @property
    def wanted(self) -> Wanted:
        """Its recovery target."""
        if self.moment is not None and self.point is not None:
            return Wanted(target=self.target, transaction=int(self.point))
        return Wanted(self.moment, self.point, self.target)

    @property
    def source(self) -> Source:
        """The cluster and repository whose backups it reads."""
        return Source(self.system, self.place, self.continues)

    @property
    def goal(self) -> str:
        """The recovery target, in words."""
        return self.wanted.goal


Restores = tuple[Restoring, ...]
"""The restores that a stack's new machines still wait for."""


def make_plan(
    session: Session,
    wanted: Wanted,
    before: Restoring | None = None,
    *,
    commit: Commit | None = None,
    machine: str | None = None,
) -> Restoring:
    """Choose the backup and where recovery stops. Raises `SpecError` and `Refused`.

    Nothing is changed. `before` is the plan of an interrupted restore. `commit` is that of the
    wanted transaction, if it is already located. The `machine` is the leader's by default.
    """
    now = time.time()
    target = only_target(session, wanted.target or (before.target if before else None))
    wanted.check_moment()
    machine = machine or (before.machine if before else machine_to_restore(target))
    if commit is not None and wanted.transaction is None:
        wanted = replace(wanted, transaction=commit.xid)
    read = Source(wanted.system, wanted.place)
    if before and before.system and not wanted.system:
        read = before.source
    if wanted.repository:
        read = only_in(session, read, wanted.repository)
    search = _Search(session, target, machine, read, wanted, commit=commit)
    if wanted.transaction is not None and commit is None:
        search.check_and_flush(wanted.transaction)
    around = wanted.moment or points(session).get(f"{target.name}/{wanted.point}") or now
    search, (choice, stop), unused = _search_repositories(
        search, commit.at if commit else around, lambda search: search.goal(now)
    )
    read = search.source
    if choice.timeline == "latest" and search.may_lack_timelines():
        own = choice.number == choice.backup.timeline
        choice = replace(choice, timeline="current" if own else str(choice.number))
    slots, unlogged = (before.slots, before.unlogged) if before else losses_ahead(session, target)
    backup = choice.backup
    lsn = None if stop.position is None else max(stop.position, backup.position)
    older = (
        earlier
        for earlier in choice.older
        if choice.timeline != "current" or earlier.timeline == backup.timeline
        if lsn is None or earlier.position <= lsn
    )
    return Restoring(
        target=target.name,
        machine=machine,
        backup=backup.label,
        backup_end=backup.end,
        size=backup.size,
        timeline=choice.timeline,
        **wanted.recorded(stop.committed),
        keep=before.keep if before else "" if wanted.overwrite else stamp(),
        system=read.system,
        origin=before.origin if before else None,
        timeline_number=choice.number,
        wal=choice.wal,
        seconds=choice.seconds,
        point_made=stop.point_made,
        lsn=None if lsn is None else format_lsn(lsn),
        older=tuple(earlier.label for earlier in older),
        dropping=stop.dropping,
        slots=slots,
        unlogged=unlogged,
        notes=(*source_notes(session, read), *unused, *stop.notes),
        place=read.place,
        continues=read.continues,
    )


def read_own_archive[T](
    session: Session,
    target: Servers,
    machine: str,
    read: Callable[[OwnArchive], T],
    *,
    around: float,
    transaction: int | None = None,
) -> T:
    """Have the last writes archived, and `read` the first repository that can serve.

    `around` is the moment of interest. Raises `Refused` if the leader knows that the
    `transaction` has not committed, and without one `NotReady` if archiving fails.
    """
    search = _Search(session, target, machine, Source(), Wanted(transaction=transaction))
    if transaction is None:
        _archive_last_wal(session, target, search.wanted, None, "they cannot be searched")
    else:
        search.check_and_flush(transaction)
    return _search_repositories(search, around, lambda search: read(search.own_archive()))[1]


def _search_repositories[T](
    search: _Search, around: float, find: Callable[[_Search], T]
) -> tuple[_Search, T, tuple[str, ...]]:
    """Search the repositories in turn: the first result, and why those before cannot serve."""
    session, machine, target = search.session, search.machine, search.target
    sources, errors = candidates(session, machine, target, search.source, around)
    for candidate in sources:
        try:
            with reading(session, machine, target, candidate) as other:
                search = replace(search, source=candidate, other=other)
                found = find(search)
        except (NotReady, Refused, SpecError) as error:
            errors["".join(repositories_read(session, candidate)[:1]) or "former"] = error
            continue
        unused = (f"the {name} repository cannot serve: {errors[name].message}" for name in errors)
        return search, found, tuple(unused)
    *_, last = errors.values()
    if len({error.message for error in errors.values()}) == 1:
        raise last
    reasons = "".join(f"\n  {name}: {errors[name].message}" for name in sorted(errors))
    raise type(last)(f"neither repository can serve:{reasons}", hint=last.hint)


@dataclass(frozen=True, slots=True)
class _Stop:
    """Where a recovery stops; without a `position`, PostgreSQL finds the end or the point."""

    position: int | None = None
    point_made: float | None = None
    dropping: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    committed: float = 0.0


@dataclass(frozen=True, slots=True)
class _Search:
    """Finds the recovery target in a repository; `other` are the settings to read the `source`."""

    session: Session
    target: Servers
    machine: str
    source: Source
    wanted: Wanted
    other: Mapping[str, str] = field(default_factory=dict)
    commit: Commit | None = None

    def may_lack_timelines(self) -> bool:
        """Whether another repository may have later timelines, which recovery is not to follow.

        The end of a running cluster's archive is always followed: a failover may come between.
        """
        read = repositories_read(self.session, self.source)
        if not read:
            return self.source.place is not None
        return len(read) == 1 and (not self.wanted.is_latest or bool(self.source.system))

    def goal(self, now: float) -> tuple[Choice, _Stop]:
        """The backup, and where recovery stops. Raises `SpecError` and `Refused` if none fits."""
        taken = self._taken()
        if self.wanted.backup is not None:
            check_label(self.wanted.backup, taken)
        timelines = self._timelines()
        fallbacks = self._fallback_backups()
        if self.wanted.transaction is not None:  # ids are those of the cluster's own line
            timelines = tuple(replace(line, abandons=False) for line in timelines)

        def chosen(moment: float, limit: float = inf) -> Choice:
            choice = choose(taken, timelines, moment, self.wanted.backup, limit)
            with suppress(Refused):
                fallback = choose(fallbacks, timelines, moment, limit=limit)
                choice = replace(choice, older=(*choice.older, fallback.backup, *fallback.older))
            return choice

        if self.wanted.transaction is not None:
            archive = OwnArchive(self.session, self.machine, self.other, taken, timelines)
            commit = self.commit or archive.find_commit(self.wanted.transaction)
            newest = choose(taken, timelines, commit.at, limit=commit.position)
            stop, limit = self._before_commit(commit, min(one.first for one in taken), newest)
            return chosen(commit.at, limit=limit), stop
        if self.wanted.point is not None:
            made, position = self._find_point(self.wanted.point)
            if position is None:
                return chosen(made), _Stop(point_made=made)
            return chosen(made, limit=position), _Stop(position + 1, made)
        if self.wanted.moment is None:
            return chosen(now), _Stop()
        moment = self.wanted.moment
        chosen(moment)  # refuses a backup that does not lead there, before any WAL is read
        found = self._find_moment(moment, choose(taken, timelines, moment))
        notes = (_stops_early(moment),) if found["early"] else ()
        stop = _Stop(found["position"], None, tuple(found["dropping"]), notes)
        return chosen(moment, limit=found["limit"]), stop

    def own_archive(self) -> OwnArchive:
        return OwnArchive(self.session, self.machine, self.other, self._taken(), self._timelines())

    def check_and_flush(self, transaction: int) -> None:
        """Refuse what the leader knows not to be committed; then have the commit archived."""
        if self.source.system is None and not self.session.journal.filling.exists():
            check_committed(self.session, self.target, transaction)
            self._flush()

    def _taken(self) -> tuple[TakenBackup, ...]:
        taken = taken_backups(self.session, self.machine, self.other)
        if not taken:
            name = self.target.name
            raise Refused(f"{name} has no backup yet", hint="`pgstead backup` takes one")
        return taken

    def _before_commit(self, commit: Commit, since: int, newest: Choice) -> tuple[_Stop, int]:
        """Where to stop, and the position at or before which the backup must end."""
        found = follow(
            self.session,
            self.machine,
            "moment",
            what=f"the WAL before transaction {commit.xid} to be read",
            server=self.other,
            moment=commit.at,
            commit=commit.position,
            since=since if commit.drops_database else newest.backup.first,
            timeline=commit.timeline,
            left=commit.left,
        )
        if not found["reached"]:
            raise Refused(f"the commit of transaction {commit.xid} is not in the WAL archive")
        notes = []
        if found["early"] and not commit.drops_database:
            notes.append(_stops_early(commit.at))
        if commit.prepared:
            notes.append(
                f"transaction {commit.xid} comes back as a prepared transaction, and holds its"
                " locks until ROLLBACK PREPARED; see pg_prepared_xacts"
            )
        stop = _Stop(found["position"], None, tuple(found["dropping"]), tuple(notes), commit.at)
        return stop, found["limit"]

    def _timelines(self) -> tuple[Timeline, ...]:
        """Those in the archive. The leader's schedule may not have seen a stray one yet."""
        listed = partial(timelines_in, self.session, self.machine, self.other)
        timelines, scope = listed(), self.target.scope
        newest = max((line.number for line in timelines if not line.stray), default=1)
        if scope is None or newest == 1 or self.source.system or self.source.place is not None:
            return timelines
        answer = patroni_view.ask(scope)
        leader = answer[0].leader if answer else None
        if not leader or (leader.timeline or newest) >= newest:
            return timelines
        with suppress(NotReady):  # it is not promoted, so its timeline says nothing
            machine = scope.machine_of(leader.name) or self.machine
            ask(self.session, machine, "strays", server=self.other, up_to=newest)
        return listed()

    def _fallback_backups(self) -> list[TakenBackup]:
        """The other repository's backups, for the case that all in this one are damaged."""
        if self.wanted.backup or len(repositories_read(self.session, self.source)) <= 1:
            return []
        taken = taken_backups(self.session, self.machine, continuation(self.other))
        return [replace(backup, label=f"{backup.label}{IN_OTHER_REPOSITORY}") for backup in taken]

    def _find_moment(self, moment: float, newest: Choice) -> Mapping[str, Any]:
        """Find the WAL position of a time.

        Only a later commit shows that the archive has all commits until then.
        """
        find = partial(
            follow,
            self.session,
            self.machine,
            "moment",
            what=f"{shown(moment)} to be found in the archive",
            server=self.other,
            moment=moment,
            since=newest.backup.first,
            timeline=newest.number,
            left=newest.left,
        )
        found: Mapping[str, Any] = find()
        if not found["reached"] and newest.timeline == "latest" and self._flush():
            found = find()
        if not found["reached"]:
            last = found["last"] or newest.backup.end
            raise Refused(
                f"{shown(moment)} is after the last archived commit of timeline {newest.number},"
                f" which is from {'' if found['last'] else 'before '}{shown(last)}",
                hint="nothing was stopped; give an earlier time, or --latest",
            )
        return found

    def _find_point(self, name: str) -> tuple[float, int | None]:
        """When a restore point was made, and its position if it had to be searched for."""
        prefix = f"{self.target.name}/"
        noted = points(self.session).items()
        recorded = {key.removeprefix(prefix): at for key, at in noted if key.startswith(prefix)}
        if name in recorded:
            return recorded[name], None
        self._flush()
        hint = suggestion(name, recorded)
        what = (
            f"the restore point {name} to be found in the archive (pgstead did not make it{hint})"
        )
        found = follow(self.session, self.machine, "point", what=what, server=self.other, name=name)
        if found is None:
            raise Refused(
                f"{self.target.name} has no restore point {name}{hint}",
                hint="nothing was stopped; --to TIME goes back to any moment",
            )
        return found["time"], found["position"]

    def _flush(self) -> bool:
        """Have the last writes archived; whether a server did that."""
        return not self.session.journal.filling.exists() and _archive_last_wal(
            self.session, self.target, self.wanted, self.source
        )


def _stops_early(moment: float) -> str:
    return (
        f"a DROP DATABASE or DROP TABLESPACE was deleting files at {shown(moment)}: the restore"
        " stops just before it, without the commits since"
    )


def restored_target(session: Session, name: str | None) -> Servers:
    """As `only_target`, but also the cluster of a staging copy, which has no backups."""
    return every_server(session)[0] if session.stack.staging else only_target(session, name)


def machine_to_restore(target: Servers) -> str:
    """The machine to restore to: the leader's, whose data is the newest, if there is one."""
    try:
        return leading(target)
    except NotReady:
        return (target.scope.may_lead if target.scope else target.machines)[0]


def flush(session: Session, target: Servers, planned: Restoring | Wanted) -> None:
    """Archive the leader's last WAL, if there is a leader: the target may be in the last minutes.

    Raises `NotReady` if the target is the end of the archive and archiving fails, since the
    restored server would silently lack rows.
    """
    _archive_last_wal(
        session, target, planned, planned.source if isinstance(planned, Restoring) else None
    )


def _archive_last_wal(
    session: Session,
    target: Servers,
    planned: Restoring | Wanted,
    read: Source | None,
    consequence: str = "nothing was stopped",
) -> bool:
    """Whether a leader has archived its last WAL.

    One repository is enough: one of those that are `read`, if they are the stack's own.
    """
    if session.stack.staging:
        return False
    try:
        machine = leading(target)
    except NotReady:  # without a leader, there are no writes
        return False
    reasons = []
    for name in (read and repositories_read(session, read)) or repositories_of(session):
        try:
            what, server = "the last WAL to be archived", {"repository": name}
            return bool(follow(session, machine, "flush", what=what, server=server))
        except NotReady as error:
            reasons.append(error.message)
    if (planned.wanted if isinstance(planned, Restoring) else planned).is_latest:
        raise NotReady(
            f"the last writes cannot be archived, so {consequence}: {'; '.join(reasons)}",
            hint="`pgstead backups` shows what waits; run the command again once it is done",
        )
    return False


def options(planned: Restoring) -> tuple[str, ...]:
    """What pgBackRest's restore is told: with which backup to begin, and where to stop."""
    goal = ["--type=default"]
    if planned.lsn is not None:
        goal = [
            "--type=lsn",
            f"--target={planned.lsn}",
            "--target-exclusive",
            "--target-action=promote",
        ]
    elif planned.point is not None:
        goal = ["--type=name", f"--target={planned.point}", "--target-action=promote"]
    elif planned.moment is not None:  # planned by an earlier release
        at = datetime.fromtimestamp(planned.moment, UTC).strftime("%Y-%m-%d %H:%M:%S.%f+00")
        goal = ["--type=time", f"--target={at}", "--target-action=promote"]
    return (f"--set={planned.backup}", f"--target-timeline={planned.timeline}", *goal)
