"""The drill's command: what it takes, and what it refuses before anything is broken."""

from __future__ import annotations

import signal
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from pgstead.cli import drill, signals
from pgstead.cli.drill_view import show
from pgstead.drills import asserts
from pgstead.drills.faults import ALL
from pgstead.drills.ledger import Action, Step
from pgstead.drills.report import as_dict, as_html
from pgstead.drills.result import Drilled
from pgstead.drills.scenarios import SCENARIOS
from pgstead.errors import Refused, SpecError
from pgstead.operations.availability.drill import Wanted, _expectations, _named
from pgstead.operations.availability.drill import drill as run
from support.drills import STARTED, STRUCK, verdict


@pytest.fixture
def stack(tmp_path: Path) -> Path:
    file = tmp_path / "stack.yaml"
    file.write_text(
        "{name: shop, production: true, platform: {kind: memory},"
        " cluster: {postgres: {members: 3}}}"
    )
    return file


def refused(stack: Path, *faults: str, demand: str = "lost == 0") -> None:
    run(stack, Wanted(faults, 1, (demand,)), accept=lambda *_: False, watching=None)


def test_a_production_stack_takes_more_than_yes(stack: Path) -> None:
    with pytest.raises(Refused, match="production: true") as caught:
        refused(stack, "switchover")
    assert "--yes-really" in (caught.value.hint or "")
    assert not (stack.parent / ".pgstead").exists()


def test_what_is_not_known_is_said_before_anything_else(stack: Path) -> None:
    with pytest.raises(SpecError, match="there is no fault 'leader-dea'") as caught:
        refused(stack, "leader-dea")
    assert "leader-dead" in (caught.value.hint or "")
    with pytest.raises(SpecError, match="'outage' in 'outage == 0s' is not a figure"):
        refused(stack, "switchover", demand="outage == 0s")


def test_one_says_what_to_break_and_the_report_can_be_written(stack: Path) -> None:
    with pytest.raises(SpecError, match="say what to break"):
        drill.drill(stack)
    with pytest.raises(SpecError, match="say what to break"):
        drill.drill(stack, fault=["switchover"], every=True)
    with pytest.raises(SpecError, match="cannot write"):
        drill.drill(stack, every=True, report=stack.parent / "no" / "such" / "page.html")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"random": True, "every": True}, "say what to break"),
        ({"random": True, "fault": ["switchover"]}, "say what to break"),
        ({"every": True, "seed": 0}, "only for --random"),
        ({"every": True, "minutes": 5.0}, "only for --random"),
        ({"random": True, "rounds": 2}, "takes no --rounds"),
        ({"random": True, "minutes": 0.0}, "above 0, not 0"),
        ({"random": True, "minutes": float("nan")}, "above 0, not nan"),
        ({"random": True, "minutes": float("inf")}, "above 0, not inf"),
    ],
)
def test_options_of_the_random_drill_are_checked(
    stack: Path, options: dict[str, Any], message: str
) -> None:
    with pytest.raises(SpecError, match=message):
        drill.drill(stack, **options)


def test_a_scenario_expects_writes_back_unless_the_user_says_otherwise() -> None:
    def expected(*demands: str) -> list[tuple[str | None, str]]:
        chosen = _named(["disk-hangs", "lagging-standby", "leader-dead"])
        given = [asserts.parse(text, [fault.name for fault in chosen]) for text in demands]
        return [(default.fault, default.text) for default in _expectations(chosen, given)]

    assert expected() == [("disk-hangs", "write_outage <= 15s")]
    assert expected("lost == 0", "leader-dead: write_outage < 3s") == expected()
    assert expected("p95(write_outage) < 1min") == expected("disk-hangs: write_outage < 9s") == []


def test_all_faults_are_the_single_ones() -> None:
    assert {fault.name for fault in _named(())} == ALL.keys() - SCENARIOS.keys()


def test_a_failed_random_round_is_shown_with_its_steps_and_seed(
    capsys: pytest.CaptureFixture[str],
) -> None:
    from pgstead.cli.terminal import out  # noqa: PLC0415 - after standard output is captured

    step = Step(STRUCK + 1.5, Action.INJECTED, "lag", "postgres-2", "postgres-2 <lags>")
    failed = replace(verdict(found=[1], fault="random", steps=(step,)), seed=42)
    done = Drilled("shop", "local", STARTED, STARTED, (failed,), (), {}, {})
    show(done, out())
    text = capsys.readouterr().out
    assert "at 1.5 s, postgres-2 <lags>" in text
    assert "--random --seed 42" in text
    (report,) = as_dict(done)["rounds"]
    assert report["seed"] == 42
    assert report["steps"] == [
        {"at": 1.5, "action": "injected", "name": "lag", "machine": "postgres-2", "text": step.text}
    ]
    assert "1.5 s</span> postgres-2 &lt;lags&gt;</li>" in as_html(done)


def test_the_end_of_the_terminal_is_taken_as_sigterm_is(monkeypatch: pytest.MonkeyPatch) -> None:
    before = {number: signal.getsignal(number) for number in (signal.SIGHUP, signal.SIGTERM)}
    try:
        stopping = signals.Stopping()
        signal.signal(signal.SIGTERM, stopping)
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
        signals.take_hangup()
        assert signal.getsignal(signal.SIGHUP) is stopping
        signal.signal(signal.SIGHUP, signal.SIG_IGN)  # as nohup leaves it
        signals.take_hangup()
        assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def test_the_table_tells_each_fault_and_what_is_wrong(capsys: pytest.CaptureFixture[str]) -> None:
    from pgstead.cli.terminal import out  # noqa: PLC0415 - after standard output is captured

    rounds = (verdict(4.0), verdict(6.0, number=2, found=[1]))
    show(Drilled("shop", "local", STARTED, STARTED, rounds, (), {}, {}), out())
    lines = capsys.readouterr().out.splitlines()
    row = next(line for line in lines if line.startswith("leader-dead"))
    figures = "2 5.0 / 6.0 / 6.0 - 8.0 / 8.0 / 8.0 0 0 1 ?"
    assert " ".join(row.split()) == f"leader-dead {figures}"
    assert "! leader-dead 2: 0 rows lost, 1 duplicated" in lines
