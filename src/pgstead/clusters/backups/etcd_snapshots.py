"""Snapshots of standalone etcd clusters, which the stack's own Patroni does not use."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from pgstead.agent.backups.repository_names import backups_title
from pgstead.agent.health.backups import backup_finding
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.snapshots import (
    SnapshotFacts,
    last_failure,
    script_reason,
    snapshot_findings,
    taken_at,
    unlisted_words,
)
from pgstead.clusters.backups.repositories import repositories_of
from pgstead.clusters.backups.timelines import shown
from pgstead.clusters.etcd.view import roles
from pgstead.clusters.groups import EtcdCluster, Previous, group, never
from pgstead.clusters.servers import StackView
from pgstead.errors import ClientError, NotReady, PgsteadError
from pgstead.machine import path
from pgstead.modules.etcd_server.backup import SCRIPT, SERVICE, named_for
from pgstead.parallel import side_by_side
from pgstead.spec.backup import Backup, seconds
from pgstead.waiting import waiting_for

LONGEST = 3600.0
"""Seconds for a snapshot of the largest etcd, of 8 GiB, to be taken or restored."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot of all keys and users: when it was taken, at which revision, its size in bytes."""

    label: str
    kind: str
    end: float
    stored: int
    revision: int


@dataclass(frozen=True, slots=True)
class Snapshots:
    """The snapshots of one cluster, the oldest first; `failed` says why the last try failed.

    `repository` and `error` are as in `catalog.Backups`.
    """

    target: str
    taken: tuple[Snapshot, ...]
    failed: str = ""
    repository: str = ""
    error: str = ""


def clusters(
    session: StackView, name: str | None = None, previous: Previous = never
) -> tuple[EtcdCluster, ...]:
    """The etcd clusters that have snapshots, or the one of that name.

    With `previous`, they are asked with the password that they still have.
    """
    groups = group(session.machines, previous)
    return tuple(
        cluster
        for cluster in groups.etcd.values()
        if name in (None, cluster.name)
        and any(
            service.name == SERVICE
            for machine in cluster.members
            for service in groups.machines[machine].software.services
        )
    )


def call(
    session: StackView, machine: str, *words: str, seconds: float = 120.0, repository: str = ""
) -> str:
    """What the machine's script of that verb says. Raises `NotReady` with why it failed."""
    script = path(named_for(repository, SCRIPT))
    done = session.platform.reach(machine).run(("/bin/sh", script, *words), timeout=seconds)
    if done.code != 0:
        raise NotReady(
            f"{machine}: {script_reason(done.stderr or done.stdout) or f'exit {done.code}'}"
        )
    return done.stdout


def take(
    session: StackView, cluster: EtcdCluster, *, say: Callable[[str], None], repository: str = ""
) -> Snapshots:
    """Take a snapshot now. Raises `NotReady` with why it failed."""
    try:
        machine = next(name for name, role in roles(cluster).items() if role == "leader")
    except ClientError, StopIteration:
        raise NotReady(
            f"no member of etcd cluster {cluster.name} leads", hint="see `pgstead status`"
        ) from None
    say(f"{backups_title(cluster.name, repository)}: taking a snapshot of etcd on {machine}")
    with waiting_for(f"the snapshot of {cluster.name}", LONGEST):
        call(session, machine, "backup", seconds=LONGEST, repository=repository)
    return look(session, cluster, repository)


def in_each_repository(
    session: StackView, cluster: EtcdCluster, only: str | None = None
) -> list[Snapshots]:
    """`look` in each repository, or `only` in that one. Raises `NotReady` if none can be read."""
    found = _look_at_each(session, cluster, only)
    if all(snapshots.error for snapshots in found):
        raise NotReady("\n".join(snapshots.error for snapshots in found))
    return found


def _look_at_each(session: StackView, cluster: EtcdCluster, only: str | None) -> list[Snapshots]:
    def listed(repository: str) -> Snapshots:
        try:
            return look(session, cluster, repository)
        except PgsteadError as error:
            return Snapshots(cluster.name, (), repository=repository, error=error.message)

    return side_by_side(listed, repositories_of(session, only))


def look(session: StackView, cluster: EtcdCluster, repository: str = "") -> Snapshots:
    """The snapshots of a cluster, as the first of its machines that answers tells of them."""
    said: list[str] = []
    taken: tuple[Snapshot, ...] | None = None
    failures: list[str] = []
    for machine in cluster.members:
        try:
            if taken is None:
                taken = parse(call(session, machine, "names", repository=repository))
            failures.append(call(session, machine, "failed", repository=repository))
        except PgsteadError as error:
            said.append(error.message)
    if taken is None:
        raise NotReady(unlisted_words(cluster.name, repository, "; ".join(said)))
    failed = last_failure(failures, taken[-1].end if taken else 0.0)
    return Snapshots(cluster.name, taken, failed, repository)


def parse(text: str) -> tuple[Snapshot, ...]:
    """Snapshots from lines such as `20261218T140307Z-1234 5678`: time, revision, size."""
    return tuple(
        Snapshot(
            label=label,
            kind="snapshot",
            end=taken_at(label),
            stored=int(size),
            revision=int(label[17:]),
        )
        for label, size in map(str.split, text.splitlines())
    )


def condition(session: StackView, settings: Backup) -> tuple[tuple[str, ...], tuple[Finding, ...]]:
    """How the snapshots are, a sentence for each cluster, and what is wrong with them."""
    sentences: list[str] = []
    problems: list[Finding] = []
    for cluster in clusters(session):
        for found in _look_at_each(session, cluster, None):
            repository, newest = found.repository, found.taken[-1].end if found.taken else 0.0
            if found.error:
                problems.append(backup_finding(cluster.name, repository, found.error))
                continue
            title = backups_title(cluster.name, repository)
            sentences.append(f"backups of {title}: {_in_words(found)}")
            own = settings.of_each_repository().get(repository, settings)
            age = 0 if newest or found.failed else _age(session, cluster)
            facts = SnapshotFacts(cluster.name, repository, newest, found.failed, age)
            problems += snapshot_findings(facts, seconds(own.incremental), time.time())
    return tuple(sentences), tuple(problems)


def _age(session: StackView, cluster: EtcdCluster) -> int:
    """For how many seconds snapshots have been set up; 0 if there is nothing to save."""
    for machine in cluster.members:
        with suppress(PgsteadError, ValueError):  # an older script lacks this verb
            return int(call(session, machine, "age").strip() or 0)
    return 0


def _in_words(found: Snapshots) -> str:
    if not found.taken:
        return "none yet"
    number = len(found.taken)
    many = f"{number} snapshots" if number > 1 else "a snapshot"
    return f"{many} of etcd, the last one taken on {shown(found.taken[-1].end)}"
