"""More work than a member can do: queries that only compute, and a storm of logins."""

from __future__ import annotations

import threading
import time
from contextlib import ExitStack, closing, suppress

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults.damage import Struck
from pgstead.drills.host import connect_as_superuser
from pgstead.errors import ClientError, Refused

LASTS = 30
"""Seconds after which the queries end by themselves, also if the drill was killed."""

MOST_QUERIES, QUERIES_PER_LOGIN = 200, 3

_FREE_CONNECTIONS = """
SELECT current_setting('max_connections')::int - count(*)
  - current_setting('superuser_reserved_connections')::int
FROM pg_stat_activity WHERE backend_type = 'client backend'"""

# A loop in PL/pgSQL would take a snapshot in each turn, and so keep all commits from their lock.
_COMPUTE = f"""SELECT FROM (SELECT generate_series(1, 1e15::bigint)) AS numbers
WHERE clock_timestamp() > statement_timestamp() + interval '{LASTS} s' LIMIT 1"""

_END_QUERIES = f"""
SELECT pg_terminate_backend(pid) FROM pg_stat_activity
WHERE application_name = 'pgstead-drill' AND query = $query${_COMPUTE}$query$"""  # noqa: S608


def overload(cluster: DrilledCluster, member: str) -> Struck:
    """The queries take half of the free connections, so that applications still get in."""
    scope, over = cluster.scope, threading.Event()

    def log_in() -> None:
        while not over.wait(0.01):
            with suppress(ClientError):
                connect_as_superuser(scope, member).close()

    with ExitStack() as opened:
        control = opened.enter_context(closing(connect_as_superuser(scope, member)))
        queries = min(control.number(_FREE_CONNECTIONS) // 2, MOST_QUERIES)
        if queries < QUERIES_PER_LOGIN:
            raise Refused(f"{member} has too few free connections to be overloaded")
        sessions = [
            opened.enter_context(closing(connect_as_superuser(scope, member)))
            for _ in range(queries)
        ]
        opened.enter_context(suppress(ClientError))  # the queries then end by themselves
        opened.callback(control.rows, _END_QUERIES)
        for session in sessions:
            session.rows("SET statement_timeout = 0; SET jit = off")
        for session in sessions:
            session.begin(_COMPUTE)
        clients = [threading.Thread(target=log_in) for _ in range(queries // QUERIES_PER_LOGIN)]
        for client in clients:
            client.start()
            opened.callback(client.join)
            opened.callback(over.set)
        what = f"{queries} queries compute on {member}, and {len(clients)} clients keep logging in"
        return Struck(what, time.monotonic(), opened.pop_all().close)
