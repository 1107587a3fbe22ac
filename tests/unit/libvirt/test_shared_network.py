"""Which networks can join machines on several hosts, on libvirt's own driver for tests."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

pytest.importorskip("libvirt")

import pgstead
from pgstead.engine.resource import Recorded
from pgstead.errors import SpecError
from pgstead.platforms.libvirt import LibvirtPlatform
from pgstead.platforms.libvirt.doctor import doctor
from pgstead.spec.libvirt import LibvirtPlatform as Settings
from support.machines import machine

SUBNET = "<ip address='10.99.0.1' prefix='24'/>"
NAT = f"<forward/>{SUBNET}"
BRIDGE = "<forward mode='bridge'/><bridge name='br0'/>"


def two_hosts(folder: Path, network: str, **more: Any) -> dict[str, Any]:
    for name in "ab":
        (folder / name).write_text(f"<node><network><name>default</name>{network}</network></node>")
    hosts = {name: {"uri": f"test://{folder / name}"} for name in "ab"}
    return {"kind": "libvirt", "hosts": hosts, "image": "base.img", **more}


@pytest.mark.parametrize(
    ("network", "more", "reason"),
    [
        (NAT, {}, "is behind NAT"),
        (SUBNET, {}, "is isolated"),
        (
            BRIDGE,
            {"networks": {"default": {"subnet": "10.9.0.0/24", "mode": "route"}}},
            "same subnet",
        ),
        (BRIDGE, {}, None),
        (NAT, {"macvtap": "eth0"}, None),
    ],
)
def test_doctor_names_a_network_that_ends_at_its_host(
    tmp_path: Path, network: str, more: dict[str, Any], reason: str | None
) -> None:
    findings = doctor(Settings.model_validate(two_hosts(tmp_path, network, **more)))
    problems = [each.found for each in findings if each.name.startswith("network") and not each.ok]
    assert [str(reason) in problem for problem in problems] == ([True] if reason else [])


def test_the_plan_refuses_nat_across_hosts(tmp_path: Path) -> None:
    file = tmp_path / "stack.yaml"
    cluster = {"postgres": {"allowed_networks": ["10.99.0.0/24"]}}
    document = {"name": "shop", "platform": two_hosts(tmp_path, NAT), "cluster": cluster}
    file.write_text(yaml.safe_dump(document))
    with pytest.raises(SpecError, match=r"stack.yaml:\d+.*platform.hosts.* is behind NAT"):
        pgstead.open(file).plan()


def test_only_a_stack_that_already_works_across_hosts_may_grow_there(tmp_path: Path) -> None:
    records: dict[str, Recorded] = {}
    settings = Settings.model_validate(two_hosts(tmp_path, SUBNET))
    platform = LibvirtPlatform(
        settings, "shop", "01", secret=str, folder=tmp_path, recorded=lambda: records
    )
    on_a, on_b, third = platform.resources_of(map(machine, ("m1", "m2", "m3")), str)
    records[on_a.address] = Recorded(on_a.address, on_a.kind, on_a.values, place=on_a.place)
    platform.check_new([third])
    with pytest.raises(SpecError, match="is isolated"):
        platform.check_new([on_b])
    records[on_b.address] = Recorded(on_b.address, on_b.kind, on_b.values, place=on_b.place)
    platform.check_new([on_b, third])
