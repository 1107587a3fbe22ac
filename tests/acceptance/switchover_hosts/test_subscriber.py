"""A logical slot moves with the leader's role, also when the handover is killed."""

from __future__ import annotations

import psycopg
import pytest
from psycopg.conninfo import make_conninfo
from psycopg.sql import Literal

from pgstead.drills.table import SCHEMA, TABLE
from support.held_handover import held_switchover
from support.ledger import writing
from support.members import eventually
from support.pooled_cluster import PooledCluster

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(1800)]

ROWS = f"SELECT id FROM {TABLE} ORDER BY id"


def test_a_subscriber_gets_every_row_once(cluster: PooledCluster) -> None:
    stack, home = cluster.stack, cluster.lab.hosts["db1"]
    admin = stack.dsn("--admin", "--database", "app", "--with-password")
    source = Literal(make_conninfo(admin, sslmode="require", sslrootcert="")).as_string()
    psql = ("runuser", "-u", "postgres", "--", "psql", "-XAtq", "-p5544", "-vON_ERROR_STOP=1")
    retry = "--pgoption=wal_retrieve_retry_interval=200"
    home.run("pg_createcluster", "17", "subscriber", "--port=5544", retry, "--start")
    with writing(cluster.strings["balanced"]) as ledger:
        with psycopg.connect(admin) as session:
            session.execute(f"CREATE PUBLICATION copy FOR TABLE {TABLE}")
        # The slot is older than the publication, and could not decode what came before that.
        with psycopg.connect(admin) as session:
            session.execute("SELECT pg_replication_slot_advance('copy', pg_current_wal_lsn())")
        home.run(
            *psql,
            given=f"CREATE SCHEMA {SCHEMA} CREATE TABLE writes (id bigint); CREATE SUBSCRIPTION"
            f" copy CONNECTION {source} PUBLICATION copy WITH (create_slot = false);",
        )

        def has_arrived(row: int) -> bool:
            return str(row) in home.run(*psql, given=ROWS).stdout.split()

        for step in ("", "stopped", "handed"):
            eventually(lambda row=ledger.acknowledged[-1]: has_arrived(row), 120)
            former = cluster.healthy()[0]
            if step:
                with held_switchover(stack, cluster.host(former), step) as held:
                    held.host.run("kill", "-KILL", held.program)
            else:
                stack.run("switchover", "--yes")
            cluster.await_other_leader(former)
            ledger.goes_on(rows=10)
    with psycopg.connect(admin) as session:
        rows = [row for (row,) in session.execute(ROWS)]
    eventually(lambda: has_arrived(rows[-1]), 120)
    assert [int(row) for row in home.run(*psql, given=ROWS).stdout.split()] == rows
    home.run("pg_dropcluster", "17", "subscriber", "--stop")
    cluster.healthy()
