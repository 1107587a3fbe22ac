"""Loopback addresses: one network 127.a.b.0/24 per stack, one address in it per machine."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from ipaddress import IPv4Address, IPv4Network

from pgstead.errors import PlatformError
from pgstead.membership import API_PORT, ETCD_PORT, POSTGRES_PORT, READ_ONLY_PORT, STATISTICS_PORT
from pgstead.platforms.local import sockets
from pgstead.waiting import latest

USUAL_PORTS = (ETCD_PORT, 2380, POSTGRES_PORT, READ_ONLY_PORT, API_PORT, STATISTICS_PORT)
"""The ports of a stack's servers: etcd, PostgreSQL, Patroni's API, HAProxy's statistics."""

LOOPBACK = IPv4Network("127.0.0.0/8")
_FIRST = 2 * 256  # 127.0.0.x and 127.0.1.x are other programs' (Debian: 127.0.1.1 is the host)
_COUNT = 255 * 256 - _FIRST
_ATTEMPTS = 64

HANDOVER = 2.0
"""Seconds that passing a socket to a server's next process may take."""


def allocate(
    machines: Iterable[str], taken: Mapping[str, str], stack_id: str, network: str | None
) -> dict[str, str]:
    """Free addresses for those machines, in the stack's network or in a free one.

    Raises `PlatformError` if a port that servers need is taken on every address.
    """
    wanted = list(machines)
    if not wanted:
        return {}
    _refuse_wildcards()
    for candidate in _networks(stack_id, network, taken):
        given = _within(candidate, wanted, set(taken.values()))
        if given is not None:
            return given
    where = network or "the networks that were tried in 127.0.0.0/8"
    raise PlatformError(
        f"there are no {len(wanted)} free addresses in {where}",
        hint="name a larger or another network in platform.network, e.g. 127.77.7.0/24",
    ).about("platform.network")


def occupied(addresses: Mapping[str, str], own: Callable[[], frozenset[int]]) -> dict[str, str]:
    """Which of those machines' addresses others have taken meanwhile, and who, in words.

    `own` gives the inodes of the sockets that the stack's own processes have open; it is called
    only if somebody listens at all. An address counts as taken once that lasts for a while:
    when HAProxy reloads, it passes its sockets to a new process, which an earlier list of
    processes does not contain.
    """
    return latest(
        lambda: _occupied(addresses, own),
        lambda found: not found,
        deadline=HANDOVER,
        interval=(0.1, 0.5),
    )


def _occupied(addresses: Mapping[str, str], own: Callable[[], frozenset[int]]) -> dict[str, str]:
    """The addresses that others use right now; a machine's own ports do not count.

    Neither does one whose server has ended meanwhile: its owner cannot be known any more.
    """
    usual = [one for one in sockets.listeners() if one.port in USUAL_PORTS]
    if not usual:
        return {}
    ours, still = own(), {one.inode for one in sockets.listeners()}
    others = [one for one in usual if one.inode in still]
    told = {name: _taken(address, others, ours) for name, address in addresses.items()}
    return {name: words for name, words in told.items() if words}


def _taken(address: str, found: list[sockets.Listener], own: frozenset[int]) -> str | None:
    for port in USUAL_PORTS:
        there = sockets.among(found, address, port)
        if there and not there & own:
            return f"{address}:{port} is taken by {sockets.who_listens(address, port)}"
    return None


def _networks(
    stack_id: str, network: str | None, taken: Mapping[str, str]
) -> Iterator[IPv4Network]:
    if network is not None:
        yield _checked(network)
        return
    for known in sorted({address.rpartition(".")[0] for address in taken.values()}):
        yield IPv4Network(f"{known}.0/24")
    start = int.from_bytes(hashlib.sha256(stack_id.encode()).digest()[:4], "big")
    for attempt in range(_ATTEMPTS):
        # 7919 is a prime: stacks with similar hashes soon try different networks.
        third = _FIRST + (start + attempt * 7919) % _COUNT
        yield IPv4Network((int(LOOPBACK.network_address) + third * 256, 24))


def _checked(network: str) -> IPv4Network:
    try:
        found = IPv4Network(network)
    except ValueError as error:
        raise PlatformError(f"platform.network {network!r} is not a network: {error}").about(
            "platform.network"
        ) from None
    if not found.subnet_of(LOOPBACK):
        raise PlatformError(
            f"platform.network {network} is not within 127.0.0.0/8",
            hint="machines of the local platform have loopback addresses, e.g. 127.77.7.0/24",
        ).about("platform.network")
    return found


def _within(network: IPv4Network, machines: list[str], used: set[str]) -> dict[str, str] | None:
    """Addresses of that network for all of the machines; None if there are not enough."""
    free = (str(one) for one in network.hosts() if str(one) not in used and _is_free(one))
    given = dict(zip(machines, free, strict=False))
    return given if len(given) == len(machines) else None


def _is_free(address: IPv4Address) -> bool:
    return all(sockets.can_bind(str(address), port) for port in USUAL_PORTS)


def _refuse_wildcards() -> None:
    for listener in sockets.listeners():
        if listener.wildcard and listener.port in USUAL_PORTS:
            who = sockets.who_listens("127.0.0.1", listener.port)
            raise PlatformError(
                f"port {listener.port} is taken on every address by {who}",
                hint="have it listen on one address (not on 0.0.0.0 or ::), or stop it",
            )
