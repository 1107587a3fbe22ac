"""Restores in place: what was dropped comes back, and what cannot come back stops nothing."""

import re
import signal

import psycopg
import pytest
import yaml

from pgstead.operations.session import open_session
from support.backups import execute, now
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]


def tables(uri: str) -> set[str]:
    return set(execute(uri, "SELECT tablename FROM pg_tables WHERE schemaname = 'public'"))


def restore(stack: Stack, *words: str, code: int = 0) -> str:
    done = stack.run("restore", str(stack.file), *words, "--yes", code=code)
    return done.stdout + done.stderr


@pytest.mark.guards_data
def test_any_moment_comes_back_also_one_that_a_restore_had_left(stack: Stack, uri: str) -> None:
    execute(uri, "CREATE TABLE first (id int)")
    before = now()
    execute(uri, "DROP TABLE first", "CREATE TABLE second (id int)")
    between = now()
    execute(uri, "CREATE TABLE third (id int)")
    restore(stack, "--to", before)
    assert tables(uri) == {"first"}
    execute(uri, "CREATE TABLE fourth (id int)")
    assert "which an earlier restore has left" in restore(stack, "--to", between)
    assert tables(uri) == {"second"}
    stack.becomes_whole(120)  # a backup that the restore cut short is tried again within a minute
    assert stack.plan() == {}


@pytest.mark.exhaustive
def test_a_point_comes_back_and_one_that_is_not_there_stops_nothing(stack: Stack, uri: str) -> None:
    execute(uri, "CREATE TABLE pointed (id int)")
    stack.run("restore-point", str(stack.file), "before the release")
    execute(uri, "CREATE TABLE released (id int)")
    execute(stack.dsn("--admin"), "SELECT pg_create_restore_point('by hand')")
    execute(uri, "DROP TABLE pointed", "CREATE TABLE later (id int)")
    with psycopg.connect(uri) as session:
        said = restore(stack, "--to-point", "before the relase", code=1)
        assert "has no restore point before the relase; did you mean before the release?" in said
        assert session.execute("SELECT count(*) FROM later").fetchone() == (0,)
    restore(stack, "--to-point", "by hand")
    assert tables(uri) == {"pointed", "released"}
    restore(stack, "--to-point", "before the release")
    assert tables(uri) == {"pointed"}


@pytest.mark.guards_data
def test_where_the_goal_is_not_reached_all_serves_as_before(stack: Stack, uri: str) -> None:
    execute(uri, "CREATE TABLE still (id int)")
    stack.run("restore-point", str(stack.file), "noted")
    with open_session(stack.file) as session:
        notes = session.journal.entry("restore-points")
        notes.write(
            {name.replace("/noted", "/only noted"): at for name, at in notes.read().items()}
        )
    said = restore(stack, "--to-point", "only noted", code=1)
    assert "serves as before" in said
    assert "recovery ended before configured recovery target was reached" in said
    assert "still" in tables(uri)


@pytest.mark.guards_data
def test_what_cannot_be_restored_is_told_before_anything_stops(stack: Stack, uri: str) -> None:
    execute(uri, "CREATE TABLE here (id int)")
    with psycopg.connect(uri) as session:
        assert "there is no backup from before" in restore(stack, "--to", "2020-01-01", code=1)
        assert "is in the future" in restore(stack, "--to", "2999-01-01", code=2)
        assert "is not a valid time" in restore(stack, "--to", "yesterday", code=2)
        assert "a restore target is required" in restore(stack, code=2)
        asked = stack.run("restore", str(stack.file), "--to", now(), code=2).stderr
        told = r"backup +\d+-.*timeline +\d.*takes +about \d.*lost +what was written.*Continue\?"
        assert re.search(told, asked, re.DOTALL)
        assert session.execute("SELECT count(*) FROM here").fetchone() == (0,)


def test_patronis_own_etcd_has_no_snapshots_and_is_not_restored(stack: Stack) -> None:
    assert len(stack.json("backups", str(stack.file))) == 1  # PostgreSQL's
    said = stack.run("etcd", "restore", str(stack.file), "--latest", "--yes", code=1).stderr
    assert "Patroni cluster" in said
    assert "--recreate etcd." in said


@pytest.mark.guards_data
def test_killed_in_the_middle_it_is_finished_by_the_next(stack: Stack, uri: str) -> None:
    execute(uri, "CREATE TABLE kept (id int)")
    moment = now()
    execute(uri, "DROP TABLE kept")
    process = stack.start("restore", str(stack.file), "--to", moment, "--yes")
    assert process.stderr is not None
    for line in process.stderr:
        if line.startswith("recover to"):
            break
    process.send_signal(signal.SIGSTOP)
    try:
        second = stack.run("restore", str(stack.file), "--latest", "--yes", code=1)
    finally:
        process.kill()
        process.communicate()
    assert "another command is changing the stack" in second.stderr
    assert "a restore of" in stack.run("up", str(stack.file), "--yes", code=1).stderr
    way_on = f"`pgstead restore {stack.file}` finishes it"
    assert any(way_on in problem for problem in stack.status()["problems"])
    restore(stack)
    assert "kept" in tables(uri)
    assert stack.plan() == {}


@pytest.mark.exhaustive
def test_a_new_member_is_made_from_the_newest_backup(stack: Stack, uri: str) -> None:
    stack.run("backup", str(stack.file))  # one from before a restore may not lead here
    execute(uri, "CREATE TABLE since AS SELECT 7 AS id")
    document = yaml.safe_load(stack.file.read_text())
    document["cluster"]["postgres"]["members"] = 3
    stack.write(**document)
    stack.up()
    log = stack.run("logs", str(stack.file), "postgres-3", "patroni", "-n", "10000").stdout
    assert "replica has been created using pgbackrest" in log
    stack.becomes_whole()
    stack.run("switchover", str(stack.file), "--to", "postgres-3", "--yes")
    assert execute(stack.dsn(), "SELECT id FROM since") == [7]
