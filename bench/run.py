"""Measure the table of docs/benchmarks.md, and write it there and its headlines into the README.

Results are stored in build/bench/ after each group. Without arguments, this measures the groups
that have no result on this machine yet.
"""

from __future__ import annotations

import argparse
import os
import platform
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "tests"))

import backup
import distance
import failover
import first_write
import imports
import machine
import overhead
import planned
import upgrade
from common import ROOT, Effort, note, three_hosts
from figures import ROWS, Results, Sample


@dataclass(frozen=True)
class Group:
    """`measure` takes an `Effort`, and before it the cluster if it is one of those `on_hosts`."""

    measure: Callable[..., Iterable[Sample]]
    rounds: int
    on_hosts: bool = False


GROUPS = {
    "local": Group(first_write.local, 3),
    "hosts": Group(first_write.on_new_hosts, 1),
    "upgrade": Group(upgrade.measure, 3),
    "import": Group(imports.measure, 3),
    "backup": Group(backup.measure, 3),
    # These share one cluster. They come last, since it would take processor time from the others.
    "idle": Group(overhead.idle, 1, on_hosts=True),
    "throughput": Group(overhead.throughput, 5, on_hosts=True),
    "distance": Group(distance.measure, 3, on_hosts=True),
    "switchover": Group(planned.switchovers, 5, on_hosts=True),
    "restart": Group(planned.restarts, 2, on_hosts=True),
    "failover": Group(failover.measure, 3, on_hosts=True),
}


def measure(
    names: Sequence[str], results: Results, rounds: int | None, *, trial: bool
) -> list[str]:
    """Returns the groups that failed. The group after a failure gets a new cluster."""
    failed, cluster = [], None
    with ExitStack() as hosts:
        for name in sorted(set(names), key=list(GROUPS).index):
            group, began, samples = GROUPS[name], time.monotonic(), []
            effort = Effort(rounds or (1 if trial else group.rounds), trial)
            note(f"{name} begins, at a load average of {os.getloadavg()[0]:.1f}")
            try:
                if group.on_hosts:
                    cluster = cluster or hosts.enter_context(three_hosts())
                arguments = (cluster, effort) if group.on_hosts else (effort,)
                for row, side, value in group.measure(*arguments):
                    note(f"  {row}, {side}: {value:.2f}{ROWS[row].unit}")
                    samples.append((row, side, value))
                results.store(name, samples, machine.describe_hosts() if group.on_hosts else "")
                note(f"{name} took {(time.monotonic() - began) / 60:.1f} minutes")
            except Exception:  # noqa: BLE001 - the other groups are still worth measuring
                note(f"{name} failed:\n{traceback.format_exc()}")
                failed.append(name)
                hosts.close()
                cluster = None
    return failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("groups", nargs="*", choices=GROUPS, help="measure these anew")
    parser.add_argument("--rounds", type=int, help="in place of each group's own number")
    parser.add_argument("--trial", action="store_true", help="small sizes; keep no result")
    given = parser.parse_args()
    if given.rounds is not None and given.rounds < 1:
        parser.error("--rounds must be at least 1")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch) if given.trial else ROOT / "build" / "bench"
        results = Results(folder, platform.node(), machine.describe())
        names = given.groups or [name for name in GROUPS if name not in results.groups]
        if not names:
            note(f"every group has a result; to measure anew, name groups or delete {results.file}")
        failed = measure(names, results, given.rounds, trial=given.trial)
    if results.groups:
        print(results.table())
        # A look at some groups must not replace a whole table.
        if not given.trial and (not given.groups or GROUPS.keys() <= results.groups.keys()):
            results.publish(ROOT)
            note("wrote docs/benchmarks.md and README.md")
    if failed:
        note(f"failed: {', '.join(failed)}")
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted; `make bench` continues with the groups that have no result")
