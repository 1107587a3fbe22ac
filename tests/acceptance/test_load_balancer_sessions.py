"""What happens to clients while their server is down, with each release of HAProxy."""

from __future__ import annotations

import re
import select
import socket
import socketserver
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from pgstead.render import render
from pgstead.waiting import wait
from support import debian

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]

FILES = Path(__file__).parents[1] / "golden/quickstart/load-balancer-1/etc/haproxy"
ADDRESS = "127.77.0.1"


@contextmanager
def sent(path: Path, line: str) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX) as client:
        client.settimeout(30)
        client.connect(str(path))
        client.sendall(f"{line}\n".encode())
        yield client


def configure(folder: Path, server: int, checked: int) -> None:
    """pgstead's defaults and script, with one server whose checks need no Patroni."""
    script = render(
        "pgstead.agent", "load_balancer/sessions.lua.j2", admin_socket=f"{folder}/admin", cut=True
    )
    (folder / "sessions.lua").write_text(script)
    (defaults,) = re.findall(r"(?s)\ndefaults\n.*?\n\n", (FILES / "haproxy.cfg").read_text())
    (folder / "haproxy.cfg").write_text(
        f"""global
  stats socket {folder}/admin level admin
  lua-load {folder}/sessions.lua
{defaults}
backend checks
  server leader {ADDRESS}:{checked} check inter 1h downinter 1h fastinter 1h
listen primary
  timeout connect 5s
  bind {folder}/primary
  server leader {ADDRESS}:{server} track checks/leader
"""
    )


@pytest.mark.parametrize("suite", ["installed", "trixie", "sid"])
def test_also_a_client_whose_server_has_not_accepted_yet(own_folder: Path, suite: str) -> None:
    words = ["/usr/sbin/haproxy"] if suite == "installed" else debian.haproxy(suite)
    with ExitStack() as opened:

        def send(name: str, text: str) -> socket.socket:
            return opened.enter_context(sent(own_folder / name, text))

        def sessions() -> int:
            with suppress(OSError), send("admin", "show sess").makefile() as answer:
                return answer.read().count("srv=leader")
            return -1

        server = opened.enter_context(socket.create_server((ADDRESS, 0), backlog=0))
        checked = opened.enter_context(socket.create_server((ADDRESS, 0)))
        configure(own_folder, server.getsockname()[1], checked.getsockname()[1])
        haproxy = subprocess.Popen([*words, "-db", "-f", own_folder / "haproxy.cfg"])
        opened.callback(opened.enter_context(haproxy).kill)
        wait(lambda: sessions() == 0, deadline=30, what="HAProxy")
        established = send("primary", "fills the server's queue, so that it drops further packets")
        wait(lambda: sessions() == 1, deadline=30, what="a session")
        connecting = send("primary", "hello")
        wait(lambda: sessions() == 2, deadline=30, what="another session")
        send("admin", "set server checks/leader health down")
        assert established.recv(1) == b""
        assert suite == "installed" or sessions() >= 1, "it has waited for the other session"
        assert connecting.recv(1) == b""
        wait(lambda: sessions() == 0, deadline=30, what="both sessions to be gone")


# The pooler's script calls `writers_wait` once in each look for a leader.
COUNTER = """
local looks, is_held = 0, true
function writers_wait() looks = looks + 1; return is_held end
core.register_cli({ "looks" }, "", function(applet) applet:send(looks .. "\\n") end)
core.register_cli({ "release" }, "", function() is_held = false end)
"""

POOLERS_WAY = """global
  stats socket {folder}/admin level admin
  lua-load {folder}/counter.lua
  lua-load {folder}/pooler.lua
defaults
  timeout connect 5s
  timeout client 5m
  timeout server 5m
backend primary
  server leader {address}:{port} check inter 1h
frontend pooler
  bind {folder}/pooler
  tcp-request inspect-delay 5m
  tcp-request content lua.await_leader
  default_backend primary
frontend pooler_pause
  bind {folder}/pause
  tcp-request content use-service lua.pooler_pause
"""


class Leader(socketserver.ThreadingTCPServer):
    """It takes `delay` seconds to answer, and keeps what it was asked."""

    daemon_threads, request_queue_size = True, socket.SOMAXCONN

    def __init__(self, delay: float) -> None:
        super().__init__((ADDRESS, 0), socketserver.BaseRequestHandler)
        self.delay, self.questions = delay, list[bytes]()

    def finish_request(self, request: socket.socket, _address: object) -> None:
        with suppress(OSError):
            if question := request.recv(100):
                self.questions.append(question)
                time.sleep(self.delay)
                request.sendall(b"N")


def looks(folder: Path) -> int:
    with suppress(OSError), sent(folder / "admin", "looks") as admin:
        return int(admin.recv(100))
    return 0


@contextmanager
def held_pools(folder: Path, suite: str, leader: Leader) -> Iterator[list[socket.socket]]:
    """A hundred logins, which wait until HAProxy is told `release`."""
    words = ["/usr/sbin/haproxy"] if suite == "installed" else debian.haproxy(suite)
    values = {"socket": f"{folder}/pause", "checked": "primary"}
    script = render("pgstead.agent", "load_balancer/pooler.lua.j2", **values)
    (folder / "pooler.lua").write_text(script)
    (folder / "counter.lua").write_text(COUNTER)
    text = POOLERS_WAY.format(folder=folder, address=ADDRESS, port=leader.server_address[1])
    (folder / "haproxy.cfg").write_text(text)
    with leader, ExitStack() as opened:
        threading.Thread(target=leader.serve_forever).start()
        opened.callback(leader.shutdown)
        haproxy = subprocess.Popen([*words, "-db", "-f", folder / "haproxy.cfg"])
        opened.callback(opened.enter_context(haproxy).kill)
        wait(lambda: looks(folder), deadline=30, what="HAProxy")
        yield [opened.enter_context(sent(folder / "pooler", "login")) for _ in range(100)]


@pytest.mark.parametrize("suite", ["installed", "trixie"])
def test_the_waiting_connections_of_many_pools_share_their_looks(
    own_folder: Path, suite: str
) -> None:
    began = time.monotonic()
    with held_pools(own_folder, suite, Leader(0)) as pools:
        wait(lambda: looks(own_folder) > 1000, deadline=60, what="many looks")
        # Each second has 100 shared looks, and 2 of each connection's own.
        assert looks(own_folder) < (time.monotonic() - began + 1) * (110 + 2 * len(pools))
        with sent(own_folder / "admin", "release"):
            assert [pool.recv(1) for pool in pools] == [b"N"] * len(pools)


@pytest.mark.parametrize("suite", ["installed", "trixie"])
def test_many_pools_share_their_questions_to_a_slow_leader(own_folder: Path, suite: str) -> None:
    leader = Leader(0.5)
    with held_pools(own_folder, suite, leader) as pools, sent(own_folder / "admin", "release"):
        assert [pool.recv(1) for pool in pools] == [b"N"] * len(pools)
    assert leader.questions.count(b"login\n") == len(pools)
    assert len(leader.questions) < len(pools) + 20


@pytest.mark.parametrize("suite", ["installed", "trixie", "sid"])
def test_no_pool_stays_with_a_dead_leader(own_folder: Path, suite: str) -> None:
    leader = Leader(0)
    with ExitStack() as opened:
        dead = opened.enter_context(socket.create_server((ADDRESS, 0), backlog=0))
        opened.enter_context(socket.create_connection(dead.getsockname()))  # it drops all others
        pools = opened.enter_context(held_pools(own_folder, suite, leader))

        def tell(line: str) -> str:
            with sent(own_folder / "admin", line) as admin, admin.makefile() as answer:
                return answer.read()

        def lead(port: int) -> None:
            tell(f"set server primary/leader addr {ADDRESS} port {port}")
            wait(lambda: f" {port} " in tell("show servers state"), deadline=30, what="the port")

        lead(dead.getsockname()[1])
        tell("release")
        before = looks(own_folder)
        wait(lambda: looks(own_folder) > before + 150, deadline=60, what="several questions")
        lead(leader.server_address[1])
        for _ in range(3):
            assert opened.enter_context(sent(own_folder / "pooler", "later")).recv(1) == b"N"
        wait(lambda: leader.questions.count(b"login\n") == len(pools), deadline=3, what="all pools")


class StoppingLeader(Leader):
    """Once it has been watched for `age` seconds, it ends its sessions and refuses logins."""

    def __init__(self, age: float) -> None:
        super().__init__(0)
        self.age, self.stopped, self.silent = age, threading.Event(), list[socket.socket]()

    def stop(self) -> None:
        for session in self.silent:
            with suppress(OSError):
                session.shutdown(socket.SHUT_RDWR)
        self.stopped.set()

    def finish_request(self, request: socket.socket, _address: object) -> None:
        if not select.select([request], [], [], 0.5)[0] and not self.stopped.is_set():
            self.silent.append(request)
            if len(self.silent) == 1:
                threading.Timer(self.age - 0.5, self.stop).start()
        with suppress(OSError):
            if question := request.recv(100):
                self.questions.append(question)
                refused = self.stopped.is_set() and b"user" in question
                request.sendall(b"EC57P03" if refused else b"N")


@pytest.mark.parametrize("suite", ["installed", "trixie", "sid"])
@pytest.mark.parametrize("age", [2, 4.95], ids=["amid a watch", "as a watch ends"])
def test_no_login_reaches_a_leader_that_stops(own_folder: Path, suite: str, age: float) -> None:
    leader = StoppingLeader(age)
    with held_pools(own_folder, suite, leader), sent(own_folder / "admin", "release"):
        assert leader.stopped.wait(30)
        wait(lambda: b"user" in leader.questions[-1], deadline=3, what="a doubt")
        before = len(leader.questions)
        with sent(own_folder / "pooler", "later"):
            wait(lambda: len(leader.questions) > before + 10, deadline=30, what="more questions")
        assert b"later\n" not in leader.questions
