"""The steps that change the software of a running machine, and checks of other steps."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from functools import partial

from pgstead.engine.plan import PACKAGE, SETUP
from pgstead.engine.resource import Data, Recorded, Resource, Step, Steps, Unknown
from pgstead.errors import NotReady, PgsteadError, Refused, Unreachable
from pgstead.machine import Disk, Machine, OnChange
from pgstead.platforms.cloud_init.units import UNITS, unit_name
from pgstead.platforms.guests import inside, installation
from pgstead.platforms.guests.attributes import DATA_DISK, OS_DISK, is_inside
from pgstead.platforms.guests.running_machine import POLL, RunningMachine
from pgstead.platforms.software import STOPPED, Actions, actions, content_digest
from pgstead.reach.base import Reach
from pgstead.reach.guest import GuestReach
from pgstead.waiting import wait

BOOT_SECONDS = 120.0

ANSWER_SECONDS = 300.0
"""For a machine whose services are starting. To ask again would only add to its load."""

SHUTDOWN_SECONDS = 120.0
"""For a guest to shut down, in addition to the time that its services may need to stop."""


class SoftwareUpdate:
    """Changes the software of one machine; `guest` gives access to it when it is needed."""

    def __init__(self, resource: Resource, guest: Callable[[], RunningMachine]) -> None:
        self.resource, self.guest = resource, guest
        self.machine: Machine = resource.body

    def steps(self, changed: Mapping[str, OnChange]) -> Steps:
        """Files first, then reloads and restarts."""
        name = self.machine.name
        todo = actions(self.machine.software, changed, self._stopped())
        only_installs = all(key.startswith((PACKAGE, SETUP)) for key in changed)
        title = f"install {_installed(todo)} on" if only_installs else f"push {what(todo)} to"
        yield Step(f"{title} {name}", lambda: push(self.guest(), todo.sparing_programs(), changed))
        for service in todo.reload:
            reload = partial(self._reload, service)
            yield Step(f"reload {service} on {name}", reload, reloads=service)
        for service in todo.start:
            yield Step(f"start {service} on {name}", partial(self._restart, service))
        for service in todo.restart:
            restart = partial(self._restart, service)
            yield Step(f"restart {service} on {name}", restart, stops=service)
        if todo.old_programs:
            title = f"remove old programs from {name}"
            yield Step(title, lambda: self.guest().remove(todo.old_programs))

    def push_before_restart(self, changed: Mapping[str, OnChange]) -> None:
        """Push files before a restart reads them; a machine that is off gets them later."""
        guest = self.guest()
        if changed and guest.answers():
            push(guest, actions(self.machine.software, changed), changed)

    def _reload(self, service: str) -> None:
        self.guest().reload(service)

    def _restart(self, service: str) -> None:
        self.guest().restart(service)

    def _stopped(self) -> frozenset[str]:
        keys = [key for key in self.resource.attributes if key.startswith("running:")]
        guest = self.guest()
        if guest.reach is None:
            return frozenset()
        found = inside.observed(guest.reach, self.resource, keys, str).values
        return frozenset(key.partition(":")[2] for key, one in found.items() if one == STOPPED)


def what(todo: Actions) -> str:
    """What is pushed to a machine, in words."""
    return ", ".join(filter(None, ("files", _installed(todo))))


def _installed(todo: Actions) -> str:
    packages = (f"the package {one.name}" for one in todo.install)
    return ", ".join((*packages, *(one.name for one in todo.setup)))


def push(guest: RunningMachine, todo: Actions, changed: Mapping[str, OnChange]) -> None:
    """Write and remove files and units, install and set up; services are reloaded later."""
    units = [
        key.partition(":")[2]
        for key in changed
        if key.startswith("service:") and key.partition(":")[2] not in todo.retire
    ]
    guest.retire(todo.retire)
    guest.push(todo.push)
    guest.remove(todo.remove)
    installation.install(guest, todo.install)
    installation.set_up(guest, todo.setup)
    guest.push_units(units)
    if any(path.startswith(f"{UNITS}/") for path in (*todo.push, *todo.remove)):
        guest.run(["systemctl", "daemon-reload"])


def settle(guest: RunningMachine, resource: Resource) -> None:
    """Check a machine that was just started, repair it, and wait until its services are ready.

    A repair is for what could not be seen while it was off, or changed since its creation began.
    """
    if guest.reach is None:
        return
    keys = [key for key in resource.attributes if is_inside(key)]
    look = partial(inside.observed, guest.reach, resource, keys, _no_digest, seconds=ANSWER_SECONDS)
    seen = look().values
    if any(isinstance(value, Unknown) or value == STOPPED for value in seen.values()):
        _await_boot(guest)
        seen = look().values
    secrets = {
        f"file:{file.path}": content_digest(file.content, _no_digest, file)
        for file in guest.machine.software.files
        if file.secret
    }
    wrong = {
        key: attribute.on_change
        for key, attribute in resource.attributes.items()
        if key in keys and seen.get(key) != secrets.get(key, attribute.value)
    }
    unseen = [value.reason for value in seen.values() if isinstance(value, Unknown)]
    if unseen:
        raise NotReady(f"{guest.machine.name} cannot be checked: {unseen[0]}")
    if wrong:
        stopped = frozenset(key.partition(":")[2] for key in seen if seen[key] == STOPPED)
        todo = actions(guest.machine.software, wrong, stopped)
        push(guest, todo, wrong)
        for service in todo.reload:
            guest.reload(service)
        for service in (*todo.start, *todo.restart):
            guest.restart(service)
    guest.wait_ready(guest.machine.software.services)


def _await_boot(guest: RunningMachine) -> None:
    """A machine answers before its data disk is mounted and its services have had their turn."""
    units = [unit_name(service.name) for service in guest.machine.software.services]
    missing = [""]

    def queued() -> str:
        argv = ["systemctl", "list-jobs", "--no-legend", *units]
        jobs = guest.run(argv, timeout=ANSWER_SECONDS).stdout
        return "`systemctl list-jobs` there shows what they wait for" if " waiting" in jobs else ""

    def has_booted() -> bool:
        try:
            missing[0] = inside.missing_disk(guest.way, guest.machine, ANSWER_SECONDS) or queued()
        except Unreachable:
            pass  # the caller reports it
        except PgsteadError as error:  # a machine that boots may be too busy to answer in time
            missing[0] = error.message
        return not missing[0]

    what = f"the data disk and the services of {guest.name}"
    wait(has_booted, deadline=BOOT_SECONDS, what=what, error=lambda: missing[0], interval=POLL)


def _no_digest(text: str) -> str:
    """Secret files are compared by content here, without a digest."""
    return text


def shutdown_seconds(machine: Machine) -> float:
    """How long a machine may take to shut down cleanly."""
    slowest = max((one.stop_seconds for one in machine.software.services), default=0)
    return SHUTDOWN_SECONDS + slowest


def refuse_lost_data(resource: Resource, records: Mapping[str, Recorded], volume: str) -> None:
    """Refuse if lost data cannot be copied from other members: a standalone server has none.

    `volume` says in words which one is gone.
    """
    known = records.get(resource.address)
    # The record's values are from when it was last ready, whatever is happening to it now.
    if known is not None and DATA_DISK in known.values and resource.only_copy:
        raise Refused(
            f"{volume} is gone, and with it the only copy of its data",
            hint="restore the volume; to start without the data, remove the module, run"
            " `pgstead up`, and add it again",
        )


def sized_disk(machine: Machine, key: str) -> tuple[Disk, int]:
    """The disk of that key, and its wanted size in GiB."""
    disk = machine.guest.os_disk if key == OS_DISK else machine.guest.data_disk
    assert disk is not None  # noqa: S101 - the key exists only if the disk does
    assert disk.size is not None  # noqa: S101 - as above
    return disk, disk.size


def cannot_shrink(machine: str, disk: Disk, gib: float) -> Refused:
    """The error for a disk that has more GiB than it should."""
    return Refused(
        f"the {disk.name} disk of {machine} has {gib:g} GiB and cannot shrink to {disk.size} GiB"
        " without losing what is on it",
        hint=f"set its size to {math.ceil(gib)} GiB",
    )


def fate(data: Data, volume: str) -> str:
    """What becomes of a data volume that stays, for the end of a step's title."""
    stays = f"; its data stays in {volume}"
    return f"{stays}, and is not used again" if data is Data.ASIDE else stays


def let_go(way: Reach | None) -> None:
    """Close the connection into a machine; otherwise it may take a minute to time out."""
    if isinstance(way, GuestReach):
        way.close()
