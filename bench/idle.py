"""What the quickstart costs while no client uses it: the processor time of all its processes."""

from __future__ import annotations

import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

import psutil
import yaml
from measures import Measure, run, seconds
from quickstart import PGSTEAD, stack

from pgstead.platforms.local.processes import POSTGRES, SERVICE_MARK

SECONDS = 20
PERCENT = 15


def supervisor_of(file: Path) -> psutil.Process:
    """The stack's supervisor, from which all its other processes descend."""
    folder = f"/{yaml.safe_load(file.read_text())['name']}-"
    for process in psutil.process_iter(["cmdline"]):
        command = " ".join(process.info["cmdline"] or ())
        if folder in command and "supervise.py" in command:
            return process
    raise SystemExit(f"the supervisor of {file} does not run")


def processor_seconds(supervisor: psutil.Process) -> Counter[str]:
    """By service; a process that has ended counts for its parent."""
    used: Counter[str] = Counter()
    for process in (supervisor, *supervisor.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            service = process.environ().get(SERVICE_MARK, "supervisor")
            times = process.cpu_times()
            total = times.user + times.system + times.children_user + times.children_system
            used[POSTGRES if process.name() == POSTGRES else service] += total
    return used


def percentages(supervisor: psutil.Process) -> dict[str, float]:
    """Each service's share of a core during the next `SECONDS`."""
    before, began = processor_seconds(supervisor), time.monotonic()
    time.sleep(SECONDS)
    after, took = processor_seconds(supervisor), time.monotonic() - began
    return {service: 100 * (after[service] - before[service]) / took for service in after}


def measure(rounds: int = 3) -> list[Measure]:
    """The whole stack, and each service of it."""
    with stack() as file:
        seconds([PGSTEAD, "up", file, "--yes"])
        seconds([PGSTEAD, "status", file, "--wait", "60"])
        supervisor = supervisor_of(file)
        samples = [percentages(supervisor) for _ in range(rounds)]
    totals = tuple(sum(sample.values()) for sample in samples)
    return [
        Measure("idle quickstart: share of a core", totals, "%", PERCENT),
        *(
            Measure(f"idle quickstart: {name}", tuple(sample[name] for sample in samples), "%")
            for name in sorted(samples[0])
        ),
    ]


if __name__ == "__main__":
    run(__doc__, measure, rounds=3)
