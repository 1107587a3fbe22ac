"""Planned work on three hosts: what clients that never retry notice of it.

The cluster is `tests/support/pooled_cluster.py`, and its clients `tests/support/strict_clients.py`.
`planned_work.py` has the rows. This prints a Markdown table, and writes build/planned.json.
"""

from __future__ import annotations

import argparse
import json
import os
import pickle
import signal
import statistics
import sys
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from subprocess import TimeoutExpired

from measures import ROOT, note
from planned_work import OTHERS, SWITCHOVERS, Round

sys.path.append(str(ROOT / "tests"))
from pgstead.errors import PgsteadError
from support.hosts.installed import system_with_packages
from support.hosts.lab import THREE, running, why_not
from support.hosts.stacks import SPARE
from support.pooled_cluster import PooledCluster, pooled_cluster
from support.strict_clients import POOLED

RESULTS = ROOT / "build" / "planned.json"
KEPT = ROOT / "build" / "planned-cluster"
"""While `--keep` runs: its cluster."""

ROWS = SWITCHOVERS | OTHERS
HEADINGS = (
    *("work", "rounds", "pooled: errors", "pooled: pause", "the command prints"),
    *("HAProxy's port: reconnects", "HAProxy's port: pause", "readers: errors", "it takes"),
)


@contextmanager
def new_cluster() -> Iterator[PooledCluster]:
    """A cluster with its files on this computer's disk; it goes with its hosts."""
    systems = dict.fromkeys((*THREE, SPARE), system_with_packages("trixie"))
    with (
        running(systems, on_disk=True) as lab,
        lab.inside(),
        tempfile.TemporaryDirectory(prefix="pgstead-bench-") as folder,
        pooled_cluster(Path(folder), lab) as cluster,
    ):
        yield cluster


@contextmanager
def kept_cluster() -> Iterator[PooledCluster]:
    """The cluster of `--keep`, with what this pgstead installs on its machines."""
    cluster = pickle.loads(KEPT.read_bytes())
    with cluster.lab.inside():
        cluster.stack.up()
        yield cluster


def keep_running() -> None:
    """Set a cluster up for other runs, until Ctrl-C or SIGTERM."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), new_cluster() as cluster:
        try:
            KEPT.write_bytes(pickle.dumps(cluster))
            note(f"the cluster runs until process {os.getpid()} ends: {cluster.stack.file}")
            while True:
                signal.pause()
        finally:
            KEPT.unlink()


def in_turns(wanted: Mapping[str, int]) -> Iterator[str]:
    """The ways to switch over take turns; each other row then has all its rounds."""
    for number in range(max(wanted.values())):
        yield from (row for row in SWITCHOVERS if number < wanted.get(row, 0))
    for row in OTHERS:
        yield from [row] * wanted.get(row, 0)


def measure(cluster: PooledCluster, rows: Iterable[str]) -> tuple[list[Round], list[str]]:
    """The rounds, and why others failed; it ends early if the cluster stays unhealthy."""
    rounds: list[Round] = []
    failures: list[str] = []
    for row in rows:
        try:
            for done in ROWS[row](cluster):
                rounds.append(done)
                note(" | ".join(cells([done])))
                for kind, seen in done.seen.items():
                    for message, times in Counter(seen.errors + seen.refusals).items():
                        if kind != "writer":  # it is expected to reconnect
                            note(f"    {kind}, {times} times: {message}")
        except (AssertionError, PgsteadError, TimeoutExpired) as error:
            failures.append(f"{row}: {error}")
            note(f"FAILED {failures[-1]}")
            if not cluster.stack.status("--wait", "60")["whole"]:
                break
        finally:
            document = {"rounds": [asdict(each) for each in rounds], "failures": failures}
            RESULTS.write_text(json.dumps(document, indent=2) + "\n")
    return rounds, failures


def cells(rounds: Sequence[Round]) -> list[str]:
    """The line of one work. Errors are added up; the rest is the median, and the largest."""

    def figure(values: Sequence[float], unit: str = " s", digits: int = 2) -> str:
        largest = f" ({max(values):.{digits}f})" if len(values) > 1 else ""
        return f"{statistics.median(values):.{digits}f}{unit}{largest}" if values else ""

    errors = Counter[str]()
    for kind, seen in (pair for each in rounds for pair in each.seen.items()):
        errors[kind] += len(seen.errors) + len(seen.refusals)
    writer = [each.seen["writer"] for each in rounds]
    return [
        rounds[0].work,
        str(len(rounds)),
        ", ".join(f"{kind} {errors[kind]}" for kind in POOLED if errors[kind]) or "0",
        figure([each.pooled_pause for each in rounds]),
        figure([each.printed for each in rounds if each.printed is not None]),
        figure([seen.reconnects for seen in writer], "", 0),
        figure([seen.longest_pause for seen in writer]),
        str(errors["reader"]),
        figure([each.seconds for each in rounds], digits=0),
    ]


def show(rounds: Sequence[Round]) -> None:
    """Print the table."""
    works = dict.fromkeys(each.work for each in rounds)
    lines = [cells([each for each in rounds if each.work == work]) for work in works]
    for line in (HEADINGS, ["---"] * len(HEADINGS), *lines):
        print(f"| {' | '.join(line)} |")
    writes = [seen for each in rounds for kind, seen in each.seen.items() if kind != "reader"]
    print(f"\nThese rounds lost none of {sum(seen.confirmed for seen in writes):,} confirmed rows.")
    print(f"The load average was at most {max(each.load for each in rounds):.1f}.")


def wanted_rounds(parser: argparse.ArgumentParser) -> dict[str, int]:
    """The number of rounds for each row that is to run."""
    given, wanted = parser.parse_args(), {}
    for word in given.rows or ROWS:
        row, _, number = word.partition("=")
        if row not in ROWS or not (number or "0").isdigit():
            parser.error(f"{word} is not ROW or ROW=ROUNDS; the rows are {', '.join(ROWS)}")
        wanted[row] = int(number or (given.rounds if row in SWITCHOVERS else 1))
    return wanted


def main() -> int:
    """Measure as asked. The exit code is 1 if a round failed, as by a lost row."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW[=ROUNDS]", help=", ".join(ROWS))
    parser.add_argument("--rounds", type=int, default=20, help="of each way to switch over")
    parser.add_argument("--keep", action="store_true", help="only run a cluster for --kept")
    parser.add_argument("--kept", action="store_true", help="use the cluster of --keep")
    given, wanted = parser.parse_args(), wanted_rounds(parser)
    if reason := why_not():
        parser.exit(1, f"{reason}\n")
    if given.kept and not KEPT.exists():
        parser.error("no cluster is kept: run this with --keep in another terminal")
    RESULTS.parent.mkdir(exist_ok=True)
    if given.keep:
        keep_running()
        return 0
    with kept_cluster() if given.kept else new_cluster() as cluster:
        rounds, failures = measure(cluster, in_turns(wanted))
    if rounds:
        show(rounds)
    for failure in failures:
        print(f"FAILED {failure.splitlines()[0]}")
    print(f"\n{RESULTS.relative_to(ROOT)}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
