"""The security groups allow each connection that the machines' rendered settings name.

keepalived makes none, since a cloud has no virtual IP. Backups and alerts go to servers outside
the stack, and pgstead leaves outgoing traffic open.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from ipaddress import ip_address, ip_network
from typing import Any

import pytest

pytest.importorskip("openstack")

from pgstead.agent.on_call import cards
from pgstead.machine import File, Machine, Nic, Port
from pgstead.membership import OtherSite
from pgstead.modules.sites import Pairing, keep_pairing
from pgstead.operations.backups import preview
from pgstead.operations.session import open_session
from pgstead.platforms.guests.roles import ROLES, Wanted, role
from pgstead.platforms.openstack import connection
from support.openstack.fake import GIVEN, FakeCloud, digest, platform

OPERATOR, OTHER_SITE = "192.0.2.7", "198.51.100.11"
ADDRESS = r"\b10\.99\.0\.\d+"
S3 = {"bucket": "shop", "endpoint": "https://s3.example.org", "key": "a", "secret": "b"}
STACK = {
    "name": "shop",
    "platform": {"kind": "openstack", **GIVEN},
    "cluster": {"load_balancer": {"members": 2, "pooler": {}, "metrics": {}}},
    "backup": {"repository": {"s3": S3}},
    "alerts": {"webhook": "https://alerts.example.org/shop"},
}

Machines = Mapping[str, Machine]
"""By their addresses."""


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Machines:
    file = tmp_path_factory.mktemp("groups") / "stack.yaml"
    file.write_text(json.dumps(STACK))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOME", str(file.parent))
        patch.delenv("XDG_CONFIG_HOME", raising=False)
        patch.setattr(connection, "_connect", lambda _: FakeCloud())
        with open_session(file) as session:
            west = OtherSite("west", (OTHER_SITE,), stack_id="west", admitted=(OTHER_SITE,))
            keep_pairing(session.materials, Pairing(other=west))
            return {machine.address: machine for machine in session.machines}


def in_json(node: Any) -> Iterator[tuple[str, int]]:
    """Each number beside an address is taken for a port."""
    if isinstance(node, dict):
        values = [str(value) for value in node.values()]
        for address in (value for value in values if re.fullmatch(ADDRESS, value)):
            yield from ((address, int(value)) for value in values if value.isdecimal())
        node = list(node.values())
    for child in node if isinstance(node, list) else ():
        yield from in_json(child)


def targets(file: File) -> Iterator[tuple[str, int]]:
    """The addresses and ports that a file names."""
    if not re.search(ADDRESS, file.content):
        return
    if file.path.endswith("/card.json"):  # `pgstead-host` only prints the other machines' names
        card = json.loads(file.content)
        asked = (card["own"]["kind"], cards.BALANCER)
        yield from in_json([peer for peer in card["peers"] if peer["kind"] in asked])
    elif file.path.endswith(".json"):
        yield from in_json(json.loads(file.content))
    for pattern in (rf"({ADDRESS}):(\d+)", rf"(?i)({ADDRESS})\b.*?port[ =](\d+)"):
        yield from ((address, int(port)) for address, port in re.findall(pattern, file.content))


def connections(machines: Machines) -> set[tuple[str, str, int]]:
    """Source, target and port of each connection between two machines."""
    return {
        (source, target, port)
        for source, machine in machines.items()
        for file in machine.software.files
        for target, port in targets(file)
        if target != source
    }


def groups_of(machines: Machines, ungrouped: str = "") -> Mapping[str, frozenset[Wanted]]:
    """The rules, if the machines of the role `ungrouped` are in a group of the user's own."""

    def connected(machine: Machine) -> Machine:
        port = Port(security_groups=("given",)) if role(machine) == ungrouped else None
        nics = (Nic(machine.address, port=port),)
        return replace(machine, guest=replace(machine.guest, nics=nics))

    cloud = platform(allowed_networks=[f"{OPERATOR}/32"])
    cloud.resources_of(map(connected, machines.values()), digest)
    return cloud.deployment.wanted


def open_ports(rules: frozenset[Wanted], address: str, group: str | None = None) -> set[int]:
    return {
        rule.port
        for rule in rules
        if rule.role == group or (rule.network and ip_address(address) in ip_network(rule.network))
    }


@pytest.mark.parametrize("ungrouped", ["", *ROLES])
def test_every_connection_is_allowed(machines: Machines, ungrouped: str) -> None:
    groups = groups_of(machines, ungrouped)
    assert groups.keys() == {*ROLES} - {ungrouped}
    blocked = [
        (machines[source].name, machines[target].name, port)
        for source, target, port in connections(machines)
        if role(machines[target]) != ungrouped
        if port not in open_ports(groups[role(machines[target])], source, role(machines[source]))
    ]
    assert sorted(blocked) == []


def test_every_rule_between_machines_is_needed(machines: Machines) -> None:
    """This also shows that the settings were understood."""
    groups = groups_of(machines)
    assert {
        (rule.role, name, rule.port) for name in ROLES for rule in groups[name] if rule.role
    } == {
        (role(machines[source]), role(machines[target]), port)
        for source, target, port in connections(machines)
    }


def test_a_second_site_reaches_postgresql_and_pgstead_a_preview(machines: Machines) -> None:
    groups = groups_of(machines)
    of_site = {(name, port) for name in ROLES for port in open_ports(groups[name], OTHER_SITE)}
    assert of_site == {("postgres", 5432)}
    assert preview.PORT in open_ports(groups["postgres"], OPERATOR)
    assert preview.PORT not in open_ports(groups["etcd"], OPERATOR)
