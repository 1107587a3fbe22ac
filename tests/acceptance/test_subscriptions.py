"""A subscription that a user makes on a cluster, over a switchover and a failover."""

import os
import signal
from pathlib import Path
from tempfile import TemporaryDirectory

import psycopg
import pytest

from support.members import eventually, kill, members
from support.outside import outside_server
from support.stack import SMALL, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(900)]

TABLE = "CREATE TABLE orders (id int PRIMARY KEY)"
COUNT = "SELECT count(*) FROM orders"
MARK = "SELECT max(roname) FROM pg_replication_origin WHERE starts_with(roname, 'pgstead_whole')"


def test_status_names_the_risk_and_the_loss(folder: Path) -> None:
    with (
        TemporaryDirectory(prefix="pgstead-") as other,
        outside_server(Path(other)) as source,
        stack_in(folder, "t-subscribes") as shop,
    ):
        shop.write({**SMALL, "postgres": {"members": 2, "parameters": {"wal_level": "logical"}}})
        shop.up()
        servers, admin = members(shop), shop.dsn("--admin", "--database", "postgres")

        def run(*statements: str) -> None:
            with psycopg.connect(admin, autocommit=True) as session:
                for one in statements:
                    session.execute(one.encode())

        def said() -> str:
            return "\n".join(one for one in shop.status()["problems"] if "subscription" in one)

        source.sql(TABLE, "INSERT INTO orders VALUES (0)", "CREATE PUBLICATION feed FOR ALL TABLES")
        subscribe = f"CREATE SUBSCRIPTION feed CONNECTION '{source.url}' PUBLICATION feed"
        run(TABLE, "INSERT INTO orders VALUES (0)", subscribe)
        eventually(lambda: "has failed to copy public.orders" in said(), 60)
        assert "confirms rows before a standby has them" in said()
        run("DELETE FROM orders", "ALTER SUBSCRIPTION feed SET (synchronous_commit = on)")
        eventually(lambda: not said(), 60)

        first = shop.leader()
        (second,) = {"postgres-1", "postgres-2"} - {first}
        eventually(lambda: servers.one(first, MARK), 90)
        shop.run("switchover", str(shop.file), "--yes")
        shop.becomes_whole(120)
        assert not said()

        run("ALTER SUBSCRIPTION feed SET (synchronous_commit = off)")
        eventually(lambda: shop.roles()[first] in ("quorum standby", "sync standby"), 60)
        run(f"{subscribe.replace('feed', 'young', 1)} WITH (connect = false, slot_name = NONE)")
        os.kill(servers.one(second, "SELECT pid FROM pg_stat_replication"), signal.SIGSTOP)
        source.sql("INSERT INTO orders SELECT generate_series(1, 100)")
        (end,) = source.sql("SELECT pg_current_wal_lsn()")[0]
        confirmed = f"SELECT 1 FROM pg_replication_slots WHERE confirmed_flush_lsn >= '{end}'"
        eventually(lambda: source.sql(confirmed), 60)
        kill(shop, second)
        eventually(lambda: servers.one(first, "SELECT pg_is_in_recovery()") is False, 120)
        shop.run("start", str(shop.file), second)
        source.sql("INSERT INTO orders VALUES (101)")
        eventually(lambda: servers.one(first, COUNT) == 2, 60)  # of 102
        eventually(lambda: "young of database postgres may have lost rows" in said(), 30)
        run("DROP SUBSCRIPTION young")
        assert "may have lost rows in a failover" in said()
        run(said().partition("then run ")[2].splitlines()[0])
        assert "may have lost" not in said()

        source.stop()
        eventually(lambda: "cannot connect or keeps failing" in said(), 60)
