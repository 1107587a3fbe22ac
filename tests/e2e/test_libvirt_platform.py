"""The platform on a real libvirtd and QEMU, with guests that boot nothing but a boot sector.

What is inside of them is played by `support.dummy_guest`, which reads the real disk of the
first boot. Emulation only; nothing leaves the daemon's namespaces.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import threading
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import IO, Any

import pytest

pytest.importorskip("libvirt")
pytest.importorskip("pycdlib")


import libvirt

from pgstead.engine.resource import Data, Present, Recorded, Unknown
from pgstead.errors import NotReady, PlatformError, Refused
from pgstead.machine import Command, Disk, File, Machine, Package, Size
from pgstead.platforms.cloud_init.script import DONE
from pgstead.platforms.libvirt import LibvirtPlatform, domains, reservations, volumes
from pgstead.platforms.libvirt.connection import why_no_kvm
from pgstead.platforms.libvirt.resources import RESERVED
from pgstead.spec.libvirt import LibvirtPlatform as Settings
from support import apparmor
from support.dummy_guest import DummyGuest, seed_files
from support.libvirt import why_not
from support.libvirt_stack import LibvirtStack, define_as_release_0_4, digest, run
from support.machines import CONFIGURATION, SECRET, machine
from support.talking_disk import SAYS, talking_disk, talking_qcow2

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(why_not() is not None, reason=str(why_not())),
]

ADDRESS = "machine.thing-1"
INACTIVE = libvirt.VIR_DOMAIN_XML_INACTIVE


def domain_of(stack: LibvirtStack) -> Any:
    return stack.connection.lookupByName("thing-1")


def test_a_machine_is_made_seen_and_removed(stack: LibvirtStack) -> None:
    assert stack.up(machine()) == "create"
    assert domain_of(stack).isActive()
    assert not any("seed" in name for name in stack.volumes()), "no secret stays in a pool"
    assert "cidata" not in domain_of(stack).XMLDesc()
    guest = stack.guests["thing-1"]
    assert "state: existing" in guest.files[CONFIGURATION][1]
    assert guest.files[SECRET] == (0o600, "secret: ünïcode\n")
    assert stack.up(machine()) == "none"
    stack.destroy(Data.KEEP)
    assert {name.split("-")[2] for name in stack.volumes() - {"base.img"}} == {"data"}
    assert stack.connection.listAllDomains() == []


@pytest.mark.exhaustive
def test_an_interrupted_creation_is_resumed_after_each_step(stack: LibvirtStack) -> None:
    resource = stack.resource_of(machine())
    stack.records[resource.address] = Recorded(
        resource.address, resource.kind, resource.values, "creating", (), resource.place
    )
    count = len(run(stack.platform().create(resource, {})))
    stack.check(resource)
    for done in range(1, count):
        run(stack.platform().delete(stack.records[resource.address], data=Data.DELETE))
        stack.guests.clear()
        steps = stack.platform().create(resource, {})
        for _ in range(done):
            next(steps).run()
        run(stack.platform().create(resource, {}))
        stack.check(resource)


def test_a_changed_file_is_pushed_and_its_service_restarted(stack: LibvirtStack) -> None:
    wanted = machine()
    stack.up(wanted)
    boot = stack.platform().power("thing-1")
    changed = File(CONFIGURATION, "listen: other\n", owner="thing", service="thing")
    files = (changed, *wanted.software.files[1:])
    assert stack.up(replace(wanted, software=replace(wanted.software, files=files))) == "update"
    guest = stack.guests["thing-1"]
    assert guest.files[CONFIGURATION][1] == "listen: other\n"
    assert ("systemctl", "restart", "thing.service") in guest.ran
    assert stack.platform().power("thing-1") == boot, "the machine itself went on"


def test_another_version_is_installed_and_set_up_before_its_service_restarts(
    stack: LibvirtStack,
) -> None:
    wanted = machine()
    stack.up(wanted)
    boot = stack.platform().power("thing-1")
    guest = stack.guests["thing-1"]
    guest.creates["venv"] = "/opt/thing/2/bin/thing"
    guest.ran.clear()
    changed = replace(
        wanted.software,
        packages=(Package("postgresql-15"), Package("thing", "2", service="thing")),
        setup=(Command("venv", ("python3", "-m", "venv"), "/opt/thing/2/bin/thing"),),
    )
    assert stack.up(replace(wanted, software=changed)) == "update"
    assert guest.packages["thing"] == "2-1"
    names = [words[3] if words[0] == "sh" else words[1] for words in guest.ran]
    assert names.index("install") < names.index("venv") < names.index("restart")
    assert ("systemctl", "restart", "thing.service") in guest.ran
    assert stack.platform().power("thing-1") == boot
    guest.packages.pop("postgresql-15")
    guest.ran.clear()
    assert stack.up(replace(wanted, software=changed)) == "update", "put back by itself"
    assert not any("restart" in words for words in guest.ran)


@pytest.mark.guards_data
def test_disks_grow_while_the_machine_runs_and_never_shrink(stack: LibvirtStack) -> None:
    stack.up(machine())
    boot = stack.platform().power("thing-1")
    larger = Disk("data", size=2, mount="/var/lib/thing", owner="thing")
    assert stack.up(machine(data_disk=larger)) == "update"
    assert domain_of(stack).blockInfo("vdb")[0] == 2 * 1024**3
    assert any(words[0] == "sh" for words in stack.guests["thing-1"].ran), "its file system, too"
    assert stack.platform().power("thing-1") == boot
    assert stack.up(machine()) == "refuse"
    resource = stack.resource_of(machine())
    with pytest.raises(Refused, match="cannot shrink to 1 GiB"):
        run(
            stack.platform().update(
                resource, {"disk:data": resource.attributes["disk:data"].on_change}
            )
        )


@pytest.mark.exhaustive
def test_memory_changes_with_a_restart(
    stack: LibvirtStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    stack.up(machine())
    # A boot sector does not hear that it shall shut down.
    monkeypatch.setattr(
        domains, "shut_down", lambda host, domain, seconds: domains.cut_off(host, domain)
    )
    before = stack.platform().power("thing-1")
    assert stack.up(machine(size=Size(2, 96))) == "update"
    assert domain_of(stack).info()[1:4:2] == [96 * 1024, 2]
    assert stack.platform().power("thing-1") != before


@pytest.mark.guards_data
def test_a_new_image_replaces_the_machine_and_keeps_its_data(stack: LibvirtStack) -> None:
    stack.up(machine())
    pool = stack.daemon.images / "pool"
    (data,) = pool.glob("thing-1-data-*")
    before = data.stat().st_ino
    (host,) = stack.platform().deployment.hosts
    volumes.upload(host, "default", "other.img", talking_disk())
    assert stack.up(machine(os_disk=Disk("os", base="other.img"))) == "replace"
    assert data.stat().st_ino == before
    volumes.remove(host, "default", "other.img")


def test_a_machine_that_is_off_is_started(stack: LibvirtStack) -> None:
    stack.up(machine())
    platform = stack.platform()
    platform.power_off("thing-1", platform.power("thing-1").boot)
    assert not platform.power("thing-1").on
    stack.guests["thing-1"].files[CONFIGURATION] = (0o640, "changed while nobody looked\n")
    assert stack.up(machine()) == "update"
    assert "changed" not in stack.guests["thing-1"].files[CONFIGURATION][1]


def test_the_host_tells_at_once_that_a_machine_has_ended(stack: LibvirtStack) -> None:
    stack.up(machine())
    told = threading.Semaphore(0)
    with stack.platform().watch(("thing-1",), told.release):
        assert told.acquire(timeout=60), "it is not listened to"
        domain_of(stack).destroy()
        assert told.acquire(timeout=60)
    assert not stack.platform().power("thing-1").on


def test_another_boot_is_not_powered_off(stack: LibvirtStack) -> None:
    stack.up(machine())
    with pytest.raises(Refused, match="restarted in the meantime"):
        stack.platform().power_off("thing-1", "12345")


@pytest.mark.guards_data
def test_what_is_not_the_stacks_own_is_not_touched(stack: LibvirtStack) -> None:
    other = replace(stack, stack_id="another")
    stack.up(machine())
    other.records, other.guests = {}, {}
    other.settings = {"networks": {}, "pools": {}}
    with pytest.raises(PlatformError, match="'thing-1' exists on host and is not this stack's"):
        run(other.platform().create(other.resource_of(machine()), {}))
    other.settings = {"networks": {}, "pools": {}, "name_prefix": "x-"}
    with pytest.raises(PlatformError, match="MAC address 52:54:00:00:00:0b is in use"):
        run(other.platform().create(other.resource_of(machine()), {}))
    assert domain_of(stack).isActive()
    assert other.platform().occupied({"thing-1": "10.99.0.11"}) == {
        "thing-1": "10.99.0.11 is in use by the domain thing-1 on host"
    }


@pytest.mark.parametrize(
    ("settings", "message", "hint"),
    [
        ({"pool": "fast"}, "there is no storage pool 'fast' on host", "there are: default"),
        ({"image": "ghost.qcow2"}, "there is no volume 'ghost.qcow2' on host", "base.img"),
        ({"network": "lan"}, "there is no libvirt network 'lan' on host", "there are: things"),
        ({"network": None, "macvtap": "ens9"}, "host has no interface 'ens9'", "lo"),
    ],
)
def test_what_does_not_exist_is_named_with_what_does(
    stack: LibvirtStack, settings: dict[str, Any], message: str, hint: str
) -> None:
    stack.settings = settings
    wanted = machine(os_disk=Disk("os"))
    with pytest.raises(PlatformError) as caught:
        run(stack.platform().create(stack.resource_of(wanted), {}))
    assert message in caught.value.message
    assert hint in (caught.value.hint or "")
    stack.settings = {}
    assert stack.volumes() == {"base.img"}, "nothing half made"


def create_until(stack: LibvirtStack, wanted: Machine, title: str) -> None:
    """Begin to create a machine, and stop before the step whose title begins like this."""
    resource = stack.resource_of(wanted)
    record = Recorded(ADDRESS, "machine", {}, "creating", (), resource.place)
    stack.records.setdefault(ADDRESS, record)
    for step in stack.platform().create(resource, {"state": "existing"}):
        if step.title.startswith(title):
            return
        step.run()


def volume_file(stack: LibvirtStack, use: str) -> Path:
    (file,) = (stack.daemon.images / "pool").glob(f"thing-1-{use}-*")
    return file


def is_deleted(file: IO[bytes]) -> bool:
    return os.fstat(file.fileno()).st_nlink == 0


def test_a_first_boot_that_fails_says_why_and_how_to_start_over(stack: LibvirtStack) -> None:
    stack.guests["thing-1"] = DummyGuest(errors=("('scripts_user', RuntimeError('1 failed'))",))
    with pytest.raises(PlatformError, match=r"of thing-1 on host failed: .*scripts_user") as caught:
        create_until(stack, machine(), "remove")
    instance = seed_files(volume_file(stack, "seed"))["meta-data"]
    with (
        volume_file(stack, "os").open("rb") as system,
        volume_file(stack, "data").open("rb") as data,
    ):
        subprocess.run(shlex.split((caught.value.hint or "").split("`")[1]), check=True)
        create_until(stack, machine(), "start")
        assert (is_deleted(system), is_deleted(data)) == (True, False)
    assert seed_files(volume_file(stack, "seed"))["meta-data"] != instance


def test_starting_over_keeps_a_system_disk_with_data(stack: LibvirtStack) -> None:
    wanted = machine(data_disk=None)
    create_until(stack, wanted, "start")
    stack.records[ADDRESS] = replace(
        stack.records[ADDRESS], values=stack.resource_of(wanted).values
    )
    domain_of(stack).undefine()
    with volume_file(stack, "os").open("rb") as system:
        create_until(stack, wanted, "start")
        assert not is_deleted(system)


def test_apparmor_allows_the_disks_and_every_image_below_them(stack: LibvirtStack) -> None:
    (host,) = stack.platform().deployment.hosts
    base = volumes.existing(host, "default", "base.img")
    layer = volumes.clone(host, "default", "layer", base, None)
    create_until(stack, machine(os_disk=Disk("os", base="layer")), "start")
    wanted = {str(volume_file(stack, use)): "rwk" for use in ("os", "data")}
    wanted |= dict.fromkeys((base.path, layer.path, str(volume_file(stack, "seed"))), "rk")
    xml = domain_of(stack).XMLDesc()
    # A confined generator may not read these to find their images.
    volumes.remove(host, "default", "layer")
    volume_file(stack, "os").write_bytes(b"")
    assert wanted.items() <= apparmor.allowed(xml).items()


def test_domains_of_release_0_4_get_going_and_keep_their_data(stack: LibvirtStack) -> None:
    create_until(stack, machine(), "start")
    domain, data_file = domain_of(stack), volume_file(stack, "data")
    define_as_release_0_4(domain)
    assert str(data_file) not in apparmor.allowed(domain.XMLDesc())
    with data_file.open("rb") as data, volume_file(stack, "os").open("rb") as system:
        assert stack.up(machine()) == "create"
        assert str(data_file) in apparmor.allowed(domain.XMLDesc(INACTIVE))
        assert "<video>" in domain.XMLDesc()

        domain.destroy()
        define_as_release_0_4(domain)
        domain.create()
        values = {k: v for k, v in stack.records[ADDRESS].values.items() if k != RESERVED}
        stack.records[ADDRESS] = replace(stack.records[ADDRESS], values=values)
        before = stack.platform().power("thing-1"), domain.XMLDesc(INACTIVE)
        assert stack.up(machine()) == "none"
        assert (stack.platform().power("thing-1"), domain.XMLDesc(INACTIVE)) == before

        domain.destroy()
        assert stack.up(machine()) == "update"
        assert str(data_file) in apparmor.allowed(domain.XMLDesc(INACTIVE))
        assert "<video>" not in domain.XMLDesc(), "a guest that is set up keeps its devices"
        assert not is_deleted(data)
        assert not is_deleted(system)


def test_a_stock_network_is_started_and_keeps_the_addresses_reserved(stack: LibvirtStack) -> None:
    network = stack.connection.networkDefineXML(
        "<network><name>default</name><ip address='192.168.122.1' prefix='24'><dhcp>"
        "<range start='192.168.122.2' end='192.168.122.254'/>"
        "<host name='printer' ip='192.168.122.254'/></dhcp></ip></network>"
    )
    original = network.XMLDesc(libvirt.VIR_NETWORK_XML_INACTIVE)
    of_dnsmasq = stack.daemon.folder / "var/dnsmasq/default.hostsfile"
    stack.settings = {"network": "default"}
    try:
        (address,) = stack.platform().allocate(["thing-1"], {}).values()
        assert address == "192.168.122.253"
        assert not network.isActive(), "a plan changes nothing"
        stack.up(machine(address=address))
        assert network.autostart()
        assert address in of_dnsmasq.read_text()

        (host,) = stack.platform().deployment.hosts
        reservations.release(host, "pgstead-")  # A machine of release 0.4.0 has none.
        boot = stack.platform().power("thing-1")
        assert stack.up(machine(address=address)) == "update"
        assert stack.platform().power("thing-1") == boot
        assert address in of_dnsmasq.read_text()
        assert address in network.XMLDesc(libvirt.VIR_NETWORK_XML_INACTIVE)

        run(stack.platform().delete(stack.records[ADDRESS], data=Data.DELETE))
        assert address not in of_dnsmasq.read_text()
        assert network.XMLDesc(libvirt.VIR_NETWORK_XML_INACTIVE) == original
    finally:
        if network.isActive():
            network.destroy()
        network.undefine()


def test_an_image_is_converted_for_a_pool_of_block_devices(
    stack: LibvirtStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The pool only claims to be LVM; test_virtual_hypervisor.py has a real one."""
    monkeypatch.setattr(volumes, "kind_of", lambda _: "logical")
    image = talking_qcow2(stack.folder / "image.qcow2")
    create_until(stack, machine(os_disk=Disk("os", base=str(image)), data_disk=None), "define")
    (uploaded,) = (stack.daemon.images / "pool").glob("image-*")
    assert uploaded.read_bytes() == volume_file(stack, "os").read_bytes() == talking_disk()


@pytest.mark.exhaustive
def test_a_boot_that_does_not_finish_shows_the_consoles_last_lines(stack: LibvirtStack) -> None:
    stack.settings = {"reach": "none", "boot_deadline": 10}
    resource = stack.resource_of(machine())
    stack.records[ADDRESS] = Recorded(ADDRESS, "machine", {}, "creating", (), resource.place)
    stack.enters = False
    platform = stack.platform()
    with pytest.raises(NotReady, match=f"(?s)to boot.*{SAYS}"):
        run(platform.create(resource, {}))


def test_nobody_waits_for_the_boot_of_a_machine_that_was_powered_off(stack: LibvirtStack) -> None:
    stack.settings = {"reach": "none", "boot_deadline": 10}
    resource = stack.resource_of(machine())
    stack.records[ADDRESS] = Recorded(ADDRESS, "machine", {}, "creating", (), resource.place)
    stack.enters = False

    def create() -> None:
        for step in stack.platform().create(resource, {}):
            step.run()
            for domain in stack.connection.listAllDomains():
                if domain.isActive():
                    domain.destroy()

    with pytest.raises(PlatformError, match="stopped during its first boot"):
        create()


@pytest.mark.exhaustive
def test_without_a_way_in_the_console_says_when_it_is_done(stack: LibvirtStack) -> None:
    (host,) = stack.platform().deployment.hosts
    volumes.upload(host, "default", "says.img", talking_disk(f"cloud-init\r\n{DONE}"))
    stack.settings = {"reach": "none"}
    stack.enters = False
    wanted = machine(os_disk=Disk("os", base="says.img"))
    assert stack.up(wanted) == "create"
    assert stack.guests == {}, "nobody tried to get in"
    assert not any("seed" in name for name in stack.volumes())
    assert stack.up(wanted) == "none"
    resource = stack.resource_of(wanted)
    seen = stack.platform().observe({resource.address: resource}, digest)[resource.address]
    assert isinstance(seen, Present)
    assert "is unknown" in seen.notes[0]
    other = replace(wanted.software, packages=(Package("another"),))
    assert stack.up(replace(wanted, software=other)) == "replace", "there is no other way"
    volumes.remove(host, "default", "says.img")


@pytest.mark.exhaustive
def test_an_image_may_lie_in_another_pool(stack: LibvirtStack) -> None:
    folder = stack.daemon.images / "pools" / "images"
    stack.daemon.inside(["mkdir", "-p", "-m", "711", str(folder.parent)])
    stack.settings = {
        "pools": {
            "default": {"path": str(stack.daemon.images / "pool")},
            "images": {"path": str(folder)},
        }
    }
    platform = stack.platform()
    (host,) = platform.deployment.hosts
    platform.deployment.prepare(host)
    volumes.upload(host, "images", "far.img", talking_disk())
    try:
        assert stack.up(machine(os_disk=Disk("os", base="images/far.img"))) == "create"
        assert stack.up(
            machine("thing-2", address="10.99.0.12", os_disk=Disk("os", base="far.img"))
        )
        volumes.upload(host, "default", "far.img", talking_disk())
        assert volumes.existing(host, "default", "far.img").pool == "default", "the nearest"
        assert volumes.existing(host, "images", "far.img").pool == "images"
        volumes.upload(host, "default", "twice.img", b"x" * 512)
        volumes.upload(host, "images", "twice.img", b"x" * 512)
        with pytest.raises(PlatformError, match="several storage pools") as caught:
            volumes._elsewhere(host, "twice.img")
        assert "default/twice.img, images/twice.img" in (caught.value.hint or "")
        with pytest.raises(PlatformError, match=r"there is no volume 'images/none\.img'"):
            volumes.existing(host, "default", "images/none.img")
    finally:
        stack.destroy(Data.DELETE)
        for pool in stack.connection.listAllStoragePools():
            for volume in pool.listAllVolumes():
                if volume.name() != "base.img":
                    volume.delete()
        stack.records.clear()


def test_a_host_that_is_down_leaves_the_others_alone(stack: LibvirtStack) -> None:
    dead = {"uri": "qemu+unix:///system?socket=/nowhere"}
    platform = _hosted(stack, {"hosts": {"a": {"uri": stack.daemon.uri}, "b": dead}})
    first, second = platform.resources_of(
        [machine(), machine("thing-2", address="10.99.0.12")], digest
    )
    assert [one.place["host"] for one in (first, second)] == ["a", "b"]
    seen: Mapping[str, Any] = platform.observe({r.address: r for r in (first, second)}, digest)
    assert seen[first.address] is None
    assert isinstance(seen[second.address], Unknown)
    assert "cannot connect" in seen[second.address].reason
    assert seen[second.address].down, "so that work on the others goes on"
    given = {"hosts": {"b": dead, "a": {"uri": stack.daemon.uri}}}
    free = _hosted(stack, given).allocate(["thing-3"], {})
    assert free == {"thing-3": "10.99.0.254"}, "another host knows the network, too"


def _hosted(stack: LibvirtStack, settings: dict[str, Any]) -> Any:
    given = {**settings, "virt_type": "qemu", "image": "base.img", "network": "things"}
    return LibvirtPlatform(
        Settings.model_validate(given),
        "things",
        stack.stack_id,
        secret=str,
        folder=stack.folder,
        recorded=lambda: stack.records,
        reach=stack.reach,
    )


def test_kvm_is_used_where_libvirt_offers_it(stack: LibvirtStack) -> None:
    (host,) = stack.platform().deployment.hosts
    listed = "<domain type='kvm'/>" in stack.connection.getCapabilities()
    assert (why_no_kvm(host) is None) == listed
    stack.settings = {"virt_type": "auto"}
    assert stack.platform().deployment.virt_type(host) == ("kvm" if listed else "qemu")


@pytest.mark.exhaustive
def test_an_image_of_this_machine_is_uploaded_once_and_removed_in_the_end(
    stack: LibvirtStack,
) -> None:
    image = stack.folder / "image.raw"
    image.write_bytes(talking_disk())
    stack.up(machine(os_disk=Disk("os", base=str(image))))
    stack.up(machine("thing-2", address="10.99.0.12", os_disk=Disk("os", base=str(image))))
    assert len([name for name in stack.volumes() if name.startswith("image-")]) == 1
