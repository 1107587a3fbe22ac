"""What `agent/load_balancer/drain.py` does to connections, with real packets and no servers."""

from __future__ import annotations

import json
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from pgstead import agent
from support import cell
from support.cell import Cell

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(cell.why_not() is not None, reason=str(cell.why_not())),
]

PORT = 6432
SETTINGS = "grep -r . /proc/sys/net/ipv4/conf/eth0; nft list ruleset; ip route show table all"


@dataclass(frozen=True)
class Host:
    """It listens on all addresses, as PgBouncer does."""

    place: Cell
    address: str
    virtual: str
    listener: socket.socket
    opened: ExitStack

    def drain(self, verb: str, **settings: object) -> Any:
        balancer = {"name": "a-drain", "address": self.address, "ports": [PORT], "user": "nobody"}
        words = json.dumps({"balancer": balancer | {"virtual": self.virtual}, **settings})
        done = self.place.run(*agent.command("load_balancer/drain.py", verb, words))
        return json.loads(done.stdout)

    def connect(self, client: Cell, address: str) -> tuple[socket.socket, socket.socket]:
        """Both ends of a connection, which must arrive here."""
        with client.network():
            near = self.opened.enter_context(socket.create_connection((address, PORT), 20))
        far = self.opened.enter_context(self.listener.accept()[0])
        far.settimeout(20)
        return near, far

    def take(self, client: Cell) -> None:
        """The client asks for the address again, in place of keepalived's announcement."""
        self.place.run("ip", "address", "add", self.virtual, "dev", "eth0", "nodad")
        client.run("ip", "neighbour", "flush", "all")


@pytest.fixture(params=["10.88.2.", pytest.param("fd88::", marks=pytest.mark.exhaustive)])
def network(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Cell, Host, Host]]:
    """A client, the holder of the virtual address, and the next one."""
    prefix = request.param
    family, length = (socket.AF_INET6, 64) if ":" in prefix else (socket.AF_INET, 24)
    with ExitStack() as opened:
        client, *places = (opened.enter_context(cell.cell(tmp_path / name)) for name in "abc")
        card = "address 02:00:00:00:02:01"
        wire = f"link add wire {card} type bridge\nlink set wire up\n"
        client.run("ip", "-b", "-", given=f"{wire}address add {prefix}1/{length} dev wire nodad\n")
        hosts = []
        for number, place in enumerate(places, 11):
            address = f"{prefix}{number}"
            with client.network():
                peer = ["peer", "name", "eth0", "netns", str(place.first)]
                subprocess.run(
                    ["ip", "link", "add", f"to{number}", "type", "veth", *peer], check=True
                )
            client.run("ip", "link", "set", f"to{number}", "master", "wire", "up")
            words = f"address add {address}/{length} dev eth0 nodad\nlink set eth0 up\n"
            place.run("ip", "-b", "-", given=words)
            place.run("ln", "-s", "/bin/true", "/usr/local/sbin/systemd-run")
            with place.network():
                listener = opened.enter_context(socket.create_server(("", PORT), family=family))
            listener.settimeout(20)
            hosts.append(Host(place, address, f"{prefix}100", listener, opened))
        hosts[0].take(client)
        yield client, hosts[0], hosts[1]


def works(near: socket.socket, far: socket.socket) -> bool:
    text = bytes(30_000)
    for sender, receiver in ((near, far), (far, near)):
        sender.sendall(text)
        with receiver.makefile("rb") as stream:
            if stream.read(len(text)) != text:
                return False
    return True


def settings_of(*hosts: Host) -> list[list[str]]:
    """Without the routes of the virtual address and of links, which the kernel makes."""
    found = (host.place.run("sh", "-c", SETTINGS).stdout.splitlines() for host in hosts)
    return [[line for line in lines if "proto kernel" not in line] for lines in found]


@pytest.mark.exhaustive
def test_connections_outlive_the_move_of_the_virtual_ip(network: tuple[Cell, Host, Host]) -> None:
    client, holder, heir = network
    virtual, before = holder.virtual, settings_of(holder, heir)
    old = [holder.connect(place, virtual) for place in (client, heir.place)]
    old.append(holder.connect(client, holder.address))
    heir.drain("begin", seconds=60, refuses=False, keeps=False, passes_to=holder.address)
    holder.drain("begin", seconds=60, refuses=True, keeps=True, passes_to=None)
    old.append(holder.connect(client, virtual))
    holder.place.run("ip", "address", "delete", virtual, "dev", "eth0")
    heir.take(client)

    new = [heir.connect(place, virtual) for place in (client, heir.place)]
    holder.place.run("ip", "neighbour", "flush", "all")  # its questions must not announce it
    old[0][1].sendall(b"!")
    assert old[0][0].recv(1) == b"!"
    new.append(heir.connect(client, virtual))
    heir.drain("begin", seconds=60, refuses=False, keeps=False, passes_to=None)  # a second run
    assert all(works(*ends) for ends in (*old, *new))
    assert holder.drain("count") == {"sessions": len(old), "listening": True, "has_nft": True}
    for place in (client, holder.place):
        with pytest.raises(ConnectionRefusedError):
            holder.connect(place, holder.address)
    holder.drain("admit_root")
    assert works(*holder.connect(holder.place, holder.address))
    with pytest.raises(ConnectionRefusedError):
        holder.connect(client, holder.address)

    holder.drain("end")
    holder.drain("admit_root")  # without a drain, it refuses nobody
    heir.drain("end")
    assert all(works(*ends) for ends in (*new, holder.connect(client, holder.address)))
    assert settings_of(holder, heir) == before
