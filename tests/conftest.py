"""What holds for all tests."""

import gc
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
from hypothesis import settings

from pgstead import redaction
from support import traps
from support.openstack.fixtures import openstack_lab, openstack_project

__all__ = [
    "openstack_lab",
    "openstack_project",
]  # here, and not where they are used: one lab for all

pytest_plugins = ["pytester", "support.suites", "support.processor_time"]
pytest.register_assert_rewrite("support.guards")

settings.register_profile("project", deadline=None, derandomize=True)
"""Each run tries the same examples. None is judged by its time, which depends on the load."""


pytest.register_assert_rewrite("support.production", "support.production_steps")


def pytest_configure() -> None:
    """Hear Ctrl-C, and have it heard by what the tests start.

    Whoever runs the tests in a shell's background has it ignored, which children inherit.
    """
    signal.signal(signal.SIGINT, signal.default_int_handler)
    settings.load_profile("project")


def pytest_collection_finish() -> None:
    """Otherwise each full garbage collection would search all modules and tests."""
    gc.freeze()


@pytest.fixture(autouse=True)
def _no_trap_fires() -> Iterator[None]:
    """No code of the lived-in database's owner has run as a superuser."""
    yield
    assert traps.sprung() == ""


@pytest.fixture(autouse=True, scope="module")
def _own_secrets() -> Iterator[None]:
    """Each text is searched for all known secrets, and a worker would gather thousands."""
    with patch.object(redaction, "_known", []):
        yield


@pytest.fixture
def open_folder() -> Iterator[Path]:
    """A folder that every user may enter, other than those below pytest's own."""
    with tempfile.TemporaryDirectory(prefix="pgstead-") as name:
        Path(name).chmod(0o755)
        yield Path(name)
