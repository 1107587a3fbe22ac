"""Give an etcd cluster its quorum back after most of its members have lost their data."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial, reduce
from pathlib import Path

from pgstead.clusters.etcd import quarantine
from pgstead.clusters.etcd.member import committed_index
from pgstead.clusters.etcd.membership import quorum
from pgstead.clusters.etcd.view import look
from pgstead.clusters.groups import EtcdCluster, PatroniScope
from pgstead.clusters.patroni.stale_keys import (
    delete_stale_keys,
    patroni_prefixes,
    read_first_holder,
)
from pgstead.engine.resource import Data, Observed, Step, Steps, Unknown
from pgstead.errors import PlatformError, Refused
from pgstead.membership import administrator
from pgstead.operations.availability.failover import lead_again
from pgstead.operations.common.interruption import Tell, nobody
from pgstead.operations.etcd.recreation import scopes_with_data
from pgstead.operations.lifecycle.power import start_servers, stop_servers
from pgstead.operations.session import Session, open_session
from pgstead.operations.timeline.history import run_steps
from pgstead.waiting import wait

_COMMAND = "etcd recover"

_SERVES_SECONDS = 120.0


@dataclass(frozen=True, slots=True)
class Recovery:
    """The `cluster` goes on with the machine `survivor` alone.

    The `lost` machines have no data. That of the `others` is put aside, so that they join anew.
    The Patroni clusters that are `leaderless` afterwards wait for `pgstead failover`.
    """

    cluster: str
    survivor: str
    lost: tuple[str, ...]
    others: tuple[str, ...]
    leaderless: tuple[str, ...] = ()


def recover(
    file: Path,
    *,
    accept: Callable[[Recovery], bool],
    say: Callable[[str], None],
    tell: Tell = nobody,
) -> Recovery | None:
    """Restart the newest member as a cluster of its own; None if the user declined.

    Raises `Refused` unless so many members are known to be gone that the others have no quorum.
    """
    with open_session(file, command=_COMMAND) as session:
        session.use_running()
        clusters = session.groups.etcd
        observed, unfinished = session.observe(), session.journal.recovering_etcd
        lost = {m.name for m in session.machines if observed.get(f"machine.{m.name}") is None}
        if (earlier := unfinished.load()) and earlier.survivor in lost:
            unfinished.clear()
        committed, has_log = partial(_committed_index, session), partial(_may_have_log, session)
        planned = plan_recovery(clusters, observed, committed, has_log)
        require_no_quorum(clusters[planned.cluster], planned.survivor)
        if not accept(planned):
            return None
        cluster, leaderless = clusters[planned.cluster], list[str]()
        scopes = scopes_with_data(session, {cluster.name}, lost)

        def compare(scope: PatroniScope) -> None:
            if not lead_again(session, scope, lost):
                leaderless.append(scope.name)

        def steps() -> Steps:
            yield from _etcd_steps(session, cluster, planned, scopes)
            for scope in scopes:
                title = f"compare the members of Patroni cluster {scope.name}"
                yield Step(title, partial(compare, scope))

        run_steps(
            session,
            _COMMAND,
            cluster.address,
            steps(),
            say=say,
            message=f"interrupted: etcd cluster {planned.cluster} may have no quorum yet",
            hint=f"run `pgstead {_COMMAND} {file}` again",
            tell=tell,
        )
        return replace(planned, leaderless=tuple(leaderless))


def plan_recovery(
    clusters: Mapping[str, EtcdCluster],
    observed: Mapping[str, Observed],
    committed: Callable[[str], int],
    has_log: Callable[[str], bool] = lambda _: True,
) -> Recovery:
    """A member that is only out of reach could come back, and form a second cluster with others."""
    for cluster in clusters.values():
        seen = {machine: observed[f"machine.{machine}"] for machine in sorted(cluster.members)}
        lost = tuple(machine for machine in seen if seen[machine] is None)
        left = [machine for machine in seen if machine not in lost]
        if away := [machine for machine in left if isinstance(seen[machine], Unknown)]:
            raise Refused(
                f"{', '.join(away)} cannot be reached, and may still have etcd's data",
                hint="bring the hosts back, or reinstall or replace those that are lost for good",
            )
        emptied = [machine for machine in left if not has_log(machine)]
        left = [machine for machine in left if machine not in emptied]
        if not left:
            hint = f"`pgstead up --recreate {cluster.address}` starts it anew"
            raise Refused(f"no member of etcd cluster {cluster.name} has data", hint=hint)
        if len(left) < quorum(len(seen)):
            if left[1:]:
                left.sort(key=committed, reverse=True)
            return Recovery(cluster.name, left[0], lost, (*left[1:], *emptied))
    raise Refused(
        "no etcd cluster of this stack has lost most of its members",
        hint="`pgstead up` starts members that are stopped, and replaces single lost ones",
    )


def require_no_quorum(cluster: EtcdCluster, survivor: str) -> None:
    """Machines also seem lost if the stack file has just added or moved them."""
    member = cluster.members[survivor]
    if cluster.client().health(member.address, member.client_port).serves:
        view = look(cluster)
        if view is None or len(view.seats) > 1:
            hint = "`pgstead up` adds or moves its members"
            raise Refused(f"etcd cluster {cluster.name} has its quorum", hint=hint)


def _may_have_log(session: Session, machine: str) -> bool:
    return committed_index(session.platform, session.machine(machine)) != 0


def _committed_index(session: Session, machine: str) -> int:
    if (index := committed_index(session.platform, session.machine(machine))) is None:
        raise PlatformError(f"cannot read the raft log of {machine}")
    return index


def _etcd_steps(
    session: Session, cluster: EtcdCluster, planned: Recovery, scopes: Sequence[PatroniScope]
) -> Steps:
    machine, unfinished = planned.survivor, session.journal.recovering_etcd
    alone = reduce(EtcdCluster.without, (*planned.lost, *planned.others), cluster)
    # Its keys are current if an earlier run has come that far.
    if not alone.client().health(*alone.places[machine]).serves:
        yield Step("note what is about to be done", partial(unfinished.write, planned))
        for other in planned.others:
            recorded = session.state.recorded()[f"machine.{other}"]
            yield from session.platform.delete(recorded, data=Data.ASIDE)
        title = f"restart {machine} as the only member of etcd cluster {cluster.name}"
        yield Step(title, partial(_restart_alone, session, alone, scopes))
    yield Step("note that etcd serves", unfinished.clear)


def _restart_alone(session: Session, alone: EtcdCluster, scopes: Sequence[PatroniScope]) -> None:
    (machine,) = alone.members
    stop_servers(session, machine, "etcd")
    closed = quarantine.impose(session.platform, session.groups, alone, alone=True)
    _start(session, closed, machine)
    client, prefixes = closed.client(), {scope.prefix for scope in scopes}
    if scopes or administrator(alone.access):  # else it may have no gateway
        for prefix in prefixes | patroni_prefixes(client).keys():
            delete_stale_keys(client, prefix)
        for scope in scopes:
            client.put(f"{scope.prefix}leader", read_first_holder(scope))
    stop_servers(session, machine, "etcd")
    quarantine.lift(session.platform, session.groups, alone)
    _start(session, alone, machine)


def _start(session: Session, cluster: EtcdCluster, machine: str) -> None:
    start_servers(session, machine, "etcd")
    health = partial(cluster.client().health, *cluster.places[machine])
    wait(
        lambda: health().serves,
        deadline=_SERVES_SECONDS,
        what=f"{machine} to serve",
        error=lambda: health().reason,
    )
