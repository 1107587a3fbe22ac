"""Backups of real servers: what was dropped comes back, and nothing confirmed is missing."""

import re
import shutil
import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psutil
import psycopg
import pytest

from pgstead.operations.session import open_session
from pgstead.run import run as run_program
from support.awkward_settings import awkward_settings
from support.backups import backed_up
from support.members import eventually, members
from support.processes import those
from support.stack import SMALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(600),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]

SOLO: dict[str, Any] = {
    "certificate_authorities": {"own": {}},
    "modules": {"db": {"source": "postgres-server", "name": "db", "ca": "own", "key_length": None}},
}


@pytest.fixture(scope="module")
def cluster(folder: Path) -> Iterator[Stack]:
    """A cluster with a first backup."""
    with stack_in(folder, "t-backup") as made:
        made.write(SMALL, backup={"verify": False})
        made.up()
        backed_up(made)
        yield made


@pytest.fixture
def stack(cluster: Stack) -> Stack:
    """The cluster without the tables of earlier tests; it has two or three members."""
    if left := tables(cluster):
        run(cluster, f"DROP TABLE {', '.join(left)}")
    return cluster


def now() -> str:
    """A moment between what was written before and what is written after."""
    time.sleep(0.01)  # commits have times, of which no two may be equal
    moment = datetime.now(UTC).isoformat()
    time.sleep(0.01)
    return moment


def run(stack: Stack, *statements: str) -> list[tuple[Any, ...]]:
    with psycopg.connect(stack.dsn(), autocommit=True) as session:
        for statement in statements:
            done = session.execute(statement.encode())
        return done.fetchall() if done.description else []


def tables(stack: Stack) -> set[str]:
    return {
        name
        for (name,) in run(stack, "SELECT tablename FROM pg_tables WHERE schemaname = 'public'")
    }


def restore(stack: Stack, *words: str, code: int = 0) -> str:
    done = stack.run("restore", str(stack.file), *words, "--yes", code=code)
    return done.stdout + done.stderr


def refusal(stack: Stack, *goal: str) -> str:
    with psycopg.connect(stack.dsn()) as session:
        said = stack.run("restore", str(stack.file), *goal, "--yes", code=1).stderr
        assert session.execute("SELECT 1").fetchone() == (1,)  # it never stopped
    return said


def test_any_moment_comes_back_also_one_that_a_restore_had_left(stack: Stack) -> None:
    run(stack, "CREATE TABLE first (id int)")
    before = now()
    run(stack, "DROP TABLE first", "CREATE TABLE second (id int)")
    between = now()
    run(stack, "CREATE TABLE third (id int)")
    restore(stack, "--to", before)
    assert tables(stack) == {"first"}
    run(stack, "CREATE TABLE fourth (id int)")
    assert "which an earlier restore has left" in restore(stack, "--to", between)
    assert tables(stack) == {"second"}
    stack.becomes_whole()
    assert stack.plan() == {}


@pytest.mark.exhaustive
def test_a_point_comes_back_and_one_that_is_not_there_stops_nothing(stack: Stack) -> None:
    run(stack, "CREATE TABLE pointed (id int)")
    stack.run("restore-point", str(stack.file), "before the release")
    run(stack, "CREATE TABLE released (id int)")
    admin(stack, "SELECT pg_create_restore_point('by hand')")
    run(stack, "DROP TABLE pointed", "CREATE TABLE later (id int)")
    with psycopg.connect(stack.dsn()) as session:
        said = restore(stack, "--to-point", "before the relase", code=1)
        assert "has no restore point before the relase; did you mean before the release?" in said
        assert session.execute("SELECT count(*) FROM later").fetchone() == (0,)
    restore(stack, "--to-point", "by hand")
    assert {"pointed", "released"} <= tables(stack)
    assert "later" not in tables(stack)
    restore(stack, "--to-point", "before the release")
    assert "pointed" in tables(stack)
    assert "released" not in tables(stack)


def test_where_the_goal_is_not_reached_all_serves_as_before(stack: Stack) -> None:
    run(stack, "CREATE TABLE still (id int)")
    stack.run("restore-point", str(stack.file), "noted")
    with open_session(stack.file) as session:
        notes = session.journal("restore-points")
        notes.write(
            {name.replace("/noted", "/only noted"): at for name, at in notes.read().items()}
        )
    said = restore(stack, "--to-point", "only noted", code=1)
    assert "serves as before" in said
    assert "recovery ended before configured recovery target was reached" in said
    assert "still" in tables(stack)


def test_what_cannot_be_restored_is_told_before_anything_stops(stack: Stack) -> None:
    run(stack, "CREATE TABLE here (id int)")
    with psycopg.connect(stack.dsn()) as session:
        assert "there is no backup from before" in restore(stack, "--to", "2020-01-01", code=1)
        assert "is in the future" in restore(stack, "--to", "2999-01-01", code=2)
        assert "is not a valid time" in restore(stack, "--to", "yesterday", code=2)
        assert "a restore target is required" in restore(stack, code=2)
        asked = stack.run("restore", str(stack.file), "--to", now(), code=2).stderr
        told = r"backup +\d+-.*timeline +\d.*takes +about \d.*lost +what was written.*Continue\?"
        assert re.search(told, asked, re.DOTALL)
        assert session.execute("SELECT count(*) FROM here").fetchone() == (0,)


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
    run_program((initdb, "--no-sync", aside / "data"), user=own.owner(), cwd=Path("/"), timeout=120)
    run_program(create, user=own.owner(), cwd=Path("/"))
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


def test_patronis_own_etcd_has_no_snapshots_and_is_not_restored(stack: Stack) -> None:
    assert len(stack.json("backups", str(stack.file))) == 1  # PostgreSQL's
    said = stack.run("etcd", "restore", str(stack.file), "--latest", "--yes", code=1).stderr
    assert "Patroni cluster" in said
    assert "--recreate etcd." in said


@pytest.mark.exhaustive
def test_killed_in_the_middle_it_is_finished_by_the_next(stack: Stack) -> None:
    run(stack, "CREATE TABLE kept (id int)")
    moment = now()
    run(stack, "DROP TABLE kept")
    process = stack.start("restore", str(stack.file), "--to", moment, "--yes")
    assert process.stderr is not None
    for line in process.stderr:
        if line.startswith("recover to"):
            break
    process.send_signal(signal.SIGSTOP)
    try:
        second = stack.run("restore", str(stack.file), "--latest", "--yes", code=None)
    finally:
        process.kill()
        process.communicate()
    assert second.returncode != 0
    assert "another command is changing the stack" in second.stderr
    assert "a restore of" in stack.run("up", str(stack.file), "--yes", code=1).stderr
    way_on = f"`pgstead restore {stack.file}` finishes it"
    assert any(way_on in one for one in stack.status()["problems"])
    restore(stack)
    assert "kept" in tables(stack)
    assert stack.plan() == {}


def test_nothing_confirmed_is_missing_after_a_failover_without_the_repository(
    stack: Stack,
) -> None:
    """The leader dies with WAL that it could not archive: the next one has it, and does."""
    run(stack, "CREATE TABLE confirmed (id int)")
    repository = stack.root / "backups"
    mode = repository.stat().st_mode
    repository.chmod(0)  # as good as away for the servers' user
    leader = stack.leader()
    for row in range(3):
        run(stack, f"INSERT INTO confirmed VALUES ({row})")
        admin(stack, "SELECT pg_switch_wal()")
    for one in those(stack.processes(), lambda one: f"/machines/{leader}" in one.cwd()):
        with suppress(psutil.NoSuchProcess):  # it ended with its parent
            one.kill()
    stack.run("stop", str(stack.file), leader, "--yes")
    servers = members(stack)
    others = [servers.api(machine) for machine in servers.postgres if machine != leader]
    eventually(lambda: any(other.leads() for other in others), 120)
    repository.chmod(mode)
    stack.run("start", str(stack.file), leader)  # commits wait for a standby
    run(stack, "INSERT INTO confirmed VALUES (3)")
    restore(stack, "--latest")
    assert run(stack, "SELECT id FROM confirmed ORDER BY id") == [(0,), (1,), (2,), (3,)]


def admin(stack: Stack, statement: str) -> None:
    stack.run("psql", "--admin", str(stack.file), "--", "-c", statement)


def test_a_backup_is_tried_and_a_damaged_one_is_told(stack: Stack) -> None:
    run(stack, "CREATE TABLE counted AS SELECT generate_series(1, 100)")
    before = time.time()
    uri = stack.dsn("--admin")
    with awkward_settings(uri, "app"), awkward_settings(uri, "postgres"):
        (tried,) = stack.json("backup", str(stack.file), "--full", "--verify")
    assert tried["taken"][-1]["kind"] == "full"
    assert tried["taken"][-1]["begin"] > before - 1
    assert tried["verified"]["ok"], tried
    label = tried["taken"][-1]["label"]
    (folder,) = (stack.root / "backups").glob(f"*/backup/*/{label}/bundle")
    damaged = max(
        (one for one in folder.rglob("*") if one.is_file()), key=lambda one: one.stat().st_size
    )
    whole = damaged.read_bytes()
    damaged.write_bytes(whole[:100] + b"damaged" + whole[107:])
    try:
        (tried,) = stack.json("backup", str(stack.file), "--verify", code=1)
        assert not tried["verified"]["ok"]
        assert f"invalid checksum '{label}/" in tried["verified"]["said"]
        assert any("could not be restored" in one for one in stack.status()["problems"])
    finally:
        damaged.write_bytes(whole)
    (again,) = stack.json("backup", "verify", str(stack.file))
    found = again["verified"]
    assert found["rows"] == sum(len(run(stack, f"TABLE {name}")) for name in tables(stack)) >= 100
    assert found["tables"] == len(tables(stack))
    assert 0 <= found["recovery_seconds"] <= time.time() - before
    assert 0 <= found["lost_seconds"] <= time.time() - before
    assert stack.status()["whole"]


@pytest.mark.exhaustive
def test_a_new_member_is_made_from_the_newest_backup(stack: Stack) -> None:
    stack.run("backup", str(stack.file))  # one from before a restore may not lead here
    run(stack, "CREATE TABLE since AS SELECT 7 AS id")
    stack.write({**SMALL, "postgres": {"members": 3}}, backup={"verify": False})
    stack.up()
    log = stack.run("logs", str(stack.file), "postgres-3", "patroni", "-n", "10000").stdout
    assert "replica has been created using pgbackrest" in log
    stack.becomes_whole()
    stack.run("switchover", str(stack.file), "--to", "postgres-3", "--yes")
    assert run(stack, "SELECT id FROM since") == [(7,)]


def test_a_server_of_its_own_keeps_its_former_data(own_folder: Path) -> None:
    with stack_in(own_folder, "t-backup-solo") as stack:
        stack.write(**SOLO, backup={"verify": False})
        stack.up()
        backed_up(stack)
        run(stack, "CREATE TABLE first (id int)")
        moment = now()
        run(stack, "DROP TABLE first")
        assert "Old data kept" in restore(stack, "--to", moment)
        assert tables(stack) == {"first"}
        assert stack.plan() == {}
        gone = stack.json("destroy", str(stack.file), "--yes", "--delete-data")
        assert gone["kept"] == [str(stack.root / "backups")]
        stack.up()  # another cluster, which has a place of its own there
        backed_up(stack)
        assert tables(stack) == set()


def test_a_stack_without_backups_says_how_to_have_some(own_folder: Path) -> None:
    with stack_in(own_folder, "t-backup-none") as stack:
        stack.write(SMALL, platform={"kind": "memory"})
        stack.up()
        said = stack.run("backups", str(stack.file), code=2).stderr
        assert "has no backups" in said
        assert "backup: {}" in said
