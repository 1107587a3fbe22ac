"""Machines start on Debian's unchanged libvirt, confined by AppArmor.

The hypervisor is itself emulated, so its guests boot only a sector that says that it is ready.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import yaml

pytest.importorskip("libvirt")
pytest.importorskip("pycdlib")

import libvirt

from pgstead.engine.resource import Data, Recorded
from pgstead.errors import PlatformError
from pgstead.machine import Disk
from pgstead.operations.lifecycle.init import stack_text
from pgstead.platforms.cloud_init.script import DONE
from pgstead.platforms.libvirt import LibvirtPlatform, volumes
from pgstead.spec.libvirt import LibvirtPlatform as Settings
from support.libvirt_stack import define_as_release_0_4, digest, run
from support.machines import machine
from support.stack import stack_in
from support.stock_hypervisor import Hypervisor, booted, build
from support.talking_disk import talking_qcow2
from support.virtual import why_not

pytestmark = [
    pytest.mark.real,
    pytest.mark.virtual,
    pytest.mark.exhaustive,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(why_not() is not None, reason=str(why_not())),
]


@pytest.fixture(scope="module")
def hypervisor(folder: Path) -> Iterator[Hypervisor]:
    build(folder)
    with booted(folder) as running:
        yield running


@pytest.fixture
def settings(hypervisor: Hypervisor, folder: Path) -> dict[str, Any]:
    """The platform as `init` writes it, for emulated guests without an operating system."""
    image = talking_qcow2(folder / "pgstead.qcow2", f"cloud-init\r\n{DONE}")
    emulated = {"virt_type": "qemu", "reach": "none", "image": str(image)}
    written = yaml.safe_load(stack_text("libvirt", "shop"))["platform"]
    return {**written, **emulated, "uri": hypervisor.uri}


def platform_of(settings: dict[str, Any], folder: Path) -> LibvirtPlatform:
    return LibvirtPlatform(
        Settings.model_validate(settings), "shop", "01", secret=str, folder=folder
    )


def assert_confined(hypervisor: Hypervisor, domain: str) -> None:
    profile = hypervisor.run(f"cat /proc/$(cat /run/libvirt/qemu/{domain}.pid)/attr/current")
    assert profile.startswith("libvirt-")
    assert profile.strip().endswith("(enforce)")


def test_the_platform_that_init_writes_needs_no_preparation(
    hypervisor: Hypervisor, settings: dict[str, Any], folder: Path
) -> None:
    haproxy = {"members": [{"name": "postgres-1", "ip": "192.168.122.200"}]}
    module = {"source": "postgres-load-balancer", "name": "lb", "ca": "lb", "haproxy": haproxy}
    with stack_in(folder, "shop", deadline=1200) as stack:
        modules = {"lb": {**module, "memory": 512, "vcpus": 1}}
        stack.write(platform=settings, certificate_authorities={"lb": {}}, modules=modules)
        stack.run("doctor")
        stack.run("up", "--yes")
        assert_confined(hypervisor, "lb")
        assert "pgstead-" in hypervisor.run("cat /var/lib/libvirt/dnsmasq/default.hostsfile")
        assert stack.plan() == {}
        stack.run("destroy", "--delete-data", "--yes")
    assert "pgstead-" not in hypervisor.run("virsh 'net-dumpxml default; pool-list --all'")


def test_a_domain_of_release_0_4_that_apparmor_stopped_gets_going(
    hypervisor: Hypervisor, settings: dict[str, Any], tmp_path: Path
) -> None:
    """In this pool's folder, the profile's generator may not read the disks."""
    platform = platform_of({**settings, "pool": "p", "pools": {"p": {"path": "/pool"}}}, tmp_path)
    (resource,) = platform.resources_of([machine(os_disk=Disk("os"))], digest)
    for step in list(platform.create(resource, {}))[:2]:
        step.run()
    hypervisor.run("virsh net-start default", check=False)
    with closing(libvirt.open(hypervisor.uri)) as connection:
        domain = connection.lookupByName("thing-1")
        define_as_release_0_4(domain)
        with pytest.raises(libvirt.libvirtError, match=r"Could not open .*Permission denied"):
            domain.create()
    assert 'name="/pool/' in hypervisor.run("journalctl -g apparmor")
    run(platform.create(resource, {}))
    assert_confined(hypervisor, "thing-1")
    record = Recorded(resource.address, resource.kind, {}, place=resource.place)
    run(platform.delete(record, data=Data.DELETE))


def test_a_qcow2_image_boots_from_an_lvm_pool(
    hypervisor: Hypervisor, settings: dict[str, Any], tmp_path: Path
) -> None:
    hypervisor.run("vgcreate vg /dev/vdb; virsh pool-create-as vg logical --source-name vg")
    platform = platform_of({**settings, "pool": "vg", "pools": {}}, tmp_path)
    (host,) = platform.deployment.hosts
    volumes.upload(host, "vg", "unconverted", Path(settings["image"]).read_bytes())
    (resource,) = platform.resources_of([machine(os_disk=Disk("os", base="unconverted"))], digest)
    with pytest.raises(PlatformError, match="is a qcow2 file on a block device"):
        run(platform.create(resource, {}))
    (resource,) = platform.resources_of([machine(os_disk=Disk("os"))], digest)
    run(platform.create(resource, {}))
    assert_confined(hypervisor, "thing-1")
    record = Recorded(resource.address, resource.kind, {}, place=resource.place)
    run(platform.delete(record, data=Data.DELETE))
