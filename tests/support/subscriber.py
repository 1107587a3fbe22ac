"""A plain PostgreSQL that subscribes to a ledger's table, as docs/logical-replication.md says."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent

import psutil
import psycopg
from psycopg.conninfo import make_conninfo

from pgstead.agent.common.sql import quote_literal
from pgstead.drills.table import SCHEMA, TABLE, Table
from pgstead.waiting import wait
from support.ledger import Ledger
from support.outside import Outside, debian_style

PAGE = Path(__file__).parents[2] / "docs/logical-replication.md"
SLOT = "warehouse"


@dataclass(frozen=True)
class Subscriber:
    """`publisher` is the superuser's connection string for the ledger's database."""

    server: Outside
    publisher: str

    @property
    def connection(self) -> str:
        """As an SQL literal. The server's user cannot read the stack's certificate."""
        files = dict.fromkeys(("sslrootcert", "sslcert", "sslkey"), f"{self.server.folder}/none")
        return quote_literal(make_conninfo(self.publisher, sslmode="require", **files))

    def follow_the_manual(self, options: str = "") -> None:
        blocks = re.findall(r"```sql\n(.*?) *```", PAGE.read_text(), re.DOTALL)
        publish, subscribe = (dedent(block).replace("orders", TABLE) for block in blocks[:2])
        with psycopg.connect(self.publisher, autocommit=True) as session:
            for statement in publish.split(";"):
                session.execute(statement.encode())
        self.server.sql(f"CREATE SCHEMA {SCHEMA}", f"CREATE TABLE {TABLE} (id bigint)")
        self.server.sql(subscribe.replace(");", f"{options});").replace("'…'", self.connection))

    @contextmanager
    def paused(self) -> Iterator[None]:
        self.server.stop()
        yield
        self.server.start()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """It stays connected, and confirms nothing."""
        ((pid,),) = self.server.sql("SELECT pid FROM pg_stat_subscription WHERE relid IS NULL")
        worker = psutil.Process(pid)
        worker.suspend()
        try:
            yield
        finally:
            worker.resume()

    def copy_again(self) -> None:
        """With a new slot, after its own was lost."""
        self.server.sql(
            f"ALTER SUBSCRIPTION {SLOT} DISABLE",
            f"ALTER SUBSCRIPTION {SLOT} SET (slot_name = NONE)",
            f"DROP SUBSCRIPTION {SLOT}",
            f"TRUNCATE {TABLE}",
            f"CREATE SUBSCRIPTION {SLOT} CONNECTION {self.connection} PUBLICATION {SLOT}",
        )

    def copy_table_again(self, table: str) -> None:
        """By the manual, whose comments say where each statement runs."""
        blocks = re.findall(r"```sql\n(.*?) *```", PAGE.read_text(), re.DOTALL)
        (recipe,) = (block for block in blocks if "DROP TABLE orders" in block)
        with psycopg.connect(self.publisher, autocommit=True) as session:
            for line in recipe.replace("orders", table).splitlines():
                statement, _, place = line.partition("--")
                if "subscriber" in place:
                    self.server.sql(statement)
                else:
                    session.execute(statement.encode())

    def rows(self) -> list[int]:
        return [row for (row,) in self.server.sql(f"SELECT id FROM {TABLE}")]

    def missing(self, ledger: Ledger, seconds: float = 120) -> set[int]:
        """The acknowledged rows that it lacks, once it has a row that is written from now on."""
        ledger.goes_on()
        expected = set(ledger.acknowledged) - ledger.undone
        wait(
            lambda: max(self.rows(), default=0) >= max(expected),
            deadline=seconds,
            what="the subscriber to catch up",
            error=lambda: (self.server.folder / "log").read_text()[-2000:],
            interval=(0.2, 1),
        )
        return expected - set(self.rows())

    def assert_agrees(self, ledger: Ledger) -> None:
        """It has every acknowledged row once, and none that the cluster lacks."""
        assert not self.missing(ledger)
        rows = self.rows()
        assert len(rows) == len(set(rows))
        assert not set(rows) - set(Table([ledger.dsn]).rows())


@contextmanager
def subscribing(publisher: str, programs: Path | None = None) -> Iterator[Subscriber]:
    """The stack file must list `SLOT`. `programs` are those of PostgreSQL 17 or newer."""
    settings = {"wal_retrieve_retry_interval": "1s", "wal_receiver_timeout": "20s"}
    with debian_style(programs, **settings) as server:
        subscriber = Subscriber(server, publisher)
        subscriber.follow_the_manual(", failover = true" if programs else "")
        yield subscriber
