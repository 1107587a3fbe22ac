"""A cluster with tablespaces and WAL on a disk of its own is previewed, restored and copied."""

from __future__ import annotations

import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from support import lived_in
from support.backups import backed_up
from support.members import eventually
from support.stack import COMMAND, SMALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]

PARAMETERS = {**lived_in.PARAMETERS, "shared_preload_libraries": "pg_stat_statements"}


def write(stack: Stack, members: int, parameters: dict[str, Any]) -> None:
    postgres = {"members": members, "synchronous": False, "parameters": PARAMETERS | parameters}
    cluster = {**SMALL, "load_balancer": {"members": 0}, "postgres": postgres}
    stack.write(cluster, backup={"verify": False})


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


@pytest.fixture
def stack(own_folder: Path, open_folder: Path) -> Iterator[Stack]:
    """One member, with one tablespace from before its backup and one from after; limits raised."""
    with stack_in(own_folder, "t-restore-disks") as made:
        write(made, 1, {})
        made.up()
        data = data_of(made)
        disks = lived_in.tablespace_folder(open_folder / "disks", like=data)
        early, late = (lived_in.tablespace_folder(disks / one, like=data) for one in "ab")
        made.run("stop", str(made.file), "postgres-1", "--yes")
        lived_in.move_wal(data, disks / "wal")
        made.run("start", str(made.file), "postgres-1")
        backed_up(made)
        lived_in.before_backup(made.dsn("--admin"), tablespace=early, slot=False)
        made.run("backup", str(made.file))
        write(made, 1, dict(lived_in.RAISED_LIMITS))
        made.up()
        lived_in.after_backup(made.dsn("--admin"), tablespace=late)
        made.run("restore-point", str(made.file), "then")
        yield made


def test_a_lived_in_cluster_is_previewed_and_restored(stack: Stack) -> None:
    admin, layout = stack.dsn("--admin"), links(data_of(stack))
    then = lived_in.contents(admin)
    run(admin, "INSERT INTO late SELECT generate_series(2001, 4000)")
    run(admin, "VACUUM (FREEZE) late")
    run(admin, "CHECKPOINT")
    file = data_of(stack) / run(admin, "SELECT pg_relation_filepath('late')")
    live = file.read_bytes()
    with psycopg.connect(admin) as session:
        assert the_preview_differs_by(stack, then) == []
        assert file.read_bytes() == live
        ctrl_c_stops_nothing_and_leaves_nothing(stack)
        assert session.execute("SELECT 1").fetchone() == (1,)

    done = stack.json("restore", str(stack.file), "--to-point", "then", "--yes")
    assert differences(then, admin) == []
    assert links(data_of(stack)) == layout
    kept = done["kept"].removeprefix("postgres-1: ").split(", ")
    assert links(Path(kept[0])) == set(map(Path, kept[1:]))
    assert stack.plan() == {}


def the_preview_differs_by(stack: Stack, then: lived_in.Contents) -> list[str]:
    words = (*COMMAND, "restore", str(stack.file), "--to-point", "then", "--preview")
    pipes: Any = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    process = subprocess.Popen(words, text=True, env=stack._environment(), **pipes)
    try:
        assert process.stdout is not None
        uri = process.stdout.readline().strip().removeprefix("psql '").removesuffix("'")
        assert uri, process.communicate()[1]
        return differences(then, uri)
    finally:
        process.communicate(timeout=120)


def ctrl_c_stops_nothing_and_leaves_nothing(stack: Stack) -> None:
    disks = (data_of(stack) / "pg_wal").resolve().parent
    process = stack.start("restore", str(stack.file), "--latest", "--yes")
    eventually(lambda: list(disks.glob("*.restoring-*")), 120)
    process.send_signal(signal.SIGINT)
    said = process.communicate(timeout=180)[1]
    assert process.returncode == 130, said
    assert "nothing was stopped" in said
    assert not [*disks.glob("*.restoring*"), *data_of(stack).parent.glob("data.*")]


@pytest.mark.exhaustive
def test_standbys_and_a_second_stack_have_folders_of_their_own(stack: Stack) -> None:
    then, layout = lived_in.contents(stack.dsn("--admin")), links(data_of(stack))
    write(stack, 2, dict(lived_in.RAISED_LIMITS))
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
