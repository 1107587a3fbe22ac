"""How long an import of 2 GB takes, and the write outage of its cut-over and of the return."""

from __future__ import annotations

import os
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count, cycle, pairwise
from pathlib import Path

import psycopg
from measures import Measure, note, run, seconds
from quickstart import PGSTEAD, stack
from upgrade import PROGRAMS, ask_for, has

SCALE = 134
"""Of pgbench: 2 GB."""

USER = "postgres" if os.geteuid() == 0 else None


@contextmanager
def source(folder: Path) -> Iterator[str]:
    """PostgreSQL 15 with pgbench's tables; the URI of their owner, who is no superuser."""
    home, programs = folder / "source", PROGRAMS[15] / "bin"
    home.mkdir()
    home.chmod(0o777)

    def call(program: str, *words: object) -> None:
        argv = [str(one) for one in (programs / program, *words, "-D", home / "data")]
        subprocess.run(argv, capture_output=True, check=True, cwd="/", user=USER)

    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    call("initdb", "--locale=C.UTF-8", "-Atrust", "-Upostgres")
    settings = f"-p {port} -h 127.0.0.1 -k '' -c wal_level=logical"
    call("pg_ctl", "-l", home / "log", "-o", settings, "start")
    try:
        with psycopg.connect(f"postgresql://postgres@127.0.0.1:{port}", autocommit=True) as server:
            server.execute("CREATE ROLE app LOGIN REPLICATION")
            server.execute("CREATE DATABASE app OWNER app")
        uri = f"postgresql://app@127.0.0.1:{port}/app"
        seconds(["pgbench", "--initialize", "--quiet", f"--scale={SCALE}", uri])
        with psycopg.connect(uri, autocommit=True) as session:
            session.execute("CREATE TABLE ledger (id bigint PRIMARY KEY)")
        yield uri
    finally:
        call("pg_ctl", "-m", "immediate", "stop")


def outage(file: Path, old: str, new: str, first: int, *words: str) -> float:
    """The longest time without a confirmed write while they move from `old` to `new`."""
    confirmed: dict[int, float] = {}
    numbers, moved, over = count(first), threading.Event(), threading.Event()

    def write() -> None:
        for uri in cycle((old, new)):
            with suppress(psycopg.Error), psycopg.connect(uri, autocommit=True) as session:
                while not over.wait(0.01):
                    number = next(numbers)
                    session.execute(
                        "WITH noted AS (INSERT INTO ledger VALUES (%s)) UPDATE pgbench_accounts"
                        " SET abalance = abalance + 1 WHERE aid = %s",
                        [number, number * 7919 % (SCALE * 100_000)],
                    )
                    confirmed[number] = time.monotonic()
                    if uri == new:
                        moved.set()
            if over.wait(0.05):
                return

    writer = threading.Thread(target=write)
    writer.start()
    try:
        took = seconds([PGSTEAD, "import", file, "--yes", *words])[0]
        if not moved.wait(60):
            raise SystemExit("writes did not go on")
    finally:
        over.set()
        writer.join()
    with psycopg.connect(new) as session:
        if lost := confirmed.keys() - {one for (one,) in session.execute("SELECT id FROM ledger")}:
            raise SystemExit(f"{len(lost)} confirmed rows were lost")
    longest = max(late - early for early, late in pairwise(confirmed.values()))
    note(f"import {words[0]}: {took:.0f} s, outage {longest:.1f} s, 0 of {len(confirmed)} lost")
    return longest


def measure(rounds: int = 1) -> list[Measure]:
    """From 15 into the quickstart with 17, and back."""
    if not has(15, 17):
        return []
    copies, cut_overs, returns = [], [], []
    for _ in range(rounds):
        with stack() as file, source(file.parent) as old:
            (file.parent / "pg-17").symlink_to(PROGRAMS[17])
            ask_for(file, 17)
            seconds([PGSTEAD, "up", file, "--yes"])
            new = seconds([PGSTEAD, "dsn", file])[1].strip()
            (url := file.parent / "url").write_text(old)
            copies.append(seconds([PGSTEAD, "import", file, "--yes", "--source-file", url])[0])
            # The source takes neither TLS nor passwords.
            cut_overs.append(outage(file, old, new, 1, "--cut-over", "--force"))
            returns.append(outage(file, new, old, 1 << 30, "--back"))
    return [
        Measure("import of 2 GB: copy and compare", tuple(copies)),
        Measure("import of 2 GB: write outage of the cut-over", tuple(cut_overs), limit=2),
        Measure("import of 2 GB: write outage of the return", tuple(returns)),
    ]


if __name__ == "__main__":
    run(__doc__, measure, rounds=1)
