"""The benchmark's table and its stored results. What it measures is no test's business."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

PAGES = ("README.md", "docs/benchmarks.md")
MACHINE = "pgstead 1.0 on one machine."
DEAD = [("leader-dead", "pgstead", value) for value in (2.04, 3.0, 9.96)] + [
    ("leader-dead", "peer", value) for value in (24.0, 22.54, 25.0)
]
BACKUP = [("backup", "pgstead", 6.0), ("backup", "peer", 5.0)]


@pytest.fixture(scope="module")
def figures(script: Callable[[str], Any]) -> Any:
    return script("bench/figures.py")


def assert_headlines_repeat_the_table(figures: Any, project: Path) -> None:
    readme, page = (figures.split((project / name).read_text())[1] for name in PAGES)
    others = tuple(f"| {row.what} |" for row in figures.ROWS.values() if not row.headline)
    assert readme.splitlines() == [
        line for line in page.splitlines() if not line.startswith(others)
    ]
    for quoted in figures.OPENING.findall((project / "README.md").read_text()):
        assert f"| {figures.ROWS['leader-dead'].what} | {quoted}" in page


def test_the_readme_repeats_the_headlines_of_the_table(figures: Any, project: Path) -> None:
    assert_headlines_repeat_the_table(figures, project)


def test_a_run_rewrites_only_the_figures(figures: Any, project: Path, tmp_path: Path) -> None:
    (tmp_path / "docs").mkdir()
    for name in PAGES:
        shutil.copy(project / name, tmp_path / name)
    results = figures.Results(tmp_path / "results", "db1", MACHINE)
    results.store("backup", BACKUP)
    results.store("failover", DEAD, "The hosts had Debian.")
    results.publish(tmp_path)
    assert_headlines_repeat_the_table(figures, tmp_path)
    for name in PAGES:
        old, new = (figures.split((folder / name).read_text()) for folder in (project, tmp_path))
        assert (figures.OPENING.sub("3.0 s", old[0]), old[2]) == new[::2]
    *_, dead, backup, _, below = new[1].splitlines()
    assert dead.endswith("| 3.0 s (2.0 to 10) | Patroni alone | 24.0 s (22.5 to 25.0) | 0.12 | 3 |")
    assert backup == "| full backup of 2 GB | 6.0 s | pgBackRest alone | 5.0 s | 1.2 | 1 |"
    assert below.endswith(f"with {MACHINE} The hosts had Debian.")


def test_a_later_run_finds_the_results_of_its_own_machine_only(
    figures: Any, tmp_path: Path
) -> None:
    figures.Results(tmp_path, "db1", MACHINE).store("failover", DEAD)
    for other in (("db2", MACHINE), ("db1", MACHINE.replace("1.0", "1.1"))):
        results = figures.Results(tmp_path, *other)
        assert not results.groups
        results.store("backup", BACKUP)
    assert list(figures.Results(tmp_path, "db1", MACHINE).groups) == ["failover"]


@pytest.mark.parametrize(
    ("row", "ours", "peers", "cells"),
    [
        ("pooled", [8412.3], [12345.6], "| 8,410/s | a direct connection | 12,300/s | 0.68 | 1 |"),
        ("switchover-errors", [0, 0], [1, 2], "| 0 | `patronictl` | 1.5 (1 to 2) |  | 2 |"),
        ("switchover-errors", [1], [0], "| 1 | `patronictl` | 0 |  | 1 |"),
        ("round-trip", [20.31], [0.0123], "| 20.3 ms | no delay | 0.012 ms |  | 1 |"),
    ],
)
def test_figures_are_rounded_and_meaningless_ratios_left_out(
    figures: Any, row: str, ours: list[float], peers: list[float], cells: str
) -> None:
    assert figures.line(figures.ROWS[row], ours, peers).endswith(cells)


def test_every_group_can_be_imported_and_is_named_in_the_manual(project: Path) -> None:
    argv = [sys.executable, project / "bench/run.py", "--help"]
    said = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
    groups = re.findall(r"\{(.+?)\}", said)[0].split(",")
    (listed,) = re.findall(r"The groups are (.+)", (project / "docs/benchmarks.md").read_text())
    assert re.findall(r"`(\w+)`", listed) == groups
