"""What `pgstead maintenance` says before its question, and the values of --drain."""

import json
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from typer.testing import CliRunner

from pgstead.cli.app import app
from pgstead.clusters.client_waits import ClientWaits, client_waits
from pgstead.operations.repairs import maintenance
from pgstead.operations.repairs.maintenance import Resting

pytestmark = pytest.mark.usefixtures("folder")

BUSY = Resting("db1", ("postgres-1",), (), ("10.0.0.100",), 12, 1)
WAIT = "get up to 45 s to leave (--drain), and then end"


@pytest.mark.parametrize(
    ("planned", "sentences"),
    [
        (
            BUSY,
            [
                "which takes new connections",
                f"load balancer on db1 has 12 sessions. Its sessions {WAIT}",
                f"standby on db1 has 1 session. Its sessions {WAIT}",
            ],
        ),
        (replace(BUSY, leads=("postgres-1",)), ["The switchover ends 1 session:"]),
        (
            replace(BUSY, undrained="it is alone"),
            ["which ends all connections", "12 sessions. Its sessions will end, since it is alone"],
        ),
    ],
)
def test_it_says_how_many_sessions_will_end(
    monkeypatch: pytest.MonkeyPatch, planned: Resting, sentences: list[str]
) -> None:
    def begin(*_: Any, accept: Callable[[Resting], bool], **__: Any) -> Resting | None:
        asked = replace(planned, drain_seconds=client_waits().drain or 0)
        return asked if accept(asked) else None

    monkeypatch.setattr(maintenance, "begin", begin)
    done = CliRunner().invoke(app, ["maintenance", "db1", "--drain=45", "--yes", "--format=json"])
    said = " ".join(done.stderr.split())
    assert [sentence for sentence in sentences if sentence not in said] == []
    assert json.loads(done.stdout)["balancer_sessions"] == 12
    assert client_waits().drain is None


@pytest.mark.parametrize("command", ["maintenance", "up", "upgrade", "switchover"])
@pytest.mark.parametrize("seconds", ["-1", "5 min", "2d", "nan", "inf", "100000"])
def test_a_bad_time_for_draining_is_refused(command: str, seconds: str) -> None:
    done = CliRunner().invoke(app, [command, f"--drain={seconds}"])
    assert done.exit_code == 2
    assert "Invalid value for '--drain'" in done.stderr
    assert "seconds" in done.stderr


def test_a_time_may_have_a_unit(monkeypatch: pytest.MonkeyPatch) -> None:
    chosen: list[ClientWaits] = []
    monkeypatch.setattr(maintenance, "begin", lambda *_, **__: chosen.append(client_waits()))
    CliRunner().invoke(app, ["maintenance", "db1", "--wait-transactions=5m", "--drain=0"])
    assert chosen == [ClientWaits(transactions=300, drain=0)]
