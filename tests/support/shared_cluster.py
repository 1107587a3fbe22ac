"""One cluster for all tests of a folder, which is built again after a test has failed.

The tests of a folder below `tests/acceptance` run one after another on one worker. Its
`conftest.py` says how the cluster is built:

    @shared_cluster()
    def stack(folder: Path) -> Iterator[Stack]:
        with stack_in(folder, "t-changes") as made:
            made.write(SMALL)
            made.up()
            yield made

Each test that asks for `stack` then gets it healthy, whichever member leads. The function may also
yield an object that has it as `stack`, beside hosts or a bucket. A test that destroys the cluster
deletes the stack file too. The cluster is removed after the folder's last test.

A cluster that does not heal after a passing test is an error, which the next test reports. That
check is left out after a test with the marker `harmless`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from subprocess import TimeoutExpired
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from support.stack import Stack

Build = Callable[[Path], Iterator[Any]]

MOST_FAILED_BUILDS = 2
"""After these, the folder's other tests fail at once."""


def shared_cluster(*, seconds: float = 120, keep_changes: bool = False) -> Callable[[Build], Any]:
    """Make a fixture of a function that builds a cluster in the folder that it is given.

    The cluster has `seconds` to become healthy before each test. If a test has changed the stack
    file, the first one is applied again before the next test, unless `keep_changes` is set.
    """

    def decorate(build: Build) -> Any:
        cluster = _Cluster(build, seconds, keep_changes)

        @pytest.fixture(name=build.__name__)
        def fixture(request: pytest.FixtureRequest) -> Iterator[Any]:
            failures = request.session.testsfailed
            yield cluster.prepare(request.node)
            if request.session.testsfailed > failures:  # what it has left behind is unknown
                cluster.remove(spoilt=True)

        return fixture

    return decorate


@dataclass
class _Cluster:
    build: Build
    seconds: float
    keep_changes: bool
    built: Any = None
    first_file: str = ""
    last_test: str = ""
    is_untouched: bool = False
    failed_builds: int = 0
    exits: ExitStack = field(default_factory=ExitStack)

    @property
    def stack(self) -> Stack:
        return getattr(self.built, "stack", self.built)

    def prepare(self, test: pytest.Item) -> Any:
        if self.built is not None and not self.stack.file.exists():
            self.remove()
        if self.built is not None and not self.is_untouched:
            try:
                self._repair()
            except (AssertionError, TimeoutExpired) as error:
                self.remove(spoilt=True)
                pytest.fail(f"{self.last_test} left the shared cluster unhealthy: {error}")
        if self.built is None:
            test.getparent(pytest.Dir).addfinalizer(self.remove)
            self._create()
        self.last_test = test.nodeid
        self.is_untouched = test.get_closest_marker("harmless") is not None
        return self.built

    def _repair(self) -> None:
        if not self.keep_changes and self.stack.file.read_text() != self.first_file:
            self.stack.file.write_text(self.first_file)
            self.stack.up()
        self.stack.becomes_whole(self.seconds)

    def _create(self) -> None:
        if self.failed_builds >= MOST_FAILED_BUILDS:
            pytest.fail("the cluster could not be built: see the first test of this folder")
        try:
            # A short folder: sockets have 107 bytes for their path.
            folder = Path(self.exits.enter_context(TemporaryDirectory(prefix="pgstead-")))
            self.built = self.exits.enter_context(contextmanager(self.build)(folder))
            self.first_file = self.stack.file.read_text()
            self.stack.becomes_whole(self.seconds)
        except Exception, pytest.fail.Exception:
            self.failed_builds += 1
            self.remove(spoilt=True)
            raise

    def remove(self, *, spoilt: bool = False) -> None:
        """A spoilt cluster has been reported already, so errors of its removal are not."""
        self.built = None
        with suppress(*([Exception] if spoilt else [])):
            self.exits.close()
