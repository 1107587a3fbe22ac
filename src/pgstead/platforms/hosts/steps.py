"""The steps that make, change and remove a machine on its host. Each can be run again."""

from __future__ import annotations

import signal
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from pgstead import agent
from pgstead.agent.on_call.cards import CARDS, COMMAND
from pgstead.engine.resource import EVERY_SERVICE, Data, Recorded, Resource, Step, Steps
from pgstead.errors import Unreachable
from pgstead.machine import File, Machine, OnChange
from pgstead.parallel import side_by_side
from pgstead.platforms.base import KEPT, stamp
from pgstead.platforms.guests.installation import write_and_set_up
from pgstead.platforms.guests.steps import SoftwareUpdate, settle
from pgstead.platforms.hosts import disks, packages
from pgstead.platforms.hosts.deployment import Deployment
from pgstead.platforms.hosts.observe import HOST, card, resource_there
from pgstead.platforms.hosts.packages import LEFT_ALONE, NO_MAIN_CLUSTER
from pgstead.platforms.hosts.places import CARD, Places, recorded_places
from pgstead.platforms.hosts.processes import KILL_SECONDS, STOP_SECONDS, Processes
from pgstead.reach.base import Finished, as_user
from pgstead.reach.guest import GuestReach
from pgstead.reach.work import DELETING, run_patiently
from pgstead.waiting import wait


def create(deployment: Deployment, resource: Resource, bindings: Mapping[str, str]) -> Steps:
    """Install packages, write and set up everything, and wait until it is ready."""
    machine: Machine = resource.body
    host = deployment.host_at(machine.address)
    places = deployment.places(machine)
    settings = deployment.settings
    files = places.setup_files(pushed=settings.packages == "push")

    def set_up() -> None:
        guest = deployment.guest(machine)
        _guard(deployment, machine)
        for folder in machine.software.directories:
            if folder.data and folder.owner == "postgres":
                argv = agent.command("hosts/empty-folders.sh", places.of(folder.path))
                guest.way.run(as_user(folder.owner, argv))  # a new host may lack that user
        if guest.way.run(["test", "-e", str(files.done)]).code == 0:
            return  # services that run are not to be started again
        guest.way.push(File(places.card, card(deployment, machine), mode=0o644))
        write_and_set_up(guest, bindings, setup=files)

    def ready() -> None:
        settle(deployment.guest(machine), resource_there(resource, places))

    yield Step(f"install packages on {host}", partial(packages.prepare, deployment, host))
    yield Step(f"set up {machine.name} on {host}", set_up)
    yield Step(f"wait until {machine.name} is ready", ready)


def _guard(deployment: Deployment, machine: Machine) -> None:
    place = deployment.place(machine)
    services = [one.name for one in machine.software.services]
    disks.guard(deployment.on_host(deployment.login_of(place)), deployment.stack, place, services)


def update(deployment: Deployment, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
    """Files first, then packages, reloads and restarts."""
    machine: Machine = resource.body
    places = deployment.places(machine)
    there = {places.key_there(key): one for key, one in changed.items() if key != disks.KEY}
    if disks.KEY in changed or any(key.startswith("service:") for key in changed):
        yield Step(f"check the disks of {machine.name}", partial(_guard, deployment, machine))
        if not there:
            return
    brought = any(key.partition(":")[0] in ("package", "setup") for key in changed)
    steps = SoftwareUpdate(
        resource_there(resource, places), lambda: deployment.guest(machine)
    ).steps(there)
    if brought and deployment.settings.packages == "push":
        host = deployment.host_at(machine.address)
        yield Step(f"install packages on {host}", partial(packages.prepare, deployment, host))
    elif brought:
        steps = packages.around_update(deployment, machine, steps)
    yield from steps


def delete(deployment: Deployment, recorded: Recorded, data: Data) -> Steps:
    """Stop the services, then remove all that pgstead wrote; data as it is told."""
    if HOST not in recorded.place:  # nothing was made
        return
    place = recorded.place
    places = recorded_places(deployment.stack, place)
    name, host = str(place["machine"]), str(place[HOST])
    way = deployment.on_host(deployment.login_of(place))

    def unless_given_up(work: Callable[[], None]) -> None:
        """A host that was taken out of the stack file may be gone for good."""
        try:
            work()
        except Unreachable:
            if deployment.is_wanted(place):
                raise

    data_folders = [str(one) for one in place.get("data", ())]
    stop = partial(_stop, way, places)

    def remove() -> None:
        disks.require(way, deployment.stack, place)
        _remove(way, places, data_folders, data)

    yield Step(f"stop {name} on {host}", partial(unless_given_up, stop), stops=EVERY_SERVICE)
    yield Step(f"remove {name} from {host}{_FATES[data]}", partial(unless_given_up, remove))


_FATES = {
    Data.KEEP: "; its data stays there",
    Data.ASIDE: "; its data is moved and kept",
    Data.DELETE: ", with its data",
}


def _stop(way: GuestReach, places: Places) -> None:
    """Stop its services for good; what one leaves behind ends as well."""
    _run(way, agent.command("hosts/stop-units.sh", places.units), STOP_SECONDS)
    here = Processes(places.machine, way, places, ())
    if left := here.running():
        here.signal([one.identity for one in left], signal.SIGKILL)
        what = f"the end of all processes of {places.machine}"
        wait(lambda: not here.running(), deadline=KILL_SECONDS, what=what)


def _remove(way: GuestReach, places: Places, folders: list[str], data: Data) -> None:
    aside = f"{places.of_stack}/{ASIDE}/{places.machine}-{stamp()}"
    tmpfiles = places.setup_files().volatile
    words = [places.units, tmpfiles, places.runtime, places.disk_note]
    _run(way, agent.command("hosts/remove-units.sh", *words))
    _run(
        way, agent.command("hosts/remove-command.sh", CARDS, places.stack, places.machine, COMMAND)
    )
    words = [data.value, KEPT, places.folder, aside, *folders]
    _remove_from(way, places.folder, agent.command("hosts/remove_machine.py", *words))


def kept(deployment: Deployment) -> tuple[Path, ...]:
    """Data of removed machines, and old copies of others."""
    return _on_all(deployment, "hosts/kept-data.sh")


def dispose(deployment: Deployment, data: Data) -> tuple[Path, ...]:
    """Remove what the stack's machines shared on each host; gives the places of remaining data."""
    left = _on_all(
        deployment,
        "hosts/remove-stack.sh",
        data.value,
        NO_MAIN_CLUSTER.path,
        LEFT_ALONE.path,
    )
    return () if data is Data.DELETE else left


def _on_all(deployment: Deployment, script: str, *words: str) -> tuple[Path, ...]:
    """Run a script on all hosts; gives the paths that it prints, each with its host."""
    base, hosts = deployment.settings.folder, list(deployment.settings.hosts)

    def ask(host: str) -> list[Path]:
        way = deployment.on_host(deployment.login(host))
        argv = agent.command(script, base, deployment.stack, CARD, ASIDE, KEPT, *words)
        said = _remove_from(way, base, argv).stdout
        return [Path(f"{host}:{line}") for line in said.splitlines()]

    return tuple(one for each in side_by_side(ask, hosts) for one in each)


def _run(way: GuestReach, argv: list[str], seconds: float = 60.0) -> Finished:
    return way.run(argv, timeout=seconds).check(f"host {way.transport.machine}")


def _remove_from(way: GuestReach, folder: str, argv: list[str]) -> Finished:
    what = f"the files in {folder} on {way.transport.machine}"
    done = run_patiently(way, argv, folder, what=what, stage=DELETING)
    return done.check(f"host {way.transport.machine}")


ASIDE = "kept"
"""The folder of a stack, on its hosts, for data that is put aside."""
