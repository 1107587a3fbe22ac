"""The ports that machines of each role serve, and to whom, for firewall rules. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from pgstead.machine import Machine
from pgstead.membership import (
    PREVIEW_PORT,
    EtcdMember,
    LoadBalancer,
    PatroniMember,
    StandaloneServer,
)

SSH = 22
ETCD, POSTGRES, BALANCER = "etcd", "postgres", "load-balancer"
ROLES = (ETCD, POSTGRES, BALANCER)


@dataclass(frozen=True, slots=True, order=True)
class Wanted:
    """A port that is open to a network (`network`), or to machines of a role (`role`)."""

    port: int
    network: str = ""
    role: str = ""


def role(machine: Machine) -> str:
    membership = machine.membership
    if isinstance(membership, EtcdMember):
        return ETCD
    return BALANCER if isinstance(membership, LoadBalancer) else POSTGRES


def cluster(machine: Machine) -> str | None:
    """What machines that should be on different hosts have in common."""
    membership = machine.membership
    if isinstance(membership, EtcdMember):
        return f"etcd-{membership.cluster}"
    if isinstance(membership, PatroniMember):
        return f"postgres-{membership.scope}"
    return "load-balancer" if isinstance(membership, LoadBalancer) else None


def rules(
    machines: Iterable[Machine],
    networks: Iterable[str],
    *,
    ssh: bool,
    ungrouped: Sequence[Machine] = (),
) -> Mapping[str, frozenset[Wanted]]:
    """What each role allows in: what its machines serve, and nothing else.

    `networks` are those of users and of pgstead itself; existing roles allow each other in
    where needed. `ssh`: pgstead connects by ssh. `ungrouped` are the stack's machines that are
    not in their role's group; like those of a second site, they are allowed by their addresses.
    """
    grouped, allowed = list(machines), list(networks)
    by_role: dict[str, set[Wanted]] = {role(machine): set() for machine in grouped}
    is_monitored = _monitors((*grouped, *ungrouped))
    for machine in grouped:
        wanted, member = by_role[role(machine)], machine.membership
        ports = list(served(machine))
        if ssh:
            ports.append((SSH, (), True))
        if any(file.path.endswith("/pgbackrest.conf") for file in machine.software.files):
            ports.append((PREVIEW_PORT, (), True))
        if isinstance(member, EtcdMember) and is_monitored:
            ports.append((member.client_port, (BALANCER,), False))
        for port, clients, public in ports:
            wanted.update(Wanted(port, role=client) for client in clients if client in by_role)
            wanted.update(Wanted(port, network=network) for network in allowed if public)
            addresses = (other.address for other in ungrouped if role(other) in clients)
            wanted.update(_from_addresses(port, addresses))
        if isinstance(member, PatroniMember) and member.other_site is not None:
            wanted.update(_from_addresses(member.port, member.other_site.admitted))
    return {name: frozenset(wanted) for name, wanted in by_role.items()}


def _from_addresses(port: int, addresses: Iterable[str]) -> Iterator[Wanted]:
    """The machines serve only IPv4."""
    return (Wanted(port, network=f"{address}/32") for address in addresses if ":" not in address)


def _monitors(machines: Iterable[Machine]) -> bool:
    """Whether load balancers ask the other servers for their metrics."""
    members = (one.membership for one in machines)
    return any(isinstance(one, LoadBalancer) and one.metrics_port for one in members)


def served(machine: Machine) -> Iterator[tuple[int, tuple[str, ...], bool]]:
    """Ports, the roles that need them, and whether others may use them too."""
    yield from _of_membership(machine)
    known = {port for port, _, _ in _of_membership(machine)}
    for service in machine.software.services:
        ports = (service.ready.port if service.ready else None, service.port)
        yield from ((port, (), True) for port in ports if port is not None and port not in known)


def _of_membership(machine: Machine) -> Iterator[tuple[int, tuple[str, ...], bool]]:
    one = machine.membership
    if isinstance(one, EtcdMember):
        yield one.client_port, (ETCD, POSTGRES), True
        yield one.peer_port, (ETCD,), False
    elif isinstance(one, PatroniMember):
        yield one.port, (POSTGRES, BALANCER), True
        yield one.api_port, (POSTGRES, BALANCER), True
        if one.numbers_port is not None:
            yield one.numbers_port, (BALANCER,), False
    elif isinstance(one, StandaloneServer):
        yield from ((port, (), True) for port in (one.port, one.pooler_port) if port is not None)
    elif isinstance(one, LoadBalancer):
        yield one.port, ROLES, True  # `pgstead-host status` tries it from every machine
        of_agents = (one.statistics_port, one.pooler_port)
        yield from ((port, (POSTGRES,), True) for port in of_agents if port is not None)
        of_users = (one.read_only_port, one.api_port, one.metrics_port)
        yield from ((port, (), True) for port in of_users if port is not None)
