"""Hosts that reach nothing get their packages by ssh."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY, Lab
from support.stack import Stack

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(1800),
]

ONE = {
    "postgres": {"members": 1},
    "etcd": {"members": 1},
    "load_balancer": {"members": 1},
}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hosts({"db1": "trixie"}) as made, made.inside():
        yield made


def test_packages_are_pushed_from_here(lab: Lab, folder: Path) -> None:
    """Only this side knows the proxy, and Debian's release there is another one than here."""
    (host,) = lab.hosts.values()
    host.ssh("sudo", "apt-get", "-oAPT::Update::Error-Mode=any", "update", code=100)
    own = {"http_proxy": PROXY, "https_proxy": PROXY, "XDG_RUNTIME_DIR": str(lab.folder)}
    stack = Stack(folder, "offline", environment=own, deadline=1200.0)
    platform = {"kind": "hosts", "user": "admin", "hosts": {"db1": host.address}}
    stack.write(ONE, platform={**platform, "packages": "push"})
    stack.up()
    assert stack.status(code=0)["whole"]
    by_hand = host.ssh("apt-mark", "showmanual").stdout.split()
    assert "haproxy" in by_hand
    assert "libpq5" not in by_hand
    assert host.run("ls", "-A", "/var/lib/pgstead/offline/.packages", code=2).stdout == ""
