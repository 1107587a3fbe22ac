"""How much memory, how many cores and what disk a machine's host has."""

from __future__ import annotations

from dataclasses import replace

from pgstead import agent
from pgstead.agent.on_call.cards import POSTGRES
from pgstead.errors import PlatformError
from pgstead.machine import Capacity, Machine
from pgstead.platforms.hosts.deployment import Deployment
from pgstead.platforms.hosts.neighbours import neighbours_on

SECONDS = 30.0
CGROUPS = "/sys/fs/cgroup"


def capacity_of(deployment: Deployment, machine: Machine) -> Capacity:
    """Ask the host. Raises `PlatformError` if it cannot tell, or the data's disk is missing."""
    host = deployment.host_at(machine.address)
    if deployment.is_there(machine):
        deployment.require_disks(deployment.record(machine.name).place)
    data = next(one.path for one in machine.software.directories if one.data)
    places = deployment.places(machine)
    services = {service.name for service in machine.software.services}
    unit = places.service("patroni" if "patroni" in services else "postgres")
    words = (places.of(data), deployment.settings.folder, deployment.stack, unit, CGROUPS)
    way = deployment.on_host(deployment.login(host))
    done = way.run(agent.command("hosts/capacity.sh", *words), timeout=SECONDS)
    found = _read(done.stdout) if done.code == 0 else None
    if found is None:
        raise PlatformError(f"host {host} does not say how large it is: {done.stderr.strip()}")
    cards = [card for other in neighbours_on(deployment, host) for card in other.cards]
    servers = [card for card in cards if card.own.kind == POSTGRES]
    given = [card.memory for card in servers if card.is_memory_given]
    return replace(
        found,
        # Stacks of the first releases have no cards, and the script sees only those in its folder.
        other_servers=max(found.other_servers, len(servers)) - len(given),
        given_away=sum(given),
        shares=tuple((card.stack, card.memory) for card in servers if card.memory),
    )


def _read(text: str) -> Capacity | None:
    """Of several numbers with one name, the lowest counts. Sizes are in kB."""
    said: dict[str, int] = {}
    for name, _, number in (line.partition(" ") for line in text.splitlines()):
        if number.isdecimal():
            said[name] = min(int(number), said.get(name, int(number)))
    if not said.get("memory") or "cores" not in said:
        return None
    return Capacity(
        memory=said["memory"] >> 10,
        cores=max(1, said["cores"]),
        disk=said.get("disk", 0) >> 10 or None,
        rotating=bool(said.get("rotating")),
        other_servers=said.get("others", 0),
        wal_disk=said.get("wal", 0) >> 10 or None,
    )
