"""What a plan says that clients will notice."""

from __future__ import annotations

import io
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from rich.console import Console

from pgstead.cli import plan_view
from pgstead.clusters.client_impact import Cluster, Pooling, Running, of_stops, with_impacts
from pgstead.clusters.restart_order import Restarts
from pgstead.engine import plan_words
from pgstead.engine.plan import Plan
from pgstead.engine.resource import EVERY_SERVICE
from pgstead.operations.common.callbacks import Asking
from pgstead.operations.lifecycle.up import up
from pgstead.operations.planning.client_impact import of_upgrade
from pgstead.operations.session import open_session
from support.plan_json import plan_json
from support.planned_changes import MEMBERS, NEW_PATRONI, Planned, cluster, differing, planned


def told(made: Planned, slow: str = "", **facts: Any) -> Plan:
    clusters = [Cluster(made.scope, made.restarts, slow)]
    return with_impacts(made.plan, Running(made.groups, clusters, transaction_seconds=10, **facts))


def effects(plan: Plan) -> dict[str, str]:
    found = ((one.address.partition(".")[2], plan_words.effect(one)) for one in plan.pending)
    return {name: words for name, words in found if words != "reload, no downtime"}


def words(plan: Plan) -> str:
    return " ".join(plan_words.sentences(plan.impacts))


@pytest.fixture(scope="module")
def raised(tmp_path_factory: pytest.TempPathFactory) -> Planned:
    """A restart for a setting, and one of each member's Patroni."""
    before, after = cluster(max_connections=100), cluster(max_connections=200)
    return planned(tmp_path_factory.mktemp("shop"), before, after, found=NEW_PATRONI)


def test_each_change_has_a_few_words_and_each_sentence_comes_once(raised: Planned) -> None:
    plan, text = told(raised, pooling={"shop": Pooling.TRANSACTION}), io.StringIO()
    assert effects(plan) == {
        "shop": "restart, readers reconnect",
        "postgres-1": "restart, readers reconnect, switchover",
        "postgres-2": "restart, readers reconnect",
        "postgres-3": "restart, readers reconnect",
    }
    plan_view.show(plan, Console(file=text))
    assert text.getvalue().splitlines()[-4:-1] == [
        "What clients will notice:",
        (
            "  shop switches over, with a pause of about a second. Pooled clients wait without an"
            " error; other clients reconnect once. Open transactions get 10 s to end."
        ),
        "  Readers of shop are drained from a standby for some seconds; those that stay reconnect.",
    ]
    document = plan_json(plan)
    assert [one["kind"] for one in document["clients"]] == ["readers", "switchover"]
    (leader,) = (one for one in document["changes"] if one["address"] == "machine.postgres-1")
    assert leader["clients"] == document["clients"]


EVERYONE = frozenset(MEMBERS)
LEADER = MEMBERS[0]


@pytest.mark.parametrize(
    ("restarts", "expected"),
    [
        (Restarts(LEADER, EVERYONE), "switchover"),
        (Restarts(LEADER, frozenset(MEMBERS[1:]), stopped=MEMBERS[1:]), ""),
        (Restarts(LEADER, EVERYONE, lowered=True), "restart"),
        (Restarts(LEADER, EVERYONE, stopped=MEMBERS[1:], is_late=True), "switchover"),
        (Restarts(LEADER, EVERYONE, stopped=MEMBERS[1:], lowered=True, is_late=True), "restart"),
        (
            Restarts(LEADER, EVERYONE, stopped=MEMBERS, lowered=True, is_late=True),
            "switchover restart repeated",
        ),
        (Restarts(LEADER, EVERYONE, stopped=MEMBERS), "switchover switchover repeated"),
        (Restarts(LEADER, EVERYONE, frozenset(MEMBERS[1:2])), "switchover switchover repeated"),
        (
            Restarts("postgres-4", EVERYONE, leaving=frozenset({"postgres-4"}), is_late=True),
            "switchover",
        ),
        (Restarts("", EVERYONE), ""),
    ],
)
def test_the_interruptions_of_writers_are_counted(
    raised: Planned, restarts: Restarts, expected: str
) -> None:
    found = of_stops({}, Running(raised.groups, [Cluster(raised.scope, restarts)]))
    assert " ".join(one.kind for one in found if one.kind != "readers") == expected


@pytest.mark.parametrize(
    ("poolers", "expected"),
    [
        ([], "Clients reconnect once. Open"),
        ([{"pool_mode": "transaction"}], "Pooled clients wait without an error"),
        ([{"pool_mode": "session"}], "pooled ones too: PgBouncer 1.18 is in session mode"),
        ([{"pool_mode": "session", "max_prepared_statements": "0"}], "the pooler is in session"),
        ([{"pool_mode": "transaction"}, None], "those of a pooler in transaction mode wait"),
    ],
)
def test_the_poolers_real_mode_counts(raised: Planned, poolers: list[Any], expected: str) -> None:
    assert expected in words(told(raised, pooling={"shop": Pooling.of(poolers)}))


def test_a_slow_switchover_says_why(raised: Planned) -> None:
    assert "about 3 s, since it follows another site." in words(
        told(raised, "it follows another site")
    )


def test_two_members_cannot_hide_a_restart(tmp_path: Path) -> None:
    said = words(told(planned(tmp_path, cluster(2), cluster(2), found=NEW_PATRONI)))
    assert "about 4 s, since commits wait for the former leader to come back" in said
    assert "Commits in shop wait whenever its only synchronous standby restarts" in said


def test_an_only_member_restarts_in_place_for_each_reason(tmp_path: Path) -> None:
    alone = cluster(1, max_connections=100), cluster(1, max_connections=200)
    said = words(told(planned(tmp_path, *alone, found=differing("service:patroni", LEADER))))
    assert said.startswith("The leader of shop restarts in place. It serves nobody")
    assert said.endswith("interrupted twice.")


def test_what_is_removed(tmp_path: Path) -> None:
    before = cluster(4, {"members": 2}) | {"etcd": {"members": 5}}
    plan = told(planned(tmp_path, before, cluster(3), leader="postgres-4"))
    assert effects(plan) == {
        "postgres-4": "readers reconnect, switchover",
        "load-balancer-2": "connections end",
        "etcd-4": "",
        "etcd-5": "",
    }


def test_credentials_and_what_nobody_notices(tmp_path: Path) -> None:
    found = differing("service:etcd", "etcd-1")
    found |= differing("file:/etc/patroni/tls/server.crt", LEADER)
    found["postgres.shop"] = {"password:app": "old", "password:replicator": "old"}
    made = planned(tmp_path, cluster(), cluster(work_mem="9MB"), found=found)
    assert words(told(made)) == "New logins need the new password: app in shop."
    assert effects(told(made))["etcd-1"] == "restart, no downtime"
    assert "need the new ca.crt" in words(told(made, has_new_authority=True))


def test_a_load_balancer_that_stops(raised: Planned) -> None:
    def said(service: str, **others: Any) -> str:
        groups = replace(raised.groups, machines={**raised.groups.machines, **others})
        stops = {"load-balancer-1": frozenset({service})}
        return " ".join(one.text for one in of_stops(stops, Running(groups)))

    assert "new ones fail until it is back" in said(EVERY_SERVICE)
    assert "reconnect to another one" in said(
        "haproxy", second=raised.groups.machines["load-balancer-1"]
    )
    assert "virtual IP" in said("keepalived")
    assert said("chrony") == ""


def test_an_upgrade_of_packages_is_told_in_the_same_words(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text("name: shop\nplatform: {kind: memory}\ncluster: {postgres: {version: 17}}\n")
    up(file, Asking(lambda _: True, mock.MagicMock()))
    stops = dict.fromkeys(MEMBERS, frozenset({"patroni"}))
    stops["load-balancer-1"] = frozenset({"pgbouncer"})
    with open_session(file) as session:
        found = of_upgrade(session, stops)
    assert {one.kind for one in found} == {"readers", "switchover"}
    assert "a pause of about a second" in plan_words.sentences(found)[0]
