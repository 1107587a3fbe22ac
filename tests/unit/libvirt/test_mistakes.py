"""What `plan` says of addresses and images that cannot work, on libvirt's own driver for tests."""

from __future__ import annotations

import lzma
import struct
from pathlib import Path
from typing import Any

import pytest
import yaml

pytest.importorskip("libvirt")

import pgstead
from pgstead.engine.resource import Recorded
from pgstead.errors import PgsteadError
from pgstead.operations.session import open_session

pytestmark = pytest.mark.slow

NODE = """<node>
<network><name>default</name><forward/><ip address='192.168.122.1' prefix='24'><dhcp>
  <range start='192.168.122.2' end='192.168.122.254'/><host name='web' ip='192.168.122.50'/>
</dhcp></ip></network>
<network><name>lan</name><forward mode='bridge'/><bridge name='br0'/></network>
</node>"""
RANGE = {"addresses": "10.0.0.50-10.0.0.80"}
LAN = {**RANGE, "network": "lan", "prefix_length": 24}


def qcow2(size: int, backing: bytes = b"") -> bytes:
    header = struct.pack(">4sIQIIQ", b"QFI\xfb", 3, 32 * bool(backing), len(backing), 16, size)
    return header + backing


def warnings_of(
    folder: Path, virtual_ip: str | None = None, image: bytes = qcow2(3 << 30), **platform: Any
) -> str:
    (folder / "node").write_text(NODE)
    (folder / "image").write_bytes(image)
    document = {
        "name": "shop",
        "platform": {"kind": "libvirt", "uri": f"test://{folder}/node", "image": "./image"}
        | platform,
        "cluster": {
            "postgres": {"allowed_networks": ["192.168.122.0/24"]},
            "load_balancer": {"members": 2, "virtual_ip": virtual_ip},
        },
    }
    (folder / "stack.yaml").write_text(yaml.safe_dump(document))
    return "\n".join(pgstead.open(folder / "stack.yaml").plan().warnings)


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        ({"virtual_ip": "192.168.122.1"}, "virtual_ip.* in use by the gateway"),
        ({"virtual_ip": "192.168.122.255"}, "virtual_ip.* in use by broadcasts"),
        (RANGE, "platform.addresses.* outside its network"),
        ({**RANGE, "network": "lan"}, "prefix length"),
        ({"image": lzma.compress(qcow2(1))}, "platform.image.* is compressed"),
        ({"image": qcow2(1, b"base.qcow2")}, "needs the file base.qcow2"),
        ({"image": qcow2(20 << 30)}, "the system disk only 10 GiB"),
    ],
)
def test_what_cannot_work_is_refused(tmp_path: Path, mistake: dict[str, Any], words: str) -> None:
    with pytest.raises(PgsteadError, match=rf"stack.yaml:\d+.*{words}"):
        warnings_of(tmp_path, **mistake)


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        ({"virtual_ip": "192.168.122.50"}, "somebody else has reserved"),
        ({"virtual_ip": "10.0.0.100"}, "10.0.0.100 is outside 192.168.122.0/24"),
        ({**LAN, "gateway": "10.0.1.1"}, "the gateway 10.0.1.1 is outside 10.0.0.0/24"),
        (LAN, "allowed_networks lacks the load balancer"),
    ],
)
def test_a_doubt_is_one_warning(tmp_path: Path, mistake: dict[str, Any], words: str) -> None:
    assert warnings_of(tmp_path, **mistake).count(words) == 1


@pytest.mark.parametrize("way", [{}, {"reach": "none"}])
def test_a_conflict_of_a_virtual_ip_in_service_holds_up_no_repair(
    tmp_path: Path, way: dict[str, Any]
) -> None:
    with pytest.raises(PgsteadError, match="in use by the gateway"):
        warnings_of(tmp_path, "192.168.122.1", **way)
    with open_session(tmp_path / "stack.yaml", command="up") as session:
        for made in session.desired:
            if made.kind == "machine":
                session.state.record(
                    Recorded(made.address, made.kind, made.values, place=made.place)
                )
        session.materials.save()
    assert "in use by the gateway" in warnings_of(tmp_path, "192.168.122.1", **way)
    with pytest.raises(PgsteadError, match="in use by broadcasts"):
        warnings_of(tmp_path, "192.168.122.255", **way)


def test_a_free_virtual_ip_and_a_raw_image_pass(tmp_path: Path) -> None:
    assert warnings_of(tmp_path, "192.168.122.100", bytes(512)) == ""
