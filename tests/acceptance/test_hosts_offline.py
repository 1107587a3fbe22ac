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
    pytest.mark.exhaustive,
    pytest.mark.timeout(1800),
]

ONE = {
    "postgres": {"members": 1},
    "etcd": {"members": 1},
    "load_balancer": {"members": 1},
}


@pytest.fixture(params=["bookworm", "trixie"])
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    with hosts({"db1": request.param}) as made, made.inside():
        yield made


def test_packages_are_pushed_from_here(lab: Lab, own_folder: Path) -> None:
    """Only this side knows the proxy. At least one of the releases is not this machine's."""
    (host,) = lab.hosts.values()
    host.ssh("sudo", "apt-get", "-oAPT::Update::Error-Mode=any", "update", code=100)
    own = {"http_proxy": PROXY, "https_proxy": PROXY, "XDG_RUNTIME_DIR": str(lab.folder)}
    stack = Stack(own_folder, "offline", environment=own, deadline=1200.0)
    platform = {"kind": "hosts", "user": "admin", "hosts": {"db1": host.address}}
    stack.write(ONE, platform={**platform, "packages": "push"})
    stack.up()
    assert stack.status(code=0)["whole"]
    by_hand = host.ssh("apt-mark", "showmanual").stdout.split()
    assert "haproxy" in by_hand
    assert "libpq5" not in by_hand
    assert host.run("ls", "-A", "/var/lib/pgstead/offline/.packages", code=2).stdout == ""
