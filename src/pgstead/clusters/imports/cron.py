"""pg_cron in an imported database.

Its scheduler connects to the database that `cron.database_name` names. A copy gets that name only
once the source's database is closed, so the jobs never run on both sides.
"""

from __future__ import annotations

from collections.abc import Collection

from pgstead.clusters.imports.sides import Database, literal

HISTORY = ("cron.job_run_details", "cron.runid_seq")
"""The scheduler's own log, to which it writes even while the database is closed."""

SCHEDULER = "(usesysid = 10 AND application_name = 'pg_cron scheduler')"
"""Its row in pg_stat_activity."""

# The extension's script accepts only two names: that of `cron.database_name`, and this one of its
# own tests. No other session sees the name, and an interruption leaves nothing.
_CREATE = """
UPDATE pg_database SET datname = 'contrib_regression' WHERE datname = {name};
CREATE EXTENSION pg_cron;
UPDATE pg_database SET datname = {name} WHERE datname = 'contrib_regression'"""

_JOBS = """
SELECT coalesce(to_jsonb(j) ->> 'jobname', 'job ' || jobid), database FROM cron.job j
WHERE coalesce((to_jsonb(j) ->> 'active')::bool, true) ORDER BY jobid"""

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


def jobs(database: Database, names: Collection[str], *, inside: bool) -> list[str]:
    """The active jobs that run `inside` the databases of these names, or in others."""
    if not (is_in(database) and database.value(_READABLE)):
        return []
    return [job for job, where in database.rows(_JOBS) if (where in names) == inside]
