"""Plans for a cluster that runs, made without a server: from the stack files before and after."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from pgstead.clusters.groups import Groups, PatroniScope, group
from pgstead.clusters.patroni.rolling_restart import Node, View
from pgstead.clusters.restart_order import Restarts, restarts_of
from pgstead.engine.compare import make_plan
from pgstead.engine.plan import Plan
from pgstead.engine.resource import Present, Recorded, Value
from pgstead.operations.session import open_session


@dataclass(frozen=True)
class Planned:
    """A plan as the comparison gives it, and the cluster as it runs."""

    plan: Plan
    groups: Groups
    view: View

    @property
    def scope(self) -> PatroniScope:
        return self.groups.patroni["shop"]

    @property
    def restarts(self) -> Restarts:
        return restarts_of(self.plan, self.scope, self.groups.machines, self.view)


def planned(
    folder: Path,
    before: Mapping[str, Any],
    after: Mapping[str, Any],
    *,
    leader: str = "postgres-1",
    found: Mapping[str, Mapping[str, Value]] | None = None,
) -> Planned:
    """From one `cluster` to another. `found` are values that are not as `before` says."""
    file = folder / "shop.yaml"

    def write(cluster: Mapping[str, Any]) -> None:
        tree = {"name": "shop", "platform": {"kind": "memory"}, "cluster": cluster}
        file.write_text(json.dumps(tree))

    write(before)
    with open_session(file, command="up") as session:
        recorded = {
            one.address: Recorded(one.address, one.kind, one.values, "ready", one.after, one.place)
            for one in session.desired
        }
        names = [
            one.name
            for scope in group(session.machines).patroni.values()
            for one in scope.members.values()
        ]
        session.materials.save()
    write(after)
    with open_session(file) as session:
        seen = {
            address: Present({**known.values, **(found or {}).get(address, {})})
            for address, known in recorded.items()
        }
        plan, groups = make_plan(session.desired, recorded, seen), group(session.machines)
    standby = Node("", leader=False, serving=True, synchronous=True)
    nodes = tuple(replace(standby, name=name, leader=name == leader) for name in names)
    view = View(nodes, frozenset(names), synchronous=len(names) > 1, strict=len(names) > 1)
    return Planned(plan, groups, view)


def cluster(
    members: int = 3, balancer: Mapping[str, Any] | None = None, **parameters: Any
) -> dict[str, Any]:
    """A `cluster` with these parameters of PostgreSQL."""
    postgres = {"version": 17, "members": members, "parameters": parameters}
    return {"postgres": postgres, "load_balancer": balancer or {}}


def differing(key: str, *machines: str) -> dict[str, dict[str, Value]]:
    """For `found`: these machines have another value for the key."""
    return {f"machine.{name}": {key: "another"} for name in machines}


MEMBERS = ("postgres-1", "postgres-2", "postgres-3")
NEW_PATRONI = differing("service:patroni", *MEMBERS)
