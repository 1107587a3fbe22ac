"""WAL archiving during a bulk load, into S3 that is 20 ms away: pgstead beside pgBackRest alone.

Both sides are one PostgreSQL with the same configuration of pgBackRest. The other side has
`pgbackrest archive-push` as its `archive_command`, asynchronous and with as many processes.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from time import monotonic
from typing import Any

from measures import ROOT, Measure, note, ratio, run

from pgstead.modules.backups.pgbackrest import CONFIGURATION
from pgstead.waiting import wait

sys.path.append(str(ROOT / "tests"))
from support.backup_server import BackupServer, backup_server
from support.s3 import ADDRESS, WEED, s3

DELAY = 0.010
"""Seconds in each direction."""

LOAD = """CREATE TABLE bulk AS SELECT number, md5(number::text) AS a, repeat('text ', 60) AS b
FROM generate_series(1, 3000000) AS number"""
"""About 1.1 GB of WAL."""

WAITING = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"


async def _carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Pass each piece on after the delay, without holding up those behind it."""
    loop = asyncio.get_running_loop()
    with suppress(OSError):
        while piece := await reader.read(1 << 20):
            loop.call_later(DELAY, writer.write, piece)
    loop.call_later(DELAY * 1.1, writer.close)


@contextmanager
def delayed(port: int) -> Iterator[int]:
    """Another port for that server, with a round trip of 20 ms."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(2 * DELAY)  # TCP's handshake
        behind, to_behind = await asyncio.open_connection(ADDRESS, port)
        await asyncio.gather(_carry(reader, to_behind), _carry(behind, writer))

    loop = asyncio.new_event_loop()
    server = loop.run_until_complete(asyncio.start_server(serve, ADDRESS, 0, limit=1 << 20))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        loop.call_soon_threadsafe(server.close)


def by_itself(server: BackupServer) -> None:
    """Have pgBackRest archive without pgstead's script."""
    cores = len(os.sched_getaffinity(0))
    command = (
        f"pgbackrest --config={server.place(CONFIGURATION)} --stanza={server.ask('stanza')}"
        f" --pg1-path={server.data} --archive-async --process-max={max(4, cores // 2)}"
        " archive-push %p"
    )
    server.sql(f"ALTER SYSTEM SET archive_command = '{command}'")
    server.sql("SELECT pg_reload_conf()")


def rate(repository: dict[str, Any], *, ours: bool) -> float:
    """MiB of WAL a second, from the start of the load until all of it is in the archive."""
    with tempfile.TemporaryDirectory(prefix="pgstead-") as name:
        Path(name).chmod(0o755)
        parameters = {"max_wal_size": "4GB", "shared_buffers": "256MB"}
        with backup_server(Path(name), parameters=parameters, repository=repository) as server:
            server.ask("flush")
            if not ours:
                by_itself(server)
            count = "SELECT archived_count FROM pg_stat_archiver"
            before, began = server.sql(count), monotonic()
            server.sql(LOAD)
            server.sql("SELECT pg_switch_wal()")
            wait(lambda: server.sql(WAITING) == 0, deadline=900, what="the archive")
            took = monotonic() - began
            assert not (server.notes / "hole").exists()
            return float(server.sql(count) - before) * 16 / took


def measure(rounds: int = 3) -> list[Measure]:
    """Both in turn; nothing without pgBackRest and the tests' S3 server."""
    if shutil.which("pgbackrest") is None or WEED is None:
        note("archive: skipped, needs pgbackrest and SeaweedFS")
        return []
    theirs, ours = [], []
    with (
        tempfile.TemporaryDirectory() as folder,
        s3(Path(folder) / "s3") as bucket,
        delayed(int(bucket.settings["endpoint"].rpartition(":")[2])) as port,
    ):
        repository = {"s3": {**bucket.settings, "endpoint": f"https://{ADDRESS}:{port}"}}
        for number in range(1, rounds + 1):
            theirs.append(rate(repository, ours=False))
            ours.append(rate(repository, ours=True))
            note(f"round {number} of {rounds}: {theirs[-1]:.0f} and {ours[-1]:.0f} MiB/s")
    alone = Measure("archiving to S3, pgBackRest alone", tuple(theirs), "MiB/s")
    by_us = Measure("archiving to S3, pgstead", tuple(ours), "MiB/s")
    return [alone, by_us, ratio("archiving, pgBackRest alone to pgstead", alone, by_us, 1.11)]


if __name__ == "__main__":
    run(__doc__, measure, rounds=3)
