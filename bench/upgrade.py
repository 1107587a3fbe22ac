"""The write outage of a major upgrade: of a cluster by pgstead, and of one server by hand."""

from __future__ import annotations

import shutil
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import psycopg
import yaml
from common import USER, Effort, pgstead, quickstart, scratch_folder, timed
from figures import OURS, PEER, Sample
from pgbench import Server

from pgstead.drills.judge import gaps, rows
from pgstead.drills.ledger import Work
from pgstead.drills.table import Table
from pgstead.drills.workload import Client, Style, numbering
from pgstead.waiting import wait

OLD, NEW = 15, 17
PROGRAMS = {OLD: Path("/usr/lib/postgresql/15"), NEW: Path(sys.prefix) / "postgresql-17"}
SCALE = 67
"""Of pgbench: 1 GB."""

WRITER = Style("writer", Work.WRITE, connect_timeout=3.0, pause=0.01)


def measure(effort: Effort) -> Iterator[Sample]:
    scale = effort.size(SCALE)
    for _ in range(effort.rounds):
        with plain_server(scale) as server:
            server.initialize(NEW)
            yield "upgrade", PEER, outage(server.uri, server.upgrade)
        with cluster_of(OLD) as file:
            Server(uri := pgstead("dsn", file)).fill(scale)
            pgstead("status", file, "--wait", "120")
            ask_for(file, NEW)
            yield "upgrade", OURS, outage(uri, partial(pgstead, "upgrade", file, "--yes"))


def outage(uri: str, work: Callable[[], object]) -> float:
    """The longest time without a confirmed row during the work. No row may be lost."""
    (table := Table([uri])).make()
    client = Client(WRITER, [uri], numbering())

    def await_write() -> None:
        before = len(table.rows())
        wait(lambda: len(table.rows()) > before + 1, deadline=60, what="the client to write")

    client.start()
    try:
        await_write()
        work()
        await_write()
    finally:
        client.end()
        client.join()
    log = client.log()
    longest = max(b - a for a, b in gaps(log.attempts, log.attempts[0].sent, time.monotonic()))
    if lost := rows([log], table.rows()).lost:
        raise RuntimeError(f"{len(lost)} confirmed rows were lost")
    return longest


@contextmanager
def cluster_of(version: int) -> Iterator[Path]:
    """The file of the quickstart, which runs that version of PostgreSQL."""
    with quickstart() as file:
        for each, place in PROGRAMS.items():
            (file.parent / f"pg-{each}").symlink_to(place)
        ask_for(file, version)
        pgstead("up", file, "--yes")
        yield file


def ask_for(file: Path, version: int) -> None:
    content = yaml.safe_load(file.read_text())
    content["platform"] = {"kind": "local", "binaries": {"postgresql": f"{file.parent}/pg-*/bin"}}
    content["cluster"]["postgres"]["version"] = version
    file.write_text(yaml.safe_dump(content))


@dataclass
class PlainServer:
    """One PostgreSQL without pgstead. Its folder has a data directory for each version."""

    folder: Path
    port: int
    version: int = OLD

    @property
    def uri(self) -> str:
        """Of the tables' owner, who is no superuser."""
        return f"postgresql://app@127.0.0.1:{self.port}/app"

    def call(self, version: int, program: str, *words: str) -> None:
        argv = (PROGRAMS[version] / "bin" / program, "-D", str(version), *words)
        timed(*argv, user=USER, folder=self.folder)

    def initialize(self, version: int) -> None:
        self.call(version, "initdb", "--locale=C.UTF-8", "-Atrust", "-Upostgres")

    def start(self) -> None:
        settings = f"-p {self.port} -h 127.0.0.1 -k '' -c wal_level=logical"
        self.call(self.version, "pg_ctl", "-l", "log", "-o", settings, "start")

    def upgrade(self) -> None:
        """As pgstead does, it writes a checkpoint before the outage begins."""
        with psycopg.connect(self.uri, user="postgres", autocommit=True) as session:
            session.execute("CHECKPOINT")
        self.call(OLD, "pg_ctl", "stop")
        old = (f"--old-bindir={PROGRAMS[OLD]}/bin", f"--old-datadir={OLD}")
        self.call(NEW, "pg_upgrade", "--link", "-Upostgres", *old)
        self.version = NEW
        self.start()


@contextmanager
def plain_server(scale: int) -> Iterator[PlainServer]:
    """The old version, with pgbench's tables."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with scratch_folder() as folder:
        if USER:
            shutil.chown(folder, USER)
        server = PlainServer(folder, port)
        server.initialize(OLD)
        server.start()
        try:
            admin = {"user": "postgres", "dbname": "postgres", "autocommit": True}
            with psycopg.connect(server.uri, **admin) as session:
                session.execute("CREATE ROLE app LOGIN REPLICATION")
                session.execute("CREATE DATABASE app OWNER app")
            Server(server.uri).fill(scale)
            yield server
        finally:
            if (folder / str(server.version) / "postmaster.pid").exists():
                server.call(server.version, "pg_ctl", "-m", "immediate", "stop")
