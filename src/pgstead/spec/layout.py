"""What runs on which host, and the names that members keep when hosts come and go. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import chain, count, islice
from typing import Annotated, Literal, Protocol, get_args

from pydantic import AfterValidator

from pgstead.spec.source import TreePath

Part = Literal["etcd", "postgres", "load_balancer"]
"""A kind of member, by its key below `cluster`."""

PARTS: tuple[Part, ...] = get_args(Part)


def _something(parts: tuple[Part, ...]) -> tuple[Part, ...]:
    if not parts:
        raise ValueError("must name at least one of etcd, postgres and load_balancer")
    return parts


Runs = Annotated[tuple[Part, ...], AfterValidator(_something)]

MOST: Mapping[Part, int] = {"etcd": 7, "postgres": 9, "load_balancer": 9}
"""The limits of `members`."""


class HostRoles(Protocol):
    """What the stack file says that a host does."""

    @property
    def runs(self) -> tuple[Part, ...] | None:
        """None for everything."""

    @property
    def never_leads(self) -> bool:
        """Whether its PostgreSQL stays a standby."""


Hosts = Mapping[str, HostRoles]


@dataclass(frozen=True, slots=True)
class Member:
    """A member's machine; without a `host`, the platform chooses its place."""

    name: str
    host: str | None = None
    never_leads: bool = False


Layout = Mapping[Part, tuple[Member, ...]]
"""The members of a cluster, in the order of their numbers."""


def is_given(hosts: Hosts) -> bool:
    """Whether the hosts say what runs where."""
    return any(one.runs is not None or one.never_leads for one in hosts.values())


def running(hosts: Hosts, part: Part) -> list[str]:
    """The hosts that may have a member of that kind."""
    return [name for name, one in hosts.items() if part in (one.runs or PARTS)]


def problems(hosts: Hosts) -> Iterator[tuple[TreePath, str]]:
    """Why no cluster can run on these hosts, by the path below `platform.hosts`."""
    if not is_given(hosts):
        return
    for part in PARTS:
        found = running(hosts, part)
        if not found and part != "load_balancer":
            yield (), f"no host runs {part}: add it to `runs` of a host"
        if len(found) > MOST[part]:
            words = f"{len(found)} hosts run {part}, and at most {MOST[part]} may"
            yield (found[-1],), f"{words}: leave it out of `runs`"
    servers = running(hosts, "postgres")
    for name in hosts:
        if hosts[name].never_leads and name not in servers:
            yield (name, "never_leads"), "is for a host with postgres in `runs`"
    if servers and all(hosts[name].never_leads for name in servers):
        yield (servers[0], "never_leads"), "no PostgreSQL is left that may lead"


def members(part: Part, number: int, hosts: Hosts, placed: Mapping[str, str]) -> tuple[Member, ...]:
    """That many members of a kind. `placed` is the host of each machine that exists.

    A member that exists keeps its name. One on a new host takes the name of a member whose host has
    left the file, and so replaces it; otherwise a name that nobody has.
    """
    prefix = f"{part.replace('_', '-')}-"
    numbered = ((name.removeprefix(prefix), host) for name, host in placed.items())
    known = dict(sorted((int(at), host) for at, host in numbered if at.isdecimal()))
    replaced = (at for at, host in known.items() if host not in hosts)
    free = chain(replaced, (at for at in count(1) if at not in known))
    if not is_given(hosts):
        staying = (at for at, host in known.items() if host in hosts)
        return tuple(Member(f"{prefix}{at}") for at in sorted(islice(chain(staying, free), number)))
    of_host = {host: at for at, host in known.items()}
    chosen = {of_host.get(host) or next(free): host for host in running(hosts, part)}
    return tuple(
        Member(f"{prefix}{at}", host, part == "postgres" and hosts[host].never_leads)
        for at, host in sorted(chosen.items())
    )


def names(found: Iterable[Member]) -> list[str]:
    """The names of those members' machines."""
    return [one.name for one in found]
