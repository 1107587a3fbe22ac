"""`status --watch` without a terminal: what changes is printed once."""

import json
import re
from collections.abc import Iterable
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from pgstead.cli import status_watch
from pgstead.cli.terminal import Format
from pgstead.errors import StateError
from pgstead.operations.common.results import MemberStatus, Status
from pgstead.operations.status.poller import Look

WELL = Status("shop", "local", (MemberStatus("pg-1", "leader", "running", "10.0.0.1:5432"),))
BAD = replace(WELL, problems=("the disk is full",))
GONE = StateError("the stack shop is not up")


def looks(*seen: Status | StateError) -> list[Look]:
    now = datetime.now(UTC)
    return [
        Look(number, now, one, complete=number > 1)
        if isinstance(one, Status)
        else Look(number, now, error=one)
        for number, one in enumerate(seen, 1)
    ]


def shown(
    given: Iterable[Look],
    form: Format,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> str:
    """What is printed until Ctrl-C."""
    coming = iter(given)

    class Fake:
        def __init__(self, _: Path) -> None: ...

        def after(self, number: int, _: float) -> Look | None:
            look = next(coming, None)
            if look is None:
                raise KeyboardInterrupt
            assert look.number > number
            return look

    monkeypatch.setattr(status_watch, "Watcher", Fake)
    with pytest.raises(KeyboardInterrupt):
        status_watch.show_changes(Path("shop.yaml"), form)
    return capsys.readouterr().out


def test_each_change_is_printed_once(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    text = shown(looks(WELL, WELL, WELL, BAD, BAD, WELL, GONE), Format.TEXT, monkeypatch, capsys)
    assert text.count("All members are healthy.") == 2
    assert text.count("! the disk is full") == 1
    assert len(re.findall(r"^[\d-]{10} [\d:]{8}$", text, re.MULTILINE)) == 4
    assert text.endswith("error: the stack shop is not up\n")


def test_programs_get_a_document_a_line(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    text = shown(looks(WELL, WELL, WELL, BAD, GONE), Format.JSON, monkeypatch, capsys)
    documents = [json.loads(line) for line in text.splitlines()]
    assert [one.get("whole") for one in documents] == [True, False, None]
    assert documents[2]["error"] == "the stack shop is not up"
    assert all(datetime.fromisoformat(one["at"]) for one in documents)


def test_a_stack_that_is_not_there_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    class Fake:
        def __init__(self, _: Path) -> None: ...

        def after(self, *_: object) -> Look:
            return looks(GONE)[0]

    monkeypatch.setattr(status_watch, "Watcher", Fake)
    with pytest.raises(StateError):
        status_watch.show_changes(Path("shop.yaml"), Format.TEXT)
