"""The next leader's cache is warmed from the present one's."""

import sys
import time
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from pgstead.clients.postgres import Login, connect
from pgstead.clusters.groups import DataFolder, group
from pgstead.clusters.patroni import cache
from pgstead.platforms.local.account import service_account
from pgstead.reach.local import on_this_computer
from support.lived_in import tablespace_folder
from support.members import eventually, members, session_of
from support.outside import HOST, debian_style
from support.page_cache import cached_blocks, evict
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(400)]

BLOCKS = 5000
TABLE = "create table {} (id int, text text) with (fillfactor = 10, autovacuum_enabled = off) {}"
ROWS = "insert into {} select generate_series(1, {}), repeat('x', 900)"
"""One in each block."""


def test_a_cold_standby_gets_the_leaders_blocks(stack: Stack) -> None:
    servers, leader = members(stack), stack.leader()
    (standby,) = set(servers.postgres) - {leader}
    dsn = stack.dsn("--admin", "--database", "app", "--with-password")
    with closing(psycopg.connect(dsn, autocommit=True)) as app, session_of(stack) as session:
        app.execute(f"{TABLE.format('hot', '')}; {ROWS.format('hot', BLOCKS)}")
        app.execute("checkpoint")
        found = app.execute("select pg_relation_filepath('hot'), pg_current_wal_flush_lsn()")
        ((name, position),) = found
        replayed = f"select pg_last_wal_replay_lsn() >= '{position}'"
        eventually(lambda: servers.one(standby, replayed), 60)
        servers.execute(standby, "checkpoint")
        evict(file := stack.machine(standby) / "var/lib/postgresql/data" / name)

        (scope,) = group(session.machines, platform=session.platform).patroni.values()
        cache.warm_cache(scope, scope.members[leader].name, scope.members[standby].name)
        warmed = cached_blocks(file)
        app.execute("drop table hot")
    assert warmed == set(range(BLOCKS))


@pytest.mark.parametrize(
    "programs",
    [None, pytest.param(Path(sys.prefix) / "postgresql-18/bin", marks=pytest.mark.exhaustive)],
)
def test_only_hot_blocks_are_read_and_nothing_is_left_or_triggered(
    programs: Path | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server's own folder stands for the standby's, which cannot have its tablespaces here."""
    with debian_style(programs) as server:
        data, hot = server.folder / "data", {*range(3, 70), 127, 200}
        space = tablespace_folder(server.folder / "space", like=data)
        server.sql(f"create tablespace space location '{space}'", "create database shop")
        table = TABLE.format("hot", "tablespace space")
        server.sql(table, ROWS.format("hot", 300), "vacuum hot", database="shop")
        server.sql(
            "create function trap() returns event_trigger language plpgsql"
            " as $$ begin raise 'a trigger has run'; end $$",
            "create event trigger trap on ddl_command_start execute function trap()",
        )
        server.stop()
        server.start()
        reads = [f"select from hot where ctid = '({block},1)'" for block in hot]
        server.sql(*reads, database="shop")
        ((name,),) = server.sql("select pg_relation_filepath('hot')", database="shop")
        objects = "select (select count(*) from pg_proc), (select count(*) from pg_namespace)"
        before = server.sql(objects)

        monkeypatch.setattr(cache, "FEWEST_BLOCKS", 1)
        folder = DataFolder(lambda: on_this_computer(service_account(None).user), str(data))
        login = Login(HOST, server.port, "admin", server.password, server.authority.read_text())
        for most in (cache.MOST_BLOCKS, 10_000):  # one pass, and several as for a large cache
            monkeypatch.setattr(cache, "MOST_BLOCKS", most)
            evict(data / name)
            with connect(login) as client:
                cache.copy_cache(client, folder, time.monotonic() + 300)
            assert cached_blocks(data / name) == hot
        assert server.sql(objects) == before
