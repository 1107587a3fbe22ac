"""A restore that is killed after each of its steps is finished by the next one."""

import shutil
import signal
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import psycopg
import pytest

from support import killed_restore
from support.backups import backed_up, refusal
from support.stack import SMALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(600),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]


@pytest.fixture(scope="module")
def stack(folder: Path) -> Iterator[Stack]:
    with stack_in(folder, "t-faults") as made:
        made.write(SMALL, backup={"verify": False})
        made.up()
        backed_up(made)
        yield made


def test_killed_after_every_step_it_goes_on(stack: Stack) -> None:
    with psycopg.connect(stack.dsn(), autocommit=True) as session:
        session.execute("CREATE TABLE kept AS SELECT 42 AS id")
        goal = ["--to", datetime.now(UTC).isoformat()]
        session.execute("DROP TABLE kept")
    points, last, stopped = stack.folder / "points", "", ""
    program = partial(killed_restore.main, points)
    while last != "after note that it is done":
        stack.run("restore", str(stack.file), *goal, "--yes", program=program, code=-signal.SIGKILL)
        last = points.read_text().splitlines()[-1]
        if last.startswith("after note what"):
            goal = []
        if last.startswith("after stop"):
            stopped = datetime.now(UTC).isoformat()
    with psycopg.connect(stack.dsn()) as session:
        assert session.execute("SELECT id FROM kept").fetchone() == (42,)
    assert stack.plan() == {}
    # Nothing was written while the servers were stopped, and that timeline never goes on.
    assert "is after the last archived commit of timeline" in refusal(stack, "--to", stopped)
