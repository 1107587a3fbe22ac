"""Stop an etcd member so that Patroni's leader keeps leading.

An etcd that shuts down answers the renewal of a lease with an error, and the leader then stops
PostgreSQL (patroni#3118). Patroni only tries again if there is no answer at all. So the member is
killed, which loses nothing: etcd writes to disk what it confirms.

The member's unit does the same in a reboot (`agent/etcd/stop.py`), on machines that have it.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace

from pgstead.agent.etcd.stop import survives_a_kill
from pgstead.clusters.drain import drained
from pgstead.clusters.etcd.view import look
from pgstead.clusters.groups import EtcdCluster, Groups
from pgstead.clusters.patroni.view import leader
from pgstead.clusters.work import stop_cleanly
from pgstead.engine.resource import EVERY_SERVICE, WHOLE_CLUSTER, Step
from pgstead.errors import ClientError, PlatformError
from pgstead.membership import EtcdMember, PatroniMember
from pgstead.modules.parts.software import numbers
from pgstead.platforms.base import Platform

ETCD = "etcd"


def stop_machine(
    platform: Platform, groups: Groups, machine: str, confirm: Callable[[], None] = lambda: None
) -> None:
    """Stop any one machine while the rest of its stack serves, unless `confirm` raises at last."""

    def stop() -> None:
        confirm()
        platform.stop(machine)

    member = groups.machines[machine].membership
    if isinstance(member, EtcdMember):
        _kill(platform, groups.etcd[member.cluster], machine)
    with ExitStack() as meanwhile:
        if isinstance(member, PatroniMember):
            meanwhile.enter_context(drained(groups.patroni[member.scope], member.name))
        stop_cleanly(groups, machine, stop)


def holds_of_stop(groups: Groups, machine: str) -> tuple[str, ...]:
    """What the stop of one machine holds: the whole cluster for etcd, and for a possible leader."""
    member = groups.machines[machine].membership
    if isinstance(member, PatroniMember):
        is_standby = leader(groups.patroni[member.scope]) not in (None, member.name)
        return (machine,) if is_standby else WHOLE_CLUSTER
    return WHOLE_CLUSTER if isinstance(member, EtcdMember) else (machine,)


def guarded(platform: Platform, cluster: EtcdCluster, machine: str, step: Step) -> Step:
    """Wrap a step so that, if it stops that machine's etcd, it kills etcd first."""

    def run() -> None:
        _kill(platform, cluster, machine)
        step.run()

    stops = step.stops in (ETCD, EVERY_SERVICE)
    return replace(step, run=run, holds=WHOLE_CLUSTER) if stops else step


def _kill(platform: Platform, cluster: EtcdCluster, machine: str) -> None:
    """Hand over and kill; a member that cannot be reached is left to the stop that follows."""
    with suppress(ClientError, PlatformError):
        breaking = platform.breaking()
        running = [one.identity for one in breaking.processes(machine) if one.name == ETCD]
        client = cluster.client().at(*cluster.places[machine])
        if not running or not survives_a_kill(numbers(client.version())):
            return
        with suppress(ClientError):  # the others elect a leader then
            status = client.status()
            view = look(cluster) if status.leader == status.member else None
            for seat in view.voters if view else ():
                if seat.healthy and seat.id != status.member:
                    client.move_leader(seat.id)
                    break
        breaking.signal(machine, running, signal.SIGKILL)
