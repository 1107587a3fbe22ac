"""The cloud's resources that a stack file can name; each kind is listed once per command."""

from __future__ import annotations

import ipaddress
import threading
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from pgstead.errors import PlatformError
from pgstead.platforms.openstack.connection import Cloud
from pgstead.platforms.openstack.errors import explained
from pgstead.spec.nearest import suggestion

PORTS, SECURITY_GROUPS, SERVER_GROUPS = "ports", "security groups", "server groups"


@dataclass(frozen=True, slots=True)
class Named:
    """Something in the cloud that has an id and a name."""

    id: str
    name: str


@dataclass(frozen=True, slots=True)
class Flavor(Named):
    """A flavor, with MiB of `memory` and GiB of `disk`."""

    memory: int
    cores: int
    disk: int


@dataclass(frozen=True, slots=True)
class Image(Named):
    """An image; `least` is the GiB that a disk made from it needs.

    `release` is what its properties os_distro and os_version say, e.g. `ubuntu 24.04`.
    """

    least: int
    release: str = ""


@dataclass(frozen=True, slots=True)
class Network(Named):
    """A network; `external` ones lead out of the cloud and accept no servers.

    In a network shared by another project, only its owner may choose addresses (neutron's
    policy `create_port:fixed_ips:ip_address`); `chooses_addresses`: neutron does it there.
    """

    external: bool
    chooses_addresses: bool = False


@dataclass(frozen=True, slots=True)
class Subnet(Named):
    """An IPv4 subnet of a network; `pools` are first and last addresses."""

    network: str
    cidr: ipaddress.IPv4Network
    gateway: str | None
    pools: tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class FoundPort(Named):
    """A port of the project; `addresses` are its fixed ones, `device` is what uses it."""

    network: str
    addresses: tuple[str, ...]
    mac: str
    description: str
    device: str
    owner: str
    groups: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Rule:
    """What a security group allows in: TCP ports from a network, or from members of a group."""

    first: int
    last: int
    source: str


@dataclass(frozen=True, slots=True)
class SecurityGroup(Named):
    """A security group; `rules` are its rules for incoming traffic, by their ids."""

    description: str
    rules: Mapping[str, Rule]


class Catalog:
    """The cloud's things by id or name. All lookups raise `PlatformError` if nothing matches."""

    def __init__(self, cloud: Cloud) -> None:
        self.cloud = cloud
        self._lists: dict[str, tuple[Any, ...]] = {}
        self._images: dict[str, Image] = {}
        self._guard = threading.RLock()

    def forget(self, *kinds: str) -> None:
        """Read again what changes while a command runs: ports and groups, or only those."""
        with self._guard:
            for kind in kinds or (PORTS, SECURITY_GROUPS, SERVER_GROUPS):
                self._lists.pop(kind, None)

    def flavor(self, wanted: str) -> Flavor:
        """A flavor: the size of a server."""
        return _find(self._all("flavors", self._flavors), wanted, "flavor")

    def network(self, wanted: str | None) -> Network:
        """That network; without a name, the only one that accepts servers."""
        found = self._all("networks", self._networks)
        if wanted is not None:
            return _find(found, wanted, "network")
        inner = [one for one in found if not one.external]
        if len(inner) == 1:
            return inner[0]
        raise PlatformError(
            f"the project has {len(inner)} networks that take servers, and the stack file names"
            " none",
            hint=_listed(inner, "name one in platform.network"),
        ).about("platform.network")

    def subnet(self, network: Network, wanted: str | None) -> Subnet:
        """That subnet of the network; without a name, its only one for IPv4."""
        found = [one for one in self._all("subnets", self._subnets) if one.network == network.id]
        if wanted is not None:
            return _find(found, wanted, f"IPv4 subnet of the network {network.name}")
        if len(found) == 1:
            return found[0]
        raise PlatformError(
            f"the network {network.name} has {len(found)} IPv4 subnets, and the stack file names"
            " none",
            hint=_listed(found, "name one in platform.subnet"),
        ).about("platform.subnet")

    def port(self, wanted: str) -> FoundPort:
        """An existing port."""
        return _find(self.ports, wanted, "port")

    @property
    def ports(self) -> tuple[FoundPort, ...]:
        """Every port of the project."""
        return self._all(PORTS, self._ports)

    @property
    def security_groups(self) -> tuple[SecurityGroup, ...]:
        """Every security group of the project."""
        return self._all(SECURITY_GROUPS, self._security_groups)

    def security_group(self, wanted: str) -> SecurityGroup:
        """An existing security group."""
        return _find(self.security_groups, wanted, "security group")

    def server_group(self, wanted: str) -> Named:
        """An existing server group."""
        return _find(self._all(SERVER_GROUPS, self._server_groups), wanted, "server group")

    def find_server_group(self, name: str) -> Named | None:
        """The server group of that name, if there is one."""
        found = self._all(SERVER_GROUPS, self._server_groups)
        return next((one for one in found if one.name == name), None)

    def image(self, wanted: str) -> Image:
        """An image, looked up one by one: clouds have too many images to list."""
        with self._guard:
            if wanted not in self._images:
                self._images[wanted] = self._image(wanted)
            return self._images[wanted]

    def _image(self, wanted: str) -> Image:
        with explained(f"image {wanted}"):
            found = self.cloud.image.find_image(wanted, ignore_missing=True)
            if found is not None:
                release = f"{found.os_distro or ''} {found.os_version or ''}".strip()
                return Image(str(found.id), str(found.name), _gib(found), release)
            known = [Named(str(one.id), str(one.name)) for one in self.cloud.image.images()]
        raise _missing(known, wanted, "image")

    def key_pair(self, wanted: str) -> str:
        """The name of an existing key pair."""
        return _find(self._all("key pairs", self._key_pairs), wanted, "key pair").name

    def metadata_quota(self) -> int | None:
        """How many items of metadata a server may have; None if there is no limit."""
        with explained("quotas"):
            most = self.cloud.compute.get_limits().absolute.server_meta
        return None if most is None or int(most) < 0 else int(most)

    # -- lists

    def _all[Thing: Named](
        self, kind: str, ask: Callable[[], Iterable[Thing]]
    ) -> tuple[Thing, ...]:
        with self._guard:
            if kind not in self._lists:
                with explained(f"list of {kind}"):
                    self._lists[kind] = tuple(ask())
            return self._lists[kind]

    def _flavors(self) -> Iterable[Flavor]:
        return [
            Flavor(str(one.id), str(one.name), one.ram or 0, one.vcpus or 1, one.disk or 0)
            for one in self.cloud.compute.flavors()
        ]

    def _key_pairs(self) -> Iterable[Named]:
        return [Named(str(one.name), str(one.name)) for one in self.cloud.compute.keypairs()]

    def _server_groups(self) -> Iterable[Named]:
        return [Named(str(one.id), str(one.name)) for one in self.cloud.compute.server_groups()]

    def _networks(self) -> Iterable[Network]:
        found = self.cloud.network.networks()
        return [self._network(one) for one in found]

    def _network(self, one: Any) -> Network:
        others = one.project_id is not None and str(one.project_id) != self.cloud.project
        chooses = bool(one.is_shared) and others
        return Network(str(one.id), str(one.name), bool(one.is_router_external), chooses)

    def _subnets(self) -> Iterable[Subnet]:
        return [_subnet(one) for one in self.cloud.network.subnets(ip_version=4)]

    def _ports(self) -> Iterable[FoundPort]:
        return [found_port(one) for one in self.cloud.network.ports(project_id=self.cloud.project)]

    def _security_groups(self) -> Iterable[SecurityGroup]:
        found = self.cloud.network.security_groups(project_id=self.cloud.project)
        return [security_group(one) for one in found]


def _gib(image: Any) -> int:
    """The least size of a disk in GiB: as the image says, and at least its unpacked size."""
    size = max(int(image.virtual_size or 0), int(image.size or 0))
    return max(int(image.min_disk or 0), -(-size // 1024**3), 1)


def _subnet(one: Any) -> Subnet:
    return Subnet(
        id=str(one.id),
        name=str(one.name),
        network=str(one.network_id),
        cidr=ipaddress.IPv4Network(one.cidr),
        gateway=one.gateway_ip or None,
        pools=tuple((pool["start"], pool["end"]) for pool in one.allocation_pools or ()),
    )


def found_port(one: Any) -> FoundPort:
    """A port, as the SDK gives it."""
    return FoundPort(
        id=str(one.id),
        name=str(one.name or ""),
        network=str(one.network_id),
        addresses=tuple(str(fixed["ip_address"]) for fixed in one.fixed_ips or ()),
        mac=str(one.mac_address or "").lower(),
        description=str(one.description or ""),
        device=str(one.device_id or ""),
        owner=str(one.device_owner or ""),
        groups=tuple(one.security_group_ids or ()),
    )


def security_group(one: Any) -> SecurityGroup:
    """A security group, as the SDK gives it, without its rules for outgoing traffic."""
    rules = {
        str(rule["id"]): _rule(rule)
        for rule in one.security_group_rules or ()
        if rule["direction"] == "ingress"
    }
    return SecurityGroup(str(one.id), str(one.name), str(one.description or ""), rules)


def _rule(rule: Mapping[str, Any]) -> Rule:
    """A rule; one that is none of pgstead's kind has ports that none of pgstead's has."""
    known = rule.get("protocol") == "tcp" and rule.get("ethertype") == "IPv4"
    first, last = (rule.get("port_range_min"), rule.get("port_range_max")) if known else (0, 0)
    source = rule.get("remote_group_id") or rule.get("remote_ip_prefix") or "0.0.0.0/0"
    return Rule(int(first or 0), int(last or 0), str(source))


def _find[Thing: Named](found: Iterable[Thing], wanted: str, what: str) -> Thing:
    """The one with that id, or else with that name, which must be unique."""
    known = list(found)
    same = [one for one in known if one.id == wanted] or [o for o in known if o.name == wanted]
    if len(same) == 1:
        return same[0]
    if not same:
        raise _missing(known, wanted, what)
    raise PlatformError(
        f"the {what} {wanted!r} is not unique: the cloud has {len(same)} of that name",
        hint=f"give its id: {', '.join(sorted(one.id for one in same))}",
    ).about(*_keys(what), value=wanted)


def _missing(known: Iterable[Named], wanted: str, what: str) -> PlatformError:
    names = [one.name for one in known]
    near = suggestion(wanted, names).removeprefix("; ")
    if names and not near:
        near = f"there are {len(names)}; see `openstack {what.split(maxsplit=1)[0]} list`"
    article = "an" if what[0] in "aeiouAEIOU" else "a"
    return PlatformError(
        f"the cloud shows no {what} {wanted!r}",
        hint=near or f"the project sees none; {article} {what} has to be made first",
    ).about(*_keys(what), value=wanted)


def _keys(what: str) -> tuple[str, ...]:
    """The keys by which a stack file names such a thing."""
    key = what.replace(" ", "_")
    others = {"port": ("network_port", "id"), "key_pair": ("keypair_name",)}.get(key, ())
    return (key, f"{key}s", f"{key}_id", f"{key}_ids", *others)


def _listed(found: Iterable[Named], words: str) -> str:
    names = ", ".join(sorted(one.name for one in found))
    return f"{words}: {names}" if names else "make one first, e.g. `openstack network create`"
