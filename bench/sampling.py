"""What the sampling of sessions costs, idle and under pgbench, and how fast a week is read."""

from __future__ import annotations

import json
import os
import random
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import psutil
import psycopg
from idle import supervisor_of
from measures import ROOT, Measure, note, run, seconds
from quickstart import PGSTEAD, stack

from pgstead.agent.activity.periods import HOUR, MINUTE
from pgstead.agent.activity.store import MOST_BYTES, WEEK, Store
from pgstead.agent.activity.task import SAMPLER_PROCESS

sys.path.append(str(ROOT / "tests"))
from support.activity import crowded_minute

IDLE_SECONDS, PHASE_SECONDS, PAIRS, CLIENTS = 60, 2, 15, 16

CATCH_UP_SECONDS = 0.25
"""Precede each phase. A continued sampler first does what fell due while it was stopped, and that
would charge half of the time with the copies and readings of all of it."""


def processor_seconds(pid: int) -> float:
    """Of all its threads. The ticks of /proc/PID/stat are too coarse for so little."""
    threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


class Member:
    """The leader's sampler, and the backend that answers it."""

    def __init__(self, file: Path) -> None:
        self.admin = seconds([PGSTEAD, "dsn", file, "--admin"])[1].strip()
        asked = "select pid from pg_stat_activity where query = 'execute sample'"
        self.backend = int(seconds(["psql", "-XAtc", asked, self.admin])[1])
        data = Path(psutil.Process(self.backend).cwd())
        self.samplers = [
            process
            for process in supervisor_of(file).children(recursive=True)
            if process.name() == SAMPLER_PROCESS
        ]
        self.sampler = max(
            self.samplers,
            key=lambda process: len(os.path.commonpath([data, process.cmdline()[-1]])),
        )

    def used(self) -> float:
        return processor_seconds(self.sampler.pid) + processor_seconds(self.backend)


def idle_percent(member: Member) -> float:
    before = member.used()
    time.sleep(IDLE_SECONDS)
    return 100 * (member.used() - before) / IDLE_SECONDS


def pgbench_round(member: Member, uri: str) -> tuple[float, float]:
    """In percent: the transactions that are lost, and the sampling's share of a core.

    The samplers are stopped and continued in short phases of one run, since the speed of separate
    runs differs by far more than they cost.
    """
    argv = ["pgbench", "-n", "-c", str(CLIENTS), "-j", "2", "-T", "3600", uri]
    done, took = {True: 0, False: 0}, {True: 0.0, False: 0.0}
    with (
        subprocess.Popen(argv, stdout=subprocess.DEVNULL) as pgbench,
        psycopg.connect(member.admin, autocommit=True) as admin,
    ):

        def position() -> tuple[int, float]:
            ((number,),) = admin.execute("select txid_snapshot_xmax(txid_current_snapshot())")
            return number, time.monotonic()

        try:
            time.sleep(PHASE_SECONDS)
            before = member.used()
            for phase in range(2 * PAIRS):
                is_sampled = phase % 4 in (0, 3)
                for sampler in member.samplers:
                    (sampler.resume if is_sampled else sampler.suspend)()
                time.sleep(CATCH_UP_SECONDS)
                first, began = position()
                time.sleep(PHASE_SECONDS)
                last, ended = position()
                done[is_sampled] += last - first
                took[is_sampled] += ended - began
        finally:
            pgbench.terminate()
            for sampler in member.samplers:
                sampler.resume()
    sampled, unsampled = (done[key] / took[key] for key in (True, False))
    note(f"pgbench: {sampled:.0f} tps with the sampling, {unsampled:.0f} without")
    running = took[True] + PAIRS * CATCH_UP_SECONDS
    return 100 * (1 - sampled / unsampled), 100 * (member.used() - before) / running


def fill_week(file: Path) -> None:
    """Every hour has the same crowded minutes."""
    first = int(time.time()) // HOUR * HOUR - WEEK
    chance = random.Random(1)
    with closing(Store(str(file), writes=True)) as store:
        minutes = range(first, first + HOUR, MINUTE)
        for start in minutes:
            store.add(start, crowded_minute(start, chance))
        hour = [store.minutes(start, start + MINUTE) for start in minutes]
        for start in range(first + HOUR, int(time.time()) - MINUTE, MINUTE):
            period = hour[start % HOUR // MINUTE]
            period.slots = {start + slot % MINUTE: seen for slot, seen in period.slots.items()}
            store.add(start, period)


def week_measures(file: Path, member: Member, rounds: int) -> list[Measure]:
    """Each member has the same week."""
    week = file.with_name("week.sqlite")
    fill_week(week)
    for sampler in member.samplers:
        (own,) = {found.path for found in sampler.open_files() if found.path.endswith(".sqlite")}
        with closing(sqlite3.connect(week)) as source, closing(sqlite3.connect(own)) as target:
            source.backup(target)
    argv = [PGSTEAD, "inspect", "load", file, "--format", "json", "--since"]
    pairs = [(seconds([*argv, "7d"]), seconds([*argv, "1m"])) for _ in range(rounds)]
    runs, minutes = zip(*pairs, strict=True)
    if any(each["sampled_seconds"] < WEEK - HOUR for each in json.loads(runs[0][1])["members"]):
        raise SystemExit("the week was not read")
    size = week.stat().st_size / 2**20
    return [
        Measure("pgstead inspect load, a crowded week", tuple(took for took, _ in runs), limit=2.0),
        Measure("pgstead inspect load, a minute", tuple(took for took, _ in minutes)),
        Measure("samples of a crowded week", (size,), "MB", MOST_BYTES / 2**20),
    ]


def measure(rounds: int = 5) -> list[Measure]:
    """On the quickstart."""
    with stack() as file:
        seconds([PGSTEAD, "up", file, "--yes"])
        seconds([PGSTEAD, "status", file, "--wait", "60"])
        member = Member(file)
        idle = idle_percent(member)
        uri = seconds([PGSTEAD, "dsn", file])[1].strip()
        seconds(["pgbench", "-i", "-s", "10", uri])
        pairs = [pgbench_round(member, uri) for _ in range(rounds)]
        lost, busy = zip(*pairs, strict=True)
        return [
            Measure("sampling, idle: share of a core", (idle,), "%", 1),
            Measure("sampling, under pgbench: share of a core", busy, "%"),
            Measure("sampling: loss of pgbench's transactions", lost, "%", 2),
            Measure("sampler: memory", (member.sampler.memory_info().rss / 2**20,), "MB"),
            *week_measures(file, member, rounds),
        ]


if __name__ == "__main__":
    run(__doc__, measure, rounds=5)
