"""The OpenStack platform against the real services, up to what a guest is given."""

from __future__ import annotations

import gzip
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from pgstead.engine.plan import Action
from pgstead.engine.resource import Data
from pgstead.errors import PgsteadError, PlatformError, Refused
from pgstead.machine import Admin, Cloud, Disk, Machine, Nic, OnChange, Port
from pgstead.platforms.cloud_init.script import SCRIPT
from pgstead.platforms.guests.inside import GIB
from support.dummy_guest import DummyGuest, cloud_configs
from support.machines import SECRET, machine
from support.openstack.faults import Fault
from support.openstack.lab import Lab
from support.openstack.stack import CloudProject, CloudStack, cloud_in, finish, here
from support.openstack.stack import digest as hashed

pytest.importorskip("openstack")
pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(900),  # the cloud may have to be installed first
]

SERVICES = ("neutron", "cinder", "nova")
LARGE, HUGE = "large", "huge"
TRIES = 40
MACHINE = "machine.thing-1"


@pytest.fixture(scope="module")
def whole_cloud(openstack_lab: Lab) -> Iterator[CloudProject]:
    """One with flavors of several sizes."""
    with cloud_in(openstack_lab) as whole:
        compute = whole.project.admin.compute
        sizes = {LARGE: 128, HUGE: 100_000_000}
        made = [compute.create_flavor(name=k, ram=v, vcpus=1, disk=1) for k, v in sizes.items()]
        yield whole
        for flavor in made:
            compute.delete_flavor(flavor)


@pytest.fixture
def cloud(whole_cloud: CloudProject) -> Iterator[CloudProject]:
    yield whole_cloud
    whole_cloud.project.clear()


def plain(number: int = 1, **guest: Any) -> Machine:
    """A machine with a bit of everything, as a cloud's module would give it."""
    made = here(machine(f"thing-{number}"), 10 + number)
    return changed(made, **{"os_disk": Disk("os"), **guest})


def changed(made: Machine, **guest: Any) -> Machine:
    return replace(made, guest=replace(made.guest, **guest))


def user_data(cloud: CloudProject, name: str) -> str:
    """What a guest's config drive holds for cloud-init."""
    (server,) = cloud.member.compute.servers(name=f"^{name}$")
    return gzip.decompress(cloud.project.lab.guests[server.id].user_data).decode()


def inside(stack: CloudStack) -> DummyGuest:
    (found,) = stack.guests.values()
    return found


def test_from_nothing_to_nothing(cloud: CloudProject) -> None:
    stack, wanted = cloud.stack(), plain()
    assert stack.up(wanted).action is Action.CREATE
    change = stack.plan(wanted)
    assert (change.action, change.reasons) == (Action.NONE, ())

    access = user_data(cloud, "thing-1")
    (config,) = cloud_configs(access)
    assert config["hostname"] == "thing-1"
    assert "ünïcode" not in access, "secrets come later, by another way"
    assert "write_files" not in config
    assert inside(stack).files[SECRET][1] == "secret: ünïcode\n"
    assert inside(stack).running == {"thing.service"}
    (one,) = cloud.project.lab.guests.values()
    assert (one.is_on, len(one.ports), len(one.volumes)) == (True, 1, 1)

    platform = stack.platform()
    (found,) = platform.found()
    assert (found.machine, found.place) == ("thing-1", stack.records[MACHINE].place)
    assert platform.occupied({"thing-1": wanted.address, "other": plain(2).address}) == {}
    stack.destroy()
    assert cloud.project.left() == {}


@pytest.mark.guards_data
def test_a_machine_keeps_its_data_when_it_is_made_anew(cloud: CloudProject) -> None:
    stack, wanted = cloud.stack(), plain()
    stack.up(wanted)
    (volume,) = cloud.member.block_storage.volumes()
    record = stack.records.pop(MACHINE)
    finish(stack.platform().delete(record, data=Data.KEEP))
    assert cloud.project.left().keys() == {"volumes", "security groups", "server groups"}
    assert stack.platform().kept() == (Path(f"{volume.name} ({volume.id})"),)
    assert stack.platform().keeps_data("thing-1")
    stack.up(wanted)
    (again,) = cloud.project.lab.guests.values()
    assert list(again.volumes.values()) == [volume.id]

    finish(stack.platform().delete(stack.records.pop(MACHINE), data=Data.ASIDE))
    assert not stack.platform().keeps_data("thing-1")
    stack.up(wanted)
    (anew,) = cloud.project.lab.guests.values()
    assert list(anew.volumes.values()) != [volume.id], "what was put aside is not found again"
    finish(stack.platform().delete(stack.records.pop(MACHINE), data=Data.DELETE))
    assert cloud.project.left()["volumes"] == [volume.name], "nor does it go with the machine"
    stack.destroy()


@pytest.fixture
def deferring(cloud: CloudProject) -> Iterator[CloudProject]:
    """A cloud that keeps deleted servers for an hour."""
    file = cloud.lab.folder / "etc" / "nova.conf"
    usual = file.read_text()

    def restart_with(text: str) -> None:
        cloud.lab.kill("nova")
        file.write_text(text)
        cloud.lab.start("nova")

    restart_with(usual.replace("[DEFAULT]\n", "[DEFAULT]\nreclaim_instance_interval = 3600\n"))
    yield cloud
    restart_with(usual)


@pytest.mark.exhaustive
def test_a_deferred_deletion_does_not_hold_the_data_volume(deferring: CloudProject) -> None:
    stack, compute = deferring.stack(build_deadline=180), deferring.member.compute
    stack.up(plain())
    (volume,) = deferring.member.block_storage.volumes()
    assert "noise=true" in inside(stack).files[SCRIPT][1]
    wanted = plain(admin=Admin("someone"))
    assert stack.up(wanted).action is Action.REPLACE
    (server,) = compute.servers()
    assert "noise=false" in stack.guests[server.id].files[SCRIPT][1], "the volume holds data now"

    compute.delete_server(server)  # as a run does that is then interrupted
    compute.wait_for_server(server, status="SOFT_DELETED", interval=0.3, wait=180)
    assert stack.up(wanted).action is Action.CREATE
    (guest,) = deferring.lab.guests.values()
    assert list(guest.volumes.values()) == [volume.id]
    stack.destroy()
    assert (deferring.project.left(), deferring.lab.guests) == ({}, {})


@pytest.mark.exhaustive
def test_changes_disturb_as_little_as_they_can(cloud: CloudProject) -> None:
    stack = cloud.stack()
    stack.up(plain())
    (server,) = cloud.member.compute.servers()
    disk = Disk("data", size=2, mount="/var/lib/thing", owner="thing")
    bigger = plain(cloud=Cloud(flavor=LARGE), data_disk=disk)
    change = stack.up(bigger)
    assert {one.key for one in change.differences} == {"flavor", "disk:data"}
    assert [one.id for one in cloud.member.compute.servers()] == [server.id], "it is the same one"
    assert [one.size for one in cloud.member.block_storage.volumes()] == [2]
    smaller = changed(bigger, data_disk=replace(disk, size=1))
    assert stack.plan(smaller).action is Action.REFUSE, "a disk never shrinks"

    (group,) = (g for g in cloud.member.network.security_groups() if g.name != "default")
    rule = next(one for one in group.security_group_rules if one["port_range_min"] == 22)
    cloud.member.network.delete_security_group_rule(rule["id"])
    change = stack.up(bigger)
    assert [(one.key, one.drift) for one in change.differences] == [("access", True)]
    assert change.effect is OnChange.RELOAD
    stack.destroy()


@pytest.mark.exhaustive
def test_a_file_system_that_did_not_grow_with_its_volume_is_grown_later(
    cloud: CloudProject,
) -> None:
    stack, disk = cloud.stack(), Disk("data", size=2, mount="/var/lib/thing", owner="thing")
    wanted = plain(data_disk=disk)
    stack.up(wanted)
    guest = inside(stack)
    guest.rooms["/var/lib/thing"] = (2 * GIB, 1 * GIB)
    (difference,) = stack.plan(wanted).differences
    assert (difference.key, difference.before, difference.after) == ("disk:data", 1, 2)
    assert stack.up(wanted).action is Action.UPDATE
    assert guest.rooms["/var/lib/thing"] == (2 * GIB, 2 * GIB)
    assert stack.plan(wanted).action is Action.NONE
    stack.destroy()


@pytest.mark.exhaustive
def test_power_is_told_boot_by_boot(cloud: CloudProject) -> None:
    stack, wanted = cloud.stack(), plain(data_disk=None)
    stack.up(wanted)
    first = stack.platform().power("thing-1")
    assert first.on
    stack.platform().stop("thing-1")
    assert stack.platform().power("thing-1").on is False
    assert {one.key for one in stack.plan(wanted).differences} == {"power", "running:thing"}
    stack.platform().start("thing-1")
    with pytest.raises(Refused, match="restarted in the meantime"):
        stack.platform().power_off("thing-1", first.boot)
    second = stack.platform().power("thing-1")
    assert second.boot != first.boot
    breaking = stack.platform().breaking()
    breaking.freeze("thing-1", second.boot)
    breaking.thaw("thing-1")
    stack.platform().power_off("thing-1", stack.platform().power("thing-1").boot)
    assert stack.up(wanted).action is Action.UPDATE
    stack.destroy()


@pytest.mark.guards_data
@pytest.mark.parametrize(
    "state",
    [
        "PAUSED",
        *(
            pytest.param(one, marks=pytest.mark.exhaustive)
            for one in ("SUSPENDED", "VERIFY_RESIZE")
        ),
    ],
)
def test_a_server_that_nova_refuses_to_stop_can_be_fenced(cloud: CloudProject, state: str) -> None:
    stack, wanted = cloud.stack(), plain(data_disk=None)
    stack.up(wanted)
    compute = cloud.member.compute
    (server,) = compute.servers(name="^thing-1$")
    large = next(one for one in compute.flavors() if one.name == LARGE)
    {
        "PAUSED": lambda: compute.pause_server(server),
        "SUSPENDED": lambda: compute.suspend_server(server),
        "VERIFY_RESIZE": lambda: compute.resize_server(server, large.id),
    }[state]()
    compute.wait_for_server(server, status=state, interval=0.3, wait=60)
    now = stack.platform().power("thing-1")
    assert now.on
    stack.platform().power_off("thing-1", now.boot)
    assert stack.platform().power("thing-1").on is False
    assert compute.get_server(server.id).status == "SHUTOFF"
    stack.destroy()


@pytest.mark.exhaustive
def test_every_answer_is_lost_once_and_nothing_is_made_twice(cloud: CloudProject) -> None:
    stack, wanted = cloud.stack(boot_from_volume=True), plain()
    paths = ("security-groups", "security-group-rules", "volumes", "ports", "os-server-groups")
    lost = [
        Fault(504, "POST", f"/{one}(\\.json)?$", times=1, late=True)
        for one in (*paths, "servers", "metadata")
    ]
    with ExitStack() as failing:
        for service in SERVICES:
            failing.enter_context(cloud.project.lab.failing(service, *lost))
        tries = until_it_works(stack, wanted)
    assert len(paths) < tries < TRIES
    assert cloud.count() == {
        "servers": 1,
        "ports": 1,
        "volumes": 2,
        "security groups": 1,
        "server groups": 1,
    }
    gone = [Fault(504, "DELETE", times=1, late=True), Fault(500, "DELETE", times=1)]
    with ExitStack() as failing:
        for service in SERVICES:
            failing.enter_context(cloud.project.lab.failing(service, *gone))
        until_it_is_gone(stack)
    assert cloud.project.left() == {}


def until_it_works(stack: CloudStack, wanted: Machine) -> int:
    """As one command after the other would, until one does not fail; gives how many it took."""
    for tries in range(1, TRIES):
        try:
            stack.up(wanted)
        except PgsteadError:
            continue
        return tries
    return TRIES


def until_it_is_gone(stack: CloudStack) -> None:
    for _ in range(TRIES):
        try:
            stack.destroy()
        except PgsteadError:
            continue
        return


@pytest.mark.exhaustive
def test_what_a_plan_asks_does_not_grow_with_the_machines(cloud: CloudProject) -> None:
    stack = cloud.stack()
    machines = [plain(number, data_disk=None) for number in (1, 2, 3)]
    for one in machines:
        stack.up(one)
    asked = []
    for some in (machines[:2], machines):
        platform = stack.platform()
        wanted = {one.address: one for one in platform.resources_of(some, str)}
        platform.observe(wanted, str)
        asked.append(platform.requests)
    assert asked[0] == asked[1]
    guests = cloud.project.lab.guests
    assert len({guest.host for guest in guests.values()}) == len(machines), "one on each host"
    stack.destroy()


@pytest.mark.exhaustive
def test_an_existing_port_and_groups_are_used_and_stay(cloud: CloudProject) -> None:
    network, stack = cloud.member.network, cloud.stack()
    # an address that neutron picks could be the one of the second machine
    fixed = [{"ip_address": "10.7.0.200"}]
    network.create_port(network_id=cloud.project.network.id, name="given", fixed_ips=fixed)
    group = network.create_security_group(name="given")
    address = stack.platform().resolve().port_address("given")
    assert address is not None
    first = replace(plain(), address=address)
    first = changed(first, nics=(Nic(address, port=Port(existing="given")),))
    own = Port(name="own", security_groups=("given",))
    second = changed(plain(2), nics=(Nic(plain(2).address, port=own),))
    stack.up(first)
    stack.up(second)
    assert cloud.project.left()["security groups"] == ["given"], "no other is needed"
    (made,) = network.ports(name="own")
    assert made.security_group_ids == [group.id]
    assert stack.platform().occupied({"thing-1": address}) == {}
    stack.destroy()
    assert cloud.project.left() == {"ports": ["given"], "security groups": ["given"]}


@pytest.mark.exhaustive
def test_on_anothers_network_neutron_chooses_the_address_and_it_stays(cloud: CloudProject) -> None:
    admin = cloud.project.admin.network
    network = admin.create_network(name="provider", is_shared=True)
    subnet = admin.create_subnet(
        name="provider4",
        network_id=network.id,
        ip_version=4,
        cidr="10.77.0.0/24",
        enable_dhcp=False,
    )
    try:
        stack = cloud.stack(network="provider")
        planned = replace(plain(data_disk=None), address="10.77.0.200")
        platform = stack.platform()
        platform.resources_of([planned], hashed)
        address = platform.claim([planned])["thing-1"]
        assert address != "10.77.0.200"
        assert stack.platform().claim([planned]) == {"thing-1": address}, "another run finds it"
        wanted = replace(planned, address=address)
        assert stack.up(wanted).action is Action.CREATE
        changed_image = changed(wanted, os_disk=Disk("os", size=2), admin=Admin("someone"))
        assert stack.up(changed_image).action is Action.REPLACE
        assert stack.plan(changed_image).action is Action.NONE
        stack.destroy(Data.KEEP)
        assert stack.platform().claim([planned]) == {"thing-1": address}, "as its data knows it"
        assert stack.up(wanted).action is Action.CREATE
        stack.destroy()
        assert not [one for one in cloud.member.network.ports() if one.network_id == network.id]
    finally:
        cloud.project.clear()
        admin.delete_subnet(subnet)
        admin.delete_network(network)


def test_what_is_missing_is_told_with_what_there_is(cloud: CloudProject) -> None:
    cases = {
        "the cloud shows no image 'lap'": {"image": "lap"},
        "the cloud shows no flavor 'larg'": {"flavor": "larg"},
        "the cloud shows no network 'lap'": {"network": "lap"},
        "the cloud shows no key pair 'mine'": {"key_pair": "mine"},
    }
    for words, settings in cases.items():
        with pytest.raises(PlatformError, match=words) as told:
            cloud.stack(**settings).plan(plain())
        assert told.value.hint
    elsewhere = replace(plain(), address="10.98.0.1")
    with pytest.raises(PlatformError, match=r"10\.98\.0\.1, which is not in") as told:
        cloud.stack().plan(elsewhere)


@pytest.mark.exhaustive
def test_the_clouds_own_refusals_are_told_in_words(cloud: CloudProject) -> None:
    stack, network = cloud.stack(), cloud.member.network
    with pytest.raises(PlatformError, match="No valid host") as told:
        stack.up(plain(cloud=Cloud(flavor=HUGE)))
    assert "no host of the cloud has room" in str(told.value.hint)
    stack.up(plain())  # the server in error gave way

    fixed = [{"ip_address": plain(2).address}]
    taken = network.create_port(network_id=cloud.project.network.id, fixed_ips=fixed)
    with pytest.raises(PlatformError, match="already allocated") as told:
        stack.up(plain(2))
    assert "another `ip`" in str(told.value.hint)
    network.delete_port(taken)

    project = cloud.member.current_project_id
    cloud.project.admin.network.update_quota(project, ports=1)
    try:
        with pytest.raises(PlatformError, match="Quota exceeded") as told:
            stack.up(plain(2))
        assert "higher quota" in str(told.value.hint)
    finally:
        cloud.project.admin.network.delete_quota(project)
    stack.destroy()


@pytest.mark.exhaustive
def test_all_by_user_data_where_nothing_gets_in(cloud: CloudProject) -> None:
    stack = cloud.stack(delivery="user_data")
    stack.up(plain())
    assert stack.guests == {}, "nobody tried to get in"
    parts: list[dict[str, Any]] = cloud_configs(user_data(cloud, "thing-1"))
    assert SECRET in {one["path"] for part in parts for one in part.get("write_files", ())}
    change = stack.plan(plain())
    assert change.action is Action.NONE
    assert "cannot be checked" in change.reasons[0]
    change = stack.plan(plain(install=False))
    assert change.action is Action.REPLACE
    assert [one.key for one in change.differences] == ["software"]
    stack.destroy()
