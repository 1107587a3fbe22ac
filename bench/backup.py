"""A backup, an undo and a restore of 2 GB, beside pgBackRest called by hand.

The stack has one member, so a restore waits for no standby.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import psycopg
import yaml
from common import PGSTEAD, USER, Effort, pgstead, quickstart, scratch_folder, timed
from figures import OURS, PEER, Sample
from pgbench import Server
from psycopg import pq

from pgstead.waiting import wait

SCALE = 130
"""Of pgbench: 2 GB. The mistake changes one row in so many, which makes 100,000."""


def measure(effort: Effort) -> Iterator[Sample]:
    if USER is None:
        raise RuntimeError("only root can call pgBackRest as the servers' user")
    with quickstart(cluster={"postgres": {"members": 1}}, backup={"verify": False}) as file:
        pgstead("up", file, "--yes")
        Server(uri := pgstead("dsn", file)).fill(effort.size(SCALE))
        name = yaml.safe_load(file.read_text())["name"]
        (machine,) = Path("/var/lib/pgstead").glob(f"{name}-*/machines/postgres-1")
        by_hand = PgBackRest(machine)
        for _ in range(effort.rounds):
            # This waits for the WAL of the load, and for the backup that follows a restore.
            pgstead("backup", file, "--full")
            yield "backup", PEER, by_hand.backup()
            yield "backup", OURS, timed(PGSTEAD, "backup", file, "--full")[0]
            xid = mistake(uri)
            yield "undo", OURS, timed(PGSTEAD, "undo", file, xid, "--yes")[0]
            check_repaired(uri)
            yield "restore", PEER, by_hand.restore(xid)
            target = ("--before-transaction", xid, "--overwrite")
            restored = timed(PGSTEAD, "restore", file, *target, "--yes")[0]
            check_repaired(uri)
            yield "restore", OURS, restored
            yield "undo", PEER, restored


def mistake(uri: str) -> str:
    """Change rows that are spread over the largest table. Returns the transaction's id."""
    with psycopg.connect(uri) as session:
        session.execute("UPDATE pgbench_accounts SET abalance = 1 WHERE aid %% %s = 0", [SCALE])
        return str(session.execute("SELECT txid_current()").fetchall()[0][0])


def check_repaired(uri: str) -> None:
    with psycopg.connect(uri) as session:
        if session.execute("SELECT FROM pgbench_accounts WHERE abalance <> 0 LIMIT 1").rowcount:
            raise RuntimeError("the mistake is still there")


@dataclass(frozen=True)
class PgBackRest:
    """With the configuration of that machine's folder, and all cores."""

    machine: Path

    @property
    def data(self) -> Path:
        return self.machine / "var/lib/postgresql/data"

    def call(self, *words: str | Path) -> float:
        """Seconds of a program that runs as the servers' user."""
        sockets = (self.data / "postmaster.pid").read_text().splitlines()[4]
        environment = (
            f"PGPASSFILE={self.machine}/etc/pgbackrest/pgpass",
            "PGBACKREST_PG1_USER=postgres",
            f"PGBACKREST_PG1_SOCKET_PATH={sockets}",
        )
        return timed(
            "runuser", "-u", "postgres", "--", "env", *environment, *words, folder=Path("/")
        )[0]

    def pgbackrest(self, data: Path, *words: str) -> float:
        stanza = (self.machine / "var/lib/pgbackrest/notes/stanza").read_text().strip()
        return self.call(
            "pgbackrest",
            f"--config={self.machine}/etc/pgbackrest/pgbackrest.conf",
            f"--stanza={stanza}",
            f"--process-max={max(2, os.cpu_count() or 1)}",
            f"--pg1-path={data}",
            *words,
        )

    def backup(self) -> float:
        return self.pgbackrest(self.data, "--type=full", "backup")

    def restore(self, xid: str) -> float:
        """Seconds until a copy beside the cluster has recovered to just before that transaction."""
        version = (self.data / "PG_VERSION").read_text().strip()
        with scratch_folder() as folder:
            shutil.chown(folder, USER)
            copy, began = folder / "data", time.perf_counter()
            target = ("--type=xid", f"--target={xid}", "--target-exclusive")
            options = ("--target-action=promote", "--archive-mode=off")
            self.pgbackrest(copy, *target, *options, "restore")
            pg_ctl = (f"/usr/lib/postgresql/{version}/bin/pg_ctl", "-D", copy, "-l", folder / "log")
            # Without hot_standby, it accepts connections only once it takes writes.
            self.call(*pg_ctl, "-o", f"-h '' -k {folder} -p 5432 -c hot_standby=off", "start")
            try:
                wait(
                    lambda: pq.PGconn.ping(f"host={folder} port=5432".encode()) == pq.Ping.OK,
                    deadline=300,
                    what="the copy to recover",
                    error=(folder / "log").read_text,
                )
                return time.perf_counter() - began
            finally:
                self.call(*pg_ctl, "-m", "immediate", "stop")
