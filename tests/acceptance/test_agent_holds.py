"""A command's hold on the agents, with a real etcd that comes late, hangs, and loses its data."""

from __future__ import annotations

import shutil
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from acceptance.lab import Lab, missing
from pgstead.clients.etcd import EtcdClient, KeyValue
from pgstead.clusters import holds
from pgstead.errors import ClientError
from pgstead.waiting import wait

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(missing() is not None, reason=missing() or ""),
]

ETCD = ("etcd-1", "etcd-2", "etcd-3")
KEY = "/service/lab/pgstead/hold"


@pytest.fixture
def lab(own_folder: Path) -> Iterator[Lab]:
    made = Lab(own_folder)
    try:
        yield made
    finally:
        made.close()


def client(lab: Lab, *names: str) -> EtcdClient:
    places = [(lab.address(name), 2379) for name in names or ETCD]
    return EtcdClient(places, lab.operator, "root", "secret")


def awaited(etcd: EtcdClient, *values: str) -> tuple[KeyValue, ...]:
    def look() -> list[tuple[KeyValue, ...]] | None:
        with suppress(ClientError):
            found = etcd.range(KEY)
            return [found] if tuple(one.value for one in found) == values else None
        return None

    return wait(look, deadline=60, what=f"the hold to be {values}")[0]


def start(lab: Lab) -> None:
    for name in ETCD:
        lab.start(name)


def test_the_hold_is_there_whenever_etcd_can_keep_it(lab: Lab) -> None:
    with holds.held(client(lab), KEY, "nobody"):
        pass  # without etcd, a command works as before
    with holds.held(client(lab), KEY, "up", expected=False) as change:
        start(lab)
        awaited(client(lab), "up")
        it_comes_back_when_it_is_deleted_or_etcd_is_recreated(lab)
        it_comes_back_once_etcd_asks_for_a_login(lab)
        change("another machine")
        awaited(client(lab), "another machine")
    awaited(client(lab))
    it_takes_over_from_a_killed_command_while_a_member_hangs(lab)


def it_comes_back_when_it_is_deleted_or_etcd_is_recreated(lab: Lab) -> None:
    client(lab).delete_key(KEY)
    awaited(client(lab), "up")
    for name in ETCD:
        lab.end(name, signal.SIGKILL)
        shutil.rmtree(lab.path(name) / "data")
    start(lab)
    (key,) = awaited(client(lab), "up")
    lease = client(lab).call("/v3/lease/timetolive", {"ID": str(key.lease)})
    assert int(lease["grantedTTL"]) == holds.LEASE


def it_comes_back_once_etcd_asks_for_a_login(lab: Lab) -> None:
    etcd = client(lab)
    etcd.user_add("root", "secret")
    etcd.role_add("root")
    etcd.user_grant("root", "root")
    etcd.authentication_enable()
    etcd.delete_key(KEY)
    awaited(etcd, "up")


def it_takes_over_from_a_killed_command_while_a_member_hangs(lab: Lab) -> None:
    others = client(lab, *ETCD[1:])
    others.put(KEY, "killed")
    lab.processes[ETCD[0]].send_signal(signal.SIGSTOP)
    try:
        with holds.held(client(lab), KEY, "stop"):
            awaited(others, "stop")
        awaited(others)
    finally:
        lab.end(ETCD[0], signal.SIGKILL)
