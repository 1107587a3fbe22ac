"""Drills against real servers: what is broken, measured, judged and restored."""

from __future__ import annotations

import signal
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Any

import psutil
import psycopg
import pytest

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.fault import Damage
from pgstead.drills.faults import ALL
from pgstead.drills.scenarios import SCENARIOS
from pgstead.drills.table import TABLE
from pgstead.drills.verdict import Verdict
from pgstead.operations.availability import drill as operation
from pgstead.waiting import wait
from support.awkward_settings import awkward_settings
from support.stack import UNTUNED, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]

STRUCK = ("postgres-killed", "synchronous-standby-dead")
"""One that costs writes and one that does not; `test_faults.py` has the others."""


@pytest.mark.exhaustive
def test_a_drill_measures_failover_and_leaves_the_cluster_healthy(stack: Stack) -> None:
    words = [word for name in STRUCK for word in ("--fault", name)]
    demands = ["lost == 0", "max(write_outage) <= 300s", "postgres-killed: timeline_changes == 1"]
    words += [word for demand in demands for word in ("--assert", demand)]
    page = stack.folder / "drill.html"
    with awkward_settings(stack.dsn("--admin"), "app"):
        drilled = stack.json("drill", str(stack.file), "--yes", "--report", str(page), *words)
    each_fault_is_measured_and_nothing_is_lost(drilled)
    every_client_wrote_before_and_after(drilled)
    assert page.read_text(encoding="utf-8").count("<svg") == len(STRUCK)
    the_cluster_is_whole_and_the_table_gone(stack)


def each_fault_is_measured_and_nothing_is_lost(drilled: Mapping[str, Any]) -> None:
    assert drilled["passed"]
    assert [fault["fault"] for fault in drilled["faults"]] == list(STRUCK)
    for fault in drilled["faults"]:
        assert (fault["lost"], fault["duplicates"], fault["unsound"]) == (0, 0, []), fault
        assert fault["acknowledged"] > 100
    rounds = {each["fault"]: each for each in drilled["rounds"]}
    assert rounds["postgres-killed"]["write_outage"] > 0.2
    assert len(rounds["postgres-killed"]["promotions"]) == 1
    assert rounds["synchronous-standby-dead"]["promotions"] == []
    assert all(each["holds"] for each in drilled["assertions"])


def every_client_wrote_before_and_after(drilled: Mapping[str, Any]) -> None:
    for each in drilled["rounds"]:
        clients = {one["client"]: one for one in each["clients"]}
        assert len(clients) == 5
        assert all(one["acknowledged"] > 10 for one in clients.values()), each["fault"]
        pulse = each["pulse"]
        late = each["rows"]["acknowledged"] - sum(pulse["writes"])
        assert 0 <= late <= 4  # what each writer had under way when the round ended
        assert pulse["begin"] < -1.5
        assert each["restored"] < each["whole"]


def the_cluster_is_whole_and_the_table_gone(stack: Stack) -> None:
    """A drill waits for the members. Their agents and checks may report a moment later."""
    stack.becomes_whole(30)
    assert not has_table(stack)


@pytest.mark.exhaustive
def test_a_standby_takes_over_in_the_middle_of_a_bulk_load(stack: Stack) -> None:
    """How much the standbys lack then differs; `test_sentinel.py` sees to it that it is much."""
    words = ("--fault", "bulk-load", "--assert", "lost == 0", "--assert", "timeline_changes == 1")
    document = stack.json("drill", str(stack.file), "--yes", *words)
    assert document["passed"], document["rounds"]
    (only,) = document["rounds"]
    assert len(only["promotions"]) == 1


def has_table(stack: Stack) -> bool:
    with psycopg.connect(stack.dsn()) as connection:
        row = connection.execute("SELECT to_regclass(%s) IS NOT NULL", (TABLE,)).fetchone()
    return bool(row and row[0])


ENDLESS = (
    sys.executable,
    "-c",
    """
from dataclasses import replace
from pgstead.cli import main
from pgstead.drills.faults import ALL
fault, strike = ALL["etcd-down"], ALL["etcd-down"].strike
object.__setattr__(fault, "strike", lambda cluster: replace(strike(cluster), hold=900.0))
main()
""",
)
"""The command, but etcd stays down for longer than the test waits, unless the drill is stopped."""


@pytest.mark.exhaustive
def test_stopped_while_all_of_etcd_is_down_it_brings_etcd_back(stack: Stack) -> None:
    heard = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # under nohup, children ignore it
    process = stack.start(
        "drill", str(stack.file), "--yes", "--fault", "etcd-down", command=ENDLESS
    )
    signal.signal(signal.SIGHUP, heard)
    wait(
        lambda: not etcd_runs(stack) or None,
        deadline=120,
        what="etcd to be down",
        interval=(0.5, 1),
    )
    process.send_signal(signal.SIGHUP)  # its terminal is closed
    _, err = process.communicate(timeout=240)
    assert process.returncode == 130, err
    assert "what was broken is repaired" in err
    assert len(etcd_runs(stack)) == 3
    stack.becomes_whole()
    assert not has_table(stack)


def etcd_runs(stack: Stack) -> list[psutil.Process]:
    found = []
    for process in stack.processes():
        with suppress(psutil.Error):
            if process.name() == "etcd":
                found.append(process)
    return found


@pytest.mark.exhaustive
def test_a_drill_that_was_killed_is_put_right_by_the_next(stack: Stack) -> None:
    process = stack.start("drill", str(stack.file), "--yes", "--fault", "etcd-down")
    wait(
        lambda: not etcd_runs(stack) or None,
        deadline=120,
        what="etcd to be down",
        interval=(0.5, 1),
    )
    process.kill()
    process.communicate()
    done = stack.run("drill", str(stack.file), "--yes", "--fault", "switchover")
    assert "an earlier drill left broken" in done.stderr
    assert "switchover 1/1: write outage" in done.stderr
    assert not has_table(stack)


@pytest.mark.exhaustive
def test_a_cluster_that_is_not_whole_is_not_drilled(stack: Stack) -> None:
    stack.run("stop", str(stack.file), "etcd-1", "--yes")
    try:
        done = stack.run("drill", str(stack.file), "--yes", "--all", code=1)
        assert "is not healthy: etcd-1: stopped" in done.stderr
    finally:
        stack.run("start", str(stack.file), "etcd-1")


def test_without_a_terminal_nothing_is_broken_unasked(stack: Stack) -> None:
    done = stack.run("drill", str(stack.file), "--fault", "all-dead", code=2)
    assert "--yes" in done.stderr
    assert stack.status()["whole"]


@pytest.mark.exhaustive
def test_a_random_drill_does_what_is_possible_here(stack: Stack) -> None:
    drilled = stack.json("drill", "--yes", "--random", "--seed", "1", "--minutes", "2")
    assert drilled["passed"]
    assert "host-dead" in drilled["left_out"]
    steps = [step for round_ in drilled["rounds"] for step in round_["steps"]]
    assert {"injected", "lifted"} <= {step["action"] for step in steps}
    assert drilled["left_out"].keys().isdisjoint(step["name"] for step in steps)
    the_cluster_is_whole_and_the_table_gone(stack)


@pytest.mark.exhaustive
def test_the_list_says_what_cannot_be_done_here_and_why(stack: Stack) -> None:
    told = {one["name"]: one for one in stack.json("drill", str(stack.file), "--list")}
    assert told.keys() == ALL.keys() | SCENARIOS.keys()
    assert told["leader-dead"]["refused"] is None
    assert "clock" in told["clock-ahead"]["refused"]
    done = stack.run("drill", str(stack.file), "--yes", "--fault", "clock-ahead", code=1)
    assert told["clock-ahead"]["refused"] in done.stderr


@dataclass(frozen=True)
class BehindTheStandby:
    """The leader killed, after its standby got nothing of what it wrote last."""

    stack: Stack
    name: str = "behind-the-standby"
    title: str = "PostgreSQL killed on the leader while the standby lags"

    def refused(self, cluster: DrilledCluster) -> str | None:
        return None

    def strike(self, cluster: DrilledCluster) -> Damage:
        with psycopg.connect(self.stack.dsn("--admin"), autocommit=True) as connection:
            sender = _only(connection, "SELECT pid FROM pg_stat_replication")
            psutil.Process(sender).suspend()
            here = _only(connection, "SELECT pg_current_wal_lsn()")
            written = "SELECT pg_current_wal_lsn() - %s::pg_lsn > 20000"
            wait(lambda: _only(connection, written, here) or None, deadline=60, what="rows to lose")
        return ALL["postgres-killed"].strike(cluster)


def _only(connection: psycopg.Connection[Any], query: Any, *values: object) -> Any:
    row = connection.execute(query, values).fetchone()
    assert row
    return row[0]


class Quiet:
    """Watches, and tells nobody."""

    def round_started(self, fault: str, number: int, rounds: int) -> None: ...
    def happened(self, what: str) -> None: ...
    def round_ended(self, verdict: Verdict) -> None: ...


@pytest.mark.exhaustive
def test_without_synchronous_replication_a_standby_that_lags_costs_rows_and_the_drill_says_so(
    own_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with stack_in(own_folder, "t-drill-async") as stack:
        # A standby that gives its silent sender up streams from another one, and nothing is lost.
        patient = {"wal_receiver_timeout": "60s"}
        asynchronous = {"members": 2, "synchronous": False}
        stack.write({**UNTUNED, "postgres": asynchronous, "timings": patient})
        stack.up()
        fault = BehindTheStandby(stack)
        monkeypatch.setenv("HOME", str(own_folder / "home"))
        monkeypatch.setattr(operation, "ALL", MappingProxyType({fault.name: fault}))
        wanted = operation.Wanted((fault.name,), 1, ("lost == 0",))
        done = operation.drill(stack.file, wanted, accept=lambda *_: True, watching=Quiet())
        assert done is not None
        assert done.broken_off is None
        (verdict,) = done.verdicts
        assert verdict.rows is not None
        assert verdict.rows.lost
        assert not verdict.sound
        assert not done.passed
        assert [outcome.holds for outcome in done.outcomes] == [False]
        assert stack.status()["whole"]
