"""The leader is lost during a large transaction, while much WAL is on its way to the standbys."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, replace

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import Struck
from pgstead.drills.faults.freeze import LeaderFrozen
from pgstead.drills.faults.machines import LEADER_DEAD, Dead
from pgstead.drills.host import superuser_login
from pgstead.drills.table import TABLE
from pgstead.drills.wire import Patience, Wire, connect
from pgstead.pem_files import pem_file
from pgstead.waiting import wait

ROWS = 1_700_000
"""About 100 MB of WAL: 64 bytes for each row, which is one number."""

HALF = 50_000_000
"""Bytes of it that are written when the leader is lost."""

DEADLINE = 60.0
"""Seconds to write them, on a slow disk."""

SECONDS = 10.0
"""For a connection, and for an answer."""

# Never committed. The numbers are negative, so that they cannot be taken for a client's rows.
INSERT = f"BEGIN; INSERT INTO {TABLE} SELECT -n FROM generate_series(1, {ROWS}) AS n"  # noqa: S608
WRITTEN = "SELECT (pg_current_wal_insert_lsn() - '0/0'::pg_lsn)::bigint"


@contextmanager
def loaded(cluster: DrilledCluster) -> Iterator[None]:
    """A context in which the leader is in the middle of the transaction. Raises `PgsteadError`.

    The transaction ends with its connection; it leaves only dead rows, in a table that is dropped.
    """
    with pem_file(cluster.scope.members[cluster.leader].operator.ca) as ca:
        login = superuser_login(
            cluster.scope, cluster.leader, ca, cluster.scope.access.databases[0].name
        )
        with closing(connect(login, Patience(SECONDS))) as load:
            with closing(connect(login, Patience(SECONDS))) as watcher:
                begun = _written(watcher)
                load.begin(INSERT)
                wait(
                    lambda: _written(watcher) - begun >= HALF,
                    deadline=DEADLINE,
                    what=f"a transaction to write {HALF // 1_000_000} MB on {cluster.leader}",
                    interval=(0.01, 0.05),
                    sleep=time.sleep,  # Ctrl-C must not interrupt this
                )
            yield


def _written(watcher: Wire) -> int:
    return int(watcher.rows(WRITTEN)[0][0] or 0)


@dataclass(frozen=True, slots=True)
class BulkLoad:
    """Another fault of the leader, in the middle of a transaction that writes 100 MB."""

    name: str
    title: str
    fault: Dead | LeaderFrozen
    loaded: Callable[[DrilledCluster], AbstractContextManager[None]] = loaded

    def refused(self, cluster: DrilledCluster) -> str | None:
        """Not possible if the fault itself is not, or without a database to write to."""
        return self.fault.refused(cluster) or selection.no_database(cluster)

    def strike(self, cluster: DrilledCluster) -> Struck:
        """Begin the transaction, and break the leader once half of it is written."""
        with self.loaded(cluster):
            damage = self.fault.strike(cluster)
        return replace(damage, what=f"{damage.what} while a transaction wrote 100 MB")


FAULTS = (
    BulkLoad("bulk-load", "the leader's machine dead during a bulk load", LEADER_DEAD),
    BulkLoad("bulk-load-frozen", "the leader's machine frozen during a bulk load", LeaderFrozen()),
)
