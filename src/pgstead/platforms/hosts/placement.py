"""Which host a machine is on: members of one kind never share one. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from pgstead.errors import PlatformError

KINDS = {
    "etcd-server": "an etcd member",
    "load-balancer": "a load balancer",
    "postgres-server": "a PostgreSQL server",
    "patroni-server": "a PostgreSQL server",
}
"""What machines are, in words, by how the names of their modules end."""


def kind(source: str) -> str:
    """What the machine of a module is, in words. Two of a kind would want the same ports."""
    return next((words for end, words in KINDS.items() if source.endswith(end)), source)


def place(
    machines: Iterable[str],
    taken: Mapping[str, str],
    addresses: Iterable[str],
    kinds: Mapping[str, str],
) -> dict[str, str]:
    """An address for each of those machines: of the first host without another of its kind.

    `taken` are the addresses of other machines; `kinds` gives the kind of each. Raises
    `PlatformError` if there are too few hosts.
    """
    known, found = list(addresses), dict(taken)
    for machine in machines:
        mine = kinds.get(machine, "a machine")
        used = {address for name, address in found.items() if kinds.get(name, "a machine") == mine}
        free = next((one for one in known if one not in used), None)
        if free is None:
            there = "the only host" if len(known) == 1 else f"each of the {len(known)} hosts"
            raise PlatformError(
                f"there is no host for {machine}: {there} has {mine} already",
                hint="add a host to platform.hosts, or ask for fewer members",
            ).about("platform.hosts")
        found[machine] = free
    return {name: address for name, address in found.items() if name not in taken}
