"""Two stacks on hosts, of which one follows the other while members come and die."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from pgstead.waiting import wait
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, Host, Lab
from support.sites import SLOT, arrives, ask, following, lead_from, platform, two_stacks
from support.stack import FEW_CHECKS, LONG_STALL, Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(3000)]


def cluster(members: int, balancer: Host) -> dict[str, Any]:
    """The other site's addresses are outside `allowed_networks`."""
    allowed = [f"{GATEWAY}/32", f"{balancer.address}/32"]
    postgres = {"members": members, "synchronous": False, "allowed_networks": allowed}
    one = {"members": 1}
    timings = FEW_CHECKS | LONG_STALL
    return {"postgres": postgres, "etcd": one, "load_balancer": one, "timings": timings}


def test_a_second_site_on_hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with (
        hosts(dict.fromkeys(("a1", "a2", "b1", "b2"), "bookworm")) as lab,
        lab.inside(),
        two_stacks(tmp_path, "t-site", deadline=1200) as (first, second),
    ):
        monkeypatch.setenv("HOME", str(first.folder / "home"))
        first.write(cluster(1, lab.hosts["a1"]), platform=platform(lab, "a1"))
        first.up()
        ask(first, "create table orders (id int)")
        second.write(
            following(first, cluster(2, lab.hosts["b1"])), platform=platform(lab, "b1", "b2")
        )
        second.up()
        arrives(first, second, 1)
        assert first.plan() == second.plan() == {}
        follows_a_member_that_joins_later(lab, first, second)
        follows_when_both_leaders_die(lab, first, second)
        second.run("destroy", str(second.file), "--yes", "--delete-data")
        wait(lambda: not ask(first, SLOT), deadline=60, what="the slot to be dropped")
        assert first.plan() == {}


def follows_a_member_that_joins_later(lab: Lab, first: Stack, second: Stack) -> None:
    first.write(cluster(2, lab.hosts["a1"]), platform=platform(lab, "a1", "a2"))
    assert f"site.{second.name}" in first.up()["changed"]
    lead_from(first, "postgres-2")
    arrives(first, second, 2)


def follows_when_both_leaders_die(lab: Lab, first: Stack, second: Stack) -> None:
    lead_from(second, "postgres-2")
    for name in ("a2", "b2"):
        lab.hosts[name].power_off()
    arrives(first, second, 3, machine="postgres-1")
    for name in ("a2", "b2"):
        lab.hosts[name].power_on()
    arrives(first, second, 4, machine="postgres-2")
    first.becomes_whole(300)
