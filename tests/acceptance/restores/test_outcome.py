"""A restore gives what was asked for, names what it cannot give, and no subscriber misses it."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from support import killed_restore, lived_in
from support.backups import backed_up, catalog, execute, now
from support.members import eventually, kill, mains, members
from support.restores import CDC, CONTENT, READER, write_member
from support.stack import SMALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]

SLOTS = "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'"
READ = "SELECT data FROM pg_logical_slot_get_changes('cdc', NULL, NULL)"


def ask(admin: str, statement: str, database: str = "postgres") -> list[Any]:
    return execute(make_conninfo(admin, dbname=database), statement)


def during_drop(admin: str, database: str) -> str:
    """Drop it; gives a moment at which it is marked invalid, and its files are still there."""
    (pid,) = ask(admin, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
    dropping = threading.Thread(target=ask, args=[admin, f"DROP DATABASE {database}"])
    os.kill(pid, signal.SIGSTOP)
    try:
        dropping.start()
        waits = "SELECT pid FROM pg_stat_activity WHERE query ^@ 'DROP' AND wait_event ^@ 'Checkp'"
        eventually(lambda: bool(ask(admin, waits)), 30)
        ask(admin, "CREATE TABLE meanwhile ()")
        return now()
    finally:
        os.kill(pid, signal.SIGCONT)
        dropping.join()


def write_server(stack: Stack, **content: Any) -> None:
    server = {"source": "postgres-server", "name": "db", "ca": "own", "key_length": None}
    modules = {"db": {**server, **content}}
    stack.write(certificate_authorities={"own": {}}, modules=modules, backup={"verify": False})


@pytest.mark.guards_data
def test_what_was_dropped_comes_back_and_stays(stack: Stack) -> None:
    drop_and_restore(stack, partial(write_member, stack))


@pytest.mark.exhaustive
def test_what_was_dropped_comes_back_and_stays_on_a_server_of_its_own(own_folder: Path) -> None:
    with stack_in(own_folder, "t-outcome") as stack:
        write_server(stack, **CONTENT)
        stack.up()
        backed_up(stack)
        drop_and_restore(stack, partial(write_server, stack))


def drop_and_restore(stack: Stack, write: Callable[..., None]) -> None:
    file, admin = str(stack.file), stack.dsn("--admin")
    first = catalog(stack)["taken"][0]["label"]
    ask(admin, "CREATE TABLE precious AS SELECT 42 AS n", "shop")
    ask(admin, "CREATE DATABASE busy")
    stack.run("backup", file)
    ask(admin, "CREATE TABLE precious AS SELECT 43 AS n", "busy")
    ask(admin, "CREATE UNLOGGED TABLE staging AS SELECT 1; CREATE UNLOGGED TABLE empty ()")
    verifier = "SELECT rolpassword FROM pg_authid WHERE rolname = 'gone'"
    password = ask(admin, verifier)
    moment = during_drop(admin, "busy")
    roles = {"reader": {"member_of": []}, "gone": {"drop": True}}
    write(slots=CDC, databases={"shop": {"drop": True}, "later": {}}, roles=roles)
    stack.up()

    said = stack.run("restore", file, "--latest", "--backup", first[:-1], code=2).stderr
    assert f"did you mean {first}" in said
    words = ("--to", moment, "--backup", first, "--yes", "--format", "json")
    done = stack.run("restore", file, *words)
    question = done.stderr.partition("old data")[0]
    assert first in question
    assert "unlogged tables: postgres.public.staging\n" in question
    assert "their unread changes: cdc" in question
    assert '"cdc"' in done.stdout
    assert "database later did not exist" in done.stdout

    assert "`drop: true` is ignored" in stack.run("up", file, "--yes").stderr
    assert stack.plan() == {}
    assert ask(admin, "SELECT n FROM precious", "shop") == [42]
    assert ask(admin, "SELECT n FROM precious", "busy") == [43]
    ask(admin, "TABLE meanwhile")
    assert ask(admin, "SELECT pg_has_role('reader', 'pg_read_all_data', 'member')") == [True]
    assert ask(admin, verifier) == password
    with pytest.raises(psycopg.errors.UndefinedObject):
        ask(admin, READ)
    assert "slot cdc was lost in a restore" in str(stack.status(code=1)["problems"])

    # The user has seen to the subscriber, and then drops the database on purpose.
    ask(admin, "SELECT 1 FROM pg_create_logical_replication_slot('cdc', 'test_decoding')")
    write(slots=CDC, roles={"reader": READER})
    stack.up()
    assert not stack.status()["problems"]
    write(slots=CDC, databases={name: {"drop": True} for name in ("shop", "busy", "later")})
    stack.up()
    assert ask(admin, "SELECT 1 FROM pg_database WHERE datname = 'shop'") == []


@pytest.mark.exhaustive
def test_a_new_goal_is_reached_and_an_invalid_database_is_an_error(own_folder: Path) -> None:
    with stack_in(own_folder, "t-invalid") as stack:
        write_server(stack)
        stack.up()
        backed_up(stack)
        admin = stack.dsn("--admin")
        ask(admin, "CREATE DATABASE shop")
        lived_in.before_backup(admin, slot=False)
        before = lived_in.contents(admin)
        stack.run("backup", str(stack.file))
        moment = now()  # nothing is committed between the backup and DROP DATABASE
        ask(admin, "DROP DATABASE shop")
        # An interrupted restore to another goal does not take the place of this one.
        points, last = stack.folder / "points", ""
        program = partial(killed_restore.main, points)
        while last != "after note that the data is there":
            words = ("restore", str(stack.file), "--latest", "--yes")
            stack.run(*words, program=program, code=-signal.SIGKILL)
            last = points.read_text().splitlines()[-1]
        done = stack.json("restore", str(stack.file), "--to", moment, "--yes")
        after = lived_in.contents(admin)
        assert lived_in.differences(before, after, unlogged=False) == []
        assert done["invalid"] == []
        ask(admin, "UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'shop'", "shop")
        ask(admin, "SELECT 1 FROM pg_create_restore_point('marked')")
        said = stack.run("restore", str(stack.file), "--to-point", "marked", "--yes", code=1)
        assert "error: database shop is invalid" in said.stderr
        assert "database shop is invalid" in str(stack.status(code=1))


@pytest.mark.exhaustive
def test_a_slot_that_is_invalid_or_not_on_the_new_leader_is_not_replaced(own_folder: Path) -> None:
    with stack_in(own_folder, "t-lost-slot") as stack:

        def up(slots: dict[str, Any]) -> None:
            parameters = {"max_slot_wal_keep_size": "16MB", "wal_keep_size": "16MB"}
            postgres = {"members": 2, "slots": slots, "parameters": parameters}
            stack.write({**SMALL, "postgres": postgres})
            stack.up()

        up(CDC)
        admin = stack.dsn("--admin")
        servers, first = members(stack), stack.leader()
        (second,) = set(servers.postgres) - {first}
        ask(admin, "CREATE TABLE unread AS SELECT 42 AS n")
        for _ in range(5):
            ask(admin, "SELECT txid_current(), pg_switch_wal()")
            ask(admin, "CHECKPOINT")
        assert "slot cdc is invalid" in str(stack.status(code=1))
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState):
            ask(admin, READ)
        # Patroni has several rounds meanwhile. The standby's copy may still have its WAL.
        stack.run("switchover", str(stack.file), "--yes")
        with suppress(psycopg.errors.ObjectNotInPrerequisiteState, psycopg.errors.UndefinedFile):
            assert "n[integer]:42" in str(ask(admin, READ))
        up({"cdc": {"drop": True}})
        up(CDC)

        def copied() -> bool:
            with suppress(psycopg.OperationalError):  # Patroni restarts the standby for that
                return servers.one(first, f"SELECT count(*) FROM ({SLOTS}) AS s") == 1
            return False

        eventually(copied, 60)
        stack.becomes_whole(120)

        # As a standby that was rebuilt a moment ago: Patroni copies a slot only from a leader.
        (patroni,) = mains(stack, first, "patroni")
        os.kill(patroni, signal.SIGSTOP)
        try:
            servers.execute(first, "SELECT pg_drop_replication_slot('cdc')")
            kill(stack, second)
        finally:
            os.kill(patroni, signal.SIGCONT)
        eventually(servers.api(first).leads, 120)
        eventually(lambda: servers.one(first, "SELECT pg_is_in_recovery()") is False, 60)
        stack.run("up", str(stack.file), "--yes")
        assert ask(admin, SLOTS) == []
        assert "slot cdc was lost in a failover" in str(stack.status(code=1))
        up({"cdc": {"drop": True}})
        stack.becomes_whole(120)
