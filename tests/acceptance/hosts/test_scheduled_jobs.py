"""pg_cron starts a job at the full minute, which has passed while the tests before this ran."""

from __future__ import annotations

import psycopg
import pytest

from pgstead.waiting import wait

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]


def test_a_scheduled_job_runs(jobs: str) -> None:
    succeeded = "select from cron.job_run_details where status = 'succeeded'"
    with psycopg.connect(jobs, autocommit=True) as client:
        wait(lambda: client.execute(succeeded).rowcount > 0, deadline=180, what="a job")
