"""Subscribers of logical replication go on when the primary changes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from support.members import eventually, members
from support.stack import SMALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def stack(folder: Path) -> Iterator[Stack]:
    with stack_in(folder, "t-slots") as made:
        slots = {"cdc": {"database": "app", "plugin": "test_decoding"}}
        made.write({**SMALL, "postgres": {"members": 2, "slots": slots}})
        made.up()
        yield made


def ask(stack: Stack, statement: str) -> list[tuple[Any, ...]]:
    uri = stack.dsn("--admin", "--database", "app")
    with psycopg.connect(uri, autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


def test_no_change_is_lost_when_the_primary_changes(stack: Stack) -> None:
    assert stack.plan() == {}
    ask(stack, "create table orders (n int primary key)")
    ask(stack, "insert into orders values (1)")
    before = stack.leader()
    (standby,) = {"postgres-1", "postgres-2"} - {before}
    there = "select count(*) from pg_replication_slots where slot_name = 'cdc'"
    servers = members(stack)
    eventually(lambda: servers.one(standby, there) == 1, 60)
    stack.run("switchover", str(stack.file), "--yes")
    ask(stack, "insert into orders values (2)")
    read = "select data from pg_logical_slot_get_changes('cdc', null, null)"
    changes = " ".join(row[0] for row in ask(stack, read))
    assert "n[integer]:1" in changes
    assert "n[integer]:2" in changes


def test_a_slot_that_is_not_declared_is_named_and_kept(stack: Stack) -> None:
    stack.becomes_whole()
    ask(stack, "select pg_create_logical_replication_slot('own', 'test_decoding')")
    (change,) = stack.plan().values()
    assert [one["before"] for one in change["differences"]] == ["own"]
    stack.up()
    there = "select count(*) from pg_replication_slots where slot_name = 'own'"
    servers = members(stack)
    assert [servers.one(name, there) for name in servers.postgres] == [1, 1]
    assert stack.plan() == {}


def test_a_slot_that_is_dropped_by_hand_is_not_recreated_in_silence(own_folder: Path) -> None:
    with stack_in(own_folder, "t-slot-drop") as stack:
        slots = {"cdc": {"database": "app", "plugin": "test_decoding"}}
        stack.write({**SMALL, "postgres": {"members": 1, "slots": slots}})
        stack.up()
        ask(stack, "select pg_drop_replication_slot('cdc')")
        lost = "slot cdc was lost in a drop on the primary"
        eventually(lambda: lost in str(stack.status()["problems"]), 60)
        eventually(lambda: ask(stack, "select from pg_replication_slots") == [], 60)
        stack.up()
        assert ask(stack, "select slot_name from pg_replication_slots") == []
