"""The `sitecustomize` with which Patroni starts."""

import subprocess
import sys
from pathlib import Path

from pgstead import agent

CONNECT = """
import os, socket
with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as client:
    client.connect(server.getsockname())
    print(bool(client.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)))
with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
    server.bind("socket")
    server.listen()
    client.connect("socket")
print(os.environ.get("PYTHONPATH"))
"""


def test_tcp_sends_at_once_and_no_child_inherits_that(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(agent.source("patroni/customization.py"))
    argv, environment = [sys.executable, "-c", CONNECT], {"PYTHONPATH": str(tmp_path)}
    said = subprocess.check_output(argv, cwd=tmp_path, env=environment, text=True)
    assert said.split() == ["True", "None"]
