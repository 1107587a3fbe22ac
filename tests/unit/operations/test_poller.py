"""One thread looks, any number listen."""

import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from pgstead.operations.common.results import MemberStatus, Status
from pgstead.operations.lifecycle.up import up
from pgstead.operations.session import Session, open_session
from pgstead.operations.status import poller
from pgstead.operations.status.poller import Slowly, Watcher
from pgstead.waiting import wait
from support.asking import ASKING

STACK = """
name: watched
platform: {kind: memory}
cluster: {postgres: {members: 2}, etcd: {members: 1}}
"""
SECONDS = 20.0


class Looks:
    """What a fake `status` was asked for."""

    def __init__(self) -> None:
        self.sessions: list[Session] = []
        self.complete = 0

    def __call__(
        self, session: Session, *, conditions: bool = True, earlier: Status | None = None
    ) -> Status:
        session.must_exist()
        self.complete += conditions
        if not conditions:
            self.sessions.append(session)
        full = ("the disk is full",) if conditions else earlier.problems if earlier else ()
        return Status(session.stack.name, "memory", (MemberStatus("a", "any", "well", "x"),), full)


@pytest.fixture
def looks(monkeypatch: pytest.MonkeyPatch) -> Looks:
    made = Looks()
    monkeypatch.setattr(poller, "status", made)
    monkeypatch.setattr(poller, "EVERY", 0.02)
    monkeypatch.setattr(poller, "SHORTEST_PAUSE", 0.01)
    monkeypatch.setattr(poller, "AFTER_ERROR", 0.02)
    return made


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    made = tmp_path / "stack.yaml"
    made.write_text(STACK)
    return made


@pytest.fixture
def watcher(file: Path, looks: Looks) -> Iterator[Watcher]:
    up(file, ASKING)
    made = Watcher(file)
    yield made
    made.close()


def test_all_is_looked_at_again_when_a_command_begins_and_ends(
    watcher: Watcher, looks: Looks, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(poller, "SELDOM", 3600.0)
    watcher.keep_looking()
    wait(lambda: looks.complete == 1, deadline=SECONDS, what="the first complete look")
    with open_session(file, command="start"):
        wait(lambda: looks.complete == 2, deadline=SECONDS, what="the second")
    wait(lambda: looks.complete == 3, deadline=SECONDS, what="the third")


def test_listeners_get_the_same_looks(watcher: Watcher, looks: Looks) -> None:
    got: list[object] = []
    listeners = [
        threading.Thread(target=lambda: got.append(watcher.after(0, SECONDS))) for _ in range(5)
    ]
    for one in listeners:
        one.start()
    for one in listeners:
        one.join()
    assert len(got) == 5
    assert None not in got
    assert len(set(map(id, looks.sessions))) == 1


def test_what_takes_longer_comes_with_a_later_look(watcher: Watcher) -> None:
    look = watcher.after(0, SECONDS)
    assert look
    assert not look.complete
    while not look.complete:
        look = watcher.after(look.number, SECONDS)
        assert look
    assert look.status
    assert look.status.problems == ("the disk is full",)


def test_nobody_listens_and_nobody_looks(
    watcher: Watcher, looks: Looks, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(poller, "LINGER", 0.0)
    watcher.after(0, 0.3)
    wait(lambda: bool(looks.sessions), deadline=SECONDS, what="the first look")
    deadline = time.monotonic() + SECONDS
    before = -1
    while len(looks.sessions) != before and time.monotonic() < deadline:
        before = len(looks.sessions)
        threading.Event().wait(0.5)
    assert len(looks.sessions) == before
    look = watcher.after(0, SECONDS)
    assert look
    assert look.number > before, "an old look is not given as a new one"


def test_for_the_console_it_looks_on_when_the_last_listener_has_left(
    watcher: Watcher, looks: Looks, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(poller, "LINGER", 0.0)
    watcher.keep_looking()
    watcher.after(0, 0.0)
    assert wait(lambda: len(looks.sessions) > 10, deadline=SECONDS, what="more looks")


def test_a_changed_stack_file_is_read(watcher: Watcher, file: Path) -> None:
    look = watcher.after(0, SECONDS)
    assert look
    assert look.status
    file.write_text(STACK.replace("watched", "another"))
    while look.error is None:
        look = watcher.after(look.number, SECONDS)
        assert look
    assert look.error.message == "the stack another is not up"


@pytest.mark.parametrize(
    "mistake", ["bad: [", "clustre: {}", "modules: {a: {source: etcd-server, x: 1}}"]
)
def test_a_mistake_in_the_file_does_not_hide_the_stack(
    watcher: Watcher, file: Path, mistake: str
) -> None:
    def once(*, mistaken: bool) -> Status:
        def found() -> Status | None:
            look = watcher.after(0, SECONDS)
            assert look
            assert look.status
            return look.status if bool(look.mistake) is mistaken else None

        return wait(found, deadline=SECONDS, what="the file to be read")

    members = once(mistaken=False).members
    file.write_text(STACK + mistake)
    seen = once(mistaken=True)
    assert seen.members == members
    assert seen.problems[-1].startswith(f"the stack file has a mistake; {file}:")
    file.write_text(STACK)
    assert not any("mistake" in one for one in once(mistaken=False).problems)


def test_a_changed_state_opens_another_session(watcher: Watcher, looks: Looks, file: Path) -> None:
    assert watcher.after(0, SECONDS)
    with open_session(file, command="up") as session:
        session.materials.remember("a", "b")
        session.materials.save()
    look = watcher.after(0, SECONDS)
    while look and len(set(map(id, looks.sessions))) < 2:
        look = watcher.after(look.number, SECONDS)
    assert look
    assert look.status


def test_a_stack_that_is_not_up_yet_shows_once_it_is(file: Path, looks: Looks) -> None:
    watcher = Watcher(file)
    try:
        look = watcher.after(0, SECONDS)
        assert look
        assert look.error
        assert "not up" in look.error.message
        up(file, ASKING)
        while look.status is None:
            look = watcher.after(look.number, SECONDS)
            assert look
    finally:
        watcher.close()


def test_what_takes_long_is_found_out_again_when_something_changed() -> None:
    found = iter(["first", None])
    slowly = Slowly(lambda: next(found, "second"), 3600)

    def soon_becomes(wanted: str) -> None:
        deadline = time.monotonic() + SECONDS
        while slowly.latest() != wanted:
            assert time.monotonic() < deadline
            threading.Event().wait(0.01)

    assert slowly.latest() is None
    soon_becomes("first")
    slowly.soon()
    soon_becomes("first")
    while slowly.latest() != "second":
        slowly.soon()
