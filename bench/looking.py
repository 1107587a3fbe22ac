"""What it costs to look at the quickstart: `pgstead status`, and the console."""

from __future__ import annotations

import re
import subprocess
import time
import urllib.request
from pathlib import Path

from measures import Measure, run, seconds
from quickstart import PGSTEAD, stack

from pgstead.clients.http import keeping_connections
from pgstead.operations.session import open_session
from pgstead.operations.status import status
from pgstead.waiting import wait


def looks(file: Path, rounds: int) -> tuple[float, ...]:
    """Milliseconds of processor time for each look, as the console takes them."""
    found = []
    with keeping_connections(), open_session(file) as session:
        earlier = status(session)
        for _ in range(rounds):
            began = time.process_time()
            status(session, conditions=False, earlier=earlier)
            found.append(1000 * (time.process_time() - began))
    return tuple(found)


def first_page(file: Path) -> float:
    """Seconds from the moment a new console prints its address until its page has the cluster."""
    browser = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor()
    )

    def has_cluster(address: str) -> bool:
        with browser.open(address) as answer:
            return b"postgres-1" in answer.read()

    with subprocess.Popen(
        [PGSTEAD, "console", file], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as console:
        try:
            found = (re.search(r"http://127\S+", line) for line in console.stdout or ())
            address = next(one[0] for one in found if one)
            began = time.perf_counter()
            has_cluster(address)  # trades the token for a cookie
            wait(lambda: has_cluster(address.partition("?")[0]), deadline=30, what="the page")
            return time.perf_counter() - began
        finally:
            console.terminate()


def measure(rounds: int = 11) -> list[Measure]:
    """All of it."""
    with stack() as file:
        seconds([PGSTEAD, "up", file, "--yes"])
        seconds([PGSTEAD, "status", file, "--wait", "60"])
        pages = tuple(first_page(file) for _ in range(rounds))
        commands = tuple(seconds([PGSTEAD, "status", file])[0] for _ in range(rounds))
        return [
            Measure("pgstead status", commands, limit=1.3),
            Measure("console: first page with the cluster", pages, limit=1.0),
            Measure("console: processor time of a poll", looks(file, rounds), "ms", 50),
        ]


if __name__ == "__main__":
    run(__doc__, measure, rounds=11)
