"""Clients, pgbench and a subscriber in another cluster go on when the leader changes or dies."""

import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from support.ledger import writing
from support.members import eventually, kill, members
from support.stack import SMALL, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]

SERVER = {
    "source": "postgres-server",
    "name": "db",
    "ca": "own",
    "key_length": None,
    "certificate_validity_period": 8760,
    "certificate_early_renewal": 720,
}
COUNT = "SELECT count(*), coalesce(sum(id), 0) FROM orders"


def test_they_go_on_over_a_switchover_and_a_killed_leader(folder: Path) -> None:
    slots = {"archive": {"database": "app", "plugin": "pgoutput"}}
    with (
        TemporaryDirectory(prefix="pgstead-") as other,
        stack_in(folder, "t-publisher") as shop,
        stack_in(Path(other), "t-subscriber") as archive,
    ):
        shop.write({**SMALL, "postgres": {"members": 2, "slots": slots}})
        shop.up()
        archive.write(certificate_authorities={"own": {}}, modules={"db": SERVER})
        archive.up()
        admin = shop.dsn("--admin", "--database", "app", "--with-password")
        way = make_conninfo(
            "", **{**conninfo_to_dict(admin), "sslmode": "require", "sslrootcert": ""}
        )
        table = "CREATE TABLE orders (id int PRIMARY KEY)"
        with psycopg.connect(admin, autocommit=True) as session:
            session.execute(table)
            session.execute("GRANT ALL ON orders TO app")
            session.execute("CREATE PUBLICATION archive FOR TABLE orders")
        with psycopg.connect(archive.dsn("--admin"), autocommit=True) as session:
            session.execute(table)
            session.execute(
                psycopg.sql.SQL(
                    "CREATE SUBSCRIPTION archive CONNECTION {} PUBLICATION archive"
                    " WITH (create_slot = false, slot_name = 'archive', copy_data = false)"
                ).format(way)
            )
            servers, number = members(shop), 0

            def order() -> None:
                nonlocal number
                number += 1
                with psycopg.connect(admin) as client:
                    client.execute("INSERT INTO orders VALUES (%s)", [number])

            def arrived() -> bool:
                return session.execute(COUNT).fetchone() == (number, number * (number + 1) // 2)

            with writing(shop.dsn()):
                order()
                eventually(arrived, 60)
                before = shop.leader()
                (standby,) = {"postgres-1", "postgres-2"} - {before}
                there = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'archive'"
                eventually(lambda: servers.one(standby, there) == 1, 60)
                shop.run("switchover", str(shop.file), "--yes")
                order()
                eventually(arrived, 60)
                bench = ["pgbench", "-i", "-q", shop.dsn()]
                subprocess.run(bench, check=True, capture_output=True)
                shop.becomes_whole(120)  # the former leader restarts as a standby
                eventually(lambda: servers.one(before, there) == 1, 60)
                # Only a standby that Patroni has named may take over.
                eventually(lambda: shop.roles()[before] in ("quorum standby", "sync standby"), 60)
                kill(shop, standby)
                eventually(servers.api(before).leads, 120)
                # Patroni holds the leader lock a moment before PostgreSQL is promoted.
                eventually(lambda: servers.one(before, "SELECT pg_is_in_recovery()") is False, 60)
                eventually(lambda: servers.up("primary") == {before}, 60)
                order()
                eventually(arrived, 60)
                bench = ["pgbench", "-c", "4", "-T", "5", shop.dsn()]
                subprocess.run(bench, check=True, capture_output=True)
            shop.run("start", str(shop.file), standby)
            session.execute("DROP SUBSCRIPTION archive")
