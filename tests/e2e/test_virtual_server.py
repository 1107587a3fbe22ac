"""A standalone PostgreSQL server on a virtual machine that really boots, from unchanged images."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("libvirt")
pytest.importorskip("pycdlib")

from pgstead.image.cache import usual_image
from support import seed_systems
from support.hosts import packages
from support.hosts.proxy import proxy
from support.stock_image import stock_image
from support.virtual import EMULATED, PASSWORD, Lab, ground, lab, platform, why_not

pytestmark = [
    pytest.mark.real,
    pytest.mark.virtual,
    pytest.mark.skipif(why_not() is not None, reason=str(why_not())),
    pytest.mark.timeout(3600),
]

MACHINE = "single"
INSTALL_SECONDS = 3000


@pytest.fixture
def hypervisor(folder: Path) -> Iterator[Lab]:
    with ground() as daemon, lab(daemon, folder, "vm") as made:
        seed_systems.make_network(daemon)
        yield made


def test_a_server_boots_and_takes_a_write(hypervisor: Lab) -> None:
    """The containers of `make servers` use the same image."""
    up(hypervisor, platform(usual_image(say=print, rootfs=True).image))
    assert_it_is_set_up(hypervisor)


@pytest.mark.exhaustive
@pytest.mark.parametrize("reach", ["guest_agent", "ssh"])
def test_a_stock_cloud_image_is_set_up(hypervisor: Lab, reach: str) -> None:
    hypervisor.stack.deadline = INSTALL_SECONDS
    with proxy(seed_systems.GATEWAY, packages.places(), hypervisor.daemon.network) as way_out:
        settings = platform(stock_image(way_out.url))
        del settings["boot_deadline"], settings["cloud_init_deadline"]
        settings["reach"] = reach
        up(hypervisor, settings, install_dependencies=True, memory=1024)
    assert_it_is_set_up(hypervisor)
    assert hypervisor.says(MACHINE, "uname", "-r").endswith("deb13-cloud-amd64")


def up(hypervisor: Lab, settings: dict[str, Any], **variables: Any) -> None:
    authority = hypervisor.authority
    server = {
        "source": "postgres-server",
        "name": MACHINE,
        "network_id": seed_systems.NETWORK_ID,
        "ip": seed_systems.ADDRESSES[MACHINE],
        "postgres_user": "owner",
        "postgres_database": "things",
        "postgres_password": "${passwords.owner}",
        "ca": {"key": authority.key, "certificate": authority.certificate},
    }
    hypervisor.write(
        {
            "name": hypervisor.stack.name,
            "platform": settings | {"network": seed_systems.NETWORK, "networks": {}},
            "passwords": {"owner": {"value": f"{PASSWORD}-owner"}},
            "modules": {MACHINE: server | EMULATED | variables},
        }
    )
    hypervisor.stack.up()


def assert_it_is_set_up(hypervisor: Lab) -> None:
    hypervisor.query(MACHINE, "owner", "owner", "CREATE TABLE kept AS SELECT 17", "things")
    assert hypervisor.query(MACHINE, "owner", "owner", "TABLE kept", "things") == [(17,)]
    commands = (
        "findmnt -no TARGET /dev/vdb; systemctl is-enabled postgres; systemctl --failed -q;"
        "cd /sys/fs/cgroup; cat system.slice/postgres.service/cpu.weight user.slice/cpu.weight;"
        "cat /var/lib/cloud/data/result.json"
    )
    *lines, result = hypervisor.says(MACHINE, "sh", "-c", commands).split("\n", 4)
    assert lines == ["/var/lib/postgresql", "enabled", "500", "20"]
    assert json.loads(result)["v1"]["errors"] == []
    assert not [name for name in hypervisor.volumes() if name.endswith(".iso")]
    assert hypervisor.plan() == {}
