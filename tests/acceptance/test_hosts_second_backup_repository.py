"""Three hosts with two S3 servers: under load one is lost for good, and then all hosts."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

from pgstead.drills.table import Table
from pgstead.waiting import wait
from support.backups import SLOWLY, execute
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, PROXY, Lab
from support.ledger import Ledger, writing
from support.s3 import WEED, s3
from support.stack import FEW_CHECKS, LONG_STALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(3000),  # the system may have to be made first
    pytest.mark.skipif(WEED is None, reason="weed (SeaweedFS) is not installed"),
]


def test_the_second_repository_brings_back_every_archived_row(folder: Path) -> None:
    with (
        hosts(with_packages=("db1", "db2", "db3")) as lab,
        lab.inside(),
        s3(folder / "near", GATEWAY, "near") as near,
        s3(folder / "far", GATEWAY, "far") as far,
        stack_in(folder, "t-hosts-two", deadline=1200) as stack,
    ):
        addresses = {name: host.address for name, host in lab.hosts.items()}
        stack.write(
            {
                "postgres": {"allowed_networks": ["10.99.0.0/24"]},
                "load_balancer": {"members": 0},
                "timings": FEW_CHECKS | LONG_STALL,
            },
            platform={"kind": "hosts", "hosts": addresses, "http_proxy": PROXY},
            backup={
                "verify": False,
                "repository": {"s3": near.settings},
                "second": {"repository": {"s3": far.settings}, "keep": "90d"},
            },
        )
        stack.up()
        (folder / "passphrase").write_text(stack.run("state", "passphrase").stdout)
        with writing(stack.dsn()) as ledger:
            stack.run("backup")
            near.process.kill()
            the_second_has_no_gap_across_a_failover(lab, stack, ledger)
            archived = set(ledger.acknowledged)
            all_is_archived(stack)
            for host in lab.hosts.values():
                host.power_off()
            ledger.client.end()
            everything_comes_back(lab, stack)
            assert archived <= set(Table([stack.dsn()]).rows())
            ledger.undone = frozenset(ledger.acknowledged) - archived


def second(stack: Stack) -> dict[str, Any]:
    lost, found = stack.json("backups", code=1)
    assert lost["error"]
    return dict(found)


def all_is_archived(stack: Stack) -> None:
    execute(stack.dsn("--admin"), "SELECT pg_switch_wal()")
    wait(lambda: not second(stack)["waiting"], deadline=300, what="the archive", interval=SLOWLY)


def the_second_has_no_gap_across_a_failover(lab: Lab, stack: Stack, ledger: Ledger) -> None:
    for _ in range(4):
        ledger.goes_on(rows=20)
        execute(stack.dsn("--admin"), "SELECT pg_switch_wal()")
    host = lab.hosts[stack.leader().replace("postgres-", "db")]
    host.power_off()
    ledger.goes_on(300, rows=20)
    host.power_on()
    all_is_archived(stack)
    found = second(stack)
    assert (found["holes"], found["hole"]) == ([], False)
    assert "in the first repository cannot be listed" in str(stack.status(code=1)["problems"])


def everything_comes_back(lab: Lab, stack: Stack) -> None:
    """The stack file still names the repository that is lost."""
    for host in lab.hosts.values():
        host.reinstall()
    shutil.rmtree(stack.folder / ".pgstead")
    shutil.rmtree(stack.folder / "home")
    (stack.folder / "home").mkdir()
    stack.run("restore", "--from", "s3://far", "--passphrase-file", "passphrase", "--yes")
    assert stack.plan() == {}
