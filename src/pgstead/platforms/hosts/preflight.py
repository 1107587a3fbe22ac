"""Check the hosts before anything starts there: conflicts, and hosts that cannot reach others.

Apart from the hosts' addresses, only machines that are not there yet are looked at.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache, partial

from pgstead import agent
from pgstead.agent.hosts.check_ports import OTHER_STACK
from pgstead.errors import PlatformError
from pgstead.machine import Machine
from pgstead.membership import (
    API_PORT,
    ETCD_PEER_PORT,
    ETCD_PORT,
    NUMBERS_PORT,
    POSTGRES_PORT,
    EtcdMember,
    PatroniMember,
)
from pgstead.modules.parts.software import numbers
from pgstead.modules.patroni_server.machine import DATA
from pgstead.parallel import for_each
from pgstead.platforms.guests.roles import served
from pgstead.platforms.hosts.deployment import Deployment
from pgstead.platforms.hosts.neighbours import neighbours_on
from pgstead.platforms.hosts.ports import needed_ports, offset_advice, ports_of
from pgstead.platforms.hosts.systems import ANYWHERE, Systems

SECONDS = 60.0
MEETING_SECONDS = 4
"""For all connections between the hosts to be made; a firewall that drops packets takes it all."""

DOWNLOADS = ("postgresql-packages", "pgbouncer-from-", "download-", "pull")
"""How the names of setup commands begin that download something which is no package."""

BETWEEN_SERVERS = (ETCD_PORT, ETCD_PEER_PORT, POSTGRES_PORT, API_PORT, NUMBERS_PORT)
"""The ports that hosts use in their private network, if they have one."""


PROGRAMS = {
    "python3": "python3",
    "systemctl": "systemd",
    "ss": "iproute2",
}
"""The programs that pgstead needs on a host, each with Debian's package."""


@dataclass(frozen=True, slots=True)
class HostReport:
    """A host's answer: the programs it lacks, and who listens on ports that are wanted.

    `unreachable` are the ports of other hosts that it could not connect to, by their addresses.
    `absent` are its own addresses that no interface has. `sources` are those that it has for
    other servers and does not send from, each with the one that its kernel chooses instead.
    """

    lacking: tuple[str, ...]
    listeners: Mapping[int, str]
    unreachable: Mapping[str, Sequence[int]]
    absent: tuple[str, ...] = ()
    sources: Mapping[str, str] = field(default_factory=dict)

    def address_problems(self) -> Iterator[tuple[str, str]]:
        """What is wrong with the host's addresses, each with what to do."""
        for address in self.absent:
            yield (
                f"has no interface with the address {address}",
                "give its own one in platform.hosts",
            )
        for address, source in self.sources.items():
            yield (
                f"sends to other hosts from {source}, but etcd and the agents know it as {address}",
                "write that address in platform.hosts, or give the host's route a `src`",
            )


def refusals(
    deployment: Deployment, known: Systems, machines: Sequence[Machine]
) -> Mapping[str, tuple[str, ...]]:
    """Why machines cannot be made or kept, by their names: what is wrong, and what to do."""
    moved = {host: tuple(deployment.network.refusals(host)) for host in deployment.settings.hosts}
    if any(moved.values()):
        return {one.name: moved[deployment.host_at(one.address)] for one in machines}
    if renumbered := {one.name: why for one in machines if (why := _renumbered(deployment, one))}:
        return renumbered
    new = [one for one in machines if not deployment.is_there(one)]
    if not new:
        return {}
    known.require(dict.fromkeys(deployment.host_at(one.address) for one in new))
    ports = ports_of(deployment, machines)
    wanted = ports_of(deployment, new)
    looks = look(deployment, ports)
    advice = cache(partial(offset_advice, deployment, needed_ports(deployment, machines)))
    found: dict[str, tuple[str, ...]] = {}
    for machine in new:
        host = deployment.host_at(machine.address)
        reasons = (
            *_reasons(deployment, looks, host, machine, wanted, advice=advice),
            *_sorting(deployment, known, machines, machine),
            *_kept_with_other_ports(deployment, host, machine),
            *_etcd_on_arm(known, host, machine),
        )
        if deployment.settings.packages == "push":
            reasons = (*reasons, *_not_pushed(machine))
        if reasons:
            found[machine.name] = reasons
    return found


def _renumbered(deployment: Deployment, machine: Machine) -> tuple[str, ...]:
    """The refusal for a cluster's member whose host is the same, but has another address."""
    known = deployment.known(machine.name)
    before = known.place.get("address") if known and deployment.is_there(machine) else None
    is_member = isinstance(machine.membership, EtcdMember | PatroniMember)
    if not is_member or before in (None, machine.address):
        return ()
    host = deployment.host_at(machine.address)
    with suppress(PlatformError):  # `observe` tells of a host that does not answer
        if deployment.on_host(deployment.login(host)).read(deployment.places(machine).card):
            words = (
                f"it is on host {host} already, and cannot change its address from {before} to"
                f" {machine.address}: the other members would lose it. Undo the change"
            )
            return (words,)
    return ()


def _sorting(
    deployment: Deployment, known: Systems, machines: Sequence[Machine], machine: Machine
) -> Iterator[str]:
    """Whether its system sorts by the data's locale as none of those that have the data already.

    During an upgrade of the systems these differ among themselves, and a lost one must be replaced.
    """
    if machine.locale is None or machine.locale in ANYWHERE:
        return
    others = [
        deployment.host_at(one.address)
        for one in machines
        if one.locale == machine.locale and deployment.is_there(one)
    ]
    host = deployment.host_at(machine.address)
    if others and all(known.differing([host, other]) for other in others):
        yield f"its data is sorted by {machine.locale}, and {known.differing([host, *others])}"


def _kept_with_other_ports(deployment: Deployment, host: str, machine: Machine) -> Iterator[str]:
    """The data of etcd that `destroy` has kept beside PostgreSQL's names the former ports."""
    if not isinstance(member := machine.membership, PatroniMember):
        return
    settings = deployment.places(machine).of(f"{DATA}/postgresql.conf")
    text = deployment.on_host(deployment.login(host)).read(settings) or ""
    if (found := re.search(r"^port = '(\d+)'", text, re.MULTILINE)) and int(
        found[1]
    ) != member.port:
        yield (
            f"its data on {host} is of a stack whose ports cannot change: set"
            f" `port_offset: {int(found[1]) - POSTGRES_PORT}` under `platform`"
        )


def _etcd_on_arm(known: Systems, host: str, machine: Machine) -> Iterator[str]:
    """Before 3.5, etcd's own releases exit on arm64 (`checkSupportArch`); Debian's package runs."""
    release = machine.release if isinstance(machine.membership, EtcdMember) else None
    if release and numbers(release) < (3, 5) and known.architecture(host) == "arm64":
        yield (
            f"host {host} is arm64, on which the download of etcd {release} does not start: choose"
            " 3.5 or newer, or the distribution's package"
        )


def _not_pushed(machine: Machine) -> Iterator[str]:
    for one in machine.software.setup:
        if one.name.startswith(DOWNLOADS):
            yield (
                f"its setup downloads software ({one.name}), which platform.packages: push cannot"
                " bring: choose the distribution's packages"
            )


def _reasons(
    deployment: Deployment,
    looks: Mapping[str, HostReport],
    host: str,
    machine: Machine,
    wanted: Mapping[str, Sequence[int]],
    *,
    advice: Callable[[], str],
) -> Iterator[str]:
    own = sorted({port for port, _, _ in served(machine)} & set(wanted[host]))
    for name in looks[host].lacking:
        yield f"host {host} has no {name}: apt-get install {PROGRAMS[name]}"
    for words, hint in looks[host].address_problems():
        yield f"host {host} {words}: {hint}"
    neighbours = [
        one
        for one in deployment.machines.values()
        if one.address == machine.address and one.name != machine.name
    ]
    for port in own:
        for other in neighbours:
            if port in {taken for taken, _, _ in served(other)}:
                yield f"{other.name} has port {port} of host {host} too: give one of them another"
    listeners = looks[host].listeners
    for user in dict.fromkeys(listeners[port] for port in own if port in listeners):
        used = ", ".join(str(port) for port in own if listeners.get(port) == user)
        way = "correct `name` if you mean that one" if OTHER_STACK in user else "stop it"
        yield f"port {used} of host {host} is used by {user}: {way}, or {advice()}"
    for peer in looks:
        yield from _closed(deployment, looks, peer, host, own)
        # The new machines of that host name their own ports.
        running = _between_servers(deployment).difference(wanted.get(peer, ()))
        yield from _closed(deployment, looks, host, peer, running)


def _closed(
    deployment: Deployment,
    looks: Mapping[str, HostReport],
    client: str,
    server: str,
    ports: Iterable[int],
) -> Iterator[str]:
    """Those ports of the host `server` that the host `client` cannot reach, in words."""
    known = deployment.network.of(server)
    for address in filter(None, (known.address, known.private_address)):
        if closed := sorted(set(looks[client].unreachable.get(address, ())).intersection(ports)):
            yield (
                f"host {client} cannot reach port {', '.join(map(str, closed))} of host {server}"
                f" ({address}): open it in the firewall between them"
            )


def _between_servers(deployment: Deployment) -> set[int]:
    return {port + deployment.settings.port_offset for port in BETWEEN_SERVERS}


def look(deployment: Deployment, ports: Mapping[str, Sequence[int]]) -> dict[str, HostReport]:
    """The answers of the hosts, each of which tries the others' ports. Raises `PlatformError`."""
    addresses = {host: deployment.network.of(host) for host in ports}

    def places(host: str) -> dict[str, list[int]]:
        """The ports that other hosts use, by the address at which they do."""
        public, private = addresses[host].address, addresses[host].private_address
        found: dict[str, list[int]] = {one: [] for one in (public, private) if one}
        for port in ports[host]:
            found[private if private and port in _between_servers(deployment) else public].append(
                port
            )
        return found

    def ask(host: str) -> HostReport:
        way = deployment.on_host(deployment.login(host))
        there = way.run(["sh", "-c", _PROGRAMS, "look", *PROGRAMS], timeout=SECONDS).stdout.split()
        if there:
            return HostReport(tuple(there), {}, {})
        asked = {
            "own": places(host),
            "others": [places(one) for one in ports if one != host],
            "seconds": MEETING_SECONDS,
            "mark": f"/pgstead_{deployment.stack}_",
        }
        done = way.run(agent.command("hosts/check_ports.py", json.dumps(asked)), timeout=SECONDS)
        told = json.loads(done.check(f"host {host} cannot be checked").stdout)
        listeners = {int(port): str(who) for port, who in told["listeners"].items()}
        reserved = {
            port: f"{OTHER_STACK}{other.stack}"
            for other in neighbours_on(deployment, host)
            for port in other.ports
        }
        listeners |= {port: reserved[port] for port in ports[host] if port in reserved}
        own, absent = addresses[host], tuple(told["absent"])
        peer = own.private_address or own.address
        # Stacks on secondary IPv4 addresses have always been let through.
        checked = own.private_address or ":" in peer
        sources = {peer: told["sources"][peer]} if checked and peer in told["sources"] else {}
        return HostReport((), listeners, told["unreachable"], absent, sources)

    return for_each(ask, ports)


_PROGRAMS = 'for one; do command -v "$one" >/dev/null || echo "$one"; done'
