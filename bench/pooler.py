"""What the three ways to the leader cost: for short transactions, and for short connections."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import psutil
import psycopg
from measures import Measure, note, ratio, run, seconds
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from quickstart import PGSTEAD, stack
from speed import BALANCED, POOLED, READ_ONLY, Server, alternating, paired

from pgstead.waiting import wait

CONNECTIONS, CLIENTS = 800, 8
SERVERS = ("postgres", "haproxy", "pgbouncer")
SECONDS = 2
"""For which each way runs in a round."""

DIRECT = "direct"
STRAIGHT = "pooler straight to the leader"
"""A yardstick, which cannot fail over."""


def spent(name: str) -> float:
    """Seconds of processor time that the stack's servers have used, ended sessions included."""
    found: dict[int, float] = {}
    for process in psutil.process_iter():
        try:
            if process.name() in SERVERS and f"/{name}-" in " ".join(process.cmdline()):
                for one in (process, *process.children(recursive=True)):
                    times = one.cpu_times()
                    ended = times.children_user + times.children_system
                    found[one.pid] = times.user + times.system + ended
        except psutil.Error:
            continue
    return sum(found.values())


def cost(name: str, uri: str) -> float:
    """Milliseconds of processor time for each connection with one query."""

    def connect(_: int) -> None:
        with psycopg.connect(uri) as client:
            client.execute("select 1")

    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(connect, range(CLIENTS * 4)))  # fills the pool
        before = spent(name)
        list(pool.map(connect, range(CONNECTIONS)))
    return 1000 * (spent(name) - before) / CONNECTIONS


@contextmanager
def other_pooler(file: Path, name: str, pooled: str, to: str, port: int) -> Iterator[str]:
    """A PgBouncer like the stack's, on that port, which leads to the server `to`."""
    running = next(
        one
        for one in psutil.process_iter(["name", "cmdline"])
        if one.info["name"] == "pgbouncer" and f"/{name}-" in " ".join(one.info["cmdline"])
    )
    with psycopg.connect(to) as client:
        place = f"host={client.info.host} port={client.info.port}"
    settings, host = file.with_name(f"{port}.ini"), conninfo_to_dict(pooled)["host"]
    given = Path(running.cmdline()[-1]).read_text().splitlines()
    # A section that begins again loses its values, so these lines must continue [pgbouncer].
    lines = [
        *(line for line in given if not line.endswith("peers.ini")),
        f"listen_addr = {host}",
        f"listen_port = {port}",
        f"[databases]\n* = {place}\n",
    ]
    settings.write_text("\n".join(lines))
    dsn, user = make_conninfo(pooled, port=port), running.uids().real
    with subprocess.Popen([running.exe(), settings], user=user) as process:
        try:
            wait(lambda: pq.PGconn.ping(dsn.encode()) == pq.Ping.OK, deadline=30, what="PgBouncer")
            yield dsn
        finally:
            process.kill()


def transactions(file: Path, name: str, rounds: int) -> list[Measure]:
    """Read-only pgbench by each way, as a share of the direct way's speed in the same round."""

    def dsn(*words: str) -> str:
        return seconds([PGSTEAD, "dsn", file, "--with-password", *words])[1].strip()

    ways = {DIRECT: dsn("--direct"), BALANCED: dsn(), POOLED: dsn("--pooled")}
    admin, port = dsn("--admin"), int(str(conninfo_to_dict(ways[POOLED])["port"]))
    Server(ways[BALANCED], admin).fill(1)
    with other_pooler(file, name, ways[POOLED], ways[DIRECT], port + 1) as straight:
        ways[STRAIGHT] = straight
        servers = {way: Server(one, admin) for way, one in ways.items()}
        done = [alternating(servers, READ_ONLY, SECONDS) for _ in range(rounds)]
    rates = {way: [one[way] for one in done] for way in ways}
    aims = {BALANCED: None, POOLED: 0.7, STRAIGHT: None}
    return [
        Measure(f"{READ_ONLY}: {DIRECT}", tuple(rates[DIRECT]), "/s"),
        *(
            Measure(f"{READ_ONLY}: {way}", paired(rates[way], rates[DIRECT]), "x", least=aim)
            for way, aim in aims.items()
        ),
    ]


def measure(rounds: int = 3) -> list[Measure]:
    """All of it; nothing without PgBouncer."""
    if shutil.which("pgbouncer", path="/usr/sbin:/usr/bin") is None:
        note("pooler: skipped, pgbouncer is not installed")
        return []
    balanced, pooled = [], []
    with stack(load_balancer={"pooler": {"mode": "transaction"}}) as file:
        seconds([PGSTEAD, "up", file, "--yes"])
        name = json.loads(seconds([PGSTEAD, "status", file, "--format", "json"])[1])["name"]
        plain, through = (
            seconds([PGSTEAD, "dsn", file, *words])[1].strip() for words in ([], ["--pooled"])
        )
        for number in range(1, rounds + 1):
            balanced.append(cost(name, plain))
            pooled.append(cost(name, through))
            note(f"round {number} of {rounds}: {balanced[-1]:.1f} ms, pooled {pooled[-1]:.1f} ms")
        speeds = transactions(file, name, rounds)
    one = Measure("a short connection: servers' processor time", tuple(balanced), "ms")
    other = Measure("a short connection through the pooler: processor time", tuple(pooled), "ms")
    return [one, other, ratio("pooled connections to those without", other, one, 0.34), *speeds]


if __name__ == "__main__":
    run(__doc__, measure, rounds=3)
