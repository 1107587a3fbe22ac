"""When the certificates expire that a stack's servers present."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial

from pgstead.agent.certificates.presented import Validity, presented_validity
from pgstead.agent.common.wait import in_time
from pgstead.certificates import read
from pgstead.clients.tls import unverified_context
from pgstead.deadline import stretch
from pgstead.machine import Machine
from pgstead.membership import (
    EtcdMember,
    LoadBalancer,
    PatroniMember,
    StandaloneServer,
    TlsClient,
)

SECONDS = 3.0
"""For all servers together; one that has not answered by then is left out."""


def look(machines: Iterable[Machine]) -> dict[str, Validity]:
    """Each machine's certificate that expires first; nothing if none of its servers answers."""
    machines, seconds = tuple(machines), SECONDS * stretch()
    asked = {
        f"{one.name} {port}": partial(_presented, one.address, port, client, seconds)
        for one in machines
        for port, client in _ports(one)
    }
    answers = in_time(asked, seconds)
    found: dict[str, Validity] = {}
    for one in machines:
        shown = [each for port, _ in _ports(one) if (each := answers.get(f"{one.name} {port}"))]
        if shown:
            found[one.name] = min((*shown, *_of_clients(one)), key=lambda each: each.ends)
    return found


def _ports(machine: Machine) -> list[tuple[int, TlsClient | None]]:
    """Ports with TLS, and the client for each; None for those with PostgreSQL's protocol."""
    member = machine.membership
    found: list[tuple[int | None, TlsClient | None]] = []
    if isinstance(member, EtcdMember):
        found = [(member.client_port, member.operator)]
    elif isinstance(member, PatroniMember):
        found = [(member.api_port, member.operator), (member.port, None)]
    elif isinstance(member, LoadBalancer):
        own = member.statistics_port or member.metrics_port
        found = [(own, member.operator), (member.pooler_port, None)]
    elif isinstance(member, StandaloneServer):
        found = [(member.port, None), (member.pooler_port, None)]
    return [(port, client) for port, client in found if port]


def _presented(host: str, port: int, client: TlsClient | None, seconds: float) -> Validity | None:
    with suppress(OSError):
        context = unverified_context(client)
        return presented_validity((host, port), context, seconds, postgres=client is None)
    return None


def _of_clients(machine: Machine) -> Iterator[Validity]:
    """Those with which it logs in elsewhere. No port shows them, and they may be the user's own."""
    for file in machine.software.files:
        if file.path.endswith(("client.crt", "client.pem")) and "BEGIN CERTIFICATE" in file.content:
            found = read(file.content)
            yield Validity(found.not_before.timestamp(), found.not_after.timestamp())
