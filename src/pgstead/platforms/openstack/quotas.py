"""The project's quotas, and how much of each a stack needs beyond what it has."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass

from openstack.exceptions import raise_from_response

from pgstead.errors import PlatformError
from pgstead.machine import Machine
from pgstead.platforms.finding import Finding
from pgstead.platforms.openstack import groups, volumes
from pgstead.platforms.openstack.connection import Cloud
from pgstead.platforms.openstack.deployment import Deployment, own_nics
from pgstead.platforms.openstack.errors import QUOTA, explained
from pgstead.platforms.openstack.observe import Inventory, inventory

NOVA, CINDER, NEUTRON = "nova", "cinder", "neutron"

_EGRESS_RULES = 2
"""Neutron gives each new security group these, for IPv4 and IPv6."""


@dataclass(frozen=True, slots=True)
class Quota:
    """One of a service's quotas; `key` is the service's name for it."""

    service: str
    key: str
    title: str

    def of_type(self, volume_type: str) -> Quota:
        return Quota(self.service, f"{self.key}_{volume_type}", f"{self.title} ({volume_type})")


SERVERS = Quota(NOVA, "instances", "servers")
CORES = Quota(NOVA, "cores", "cores")
MEMORY = Quota(NOVA, "ram", "memory in MiB")
SERVER_GROUPS = Quota(NOVA, "server_groups", "server groups")
GROUP_SIZE = Quota(NOVA, "server_group_members", "servers in one group")
VOLUMES = Quota(CINDER, "volumes", "volumes")
STORAGE = Quota(CINDER, "gigabytes", "volume space in GiB")
VOLUME_SIZE = Quota(CINDER, "per_volume_gigabytes", "one volume's size in GiB")
PORTS = Quota(NEUTRON, "port", "ports")
SECURITY_GROUPS = Quota(NEUTRON, "security_group", "security groups")
RULES = Quota(NEUTRON, "security_group_rule", "security group rules")


def needs(deployment: Deployment) -> Counter[Quota]:
    """What the wanted machines need beyond what exists of them.

    What `up` frees is not subtracted, since it creates machines before it removes or resizes any.
    """
    existing, needed = inventory(deployment), Counter[Quota]()
    for machine in deployment.machines.values():
        needed += _of_server(deployment, existing, machine)
        for use, size in _volume_sizes(deployment, existing, machine):
            volume = existing.volume(machine.name, use)
            if volume is not None and volume.size >= size:
                continue
            more = {STORAGE: size - volume.size} if volume else {VOLUMES: 1, STORAGE: size}
            needed.update(more)
            if volume_type := machine.guest.cloud.volume_type:
                needed.update({quota.of_type(volume_type): more[quota] for quota in more})
            needed[VOLUME_SIZE] = max(needed[VOLUME_SIZE], size)
    return needed + _of_server_groups(deployment, existing) + _of_security_groups(deployment)


def _of_server(deployment: Deployment, existing: Inventory, machine: Machine) -> Counter[Quota]:
    def size(name: str) -> Counter[Quota]:
        flavor = deployment.catalog.flavor(name)
        return Counter({SERVERS: 1, CORES: flavor.cores, MEMORY: flavor.memory})

    missing = {(machine.name, number) for number in own_nics(machine)} - existing.ports.keys()
    needed, server = Counter({PORTS: len(missing)}), existing.servers.get(machine.name)
    with suppress(PlatformError):  # the cloud may have withdrawn an existing machine's flavor
        wanted = size(machine.guest.cloud.flavor or "")
        needed += wanted - size(server.flavor) if server else wanted
    return needed


def _volume_sizes(
    deployment: Deployment, existing: Inventory, machine: Machine
) -> Iterator[tuple[str, int]]:
    """The use and the GiB of each volume that the stack creates for a machine."""
    system, data = machine.guest.os_disk, machine.guest.data_disk
    if machine.guest.cloud.boot_from_volume and system.volume_id is None:
        is_made = existing.volume(machine.name, volumes.OS) is not None
        least = 0 if is_made else deployment.catalog.image(system.base or "").least
        yield volumes.OS, max(system.size or 0, least)
    if data is not None and data.volume_id is None:
        yield volumes.DATA, data.size or 1


def _of_server_groups(deployment: Deployment, existing: Inventory) -> Counter[Quota]:
    members: dict[str, set[str]] = {}
    for machine in deployment.machines.values():
        if name := groups.own_server_group(deployment, machine):
            members.setdefault(name, set()).add(machine.name)
    growing = [name for name in members if members[name] - existing.servers.keys()]
    missing = [name for name in growing if deployment.catalog.find_server_group(name) is None]
    largest = max((len(members[name]) for name in growing), default=0)
    return Counter({SERVER_GROUPS: len(missing), GROUP_SIZE: largest})


def _of_security_groups(deployment: Deployment) -> Counter[Quota]:
    own, needed = groups.own(deployment), Counter[Quota]()
    for role, rules in deployment.wanted.items():
        if role in own:
            needed[RULES] += len(rules - set(groups.seen(own, own[role]).values()))
        else:
            needed.update({SECURITY_GROUPS: 1, RULES: len(rules) + _EGRESS_RULES})
    return needed


def findings(cloud: Cloud, needed: Mapping[Quota, int]) -> Iterator[Finding]:
    """Whether each of those fits. Quotas that the cloud does not show give an advice."""
    for service in dict.fromkeys(quota.service for quota in needed):
        try:
            usage = _usage(cloud, service)
        except PlatformError as error:
            hint = "they are not checked, so `up` may stop halfway; see `openstack quota show`"
            yield Finding(f"quotas of {service}", True, error.message, hint=hint, advice=True)
            continue
        for quota, amount in needed.items():
            if quota.service == service and quota.key in usage:
                yield _finding(quota, amount, usage[quota.key])


def _usage(cloud: Cloud, service: str) -> Mapping[str, Mapping[str, int]]:
    """Limit and use by key. openstacksdk's own classes differ between services and releases."""
    proxy, path, root = {
        NOVA: (cloud.compute, "/os-quota-sets/{}/detail", "quota_set"),
        CINDER: (cloud.block_storage, "/os-quota-sets/{}?usage=true", "quota_set"),
        NEUTRON: (cloud.network, "/quotas/{}/details", "quota"),
    }[service]
    with explained(f"cannot read the quotas of {service}"):
        response = proxy.get(path.format(cloud.project))
        raise_from_response(response)
    return dict(response.json()[root])


def _finding(quota: Quota, amount: int, usage: Mapping[str, int]) -> Finding:
    name, limit = f"quota of {quota.title}", usage["limit"]
    if limit < 0:
        return Finding(name, True, "unlimited")
    if limit == 0 and quota.service == NOVA:
        # With keystone's unified limits, nova also shows 0 for one that is not registered.
        hint = "that can also mean no limit; see `openstack limit list`"
        return Finding(name, True, f"nova shows 0 as the {name}", hint=hint, advice=True)
    used = sum(max(usage.get(key, 0), 0) for key in ("in_use", "used", "reserved"))
    free = max(limit - used, 0)
    fits = amount <= free
    text = f"{amount} needed, {free} of {limit} free"
    return Finding(name, fits, text, hint=None if fits else QUOTA)
