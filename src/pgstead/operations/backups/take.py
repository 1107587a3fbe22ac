"""Take a backup, check the newest one by restoring it, or name a restore point."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from pgstead.agent.backups.repository_names import backups_title
from pgstead.clients.postgres import connect
from pgstead.clusters.backups import etcd_snapshots
from pgstead.clusters.backups.calls import ask, follow
from pgstead.clusters.backups.catalog import (
    Backups,
    everything,
    in_each_repository,
    look,
    targets,
)
from pgstead.clusters.backups.etcd_snapshots import Snapshots
from pgstead.clusters.backups.repositories import repositories_of
from pgstead.clusters.groups import EtcdCluster
from pgstead.clusters.servers import Servers, leading, login_to
from pgstead.errors import NotReady, PlatformError, SpecError
from pgstead.operations.common.interruption import Tell, nobody, stoppable
from pgstead.operations.session import Session, open_session
from pgstead.operations.sites.refusals import refuse_following
from pgstead.operations.timeline.command_records import record_command

POINTS = "restore-points.json"
"""The file in which pgstead 0.2 kept the times of restore points."""


def only_target(session: Session, name: str | None) -> Servers:
    """The one of that name, or the only one there is. Raises `SpecError` where there are more."""
    found = targets(session, name)
    if len(found) > 1:
        names = ", ".join(one.name for one in found)
        raise SpecError("the stack has several servers", hint=f"name one with --server: {names}")
    return found[0]


def backup(
    file: Path,
    name: str | None,
    *,
    full: bool,
    say: Callable[[str], None],
    tell: Tell = nobody,
    repository: str | None = None,
) -> tuple[Backups | Snapshots, ...]:
    """Take a backup now, of all or of that target; only what changed, unless `full`.

    Each repository gets one, unless a `repository` is named: `first` or `second`.

    Raises `SpecError` where there are none, `NotReady` with pgBackRest's words where it fails, and
    `Interrupted` on Ctrl-C: what has begun on a server goes on there.
    """
    return _on_each(
        file,
        name,
        partial(_taken, full=full, say=say),
        command="backup",
        message="interrupted: a backup that has begun continues",
        hint=f"`pgstead backups {file}` shows it once it is done",
        tell=tell,
        some=everything,
        repository=repository,
    )


def _on_each[T: Servers | EtcdCluster, R](
    file: Path,
    name: str | None,
    work: Callable[[Session, T, str], R],
    *,
    command: str,
    message: str,
    hint: str,
    tell: Tell,
    some: Callable[[Session, str | None], tuple[T, ...]],
    repository: str | None,
) -> tuple[R, ...]:
    """Do the work on `some`, or the one of that name; `message` and `hint` are for Ctrl-C."""
    with open_session(file) as session:
        session.must_exist()
        chosen, repositories = some(session, name), repositories_of(session, repository)
        if any(isinstance(one, Servers) for one in chosen):
            refuse_following(session, "it takes and checks no backups")
        record_command(session, command, name or "", aside=True)
        return stoppable(
            lambda: tuple(
                done
                for one in chosen
                for done in _in_each(partial(work, session, one), repositories)
            ),
            message=message,
            hint=hint,
            tell=tell,
        )


def full_backups(session: Session, target: Servers, say: Callable[[str], None]) -> None:
    """Take a full backup in each repository. Raises `NotReady` if one fails."""
    _in_each(partial(_taken, session, target, full=True, say=say), repositories_of(session))


def _in_each[R](work: Callable[[str], R], repositories: Sequence[str]) -> list[R]:
    """The work in each repository. If it fails in one, the other gets its turn all the same."""
    done, failures = {}, {}
    for name in repositories:
        try:
            done[name] = work(name)
        except NotReady as error:
            if not name:
                raise
            failures[name] = error
    if failures:
        lines = [f"in the {name} repository: {error.message}" for name, error in failures.items()]
        lines += (f"in the {name} repository, it succeeded" for name in done)
        raise NotReady("\n".join(lines), hint=next(iter(failures.values())).hint)
    return list(done.values())


def _taken(
    session: Session,
    target: Servers | EtcdCluster,
    repository: str,
    *,
    full: bool,
    say: Callable[[str], None],
) -> Backups | Snapshots:
    if isinstance(target, EtcdCluster):
        return etcd_snapshots.take(session, target, say=say, repository=repository)
    machine = leading(target)
    kind = "full" if full else "incr"
    title, server = backups_title(target.name, repository), {"repository": repository}
    say(f"{title}: taking a backup on {machine}")
    what = f"the backup of {title}"
    follow(session, machine, "backup", what=what, goes_on=True, server=server, kind=kind)
    return look(session, target, repository)


def backups(file: Path) -> tuple[Backups | Snapshots, ...]:
    """The backups of every target, in each repository. Raises `SpecError` if there are none."""
    with open_session(file) as session:
        session.must_exist()
        return tuple(
            found
            for target in everything(session)
            for found in (
                etcd_snapshots.in_each_repository(session, target)
                if isinstance(target, EtcdCluster)
                else in_each_repository(session, target, thorough=True)
            )
        )


def verify(
    file: Path,
    name: str | None,
    *,
    say: Callable[[str], None],
    tell: Tell = nobody,
    repository: str | None = None,
) -> tuple[Backups, ...]:
    """Restore the newest backup beside a member's data, check every page and index, remove it.

    That is a standby, or the leader if none can. The result says whether the backup was whole, or
    why it was not checked. Raises `NotReady` if the check could not begin.
    """
    return _on_each(
        file,
        name,
        partial(_tried, say=say),
        command="backup verify",
        message="interrupted: the check was ended, and its copy removed",
        hint=f"`pgstead backup verify {file}` begins it again",
        tell=tell,
        some=targets,
        repository=repository,
    )


def _tried(
    session: Session, target: Servers, repository: str, *, say: Callable[[str], None]
) -> Backups:
    title, server = backups_title(target.name, repository), {"repository": repository}

    def check_on(machine: str, *, last: bool) -> object:
        say(f"{title}: restoring the newest backup beside the data of {machine}")
        what = f"the copy of {title} to be checked"
        return follow(session, machine, "verify", what=what, server=server, last=last)

    for machine in fit_standbys(session, target):
        try:
            result = check_on(machine, last=False)
        except (NotReady, PlatformError) as error:
            say(f"{title}: {error.message}")
        else:
            ask(session, leading(target), "record", server=server, result=result)
            break
    else:
        check_on(leading(target), last=True)
    return look(session, target, repository)


def fit_standbys(session: Session, target: Servers) -> list[str]:
    if target.scope is None:
        return []
    machines = map(target.scope.machine_of, ask(session, leading(target), "standbys"))
    return [machine for machine in machines if machine]


def restore_point(file: Path, point: str, name: str | None) -> tuple[str, float]:
    """Give this moment a name that can be restored to; gives whose it is, and the time."""
    with open_session(file) as session:
        session.must_exist()
        target = only_target(session, name)
        if not point.strip():
            raise SpecError("a restore point needs a name")
        refuse_following(session, "it cannot write a restore point")
        known = points(session)
        if f"{target.name}/{point}" in known:
            raise SpecError(f"{target.name} has a restore point {point} already")
        at = time.time()
        with connect(login_to(target)) as server:
            server.rows("SELECT pg_catalog.pg_create_restore_point(%s)", point)
        known[f"{target.name}/{point}"] = at
        session.journal.entry("restore-points").write(known)
        return target.name, at


def points(session: Session) -> dict[str, float]:
    """When restore points were made with pgstead, by target and name."""
    found = session.journal.entry("restore-points").read()
    return dict(found) if isinstance(found, dict) else {}
