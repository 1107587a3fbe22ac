"""Give an etcd cluster its quorum back after most of its members have lost their data."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from pgstead.clusters.etcd.membership import quorum
from pgstead.clusters.etcd.view import look
from pgstead.clusters.groups import EtcdCluster
from pgstead.engine.resource import Data, Observed, Step, Steps, Unknown
from pgstead.errors import Refused
from pgstead.modules.etcd_server.machine import CONFIGURATION
from pgstead.operations.history import run_steps
from pgstead.operations.interruption import Tell, nobody
from pgstead.operations.power import start_servers, stop_servers
from pgstead.operations.session import Session, open_session
from pgstead.waiting import wait

_COMMAND = "etcd recover"

_ALONE = "\nforce-new-cluster: true\n"
"""With it, etcd starts with its keys and users, and drops all other members."""

_SERVES_SECONDS = 120.0


@dataclass(frozen=True, slots=True)
class Recovery:
    """The `cluster` goes on with the machine `survivor` alone.

    The `lost` machines have no data. That of the `others` is put aside, so that they join anew.
    """

    cluster: str
    survivor: str
    lost: tuple[str, ...]
    others: tuple[str, ...]


def recover(
    file: Path,
    *,
    accept: Callable[[Recovery], bool],
    say: Callable[[str], None],
    tell: Tell = nobody,
) -> Recovery | None:
    """Restart one member as a cluster of its own; None if the user declined.

    Raises `Refused` unless so many members are known to be gone that the others have no quorum.
    """
    with open_session(file, command=_COMMAND) as session:
        session.use_running()
        clusters = session.groups.etcd
        planned = plan_recovery(clusters, session.observe())
        require_no_quorum(clusters[planned.cluster], planned.survivor)
        if not accept(planned):
            return None
        run_steps(
            session,
            _COMMAND,
            clusters[planned.cluster].address,
            _steps(session, clusters[planned.cluster], planned),
            say=say,
            message=f"interrupted: etcd cluster {planned.cluster} may have no quorum yet",
            hint=f"run `pgstead {_COMMAND} {file}` again",
            tell=tell,
        )
        return planned


def plan_recovery(
    clusters: Mapping[str, EtcdCluster], observed: Mapping[str, Observed]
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
        if not left:
            hint = f"`pgstead up --recreate {cluster.address}` starts it anew"
            raise Refused(f"no member of etcd cluster {cluster.name} has data", hint=hint)
        if len(left) < quorum(len(seen)):
            return Recovery(cluster.name, left[0], lost, tuple(left[1:]))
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


def _steps(session: Session, cluster: EtcdCluster, planned: Recovery) -> Steps:
    for machine in planned.others:
        recorded = session.state.recorded()[f"machine.{machine}"]
        yield from session.platform.delete(recorded, data=Data.ASIDE)
    title = f"restart {planned.survivor} as the only member of etcd cluster {cluster.name}"
    yield Step(title, partial(_restart_alone, session, cluster, planned.survivor))


def _restart_alone(session: Session, cluster: EtcdCluster, machine: str) -> None:
    """The setting must not stay: at a later start, it would drop the new members too."""
    reach, member = session.platform.reach(machine), cluster.members[machine]
    (file,) = (f for f in session.machine(machine).software.files if f.path == CONFIGURATION)
    usual = (reach.read(CONFIGURATION) or "").replace(_ALONE, "")
    health = partial(cluster.client().health, member.address, member.client_port)
    stop_servers(session, machine, "etcd")
    try:
        reach.push(replace(file, content=usual + _ALONE))
        start_servers(session, machine, "etcd")
        wait(
            lambda: health().serves,
            deadline=_SERVES_SECONDS,
            what=f"{machine} to serve",
            error=lambda: health().reason,
        )
    finally:
        reach.push(replace(file, content=usual))
