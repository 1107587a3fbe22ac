"""The headline of `up`, whose seconds count from the start of the process."""

import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from pgstead.cli.up import _headline, began
from pgstead.operations.common.results import Up


def test_the_start_of_the_process_is_known_to_a_fraction_of_a_second() -> None:
    program = f"from {began.__module__} import began; print(began())"
    before = time.monotonic()
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as child:
        after = time.monotonic()
        start = float(child.communicate()[0])
    assert before - 0.1 <= start <= after + 0.1


def test_without_the_kernels_answer_it_is_now(monkeypatch: pytest.MonkeyPatch) -> None:
    def denied() -> None:
        raise psutil.AccessDenied

    monkeypatch.setattr(psutil, "Process", denied)
    before = time.monotonic()
    assert before <= began() <= time.monotonic()


def test_members_are_not_called_healthy_while_changes_are_postponed() -> None:
    done = Up("shop", Path("stack.yaml"), ("machine.etcd-2",), "", ready_seconds=3.0)
    assert "all members healthy" in _headline(done)
    assert "healthy" not in _headline(replace(done, left_out={"machine.etcd-1": "db1 is down"}))
