"""Moving a database into a cluster: `pgstead import`, and pg_dump with pg_restore."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import count, cycle, pairwise
from pathlib import Path

import psycopg
from common import PGSTEAD, Effort, pgstead, timed
from figures import OURS, PEER, Sample
from upgrade import NEW, PROGRAMS, cluster_of, plain_server

SCALE = 34
"""Of pgbench: 500 MB."""


def measure(effort: Effort) -> Iterator[Sample]:
    scale = effort.size(SCALE)
    for _ in range(effort.rounds):
        with plain_server(scale) as source, cluster_of(NEW) as file:
            with psycopg.connect(source.uri) as session:
                session.execute("CREATE TABLE ledger (id bigint PRIMARY KEY)")
            by_hand = dump_and_restore(file, source.uri)
            yield "import", PEER, by_hand
            yield "cut-over", PEER, by_hand
            pgstead("status", file, "--wait", "120")
            (url := file.parent / "url").write_text(source.uri)
            yield "import", OURS, timed(PGSTEAD, "import", file, "--yes", "--source-file", url)[0]
            yield "cut-over", OURS, cut_over(file, source.uri, scale)


def dump_and_restore(file: Path, old: str) -> float:
    """Seconds for both, with all cores. The cluster is empty again afterwards."""
    new, dump = pgstead("dsn", file, "--for", "dump"), file.parent / "dump"
    programs, jobs = PROGRAMS[NEW] / "bin", f"--jobs={os.cpu_count()}"
    took = timed(programs / "pg_dump", "-Fd", "-Z0", jobs, "-f", dump, old)[0]
    took += timed(programs / "pg_restore", "--no-owner", jobs, "-d", new, dump)[0]
    tables = ", ".join(f"pgbench_{name}" for name in ("accounts", "branches", "history", "tellers"))
    with psycopg.connect(new) as session:
        session.execute(f"DROP TABLE ledger, {tables}")
    return took


def cut_over(file: Path, old: str, scale: int) -> float:
    """The longest time without a confirmed write while they move to the cluster."""
    new = pgstead("dsn", file)
    confirmed: dict[int, float] = {}
    numbers, moved, over = count(1), threading.Event(), threading.Event()

    def write() -> None:
        for uri in cycle((old, new)):
            with suppress(psycopg.Error), psycopg.connect(uri, autocommit=True) as session:
                while not over.wait(0.01):
                    number = next(numbers)
                    session.execute(
                        "WITH noted AS (INSERT INTO ledger VALUES (%s)) UPDATE pgbench_accounts"
                        " SET abalance = abalance + 1 WHERE aid = %s",
                        [number, number * 7919 % (scale * 100_000)],
                    )
                    confirmed[number] = time.monotonic()
                    if uri == new:
                        moved.set()
            if over.wait(0.05):
                return

    writer = threading.Thread(target=write)
    writer.start()
    try:
        # The source takes neither TLS nor passwords, which only --force accepts.
        pgstead("import", file, "--yes", "--cut-over", "--force")
        if not moved.wait(60):
            raise RuntimeError("writes did not continue on the cluster")
    finally:
        over.set()
        writer.join()
    with psycopg.connect(new) as session:
        if lost := confirmed.keys() - {one for (one,) in session.execute("SELECT id FROM ledger")}:
            raise RuntimeError(f"{len(lost)} confirmed rows were lost")
    return max(late - early for early, late in pairwise(confirmed.values()))
