"""A host is rebooted, or worked on, while clients write: they are interrupted once at most."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY, Lab
from support.ledger import writing
from support.stack import Stack

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(1800),
]

GAP_SECONDS = 15.0
"""More than a switchover takes on a busy machine, and less than a lost leader's lease."""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hosts(dict.fromkeys(("db1", "db2", "db3"), "bookworm")) as made, made.inside():
        yield made


@pytest.fixture(scope="module")
def stack(lab: Lab, folder: Path) -> Stack:
    own = {"XDG_RUNTIME_DIR": str(lab.folder)}  # where pgstead keeps its ssh connections
    made = Stack(folder, "rest", environment=own, deadline=900.0)
    addresses = {name: host.address for name, host in lab.hosts.items()}
    platform = {"kind": "hosts", "user": "admin", "hosts": addresses, "http_proxy": PROXY}
    made.write({}, platform=platform)
    made.up()
    return made


def leader(stack: Stack) -> str:
    """The host of the leader: members are numbered as the hosts are."""
    (found,) = (one for one in stack.status()["members"] if one["role"] == "leader")
    return f"db{found['machine'][-1]}"


def states(stack: Stack) -> dict[str, Any]:
    return {one["machine"]: one["state"] for one in stack.status()["members"]}


def test_the_leaders_host_reboots_without_a_lost_row(lab: Lab, stack: Stack) -> None:
    host = leader(stack)
    boot = lab.hosts[host].boot_id
    with writing(stack.dsn()) as ledger:
        stack.run("maintenance", str(stack.file), host, "--reboot", "--yes")
    assert lab.hosts[host].boot_id != boot
    assert ledger.longest_gap < GAP_SECONDS
    assert leader(stack) != host
    assert stack.status(code=0)["whole"]


def test_a_host_in_maintenance_is_left_alone_until_its_end(lab: Lab, stack: Stack) -> None:
    file, host = str(stack.file), leader(stack)
    number = host[-1]
    mine = [f"{kind}-{number}" for kind in ("etcd", "postgres", "load-balancer")]
    with writing(stack.dsn()) as ledger:
        for _ in range(2):  # a repeated command changes nothing
            stack.run("maintenance", file, host, "--yes")
        lab.hosts[host].power_off()
        assert [states(stack)[name] for name in mine] == ["in maintenance"] * 3
        assert any(f"host {host} is in maintenance" in one for one in stack.status()["problems"])
        other = next(name for name in lab.hosts if name != host)
        assert f"{host} is in maintenance" in stack.run("maintenance", file, other, code=1).stderr
        lab.hosts[host].power_on()
        lab.hosts[host].wait_until_up()
        assert "in maintenance" in stack.run("up", file, "--yes", code=1).stderr
        assert "in maintenance" in stack.run("start", file, mine[1], code=1).stderr
        assert [states(stack)[name] for name in mine] == ["in maintenance"] * 3
        stack.run("maintenance", file, host, "--end")
    assert ledger.longest_gap < GAP_SECONDS
    assert stack.status(code=0)["whole"]
