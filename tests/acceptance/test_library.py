"""The library's methods do their work on real servers. Its page's examples cover the others."""

import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

import pgstead
from support.backups import execute
from support.imports import LEFT_IN_SOURCE, NEEDS_SERVERS, NEW, OLD, empty_sides, sql
from support.members import eventually, opened
from support.stack import SMALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(1200), NEEDS_SERVERS]

ROWS = "CREATE TABLE kept AS SELECT generate_series(1, 1000) AS id"
COUNT = "SELECT count(*) FROM kept"


def write(stack: Stack, version: int) -> None:
    postgres = {"members": 3, "version": version, "upgrade": {"fallback": "1d"}}
    postgres["parameters"] = {"shared_preload_libraries": "pg_stat_statements"}
    balancer = {**SMALL["load_balancer"], "metrics": {}}
    stack.write(
        {**SMALL, "postgres": {**SMALL["postgres"], **postgres}, "load_balancer": balancer},
        platform={"kind": "local", "binaries": {"postgresql": f"{stack.folder}/pg-*/bin"}},
        alerts={"command": "echo received"},
    )


def test_a_cluster_is_inspected_operated_and_upgraded(own_folder: Path) -> None:
    own_folder.chmod(0o755)
    for place in (OLD, NEW):
        (own_folder / f"pg-{place.name[-2:]}").symlink_to(place)
    with stack_in(own_folder, "t-library") as made:
        write(made, 15)
        with opened(made) as stack:
            assert stack.validate() == stack.plan().warnings
            stack.up()
            execute(stack.dsn(), ROWS)
            it_is_inspected(stack)
            sessions_are_ended(stack)
            it_is_operated(stack)
            it_is_upgraded_back_and_forth(stack, made)


def it_is_inspected(stack: pgstead.Stack) -> None:
    assert any(table.name.endswith("kept") for table in stack.tables(database="app").tables)
    execute(
        stack.dsn(admin=True, database="postgres"),
        "CREATE EXTENSION IF NOT EXISTS pg_stat_statements",
    )
    execute(stack.dsn(), COUNT)
    costly = stack.queries(limit=500, database="app")
    assert COUNT in [row.statement for row in costly.statements], costly
    assert stack.logs(stack.status().leader, grep="ready to accept connections", lines=1000)
    assert re.search(r"(?m)^patroni_primary\{.*\} 1", stack.metrics())
    assert [entry.command for entry in stack.history()] == ["up"]
    assert "received" in " ".join(stack.send_test_alert())


def sessions_are_ended(stack: pgstead.Stack) -> None:
    with ThreadPoolExecutor() as threads, psycopg.connect(stack.dsn(), autocommit=True) as client:
        pid = client.info.backend_pid
        sleeping = threads.submit(client.execute, "SELECT pg_sleep(120)")
        eventually(lambda: "pg_sleep" in repr(stack.activity()))
        stack.cancel(pid)
        assert isinstance(sleeping.exception(), psycopg.errors.QueryCanceled)
        stack.terminate(pid)
        with pytest.raises(psycopg.OperationalError):
            client.execute("SELECT pg_sleep(120)")


def it_is_operated(stack: pgstead.Stack) -> None:
    standby = next(row.machine for row in stack.status().members if "standby" in row.role)
    assert stack.stop(standby) == (standby,)
    assert not stack.status().healthy
    assert stack.start(standby) == (standby,)
    assert stack.status(wait=120).healthy
    assert stack.rebuild(standby).member == standby
    assert stack.reindex() == 0
    assert [len(cluster.members) for cluster in stack.defrag_etcd()] == [1]
    with pytest.raises(pgstead.Refused):
        stack.failover(standby)
    assert stack.drill("leader-dead").passed
    assert stack.status(wait=120).healthy


def it_is_upgraded_back_and_forth(stack: pgstead.Stack, made: Stack) -> None:
    def holds(version: int, rows: int) -> None:
        major = "SELECT current_setting('server_version_num')::int / 10000"
        assert execute(stack.dsn(), major) + execute(stack.dsn(), COUNT) == [version, rows]

    write(made, 17)
    assert [checked.problems for checked in stack.check_upgrade()] == [()]
    assert [done.new for done in stack.upgrade()] == ["17"]
    execute(stack.dsn(), "INSERT INTO kept VALUES (0)")
    holds(17, 1001)
    assert stack.roll_back_upgrade().new == "15"
    holds(15, 1001)
    stack.upgrade()
    with pytest.raises(pgstead.Refused, match="delete_data"):
        stack.finish_upgrade()
    stack.finish_upgrade(delete_data=True)
    holds(17, 1001)
    assert stack.plan().changes == ()


def test_an_import_is_rolled_back_before_and_after_its_cut_over(own_folder: Path) -> None:
    with empty_sides(own_folder) as sides, opened(sides.stack) as stack:
        sides.create(f"SET ROLE shopkeeper; {ROWS}; ALTER TABLE kept ADD PRIMARY KEY (id)")
        source = sides.source.uri()
        assert stack.check_import(source, trust_source=True).problems == []
        assert stack.start_import(source).stage == "following"
        with pytest.raises(pgstead.Refused, match="delete_data"):
            stack.roll_back_import(source)
        stack.roll_back_import(source, delete_data=True)
        assert sql(source, LEFT_IN_SOURCE) == []

        stack.start_import(source)
        assert stack.cut_over_import(source).stage == "moved"
        sql(sides.here(), "INSERT INTO kept VALUES (0)")
        stack.roll_back_import(source)
        assert sql(sides.source.application, COUNT) == 1001
        assert sql(source, LEFT_IN_SOURCE) == []


def test_a_backup_is_verified_and_restored_beside_its_stack(own_folder: Path) -> None:
    with stack_in(own_folder, "t-library") as made:
        cluster = {**SMALL, "load_balancer": {"members": 0}}
        made.write(cluster, backup={"verify": False}, sentinel={"enabled": False})
        with opened(made) as stack:
            stack.up()
            execute(stack.dsn(), ROWS)
            stack.backup()
            assert [bool(listed.taken) for listed in stack.backups()] == [True]
            assert [listed.is_verified for listed in stack.verify_backup()] == [True]
            stack.restore_point("before")
            execute(stack.dsn(), "DROP TABLE kept")
            copy = stack.restore_as(f"{stack.name}-copy", to_point="before")
            try:
                assert execute(copy.dsn(), COUNT) == [1000]
            finally:
                copy.destroy(delete_data=True, delete_backups=True)
