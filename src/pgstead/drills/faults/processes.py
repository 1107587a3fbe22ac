"""Killed server processes; their supervisor or Patroni starts them again."""

from __future__ import annotations

import signal
from collections.abc import Callable, Sequence

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import SingleFault, Struck, beginning, strike
from pgstead.errors import Refused
from pgstead.platforms.base import Platform
from pgstead.platforms.faults import Breakage, Process


def _killed(
    name: str,
    title: str,
    program: str,
    where: Callable[[DrilledCluster], str] = lambda cluster: cluster.leader,
    checks: Sequence[selection.Check] = (),
) -> SingleFault:
    """Kills all processes of a program on one machine at once.

    PostgreSQL's child processes have the same name as the server, and die with it: none of them can
    still confirm a write.
    """
    return SingleFault(
        name,
        title,
        lambda cluster: kill(program, cluster, where(cluster)),
        [*checks, lambda cluster: out_of_reach(cluster, where(cluster), program)],
    )


def kill(program: str, cluster: DrilledCluster, machine: str) -> Struck:
    """Kill all processes of a program on a machine. Raises `Refused` if there are none."""
    found = running(cluster.platform, machine, program)
    identities = [one.identity for one in found]
    breaking = cluster.platform.breaking()
    act = beginning(lambda: breaking.signal(machine, identities, signal.SIGKILL))
    return strike(cluster, f"killed {told(program, found)} on {machine}", act)


def out_of_reach(cluster: DrilledCluster, machine: str, program: str) -> str | None:
    """Why no signal can be sent to that program; None if one can."""
    reason = cluster.platform.breaking().cannot(Breakage.SIGNAL, machine)
    return reason or selection.error_of(lambda: running(cluster.platform, machine, program))


def running(platform: Platform, machine: str, program: str) -> list[Process]:
    """A program's processes on a machine, oldest first. Raises `Refused` if there are none."""
    found = [one for one in platform.breaking().processes(machine) if one.name == program]
    if not found:
        raise Refused(f"{program} is not running on {machine}")
    return found


def told(program: str, found: list[Process]) -> str:
    children = f" and {len(found) - 1} more" if len(found) > 1 else ""
    return f"{program} (pid {found[0].pid}{children})"


FAULTS = (
    _killed("postgres-killed", "PostgreSQL killed on the leader", "postgres"),
    _killed("patroni-killed", "Patroni alone killed on the leader", "patroni"),
    _killed(
        "load-balancer-killed",
        "HAProxy killed",
        "haproxy",
        lambda cluster: cluster.load_balancers[0],
        [selection.no_load_balancer],
    ),
)
