"""How a stack's connections are divided among pgstead, its roles and its poolers."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from pgstead.membership import PatroniMember, Role
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import Blueprint, build
from pgstead.spec import from_tree
from support.materials import FakeMaterials


def built(
    tenants: int = 0,
    balancer: dict[str, Any] | None = None,
    materials: FakeMaterials | None = None,
    **postgres: Any,
) -> Blueprint:
    names: dict[str, Any] = {f"tenant{number}": {} for number in range(tenants)}
    cluster = {
        "etcd": {"members": 1},
        "postgres": {"members": 2, "version": 15, "roles": names, "databases": names, **postgres},
        "load_balancer": {"pooler": {}, **(balancer or {})},
    }
    tree = {"name": "shop", "platform": {"kind": "memory"}, "cluster": cluster}
    stack = from_tree(tree, folder=Path())
    return build(stack, Context(Facts("memory"), materials or FakeMaterials()))


def pooled(blueprint: Blueprint) -> dict[str, str]:
    """The settings of a pooler in transaction mode."""
    files = (file for machine in blueprint.machines for file in machine.software.files)
    text = "".join(f.content for f in files if f.path.endswith(("transaction.ini", "pgstead.ini")))
    return dict(re.findall(r"^(\w+) = (.*)$", text, re.MULTILINE))


def role(blueprint: Blueprint, name: str = "app") -> Role:
    members = (machine.membership for machine in blueprint.machines)
    member = next(one for one in members if isinstance(one, PatroniMember))
    return next(one for one in member.access.roles if one.name == name)


def too_large(blueprint: Blueprint) -> list[str]:
    return [warning for warning in blueprint.warnings if "leaves applications" in warning]


@pytest.mark.parametrize(
    ("tenants", "balancer", "limit", "at_each_pooler"),
    [
        (0, {"members": 3}, 75, "72"),
        (1, {}, 58, "55"),
        (50, {}, 58, "55"),
        (1, {"members": 3}, 58, "18"),
        (1, {"members": 3, "virtual_ip": "10.9.9.9"}, 58, "55"),
    ],
)
def test_a_role_leaves_room_for_the_others(
    tenants: int, balancer: dict[str, Any], limit: int, at_each_pooler: str
) -> None:
    blueprint = built(tenants, balancer)
    assert role(blueprint).limit_instead_of(-1) == limit
    assert pooled(blueprint)["max_user_connections"] == at_each_pooler
    assert role(blueprint, "pgbouncer").limit_instead_of(-1) is None
    assert not too_large(blueprint)


def test_the_limit_follows_the_budget_unless_a_person_has_set_it() -> None:
    materials = FakeMaterials()
    before = role(built(1, materials=materials)).limit_instead_of(-1)
    assert before is not None
    larger = role(built(1, materials=materials, parameters={"max_connections": 222}))
    assert (larger.limit_instead_of(before), larger.limit_instead_of(5)) == (150, None)
    assert role(built(1, {"pooler": None})).limit_instead_of(-1) == before
    assert role(built(1, materials=materials, tuning="off")).limit_instead_of(150) == -1
    assert role(built(1, tuning="off")).limit_instead_of(-1) is None
    declared = built(roles={"app": {"connection_limit": 70}, "other": {}})
    assert role(declared).limit_instead_of(58) == 70
    assert pooled(declared)["max_user_connections"] == "67"


def test_pools_that_cannot_fit_are_a_warning() -> None:
    (warning,) = too_large(built(2, {"members": 2, "pooler": {"pool_size": 20}}))
    assert "pool_size 20 for 3 pools at 2 poolers makes 120 connections" in warning
    crowded = built(99)
    assert "Raise max_connections to 124 or more." in too_large(crowded)[0]
    (small,) = too_large(built(17, parameters={"max_connections": 25}))
    assert "Raise max_connections to 32 or more." in small
    assert too_large(built(17, parameters={"max_connections": 32})) == []
    assert pooled(crowded)["server_idle_timeout"] == "0.2"
    roomy = built(99, parameters={"max_connections": 122})
    assert (too_large(roomy), pooled(roomy)["server_idle_timeout"]) == ([], "3")


@pytest.mark.parametrize(
    ("version", "connections", "reserves"),
    [(15, 100, ("14", None)), (17, 100, ("8", "8")), (17, 25, ("3", "2"))],
)
def test_the_reserve(version: int, connections: int, reserves: tuple[str, str | None]) -> None:
    given = (
        built(version=version, parameters={"max_connections": connections}).servers[0].parameters
    )
    assert (given["superuser_reserved_connections"], given.get("reserved_connections")) == reserves
