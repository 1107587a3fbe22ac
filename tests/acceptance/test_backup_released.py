"""Repositories and running stacks of an earlier pgstead keep working."""

import platform
import shutil
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import psycopg
import pytest

from support.backup_server import USER, installed_programs
from support.backups import catalog
from support.released_backups import REPOSITORY, one_server, released_command
from support.stack import SMALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]


def notes(stack: Stack) -> list[str]:
    with psycopg.connect(stack.dsn()) as session:
        return [note for (note,) in session.execute("SELECT note FROM notes ORDER BY 1")]


@pytest.mark.guards_data
def test_a_repository_of_an_earlier_release_is_restored(own_folder: Path) -> None:
    if (installed_programs().parent.name, platform.machine()) != ("15", "x86_64"):
        pytest.skip("the backup is of PostgreSQL 15 on x86-64")
    stack = one_server(own_folder)
    subprocess.run(["tar", "-xf", REPOSITORY, "--no-same-owner", "-C", own_folder], check=True)
    (found,) = stack.json("backups", "--from", "backups")
    assert (found["version"], found["backups"], found["locked"]) == ("15", 1, False)
    try:
        stack.run("restore", "--from", "backups", "--to-point", "here", "--yes")
        assert notes(stack) == ["archived", "saved"]
        assert stack.plan() == {}
    finally:
        stack.destroy()


@pytest.mark.exhaustive
def test_a_running_stack_of_an_earlier_release_is_restored_and_updated(own_folder: Path) -> None:
    own_folder.chmod(0o755)
    old = released_command(own_folder)
    if old is None:
        pytest.skip("this copy of the project has no history")
    with stack_in(own_folder, "t-earlier") as stack:
        stack.write(SMALL, backup={"verify": False})
        stack.run("up", "--yes", command=old)
        with psycopg.connect(stack.dsn(), autocommit=True) as session:
            session.execute("CREATE TABLE notes AS SELECT 'saved' AS note")
            stack.run("backup", command=old)
            before = datetime.now(UTC).isoformat()
            session.execute("INSERT INTO notes VALUES ('wrong')")

        stack.becomes_whole()
        assert catalog(stack)["taken"]
        assert [one["state"] for one in stack.json("backups", "--all")] == ["in use"]
        stack.run("restore", "--to", before, "--yes")
        assert notes(stack) == ["saved"]
        assert "repository changes" not in str(stack.plan())

        # Only the machines know the former repository.
        (own_folder / "new").mkdir(mode=0o700)
        shutil.chown(own_folder / "new", USER)
        stack.write(SMALL, backup={"verify": False, "repository": {"folder": f"{own_folder}/new"}})
        try:
            with psycopg.connect(stack.dsn(), autocommit=True) as session:
                session.execute("INSERT INTO notes VALUES ('later')")
                before = datetime.now(UTC).isoformat()
                assert "repository changes" in stack.run("up", "--yes").stderr
                session.execute("INSERT INTO notes VALUES ('wrong')")  # the session has lasted
            stack.becomes_whole()
            assert stack.plan() == {}
            stack.run("restore", "--to", before, "--yes")
            assert notes(stack) == ["later", "saved"]
            stack.becomes_whole()
        finally:
            stack.write(SMALL, backup={})
