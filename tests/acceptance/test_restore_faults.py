"""What stands in the way of a restore is told before anything stops; a killed one goes on."""

import re
import shutil
import signal
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import psycopg
import pytest

from pgstead.run import run
from pgstead.waiting import wait
from support import killed_restore
from support.stack import SMALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(600),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]


@pytest.fixture(scope="module")
def stack(folder: Path) -> Iterator[Stack]:
    with stack_in(folder, "t-faults") as made:
        made.write(SMALL, backup={"verify": False})
        made.up()
        words = ("backups", str(made.file))
        wait(lambda: made.json(*words)[0]["taken"], deadline=180, what="the first backup")
        yield made


def refusal(stack: Stack, *goal: str) -> str:
    with psycopg.connect(stack.dsn()) as session:
        said = stack.run("restore", str(stack.file), *goal, "--yes", code=1).stderr
        assert session.execute("SELECT 1").fetchone() == (1,)  # it never stopped
    return said


def test_a_wrong_key_is_told(stack: Stack) -> None:
    file = stack.machine(stack.leader()) / "etc/pgbackrest/pgbackrest.conf"
    right = file.read_text()
    file.write_text(right.replace("cipher-pass=", "cipher-pass=wrong"))
    try:
        assert "encrypted with another key" in refusal(stack, "--latest")
    finally:
        file.write_text(right)


def test_another_clusters_backups_are_refused_and_never_overwritten(stack: Stack) -> None:
    machine = stack.machine(stack.leader())
    (own,) = (stack.root / "backups").glob("*/backup/*")
    aside = stack.root / "backups/aside"
    initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    create = (
        *("pgbackrest", f"--config={machine}/etc/pgbackrest/pgbackrest.conf", "--no-online"),
        *(f"--stanza={own.name}", f"--repo1-path={aside}/other", f"--pg1-path={aside}/data"),
        *(f"--lock-path={aside}/locks", "stanza-create"),
    )
    run((initdb, "--no-sync", aside / "data"), user=own.owner(), cwd=Path("/"), timeout=120)
    run(create, user=own.owner(), cwd=Path("/"))
    repository = own.parents[1]
    repository.rename(aside / "own")
    (aside / "other").rename(repository)
    before = {one: one.read_bytes() for one in repository.rglob("*") if one.is_file()}
    try:
        assert "holds the backups of another cluster" in refusal(stack, "--latest")
        assert "not match" in stack.run("backup", str(stack.file), code=1).stderr
        assert before == {one: one.read_bytes() for one in repository.rglob("*") if one.is_file()}
    finally:
        repository.rename(aside / "other")
        (aside / "own").rename(repository)
    stack.run("backup", str(stack.file))


def test_the_drill_restores_a_backup_while_clients_write(stack: Stack) -> None:
    stack.run("drill", str(stack.file), "--fault", "restore", "--yes")
    (found,) = stack.json("backups", str(stack.file))
    assert found["verified"]["ok"]
    assert re.search(r"lacks (no|\d+) commit", found["verified"]["said"])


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
