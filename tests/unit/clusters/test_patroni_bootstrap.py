"""What a first start that failed may leave behind, and what is never removed."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from pgstead import agent
from pgstead.clusters.patroni import bootstrap
from pgstead.deadline import stretch
from pgstead.errors import NotReady
from pgstead.platforms.base import Platform

GIVEN_UP = "12:00:{:02} INFO: removing initialize key after failed attempt to bootstrap the cluster"
FATAL = '12:00 FATAL:  could not access file "nowhere": No such file or directory'


def cleared(folder: Path, *files: str, age: float = 0) -> set[str]:
    """What is left of a data folder with those files, made so long before its settings."""
    data, settings = folder / "data", folder / "bootstrap.yml"
    data.mkdir()
    settings.touch()
    os.utime(settings, (1000, 1000))
    for name in ("PG_VERSION", *files):
        (data / name).touch()
        os.utime(data / name, (2000 - age, 2000 - age))
    words = agent.command("patroni/clear-failed-bootstrap.sh", str(data), str(settings))
    subprocess.run(words, check=True)
    return {path.name for path in data.iterdir()}


def test_a_folder_on_which_no_server_ever_ran_is_emptied(tmp_path: Path) -> None:
    assert cleared(tmp_path, "patroni.dynamic.json") == set()


@pytest.mark.parametrize("proof", ["postmaster.opts", "backup_label"])
def test_a_folder_that_a_server_ran_on_is_kept(tmp_path: Path, proof: str) -> None:
    assert cleared(tmp_path, proof, "patroni.dynamic.json") == {"PG_VERSION", proof}


def test_data_that_is_older_than_its_settings_is_kept(tmp_path: Path) -> None:
    assert cleared(tmp_path, age=1500) == {"PG_VERSION"}


class Logs:
    """A platform whose machines have logs, and nothing else."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def reach(self, machine: str) -> Any:
        return self

    def logs(self, service: str, *, lines: int) -> Iterator[str]:
        assert service == "patroni"
        yield from self.lines


class Clock:
    now = 0.0

    def monotonic(self) -> float:
        return self.now

    def advance(self, seconds: float) -> None:
        self.now += seconds


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    made = Clock()
    monkeypatch.setattr(bootstrap, "time", made)
    monkeypatch.setattr(bootstrap, "pause", made.advance)
    return made


def test_a_slow_first_start_is_asked_rarely(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    reads: list[float] = []
    checks: list[float] = []

    def read_slowly(*_: object, **__: object) -> list[str]:
        reads.append(clock.now)
        clock.advance(15)
        return []

    monkeypatch.setattr(bootstrap.server_log, "read", read_slowly)
    attempts = bootstrap.Attempts(cast(Platform, Logs()), ["pg-1"])
    while clock.now < 420:
        checks.append(clock.now)
        attempts.check()
        clock.advance(0.25)
    assert checks[:3] == [0, 0.25, 0.5]
    assert checks[-1] - checks[-2] >= 10
    assert 5 <= len(reads) <= 6


@pytest.mark.usefixtures("clock")
def test_only_a_start_that_fails_now_ends_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bootstrap, "LOOKS", 0.0)
    logs = Logs()
    logs.lines = [FATAL, GIVEN_UP.format(1)]  # before the file was corrected
    attempts = bootstrap.Attempts(cast(Platform, logs), ["pg-1"])
    attempts.check()
    attempts.check()
    logs.lines += [FATAL, GIVEN_UP.format(9)]
    with pytest.raises(NotReady, match=r'pg-1 does not start: could not access file "nowhere"'):
        attempts.check()


@pytest.mark.usefixtures("clock")
def test_the_third_failure_of_patroni_itself_ends_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bootstrap, "LOOKS", 0.0)
    why = "canceling statement due to statement timeout"
    failures = [[f"psycopg.errors.QueryCanceled: {why}", GIVEN_UP.format(at)] for at in range(3)]
    logs = Logs()
    attempts = bootstrap.Attempts(cast(Platform, logs), ["pg-1"])
    for lines in ([], failures[0], [], failures[0], failures[1], failures[1]):
        logs.lines = lines
        attempts.check()
    logs.lines = [*failures[2], "psycopg.errors.ConnectionTimeout: connection timeout expired"]
    with pytest.raises(NotReady, match=f"create the cluster; on pg-1: {why}"):
        attempts.check()


def test_waits_for_one_cluster_read_its_logs_once_and_fail_together(clock: Clock) -> None:
    logs = Logs()
    platform = cast(Platform, logs)
    with (
        bootstrap.watching(platform, ["pg-1"]) as for_cluster,
        bootstrap.watching(platform, ["pg-1"]) as for_primary,
        bootstrap.watching(platform, ["other-1"]) as for_other,
    ):
        clock.advance(bootstrap.LOOKS)
        for_cluster.check()
        logs.lines = [FATAL, GIVEN_UP.format(1)]
        clock.advance(bootstrap.LOOKS)
        for attempts in (for_cluster, for_primary):
            with pytest.raises(NotReady, match="pg-1 does not start"):
                attempts.check()
            logs.lines = []
        for_other.check()
    with bootstrap.watching(platform, ["pg-1"]) as later:
        later.check()


def test_members_that_start_slowly_get_more_time_to_answer(clock: Clock) -> None:
    attempts = bootstrap.Attempts(cast(Platform, Logs()), ["pg-1"])
    assert attempts.ask(stretch) == 1
    clock.advance(60)
    assert attempts.ask(stretch) == 5
