"""Fixtures of the tests that run the command line against real servers."""

from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from support.memory import folder_in_memory


@pytest.fixture(scope="module")
def folder() -> Iterator[Path]:
    """A short folder: sockets have 107 bytes for their path."""
    with TemporaryDirectory(prefix="pgstead-") as name:
        yield Path(name)


@pytest.fixture
def own_folder() -> Iterator[Path]:
    with TemporaryDirectory(prefix="pgstead-") as name:
        yield Path(name)


@pytest.fixture
def memory_folder() -> Iterator[Path]:
    with folder_in_memory() as made:
        yield made
