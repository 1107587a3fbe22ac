"""A backup is checked by restoring it, and a repository that cannot be used is refused."""

import json
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from pgstead.run import run
from support.awkward_settings import awkward_settings
from support.backup_server import installed_programs
from support.backups import catalog, execute, refusal
from support.stack import SMALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]


def configuration(stack: Stack, machine: str | None = None) -> Path:
    return stack.machine(machine or stack.leader()) / "etc/pgbackrest/pgbackrest.conf"


def standby(stack: Stack) -> str:
    (name,) = {"postgres-1", "postgres-2"} - {stack.leader()}
    return name


@contextmanager
def edited(file: Path, edit: Callable[[str], str]) -> Iterator[None]:
    original = file.read_text()
    file.write_text(edit(original))
    try:
        yield
    finally:
        file.write_text(original)


def contents(folder: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def leave_no_backup_due(stack: Stack) -> None:
    """After an earlier test's restore, the agent would take one while the repository is spoilt."""
    stack.run("backup", str(stack.file))


@pytest.mark.guards_data
def test_a_backup_is_tried_and_a_damaged_one_is_told(stack: Stack, uri: str) -> None:
    execute(uri, "CREATE TABLE counted AS SELECT generate_series(1, 100)")
    before, admin = time.time(), stack.dsn("--admin")
    with awkward_settings(admin, "app"), awkward_settings(admin, "postgres"):
        (backups,) = stack.json("backup", str(stack.file), "--full")
        newest = backups["taken"][-1]
        assert newest["kind"] == "full"
        assert newest["begin"] > before - 1
        a_damaged_file_is_named(stack, newest["label"])
        done = stack.run("backup", "verify", str(stack.file), "--format", "json")
    assert f"beside the data of {standby(stack)}" in done.stderr
    assert f"beside the data of {stack.leader()}" not in done.stderr
    (backups,) = json.loads(done.stdout)
    check = backups["verified"]
    assert check["ok"], check
    assert (check["tables"], check["rows"]) == (1, 100)
    assert 0 <= check["recovery_seconds"] <= time.time() - before
    assert 0 <= check["lost_seconds"] <= time.time() - before
    assert stack.status()["whole"]


def a_damaged_file_is_named(stack: Stack, label: str) -> None:
    (folder,) = (stack.root / "backups").glob(f"*/backup/*/{label}/bundle")
    bundle, whole = max(contents(folder).items(), key=lambda item: len(item[1]))
    bundle.write_bytes(whole[:100] + b"damaged" + whole[107:])
    # pgBackRest would wait 15 s before it reads the damaged file again.
    with edited(configuration(stack, standby(stack)), lambda text: f"{text}job-retry=0\n"):
        (backups,) = stack.json("backup", str(stack.file), "--verify", code=1)
    assert not backups["verified"]["ok"]
    assert f"invalid checksum '{label}/" in backups["verified"]["said"]
    assert any("could not be restored" in problem for problem in stack.status()["problems"])
    bundle.write_bytes(whole)


@pytest.mark.exhaustive
def test_the_drill_restores_a_backup_while_clients_write(stack: Stack) -> None:
    before = time.time()
    stack.run("drill", str(stack.file), "--fault", "restore", "--yes")
    check = catalog(stack)["verified"]
    assert check["at"] > before
    assert check["ok"]
    assert re.search(r"lacks (no|[\d,]+) commit", check["said"])


def test_an_archive_that_was_switched_off_by_hand_is_told(stack: Stack) -> None:
    admin = stack.dsn("--admin")
    execute(admin, "ALTER SYSTEM SET archive_command = '/bin/true'")
    try:
        said = stack.run("status", str(stack.file), code=1).stdout
        assert "archive_command was changed by hand" in " ".join(said.split())
    finally:
        execute(admin, "ALTER SYSTEM RESET archive_command")


def test_a_wrong_key_is_told(stack: Stack) -> None:
    leave_no_backup_due(stack)
    with edited(configuration(stack), lambda text: text.replace("-pass=", "-pass=wrong")):
        assert "encrypted with another key" in refusal(stack, "--latest")


@pytest.mark.guards_data
def test_another_clusters_backups_are_refused_and_never_overwritten(stack: Stack) -> None:
    leave_no_backup_due(stack)
    (own,) = (stack.root / "backups").glob("*/backup/*")
    aside, user = stack.root / "backups/aside", own.owner()
    initdb = (installed_programs() / "initdb", "--no-sync", aside / "data")
    create = (
        *("pgbackrest", f"--config={configuration(stack)}", "--no-online"),
        *(f"--stanza={own.name}", f"--repo1-path={aside}/other", f"--pg1-path={aside}/data"),
        *(f"--lock-path={aside}/locks", "stanza-create"),
    )
    run(initdb, user=user, cwd=Path("/"), timeout=120)
    run(create, user=user, cwd=Path("/"))
    repository = own.parents[1]
    repository.rename(aside / "own")
    (aside / "other").rename(repository)
    before = contents(repository)
    assert "holds the backups of another cluster" in refusal(stack, "--latest")
    assert "not match" in stack.run("backup", str(stack.file), code=1).stderr
    assert contents(repository) == before
    repository.rename(aside / "other")
    (aside / "own").rename(repository)
    stack.run("backup", str(stack.file))


def test_a_stack_without_backups_says_how_to_have_some(own_folder: Path) -> None:
    with stack_in(own_folder, "t-backup-none") as stack:
        stack.write(SMALL, platform={"kind": "memory"})
        stack.up()
        said = stack.run("backups", str(stack.file), code=2).stderr
        assert "has no backups" in said
        assert "backup: {}" in said
