"""The write outage of a major upgrade and of its rollback, while a client writes."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
import yaml
from measures import Measure, note, run, seconds
from quickstart import PGSTEAD, stack

from pgstead.drills.judge import gaps, rows
from pgstead.drills.ledger import Work
from pgstead.drills.table import Table
from pgstead.drills.workload import Client, Style, numbering

PROGRAMS = {15: Path("/usr/lib/postgresql/15"), 17: Path(sys.prefix) / "postgresql-17"}
SCALE = 67
"""Of pgbench: 1 GB."""

TABLES = 10_000
WRITER = Style("writer", Work.WRITE, connect_timeout=3.0, pause=0.01)
NUMBERS = numbering()


def ask_for(file: Path, version: int, *, fallback: bool = False) -> None:
    """Change the stack file."""
    content = yaml.safe_load(file.read_text())
    content["platform"] = {"kind": "local", "binaries": {"postgresql": f"{file.parent}/pg-*/bin"}}
    content["cluster"]["postgres"] |= {
        "version": version,
        "upgrade": {"fallback": fallback and "1d"},
        "parameters": {"max_locks_per_transaction": 256},  # pg_dump locks every table
    }
    file.write_text(yaml.safe_dump(content))


@contextmanager
def old_cluster() -> Iterator[tuple[Path, str]]:
    """The quickstart with PostgreSQL 15: its file, and how to connect."""
    with stack() as file:
        for version, place in PROGRAMS.items():
            (file.parent / f"pg-{version}").symlink_to(place)
        ask_for(file, 15)
        seconds([PGSTEAD, "up", file, "--yes"])
        uri = seconds([PGSTEAD, "dsn", file])[1].strip()
        Table([uri]).make()
        yield file, uri


def outage(file: Path, uri: str, *words: str) -> float:
    """The longest time without a confirmed row during `pgstead upgrade`. No row may be lost."""
    seconds([PGSTEAD, "status", file, "--wait", "120"])
    client = Client(WRITER, [uri], NUMBERS)
    client.start()
    try:
        seconds([PGSTEAD, "upgrade", file, "--yes", *words])
    finally:
        client.end()
        client.join()
    log = client.log()
    longest = max(b - a for a, b in gaps(log.attempts, log.attempts[0].sent, time.monotonic()))
    if lost := rows([log], Table([uri]).rows()).lost:
        raise SystemExit(f"{len(lost)} confirmed rows were lost")
    note(f"{' '.join(('upgrade', *words))}: {longest:.1f} s, no confirmed row lost")
    return longest


def measure(rounds: int = 1) -> list[Measure]:
    """All of it; nothing without both versions."""
    if not all(place.is_dir() for place in PROGRAMS.values()):
        note("upgrade: skipped, PostgreSQL 15 and 17 are not both installed")
        return []
    kept, back, plain = [], [], []
    for _ in range(rounds):
        with old_cluster() as (file, uri):
            seconds(["pgbench", "--initialize", "--quiet", f"--scale={SCALE}", uri])
            ask_for(file, 17, fallback=True)
            kept.append(outage(file, uri))
            back.append(outage(file, uri, "--back"))
            ask_for(file, 17)
            plain.append(outage(file, uri))
    with old_cluster() as (file, uri):
        with psycopg.connect(uri, autocommit=True) as session:
            for number in range(TABLES):
                session.execute(f"CREATE TABLE t{number} (id int PRIMARY KEY)".encode())
        ask_for(file, 17)
        many = outage(file, uri)
    return [
        Measure("major upgrade of 1 GB: write outage", tuple(plain), limit=6),
        Measure("major upgrade of 1 GB with a fallback: write outage", tuple(kept)),
        Measure("rollback: write outage", tuple(back), limit=8),
        Measure(f"major upgrade of {TABLES} tables: write outage", (many,)),
    ]


if __name__ == "__main__":
    run(__doc__, measure, rounds=1)
