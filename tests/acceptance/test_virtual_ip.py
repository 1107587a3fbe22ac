"""Three load balancers share an address, which goes to one that can lead clients to the primary."""

from __future__ import annotations

import re
import shlex
import shutil
import signal
import ssl
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psutil
import psycopg
import pytest

from pgstead.certificates import CertificateRequest, issue, make_authority
from pgstead.machine import Machine
from pgstead.membership import API_PORT
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from pgstead.modules.postgres_load_balancer.virtual_ip import LIFETIME, VERDICT
from pgstead.pem_files import pem_file
from pgstead.platforms.cloud_init.places import conventional, conventional_text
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

NAMES = {"lb-1": "10.88.1.11", "lb-2": "10.88.1.12", "lb-3": "10.88.1.13"}
VIRTUAL, PORT = "10.88.1.100", 5000
CLIENT, PRIMARY = "10.88.1.1", "10.88.1.21"
STATE = "/run/keepalived/state"
SIGNER = make_authority("test", "test")
PROMISED = 4.0
"""Seconds within which the address follows, by keepalived's settings."""


def machines() -> tuple[Machine, ...]:
    common = {
        "source": "postgres-load-balancer",
        "ca": "ca",
        "virtual_ip": VIRTUAL,
        "haproxy": {
            "port": PORT,
            "members": [{"name": "postgres-1", "ip": PRIMARY}],
            "allow_from": [f"{CLIENT}/32"],
            "timeouts": {"connect": "300ms", "check": "2s"},
            "checks": {"downinter": "300ms", "fall": 3, "shutdown_sessions_on_marked_down": True},
        },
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
    return build(stack, Context(Facts("memory"), Signed(SIGNER))).machines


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

    @property
    def leaves(self) -> bool:
        """Whether it leaves the virtual address to others."""
        return self.place.run("cat", VERDICT, code=None).stdout == "1\n"

    @property
    def listens(self) -> bool:
        """Whether the primary's port is open, as it is until HAProxy's checks mark that down."""
        return bool(self.place.run("ss", "-Hltn", "src", f"{self.machine.address}:{PORT}").stdout)

    @property
    def state(self) -> str:
        """The last state that keepalived has noted, which it does a moment after each change."""
        return self.place.run("cat", STATE, code=None).stdout.strip()

    @property
    def is_candidate(self) -> bool:
        """Whether HAProxy would have it hold the address, and keepalived has started.

        A holder must also have given the address its lifetime.
        """
        if self.place.run("cat", VERDICT, code=None).stdout != "0\n":
            return False
        address = self.place.run("ip", "-oneline", "address", "show", "to", VIRTUAL).stdout
        return self.state == "MASTER" and " dynamic " in address if address else bool(self.state)

    @property
    def changed(self) -> str:
        """When keepalived last changed its state."""
        return self.place.run("stat", "-c", "%y", STATE).stdout

    @contextmanager
    def cut_from(self, *addresses: str) -> Iterator[None]:
        """What it sends to them is lost without a word."""
        nobody = ("lladdr", "02:00:00:00:00:01", "nud", "permanent")
        for one in addresses:
            self.place.run("ip", "neighbour", "replace", one, "dev", "eth0", *nobody)
        yield
        for one in addresses:
            self.place.run("ip", "neighbour", "delete", one, "dev", "eth0")

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Its processes stand still, and its kernel answers."""
        entered = (psutil.Process(one.process.pid) for one in (self.haproxy, self.keepalived))
        found = [one for each in entered for one in each.children(recursive=True)]
        try:
            for one in found:
                with suppress(psutil.NoSuchProcess):
                    one.suspend()
            # Until a thread of HAProxy has taken the signal, the others still pass queries on.
            proxies = psutil.Process(self.haproxy.process.pid).children(recursive=True)
            threads = [psutil.Process(each.id) for one in proxies for each in one.threads()]
            still = {psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE}
            wait(lambda: {one.status() for one in threads} <= still, deadline=60, what="a freeze")
            yield
        finally:
            for one in found:
                with suppress(psutil.NoSuchProcess):
                    one.resume()
            for one in (self.haproxy, self.keepalived):  # it stops itself with its child
                one.process.send_signal(signal.SIGCONT)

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


@contextmanager
def primary(place: Cell, folder: Path) -> Iterator[threading.Event]:
    """A PostgreSQL; load balancers take it for the primary while the event is set."""
    leads = threading.Event()
    leads.set()

    class Role(BaseHTTPRequestHandler):
        def do_OPTIONS(self) -> None:
            self.send_response_only(200 if leads.is_set() else 503)
            self.end_headers()

        def do_GET(self) -> None:
            self.do_OPTIONS()
            self.wfile.write(b'{"state": "running", "role": "primary"}')

    pair = issue(
        CertificateRequest("api", "ca", "api", "test", (PRIMARY,)), SIGNER, now=datetime.now(UTC)
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with pem_file(pair.certificate + pair.key) as file:
        context.load_cert_chain(file)
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    shutil.chown(folder, "postgres")
    data = folder / "data"
    initdb = [programs / "initdb", "--no-sync", "--auth=trust", data]
    subprocess.run(initdb, user="postgres", cwd=folder, check=True, capture_output=True)
    (data / "pg_hba.conf").write_text("host all all all trust\n")
    with place.network():
        api = ThreadingHTTPServer((PRIMARY, API_PORT), Role)
        words = [programs / "postgres", "-D", data, "-h", PRIMARY, "-p", "5432", "-k", folder]
        server = subprocess.Popen(words, user="postgres", cwd=folder)
    api.socket = context.wrap_socket(api.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=api.serve_forever, daemon=True).start()
    try:
        yield leads
    finally:
        api.shutdown()
        api.server_close()
        server.send_signal(signal.SIGQUIT)
        server.wait(30)


@dataclass(frozen=True)
class Network:
    """The load balancers and their client's place."""

    client: Cell
    balancers: tuple[Balancer, ...]
    leads: threading.Event

    def session(self) -> psycopg.Connection:
        """With the primary, at the virtual address."""
        with self.client.network():
            return psycopg.connect(
                f"host={VIRTUAL} port={PORT} user=postgres connect_timeout=2 keepalives_idle=1"
                " keepalives_interval=1 keepalives_count=2",
                autocommit=True,
            )

    def reached(self) -> bool:
        """Whether a client gets to the primary."""
        with suppress(psycopg.OperationalError), self.session():
            return True
        return False

    def others(self, one: Balancer) -> list[Balancer]:
        return [each for each in self.balancers if each is not one]

    def settled(self) -> Balancer:
        """The holder, once all could hold the address."""

        def candidates() -> Balancer | None:
            holder = self.holder()
            return holder if all(each.is_candidate for each in self.balancers) else None

        return wait(candidates, deadline=60, what="all three")

    def holder(self, among: Sequence[Balancer] = ()) -> Balancer:
        """The one that has the address, once clients reach the primary through it."""

        def only() -> Balancer | None:
            asked = (among or self.balancers) if self.reached() else ()
            found = [one for one in asked if one.holds]
            return found[0] if len(found) == 1 else None

        return wait(only, deadline=60, what="one load balancer to serve the virtual address")


@pytest.fixture
def network() -> Iterator[Network]:
    keepalived = program("keepalived", "keepalived")
    with ExitStack() as opened:

        def folder() -> Path:
            name = opened.enter_context(tempfile.TemporaryDirectory(prefix="pgv-", dir="/tmp"))
            Path(name).chmod(0o755)
            return Path(name)

        def place() -> Cell:
            return opened.enter_context(cell.cell(folder()))

        client = place()
        client.run("ip", "link", "add", "wire", "address", "02:00:00:00:01:01", "type", "bridge")
        client.run("ip", "link", "set", "wire", "up")
        for address in (CLIENT, PRIMARY):
            client.run("ip", "address", "add", f"{address}/24", "dev", "wire")
        leads = opened.enter_context(primary(client, folder()))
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
        yield Network(client, tuple(balancers), leads)


def test_the_timings_move_the_address_within_four_seconds() -> None:
    for machine in machines():
        (text,) = (
            one.content for one in machine.software.files if one.path.endswith("/keepalived.conf")
        )
        numbers = re.findall(r"^ +(interval|fall|advert_int) ([\d.]+)$", text, re.MULTILINE)
        timings = {name: float(value) for name, value in numbers}
        # A backup waits for three advertisements and a part of a fourth (RFC 5798, 6.1).
        assert timings["interval"] * timings["fall"] + 4 * timings["advert_int"] < PROMISED


@pytest.mark.exhaustive
def test_the_address_is_where_clients_reach_the_primary(network: Network) -> None:
    keepalived_takes_its_configuration(network)
    a_reload_and_a_failover_move_nothing(network)
    one_that_is_cut_off_does_not_take_it(network)
    it_leaves_one_that_has_lost_the_primary(network)
    it_leaves_one_that_is_cut_off(network)
    a_frozen_one_loses_it_and_its_clients(network)
    it_follows_when_haproxy_or_its_machine_dies(network)


def keepalived_takes_its_configuration(network: Network) -> None:
    words = ("keepalived", "--config-test", "--use-file", "/etc/keepalived/keepalived.conf")
    checked = network.holder().place.run(*words)
    assert checked.stdout + checked.stderr == ""


def a_reload_and_a_failover_move_nothing(network: Network) -> None:
    holder = network.settled()
    before = holder.changed
    with network.session() as session:
        for one in network.balancers:
            one.haproxy.reload()
            one.keepalived.reload()
        session.execute("SELECT pg_sleep(%s)", [LIFETIME + 1])
    network.leads.clear()
    wait(lambda: not network.reached(), deadline=60, what="the primary to be gone")
    time.sleep(PROMISED)  # in which nothing may happen
    assert [one for one in network.balancers if one.holds] == [holder]
    network.leads.set()
    assert network.settled() is holder
    assert holder.changed == before


def one_that_is_cut_off_does_not_take_it(network: Network) -> None:
    """It hears the holder until it stands back: on a busy machine that may take over a second."""
    holder = network.settled()
    one, third = network.others(holder)
    before_the_checks = []
    with network.session() as session:
        for lost in ([holder], [holder, third]):
            with ExitStack() as cuts:
                cuts.enter_context(one.cut_from(PRIMARY, *(each.machine.address for each in lost)))
                wait(lambda: one.leaves, deadline=60, what="it to stand back")
                before_the_checks.append(one.listens)
                for each in lost:
                    cuts.enter_context(each.cut_from(one.machine.address))
                session.execute("SELECT pg_sleep(2)")
                assert not one.holds
            assert network.settled() is holder
    assert any(before_the_checks), "keepalived would not have waited for HAProxy's checks"


def it_leaves_one_that_has_lost_the_primary(network: Network) -> None:
    first = network.settled()
    with first.cut_from(PRIMARY):
        second = network.holder()
        assert second is not first
    assert network.settled() is second


def it_leaves_one_that_is_cut_off(network: Network) -> None:
    first = network.settled()
    with first.cut_from(PRIMARY, *(one.machine.address for one in network.others(first))):
        second = network.holder()
        assert second is not first
    assert network.settled() is second


def a_frozen_one_loses_it_and_its_clients(network: Network) -> None:
    first = network.settled()
    with network.session() as session, first.frozen():
        with pytest.raises(psycopg.OperationalError):
            session.execute("SELECT 1")
        assert network.holder() is not first
    # When it wakes up, the address may move once more.
    wait(lambda: first.holds or first.state != "MASTER", deadline=60, what="it to wake up")


def it_follows_when_haproxy_or_its_machine_dies(network: Network) -> None:
    first = network.settled()
    first.haproxy.cut_off()
    second = network.holder()
    assert second is not first
    second.die()
    (third,) = (one for one in network.others(first) if one is not second)
    assert network.holder([first, third]) is third
