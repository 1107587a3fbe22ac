"""pgbench, alone or taking turns between several ways to one server."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from subprocess import PIPE, STDOUT

import psycopg
from common import DEADLINE, Effort
from psycopg.conninfo import conninfo_to_dict, make_conninfo

SCALE = 8
"""Of pgbench's tables: 120 MB."""

TURN = 0.25
"""Seconds for which one way runs before the next."""

READS = ("--select-only", "--client=8", "--jobs=2")
CONNECTIONS = (*READS, "--connect")
WRITES = ("--builtin=simple-update", "--client=32", "--jobs=2")
ONE_INSERT = (f"--file={Path(__file__).with_name('insert.sql')}",)


@dataclass(frozen=True)
class Server:
    """A way to PostgreSQL."""

    dsn: str = field(repr=False)

    def start(self, *words: str) -> subprocess.Popen[str]:
        """The password stays out of pgbench's arguments."""
        options, environment = conninfo_to_dict(self.dsn), dict(os.environ)
        if "password" in options:
            environment["PGPASSWORD"] = str(options.pop("password"))
        argv = ["pgbench", *words, make_conninfo("", **options)]
        return subprocess.Popen(argv, env=environment, stdout=PIPE, stderr=STDOUT, text=True)

    def fill(self, scale: int) -> None:
        output(self.start("--initialize", "--quiet", f"--scale={scale}"))

    def rate(self, workload: Sequence[str], seconds: int) -> float:
        """Transactions a second."""
        said = output(self.start("--no-vacuum", f"--time={seconds}", *workload))
        return float(re.findall(r"tps = (\S+)", said)[0])


def output(client: subprocess.Popen[str]) -> str:
    try:
        said = client.communicate(timeout=DEADLINE)[0]
    finally:
        client.kill()
    if client.returncode:
        raise RuntimeError(f"pgbench exited with {client.returncode}:\n{said[-2000:]}")
    return said


@contextmanager
def filled(server: Server, effort: Effort) -> Iterator[None]:
    """The server has pgbench's tables, and has read them once."""
    server.fill(effort.size(SCALE))
    with psycopg.connect(server.dsn) as session:
        session.execute("SET enable_seqscan = off")
        session.execute("SELECT sum(abalance) FROM pgbench_accounts WHERE aid > 0")
    yield
    output(server.start("--initialize", "--init-steps=d"))


def alternating(
    servers: Mapping[str, Server], workload: Sequence[str], seconds: int
) -> dict[str, float]:
    """Transactions a second by each way, whose pgbench runs while the others are stopped.

    Separate runs would differ by more than the ways do. The sessions stay open: a new one is slow
    until it has mapped the buffers that it uses.
    """
    clients, ran = {}, dict.fromkeys(servers, 0.0)
    try:
        for way, server in servers.items():
            clients[way] = server.start("-n", f"--time={seconds * len(servers)}", *workload)
            clients[way].send_signal(signal.SIGSTOP)
        while active := {way: one for way, one in clients.items() if one.poll() is None}:
            for way, client in active.items():
                began = time.perf_counter()
                client.send_signal(signal.SIGCONT)
                with suppress(subprocess.TimeoutExpired):
                    client.wait(TURN)
                client.send_signal(signal.SIGSTOP)
                ran[way] += time.perf_counter() - began
    finally:
        for client in clients.values():
            client.kill()
    return {
        way: int(re.findall(r"processed: (\d+)", output(client))[0]) / ran[way]
        for way, client in clients.items()
    }
