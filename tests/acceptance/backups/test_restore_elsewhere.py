"""Data comes back in other places: in a second stack, and on new machines after a loss."""

import shutil

import pytest

from support.backups import execute, now
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(1200)]


@pytest.mark.guards_data
def test_a_copy_never_takes_the_place_of_another_stack(stack: Stack) -> None:
    for name, why in ((stack.name, "already"), ("../x", "cannot be the name")):
        words = ("restore", str(stack.file), "--latest", "--as", name, "--yes")
        assert why in stack.run(*words, code=2).stderr
        assert not (stack.folder / f"{stack.name}.yaml").exists()


@pytest.mark.guards_data
def test_a_copy_beside_the_original_has_the_table_back(stack: Stack, uri: str) -> None:
    execute(uri, "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
    admin = stack.dsn("--admin")
    execute(
        admin,
        "CREATE SUBSCRIPTION news CONNECTION 'host=/nowhere' PUBLICATION news"
        " WITH (connect = false)",
        "ALTER SUBSCRIPTION news ENABLE",
    )
    before = now()
    execute(uri, "DROP TABLE orders", "CREATE TABLE later (id int)")
    execute(
        admin,
        "ALTER SUBSCRIPTION news DISABLE",
        "ALTER SUBSCRIPTION news SET (slot_name = NONE)",
        "DROP SUBSCRIPTION news",
    )
    name = f"{stack.name}-copy"
    copy, new = Stack(stack.folder, name), stack.folder / f"{name}.yaml"
    try:
        stack.run("restore", str(stack.file), "--to", before, "--as", name, "--yes")
        copied = stack.run("dsn", str(new)).stdout.strip()
        assert execute(copied, "SELECT count(*) FROM orders") == [1000]
        assert execute(copied, "SELECT subenabled FROM pg_subscription") == [False]
        assert execute(uri, "SELECT count(*) FROM later") == [0]  # the original goes on
        stack.run("status", str(new), "--wait", "60")
        stack.run("plan", str(new), "--detailed-exitcode")
        again = stack.run("restore", str(stack.file), "--latest", "--as", name, "--yes", code=2)
        assert "exists already" in again.stderr
        # Its backups are its own, and outlive its data.
        destroyed = stack.json("destroy", str(new), "--yes", "--delete-data")
        assert destroyed["kept"] == [str(copy.root / "backups")]
    finally:
        if new.exists():
            stack.run("destroy", str(new), "--yes", "--delete-data", "--delete-backups")
    assert not copy.processes()


@pytest.mark.exhaustive
def test_the_repository_and_the_file_bring_a_lost_stack_back(stack: Stack, uri: str) -> None:
    execute(uri, "CREATE TABLE last AS SELECT 1 AS id")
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
    refused = stack.run(*words, "--passphrase-file", str(wrong), code=1)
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
    assert execute(stack.dsn(), "SELECT id FROM last") == [1]
    stack.becomes_whole()
    stack.run("plan", str(stack.file), "--detailed-exitcode")
