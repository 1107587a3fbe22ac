"""Disable the subscriptions and scheduled jobs of a copy that becomes a cluster of its own.

They would start with the promotion, and a standby cannot change them. So its leader is restarted
without their workers, and again once they are disabled.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, suppress

from pgstead.agent.backups.replacement import DISABLE_SUBSCRIPTIONS, JOB_TABLES
from pgstead.agent.common.sql import quote_literal
from pgstead.clients.postgres import PostgresClient
from pgstead.clusters.groups import PatroniScope, api
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.handover import RESTART_SECONDS
from pgstead.clusters.postgres import content, provider
from pgstead.errors import ClientError, NotReady

_SCHEDULERS = ("pg_cron", "timescaledb")
_PRELOAD, _WORKERS = "shared_preload_libraries", "max_logical_replication_workers"

_MARK = "pgstead.jobs_held"
"""Among the leader's settings until the end, so that a second run finds what is left to do."""

_SUBSCRIPTIONS = """SELECT subname::text FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
WHERE subenabled AND datname = current_database() ORDER BY 1"""


def enabled(scope: PatroniScope) -> list[str]:
    """What would run on the leader, in words. Raises `ClientError` or `NotReady`."""
    found = []
    for database, server in _databases(scope):
        found += [f"subscription {name} in {database}" for (name,) in server.rows(_SUBSCRIPTIONS)]
        for table, switch in server.rows(JOB_TABLES):
            if count := server.last_value(f"SELECT count(*) FROM ONLY {table} WHERE {switch}"):  # noqa: S608
                found.append(f"{count} of the jobs of {table} in {database}")
    return found


def is_held(scope: PatroniScope) -> bool:
    """Whether `hold` has begun, and `disable` has not ended."""
    with suppress(ClientError, NotReady), _leader(scope) as server:
        return bool(server.rows("SELECT 1 FROM pg_file_settings WHERE name = %s", _MARK))
    return False


def without_schedulers(libraries: str) -> list[str]:
    """What to preload meanwhile. ALTER SYSTEM cannot write an empty list."""
    names = (one.strip(' "') for one in libraries.split(","))
    kept = [one for one in names if one and one.removeprefix("$libdir/") not in _SCHEDULERS]
    return kept or ["plpgsql"]


def hold(scope: PatroniScope) -> None:
    """Restart the standby leader so that its promotion starts none of them."""
    with _leader(scope) as server:
        libraries = without_schedulers(server.last_value(f"SHOW {_PRELOAD}"))
        server.run(f"SET {_MARK} = on")  # before 17, ALTER SYSTEM takes only known names
        server.run(f"ALTER SYSTEM SET {_MARK} = on")
        server.run(f"ALTER SYSTEM SET {_WORKERS} = 0")
        server.run(f"ALTER SYSTEM SET {_PRELOAD} = {', '.join(map(quote_literal, libraries))}")
    _restart(scope)
    if not is_held(scope):
        raise NotReady(f"{scope.name} has got another leader", hint="run the command again")


def disable(scope: PatroniScope) -> None:
    """Once the leader takes writes: disable them, and undo `hold`."""
    for _, server in _databases(scope):
        server.commit_locally()  # the restart sends it to the standbys
        server.run("SET session_replication_role = replica")  # triggers need those libraries
        server.run(DISABLE_SUBSCRIPTIONS)
        for table, switch in server.rows(JOB_TABLES):
            server.run(f"UPDATE ONLY {table} SET {switch} = false")  # noqa: S608
    with _leader(scope) as server:
        server.run(f"SET {_MARK} = on")
        for name in (_PRELOAD, _WORKERS, _MARK):
            server.reset_override(name)
    _restart(scope)


def _databases(scope: PatroniScope) -> Iterator[tuple[str, PostgresClient]]:
    with _leader(scope) as server:
        databases = server.databases()
    for name, seen in databases.items():
        if seen.allows_connections and not seen.invalid:
            with _leader(scope, name) as server:
                yield name, server


def _leading(scope: PatroniScope) -> str:
    machine = scope.machine_of(patroni_view.leader(scope) or "")
    if machine is None:
        raise NotReady(f"{scope.name} has no leader", hint="see `pgstead status`")
    return machine


def _leader(
    scope: PatroniScope, database: str = content.HOME
) -> AbstractContextManager[PostgresClient]:
    target = provider.of_scope(scope)
    return provider.connected(target, _leading(scope), scope.previous, database=database)


def _restart(scope: PatroniScope) -> None:
    api(scope.members[_leading(scope)]).restart(timeout=RESTART_SECONDS)
