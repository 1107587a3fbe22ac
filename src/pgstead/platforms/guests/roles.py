"""The ports that machines of each role serve, and to whom, for firewall rules. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from pgstead.machine import Machine
from pgstead.membership import EtcdMember, LoadBalancer, PatroniMember, StandaloneServer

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
    machines: Iterable[Machine], networks: Iterable[str], *, ssh: bool
) -> Mapping[str, frozenset[Wanted]]:
    """What each role allows in: what its machines serve, and nothing else.

    `networks` are those of users and of pgstead itself; existing roles allow each other in
    where needed. `ssh`: pgstead connects by ssh.
    """
    known, allowed = list(machines), list(networks)
    roles = {role(machine) for machine in known}
    found: dict[str, set[Wanted]] = {one: set() for one in roles}
    for machine in known:
        mine = found[role(machine)]
        for port, clients, public in served(machine):
            mine.update(Wanted(port, role=one) for one in clients if one in roles)
            mine.update(Wanted(port, network=one) for one in allowed if public)
        if isinstance(machine.membership, EtcdMember) and _monitors(known):
            mine.add(Wanted(machine.membership.client_port, role=BALANCER))
        if ssh:
            mine.update(Wanted(SSH, network=one) for one in allowed)
    return {one: frozenset(wanted) for one, wanted in found.items()}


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
        ports = (
            one.port,
            one.read_only_port,
            one.api_port,
            one.statistics_port,
            one.metrics_port,
            one.pooler_port,
        )
        yield from ((port, (), True) for port in ports if port is not None)
