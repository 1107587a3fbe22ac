"""The other stacks on a host, of whatever release. Their states are not known here."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from pgstead import agent
from pgstead.agent.on_call.cards import BALANCER, CARDS, ETCD, Card, card_in
from pgstead.membership import (
    API_PORT,
    ETCD_PEER_PORT,
    ETCD_PORT,
    NUMBERS_PORT,
    POSTGRES_PORT,
    PREVIEW_PORT,
)
from pgstead.platforms.cloud_init.units import UNITS
from pgstead.platforms.hosts.deployment import Deployment

_SECONDS = 30.0


@dataclass(frozen=True, slots=True)
class Neighbour:
    """`cards` are those of its machines on the host; the first releases have none."""

    stack: str
    cards: Sequence[Card]
    runs: bool

    @property
    def ports(self) -> set[int]:
        """Those that follow from its cards, which tell them also while it is stopped."""
        return {port for card in self.cards for port in _ports_of(card)}

    @property
    def virtual_ips(self) -> set[str]:
        return {address for card in self.cards for address in card.virtual_ips.values()}


def _ports_of(card: Card) -> Iterator[int]:
    if card.own.kind == BALANCER:
        usual: tuple[int, ...] = (card.own.port,)
    elif card.own.kind == ETCD:
        usual = (ETCD_PORT, ETCD_PEER_PORT)
    elif "patroni" in card.units:
        usual = (API_PORT, POSTGRES_PORT, PREVIEW_PORT, NUMBERS_PORT)
    else:
        usual = (POSTGRES_PORT, PREVIEW_PORT)
    return (port + card.own.port - usual[0] for port in usual)


def neighbours_on(deployment: Deployment, host: str) -> list[Neighbour]:
    """Raises `PlatformError` if the host does not tell."""
    way = deployment.on_host(deployment.login(host))
    done = way.run(agent.command("hosts/neighbours.py", UNITS, CARDS), timeout=_SECONDS)
    stacks = json.loads(done.check(f"host {host} does not list its stacks").stdout)
    return [
        Neighbour(stack, list(_cards(told["cards"])), told["runs"])
        for stack, told in stacks.items()
        if stack != deployment.stack
    ]


def _cards(texts: Sequence[str]) -> Iterator[Card]:
    """A damaged card of another stack is no reason to stop this one."""
    for text in texts:
        with suppress(ValueError, KeyError, TypeError):
            yield card_in(text)
