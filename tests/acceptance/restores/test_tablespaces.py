"""A cluster with tablespaces and WAL on a disk of its own is previewed, restored and copied."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from support import lived_in
from support.members import eventually
from support.restores import PARAMETERS, write_member
from support.stack import COMMAND, Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(1500)]


def write(stack: Stack, members: int) -> None:
    """With raised limits, and without the subscriber's slot, which each restore would lose."""
    parameters = PARAMETERS | lived_in.RAISED_LIMITS
    write_member(stack, members=members, parameters=parameters, slots={"cdc": {"drop": True}})


def data_of(stack: Stack, machine: str = "postgres-1") -> Path:
    return stack.machine(machine) / "var/lib/postgresql/data"


def links(data: Path) -> set[Path]:
    return {one.resolve() for one in (data / "pg_wal", *data.glob("pg_tblspc/*"))}


def run(uri: str, statement: str) -> Any:
    with psycopg.connect(uri, dbname=lived_in.DATABASE, autocommit=True) as session:
        done = session.execute(statement.encode())
        return done.fetchall()[0][0] if done.description else None


def differences(before: lived_in.Contents, uri: str) -> list[str]:
    return lived_in.differences(before, lived_in.contents(uri), unlogged=False, slots=False)


@pytest.fixture(autouse=True)
def lived_in_cluster(stack: Stack, memory_folder: Path) -> Iterator[None]:
    """One tablespace is from before the backup, one from after it. No later test can use them."""
    try:
        data, admin = data_of(stack), stack.dsn("--admin")
        disks = lived_in.tablespace_folder(memory_folder / "disks", like=data)
        early, late = (lived_in.tablespace_folder(disks / name, like=data) for name in "ab")
        stack.run("stop", str(stack.file), "postgres-1", "--yes")
        lived_in.move_wal(data, disks / "wal")
        stack.run("start", str(stack.file), "postgres-1")
        lived_in.before_backup(admin, tablespace=early, slot=False)
        stack.run("backup", str(stack.file))
        write(stack, 1)
        stack.up()
        lived_in.after_backup(admin, tablespace=late)
        stack.run("restore-point", str(stack.file), "then")
        yield
    finally:
        stack.destroy()
        stack.file.unlink()


@pytest.mark.guards_data
def test_a_lived_in_cluster_is_previewed_and_restored(stack: Stack) -> None:
    admin, layout = stack.dsn("--admin"), links(data_of(stack))
    then = lived_in.contents(admin)
    run(admin, "INSERT INTO late SELECT generate_series(2001, 4000)")
    run(admin, "VACUUM (FREEZE) late")
    run(admin, "CHECKPOINT")
    file = data_of(stack) / run(admin, "SELECT pg_relation_filepath('late')")
    live = file.read_bytes()
    with psycopg.connect(admin) as session:
        a_preview_is_read_only_and_gone_afterwards(stack, then)
        assert file.read_bytes() == live
        assert run(admin, "SELECT count(*) FROM late") == 4000
        ctrl_c_stops_nothing_and_leaves_nothing(stack)
        assert session.execute("SELECT 1").fetchone() == (1,)

    done = stack.json("restore", str(stack.file), "--to-point", "then", "--yes")
    assert differences(then, admin) == []
    assert links(data_of(stack)) == layout
    kept = done["kept"].removeprefix("postgres-1: ").split(", ")
    assert links(Path(kept[0])) == set(map(Path, kept[1:]))
    assert stack.plan() == {}


def a_preview_is_read_only_and_gone_afterwards(stack: Stack, then: lived_in.Contents) -> None:
    words = (*COMMAND, "restore", str(stack.file), "--to-point", "then", "--preview")
    pipes: Any = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    process = subprocess.Popen(words, text=True, env=stack._environment(), **pipes)
    try:
        assert process.stdout is not None
        uri = process.stdout.readline().strip().removeprefix("psql '").removesuffix("'")
        assert uri, process.communicate()[1]
        assert differences(then, uri) == []
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            run(uri, "DROP TABLE late")
    finally:
        out, err = process.communicate(timeout=120)
    assert process.returncode == 0, err
    assert "Nothing was changed" in out
    assert not list(data_of(stack).parent.glob("*.preview"))


def ctrl_c_stops_nothing_and_leaves_nothing(stack: Stack) -> None:
    disks = (data_of(stack) / "pg_wal").resolve().parent
    before = set(data_of(stack).parent.iterdir())
    process = stack.start("restore", str(stack.file), "--latest", "--yes")
    eventually(lambda: list(disks.glob("*.restoring-*")), 120)
    process.send_signal(signal.SIGINT)
    said = process.communicate(timeout=180)[1]
    assert process.returncode == 130, said
    assert "nothing was stopped" in said
    assert not list(disks.glob("*.restoring*"))
    assert set(data_of(stack).parent.iterdir()) == before


@pytest.mark.exhaustive
def test_standbys_and_a_second_stack_have_folders_of_their_own(stack: Stack) -> None:
    then, layout = lived_in.contents(stack.dsn("--admin")), links(data_of(stack))
    write(stack, 2)
    stack.up()
    assert not links(data_of(stack, "postgres-2")) & layout

    # The standby must not get the folder of the leader for a tablespace that it has dropped.
    run(stack.dsn("--admin"), "DROP TABLE late")
    run(stack.dsn("--admin"), "DROP TABLESPACE late")
    stack.run("backup", str(stack.file))
    a_second_stack_has_the_data(stack, then)
    stack.run("restore", str(stack.file), "--to-point", "then", "--yes")
    assert links(data_of(stack)) == layout
    stack.run("rebuild", str(stack.file), "postgres-2", "--yes")
    stack.run("switchover", str(stack.file), "--to", "postgres-2", "--yes")
    assert differences(then, stack.dsn("--admin")) == []
    assert not links(data_of(stack, "postgres-2")) & layout
    stack.run("rebuild", str(stack.file), "postgres-1", "--yes")
    assert links(data_of(stack)) == layout


def a_second_stack_has_the_data(stack: Stack, then: lived_in.Contents) -> None:
    copy = Stack(stack.folder, f"{stack.name}-copy")
    new = stack.folder / f"{copy.name}.yaml"
    try:
        stack.run("restore", str(stack.file), "--to-point", "then", "--as", copy.name, "--yes")
        stack.run("switchover", str(new), "--yes")
        assert differences(then, stack.run("dsn", str(new), "--admin").stdout.strip()) == []
        for machine in ("postgres-1", "postgres-2"):
            assert all(
                copy.machine(machine) in one.parents for one in links(data_of(copy, machine))
            )
    finally:
        if new.exists():
            stack.run("destroy", str(new), "--yes", "--delete-data", "--delete-backups")
