"""Backups outlive a gap in the archive, their stack, their state and a change of repository."""

import re
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.waiting import wait
from support.backup_server import USER
from support.backups import SLOWLY, backed_up, catalog, execute, refusal
from support.debian import programs
from support.members import power_off, processes
from support.memory import beside_file, stack_in_memory
from support.processes import those
from support.shared_cluster import shared_cluster
from support.stack import Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]

SERVER = {"source": "postgres-server", "name": "db", "ca": "own", "key_length": None}


@shared_cluster()
def stack(_folder: Path) -> Iterator[Stack]:
    """One server, whose table `notes` has the row `first`, with backups in the folder `old`."""
    with stack_in_memory("t-places") as made:
        for name in ("old", "new"):
            (made.folder / name).mkdir(mode=0o700)
            shutil.chown(made.folder / name, USER)
        write(made, "old")
        assert "is new and empty" not in str(made.up()["left_to_do"])
        sql(made, "CREATE TABLE notes AS SELECT 'first' AS note")
        backed_up(made)
        yield made


@pytest.fixture
def used_up(stack: Stack) -> Iterator[None]:
    """For a test that leaves other clusters or repositories behind."""
    yield
    stack.destroy()
    stack.file.unlink()


def write(stack: Stack, repository: str | None, **passwords: Any) -> None:
    backup = {"verify": False, "repository": {"folder": f"{stack.folder}/{repository}"}}
    stack.write(
        platform=beside_file(stack),
        certificate_authorities={"own": {}},
        modules={"db": SERVER},
        **({"backup": backup} if repository else {}),
        **({"passwords": passwords} if passwords else {}),
    )


def sql(stack: Stack, statement: str) -> list[Any]:
    return execute(stack.dsn(), statement)


def notes(stack: Stack) -> list[str]:
    return sql(stack, "SELECT note FROM notes ORDER BY 1")


def clusters(stack: Stack, *words: str) -> list[dict[str, Any]]:
    return list(stack.json("backups", "--all", *words))


def shown(moment: float) -> str:
    return datetime.fromtimestamp(moment, UTC).isoformat()


@pytest.mark.guards_data
def test_a_gap_is_reported_and_nothing_is_restored_into_it(stack: Stack) -> None:
    admin, before = stack.dsn("--admin"), time.time()
    switch = "SELECT pg_walfile_name(pg_switch_wal())"
    execute(admin, "CREATE TABLE kept ()")
    time.sleep(0.01)  # the moment just before the next commit must be after this one
    execute(admin, "CREATE TABLE last ()", switch)
    (lost,) = execute(admin, "CREATE TABLE lost ()", switch)
    (following,) = execute(admin, "CREATE TABLE following ()", switch)
    last_archived = "SELECT last_archived_wal FROM pg_stat_archiver"
    wait(lambda: execute(admin, last_archived)[0] >= following, deadline=120, what="the archive")
    assert catalog(stack)["holes"] == []
    next(stack.folder.glob(f"old/*/*/archive/*/*/*/{lost}-*")).unlink()
    (hole,) = catalog(stack)["holes"]
    assert before < hole["begin"] < time.time()
    inside, gap = shown(hole["begin"] + 0.001), "there is a gap in the WAL archive"
    assert f"can be restored: {gap}" in refusal(stack, "--to", inside)

    a_full_backup_ends_the_gap(stack)
    assert f"can be restored: {gap}" in refusal(stack, "--to", inside)
    restored = stack.run("restore", "--to", shown(hole["begin"] - 0.001), "--yes")
    assert "Old data kept" in restored.stdout + restored.stderr
    tables = "SELECT tablename FROM pg_tables WHERE schemaname = 'public' ORDER BY 1"
    assert execute(admin, tables) == ["kept", "notes"]
    assert stack.plan() == {}


def a_full_backup_ends_the_gap(stack: Stack) -> None:
    running = processes(stack, "db").values()
    (agent,) = those(running, lambda process: "/agent.py " in " ".join(process.cmdline()))
    agent.send_signal(signal.SIGHUP)  # after a reload it looks at once, not within 30 s
    wait(
        lambda: catalog(stack)["holes"][0]["end"],
        deadline=180,
        what="a full backup",
        interval=SLOWLY,
    )
    backups = catalog(stack)
    assert [hole["end"] for hole in backups["holes"]] == [backups["taken"][-1]["end"]]
    assert "can be restored, but none from" in stack.run("backups").stdout
    stack.becomes_whole()


@pytest.mark.guards_data
@pytest.mark.usefixtures("used_up")
def test_backups_outlive_their_stack_and_its_state(stack: Stack) -> None:
    destroy_names_the_way_back(stack)
    first = up_beside_older_backups_names_the_command(stack)
    without_a_state_nothing_is_chosen_in_silence(stack, first)


def destroy_names_the_way_back(stack: Stack) -> None:
    sql(stack, "INSERT INTO notes VALUES ('last')")
    power_off(stack, "db")
    said = stack.run("destroy", "--yes", "--delete-data").stdout
    assert f"Backups kept in {stack.folder}/old/{stack.name}-" in said
    assert "--latest` brings the stack back" in said
    assert "--all` lists" in stack.run("backups", code=1).stderr
    (stack.folder / "passphrase").write_text(stack.run("state", "passphrase").stdout)
    stack.run("restore", "--latest", "--yes")
    assert notes(stack) == ["first", "last"]


def up_beside_older_backups_names_the_command(stack: Stack) -> str:
    stack.run("destroy", "--yes", "--delete-data")
    (told,) = (one for one in stack.up()["left_to_do"] if "is new and empty" in one)
    (command,) = re.findall(r"pgstead (restore .*)", told)
    backed_up(stack)
    real = [one for one in clusters(stack) if one["state"] != "placeholder"]
    assert [one["state"] for one in real] == ["former", "in use"]
    assert real[0]["size"] > 0
    said = stack.run("restore", "--from", f"{stack.folder}/old", "--yes", code=1).stderr
    assert all(one["id"] in said for one in real)
    assert "--all` lists them" in stack.run("backups").stdout
    stack.run(*command.split(), "--yes")
    assert "is new and empty" not in str(stack.up()["left_to_do"])
    assert notes(stack) == ["first", "last"]
    return str(real[0]["id"])


def without_a_state_nothing_is_chosen_in_silence(stack: Stack, first: str) -> None:
    stack.destroy()
    shutil.rmtree(stack.folder / ".pgstead")
    source, secret = ("--from", f"{stack.folder}/old"), ("--passphrase-file", "passphrase")
    locked = clusters(stack, *source)
    assert all(one["locked"] and one["version"] for one in locked)
    assert not any(one["locked"] for one in clusters(stack, *source, *secret) if one["backups"])
    said = stack.run("restore", *source, *secret, "--yes", code=1).stderr
    assert "several clusters" in said
    assert first in said
    assert not stack.processes()

    # A new state has another id, key and passphrase.
    assert f"--cluster {first} --latest --passphrase-file" in str(stack.up()["left_to_do"])
    words = ("restore", "--cluster", first, "--latest", "--yes")
    assert "passphrase is missing or wrong" in stack.run(*words, code=1).stderr
    stack.run(*words, *secret)
    assert notes(stack) == ["first", "last"]
    stack.run("backup")


@pytest.mark.guards_data
@pytest.mark.usefixtures("used_up")
def test_a_former_repository_stays_restorable(stack: Stack) -> None:
    a_repository_that_cannot_be_written_changes_nothing(stack)
    an_unavailable_repository_holds_up_no_repair(stack)
    a_stored_state_with_other_keys_is_never_overwritten(stack)
    moments = the_plan_explains_the_change(stack)
    moments_before_and_during_the_change_are_restored(stack, *moments)


def a_repository_that_cannot_be_written_changes_nothing(stack: Stack) -> None:
    (stack.folder / "closed").mkdir(mode=0o555)
    write(stack, "closed")
    said = stack.run("up", "--yes", code=1).stderr
    assert "cannot be written" in said
    assert "Permission denied" in said
    write(stack, "old", backup={"value": "another key"})
    assert "encrypted with another passwords.backup" in stack.run("plan", code=1).stderr
    write(stack, "old")
    assert stack.plan() == {}


def an_unavailable_repository_holds_up_no_repair(stack: Stack) -> None:
    stack.run("stop", "--yes")
    (stack.folder / "old").chmod(0)
    try:
        assert "was not stored" in str(stack.up()["left_to_do"])
        assert notes(stack) == ["first"]
    finally:
        (stack.folder / "old").chmod(0o700)


def a_stored_state_with_other_keys_is_never_overwritten(stack: Stack) -> None:
    (stored,) = stack.folder.glob("old/*/state")
    (stack.folder / ".pgstead" / stack.name / "stored-state").unlink()
    stack.up()  # as a colleague would, who has the same keys
    assert list(stored.parent.glob("state*")) == [stored]
    (stack.folder / "another").write_text("another passphrase")
    stack.run("state", "export", "-o", "export", "--passphrase-file", "another")
    other = (stack.folder / "export").read_text()
    stored.write_text(other)
    stack.up()
    assert [one.read_text() for one in stored.parent.glob("state-*")] == [other]
    assert stored.read_text() != other


def the_plan_explains_the_change(stack: Stack) -> tuple[str, str]:
    stack.run("backup", "verify")
    before = datetime.now(UTC).isoformat()
    sql(stack, "INSERT INTO notes VALUES ('old')")
    write(stack, "new")
    said = " ".join(stack.plan()["machine.db"]["reasons"])
    assert f"WAL goes to {stack.folder}/new/" in said
    assert f"stay in {stack.folder}/old/" in said
    # Until the first backup there has ended, a moment needs the WAL of both repositories.
    with psycopg.connect(stack.dsn(), autocommit=True) as session:
        stack.up()
        session.execute("INSERT INTO notes VALUES ('new')")
        during = datetime.now(UTC).isoformat()
        session.execute("INSERT INTO notes VALUES ('too late')")
    stack.run("backup", "--full")
    assert catalog(stack)["verified"] is None
    assert [one["state"] for one in clusters(stack)] == ["former", "in use"]
    return before, during


def moments_before_and_during_the_change_are_restored(
    stack: Stack, before: str, during: str
) -> None:
    timeline = "SELECT timeline_id FROM pg_control_checkpoint()"
    (first,) = sql(stack, timeline)
    stack.run("restore", "--to", during, "--yes")
    assert notes(stack) == ["first", "new", "old"]
    stack.run("restore", "--to", before, "--yes")
    assert notes(stack) == ["first"]
    # The former repository knows nothing of the timeline of the first restore.
    assert sql(stack, timeline) == [first + 2]
    stack.run("backup", "verify")


@pytest.mark.exhaustive
@pytest.mark.usefixtures("used_up")
def test_the_key_outlives_a_stack_file_without_backups(stack: Stack) -> None:
    write(stack, None)
    assert "backups end" in str(stack.plan()["machine.db"]["reasons"])
    stack.up()
    (found,) = clusters(stack)
    assert not found["locked"]
    write(stack, "old")
    stack.up()
    assert len(stack.json("backup", "--full")[0]["taken"]) > 1


VERSIONS = {15: Path("/usr/lib/postgresql/15"), 17: Path(sys.prefix) / "postgresql-17"}


@pytest.mark.exhaustive
@pytest.mark.skipif(
    not all(map(Path.is_dir, VERSIONS.values())), reason="needs PostgreSQL 15 and 17"
)
def test_after_a_major_upgrade_the_version_of_the_moment_comes_back(own_folder: Path) -> None:
    own_folder.chmod(0o755)
    for major, place in VERSIONS.items():
        (own_folder / f"pg-{major}").symlink_to(place)
    newer = programs("trixie", {"pgbackrest": "pgbackrest"}, own_folder)
    binaries = {"postgresql": f"{own_folder}/pg-*/bin", "pgbackrest": str(newer["pgbackrest"])}
    with stack_in(own_folder, "t-majors") as stack:

        def ask_for(version: int) -> None:
            stack.write(
                certificate_authorities={"own": {}},
                modules={"db": {**SERVER, "version": version}},
                platform={"kind": "local", "binaries": binaries},
                backup={"verify": False},
            )

        ask_for(15)
        stack.up()
        backed_up(stack)
        sql(stack, "CREATE TABLE notes AS SELECT 'first' AS note")
        before = datetime.now(UTC).isoformat()
        sql(stack, "INSERT INTO notes VALUES ('second')")
        ask_for(17)
        stack.run("upgrade", "--yes")
        backed_up(stack)
        sql(stack, "INSERT INTO notes VALUES ('third')")

        stack.run("destroy", "--yes", "--delete-data")
        stack.run("restore", "--latest", "--yes")
        assert notes(stack) == ["first", "second", "third"]

        stack.run("destroy", "--yes", "--delete-data")
        assert "write `version: 15`" in stack.run("restore", "--to", before, "--yes", code=1).stderr
        ask_for(15)
        stack.run("restore", "--to", before, "--yes")
        assert notes(stack) == ["first"]
