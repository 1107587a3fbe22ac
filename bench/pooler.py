"""What short connections cost the servers: through the load balancer, and through its pooler."""

from __future__ import annotations

import json
import shutil
from concurrent.futures import ThreadPoolExecutor

import psutil
import psycopg
from measures import Measure, note, ratio, run, seconds
from quickstart import PGSTEAD, stack

CONNECTIONS, CLIENTS = 800, 8
SERVERS = ("postgres", "haproxy", "pgbouncer")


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


def measure(rounds: int = 3) -> list[Measure]:
    """All of it; nothing without PgBouncer."""
    if shutil.which("pgbouncer", path="/usr/sbin:/usr/bin") is None:
        note("pooler: skipped, pgbouncer is not installed")
        return []
    direct, pooled = [], []
    with stack(load_balancer={"pooler": {"mode": "transaction"}}) as file:
        seconds([PGSTEAD, "up", file, "--yes"])
        name = json.loads(seconds([PGSTEAD, "status", file, "--format", "json"])[1])["name"]
        plain, through = (
            seconds([PGSTEAD, "dsn", file, *words])[1].strip() for words in ([], ["--pooled"])
        )
        for number in range(1, rounds + 1):
            direct.append(cost(name, plain))
            pooled.append(cost(name, through))
            note(f"round {number} of {rounds}: {direct[-1]:.1f} ms, pooled {pooled[-1]:.1f} ms")
    one = Measure("a short connection: servers' processor time", tuple(direct), "ms")
    other = Measure("a short connection through the pooler: processor time", tuple(pooled), "ms")
    return [one, other, ratio("pooled connections to direct ones", other, one, 0.34)]


if __name__ == "__main__":
    run(__doc__, measure, rounds=3)
