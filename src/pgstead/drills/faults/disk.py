"""A disk that is full, which takes a small file system for the data alone; and one that hangs."""

from __future__ import annotations

from pgstead import agent
from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import SingleFault, Struck, ending, strike
from pgstead.drills.faults.repair import ReleaseDisk, Remove, hanging_disk
from pgstead.errors import Refused
from pgstead.machine import Machine, path

SMALL = 10 * 2**30
"""Bytes of the largest file system that a drill will fill."""

BALLAST = "pgstead-drill-ballast"

LASTS = 30.0
"""Seconds: PostgreSQL may continue for a while, or return errors for ever without stopping."""

FILLING = 120.0
"""The longest that filling may take, in seconds."""


def _fill(cluster: DrilledCluster) -> Struck:
    """Fill the file system of the leader's data to the last block."""
    machine, place = cluster.leader, _own_file_system(cluster)
    ballast = f"{place.rstrip('/')}/{BALLAST}"

    def fill() -> None:
        words = agent.command("disks/fill.py", ballast)
        done = cluster.platform.reach(machine).run(words, timeout=FILLING)
        done.check(f"{machine}: cannot fill {place}")

    what, undos = f"filled {place} on {machine}", [Remove(machine, ballast)]
    return strike(cluster, what, ending(fill), undos=undos, hold=LASTS)


def _cannot_fill(cluster: DrilledCluster) -> str | None:
    return selection.error_of(lambda: _own_file_system(cluster))


def _own_file_system(cluster: DrilledCluster) -> str:
    """Where the leader's data is mounted. Raises `Refused` if that is shared, or too large."""
    machine = cluster.machines[cluster.leader]
    words = ["df", "--output=size,target", "--block-size=1", _data_folder(machine), path("/")]
    done = cluster.platform.reach(machine.name).run(words).check(machine.name)
    (size, place), (_, everything) = (line.split(None, 1) for line in done.stdout.splitlines()[1:])
    if place == everything:
        raise Refused(f"the data of {machine.name} has no file system of its own: it is on {place}")
    if others := selection.stacks_beside(cluster, machine.name):
        raise Refused(f"{', '.join(others)} on the same host may use {place} too")
    if int(size) > SMALL:
        raise Refused(f"{place} on {machine.name} is larger than {SMALL // 2**30} GiB")
    return place


def _data_folder(machine: Machine) -> str:
    data = [one.path for one in machine.software.directories if one.data]
    if not data:
        raise Refused(f"{machine.name} has no data folder")
    return path(data[0])


def cannot_hang(cluster: DrilledCluster) -> str | None:
    """Why no disk can be made to hang here; None if one can."""
    return selection.error_of(lambda: hanging_disk(cluster.platform, cluster.leader, "check"))


def hang(cluster: DrilledCluster, machine: str) -> Struck:
    """Have the machine's servers wait for ever for their disk; no other program is affected."""
    platform, data = cluster.platform, _data_folder(cluster.machines[machine])
    identities = [process.identity for process in platform.breaking().processes(machine)]
    act = ending(lambda: hanging_disk(platform, machine, "hold", data, *identities))
    return strike(cluster, f"the disk of {machine} hangs", act, undos=[ReleaseDisk(machine)])


FAULTS = (
    SingleFault(
        "disk-full", "the leader's disk full", _fill, [selection.too_few_standbys, _cannot_fill]
    ),
)
