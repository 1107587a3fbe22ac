"""The hosts' IP addresses: as written, as recorded, or as their DNS names resolve.

A name is resolved until its host has a machine. From then on the recorded address holds. Servers
know each other by addresses only, so that a cluster needs no DNS, and every operator gets the same
plan.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any

from pgstead import agent
from pgstead.agent.hosts.resolve import resolved
from pgstead.errors import PgsteadError, PlatformError
from pgstead.platforms.releases import System
from pgstead.reach.guest import GuestReach
from pgstead.spec.hosts import ADDRESS_KEYS, HostSettings
from pgstead.spec.models import is_address

SECONDS = 30.0

Place = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class HostAddresses:
    """A host's IP addresses, and the DNS name that clients get for it."""

    address: str
    private_address: str | None = None
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Survey:
    """The addresses that each host has, and those of each name `on_hosts` and `here`.

    `failed` are the hosts that could not be asked. A name's loopback addresses are left out: Debian
    gives a host's own name 127.0.1.1.
    """

    own: Mapping[str, frozenset[str]]
    on_hosts: Mapping[str, frozenset[str]]
    here: Mapping[str, frozenset[str]]
    failed: Mapping[str, PgsteadError]

    def anywhere(self, name: str) -> frozenset[str]:
        """The addresses that any resolver gives for a name."""
        return self.on_hosts[name] | self.here[name]

    def said(self, name: str) -> str:
        """What the resolvers answer, in words."""
        there, here = _listed(self.on_hosts[name]), _listed(self.here[name])
        if there == here:
            return f"{name} resolves to {here}"
        return f"{name} resolves to {there} on the hosts, and to {here} on this computer"


def survey(names: Sequence[str], ways: Mapping[str, GuestReach]) -> Survey:
    """Ask all hosts and this computer at once."""

    def ask(host: str) -> Mapping[str, Any] | PgsteadError:
        try:
            done = ways[host].run(agent.command("hosts/resolve.py", *names), timeout=SECONDS)
            if done.code != 0:
                told = ways[host].run(agent.command("hosts/system.sh"), timeout=SECONDS).stdout
                if words := System.parse(told).refusal(f"host {host}"):
                    return PlatformError(words)
            hint = f"on {host}: apt-get install python3 iproute2"
            done.check(f"host {host} cannot list its addresses", lines=1, hint=hint)
        except PgsteadError as error:
            return error
        return dict(json.loads(done.stdout))

    with ThreadPoolExecutor(len(ways), thread_name_prefix="resolve") as pool:
        asked = pool.map(ask, ways)
        here = resolved(names)
        answers = dict(zip(ways, asked, strict=True))
    told = {host: one for host, one in answers.items() if not isinstance(one, PgsteadError)}
    return Survey(
        {host: _usable(one["own"]) for host, one in told.items()},
        {
            name: _usable(each for one in told.values() for each in one["names"][name])
            for name in names
        },
        {name: _usable(here[name]) for name in names},
        {host: one for host, one in answers.items() if isinstance(one, PgsteadError)},
    )


def _usable(addresses: Iterable[str]) -> frozenset[str]:
    parsed = map(ip_address, addresses)
    return frozenset(str(one) for one in parsed if not (one.is_loopback or one.is_link_local))


def _listed(addresses: Collection[str]) -> str:
    return ", ".join(sorted(addresses)) or "no usable address"


def is_at(host: HostSettings, place: Place) -> bool:
    """Whether a machine that was recorded under this host's key is on this very host.

    Only another address stands for another host. A name never does: DNS may be wrong.
    """
    return not is_address(host.address) or host.address == place.get("address")


class Network:
    """The addresses of a stack's hosts. Its methods may be used from several threads.

    `places` are those of the recorded machines. `ask` surveys names; it is called at most once, and
    not as long as the stack file and the records are enough.
    """

    def __init__(
        self,
        hosts: Mapping[str, HostSettings],
        places: Callable[[], Iterable[Place]],
        ask: Callable[[Sequence[str]], Survey],
    ) -> None:
        self._hosts, self._places, self._ask = hosts, places, ask
        self._guard = threading.RLock()
        self._surveyed: Survey | None = None
        self._known: dict[str, HostAddresses] = {}

    def of(self, host: str) -> HostAddresses:
        """Raises `PgsteadError` if a name does not lead to exactly one address of the host."""
        with self._guard:
            if (found := self._settled().get(host)) is not None:
                return found
            given, private = self._hosts[host], None
            if given.private_address is not None:
                private = self._resolve(host, "private_address")
            address = self._resolve(host, "address", besides=private)
            self._known[host] = HostAddresses(address, private, given.name)
            return self._known[host]

    def host_at(self, address: str) -> str | None:
        """The host with that address; one whose name cannot be resolved has none."""
        with self._guard:
            for host in sorted(self._hosts, key=lambda host: host not in self._settled()):
                try:
                    if self.of(host).address == address:
                        return host
                except PgsteadError:
                    continue
            return None

    def at(self, address: str) -> HostAddresses:
        """What else the host with that address has; nothing, if it is none of the stack's."""
        host = self.host_at(address)
        return HostAddresses(address) if host is None else self.of(host)

    def recorded_pairs(self) -> dict[str, str]:
        """The address for each recorded private one, also of hosts that the file has no more."""
        places = (one for one in self._places() if "private_address" in one)
        return {str(one["private_address"]): str(one["address"]) for one in places}

    def __contains__(self, address: object) -> bool:
        return self.host_at(str(address)) is not None

    def __iter__(self) -> Iterator[str]:
        """The address of each host, in the stack file's order."""
        return (self.of(host).address for host in self._hosts)

    def __len__(self) -> int:
        return len(self._hosts)

    def refusals(self, host: str) -> Iterator[str]:
        """Why the machines that a host has cannot go on with what the stack file says of it."""
        place, given = self._place(host), self._hosts[host]
        if place is None:
            return
        private, wanted = place.get("private_address"), given.private_address
        if wanted != private and (not wanted or not private or is_address(wanted)):
            yield (
                f"private_address of host {host} cannot change from {private or 'none'} to"
                f" {wanted or 'none'} while it has machines: etcd's members and the standbys would"
                " lose each other. Undo the change; for another network, set up a new stack and"
                " restore a backup into it"
            )
            return
        for key in ADDRESS_KEYS:
            name = getattr(given, key)
            if name is None or is_address(name):
                continue
            is_new = key == "address" and name != place.get("dns_name")
            if reason := self._misleads(host, name, str(place[key]), is_new=is_new):
                yield (
                    f"the machines of host {host} are at {place[key]}, but {reason}. Correct the"
                    f" name or its DNS record. To replace {host} by another host, give that one a"
                    " key of its own in platform.hosts"
                )

    def _misleads(self, host: str, name: str, address: str, *, is_new: bool) -> str | None:
        """A name that was right once may be without an answer: DNS may be down."""
        seen = self._survey()
        if address not in seen.anywhere(name) and (is_new or seen.on_hosts[name]):
            return seen.said(name)
        if host in seen.own and address not in seen.own[host]:
            return f"ssh now leads to a host that has {_listed(seen.own[host])}"
        return None

    def _settled(self) -> Mapping[str, HostAddresses]:
        """The hosts whose addresses are known without asking."""
        for host in self._hosts.keys() - self._known.keys():
            given, place = self._hosts[host], self._place(host)
            if place is not None:
                private = place.get("private_address")
                self._known[host] = HostAddresses(str(place["address"]), private, given.name)
            elif not given.dns_names:
                self._known[host] = HostAddresses(given.address, given.private_address)
        return self._known

    def _place(self, host: str) -> Place | None:
        mine = (one for one in self._places() if one.get("host") == host and "address" in one)
        return next((one for one in mine if is_at(self._hosts[host], one)), None)

    def _survey(self) -> Survey:
        with self._guard:
            if self._surveyed is None:
                names = [name for one in self._hosts.values() for name in one.dns_names]
                self._surveyed = self._ask(names)
            return self._surveyed

    def _resolve(self, host: str, key: str, besides: str | None = None) -> str:
        """The one address that the name has in DNS, and the host on an interface."""
        name: str = getattr(self._hosts[host], key)
        if is_address(name):
            return name
        seen = self._survey()
        if host in seen.failed:
            raise seen.failed[host].with_traceback(None)

        def error(words: str, hint: str) -> PgsteadError:
            found = PlatformError(f"host {host}: {seen.said(name)}{words}", hint=hint)
            return found.about(f"platform.hosts.{host}.{key}", f"platform.hosts.{host}")

        version = self._version(key)
        own = self._candidates(host, key) - {besides}
        found = [one for one in own if ip_address(one).version == version]
        instead = (
            "write the address instead; `cluster.postgres.names` adds the name to certificates"
        )
        if not own:
            words = f"; the host has {_listed(seen.own[host])}"
            raise error(words, f"correct the name or its DNS record, or {instead}")
        if not found:
            raise error(f"; the other hosts use IPv{version}", "use one IP version for all hosts")
        if len(found) > 1:
            raise error("; the host has several of these, and its servers need one", instead)
        (address,) = found
        if key == "address" and seen.here[name] and address not in seen.here[name]:
            raise error(f"; pgstead and clients have to reach the host at {address}", instead)
        for other, known in self._known.items():
            if address in (known.address, known.private_address):
                raise error(f"; host {other} has that address as well", "list each host once")
        return address

    def _candidates(self, host: str, key: str) -> frozenset[str]:
        """The addresses that a host may get; none if it does not answer."""
        if (known := self._known.get(host)) is not None:
            return frozenset(filter(None, [getattr(known, key)]))
        name, seen = getattr(self._hosts[host], key), self._survey()
        if is_address(name):
            return frozenset([name])
        return seen.anywhere(name) & seen.own.get(host, frozenset())

    def _version(self, key: str) -> int:
        """The version of IP that the hosts have in common; 4 if they have both."""
        each = (self._candidates(host, key) for host in self._hosts)
        only_six = any(found and all(":" in one for one in found) for found in each)
        return 6 if only_six else 4
