"""Restore a standalone etcd cluster from a snapshot.

The new data is laid beside the old while etcd runs, so that a damaged snapshot stops nothing. What
is being done is noted in the state first: a run that was killed is finished by the next.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from pgstead.clients.etcd import alarms, disarm
from pgstead.clusters.backups.etcd_snapshots import (
    LONGEST,
    Snapshot,
    call,
    clusters,
    in_each_repository,
)
from pgstead.clusters.backups.repositories import repositories_of
from pgstead.clusters.backups.timelines import shown
from pgstead.clusters.etcd import quarantine
from pgstead.clusters.etcd.view import RootDenied, as_root, peer_url, roles, serving
from pgstead.clusters.groups import EtcdCluster
from pgstead.clusters.patroni.appointment import forget_leader
from pgstead.clusters.patroni.stale_keys import (
    IDENTITY,
    delete_stale_keys,
    patroni_prefixes,
)
from pgstead.engine.resource import Step
from pgstead.errors import ClientError, NotReady, PgsteadError, PlatformError, Refused, SpecError
from pgstead.machine import path
from pgstead.modules.etcd_server.backup import SERVICE, named_for
from pgstead.modules.etcd_server.machine import DATA
from pgstead.operations.common.interruption import Tell, nobody
from pgstead.operations.lifecycle.power import start_servers, stop_servers
from pgstead.operations.repairs.disks import missing_disks, refuse_missing
from pgstead.operations.session import ETCD_RESTORE, Session, open_session
from pgstead.operations.status import await_serving
from pgstead.operations.timeline.history import run_steps
from pgstead.parallel import for_each
from pgstead.platforms.base import KEPT, stamp
from pgstead.reach.base import as_user, real_path
from pgstead.waiting import wait, waiting_for

RAISE = 1_000_000_000
"""How much revisions are raised: more than a cluster counts between a snapshot and its restore."""

SERVES = 60.0
"""Seconds for the members to find each other once they were started with restored data."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """What to go back to: the last snapshot before a moment (seconds since 1970), or of all.

    It is looked for in both repositories, unless a `repository` is named.
    """

    moment: float | None = None
    target: str | None = None
    repository: str | None = None


@dataclass(frozen=True, slots=True)
class Restoring:
    """A restore that is planned, or under way.

    `revision` is the snapshot's, and `lost` how many changes came after it, where that is known.
    `raises` tells that etcd's tool can raise revisions, so that clients notice that keys went back.
    `stamp` ends the names of what is laid beside the data; once that is there on every member, it
    is `prepared`.
    """

    target: str
    snapshot: str
    taken: float
    revision: int
    lost: int | None
    raises: bool
    stamp: str
    token: str
    prepared: bool = False


@dataclass(frozen=True, slots=True)
class Restored:
    """What was restored, and how many seconds it took.

    `places` say where the former data is, by machine; `kept` is the first of them.
    """

    target: str
    taken: float
    raised: bool
    machines: tuple[str, ...]
    kept: str
    seconds: float
    places: dict[str, str] = field(default_factory=dict)


def restore(
    file: Path,
    wanted: Wanted | None,
    *,
    accept: Callable[[Restoring], bool],
    say: Callable[[str], None],
    tell: Tell = nobody,
) -> Restored | None:
    """Restore; None if the user declined. What was interrupted is finished, whatever is `wanted`.

    Raises `SpecError`, `Refused` and `NotReady` before anything stops; where etcd does not serve
    with the restored data, the former is put back.
    """
    with open_session(file, command=ETCD_RESTORE) as session:
        session.must_exist()
        refuse_missing(missing_disks(session))
        began = time.monotonic()
        planned = session.journal.restoring_etcd.load()
        if planned is None:
            if wanted is None:
                raise SpecError("a restore target is required", hint="--to TIME or --latest")
            planned = _plan(session, wanted)
            if not accept(planned):
                return None
        (cluster,) = clusters(session, planned.target, session.materials.server_passwords)
        run_steps(
            session,
            ETCD_RESTORE,
            cluster.address,
            _steps(session, cluster, planned),
            say=say,
            message=f"interrupted: etcd cluster {cluster.name} is not restored yet",
            hint=f"`pgstead etcd restore {file}` continues from here",
            tell=tell,
            what=f"{cluster.name} back to revision {planned.revision}",
        )
        await_serving(session, tuple(cluster.members))
        kept = f"{DATA}/member{KEPT}{planned.stamp}"
        places = {one: real_path(session.platform.reach(one), kept) for one in cluster.members}
        return Restored(
            cluster.name,
            planned.taken,
            planned.raises,
            tuple(cluster.members),
            next(iter(places.values())),
            time.monotonic() - began,
            places,
        )


# -- what to restore ---------------------------------------------------------------------------


def _plan(session: Session, wanted: Wanted) -> Restoring:
    """Which snapshot. Raises `SpecError` and `Refused`; changes nothing."""
    if wanted.moment is not None and wanted.moment > time.time():
        raise SpecError(f"{shown(wanted.moment)} is in the future")
    cluster = _cluster(session, wanted.target)
    _must_not_serve_patroni(session, cluster)
    listed = in_each_repository(session, cluster, wanted.repository)
    taken = sorted((one for each in listed for one in each.taken), key=lambda one: one.end)
    chosen = _choose(taken, wanted.moment, cluster.name)
    return Restoring(
        target=cluster.name,
        snapshot=chosen.label,
        taken=chosen.end,
        revision=chosen.revision,
        lost=_changes_since(session, cluster, chosen),
        raises=all(call(session, one, "raises").strip() == "yes" for one in cluster.members),
        stamp=stamp(),
        token=f"{cluster.name}-{secrets.token_hex(4)}",
    )


def _cluster(session: Session, name: str | None) -> EtcdCluster:
    found = clusters(session, name, session.materials.server_passwords)
    if len(found) == 1:
        return found[0]
    if found:
        names = ", ".join(one.name for one in found)
        raise SpecError("the stack has several etcd clusters", hint=f"name one: --server {names}")
    groups = session.groups
    for scope in groups.patroni.values():
        if scope.first.etcd_cluster and name in (None, scope.first.etcd_cluster):
            raise _of_patroni(scope.first.etcd_cluster, scope.name)
    if session.stack.backup is None and groups.etcd:
        hint = f"add `backup: {{}}` to {session.file}, and run `pgstead up`"
        raise SpecError(f"the stack {session.stack.name} has no backups", hint=hint)
    names = ", ".join(one.name for one in clusters(session)) or "none"
    raise SpecError(
        f"no etcd cluster {name or ''}".rstrip() + " has snapshots",
        hint=f"those that have: {names}",
    )


def _of_patroni(cluster: str, scope: str) -> Refused:
    return Refused(
        f"etcd cluster {cluster} is not restored: Patroni cluster {scope} uses it, and an old"
        " snapshot would name a former leader",
        hint=f"if etcd's data is lost, `pgstead up --recreate etcd.{cluster}` recreates it",
    )


def _must_not_serve_patroni(session: Session, cluster: EtcdCluster) -> None:
    """Raise `Refused` if the stack's Patroni keeps its keys there, or another one has a leader."""
    with suppress(ClientError):  # it may be down, which is a reason to restore it
        client = as_root(cluster, session.materials.server_passwords)
        for scope in session.groups.patroni.values():
            if client.range(scope.prefix):
                raise _of_patroni(cluster.name, scope.name)
        for prefix, leads in patroni_prefixes(client).items():
            if leads:
                raise Refused(
                    f"the Patroni cluster {prefix} runs on etcd cluster {cluster.name}, and could"
                    " lose rows when an old snapshot names another leader",
                    hint="stop it first, and start it again after the restore",
                )


def _forget_leaders(session: Session, cluster: EtcdCluster) -> None:
    client = as_root(cluster, session.materials.server_passwords)
    for prefix in patroni_prefixes(client):
        delete_stale_keys(client, prefix)
        forget_leader(client, prefix)


def _choose(taken: Iterable[Snapshot], moment: float | None, name: str) -> Snapshot:
    """The newest, or the newest of that moment."""
    usable = [one for one in taken if moment is None or one.end <= moment]
    if not usable:
        before = "" if moment is None else f" from before {shown(moment)}"
        raise Refused(f"{name} has no snapshot{before}", hint="`pgstead backups` lists them all")
    return usable[-1]


def _changes_since(session: Session, cluster: EtcdCluster, chosen: Snapshot) -> int | None:
    """How many changes came after the snapshot; None if etcd is silent, or was restored since."""
    with suppress(ClientError):
        endpoints = serving(cluster).endpoints
        client = as_root(cluster, session.materials.server_passwords, endpoints=endpoints)
        changes = client.status().revision - max(chosen.revision, 1)  # an empty etcd begins at 1
        return changes if 0 <= changes < RAISE // 2 else None
    return None


# -- the steps ---------------------------------------------------------------------------------


def _steps(session: Session, cluster: EtcdCluster, planned: Restoring) -> Iterator[Step]:
    if not planned.prepared:
        yield Step(
            "note what is about to be done", partial(session.journal.restoring_etcd.write, planned)
        )
        title = f"unpack the snapshot of {shown(planned.taken)} on every member"
        yield Step(title, partial(_prepare, session, cluster, planned))
        ready = replace(planned, prepared=True)
        yield Step("note that it is there", partial(session.journal.restoring_etcd.write, ready))
    forgotten: list[bool] = []
    yield Step(
        f"restart etcd cluster {cluster.name} with it",
        lambda: forgotten.append(_swap(session, cluster, planned)),
    )
    for resource in session.desired:
        if resource.address == cluster.address:
            yield from session.providers[resource.kind].update(resource, {})
    if not any(forgotten):
        title = "forget who led Patroni clusters at that time"
        yield Step(title, partial(_forget_leaders, session, cluster))
    yield Step("clear alarms of that time", partial(_clear_alarms, session, cluster))
    yield Step("check what etcd says", partial(_check, session, cluster, planned))
    yield Step("note that it is done", session.journal.restoring_etcd.clear)


def _prepare(session: Session, cluster: EtcdCluster, planned: Restoring) -> None:
    """Lay the new data beside the old; etcd's tool checks the snapshot's checksum."""
    members = cluster.members.values()
    raised = (f"--bump-revision={RAISE}", "--mark-compacted") if planned.raises else ()

    def work(repository: str, machine: str) -> None:
        member = cluster.members[machine]
        options = (
            f"--name={member.name}",
            f"--initial-cluster={','.join(f'{m.name}={peer_url(m)}' for m in members)}",
            f"--initial-cluster-token={planned.token}",
            f"--initial-advertise-peer-urls={peer_url(member)}",
            *raised,
        )
        words = ("prepare", planned.snapshot, planned.stamp, *options)
        call(session, machine, *words, seconds=LONGEST, repository=repository)

    try:
        with waiting_for("the snapshot to be unpacked", LONGEST):
            holders = (
                listed.repository
                for listed in in_each_repository(session, cluster)
                if planned.snapshot in {snapshot.label for snapshot in listed.taken}
            )
            for_each(partial(work, next(holders, "")), cluster.members)
    except (NotReady, PlatformError) as error:
        _back(session, cluster, planned)
        raise NotReady(
            f"the snapshot of {shown(planned.taken)} cannot be restored, so nothing was stopped:"
            f" {error.message}",
            hint="`pgstead backups` lists the others",
        ) from error


def _back(session: Session, cluster: EtcdCluster, planned: Restoring) -> None:
    words = ("back", planned.stamp, f"{KEPT}{planned.stamp}")
    for_each(lambda machine: call(session, machine, *words, seconds=LONGEST), cluster.members)
    session.journal.restoring_etcd.clear()


def _swap(session: Session, cluster: EtcdCluster, planned: Restoring) -> bool:
    """Restart all members with the new data; with the former, where they do not serve with it.

    Returns whether the leaders of Patroni clusters were forgotten before any client could connect.
    """
    words = ("swap", planned.stamp, f"{KEPT}{planned.stamp}")
    try:
        _stop_all(session, cluster)
        for_each(lambda machine: call(session, machine, *words), cluster.members)
        is_forgotten = _has_patroni(session, cluster) and _forget_in_quarantine(session, cluster)
        _start_all(session, cluster)
    except (NotReady, PlatformError) as error:
        _stop_all(session, cluster)
        quarantine.lift(session.platform, session.groups, cluster)
        _back(session, cluster, planned)
        _start_all(session, cluster)
        raise NotReady(
            f"etcd cluster {cluster.name} was not restored, and serves as before: {error.message}",
            hint="see `pgstead logs`",
        ) from error
    return is_forgotten


def _has_patroni(session: Session, cluster: EtcdCluster) -> bool:
    """Whether the stopped etcd may hold a Patroni's keys. Its file has their names as text."""
    search = ["grep", "-qaF", f"/{IDENTITY}", path(f"{DATA}/member/snap/db")]
    reach = session.platform.reach(next(iter(cluster.members)))
    return reach.run(as_user("etcd", search), timeout=LONGEST).code != 1


def _forget_in_quarantine(session: Session, cluster: EtcdCluster) -> bool:
    """False if the snapshot has a password that is no longer known, and has to be set first."""
    closed, is_forgotten = quarantine.impose(session.platform, session.groups, cluster), False
    _start_all(session, closed)
    with suppress(RootDenied):
        _forget_leaders(session, closed)
        is_forgotten = True
    _stop_all(session, closed)
    quarantine.lift(session.platform, session.groups, cluster)
    return is_forgotten


def _services(session: Session) -> list[str]:
    return ["etcd", *(named_for(name, SERVICE) for name in repositories_of(session))]


def _stop_all(session: Session, cluster: EtcdCluster) -> None:
    """Stop the leader last: it would wait seconds for a successor that stops as well."""

    def stop(machine: str) -> None:
        stop_servers(session, machine, *_services(session))

    leader = ""
    with suppress(ClientError):
        leader = next((name for name, role in roles(cluster).items() if role == "leader"), "")
    for_each(stop, cluster.members.keys() - {leader})
    if leader:
        stop(leader)


def _start_all(session: Session, cluster: EtcdCluster) -> None:
    """All at once: etcd does not serve before most of its members are there."""
    for_each(lambda machine: start_servers(session, machine, *_services(session)), cluster.members)
    client = cluster.client()
    places = cluster.places.values()
    wait(
        lambda: all(client.health(*place).serves for place in places),
        deadline=SERVES,
        what=f"all members of etcd cluster {cluster.name} to serve",
        error=lambda: "; ".join(filter(None, (client.health(*place).reason for place in places))),
    )


def _clear_alarms(session: Session, cluster: EtcdCluster) -> None:
    """They are part of a snapshot; where one still has its reason, etcd raises it again."""
    client = as_root(cluster, session.materials.server_passwords)
    for alarm in alarms(client):
        disarm(client, alarm)


def _check(session: Session, cluster: EtcdCluster, planned: Restoring) -> None:
    """Whether every member has the snapshot's keys, and they are the members of the cluster."""
    client = as_root(cluster, session.materials.server_passwords)
    names = {member.name for member in client.members()}
    expected = planned.revision + (RAISE if planned.raises else 0)
    behind = [
        name
        for name, member in cluster.members.items()
        if client.at(member.address, member.client_port).status().revision < expected
    ]
    if behind or names != {member.name for member in cluster.members.values()}:
        raise PgsteadError(
            f"etcd cluster {cluster.name} has the members {', '.join(sorted(names))}, and"
            f" {', '.join(behind) or 'none'} lack changes of the snapshot",
            hint="`pgstead etcd restore` tries again",
        )
