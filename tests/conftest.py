"""What holds for all tests."""

import os
import signal
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import settings

from support.openstack.fixtures import openstack_lab, openstack_project

__all__ = [
    "openstack_lab",
    "openstack_project",
]  # here, and not where they are used: one lab for all

settings.register_profile("project", deadline=None)
"""No example is judged by its time, which a busy machine makes as long as it likes."""


def pytest_configure() -> None:
    """Hear Ctrl-C, and have it heard by what the tests start.

    Whoever runs the tests in a shell's background has it ignored, which children inherit.
    """
    signal.signal(signal.SIGINT, signal.default_int_handler)
    settings.load_profile("project")


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Begin no long test that a slow machine would not end within the limit of `.ci/run`."""
    until = float(os.environ.get("PGSTEAD_LONG_UNTIL", "inf"))
    if item.get_closest_marker("long") and time.time() > until:
        pytest.skip("no time is left for long tests (PGSTEAD_LONG_UNTIL); `make e2e` runs them")


@pytest.fixture
def open_folder() -> Iterator[Path]:
    """A folder that every user may enter, other than those below pytest's own."""
    with tempfile.TemporaryDirectory(prefix="pgstead-") as name:
        Path(name).chmod(0o755)
        yield Path(name)
