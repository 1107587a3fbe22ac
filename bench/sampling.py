"""What the sampling of sessions costs, idle and under pgbench, and how fast a week is read."""

from __future__ import annotations

import json
import os
import random
import re
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path

import psutil
from idle import supervisor_of
from measures import ROOT, Measure, note, run, seconds
from quickstart import PGSTEAD, stack

from pgstead.agent.activity.periods import HOUR, MINUTE
from pgstead.agent.activity.store import MOST_BYTES, WEEK, Store
from pgstead.agent.activity.task import SAMPLER_PROCESS

sys.path.append(str(ROOT / "tests"))
from support.activity import crowded_minute

IDLE_SECONDS, PGBENCH_SECONDS, CLIENTS = 60, 15, 16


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


def transactions_per_second(uri: str) -> float:
    argv = ["pgbench", "-n", "-c", str(CLIENTS), "-j", "2", "-T", str(PGBENCH_SECONDS), uri]
    return float(re.findall(r"tps = ([\d.]+)", seconds(argv)[1])[0])


def pgbench_pair(member: Member, uri: str, *, sampled_first: bool) -> tuple[float, float]:
    """In percent: the transactions that are lost, and the sampling's share of a core."""
    rates = {}
    before = member.used()
    for is_sampled in (sampled_first, not sampled_first):
        for sampler in () if is_sampled else member.samplers:
            sampler.suspend()
        try:
            rates[is_sampled] = transactions_per_second(uri)
        finally:
            for sampler in member.samplers:
                sampler.resume()
    note(f"pgbench: {rates[True]:.0f} tps with the sampling, {rates[False]:.0f} without")
    return 100 * (1 - rates[True] / rates[False]), 100 * (member.used() - before) / PGBENCH_SECONDS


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
        (own,) = (found.path for found in sampler.open_files() if found.path.endswith(".sqlite"))
        with closing(sqlite3.connect(week)) as source, closing(sqlite3.connect(own)) as target:
            source.backup(target)
    argv = [PGSTEAD, "inspect", "load", file, "--since", "7d", "--format", "json"]
    runs = [seconds(argv) for _ in range(rounds)]
    if any(each["sampled_seconds"] < WEEK - HOUR for each in json.loads(runs[0][1])["members"]):
        raise SystemExit("the week was not read")
    size = week.stat().st_size / 2**20
    return [
        Measure("pgstead inspect load, a crowded week", tuple(took for took, _ in runs), limit=2.0),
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
        pairs = [pgbench_pair(member, uri, sampled_first=pair % 2 == 0) for pair in range(rounds)]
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
