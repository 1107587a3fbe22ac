"""The write outage of a major upgrade and of its rollback, while a client writes.

With `--sizes` as the first argument, only whether the outage grows with the data.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
import yaml
from measures import Measure, note, ratio, run, seconds
from quickstart import PGSTEAD, stack

from pgstead.drills.judge import gaps, rows
from pgstead.drills.ledger import Work
from pgstead.drills.table import Table
from pgstead.drills.workload import Client, Style, numbering

PROGRAMS = {
    15: Path("/usr/lib/postgresql/15"),
    17: Path(sys.prefix) / "postgresql-17",
    18: Path(sys.prefix) / "postgresql-18",
}
SCALE = 67
"""Of pgbench: 1 GB."""

SIZES = {"100 MB": 7, "5 GB": 335}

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
def old_cluster(version: int = 15) -> Iterator[tuple[Path, str]]:
    """The quickstart with that version of PostgreSQL: its file, and how to connect."""
    with stack() as file:
        for one, place in PROGRAMS.items():
            if place.is_dir():
                (file.parent / f"pg-{one}").symlink_to(place)
        ask_for(file, version)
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


def has(old: int, new: int) -> bool:
    """Whether both versions are installed; says so if not."""
    if not (found := PROGRAMS[old].is_dir() and PROGRAMS[new].is_dir()):
        note(f"upgrade: skipped, PostgreSQL {old} and {new} are not both installed")
    return found


def by_size(rounds: int) -> list[Measure]:
    """From 17 to 18, with little and with much data. pgbench fills its tables by COPY."""
    if not has(17, 18):
        return []
    outages: dict[str, list[float]] = {size: [] for size in SIZES}
    for _ in range(rounds):
        for size, scale in SIZES.items():
            with old_cluster(17) as (file, uri):
                seconds(["pgbench", "--initialize", "--quiet", f"--scale={scale}", uri])
                ask_for(file, 18)
                outages[size].append(outage(file, uri))
    small, large = (
        Measure(f"major upgrade from 17 to 18 of {size}: write outage", tuple(values))
        for size, values in outages.items()
    )
    return [small, large, ratio("write outage, 5 GB to 100 MB", large, small, 1.3)]


def measure(rounds: int = 1) -> list[Measure]:
    """All of it."""
    return [*by_size(rounds), *with_rollback(rounds)]


def with_rollback(rounds: int) -> list[Measure]:
    """From 15 to 17: with and without a fallback, and with many tables."""
    if not has(15, 17):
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
    only_sizes = sys.argv[1:2] == ["--sizes"] and sys.argv.pop(1)
    run(__doc__, by_size if only_sizes else measure, rounds=1)
