"""Repairs run beside a command's long step, and other commands do not."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from pgstead.engine.resource import Recorded
from pgstead.engine.state.lock import is_free, lock
from pgstead.errors import Refused, StateError
from pgstead.operations.availability.sentinel import StateHold
from pgstead.operations.lifecycle.up import up
from pgstead.operations.session import open_session
from pgstead.operations.session.commands import REPAIRS
from pgstead.operations.state import transfer
from pgstead.sentinel.lock import FileHold
from pgstead.waiting import wait
from support.asking import ASKING
from support.records import released_record

pytestmark = pytest.mark.slow

STACK = """
name: shop
platform: {kind: memory}
cluster: {postgres: {members: 1}, etcd: {members: 1}}
"""


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    file = tmp_path / "stack.yaml"
    file.write_text(STACK)
    up(file, ASKING)
    return file


def begins(file: Path, command: str) -> None:
    with open_session(file, command=command):
        pass


def test_only_repairs_run_beside_a_long_step(file: Path) -> None:
    with open_session(file, command="import") as importing:
        with importing.unlocked():
            for command in REPAIRS:
                begins(file, command)
            for command in ("import", "destroy", "restore", "switchover", "state rekey"):
                with pytest.raises(StateError, match=r"changing the stack 'shop': `import` \(pid"):
                    begins(file, command)
            with open_session(file) as looking:
                assert not looking.is_idle
        assert not is_free(importing.state)
    with open_session(file) as looking:
        assert looking.is_idle
        assert looking.state.journal() == {}


def test_a_sentinel_elsewhere_keeps_a_hold_while_the_lock_is_lent(file: Path) -> None:
    own = FileHold(file.with_name("sentinel.hold"))
    with open_session(file) as watching:
        held, unheld = (StateHold(watching.state, own, lambda on=on: on) for on in (True, False))
        with open_session(file, command="import") as importing, importing.unlocked():
            assert "`import`" in held.holder()
            assert unheld.holder() == ""
        assert held.holder() == ""


def test_a_failover_runs_beside_two_long_steps(file: Path) -> None:
    with ExitStack() as running:
        for command in ("reindex", "rebuild"):
            session = running.enter_context(open_session(file, command=command))
            running.enter_context(session.unlocked())
        with open_session(file, command="failover") as failover:
            assert [one.command for one in failover.long_commands] == ["reindex", "rebuild"]


@pytest.mark.parametrize("holder", ["up", "drill", "rebuild", "upgrade --packages", "upgrade --pa"])
def test_a_failover_needs_no_lock_and_then_writes_nothing(file: Path, holder: str) -> None:
    with open_session(file, command="state export") as first, first.unlocked():
        with lock(first.state, holder), open_session(file, command="failover") as failover:
            failover.must_run_beside("failover")
            with pytest.raises(StateError, match=f"`{holder}`"):
                failover.state.note("anything", 1)
        assert "anything" not in first.state.journal()


@pytest.mark.parametrize("holder", ["promote", "upgrade", "upgrade --back", "stop", "failover"])
def test_a_failover_is_refused_beside_a_command_that_chooses_the_leader(
    file: Path, holder: str
) -> None:
    with ExitStack() as first:
        first.enter_context(open_session(file, command="up"))
        with open_session(file, command="failover") as earlier:
            first.close()
            with open_session(file, command=holder):
                with pytest.raises(StateError, match=f"`{holder}`"):
                    earlier.must_run_beside("failover")
                with pytest.raises(StateError, match=f"`{holder}`") as refused:
                    begins(file, "failover")
    assert "choosing the leader" in str(refused.value.hint)


def test_a_wait_gives_the_lock_up_only_once_it_has_lasted(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with open_session(file, command="up") as session:
        with session.unlocked_if_long():
            assert not is_free(session.state)
        monkeypatch.setattr("pgstead.operations.session.LONG_SECONDS", 0.01)
        with session.unlocked_if_long():
            wait(lambda: is_free(session.state), deadline=30, what="the lock")
            begins(file, "start")
        assert not is_free(session.state)


def test_a_restore_blocks_repairs_only_once_it_was_interrupted(file: Path) -> None:
    with open_session(file, command="restore") as restoring:
        restoring.journal.entry("restore").write(released_record("restore"))
        with restoring.unlocked():
            up(file, ASKING)
            file.write_text(
                STACK.replace("members: 1}, etcd", "roles: {late: {}}, members: 1}, etcd")
            )
            with pytest.raises(StateError, match="`restore`"):
                up(file, ASKING)
    with pytest.raises(Refused, match="was interrupted"):
        up(file, ASKING)


def test_a_plan_is_given_up_if_another_command_has_changed_the_records(file: Path) -> None:
    def change_them() -> None:
        with first.unlocked(), open_session(file, command="up") as second:
            second.state.record(Recorded("machine.new", "machine", {}))

    with open_session(file, command="up") as first:
        with first.unlocked():
            up(file, ASKING)
        with pytest.raises(StateError, match="has changed the stack meanwhile"):
            change_them()


def test_the_lock_is_free_only_while_all_work_waits(file: Path) -> None:
    with open_session(file, command="up") as session, ExitStack() as other_work:
        other_work.enter_context(session.locked())
        with session.locked(), session.unlocked():
            assert not is_free(session.state)
            other_work.close()
            assert is_free(session.state)
            session.state.note("anything", 1)
            assert not is_free(session.state)


def test_unlock_ends_a_long_command_at_its_next_write(file: Path) -> None:
    def unlock() -> None:
        with session.unlocked():
            assert transfer.unlock(file, accept=lambda holder: holder.startswith("`reindex`"))
            begins(file, "destroy")

    with open_session(file, command="reindex") as session, pytest.raises(StateError, match="lost"):
        unlock()
