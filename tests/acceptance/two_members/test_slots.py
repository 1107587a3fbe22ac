"""Subscribers of logical replication go on when the primary changes."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psutil
import psycopg
import pytest

from support.members import eventually, members
from support.other_receivers import (
    ask_for_missing_slot,
    assert_namesakes_acknowledge_nothing,
    counted_names,
    namesake,
)
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]


def ask(stack: Stack, statement: str) -> list[tuple[Any, ...]]:
    uri = stack.dsn("--admin", "--database", "app")
    with psycopg.connect(uri, autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


@pytest.mark.guards_data
def test_no_change_is_lost_when_the_primary_changes(stack: Stack) -> None:
    assert stack.plan() == {}
    ask(stack, "create table orders (n int primary key)")
    ask(stack, "insert into orders values (1)")
    before = stack.leader()
    (standby,) = {"postgres-1", "postgres-2"} - {before}
    servers = members(stack)
    stack.run("switchover", str(stack.file), "--yes")
    # The command ends when the standby has the lock, which may be before its promotion.
    eventually(lambda: not servers.one(standby, "select pg_is_in_recovery()"), 60)
    eventually(lambda: servers.up("primary") == {standby}, 60)
    ask(stack, "insert into orders values (2)")
    read = "select data from pg_logical_slot_get_changes('cdc', null, null)"
    changes = " ".join(row[0] for row in ask(stack, read))
    assert "n[integer]:1" in changes
    assert "n[integer]:2" in changes


@pytest.mark.guards_data
def test_a_change_cannot_be_read_before_the_standby_has_it(stack: Stack) -> None:
    servers, leader = members(stack), stack.leader()
    if int(str(servers.setting(leader, "server_version_num"))) < 170000:
        pytest.skip("PostgreSQL 17 is not installed")
    (standby,) = servers.postgres.keys() - {leader}
    receiver = psutil.Process(servers.one(standby, "select pid from pg_stat_wal_receiver"))
    read = "select data from pg_logical_slot_get_changes('cdc', null, null)"
    waits = "select count(*) from pg_stat_activity where wait_event = 'WaitForStandbyConfirmation'"
    uri = stack.dsn("--admin", "--database", "app")
    with psycopg.connect(uri, autocommit=True) as session, ThreadPoolExecutor() as pool:
        receiver.suspend()
        try:
            session.execute("set synchronous_commit = local; create table early as select 7 as n")
            changes = pool.submit(session.execute, read)
            eventually(lambda: servers.one(leader, waits) == 1)
        finally:
            receiver.resume()
        assert "n[integer]:7" in str(changes.result().fetchall())


@pytest.mark.exhaustive
def test_a_copy_that_lacks_its_wal_is_reported_until_the_subscriber_has_read(stack: Stack) -> None:
    (standby,) = {"postgres-1", "postgres-2"} - {stack.leader()}
    ask(stack, "select pg_switch_wal()")
    stack.run("rebuild", str(stack.file), standby, "--yes")
    warning = f"{standby}: its copy of replication slot cdc lacks WAL"
    eventually(lambda: warning in str(stack.status()), 60)

    def is_safe() -> bool:
        ask(stack, "checkpoint")  # a slot lets go of WAL only at a list of running transactions
        ask(
            stack,
            "select pg_replication_slot_advance(slot_name, pg_current_wal_lsn())"
            " from pg_replication_slots where slot_type = 'logical'",
        )
        return "lacks WAL" not in str(stack.status())

    eventually(is_safe, 90)
    stack.becomes_whole()


@pytest.mark.guards_data
def test_a_slot_that_is_not_declared_is_named_and_kept(stack: Stack) -> None:
    ask(stack, "select pg_create_logical_replication_slot('own', 'test_decoding')")
    (change,) = stack.plan().values()
    assert [one["before"] for one in change["differences"]] == ["own"]
    stack.up()
    there = "select count(*) from pg_replication_slots where slot_name = 'own'"
    servers = members(stack)
    assert [servers.one(name, there) for name in servers.postgres] == [1, 1]
    assert stack.plan() == {}


def a_slot_that_is_dropped_by_hand_is_not_recreated_in_silence(stack: Stack) -> None:
    ask(stack, "select pg_drop_replication_slot('cdc')")
    lost = "slot cdc was lost in a drop on the primary"
    eventually(lambda: lost in str(stack.status()["problems"]), 60)
    there = "select from pg_replication_slots where slot_name = 'cdc'"
    eventually(lambda: ask(stack, there) == [], 60)
    stack.up()
    assert ask(stack, there) == []


def a_slot_that_is_asked_for_in_vain_is_one_problem(stack: Stack) -> None:
    for slot in ("cdc", "forgotten"):
        ask_for_missing_slot(stack.dsn("--admin", "--database", "app"), slot)
    eventually(lambda: "slot forgotten" in str(stack.status()["problems"]), 60)
    problems = stack.status(code=1)["problems"]
    assert sum("slot cdc" in problem for problem in problems) == 1
    assert "asks for replication slot forgotten, which does not exist" in str(problems)


def a_receiver_with_the_only_standbys_name_stops_no_commit(stack: Stack) -> None:
    servers, leader = members(stack), stack.leader()
    (standby,) = servers.postgres.keys() - {leader}
    with namesake(servers, leader, standby):
        eventually(lambda: f"has the name of the member {standby}" in str(stack.status()), 60)
        ask(stack, "create table beside_a_namesake ()")
        eventually(lambda: counted_names(servers, leader) == {f"{standby}$member"})
        assert f'"{standby}"' not in str(servers.setting(leader, "synchronous_standby_names"))
        assert_namesakes_acknowledge_nothing(servers, leader, 1)


@pytest.mark.guards_data
def test_mistakes_with_slots_and_names_lose_nothing_in_silence(stack: Stack) -> None:
    a_slot_that_is_dropped_by_hand_is_not_recreated_in_silence(stack)
    a_slot_that_is_asked_for_in_vain_is_one_problem(stack)
    a_receiver_with_the_only_standbys_name_stops_no_commit(stack)
    stack.destroy()  # other tests need that slot
    stack.file.unlink()
