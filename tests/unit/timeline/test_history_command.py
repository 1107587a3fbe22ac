"""`pgstead history` as a user runs it, on a platform without servers."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import pgstead
from pgstead.errors import NotReady
from pgstead.operations.session import open_session
from pgstead.operations.timeline.command_records import record_command
from support.hosts.stacks import editing
from support.stack import Stack, stack_in

pytestmark = pytest.mark.slow


@pytest.fixture
def stack(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Stack]:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    with stack_in(tmp_path, "t-history") as made:
        made.file.write_text(
            json.dumps({"name": made.name, "platform": {"kind": "memory"}, "cluster": {}})
        )
        made.up()
        yield made


def test_the_json_of_earlier_releases_stays_and_the_timeline_has_its_fields(stack: Stack) -> None:
    def fail() -> None:
        with open_session(stack.file, command="switchover") as session:
            record_command(session, "switchover")
            raise NotReady("no standby\x1b[2J")

    with pytest.raises(NotReady):
        fail()
    file = str(stack.file)
    (up,) = stack.json("history", file)
    assert list(up) == ["started", "ended", "by", "command", "outcome", "summary"]
    switchover, same = stack.json("history", file, "--all")
    assert {name: same[name] for name in up} == up
    assert switchover["text"].startswith(f"`switchover` by {up['by']}, failed after ")
    assert switchover["text"].endswith(": no standby [2J")
    assert switchover["text"] in stack.run("history", file).stdout

    assert stack.json("history", file, "--since", switchover["at"]) == [switchover]
    assert stack.json("history", file, "--until", up["ended"]) == [same]
    entries = pgstead.open(stack.file).timeline(since="1 hour ago").entries
    assert [entry.command for entry in entries] == ["switchover", "up"]
    assert "before --since" in stack.run("history", file, "--since=1h", "--until=2h", code=2).stderr
    assert "not a valid time" in stack.run("history", file, "--until=soon!", code=2).stderr


@pytest.mark.parametrize("zone", ["Europe/Berlin", "Asia/Kolkata", "America/Sao_Paulo"])
def test_a_listed_time_can_be_pasted_into_another_command(stack: Stack, zone: str) -> None:
    """With or without its zone. `inspect --at` reads a time as `--since` does."""
    stack.environment["TZ"] = zone
    file = str(stack.file)
    (up,) = stack.json("history", file, "--all")
    assert up["at"].endswith("+00:00")
    day, clock, listed_zone = stack.run("history", file).stdout.splitlines()[1].split()[:3]
    assert listed_zone in ("CET", "CEST", "IST", "-03")
    for pasted in (f"{day} {clock}", f"{day} {clock} {listed_zone}"):
        assert stack.json("history", file, "--since", pasted) == [up]
        assert stack.json("history", file, "--since", pasted, "--until", pasted) == [up]


def test_a_rotation_is_called_that(stack: Stack) -> None:
    with editing(stack) as document:
        document["passwords"] = {"superuser": {"generation": 2}}
    stack.up()
    file = str(stack.file)
    rotation, first = stack.json("history", file, "--all")
    assert "rotation of 1 password; " in rotation["text"]
    assert "rotation" not in first["text"] + rotation["summary"]


def test_each_step_of_a_new_authority_is_called_a_rotation(stack: Stack) -> None:
    with editing(stack) as document:
        document["certificate_authorities"] = {stack.name: {"generation": 2}}
    for _ in range(3):
        stack.up()
    entries = stack.json("history", str(stack.file), "--all")
    named = ["rotation of the certificate authority" in entry["text"] for entry in entries]
    assert named == [True, True, True, False]
