"""What a libvirt network tells of itself, and what machines on it are given."""

from __future__ import annotations

from typing import Any

import pytest

pytest.importorskip("libvirt")

from pgstead.machine import Nic
from pgstead.platforms.libvirt import networks, volumes
from pgstead.platforms.libvirt.deployment import _completed


class Described:
    """Anything of libvirt's that has an XML."""

    def __init__(self, xml: str) -> None:
        self.xml = xml

    def XMLDesc(self) -> str:  # noqa: N802 - libvirt's name
        return self.xml


def subnet(inner: str) -> Any:
    found = networks.subnet(Described(f"<network><name>n</name>{inner}</network>"))
    assert found is not None
    return found


@pytest.mark.parametrize(
    ("address", "length"), [("10.1.2.1", 8), ("172.16.0.1", 16), ("192.168.5.1", 24)]
)
def test_a_network_without_a_prefix_has_its_class_s(address: str, length: int) -> None:
    assert subnet(f"<ip address='{address}'/>").network.prefixlen == length
    assert subnet(f"<ip address='{address}' prefix='25'/>").network.prefixlen == 25


@pytest.mark.parametrize(
    ("inner", "servers"),
    [
        ("<forward mode='nat'/>", ("10.1.2.1",)),
        ("<forward mode='nat'/><dns enable='no'/>", ()),
        ("<forward mode='nat'/><dns><host ip='10.1.2.3'/></dns>", ("10.1.2.1",)),
        ("", ()),  # nothing leads out of it
    ],
)
def test_machines_ask_the_network_s_own_name_server(inner: str, servers: tuple[str, ...]) -> None:
    there = subnet(f"{inner}<ip address='10.1.2.1' prefix='24'/>")
    assert _completed(Nic("10.1.2.9"), 0, there).dns_servers == servers
    given = Nic("10.1.2.9", dns_servers=("9.9.9.9",))
    assert _completed(given, 0, there).dns_servers == ("9.9.9.9",)
    assert _completed(Nic("10.1.2.9"), 1, there).dns_servers == ()


def test_a_pool_whose_volumes_cannot_grow_is_told_with_the_way_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    volume = volumes.Volume("vg0", "pg-data", "/dev/vg0/pg-data", "raw", 1, None)
    host: Any = type("Host", (), {"name": "kvm-1"})()
    for kind, said in (("logical", "`lvextend -L 20G /dev/vg0/pg-data`"), ("dir", "")):
        monkeypatch.setattr(volumes, "pool", lambda *_, k=kind: Described(f"<pool type='{k}'/>"))
        reason = volumes.why_not_growable(host, volume, 20)
        assert said in reason
        assert bool(reason) is bool(said)
