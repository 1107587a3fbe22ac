"""The leader dies while etcd's disk is slow: reads are quick, but each write takes seconds."""

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.ledger import writing
from support.members import eventually, mains, members, session_of
from support.stack import Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed"),
]

SYNC_SECONDS = 1.2
"""More than the promotion guard waits at first, and far less than Patroni's `retry_timeout`."""

CLUSTER = {
    "postgres": {"members": 3},
    "etcd": {"members": 1},
    "load_balancer": {"members": 0},
    "timings": {"ttl": 45, "loop_wait": 5, "retry_timeout": 20},
}


@contextmanager
def slow_etcd(stack: Stack) -> Iterator[None]:
    """Delay each sync of etcd's log."""
    (pid,) = mains(stack, "etcd-1", "etcd")
    (log,) = stack.root.rglob("member/wal/*.wal")
    delay = f"--inject=fdatasync:delay_enter={SYNC_SECONDS}s"
    only_log = ("--trace=fdatasync", f"--trace-path={log}", "--output=/dev/null")
    etcd = members(stack).etcd

    def is_slow() -> bool:
        began = time.monotonic()
        etcd.put("/probe", "1")
        return time.monotonic() - began >= SYNC_SECONDS

    with subprocess.Popen(["strace", "-fq", f"--attach={pid}", delay, *only_log]) as tracer:
        try:
            eventually(is_slow)
            yield
        finally:
            tracer.terminate()


def test_a_standby_is_promoted_and_no_row_is_lost(folder: Path) -> None:
    with stack_in(folder, "t-slow-etcd") as stack:
        stack.write(CLUSTER)
        stack.up()
        leader = stack.leader()
        with session_of(stack) as session, writing(stack.dsn()) as ledger, slow_etcd(stack):
            ledger.goes_on()
            session.platform.power_off(leader, session.platform.power(leader).boot)
            ledger.goes_on(150, rows=10)
        assert stack.leader() != leader
