"""Members behind a slow link or a slow repository, on three hosts, with the real time limits."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from support.hosts.fixtures import hosts
from support.hosts.lab import NETWORK, THREE
from support.hosts.stacks import editing, own_sockets, platform
from support.members import members
from support.stack import FEW_CHECKS, LONG_STALL, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]


def test_a_member_joins_whose_copy_takes_more_than_ten_minutes(folder: Path) -> None:
    """140 MB take 640 s at 2 Mbit/s."""
    with (
        hosts(with_packages=THREE) as lab,
        lab.inside(),
        stack_in(folder, "t-slow-link", deadline=1800, environment=own_sockets(lab)) as stack,
    ):
        cluster = {
            "postgres": {"members": 2, "allowed_networks": [str(NETWORK)]},
            "etcd": {"members": 1},
            "load_balancer": {"members": 0},
            "timings": {**FEW_CHECKS, **LONG_STALL},
        }
        stack.write(cluster, platform=platform(lab, *THREE))
        stack.up()
        rows = "SELECT repeat('x', 1000) FROM generate_series(1, 101000)"
        members(stack).execute(stack.leader(), f"CREATE TABLE large AS {rows}")
        lab.hosts["db3"].throttle("2mbit")
        with editing(stack) as document:
            document["cluster"]["postgres"]["members"] = 3
        shown = stack.run("up", str(stack.file), "--yes").stderr
        progress = r"postgres-3 copying: [\d.]+ MB of 1\d\d MB, about \d+ minutes? left"
        assert re.search(progress, shown)
        took = re.search(r"machine.postgres-3: \w+ after ([\d.]+) s", shown)
        assert took, shown
        assert float(took[1]) > 600
        assert members(stack).one("postgres-3", "SELECT count(*) FROM large") == 101000
