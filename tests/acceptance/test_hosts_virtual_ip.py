"""Load balancers on hosts share an address, by which clients go on when one of them dies."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from pgstead.waiting import wait
from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY, Lab
from support.ledger import writing
from support.stack import Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(1200),  # the system may have to be made first
]

VIRTUAL = "10.99.0.100"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hosts({"db1": "bookworm", "db2": "bookworm"}) as made, made.inside():
        yield made


@pytest.fixture(scope="module")
def stack(lab: Lab, folder: Path) -> Iterator[Stack]:
    with stack_in(
        folder, "t-virtual", environment={"XDG_RUNTIME_DIR": str(lab.folder)}, deadline=900
    ) as made:
        addresses = {name: host.address for name, host in lab.hosts.items()}
        made.write(
            {
                "postgres": {"members": 1, "allowed_networks": ["10.99.0.0/24"]},
                "etcd": {"members": 1},
                "load_balancer": {"members": 2, "virtual_ip": VIRTUAL},
            },
            platform={"kind": "hosts", "hosts": addresses, "http_proxy": PROXY},
        )
        yield made


def holders(lab: Lab) -> list[str]:
    """The hosts that have the address."""
    look = ("ip", "-oneline", "address", "show", "to", VIRTUAL)
    return [name for name, host in lab.hosts.items() if host.run(*look).stdout]


def test_writes_go_on_when_the_address_moves(lab: Lab, stack: Stack) -> None:
    stack.up()
    assert f"@{VIRTUAL}:5000/" in stack.dsn()
    assert stack.plan() == {}
    with writing(stack.dsn("--with-password")) as ledger:
        (first,) = holders(lab)
        number = 1 + list(lab.hosts).index(first)
        unit = f"pgstead_{stack.name}_load-balancer-{number}_haproxy"
        lab.hosts[first].run("systemctl", "stop", unit)
        wait(lambda: holders(lab) not in ([], [first]), deadline=30, what="the address to move")
        seen = len(ledger.acknowledged)
        wait(lambda: len(ledger.acknowledged) > seen, deadline=30, what="a write")
    stack.up()
    assert holders(lab) != [first]
