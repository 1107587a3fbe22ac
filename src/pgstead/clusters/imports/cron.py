"""pg_cron in an imported database.

Its scheduler connects to the database that `cron.database_name` names. A copy gets that name only
once the source's database is closed, so the jobs never run on both sides.
"""

from __future__ import annotations

from collections.abc import Collection

from pgstead.clusters.imports.sides import Database, literal
from pgstead.waiting import latest

HISTORY = ("cron.job_run_details", "cron.runid_seq")
"""The scheduler's own log, to which it writes even while the database is closed."""

SCHEDULER = "(usesysid = 10 AND application_name = 'pg_cron scheduler' AND client_port IS NULL)"
"""Its row in pg_stat_activity."""

RESTART_SECONDS = 10.0
"""The scheduler looks at its table, and is started again, once a second."""

# The extension's script accepts only two names: that of `cron.database_name`, and this one of its
# own tests. No other session sees the name, and an interruption leaves nothing.
_CREATE = """
UPDATE pg_database SET datname = 'contrib_regression' WHERE datname = {name};
CREATE EXTENSION pg_cron;
UPDATE pg_database SET datname = {name} WHERE datname = 'contrib_regression'"""

_JOBS = """
SELECT coalesce(to_jsonb(j) ->> 'jobname', 'job ' || jobid), database FROM cron.job j
WHERE coalesce((to_jsonb(j) ->> 'active')::bool, true) ORDER BY jobid"""

_WRITABLE = """
SELECT has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'DELETE')
FROM pg_class WHERE relname = 'job' AND relnamespace = to_regnamespace('cron')"""

_READABLE = """
SELECT bool_and(has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT')
  AND NOT row_security_active(oid))
FROM pg_class WHERE relname = 'job' AND relnamespace = to_regnamespace('cron')"""


def is_in(database: Database) -> bool:
    """Whether the database has the extension."""
    return bool(database.value("SELECT true FROM pg_extension WHERE extname = 'pg_cron'"))


def create(copy: Database) -> None:
    """Create the extension in a copy, which has a name of pgstead's."""
    copy.rows(_CREATE.format(name=literal(copy.connection.info.dbname)))


def _is_connected(server: Database, name: str) -> bool:
    asked = f"SELECT true FROM pg_stat_activity WHERE datname = {literal(name)} AND {SCHEDULER}"
    return bool(server.value(asked))


def _becomes(server: Database, name: str, *, connected: bool) -> bool:
    return latest(
        lambda: _is_connected(server, name) == connected,
        bool,
        deadline=RESTART_SECONDS,
        interval=(0.05, 0.2),
        what="pg_cron's scheduler",
    )


def dismiss(database: Database) -> None:
    """Make the scheduler leave a closed database, so that it can be dropped or renamed.

    At a signal, pg_cron 1.4 exits with 0, and PostgreSQL then never starts it again. After an error
    it is always started again, so it is made to miss its table.
    """
    name = database.connection.info.dbname
    if _is_connected(database, name):
        database.rows("CREATE EXTENSION IF NOT EXISTS pg_cron")
        database.rows("ALTER TABLE IF EXISTS cron.job RENAME TO job_hidden")
        _becomes(database, name, connected=False)
        database.rows("ALTER TABLE cron.job_hidden RENAME TO job")


def reload(database: Database) -> None:
    """Have the scheduler read jobs that were written while the table's trigger was off."""
    if is_in(database) and database.value(_WRITABLE):
        database.rows("DELETE FROM cron.job WHERE false")


def end_scheduler(server: Database, name: str) -> None:
    """Signal a scheduler that is still in that database."""
    server.rows(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
        f" WHERE datname = {literal(name)} AND {SCHEDULER}"
    )


def lacks_scheduler(server: Database, name: str) -> bool:
    """Whether the scheduler belongs into that open database, and does not arrive there."""
    home = server.value("SELECT current_setting('cron.database_name', true)")
    return home == name and not _becomes(server, name, connected=True)


def jobs(database: Database, names: Collection[str], *, inside: bool) -> list[str]:
    """The active jobs that run `inside` the databases of these names, or in others."""
    if not (is_in(database) and database.value(_READABLE)):
        return []
    return [job for job, where in database.rows(_JOBS) if (where in names) == inside]
