"""A machine on a remote libvirt, from a computer without Linux's calls and programs.

The guest boots only a sector that says on the console that it is ready.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

pytest.importorskip("libvirt")
pytest.importorskip("pycdlib")

import libvirt

from pgstead.platforms.cloud_init.script import DONE
from support.libvirt import Libvirtd, why_not
from support.macos import answer, on_macos
from support.stack import stack_in
from support.talking_disk import talking_disk

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(900),
    pytest.mark.skipif(why_not() is not None, reason=str(why_not())),
]


def remote_uri(daemon: Libvirtd, folder: Path) -> str:
    """libvirt's way by ssh, with a stand-in for ssh that runs the relay beside the daemon."""
    ssh = folder / "ssh"
    relay = [*daemon.enter, str(shutil.which("virt-ssh-helper")), "qemu:///system"]
    ssh.write_text(f"#!/bin/sh\nexec {' '.join(relay)}\n")
    ssh.chmod(0o755)
    return f"qemu+ssh://kvm.invalid/system?command={ssh}"


def test_a_machine_is_created_from_an_image_here_and_destroyed(
    daemon: Libvirtd, folder: Path
) -> None:
    (folder / "says.img").write_bytes(talking_disk(f"cloud-init\r\n{DONE}"))
    platform = {
        "kind": "libvirt",
        "uri": remote_uri(daemon, folder),
        "virt_type": "qemu",
        "reach": "none",
        "image": "./says.img",
        "network": "things",
        "networks": {"things": {"subnet": "10.99.0.0/24", "mode": "isolated"}},
        "pools": {"default": {"path": str(daemon.images / "pool")}},
    }
    haproxy = {"members": [{"name": "postgres-1", "ip": "10.99.0.200"}]}
    module = {"source": "postgres-load-balancer", "name": "lb", "ca": "lb", "haproxy": haproxy}
    host = libvirt.open(daemon.uri)
    with stack_in(folder, "t-macos", deadline=600) as stack, on_macos(stack) as mac:
        mac.write(platform=platform, certificate_authorities={"lb": {}}, modules={"lb": module})
        mac.run("doctor")
        answer(mac, "yes", "up")
        assert [one.isActive() for one in host.listAllDomains()] == [1]
        assert mac.plan() == {}
        answer(mac, "yes", "destroy", "--delete-data")
        assert host.listAllDomains() == []
    host.close()
