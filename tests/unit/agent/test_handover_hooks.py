"""Patroni's hooks, as its configuration has them, with and without a handover behind them."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from pgstead.agent.handover import relay
from pgstead.agent.handover.hooks import Hook
from pgstead.agent.handover.main import _has_stop_hook
from pgstead.modules.patroni_server.machine import _RELAYED

USUAL = ("/bin/sh", "-c", "echo the usual guard; exit 7")


@pytest.fixture
def folder() -> Iterator[str]:
    with TemporaryDirectory(prefix="hook") as short:  # a socket's path has a limit
        yield short


@contextmanager
def patroni_calls(folder: str, *otherwise: str) -> Iterator[subprocess.Popen[str]]:
    argv = ["/bin/sh", "-c", _RELAYED, sys.executable, "-IS", relay.__file__, f"{folder}/hook"]
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen([*argv, *otherwise], text=True, **streams) as call:
        yield call


def outcome(call: subprocess.Popen[str]) -> tuple[int, str]:
    said, _ = call.communicate(timeout=60)
    return call.returncode, said


def test_without_a_handover_the_usual_command_runs_or_none(folder: str) -> None:
    with patroni_calls(folder, *USUAL) as promotion, patroni_calls(folder) as stop:
        assert outcome(promotion) == (7, "the usual guard\n")
        assert outcome(stop) == (0, "")


def test_the_socket_of_a_killed_handover_holds_up_nothing(folder: str) -> None:
    killed = f"import socket; socket.socket(socket.AF_UNIX).bind('{folder}/hook')"
    subprocess.run([sys.executable, "-c", killed], check=True)
    assert Path(folder, "hook").is_socket()
    with patroni_calls(folder, *USUAL) as promotion, patroni_calls(folder) as stop:
        assert outcome(promotion) == (7, "the usual guard\n")
        assert outcome(stop) == (0, "")


def test_a_stop_waits_for_the_handover_and_a_second_stop_does_not(folder: str) -> None:
    with closing(Hook(folder, "hook")) as hook, patroni_calls(folder) as first:
        assert hook.is_entered(60)
        with patroni_calls(folder) as demotion:
            assert outcome(demotion) == (0, "")
        assert hook.holds()
        assert first.poll() is None
        hook.close()
        assert outcome(first) == (0, "")


def test_a_handover_learns_that_patroni_has_gone_on(folder: str) -> None:
    with closing(Hook(folder, "hook")) as hook, patroni_calls(folder) as stop:
        assert hook.is_entered(60)
        stop.terminate()
        outcome(stop)
        assert not hook.holds()


@pytest.mark.parametrize("code", [0, 1])
def test_a_guard_that_was_started_ahead_decides(folder: str, code: int) -> None:
    with closing(Hook(folder, "hook")) as hook, patroni_calls(folder, *USUAL) as promotion:
        assert hook.is_entered(60)
        hook.answer(succeeded=code == 0)
        assert outcome(promotion) == (code, "")


def test_a_guard_that_ends_without_a_verdict_allows_no_promotion(folder: str) -> None:
    with closing(Hook(folder, "hook")) as hook, patroni_calls(folder, *USUAL) as promotion:
        assert hook.is_entered(60)
        assert hook.holds()
        hook.close()
        assert outcome(promotion) == (7, "the usual guard\n")


@pytest.mark.parametrize(
    ("hook", "read_after", "expected"),
    [("before_stop", 1, True), ("before_stop", -1, False), ("pre_promote", 1, False)],
)
def test_the_stop_hook_counts_once_patroni_has_read_it(
    tmp_path: Path, hook: str, read_after: int, *, expected: bool
) -> None:
    configuration, rules = tmp_path / "patroni.yml", tmp_path / "pg_hba.conf"
    configuration.write_text(f"postgresql:\n  {hook}: relay\n")
    rules.touch()
    os.utime(rules, (0, configuration.stat().st_mtime + read_after))
    assert _has_stop_hook(configuration, str(tmp_path)) is expected
