"""Two load balancers share an address: a client reaches the other one soon after one dies."""

from __future__ import annotations

import re
import shlex
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest

from pgstead.certificates import make_authority
from pgstead.machine import Machine
from pgstead.membership import API_PORT
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from pgstead.platforms.cloud_init import conventional, conventional_text
from pgstead.platforms.guests.installation import lay_down
from pgstead.platforms.guests.running_machine import RunningMachine
from pgstead.reach.guest import GuestReach
from pgstead.spec import from_tree
from pgstead.waiting import wait
from support import cell
from support.cell import Cell, CellTransport, Serving
from support.debian import program
from support.signed import Signed

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(cell.why_not() is not None, reason=str(cell.why_not())),
    pytest.mark.skipif(shutil.which("haproxy", path="/usr/sbin") is None, reason="no haproxy"),
    pytest.mark.timeout(300),
]

NAMES = {"lb-1": "10.88.1.11", "lb-2": "10.88.1.12"}
VIRTUAL, PORT = "10.88.1.100", 5000
PROMISED = 4.0
"""Seconds within which the address follows, by keepalived's settings."""


def machines() -> tuple[Machine, ...]:
    common = {
        "source": "postgres-load-balancer",
        "ca": "ca",
        "virtual_ip": VIRTUAL,
        "haproxy": {"port": PORT, "members": [{"name": "postgres-1", "ip": "10.88.1.21"}]},
        "install_dependencies": False,
        "node_exporter": {"enabled": False},
        "chrony": {"enabled": False},
    }
    tree = {
        "name": "unit",
        "platform": {"kind": "memory"},
        "certificate_authorities": {"ca": {}},
        "modules": {name: {**common, "name": name, "ip": ip} for name, ip in NAMES.items()},
    }
    stack = from_tree(tree, folder=Path("/nowhere"), environ={})
    signer = make_authority("test", "test")
    return build(stack, Context(Facts("memory"), Signed(signer))).machines


@dataclass(frozen=True)
class Balancer:
    """A load balancer that runs, in a place of its own."""

    place: Cell
    machine: Machine
    haproxy: Serving
    keepalived: Serving

    @property
    def holds(self) -> bool:
        """Whether it has the virtual address."""
        return VIRTUAL in self.place.run("ip", "-oneline", "address", "show", "eth0").stdout

    def die(self) -> None:
        """All that runs there ends at once, and its network is gone."""
        first = psutil.Process(self.place.first)
        first.kill()
        first.wait(10)
        for one in (self.haproxy, self.keepalived):
            one.process.wait(10)


@contextmanager
def running(place: Cell, machine: Machine, keepalived: list[str]) -> Iterator[Balancer]:
    wrapper = f'#!/bin/sh\nexec {shlex.join(keepalived)} "$@"\n'
    target = "/usr/local/sbin/keepalived"
    place.run("sh", "-c", f"cat >{target}; chmod 755 {target}", given=wrapper)
    found = conventional(machine)
    lay_down(
        RunningMachine(found, "a cell", GuestReach(CellTransport(place), conventional_text)), {}, ()
    )
    with place.serving(machine, "haproxy") as haproxy, place.serving(machine, "keepalived") as one:
        yield Balancer(place, machine, haproxy, one)


@dataclass(frozen=True)
class Network:
    """The load balancers and their client's place."""

    client: Cell
    balancers: tuple[Balancer, ...]

    def reached(self) -> bool:
        """Whether a client is let in at the virtual address; PostgreSQL's port has no server."""
        with self.client.network(), socket.socket() as client:
            client.settimeout(0.2)
            return client.connect_ex((VIRTUAL, API_PORT)) == 0

    def holder(self) -> Balancer:
        """The one that has the address, once clients reach it."""

        def only() -> Balancer | None:
            found = [one for one in self.balancers if one.holds] if self.reached() else []
            return found[0] if len(found) == 1 else None

        return wait(only, deadline=60, what="one load balancer to serve the virtual address")


@pytest.fixture
def network() -> Iterator[Network]:
    keepalived = program("keepalived", "keepalived")
    with ExitStack() as opened:

        def place() -> Cell:
            name = opened.enter_context(tempfile.TemporaryDirectory(prefix="pgv-", dir="/tmp"))
            Path(name).chmod(0o755)
            return opened.enter_context(cell.cell(Path(name)))

        client = place()
        client.run("ip", "link", "add", "wire", "type", "bridge")
        client.run("ip", "link", "set", "wire", "up")
        client.run("ip", "address", "add", "10.88.1.1/24", "dev", "wire")
        balancers = []
        for machine in machines():
            there = place()
            port = f"to-{machine.name}"
            with client.network():  # and among our processes, where the other's network is known
                peer = ["peer", "name", "eth0", "netns", str(there.first)]
                subprocess.run(["ip", "link", "add", port, "type", "veth", *peer], check=True)
            client.run("ip", "link", "set", port, "master", "wire", "up")
            there.run("ip", "address", "add", f"{machine.address}/24", "dev", "eth0")
            there.run("ip", "link", "set", "eth0", "up")
            balancers.append(opened.enter_context(running(there, machine, keepalived)))
        yield Network(client, tuple(balancers))


def test_keepalived_takes_its_configuration(network: Network) -> None:
    place = network.holder().place
    # keepalived 2.2.7 ends itself in a check if scripts have a user of their own.
    as_root = "sed 's/script_user nobody/script_user root/' /etc/keepalived/keepalived.conf"
    place.run("sh", "-c", f"{as_root} >/etc/keepalived/as-root.conf")
    checked = place.run("keepalived", "--config-test", "--use-file", "/etc/keepalived/as-root.conf")
    assert checked.stdout + checked.stderr == ""


def test_the_timings_move_the_address_within_four_seconds() -> None:
    for machine in machines():
        (text,) = (
            one.content for one in machine.software.files if one.path.endswith("/keepalived.conf")
        )
        numbers = re.findall(r"^ +(interval|fall|advert_int) ([\d.]+)$", text, re.MULTILINE)
        timings = {name: float(value) for name, value in numbers}
        # A backup waits for three advertisements and a part of a fourth (RFC 5798, 6.1).
        assert timings["interval"] * timings["fall"] + 4 * timings["advert_int"] < PROMISED


def test_the_address_follows_when_haproxy_or_its_machine_dies(network: Network) -> None:
    first = network.holder()
    first.haproxy.cut_off()
    second = network.holder()
    assert second is not first

    with first.place.serving(first.machine, "haproxy"):
        second.die()
        wait(network.reached, deadline=60, what="the virtual address")
        assert first.holds
