"""What would keep a cluster from running on new hosts is named before anything changes there."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pgstead.waiting import wait
from support.hosts.fixtures import hosts
from support.hosts.lab import THREE, Lab
from support.hosts.stacks import own_sockets, platform
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hosts(dict.fromkeys(THREE, "bookworm")) as made, made.inside():
        yield made


@pytest.fixture
def stack(lab: Lab, own_folder: Path) -> Stack:
    (own_folder / "home").mkdir()
    return Stack(own_folder, "t-preflight", environment=own_sockets(lab))


def refusal(lab: Lab, stack: Stack, **postgres: Any) -> str:
    stack.write({"postgres": postgres}, platform=platform(lab, *THREE))
    message = stack.run("up", "--yes", code=1).stderr
    for host in lab.hosts.values():
        host.run("test", "-e", "/var/lib/pgstead", code=1)
    return message


def test_a_port_that_is_in_use(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db2"]
    host.run("systemd-run", "--unit=other", "python3", "-m", "http.server", "5432")
    try:
        listeners = ("ss", "--listening", "--tcp", "--no-header", "sport = 5432")
        wait(lambda: bool(host.run(*listeners).stdout), deadline=60, what="its port")
        assert "port 5432 of host db2 is used by python3" in refusal(lab, stack)
    finally:
        host.run("systemctl", "stop", "other")


def test_a_closed_firewall(lab: Lab, stack: Stack) -> None:
    host, route = lab.hosts["db3"], ("blackhole", lab.hosts["db1"].address)
    host.run("ip", "route", "add", *route)
    try:
        assert "host db3 cannot reach port 2379" in refusal(lab, stack)
    finally:
        host.run("ip", "route", "delete", *route)


def test_an_extension_without_a_package(lab: Lab, stack: Stack) -> None:
    message = refusal(lab, stack, databases={"app": {"extensions": ["hypopg", "vector"]}})
    assert "its sources have no package postgresql-15-pgvector" in message
    assert "hypopg" not in message
