"""A machine is entered only while its disks are mounted, whatever those of its neighbours do."""

from __future__ import annotations

import json
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import cast
from unittest.mock import Mock

import pytest

from pgstead.engine.resource import Recorded
from pgstead.platforms.hosts import deployment
from pgstead.platforms.hosts.disks import DiskMissing
from pgstead.reach.base import Finished
from pgstead.reach.host import HostConnection
from pgstead.spec.hosts import HostsPlatform

ADDRESS = "192.0.2.11"
PLACES = {
    name: {"machine": name, "host": "db1", "address": ADDRESS, "base": "/srv"}
    for name in ("etcd-1", "postgres-1", "load-balancer-1")
}


@dataclass
class Host:
    """The disk of postgres-1 may be `missing`, or hang until it is `released`."""

    missing: Sequence[str] = ()
    released: threading.Event | None = None
    looks: list[list[str]] = field(default_factory=list)

    def execute(self, argv: Sequence[str], *, timeout: float) -> Finished:
        names = [machine["folder"].rpartition("/")[2] for machine in json.loads(argv[-1])]
        if self.released and "postgres-1" in names:
            self.released.wait(timeout)
        self.looks.append(names)
        answer = [{"missing": self.missing if name == "postgres-1" else ()} for name in names]
        return Finished(0, json.dumps(answer), "")


def stack_on(host: Host) -> deployment.Deployment:
    settings = HostsPlatform.model_validate({"hosts": {"db1": ADDRESS}})
    records = {
        f"machine.{name}": Recorded(f"machine.{name}", "machine", {}, place=place)
        for name, place in PLACES.items()
    }
    connection = cast("HostConnection", host)
    return deployment.Deployment(settings, "shop", "a1", lambda: records, lambda _: connection)


def test_one_look_serves_all_machines_and_threads() -> None:
    host = Host()
    with ThreadPoolExecutor(9) as threads:
        list(threads.map(stack_on(host).require_disks, [*PLACES.values()] * 3))
    assert host.looks == [list(PLACES)]


def test_a_missing_disk_closes_only_its_machine_and_only_until_it_is_mounted() -> None:
    host = Host(missing=["/srv/data"])
    stack = stack_on(host)
    stack.require_disks(PLACES["etcd-1"])
    with pytest.raises(DiskMissing, match="/srv/data of host db1"):
        stack.require_disks(PLACES["postgres-1"])
    host.missing = ()
    stack.require_disks(PLACES["postgres-1"])


def test_a_disk_that_hangs_closes_no_other_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deployment, "TOGETHER_SECONDS", 0.1)
    host = Host(released=(released := threading.Event()))
    stack_on(host).require_disks(PLACES["etcd-1"])
    assert host.looks == [["etcd-1"]]
    released.set()


def test_looks_that_hang_do_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deployment, "TOGETHER_SECONDS", 0.1)
    monkeypatch.setattr(deployment, "MOUNTED_SECONDS", 0)
    monkeypatch.setattr(deployment, "Question", question := Mock(wraps=deployment.Question))
    stack = stack_on(Host(released=(released := threading.Event())))
    for _ in range(3):
        stack.require_disks(PLACES["etcd-1"])
    released.set()
    assert question.call_count == 1
