"""The contents of the backup repository, and its problems. Read-only."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, fields, replace
from functools import partial
from typing import Any

from pgstead import deadline
from pgstead.agent.backups.damaged_pages import DamagedFile
from pgstead.agent.backups.listing import INFO_SECONDS
from pgstead.agent.backups.repository_names import backups_title
from pgstead.agent.health.backups import (
    backup_facts,
    backup_warnings,
)
from pgstead.agent.health.facts import BackupFacts
from pgstead.agent.health.finding import Finding
from pgstead.clusters.backups import calls, etcd_snapshots
from pgstead.clusters.backups.full_wal import has_backups
from pgstead.clusters.backups.repositories import repositories_of
from pgstead.clusters.backups.timelines import (
    Hole,
    TakenBackup,
    Timeline,
    shown,
    timelines_of,
    window,
)
from pgstead.clusters.groups import EtcdCluster
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.servers import Servers, StackView, every_server, follows
from pgstead.errors import NotReady, PgsteadError, Refused, SpecError
from pgstead.parallel import side_by_side
from pgstead.spec.backup import Backup
from pgstead.waiting import waiting_for

LONGEST = calls.LONGEST

_LATE = "it or the repository did not answer in time"

_ANSWERING = 2.0
"""Seconds for reaching a machine, starting the backup program there, and its answer."""

NONE_WHILE_FOLLOWING = "none are taken here while it follows another site"


@dataclass(frozen=True, slots=True)
class Verified:
    """The last backup that was restored to try it: when, whether that worked, what was seen.

    The copy took writes after `recovery_seconds`. It then lacked `lost_commits` of the leader's,
    those of the last `lost_seconds`. None is what was not measured. `damaged` names the tables and
    indexes that were corrupt in it, `not_checked` those that were not checked in full, and why.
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
    label: str = ""
    damaged: tuple[str, ...] = ()
    not_checked: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class NotChecked:
    """A check that could not be made: when, and why. It says nothing against the backup.

    `intact` tells that the checksums of that backup and of its WAL are right in the repository.
    """

    at: float
    said: str
    label: str = ""
    intact: bool = False


@dataclass(frozen=True, slots=True)
class Backups:
    """The backups of one target, the oldest first.

    `waiting` are files of WAL that are not archived yet, the oldest for so many `waiting_seconds`;
    `hole` tells that some were dropped, so that moments before the next full backup may be lost.
    `holes` are the moments that cannot be restored. `failed` says why the last backup failed, if it
    did. `behind` tells that too much WAL waits, or for too long. `damaged` are the files in which
    the newest backup has a damaged page. Unless `listed`, the archive may have more holes.
    The schedule, and a running backup, last gave a sign so many `idle_seconds` ago. `leader_error`
    says why the leader cannot read the repository, if a standby can. A cluster that `follows`
    another site takes no backups. `not_checked` is the last check, if it could not be made.
    `expiry_failed` says why old backups could not be removed, `refusal` why the repository takes no
    WAL. It was `emptied` if it had backups, and has none. The next backup, of `next_kind`, is due
    at `next_backup`, and the next check at `next_check`.

    Where the stack has two repositories, `repository` is `first` or `second`. If only the other one
    can be read, `error` says why.
    """

    target: str
    taken: tuple[TakenBackup, ...]
    waiting: int
    hole: bool = False
    failed: str = ""
    verified: Verified | None = None
    waiting_seconds: int = 0
    holes: tuple[Hole, ...] = ()
    behind: bool = False
    damaged: tuple[DamagedFile, ...] = ()
    listed: bool = True
    schedule_idle_seconds: int = 0
    backup_idle_seconds: int = 0
    leader_error: str = ""
    follows: bool = False
    not_checked: NotChecked | None = None
    expiry_failed: str = ""
    repository: str = ""
    error: str = ""
    refusal: str = ""
    emptied: bool = False
    next_backup: float | None = None
    next_kind: str = ""
    next_check: float | None = None

    @property
    def is_verified(self) -> bool:
        """Whether the last check restored a backup, and found nothing damaged."""
        last = None if self.not_checked else self.verified
        return last is not None and last.ok and not last.damaged

    @property
    def title(self) -> str:
        """The target, and the repository if there are two."""
        return backups_title(self.target, self.repository)


_Answer = tuple[Backups | None, str]
"""What a machine knows of the backups, and why that is not all."""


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
        hint = f"add `backup: {{}}` to {session.file}, and run `pgstead up`"
        if staging := getattr(session.stack, "staging", None):
            hint = f"a staging copy takes none; name the file of {staging.of}"
        raise SpecError(f"the stack {session.stack.name} has no backups", hint=hint)
    machines = {one.name: one for one in session.machines}
    return tuple(
        one for one in every_server(session) if one.scope or has_backups(machines[one.name])
    )


def _named[T: Servers | EtcdCluster](found: tuple[T, ...], name: str | None) -> tuple[T, ...]:
    chosen = tuple(one for one in found if name in (None, one.name))
    if not chosen:
        names = ", ".join(one.name for one in found) or "no PostgreSQL server"
        what = f"nothing called {name} has backups" if name else "there is nothing to back up"
        raise SpecError(what, hint=f"the stack has {names}")
    return chosen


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


def look(session: StackView, target: Servers, repository: str = "") -> Backups:
    """A target's backups in one repository, as whichever of its machines answers tells of them."""
    with waiting_for(f"the backups of {target.name} to be listed", LONGEST):
        return _listed(_look(session, target, repository, thorough=True))


def glance(session: StackView, target: Servers) -> Backups:
    """A target's backups, with a listing of the WAL archive that may be some minutes old."""
    return _listed(_look(session, target, "", thorough=False))


def in_each_repository(session: StackView, target: Servers, *, thorough: bool) -> list[Backups]:
    """As `look` or `glance`, for each repository. Raises `NotReady` if none can be read."""
    with waiting_for(f"the backups of {target.name} to be listed", LONGEST):
        found = _look_at_each(session, target, thorough=thorough)
    if all(backups.error for backups in found):
        raise NotReady("\n".join(backups.error for backups in found))
    return found


def _look_at_each(session: StackView, target: Servers, *, thorough: bool) -> list[Backups]:
    looking, names = partial(_look, session, target, thorough=thorough), repositories_of(session)
    return side_by_side(looking, names) if names[1:] else list(map(looking, names))


def _listed(found: Backups) -> Backups:
    if found.error:
        raise NotReady(found.error)
    return found


def _look(session: StackView, target: Servers, repository: str, *, thorough: bool) -> Backups:
    """The backups; or why they cannot be listed, with what the leader knows by itself."""
    queue = (session.stack.backup or Backup()).queue

    def ask(machine: str) -> _Answer:
        seconds = LONGEST if thorough else 120  # each request to the repository has its own limit
        request: dict[str, Any] = {"thorough": thorough, "seconds": _repository_seconds()}
        request["server"] = {"repository": repository}
        try:
            answer = calls.ask(session, machine, "state", timeout=seconds, **request)
        except PgsteadError as error:
            return None, error.message
        why = f"{machine}: {answer['error']}" if answer["error"] else ""
        found = backups_of(target.name, answer, queue)
        if following:
            found = replace(found, follows=True, next_backup=None, next_kind="", next_check=None)
        return replace(found, repository=repository), why

    following = follows(target)
    asked = _answers(ask, *_best_first(target))
    first, error = next(asked)
    if first and not error:
        return first
    answers = list(asked)
    for found, why in answers:
        if found and not why:
            return replace(found, leader_error=error if first else "")
    said = "; ".join((error, *(why for _, why in answers)))
    found = first or Backups(target.name, (), 0, repository=repository)
    return replace(found, error=f"the backups of {found.title} cannot be listed: {said}")


def _repository_seconds() -> int:
    """The machine gives up on the repository before our deadline, to tell what it knows itself."""
    return int(max(1.0, min(INFO_SECONDS, deadline.real_seconds(deadline.left() - _ANSWERING))))


def _answers(ask: Callable[[str], _Answer], best: str, *others: str) -> Iterator[_Answer]:
    """The best machine's answer, then those of the others, if the caller goes on.

    A repository that hangs does so for each of them, so the others are asked side by side. Under a
    deadline, they begin once the best one has used half of the time.
    """
    if not deadline.is_set():
        yield ask(best)
        yield from side_by_side(ask, others)
        return
    late = {name: (None, f"{name}: {_LATE}") for name in (best, *others)}
    first = deadline.Question(partial(ask, best))
    if is_prompt := first.is_done_within(deadline.left() / 2):
        yield first.answer_or(late[best])
    rest = {name: deadline.Question(partial(ask, name)) for name in others}
    if not is_prompt:
        yield first.answer_or(late[best])
    yield from (question.answer_or(late[name]) for name, question in rest.items())


def backups_of(target: str, answer: Mapping[str, Any], queue: int) -> Backups:
    """The answer of a machine's verb `state`. `queue` is the stack file's."""
    facts = backup_facts(answer, queue)
    typed = {
        "taken": tuple(TakenBackup(**one) for one in facts["taken"]),
        "verified": _record_as(Verified, facts["verified"]),
        "not_checked": _record_as(NotChecked, facts["not_checked"]),
        "holes": tuple(Hole(**one) for one in facts["holes"]),
        "damaged": tuple(DamagedFile(**one) for one in facts["damaged"]),
    }
    return Backups(target, **facts | typed, **answer.get("upcoming") or {})


def _record_as(kind: type[Verified | NotChecked], record: Mapping[str, Any] | None) -> Any:
    if not record:
        return None
    known = {field.name: record[field.name] for field in fields(kind) if field.name in record}
    known |= {name: tuple(value) for name, value in known.items() if isinstance(value, list)}
    return kind(**known)


def _best_first(target: Servers) -> Sequence[str]:
    scope = target.scope
    first = scope.machine_of(patroni_view.leader(scope) or "") if scope else None
    return sorted(target.machines, key=lambda machine: machine != first)


def read_condition(
    session: StackView,
) -> tuple[tuple[str, ...], tuple[BackupFacts, ...], tuple[Finding, ...]]:
    """A sentence and the facts for each target and repository; the problems of etcd's snapshots."""
    settings = session.stack.backup
    assert settings is not None  # noqa: S101 - the caller looked
    sentences: list[str] = []
    facts: list[BackupFacts] = []
    for target in servers(session):
        for found in _look_at_each(session, target, thorough=False):
            name = f"backups of {found.title}"
            state = asdict(found)
            facts.append(
                BackupFacts(found.target, found.repository, state, found.error, found.follows)
            )
            if found.error:
                continue
            if found.follows:
                earlier = f"; {restorable(found)}" if found.taken else ""
                sentences.append(f"{name}: {NONE_WHILE_FOLLOWING}{earlier}")
            else:
                sentences.append(f"{name}: {_in_words(found)}")
    etcd = etcd_snapshots.condition(session, settings)
    return (*sentences, *etcd[0]), tuple(facts), tuple(etcd[1])


def restorable(found: Backups) -> str:
    """Which moments can be restored, in words that promise no more than is known."""
    since = shown(found.taken[0].end)
    if found.verified and not found.verified.ok:
        failed = shown(found.verified.at)
        return f"there are backups since {since}, but a restore failed in the check of {failed}"
    if found.holes and found.holes[-1].end is None:
        return window(found.taken, found.holes)
    limits = (
        (found.hole, "up to the WAL that was dropped"),
        (found.behind, "up to the WAL that waits for the repository"),
        (found.leader_error, "as far as the leader has archived its WAL"),
        (not found.listed, "as far as the archive has been listed"),
    )
    return window(found.taken, found.holes, next((words for holds, words in limits if holds), ""))


def _in_words(found: Backups) -> str:
    if not found.taken:
        return "none yet"
    tried, skipped = found.verified, found.not_checked
    if skipped:
        return f"{restorable(found)}; not checked on {shown(skipped.at)}: {skipped.said}"
    if tried is None:
        return f"{restorable(found)}; not verified, since none was restored as a test"
    checked = f"; one was restored and checked on {shown(tried.at)}" if tried.ok else ""
    return f"{restorable(found)}{checked}"


def warnings(found: Backups) -> dict[str, str]:
    """What `status`, `backups` and the console all say, each under a word that stays the same."""
    return {} if found.follows else backup_warnings(asdict(found))
