"""Who could win an election: the sentinel's answer beside that of Patroni's own code."""

import json
import logging
from types import SimpleNamespace
from typing import Any

import patroni.postgresql  # noqa: F401 - patroni.ha cannot be imported before it
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from patroni import global_config
from patroni.dcs import Cluster, ClusterConfig, Member, Status, SyncState, TimelineHistory
from patroni.ha import Ha, _MemberStatus

from pgstead.agent.failover import cluster as in_etcd
from pgstead.agent.failover.cluster import LeaderKey, Mode, Sync
from pgstead.clients.patroni import NodeStatus
from pgstead.modules.patroni_server.settings import NO_LAG_LIMIT
from pgstead.sentinel.observation import Dcs, Seen, obstacle

logging.getLogger("patroni").setLevel(logging.CRITICAL)
LEADER = "a"
STANDBYS = ("b", "c", "d")

tags = st.fixed_dictionaries(
    {},
    optional={"nofailover": st.booleans(), "failover_priority": st.integers(0, 2)},
)
nodes = st.fixed_dictionaries(
    {
        "state": st.just("running"),
        "role": st.just("replica"),
        "xlog": st.fixed_dictionaries({"received_location": st.sampled_from((70, 80, 90, 100))}),
        "timeline": st.sampled_from((3, 3, 3, 2)),
        "tags": tags,
        "watchdog_failed": st.sampled_from((False, False, False, True)),
    }
)
clusters = st.fixed_dictionaries(
    {
        "answering": st.dictionaries(st.sampled_from(STANDBYS), nodes),
        "mode": st.sampled_from((Mode.SYNCHRONOUS, Mode.QUORUM)),
        "voters": st.sets(st.sampled_from(STANDBYS)).map(sorted),
        "synced": st.sampled_from((LEADER, LEADER, LEADER, "b")),
        "quorum": st.integers(0, 2),
        "told": st.sampled_from((90, 100, 110)),
        "most_lag": st.sampled_from((0, 10, 30, None)),
        "failsafe": st.none() | st.sets(st.sampled_from((LEADER, *STANDBYS)), min_size=1),
    }
)


class Candidate(Ha):  # Patroni has no types for others
    """Patroni's decision on one member, with what it would see."""

    def __init__(self, name: str, given: dict[str, Any], cluster: Cluster) -> None:
        said = given["answering"][name]
        status = _MemberStatus.from_api_response(member(name), said)
        self.cluster, self.old_cluster = cluster, Cluster.empty()
        self.answering = given["answering"]
        self._released_leader_key_timestamp = 0
        self.patroni = SimpleNamespace(
            nofailover=status.nofailover, failover_priority=status.failover_priority
        )
        self.watchdog = SimpleNamespace(is_healthy=not said["watchdog_failed"])
        failsafe = given["failsafe"]
        urls = None if failsafe is None else {name: f"https://{name}" for name in failsafe}
        self.dcs = SimpleNamespace(ttl=20, failsafe=urls)
        self.state_handler = SimpleNamespace(
            name=name,
            supports_multiple_sync=True,
            is_starting=lambda: False,
            is_primary=lambda: False,
            last_operation=lambda: status.wal_position,
            replica_cached_timeline=lambda _: said["timeline"],
        )

    def fetch_nodes_statuses(self, members: list[Member]) -> list[_MemberStatus]:
        return [
            _MemberStatus.from_api_response(one, self.answering[one.name])
            if one.name in self.answering
            else _MemberStatus.unknown(one)
            for one in members
        ]


def member(name: str) -> Member:
    return Member.from_node(1, name, "", json.dumps({"api_url": f"https://{name}"}))


def elected(given: dict[str, Any], *, check_timeline: bool = True) -> set[str]:
    """Who of those that answer holds itself for the best."""
    config: dict[str, Any] = {
        "synchronous_mode": given["mode"].value,
        "failsafe_mode": given["failsafe"] is not None,
        "check_timeline": check_timeline,
    }
    if given["most_lag"] is not None:
        config["maximum_lag_on_failover"] = given["most_lag"]
    sync = {
        "leader": given["synced"],
        "sync_standby": ",".join(given["voters"]),
        "quorum": given["quorum"],
    }
    cluster = Cluster(
        "1",
        ClusterConfig(1, config, 1),
        None,
        Status(given["told"], None, []),
        [member(name) for name in (LEADER, *STANDBYS)],
        None,
        SyncState.from_node(1, json.dumps(sync)),
        TimelineHistory.from_node(1, '[[1, 1, ""], [2, 2, ""]]'),
        None,
    )
    global_config.update(cluster)
    return {
        name for name in given["answering"] if Candidate(name, given, cluster).is_healthiest_node()
    }


def sentinel_expects(given: dict[str, Any]) -> bool:
    dcs = Dcs(
        LeaderKey(LEADER, 1, 1),
        sync=Sync(given["synced"], tuple(given["voters"]), given["quorum"]),
        mode=given["mode"],
        failsafe=None if given["failsafe"] is None else frozenset(given["failsafe"]),
        timeline=3,
        position=given["told"],
        most_lag=in_etcd.PATRONIS_LAG if given["most_lag"] is None else given["most_lag"],
    )
    members = {LEADER: in_etcd.Member(LEADER, answers=False)}
    for name, said in given["answering"].items():
        one = NodeStatus.parse(said)
        members[name] = in_etcd.Member(
            name,
            answers=True,
            running=True,
            position=one.position,
            timeline=one.timeline or 0,
            eligible=one.eligible,
            priority=one.priority,
        )
    return not obstacle(Seen(0, 0, dcs, members=members))


@settings(max_examples=500, deadline=None, derandomize=True)
@given(clusters)
def test_the_sentinel_expects_a_leader_where_patroni_elects_one(given: dict[str, Any]) -> None:
    assert sentinel_expects(given) == bool(elected(given))


def node(position: int, timeline: int = 3) -> dict[str, Any]:
    return {
        "state": "running",
        "role": "replica",
        "xlog": {"received_location": position},
        "timeline": timeline,
        "tags": {},
        "watchdog_failed": False,
    }


LED: dict[str, Any] = {
    "answering": {"b": node(90), "c": node(90)},
    "mode": Mode.QUORUM,
    "voters": ["b"],
    "synced": LEADER,
    "quorum": 0,
    "told": 90,
    "most_lag": None,
    "failsafe": None,
}


def test_without_a_look_at_timelines_a_former_leader_may_discard_what_was_confirmed_since() -> None:
    """`a` leads timeline 3, and `b` confirms; `c` led before, and wrote more than it ever sent."""
    former = {**LED, "answering": {"b": node(90), "c": node(100, timeline=2)}}
    assert elected(former, check_timeline=False) == {"b", "c"}
    assert elected(former) == {"b"}


@pytest.mark.parametrize("mode", [Mode.SYNCHRONOUS, Mode.QUORUM])
def test_where_nobody_confirms_nobody_takes_over_although_there_is_no_limit(mode: Mode) -> None:
    """Without strict mode the leader goes on alone, once it has noted that."""
    alone = {**LED, "mode": mode, "voters": [], "told": 5000, "most_lag": NO_LAG_LIMIT}
    assert elected(alone) == set()


def test_before_the_leader_noted_anything_the_limit_is_all_there_is() -> None:
    """So it is lifted only once commits wait for a standby (`clusters.patroni.settings.phases`)."""
    new = {**LED, "voters": [], "synced": "", "told": 5000}
    assert elected({**new, "most_lag": 5}) == set()
    assert elected({**new, "most_lag": NO_LAG_LIMIT, "mode": Mode.SYNCHRONOUS}) == {"b", "c"}
