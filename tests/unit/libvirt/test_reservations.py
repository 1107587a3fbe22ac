"""Which addresses are reserved in a network's DHCP, on libvirt's own driver for tests."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

pytest.importorskip("libvirt")

from pgstead.membership import LoadBalancer, TlsClient
from pgstead.platforms.libvirt import reservations
from pgstead.platforms.libvirt.connection import Host
from pgstead.platforms.libvirt.metadata import URI, escaped
from pgstead.platforms.libvirt.names import Naming
from support.machines import machine

STATIC, DYNAMIC, ADMINISTRATORS, VIRTUAL = (f"10.0.0.{last}" for last in (5, 101, 102, 103))


def test_each_owner_releases_only_its_own_reservations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("libvirt.VIR_NETWORK_XML_INACTIVE", 0)  # This driver refuses that flag.
    (tmp_path / "node").write_text(
        "<node><network><name>n</name><ip address='10.0.0.1' prefix='24'><dhcp>"
        f"<range start='10.0.0.100' end='10.0.0.200'/><host name='lb' ip='{ADMINISTRATORS}'/>"
        "</dhcp></ip></network></node>"
    )
    host = Host("a", f"test://{tmp_path}/node", "default", "n", None, None)
    about = escaped({"addresses": [STATIC, DYNAMIC, ADMINISTRATORS]})
    interface = "<interface type='network'><source network='n'/></interface>"
    domain = host.connection.defineXML(
        "<domain type='test'><name>lb</name><memory>1024</memory><os><type>hvm</type></os>"
        f"<metadata><p:machine xmlns:p='{URI}'>{about}</p:machine></metadata>"
        f"<devices>{interface * 3}</devices></domain>"
    )
    balancer = LoadBalancer("lb", STATIC, TlsClient("ca", "certificate", "key"), virtual_ip=VIRTUAL)
    naming = Naming("shop", "01")
    for _ in range(2):
        reservations.reserve(host, domain, replace(machine(), membership=balancer), naming)
    reservations.release(host, Naming("shop", "02").reservation_prefix())
    assert reservations.addresses(host) == {DYNAMIC, ADMINISTRATORS, VIRTUAL}
    reservations.release(host, naming.reservation_prefix(domain.UUIDString()))
    assert reservations.addresses(host) == {ADMINISTRATORS, VIRTUAL}
    reservations.release(host, naming.reservation_prefix())
    assert reservations.addresses(host) == {ADMINISTRATORS}
