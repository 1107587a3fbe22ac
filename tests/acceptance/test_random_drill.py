"""After random faults, the cluster, a subscriber and a restore from the archive have every row.

`PGSTEAD_TEST_MINUTES=60` makes a soak test of it, and `PGSTEAD_TEST_SEED` repeats a round. The
hosts' journals of a run that fails are kept in `build/`.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from pgstead.drills.table import Table
from support.hosts.__main__ import provide_command
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, NETWORK, Lab
from support.hosts.stacks import own_sockets, platform
from support.ledger import writing
from support.s3 import WEED, s3
from support.stack import stack_in
from support.subscriber import SLOT, subscribing

MINUTES = int(os.environ.get("PGSTEAD_TEST_MINUTES", "3"))
SEED = int(os.environ.get("PGSTEAD_TEST_SEED", "1"))
SECONDS = 60 * MINUTES + 1800

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(2 * SECONDS),
    pytest.mark.skipif(WEED is None, reason="weed (SeaweedFS) is not installed"),
]

POWER = {"off": "hosts off {host}", "on": "hosts on {host}", "may_stop_everything": True}


@contextmanager
def journals_after_a_failure(lab: Lab) -> Iterator[None]:
    try:
        yield
    except Exception:
        folder = Path(__file__).parents[2] / "build"
        folder.mkdir(exist_ok=True)
        for name, host in lab.hosts.items():
            if host.first:
                (folder / f"{name}.journal").write_text(host.run("journalctl", code=None).stdout)
        raise


@pytest.mark.parametrize(("members", "node_count"), [(3, 1), (5, 2)])
def test_nobody_loses_a_row(own_folder: Path, members: int, node_count: int) -> None:
    systems = {f"db{number + 1}": "trixie" for number in range(members)}
    postgres = {
        "members": members,
        "synchronous": {"node_count": node_count},
        "allowed_networks": [str(NETWORK)],
        "databases": {"orders": {}},  # the drill makes its own table in `app` for each round
        "slots": {SLOT: {"database": "orders"}},
    }
    with (
        hosts(systems, with_packages=systems) as lab,
        lab.inside(),
        s3(own_folder / "s3", GATEWAY, "drill") as bucket,
        stack_in(
            own_folder,
            "t-random",
            environment=provide_command(lab) | own_sockets(lab),
            deadline=SECONDS,
        ) as stack,
        journals_after_a_failure(lab),
    ):
        has_power = f"flock --nonblock {lab.folder}/{{host}}/power true && echo off || echo on"
        stack.write(
            {"postgres": postgres, "etcd": {"members": members}},
            platform=platform(lab, *systems) | {"power": POWER | {"state": f"sh -c '{has_power}'"}},
            backup={"repository": {"s3": bucket.settings}},
        )
        stack.up()
        admin = stack.dsn("--admin", "--database=orders", "--for=libpq", "--with-password")
        with writing(admin) as ledger, subscribing(admin) as subscriber:
            subscriber.assert_agrees(ledger)
            stack.becomes_whole(180)
            report = stack.json(
                "drill", "--yes", "--random", f"--seed={SEED}", f"--minutes={MINUTES}"
            )
            assert (report["passed"], report["left_out"]) == (True, {})
            assert report["rounds"][0]["seed"] == SEED
            assert all(round_["steps"] for round_ in report["rounds"])
            subscriber.assert_agrees(ledger)
        for host in lab.hosts.values():
            assert "pgstead_drill" not in host.run("nft", "list", "tables").stdout
        rows = sorted(Table([admin]).rows())
        stack.run("restore", "--latest", "--yes")
        assert sorted(Table([admin]).rows()) == rows
        promotions = sum(len(round_["promotions"]) for round_ in report["rounds"])
        drilled = sum(round_["rows"]["acknowledged"] for round_ in report["rounds"])
        print(f"{len(report['rounds'])} rounds, {promotions=}, {drilled=}, {len(rows)=}")  # noqa: T201
