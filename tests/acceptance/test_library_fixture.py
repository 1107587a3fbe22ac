"""The pytest fixture of docs/library.md takes an application's test through a real failover."""

import sys
from pathlib import Path

import pytest

from support.library_examples import FIXTURE, examples
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]


def test_an_application_meets_a_failover(own_folder: Path) -> None:
    stack = Stack(own_folder, f"t-{own_folder.name.lower().replace('_', '')}", deadline=540)
    (own_folder / "home").mkdir()
    (own_folder / "test_app.py").write_text(examples()[FIXTURE].replace("app-tests", stack.name))
    pytest_command = (sys.executable, "-m", "pytest", "-W", "error", "--basetemp", "temporary")
    assert " 1 passed " in stack.run("test_app.py", command=pytest_command).stdout
    assert not stack.processes()
