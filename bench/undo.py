"""An undo of 100,000 rows in a database of 2 GB beside its restore, and the memory of an undo.

The stack has one member, so the restore waits for no standby. Memory is the peak of what processes
hold privately: the command's, and apart from it all that work for it on the machine.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from contextlib import suppress
from pathlib import Path

import psutil
import psycopg
from backup import SCALE, pgbench, pgstead
from measures import Measure, note, ratio, run, seconds
from quickstart import PGSTEAD, stack

ROWS = 100_000

_SESSIONS = "SELECT pid FROM pg_stat_activity WHERE application_name = 'pgstead_undo'"

_WRONG = "SELECT count(*) FROM pgbench_accounts WHERE abalance <> 0"


def mistake(file: Path, rows: int) -> str:
    """Change so many rows, spread over the table; gives the transaction's id."""
    pgstead("backup", file, "--full")
    with psycopg.connect(pgstead("dsn", file).strip()) as session:
        every = SCALE * 100_000 // rows
        session.execute("UPDATE pgbench_accounts SET abalance = 1 WHERE aid %% %s = 0", [every])
        return str(session.execute("SELECT txid_current()").fetchall()[0][0])


def assert_repaired(file: Path) -> None:
    with psycopg.connect(pgstead("dsn", file).strip()) as session:
        assert session.execute(_WRONG).fetchone() == (0,)


def private_mib(pids: list[int]) -> float:
    """By command line: until it starts its program, a child shows its parent's memory."""
    sizes = {}
    for pid in pids:
        with suppress(psutil.Error):
            process = psutil.Process(pid)
            words, memory = tuple(process.cmdline()), process.memory_info()
            sizes[words] = memory.rss - memory.shared
    return sum(sizes.values()) / 2**20


def peaks(file: Path, rows: int) -> tuple[float, float]:
    """MiB of the command, and of the backup program, the copy and the sessions in the leader."""
    words = [PGSTEAD, "undo", file, mistake(file, rows), "--yes"]
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    own = others = 0.0
    admin = pgstead("dsn", file, "--admin").strip()
    with psycopg.connect(admin, autocommit=True) as leader, psutil.Popen(words, **quiet) as command:
        while command.poll() is None:
            pids = [pid for (pid,) in leader.execute(_SESSIONS)]
            pids += (child.pid for child in command.children(recursive=True))
            own, others = max(own, private_mib([command.pid])), max(others, private_mib(pids))
            time.sleep(0.1)
    assert_repaired(file)
    return own, others


def measure(rounds: int = 3) -> list[Measure]:
    """Nothing without pgBackRest and root."""
    if shutil.which("pgbackrest") is None or os.geteuid() != 0:
        note("undo: skipped, needs pgbackrest and root")
        return []
    undos, restores = [], []
    with stack(postgres={"members": 1}) as file:
        file.write_text(f"{file.read_text()}backup: {{verify: false}}\n")
        pgstead("up", file, "--yes")
        pgbench(file, "-i", "-q", f"-s{SCALE}")
        for number in range(1, rounds + 1):
            xid = mistake(file, ROWS)
            undos.append(seconds([PGSTEAD, "undo", file, xid, "--yes"])[0])
            assert_repaired(file)
            restore = [
                PGSTEAD,
                "restore",
                file,
                "--before-transaction",
                xid,
                "--overwrite",
                "--yes",
            ]
            restores.append(seconds(restore)[0])
            note(
                f"round {number} of {rounds}: undo {undos[-1]:.1f} s, restore {restores[-1]:.1f} s"
            )
        few, many = peaks(file, ROWS), peaks(file, 10 * ROWS)
        pgstead("destroy", file, "--yes", "--delete-data", "--delete-backups")
    undo = Measure("undo of 100,000 rows in 2 GB", tuple(undos))
    restored = Measure("restore of those 2 GB", tuple(restores))
    measures = [undo, restored, ratio("undo to restore", undo, restored, 2)]
    for where, small, large in zip(("the command", "the machine"), few, many, strict=True):
        first = Measure(f"undo of 100,000 rows, memory of {where}", (small,), "MiB")
        second = Measure(f"undo of 1,000,000 rows, memory of {where}", (large,), "MiB")
        measures += [first, second, ratio(f"ten times the rows, {where}", second, first, 1.1)]
    return measures


if __name__ == "__main__":
    run(__doc__, measure, rounds=3)
