"""A database with pg_cron moves in and back, and its jobs run on one side at a time.

Only Debian's PostgreSQL has the extension here, so this test has servers of its own.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from support.imports import OLD, Sides, importing, source, sql
from support.lived_in import DATABASE
from support.members import eventually
from support.stack import stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not (OLD / "lib/pg_cron.so").exists(), reason="pg_cron is not installed"),
]

LOADING = ("shared_preload_libraries = pg_cron", f"cron.database_name = {DATABASE}")

# A job with this schedule runs whenever the scheduler starts.
JOBS = """
CREATE EXTENSION pg_cron;
GRANT ALL ON SCHEMA cron TO shopkeeper;
GRANT ALL ON ALL TABLES IN SCHEMA cron TO shopkeeper;
GRANT ALL ON ALL SEQUENCES IN SCHEMA cron TO shopkeeper;
SELECT cron.schedule_in_database('elsewhere', '0 3 * * *', 'VACUUM', 'postgres');
SET ROLE shopkeeper;
CREATE TABLE runs (id serial PRIMARY KEY, port int DEFAULT current_setting('port')::int);
SELECT cron.schedule('noting', '@reboot', 'INSERT INTO runs DEFAULT VALUES')"""

SCHEDULERS = f"""
SELECT count(*) FROM pg_stat_activity
WHERE application_name = 'pg_cron scheduler' AND datname = '{DATABASE}'"""


@pytest.mark.parametrize(
    "superuser",
    [True, pytest.param(False, marks=pytest.mark.exhaustive)],
    ids=["postgres", "admin"],
)
def test_a_database_with_pg_cron_moves_in_and_back(own_folder: Path, *, superuser: bool) -> None:
    own_folder.chmod(0o755)
    with (
        source(own_folder, OLD / "bin", *LOADING, "cron.use_background_workers = on") as old,
        stack_in(own_folder, "t-import-cron") as stack,
    ):
        server = {
            "source": "postgres-server",
            "name": "db",
            "ca": "own",
            "key_length": None,
            "roles": {"shopkeeper": {"password": "of the shopkeeper"}},
            "databases": {DATABASE: {"owner": "shopkeeper", "extensions": ["pg_cron"]}},
        }
        stack.write(certificate_authorities={"own": {}}, modules={"db": server})
        stack.up()
        sides = Sides(old, stack)
        sides.create(JOBS)
        eventually(lambda: sql(old.uri(), SCHEDULERS), 60)
        stack.environment["PGSTEAD_SOURCE"] = old.uri() if superuser else old.login
        said = importing(stack, "--check", code=1)
        assert "unschedule the jobs: elsewhere" in said
        assert "not empty" not in said
        sql(old.uri(), "SELECT cron.unschedule('elsewhere')")
        importing(stack)
        sql(old.application, "SELECT cron.schedule('later', '0 4 * * *', 'VACUUM')")
        importing(stack, "--cut-over")
        jobs = "SELECT array_agg(jobname::text ORDER BY jobid) FROM cron.job"
        assert sql(sides.here(), jobs) == ["noting", "later"]
        here = f"SELECT count(*) FROM runs WHERE port <> {old.port}"
        eventually(lambda: sql(sides.here(), here), 60)
        assert sql(old.uri(), SCHEDULERS, "postgres") == 1
        sql(sides.here(), "SELECT cron.unschedule('later')")
        importing(stack, "--back")
        assert sql(old.application, jobs) == ["noting"]
        assert sql(old.application, here) >= 1
        assert sql(sides.admin, SCHEDULERS, "postgres") == 0
