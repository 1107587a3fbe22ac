"""Data comes back in other places: a copy to look at, a second stack, new machines after a loss."""

import shutil
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psycopg
import pytest

from support.backups import backed_up
from support.stack import COMMAND, SMALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]


@pytest.fixture(scope="module")
def stack(folder: Path) -> Iterator[Stack]:
    """A cluster with a backup, whose table `orders` was dropped by mistake."""
    with stack_in(folder, "t-elsewhere") as made:
        made.write(SMALL, backup={"verify": False})
        made.up()
        backed_up(made)
        yield made


def run(uri: str, *statements: str) -> list[tuple[Any, ...]]:
    with psycopg.connect(uri, autocommit=True) as session:
        for statement in statements:
            done = session.execute(statement.encode())
        return done.fetchall() if done.description else []


@pytest.fixture(scope="module")
def before(stack: Stack) -> str:
    """The moment before the mistake."""
    run(stack.dsn(), "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
    run(
        stack.dsn("--admin"),
        "CREATE SUBSCRIPTION news CONNECTION 'host=/nowhere' PUBLICATION news"
        " WITH (connect = false, slot_name = NONE)",
    )
    moment = datetime.now(UTC).isoformat()
    run(stack.dsn(), "DROP TABLE orders", "CREATE TABLE later (id int)")
    return moment


def test_a_backup_is_restored_as_a_preview_and_as_a_copy(stack: Stack, before: str) -> None:
    a_preview_is_read_only_and_gone_afterwards(stack, before)
    a_copy_never_takes_the_place_of_another_stack(stack)
    a_copy_beside_the_original_has_the_table_back(stack, before)


def a_preview_is_read_only_and_gone_afterwards(stack: Stack, before: str) -> None:
    words = ("restore", str(stack.file), "--to", before, "--preview")
    process = subprocess.Popen(
        [*COMMAND, *words],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=stack._environment(),
    )
    assert process.stdout is not None
    uri = process.stdout.readline().strip().removeprefix("psql '").removesuffix("'")
    assert uri, process.communicate()[1]
    uri = uri.replace("/postgres?", "/app?")
    assert run(uri, "SELECT count(*) FROM orders") == [(1000,)]
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        run(uri, "DROP TABLE orders")
    out, err = process.communicate("", timeout=60)
    assert process.returncode == 0, err
    assert "Nothing was changed" in out
    assert not list(stack.root.glob("machines/*/**/data.preview"))
    assert run(stack.dsn(), "SELECT count(*) FROM later") == [(0,)]


def a_copy_never_takes_the_place_of_another_stack(stack: Stack) -> None:
    for name, why in ((stack.name, "already"), ("../x", "cannot be the name")):
        words = ("restore", str(stack.file), "--latest", "--as", name, "--yes")
        assert why in stack.run(*words, code=2).stderr
        assert not (stack.folder / f"{stack.name}.yaml").exists()


def a_copy_beside_the_original_has_the_table_back(stack: Stack, before: str) -> None:
    name = f"{stack.name}-copy"
    copy = Stack(stack.folder, name)
    new = stack.folder / f"{name}.yaml"
    try:
        stack.run("restore", str(stack.file), "--to", before, "--as", name, "--yes")
        uri = stack.run("dsn", str(new)).stdout.strip()
        assert run(uri, "SELECT count(*) FROM orders") == [(1000,)]
        admin = stack.run("dsn", str(new), "--admin").stdout.strip()
        assert run(admin, "SELECT subenabled FROM pg_subscription") == [(False,)]
        # The original goes on, and its backups are its own.
        assert run(stack.dsn(), "SELECT count(*) FROM later") == [(0,)]
        stack.run("status", str(new), "--wait", "60")
        assert stack.run("plan", str(new), "--detailed-exitcode").returncode == 0
        again = stack.run("restore", str(stack.file), "--latest", "--as", name, "--yes", code=None)
        assert again.returncode != 0
        assert "exists already" in again.stderr
    finally:
        if new.exists():
            stack.run("destroy", str(new), "--yes", "--delete-data", "--delete-backups")
    assert not copy.processes()


@pytest.mark.exhaustive
def test_the_repository_and_the_file_bring_a_lost_stack_back(stack: Stack) -> None:
    run(stack.dsn(), "CREATE TABLE last AS SELECT 1 AS id")
    passphrase = stack.folder / "passphrase"
    passphrase.write_text(stack.run("state", "passphrase", str(stack.file)).stdout)
    stack.run("restore-point", str(stack.file), "the-end")
    stack.run("backup", str(stack.file))
    elsewhere = stack.folder / "rescued"
    shutil.copytree(stack.root / "backups", elsewhere, symlinks=True)
    stack.destroy()
    shutil.rmtree(stack.folder / ".pgstead")
    shutil.rmtree(stack.folder / "home")
    (stack.folder / "home").mkdir()

    words = ("restore", str(stack.file), "--from", str(elsewhere), "--yes")
    wrong = stack.folder / "wrong"
    wrong.write_text("something else")
    refused = stack.run(*words, "--passphrase-file", str(wrong), code=None)
    assert refused.returncode != 0
    assert "passphrase" in refused.stderr
    known = ("--passphrase-file", str(passphrase))
    failed = stack.run(*words, *known, "--to-point", "nowhere", code=1)
    assert "has no restore point nowhere" in failed.stderr
    assert any("does not have all of its data" in one for one in stack.status()["problems"])
    process = stack.start(*words, *known, "--latest")
    assert process.stderr is not None
    assert any(line.startswith("recover to") for line in process.stderr)
    process.kill()
    process.communicate()
    stack.run("restore", str(stack.file))
    assert run(stack.dsn(), "SELECT id FROM last") == [(1,)]
    stack.becomes_whole()
    assert stack.run("plan", str(stack.file), "--detailed-exitcode").returncode == 0
