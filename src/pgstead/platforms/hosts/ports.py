"""The ports that a stack needs on its hosts, and an offset at which all of them are free."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import partial

from pgstead.machine import Machine
from pgstead.membership import PREVIEW_PORT, PatroniMember, StandaloneServer
from pgstead.parallel import for_each
from pgstead.platforms.guests.roles import served
from pgstead.platforms.hosts.deployment import Deployment
from pgstead.platforms.hosts.neighbours import neighbours_on
from pgstead.spec.hosts import MOST_OFFSET

_SECONDS = 30.0

_STEP = 10
"""Of the offsets that are suggested, so that each port keeps its last digit."""


def _used_ports(deployment: Deployment, host: str) -> set[int]:
    """Those that anybody listens on, and those of other stacks, which may be stopped."""
    done = deployment.on_host(deployment.login(host)).run(["ss", "-Hltn"], timeout=_SECONDS)
    lines = done.check(f"host {host} does not list its ports").stdout.splitlines()
    listening = {int(line.split()[3].rpartition(":")[2]) for line in lines}
    return listening.union(*(other.ports for other in neighbours_on(deployment, host)))


def ports_of(deployment: Deployment, machines: Sequence[Machine]) -> dict[str, list[int]]:
    """The ports that those machines serve, by host."""
    found: dict[str, set[int]] = {}
    for machine in machines:
        ports = found.setdefault(deployment.host_at(machine.address), set())
        ports.update(port for port, _, _ in served(machine))
    return {host: sorted(ports) for host, ports in found.items()}


def needed_ports(deployment: Deployment, machines: Sequence[Machine]) -> dict[str, list[int]]:
    """Like `ports_of`, with the port of each server's temporary copy."""
    found, preview = ports_of(deployment, machines), PREVIEW_PORT + deployment.settings.port_offset
    for machine in machines:
        if isinstance(machine.membership, PatroniMember | StandaloneServer):
            found[deployment.host_at(machine.address)].append(preview)
    return found


def free_offset(deployment: Deployment, machines: Sequence[Machine]) -> int | None:
    """The lowest `port_offset` for these machines that is free on all their hosts, if any is."""
    return free_offset_for(deployment, needed_ports(deployment, machines))


def free_offset_for(deployment: Deployment, needed: Mapping[str, Collection[int]]) -> int | None:
    """Like `free_offset`, for the ports that each host has with the present offset."""
    taken = for_each(partial(_used_ports, deployment), needed)
    present = deployment.settings.port_offset
    for offset in range(0, MOST_OFFSET + 1, _STEP):
        moved = ((host, port - present + offset) for host in needed for port in needed[host])
        if not any(port in taken[host] for host, port in moved):
            return offset
    return None


def offset_advice(deployment: Deployment, needed: Mapping[str, Collection[int]]) -> str:
    """What to do about a port that is in use, other than to free it."""
    is_new = not any("host" in record.place for record in deployment.recorded().values())
    offset = free_offset_for(deployment, needed) if is_new else None
    if offset is None:
        return "choose another host"
    return f"set `port_offset: {offset}` under `platform`"
