"""A plugin of pytest: the processor time of each test, with its servers and containers.

Servers outlive the command that started them, so a process's own clock misses them. Each worker
therefore enters a cgroup of the controller `cpuacct`, which only counts. Without root
or that controller, a worker gets an equal share of the time of the whole computer.

Each test adds a line to `build/NAME.cpu.tsv`, where NAME is that of `--junitxml`.
"""

from __future__ import annotations

import os
import re
import threading
from collections import Counter
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path
from tempfile import mkdtemp

import psutil
import pytest

from support.suites import group_of

CPUACCT = Path("/sys/fs/cgroup/cpuacct")
SMALLEST_SHOWN = 5.0
"""Seconds that a folder or file must take to have a line in the summary."""


def pytest_configure(config: pytest.Config) -> None:
    if config.option.collectonly:
        return
    is_worker = hasattr(config, "workerinput")
    if is_worker or not config.option.numprocesses:
        config.pluginmanager.register(Meter(config.workerinput["workercount"] if is_worker else 1))
    if not is_worker:
        name = Path(config.option.xmlpath or "pytest").stem
        config.pluginmanager.register(Table(config.rootpath / f"build/{name}.cpu.tsv"))


class Meter:
    """Adds `processor_seconds` to each report, in the process that runs the tests."""

    def __init__(self, workers: int) -> None:
        self.workers = workers
        self.cgroup = _enter_new_cgroup()
        self.containers: dict[Path, float] = {}
        self.last_reading = self._read()

    def _read(self) -> float:
        if self.cgroup is None:
            times = psutil.cpu_times()
            return (times.user + times.nice + times.system) / self.workers
        return _usage(self.cgroup) + sum(self.containers.copy().values())

    def _watch_containers(self, test_ended: threading.Event) -> None:
        """libvirt moves each container to a cgroup of its own, and deletes that with it."""
        while not test_ended.wait(1):
            with suppress(OSError, psutil.Error):
                for cgroup in CPUACCT.glob("machine/*.libvirt-lxc"):
                    if cgroup in self.containers or _has_descendant(cgroup):
                        self.containers[cgroup] = _usage(cgroup)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        test_ended = threading.Event()
        if item.get_closest_marker("real") and item.get_closest_marker("libvirt"):
            threading.Thread(target=self._watch_containers, args=[test_ended], daemon=True).start()
        try:
            return (yield)
        finally:
            test_ended.set()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        # A unit test may have replaced the functions that read files, until its teardown.
        if report.when == "teardown" or item.get_closest_marker("real"):
            before, self.last_reading = self.last_reading, self._read()
            report.processor_seconds = self.last_reading - before
        return report

    def pytest_unconfigure(self) -> None:
        if self.cgroup is not None:
            for pid in _processes(self.cgroup):
                with suppress(ProcessLookupError):
                    (self.cgroup.parent / "cgroup.procs").write_text(pid)
            with suppress(OSError):  # a process is just ending in it
                self.cgroup.rmdir()


class Table:
    """Writes each test's line at once, so that a run that is killed leaves its figures."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.reports: dict[str, list[pytest.TestReport]] = {}
        self.processor: Counter[str] = Counter()
        self.elapsed: Counter[str] = Counter()
        file.parent.mkdir(exist_ok=True)
        file.write_text("processor\tof which setup\telapsed\tgroup\ttest\n")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.reports.setdefault(report.nodeid, []).append(report)
        if report.when != "teardown":
            return
        phases, group = self.reports.pop(report.nodeid), group_of(report.nodeid)
        seconds = [getattr(phase, "processor_seconds", 0.0) for phase in phases]
        elapsed = sum(phase.duration for phase in phases)
        self.processor[group] += sum(seconds)
        self.elapsed[group] += elapsed
        figures = f"{sum(seconds):.2f}\t{seconds[0]:.2f}\t{elapsed:.2f}"
        with self.file.open("a") as table:
            table.write(f"{figures}\t{group}\t{report.nodeid}\n")

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.section("processor time")
        for group, seconds in self.processor.most_common():
            if seconds >= SMALLEST_SHOWN:
                elapsed = self.elapsed[group]
                terminalreporter.line(f"{seconds:6.0f} s  {group} ({elapsed:.0f} s elapsed)")
        terminalreporter.line(f"{self.processor.total():6.0f} s  in all; each test: {self.file}")


def _enter_new_cgroup() -> Path | None:
    """None if `cpuacct` is mounted together with `cpu`, where a cgroup would change priorities."""
    with suppress(OSError):
        if current := re.search(r":cpuacct:/(.*)", Path("/proc/self/cgroup").read_text()):
            cgroup = Path(mkdtemp(prefix="pytest-", dir=CPUACCT / current[1]))
            cgroup.chmod(0o755)
            (cgroup / "cgroup.procs").write_text(str(os.getpid()))
            return cgroup
    return None


def _usage(cgroup: Path) -> float:
    return int((cgroup / "cpuacct.usage").read_text()) / 1e9


def _processes(cgroup: Path) -> list[str]:
    return (cgroup / "cgroup.procs").read_text().split()


def _has_descendant(cgroup: Path) -> bool:
    worker = psutil.Process()
    return any(worker in psutil.Process(int(pid)).parents() for pid in _processes(cgroup)[:1])
