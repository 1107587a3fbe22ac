"""`pgstead.open` on the simulated platform: results, refusals, wrong input and signals."""

import logging
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, get_args
from unittest import mock

import pytest

import pgstead
from pgstead.api.stack import DriverName
from pgstead.clusters.backups.catalog import Backups, NotChecked, Verified
from pgstead.clusters.client_waits import ClientWaits, client_waits
from pgstead.drivers import Driver
from pgstead.errors import Interrupted
from pgstead.operations.backups.restore import Restored
from pgstead.operations.common.results import Up
from pgstead.operations.session import open_session

STACK = """
name: shop
production: true
platform: {kind: memory}
cluster: {postgres: {members: 2}, etcd: {members: 1}, load_balancer: {members: 1}}
"""


@pytest.fixture
def stack(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> Iterator[pgstead.Stack]:
    """A stack that is not up. Nothing may be printed, and no server asked."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("socket.socket.connect", lambda *_: pytest.fail("no server exists"))
    Path("pgstead.yaml").write_text(STACK)
    yield pgstead.open()
    assert capfd.readouterr() == ("", "")


def operation(name: str, **options: Any) -> Any:
    return mock.patch(f"pgstead.operations.{name}", autospec=True, **options)


def test_a_stack_is_planned_created_and_destroyed_from_another_folder(
    stack: pgstead.Stack, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "pgstead")
    Path("elsewhere").mkdir()
    monkeypatch.chdir("elsewhere")
    plan = stack.plan()
    assert "\n+ machine.postgres-1 create\n" in str(plan)
    assert f"\n{plan.summary}" in str(plan)
    assert pgstead.Change("machine.postgres-1", "create", (), ()) in plan.changes
    assert "machine.postgres-1" in stack.up(plan).changed
    assert "machine.postgres-1: " in caplog.text
    assert stack.plan().changes == ()
    assert [(entry.command, entry.outcome) for entry in stack.history()] == [("up", "done")]
    assert stack.dsn().startswith("postgresql://")
    assert stack.dsn(driver="jdbc").startswith("jdbc:")
    assert "machine.postgres-1" in stack.destroy(delete_data=True).removed
    assert list(Path().iterdir()) == []


def test_only_a_current_plan_of_this_stack_is_applied(stack: pgstead.Stack) -> None:
    plan = stack.plan()
    Path("other.yaml").write_text(STACK.replace("shop", "other"))
    with pytest.raises(pgstead.SpecError, match="the plan was made for"):
        pgstead.open("other.yaml").up(plan)
    with pytest.raises(pgstead.SpecError, match="a plan is applied as it is"):
        stack.up(plan, recreate=["etcd.shop"])
    stack.file.write_text(STACK.replace("members: 2", "members: 3"))
    with pytest.raises(pgstead.Refused, match="out of date"):
        stack.up(plan)
    assert stack.history() == ()


def test_a_misspelt_address_to_recreate_is_reported(stack: pgstead.Stack) -> None:
    stack.up()
    plan = stack.plan(recreate=["etcd.shop", "patroni.shop", "machine.etcd-1", "etdc.shop"])
    assert [warning for warning in plan.warnings if "recreate" in warning] == [
        "the stack has no etdc.shop to recreate; did you mean etcd.shop?"
    ]


@pytest.mark.parametrize("content", [None, "", "name: [", "name: shop\nclustre: {}", b"\xff\x00"])
def test_a_missing_or_broken_file_is_named(tmp_path: Path, content: str | bytes | None) -> None:
    file = tmp_path / "broken.yaml"
    if content is not None:
        file.write_bytes(content.encode() if isinstance(content, str) else content)
    with pytest.raises(pgstead.SpecError, match=r"broken\.yaml"):
        pgstead.open(str(file))


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda _: pgstead.open(None), "`file` cannot be this NoneType"),
        (lambda stack: stack.certificate("ada", "a\0b"), "contains a null character"),
        (lambda stack: stack.destroy(delete_data="no"), "`delete_data` cannot be this str"),
        (lambda stack: stack.up(recreate="etcd.shop"), "`recreate` cannot be this str"),
        (lambda stack: stack.up("plan.json"), "`plan` cannot be this str"),
        (lambda stack: stack.restore(to=1_700_000_000), "`to` cannot be this int"),
        (lambda stack: stack.restore(to="soon"), "'soon' is not a valid time"),
        (lambda stack: stack.restore(to="01/02/2026 10:00"), "is ambiguous"),
        (
            lambda stack: stack.restore(to="1h", latest=True),
            "`before_transaction` and `latest=True`",
        ),
        (lambda stack: stack.restore_as("copy"), "a restore target is required"),
        (lambda stack: stack.preview().__enter__(), "a restore target is required"),
        (lambda stack: stack.restore_etcd(to="1h", latest=True), "one of `to` and `latest`"),
        (lambda stack: stack.status(wait="soon"), "a duration like 90s or 5m"),
        (lambda stack: stack.status(wait=-1), "is not 0 to 86400 seconds"),
        (lambda stack: stack.dsn(driver="odbc"), "'libpq', 'jdbc'"),
        (lambda stack: stack.dsn(pooled=True, driver="dump"), "`pooled=True` is not for dumps"),
        (lambda stack: stack.dsn(pooled=True, read_only=True), "cannot be `read_only=True`"),
        (lambda stack: stack.drill(), "one of `faults`, `all_faults=True` and `random=True`"),
        (lambda stack: stack.drill(["leader-dead"]), "`faults` cannot be this list"),
        (lambda stack: stack.drill("leader-dead", rounds=0), "greater than 0"),
    ],
)
def test_a_wrong_argument_is_named(
    stack: pgstead.Stack, call: Callable[[pgstead.Stack], object], message: str
) -> None:
    with pytest.raises(pgstead.SpecError, match=message):
        call(stack)


def test_a_path_may_begin_at_home(stack: pgstead.Stack) -> None:
    assert pgstead.open("~/pgstead.yaml").file == stack.file
    stack.up()
    Path("passphrase").write_text("long enough")
    stack.export_state("~/export", passphrase_file="~/passphrase")
    assert "scrypt" in Path("export").read_text()


def test_an_export_that_would_not_replace_a_lost_state_is_reported(
    stack: pgstead.Stack, caplog: pytest.LogCaptureFixture
) -> None:
    Path("passphrase").write_text("long enough")
    with pytest.raises(pgstead.StateError, match="is not up"):
        stack.export_state("empty", passphrase_file="passphrase")
    stack.up()
    stack.export_state("whole", passphrase_file="passphrase")
    assert "no passphrase" not in caplog.text
    stack.export_state("bound")
    (key,) = Path.cwd().glob(".config/pgstead/keys/*.key")
    assert f"only the stack's key in {key} opens bound" in caplog.text


def test_every_driver_can_be_named() -> None:
    assert set(get_args(DriverName)) == set(Driver)


@pytest.mark.parametrize(
    "method", ["dsn", "status", "activity", "logs", "switchover", "failover", "stop", "reindex"]
)
def test_a_stack_that_is_not_up_says_so(stack: pgstead.Stack, method: str) -> None:
    with pytest.raises(pgstead.StateError, match="the stack shop is not up") as caught:
        getattr(stack, method)()
    assert "hint: start it with" in "".join(traceback.format_exception(caught.value))


def test_a_locked_stack_is_not_changed(stack: pgstead.Stack) -> None:
    with open_session(stack.file, command="up"), pytest.raises(pgstead.StateError, match="lock"):
        stack.up()


def test_a_drill_of_production_needs_its_argument(stack: pgstead.Stack) -> None:
    with pytest.raises(pgstead.Refused, match="add `allow_production=True`"):
        stack.drill("leader-dead")
    with pytest.raises(pgstead.StateError, match="not up"):
        stack.drill("leader-dead", allow_production=True)


@pytest.mark.parametrize(
    ("method", "goal", "argument", "asks"),
    [
        ("restore", {"latest": True}, "accept_loss", "backups.restore_request.restore"),
        ("restore_etcd", {"latest": True}, "accept_loss", "backups.etcd_restore.restore"),
        ("recover_etcd", {}, "accept_loss", "etcd_recovery.recover"),
        ("finish_upgrade", {}, "delete_data", "upgrades.fallback.finish"),
        ("roll_back_import", {}, "delete_data", "imports.steps.back"),
    ],
)
def test_losing_data_needs_an_argument(
    stack: pgstead.Stack, method: str, goal: dict[str, bool], argument: str, asks: str
) -> None:
    stack.up()
    done = Restored("shop", "the end", None, 1.0)
    with operation(asks, side_effect=lambda *_, accept, **__: accept(None) and done):
        with pytest.raises(pgstead.Refused, match=f"add `{argument}=True`"):
            getattr(stack, method)(**goal)
        assert getattr(stack, method)(**goal, **{argument: True}) in (done, (done,))


@pytest.mark.parametrize(
    "moment", [datetime(2026, 1, 2, 3, 4, tzinfo=UTC), "2026-01-02 04:04 Europe/Berlin", None]
)
def test_a_time_is_a_datetime_or_a_text(
    stack: pgstead.Stack, moment: datetime | str | None
) -> None:
    stack.up()
    seconds = datetime(2026, 1, 2, 3, 4, tzinfo=UTC).timestamp()
    local = datetime(*time.localtime(seconds)[:6])  # noqa: DTZ001 - this computer's time
    with operation("backups.restore_request.restore", return_value=None) as restore:
        stack.restore(to=moment or local, accept_loss=True)
    assert restore.call_args.args[1].moment == seconds


@pytest.mark.parametrize("duration", [300, 300.0, "300", "5m", timedelta(minutes=5)])
def test_the_limits_for_clients_hold_during_the_call(
    stack: pgstead.Stack, duration: float | str | timedelta
) -> None:
    with operation(
        "availability.switchover.switchover", side_effect=lambda *_, **__: client_waits()
    ):
        assert stack.switchover(wait_transactions=duration, drain=0) == ClientWaits(300, 0)
        assert stack.switchover() == ClientWaits()


def test_what_fails_a_command_after_its_work_raises(stack: pgstead.Stack) -> None:
    postponed = Up("shop", stack.file, (), "", left_out={"machine.etcd-1": "db1 is down"})
    with (
        operation("lifecycle.up.up", return_value=postponed),
        pytest.raises(pgstead.NotReady, match="db1"),
    ):
        stack.up()

    earlier = Verified(1.0, ok=True, said="fine")
    skipped = Backups("shop", (), 0, verified=earlier, not_checked=NotChecked(2.0, "no room"))
    verify = operation("backups.take.verify", return_value=(skipped,))
    with verify, pytest.raises(pgstead.NotReady, match="is not verified: no room"):
        stack.verify_backup()

    stack.up()
    invalid = Restored("shop", "the end", None, 1.0, invalid=("app",))
    restore = operation("backups.restore_request.restore", return_value=invalid)
    with restore, pytest.raises(pgstead.NotReady, match="database app is invalid"):
        stack.restore(latest=True, accept_loss=True)


def test_no_password_is_in_an_error_or_the_log(
    stack: pgstead.Stack, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(_file: Path, *, url: str, say: Callable[[str], None], **_: object) -> None:
        say(url)
        raise pgstead.ClientError(url, hint=url) from OSError(url)

    caplog.set_level(logging.INFO, "pgstead")
    source = "postgresql://app:made-up-secret@old/shop"
    with (
        operation("imports.steps.start", side_effect=fail),
        pytest.raises(pgstead.ClientError) as caught,
    ):
        stack.start_import(source)
    shown = "".join(traceback.format_exception(caught.value)) + caplog.text
    assert shown.count("***@old") == 3
    assert "made-up-secret" not in shown


def test_ctrl_c_is_no_error_that_a_program_would_retry(stack: pgstead.Stack) -> None:
    stopped = operation("lifecycle.power.start", side_effect=Interrupted("interrupted"))
    with stopped, pytest.raises(KeyboardInterrupt):
        stack.start()


SIGNALLED = """
import signal, sys
from unittest.mock import patch
import pgstead

def drill(*_, **__):
    try:
        signal.raise_signal(int(sys.argv[1]))
    finally:
        print("repaired", flush=True)

signal.signal(signal.SIGHUP, signal.SIG_DFL)
stack = pgstead.open()
with patch("pgstead.operations.availability.drill.drill", drill):
    stack.drill("leader-dead")
"""


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_ends_the_program_after_the_repair(stack: pgstead.Stack, number: int) -> None:
    argv = [sys.executable, "-c", SIGNALLED, str(int(number))]
    ended = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stdout, ended.stderr) == (-number, "repaired\n", "")


def test_a_program_keeps_its_signal_handlers(stack: pgstead.Stack) -> None:
    before = signal.signal(signal.SIGTERM, print), signal.getsignal(signal.SIGHUP)
    try:
        with operation(
            "lifecycle.power.start", side_effect=lambda *_: signal.getsignal(signal.SIGTERM)
        ):
            assert stack.start() is print
        assert signal.getsignal(signal.SIGHUP) is before[1]
    finally:
        signal.signal(signal.SIGTERM, before[0])
