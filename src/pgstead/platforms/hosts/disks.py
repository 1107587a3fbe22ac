"""Disks that hold machines' files or data: nothing is done on the mount point of a missing one.

The host itself knows which they are (`agent/hosts/disks.py`), so it needs no state to boot safely.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pgstead import agent
from pgstead.errors import Unreachable
from pgstead.platforms.hosts.places import Places, recorded_places
from pgstead.reach.guest import GuestReach

SECONDS = 30.0
GUARD_SECONDS = 300.0
"""Services of an earlier machine may have to stop."""

KEY = "disks"
GUARDED, UNGUARDED = "guarded", "not guarded"
LABEL = "start only with its disks mounted"


class DiskMissing(Unreachable):
    """A machine's disk is not mounted: it is as good as down."""


@dataclass(frozen=True, slots=True)
class Disks:
    """What a host says of one machine's disks.

    `missing` are mount points without their disk. `blank`: the disk of its data was replaced by an
    empty one, or given up. `guarded`: its units wait for the disks that it has now. `closed` are
    folders above `platform.folder` that only root may enter.
    """

    missing: Sequence[str] = ()
    blank: bool = False
    guarded: bool = True
    closed: Sequence[str] = ()


def look(way: GuestReach, stack: str, machines: Sequence[Mapping[str, Any]]) -> dict[str, Disks]:
    """The disks of the machines at those places of one host, by name. Raises `PlatformError`."""
    told = _ask(way, "look", [_described(stack, one, ()) for one in machines], SECONDS)
    return {str(one["machine"]): Disks(**seen) for one, seen in zip(machines, told, strict=True)}


def guard(way: GuestReach, stack: str, place: Mapping[str, Any], services: Sequence[str]) -> None:
    """Have these services of a machine run only while its disks are mounted; none is restarted."""
    _ask(way, "guard", [_described(stack, place, services)], GUARD_SECONDS)


def require(way: GuestReach, stack: str, place: Mapping[str, Any]) -> None:
    """Raise `DiskMissing` unless all disks of the machine are mounted."""
    (seen,) = look(way, stack, [place]).values()
    if seen.missing:
        raise DiskMissing(missing_words(str(place["host"]), recorded_places(stack, place), seen))


def missing_words(host: str, places: Places, seen: Disks) -> str:
    """Which disk is missing, and all ways to go on."""
    return (
        f"the disk at {' and '.join(seen.missing)} of host {host} is not mounted: mount it, and its"
        " servers start. If it is lost, mount an empty disk there, or give it up (take it out of"
        f" /etc/fstab, and `rm -r {places.disk_notes}`); then run `pgstead up`"
    )


def refusals(host: str, seen: Disks) -> Iterator[str]:
    """Why a new machine cannot be put there."""
    for disk in seen.missing:
        yield (
            f"the disk at {disk} of host {host} is not mounted: mount it, or take it out of"
            " /etc/fstab"
        )
    for folder in seen.closed:
        yield f"only root may enter {folder} on host {host}, above platform.folder: chmod o+x it"


def _described(stack: str, place: Mapping[str, Any], services: Sequence[str]) -> dict[str, object]:
    places = recorded_places(stack, place)
    return {
        "base": places.base,
        "folder": places.folder,
        "data": [places.of(str(one)) for one in place.get("data", ())],
        "note": places.disk_note,
        "done": places.setup_files().done,
        "units": places.units,
        "services": list(services),
    }


def _ask(way: GuestReach, verb: str, machines: object, seconds: float) -> list[Any]:
    done = way.run(agent.command("hosts/disks.py", verb, json.dumps(machines)), timeout=seconds)
    return list(json.loads(done.check(f"host {way.transport.machine}", lines=1).stdout))
