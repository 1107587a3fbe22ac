"""A server that goes down leaves no client hanging, with each release of HAProxy."""

from __future__ import annotations

import re
import socket
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from pgstead.render import render
from pgstead.waiting import wait
from support import debian

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]

FILES = Path(__file__).parents[1] / "golden/quickstart/load-balancer-1/etc/haproxy"
ADDRESS = "127.77.0.1"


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
            client = opened.enter_context(socket.socket(socket.AF_UNIX))
            client.settimeout(30)
            client.connect(str(own_folder / name))
            client.sendall(f"{text}\n".encode())
            return client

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
