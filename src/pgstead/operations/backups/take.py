"""Take a backup, check the newest one by restoring it, or name a restore point."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TypeVar

from pgstead.clients.postgres import connect
from pgstead.clusters.backups import etcd_snapshots
from pgstead.clusters.backups.calls import follow
from pgstead.clusters.backups.catalog import (
    Backups,
    everything,
    look,
    targets,
)
from pgstead.clusters.backups.etcd_snapshots import Snapshots
from pgstead.clusters.groups import EtcdCluster
from pgstead.clusters.servers import Servers, leading, login_to
from pgstead.errors import SpecError
from pgstead.operations.interruption import Tell, nobody, stoppable
from pgstead.operations.session import Session, open_session
from pgstead.operations.site_refusals import refuse_following

T = TypeVar("T", bound="Servers | EtcdCluster")

R = TypeVar("R")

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
) -> tuple[Backups | Snapshots, ...]:
    """Take a backup now, of all or of that target; only what changed, unless `full`.

    Raises `SpecError` where there are none, `NotReady` with pgBackRest's words where it fails, and
    `Interrupted` on Ctrl-C: what has begun on a server goes on there.
    """
    return _on_each(
        file,
        name,
        partial(_taken, full=full, say=say),
        message="interrupted: a backup that has begun continues",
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
        if any(isinstance(one, Servers) for one in chosen):
            refuse_following(session, "it takes and checks no backups")
        return stoppable(
            lambda: tuple(work(session, one) for one in chosen),
            message=message,
            hint=hint,
            tell=tell,
        )


def _taken(
    session: Session, target: Servers | EtcdCluster, *, full: bool, say: Callable[[str], None]
) -> Backups | Snapshots:
    if isinstance(target, EtcdCluster):
        return etcd_snapshots.take(session, target, say=say)
    machine = leading(target)
    kind = "full" if full else "incr"
    say(f"{target.name}: taking a backup on {machine}")
    follow(session, machine, "backup", what=f"the backup of {target.name}", goes_on=True, kind=kind)
    return look(session, target)


def backups(file: Path) -> tuple[Backups | Snapshots, ...]:
    """The backups of every target. Raises `SpecError` where the stack has none."""
    with open_session(file) as session:
        session.must_exist()
        return tuple(
            etcd_snapshots.look(session, one)
            if isinstance(one, EtcdCluster)
            else look(session, one)
            for one in everything(session)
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
        message="interrupted: the check was ended, and its copy removed",
        hint=f"`pgstead backup verify {file}` begins it again",
        tell=tell,
        some=targets,
    )


def _tried(session: Session, target: Servers, *, say: Callable[[str], None]) -> Backups:
    machine = leading(target)
    say(f"{target.name}: restoring the newest backup beside the data of {machine}")
    follow(session, machine, "verify", what=f"the copy of {target.name} to be checked")
    return look(session, target)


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
        session.journal("restore-points").write(known)
        return target.name, at


def points(session: Session) -> dict[str, float]:
    """When restore points were made with pgstead, by target and name."""
    found = session.journal("restore-points").read()
    return dict(found) if isinstance(found, dict) else {}
