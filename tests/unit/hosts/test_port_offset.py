"""One key moves all of a stack's ports."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from pgstead.engine.resource import Recorded
from pgstead.errors import SpecError
from pgstead.machine import File
from pgstead.modules.base import Backups, Context, Facts
from pgstead.modules.build import Blueprint, build
from pgstead.platforms.guests.roles import served
from pgstead.platforms.hosts.deployment import Deployment
from pgstead.spec import loads
from pgstead.spec.hosts import HostsPlatform
from support.materials import FakeMaterials

HOSTS = {"db1": "192.0.2.11", "db2": "192.0.2.12", "db3": "192.0.2.13"}

BALANCER = {
    "virtual_ip": "192.0.2.100/24",
    "pooler": {},
    "metrics": {},
    "read_only": {"port": 6001},
}
SERVER = {"source": "postgres-server", "name": "db", "host": "db1", "ca": "shop", "pooler": {}}

USUAL = re.compile(r"\b(2379|2380|444[345]|500[01]|5432|6001|1?6432|840[45])\b(?!ms)")


def is_program(file: File) -> bool:
    return "from __future__ import" in file.content or file.path.endswith(".py")


def blueprint(offset: int, **stack: Any) -> Blueprint:
    platform = {"kind": "hosts", "hosts": HOSTS, "port_offset": offset}
    tree = {
        "name": "shop",
        "platform": platform,
        "backup": {"repository": {"folder": "/mnt/backups"}},
        **stack,
    }
    loaded = loads(yaml.safe_dump(tree), folder=Path("/nowhere"), environ={})
    facts = Facts(
        "hosts",
        {"postgresql": "17"},
        has_watchdog=False,
        host_address=HOSTS.get,
        port_offset=offset,
    )
    assert loaded.backup is not None
    backups = Backups(loaded.backup, "/mnt/backups/shop")
    return build(loaded, Context(facts, FakeMaterials(), backups=backups))


@pytest.mark.parametrize(
    "stack",
    [
        {"cluster": {"load_balancer": BALANCER}},
        {"modules": {"db": SERVER}, "certificate_authorities": {"shop": {}}},
    ],
)
def test_no_usual_port_is_left(stack: dict[str, Any]) -> None:
    usual, moved = blueprint(0, **stack), blueprint(20, **stack)
    for before, after in zip(usual.machines, moved.machines, strict=True):
        assert [port + 20 for port, _, _ in served(before)] == [
            port for port, _, _ in served(after)
        ]
        settings = [file for file in after.software.files if not is_program(file)]
        lines = [line for file in settings for line in file.content.splitlines()]
        assert [line for line in lines if USUAL.search(line) and "ulimit" not in line] == []
    outputs = [str(one.value) for each in moved.outputs.values() for one in each.values()]
    assert [value for value in outputs if re.search(f":{USUAL.pattern}", value)] == []


def test_a_port_that_would_be_too_high_is_refused() -> None:
    with pytest.raises(SpecError, match=r"65530 and platform\.port_offset add up"):
        blueprint(10, cluster={"load_balancer": {"port": 65530}})


@pytest.mark.parametrize(("made", "wanted"), [({}, 10), ({"port_offset": 10}, 0)])
def test_the_offset_of_a_stack_that_exists_cannot_change(made: dict[str, int], wanted: int) -> None:
    record = Recorded("machine.etcd-1", "machine", {}, place={"host": "db1", **made})
    settings = HostsPlatform.model_validate({"hosts": HOSTS, "port_offset": wanted})
    with pytest.raises(SpecError, match=f"the stack has {10 - wanted}"):
        Deployment(settings, "shop", "a1", lambda: {record.address: record}).port_offset()
