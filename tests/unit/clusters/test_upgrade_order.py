"""Which server gets its newer version next."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from pgstead.clusters.upgrades.order import Do, Kind, Next, Server, following


def server(machine: str, kind: Kind = Kind.POSTGRESQL, *, leader: bool = False) -> Server:
    return Server(machine, kind, behind=True, serving=True, leader=leader)


STACK = (
    server("postgres-1", leader=True),
    server("postgres-2"),
    server("postgres-3"),
    server("etcd-1", Kind.ETCD),
    server("etcd-2", Kind.ETCD, leader=True),
    server("etcd-3", Kind.ETCD),
    server("balancer", Kind.LOAD_BALANCER),
)


def changed(machine: str, **values: Any) -> tuple[Server, ...]:
    return tuple(replace(one, **values) if one.machine == machine else one for one in STACK)


def test_leaders_come_after_those_that_follow_them() -> None:
    servers, order = list(STACK), []
    while (then := following(servers)).do is Do.UPGRADE:
        order.append(then.machine)
        servers = [
            replace(one, behind=False) if one.machine == then.machine else one for one in servers
        ]
    assert then.do is Do.DONE
    balancers, etcd = ["balancer"], ["etcd-1", "etcd-3", "etcd-2"]
    assert order == [*balancers, *etcd, "postgres-2", "postgres-3", "postgres-1"]


def test_nothing_is_touched_while_a_server_is_down() -> None:
    servers = changed("postgres-3", serving=False, behind=False)
    assert following(servers) == Next(Do.WAIT, "not serving: postgres-3")


def test_a_server_that_is_down_gets_its_newer_version_first() -> None:
    assert following(changed("postgres-3", serving=False)).machine == "postgres-3"


def test_a_stack_with_the_newest_versions_is_left_alone() -> None:
    servers = [replace(one, behind=False, serving=one.leader) for one in STACK]
    assert following(servers).do is Do.DONE
