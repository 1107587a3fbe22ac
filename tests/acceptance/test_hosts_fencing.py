"""A leader on hosts of one's own is fenced: alone, or with its host if that does not answer."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pgstead.waiting import wait
from support.hosts.__main__ import provide_command
from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY, Host, Lab
from support.ledger import writing
from support.stack import Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(1800),
]

TTL = 55
"""Seconds that a lease lasts: so much longer than a fencing that a slow machine changes nothing."""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hosts(dict.fromkeys(("db1", "db2", "db3"), "bookworm")) as made, made.inside():
        yield made


@pytest.fixture(scope="module")
def stack(lab: Lab, folder: Path) -> Iterator[Stack]:
    own = {"XDG_RUNTIME_DIR": str(lab.folder), **provide_command(lab)}
    has_power = f"flock --nonblock {lab.folder}/{{host}}/power true && echo off || echo on"
    platform = {
        "kind": "hosts",
        "hosts": {name: host.address for name, host in lab.hosts.items()},
        "http_proxy": PROXY,
        "power": {
            "state": f"sh -c '{has_power}'",
            "off": "hosts off {host}",
            "on": "hosts on {host}",
            "may_stop_everything": True,
        },
    }
    with stack_in(folder, "t-fencing", environment=own, deadline=900) as made:
        made.write({"timings": {"ttl": TTL}}, platform=platform)
        made.up()
        yield made


@pytest.fixture
def sentinel(stack: Stack) -> Iterator[None]:
    stack.becomes_whole(300)
    before = len(events(stack))
    process = stack.start("sentinel", str(stack.file))
    try:
        leads = f"{stack.leader()} leads"
        wait(lambda: leads in events(stack)[before:], deadline=60, what="the sentinel's first look")
        yield
    finally:
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=60)


def events(stack: Stack) -> list[str]:
    said: list[dict[str, Any]] = stack.json("sentinel", str(stack.file), "--events", "-n", "1000")
    return [one["text"] for one in said]


def of_leader(lab: Lab, stack: Stack) -> tuple[str, Host]:
    """The leader and its host: members are numbered as the hosts are."""
    leader = stack.leader()
    return leader, lab.hosts[f"db{leader[-1]}"]


@pytest.mark.usefixtures("sentinel")
def test_a_frozen_leader_is_fenced_alone(lab: Lab, stack: Stack) -> None:
    leader, host = of_leader(lab, stack)
    boot = host.boot_id
    with writing(stack.dsn()) as ledger:
        wait(lambda: len(ledger.acknowledged) > 10, deadline=30, what="rows")
        host.run("systemctl", "kill", "--signal=STOP", f"pgstead_{stack.name}_{leader}_patroni")
        seen = len(ledger.acknowledged)
        wait(lambda: len(ledger.acknowledged) > seen + 10, deadline=TTL, what="more rows")
    assert f"{leader} lost the leader's key" in events(stack)
    stack.becomes_whole(120)
    assert stack.leader() != leader
    assert host.boot_id == boot


@pytest.mark.usefixtures("sentinel")
def test_a_host_that_does_not_answer_is_switched_off_and_on(lab: Lab, stack: Stack) -> None:
    leader, host = of_leader(lab, stack)
    boot = host.boot_id
    with writing(stack.dsn()) as ledger:
        wait(lambda: len(ledger.acknowledged) > 10, deadline=30, what="rows")
        host.unplug()
        seen = len(ledger.acknowledged)
        wait(lambda: len(ledger.acknowledged) > seen + 10, deadline=TTL, what="more rows")
    assert ledger.longest_gap < TTL
    assert stack.leader() != leader
    said = events(stack)
    assert said.index(f"host {host.name} is off") < said.index(f"{leader} lost the leader's key")
    stack.becomes_whole(300)
    assert host.boot_id != boot
    assert stack.leader() != leader
