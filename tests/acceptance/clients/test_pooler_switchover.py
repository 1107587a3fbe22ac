"""A switchover names what is in its way, waits for it, and ends it when its time is up."""

from __future__ import annotations

import json
import re
from contextlib import closing

import psycopg
import pytest

from support.members import eventually, members
from support.stack import Stack
from support.stack_edits import require
from support.strict_clients import unnoticed

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]

EXISTS = "SELECT count(*) = 1 FROM pg_class WHERE relname = 'reported'"

LIMIT = 8
"""Seconds of `--wait-transactions`. Without a terminal, a wait is shown after five."""


@pytest.mark.exhaustive
def test_long_transactions_and_a_report_that_holds_up_the_replay(stack: Stack) -> None:
    require(stack, load_balancer={"members": 1, "pooler": {"mode": "transaction"}})
    pooled, leader = stack.dsn("--pooled"), stack.leader()
    with (
        psycopg.connect(pooled, autocommit=True, prepare_threshold=None) as client,
        closing(psycopg.connect(pooled, application_name="finishing")) as finishing,
        closing(psycopg.connect(pooled, application_name="forgotten")) as forgotten,
        closing(psycopg.connect(stack.dsn("--read-only"), application_name="report")) as report,
    ):
        client.execute("CREATE TABLE reported (); CREATE TABLE long (name text)")
        eventually(lambda: report.execute(EXISTS).fetchone() == (True,), 60)
        report.execute("TABLE reported")
        client.execute("TRUNCATE reported")  # the standby replays it only after the report
        finishing.execute("INSERT INTO long VALUES ('finishing')")
        forgotten.execute("INSERT INTO long VALUES ('forgotten')")

        words = ("switchover", "--yes", f"--wait-transactions={LIMIT}", "--format=json")
        with unnoticed(stack), stack.start(*words) as command:
            named = next((line for line in command.stderr if "long transactions" in line), "")
            assert all(f"({name})" in named for name in ("finishing", "forgotten", "report"))
            finishing.commit()
            printed, said = command.communicate(timeout=stack.deadline)
            assert command.returncode == 0, said

        done = json.loads(printed)
        assert done["from"] == leader != done["to"]
        ended = [each.partition("(")[2].partition(")")[0] for each in done["ended_transactions"]]
        assert sorted(ended) == ["forgotten", "report"]
        with pytest.raises(psycopg.Error):
            forgotten.commit()
        # PostgreSQL itself would have ended it later, as a conflict with recovery.
        with pytest.raises(psycopg.errors.AdminShutdown):
            report.execute("SELECT")
        assert client.execute("TABLE long").fetchall() == [("finishing",)]
        client.execute("DROP TABLE reported, long")


@pytest.mark.exhaustive
def test_poolers_are_paused_although_patroni_has_not_read_its_hook(stack: Stack) -> None:
    """As after an `up` that was killed between writing the files and reloading Patroni."""
    require(stack, load_balancer={"members": 1, "pooler": {"mode": "transaction"}})
    leader, found = stack.leader(), members(stack)
    file = stack.machine(leader) / "etc/patroni/patroni.yml"
    rules = stack.machine(leader) / "var/lib/postgresql/data/pg_hba.conf"

    def reload() -> None:
        before = rules.stat().st_mtime_ns
        found.api(leader).reload()
        eventually(lambda: rules.stat().st_mtime_ns > before, 60)

    whole = file.read_text()
    file.write_text(re.sub(r"  before_stop: .*\n", "", whole))
    reload()
    file.write_text(whole)
    with unnoticed(stack):
        said = stack.run("switchover", "--yes").stdout
    assert f"Patroni of {leader} has not read its new files" in " ".join(said.split())
    stack.becomes_whole()
    reload()
