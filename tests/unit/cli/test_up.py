"""`up` counts its seconds from the start of the process."""

import subprocess
import sys
import time

import psutil
import pytest

from pgstead.cli.up import began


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
