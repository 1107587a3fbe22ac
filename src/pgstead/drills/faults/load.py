"""The leader is lost during a large transaction, while much WAL is on its way to the standbys."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import SingleFault, Struck
from pgstead.drills.faults.freeze import LEADER_FROZEN
from pgstead.drills.faults.machines import LEADER_DEAD
from pgstead.drills.host import connect_as_superuser
from pgstead.drills.table import TABLE
from pgstead.waiting import wait

ROWS = 1_700_000
"""About 100 MB of WAL: 64 bytes for each row, which is one number."""

HALF = 50_000_000
"""Bytes of it that are written when the leader is lost."""

DEADLINE = 60.0
"""Seconds to write them, on a slow disk."""


# Never committed. The numbers are negative, so that they cannot be taken for a client's rows.
INSERT = f"BEGIN; INSERT INTO {TABLE} SELECT -n FROM generate_series(1, {ROWS}) AS n"  # noqa: S608
WRITTEN = "SELECT (pg_current_wal_insert_lsn() - '0/0'::pg_lsn)::bigint"


@contextmanager
def loaded(cluster: DrilledCluster) -> Iterator[None]:
    """A context in which the leader is in the middle of the transaction. Raises `PgsteadError`.

    The transaction ends with its connection; it leaves only dead rows, in a table that is dropped.
    """
    scope, leader = cluster.scope, cluster.leader
    database = scope.access.databases[0].name
    with closing(connect_as_superuser(scope, leader, database)) as load:
        with closing(connect_as_superuser(scope, leader, database)) as watcher:
            begun = watcher.number(WRITTEN)
            load.begin(INSERT)
            wait(
                lambda: watcher.number(WRITTEN) - begun >= HALF,
                deadline=DEADLINE,
                what=f"a transaction to write {HALF // 1_000_000} MB on {leader}",
                interval=(0.01, 0.05),
                sleep=time.sleep,  # Ctrl-C must not interrupt this
            )
        yield


def _during_load(name: str, fault: SingleFault) -> SingleFault:
    """Another fault of the leader, once half of a transaction that writes 100 MB is written."""

    def strike(cluster: DrilledCluster) -> Struck:
        with loaded(cluster):
            damage = fault.strike(cluster)
        return replace(damage, what=f"{damage.what} while a transaction wrote 100 MB")

    title = f"{fault.title} during a bulk load"
    return SingleFault(name, title, strike, [*fault.checks, selection.no_database])


FAULTS = (_during_load("bulk-load", LEADER_DEAD), _during_load("bulk-load-frozen", LEADER_FROZEN))
