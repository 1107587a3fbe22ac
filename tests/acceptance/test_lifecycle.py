"""One real cluster through up, change, failover, backup, restore and destroy, in `make test`."""

from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.waiting import wait
from support.ledger import writing
from support.members import members, session_of
from support.stack import FEW_CHECKS, QUICKSTART, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.guards_data,
    pytest.mark.quick,
    pytest.mark.timeout(900),
]

CLUSTER = {**QUICKSTART, "etcd": {"members": 1}, "timings": FEW_CHECKS}
BACKUP = {"verify": False}


def test_a_cluster_from_up_to_destroy(own_folder: Path) -> None:
    with stack_in(own_folder, "t-lifecycle") as stack:
        up_gives_a_cluster_that_takes_writes(stack)
        a_changed_setting_reaches_every_member(stack)
        a_dead_leader_is_replaced_and_no_row_is_lost(stack)
        a_dropped_table_comes_back_from_a_backup(stack)
        destroy_keeps_the_data_until_told_to_delete_it(stack)


def up_gives_a_cluster_that_takes_writes(stack: Stack) -> None:
    stack.write(CLUSTER, backup=BACKUP)
    stack.up()
    stack.becomes_whole()
    assert stack.plan() == {}
    query(stack, "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")


def a_changed_setting_reaches_every_member(stack: Stack) -> None:
    """`work_mem` needs a reload, `max_connections` a restart of each member."""
    parameters = {"work_mem": "7MB", "max_connections": 120}
    postgres = {**CLUSTER["postgres"], "parameters": parameters}
    stack.write({**CLUSTER, "postgres": postgres}, backup=BACKUP)
    with writing(stack.dsn()):
        stack.up()
    assert stack.plan() == {}
    cluster = members(stack)
    for machine in cluster.postgres:
        assert cluster.setting(machine, "work_mem") == "7MB"
        assert cluster.setting(machine, "max_connections") == "120"


def a_dead_leader_is_replaced_and_no_row_is_lost(stack: Stack) -> None:
    stack.becomes_whole()
    cluster, leader = members(stack), stack.leader()
    timeline = cluster.timeline(leader)
    with writing(stack.dsn()) as ledger, session_of(stack) as session:
        ledger.goes_on()
        session.platform.power_off(leader, session.platform.power(leader).boot)
        ledger.goes_on()
    stack.becomes_whole(120)
    successor = stack.leader()
    assert successor != leader
    assert cluster.timeline(successor) > timeline


def a_dropped_table_comes_back_from_a_backup(stack: Stack) -> None:
    file = str(stack.file)
    (found,) = stack.json("backup", file, "--full")
    assert found["taken"][-1]["kind"] == "full"
    query(stack, "INSERT INTO orders VALUES (1001)")  # only the WAL archive has this row
    stack.run("restore-point", file, "before the mistake")
    query(stack, "DROP TABLE orders")
    stack.run("restore", file, "--to-point", "before the mistake", "--yes")
    assert query(stack, "SELECT count(*) FROM orders") == [(1001,)]
    stack.becomes_whole(120)
    assert stack.plan() == {}


def destroy_keeps_the_data_until_told_to_delete_it(stack: Stack) -> None:
    root = stack.root
    stack.run("destroy", str(stack.file), "--yes")
    assert not stack.processes()
    assert len(list(root.glob("machines/postgres-*/var/lib/postgresql/data/PG_VERSION"))) == 3
    stack.destroy()
    assert not root.exists()
    stack.file.unlink()


def query(stack: Stack, statement: str) -> list[tuple[Any, ...]]:
    """Run a statement. On a busy machine HAProxy's check can time out, so connecting is retried."""
    dsn = stack.dsn()

    def connected() -> psycopg.Connection | None:
        with suppress(psycopg.OperationalError):
            return psycopg.connect(dsn, autocommit=True)
        return None

    with wait(connected, deadline=60, what="a connection") as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []
