"""What is said of a cluster that follows another site, and of the one that it follows."""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import Any

import pytest

from pgstead.agent.failover.cluster import FOLLOWS, ClusterState, Member, Mode, Sync
from pgstead.agent.health.backups import backup_problems
from pgstead.agent.health.limits import USUAL_BACKUPS
from pgstead.agent.health.sites import follower_problems, source_problems
from pgstead.clients.patroni import ClusterMember, ClusterView
from pgstead.clusters.backups.catalog import Backups
from pgstead.sentinel.election import promotion_obstacle

MB = 2**20


def said(source: dict[str, Any] | None, **others: bool) -> str:
    facts = {"standby": True, "delayed": False, "source": source, **others}
    return "".join(source_problems("dr", "postgres-1", facts, "dr.yaml", "shop"))


def test_a_site_without_a_stream_is_named_with_the_way_out() -> None:
    assert "dr no longer follows shop: postgres-1 receives no WAL" in said(None)
    assert "`pgstead promote dr.yaml`" in said(None)
    assert not said(None, standby=False), "it was promoted a moment ago"


@pytest.mark.parametrize(
    ("lag", "seconds", "words"),
    [
        (0, 86400, ""),
        (16 * MB, 86400, ""),  # the switch of a segment after a quiet day
        (100 * MB, 5, ""),
        (300 * MB, 5, "dr is 300 MB behind shop"),
        (40 * MB, 600, "dr is 40 MB and 10 minutes behind shop"),
    ],
)
def test_a_site_is_behind_by_much_or_for_long(lag: int, seconds: int, words: str) -> None:
    source = {"lag": lag, "seconds": seconds}
    assert said(source).partition(";")[0] == words
    assert not said(source, delayed=True)


@pytest.mark.parametrize(
    ("slot", "words"),
    [
        ({}, ""),
        ({"active": False}, "the site shop-dr does not follow, and 1 MB of WAL are kept for it"),
        ({"lag": 512 * MB}, "the site shop-dr is 512 MB behind"),
        ({"active": False, "lost": True}, "the site shop-dr cannot follow any more"),
    ],
)
def test_the_leading_site_names_its_follower(slot: dict[str, Any], words: str) -> None:
    well = {"active": True, "lost": False, "lag": MB, "seconds": 0}
    found = "".join(follower_problems("shop", {"follower": well | slot}, "shop-dr"))
    assert found.startswith(words)
    assert bool(found) == bool(words)


@pytest.mark.parametrize("state", ["streaming", "running", "in archive recovery"])
def test_a_standby_leader_serves_with_and_without_its_source(state: str) -> None:
    view = ClusterView("dr", (ClusterMember("a", "standby_leader", state),))
    assert view.follows
    assert view.members[0].serves
    assert not ClusterMember("a", "standby_leader", "starting").serves


def test_only_waiting_wal_is_a_problem_of_a_followers_backups() -> None:
    found = Backups("dr", (), 12, hole=True, failed="it was demoted", behind=True, follows=True)
    assert dict(backup_problems(asdict(found), USUAL_BACKUPS, follows=True)).keys() == {"archive"}


def test_the_sentinel_fences_nobody_in_a_cluster_that_follows() -> None:
    """Patroni may keep the key `sync` from the time when the cluster led."""
    state = ClusterState(sync=Sync("a", ("b",)), mode=Mode.SYNCHRONOUS)
    standbys = [Member("b", answers=True, running=True, position=1)]
    assert promotion_obstacle(state, standbys) == ""
    assert promotion_obstacle(replace(state, follows=True), standbys) == FOLLOWS
