"""Pooled clients that never retry get no error from a failover, or from a change of their pooler."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

import psycopg
import pytest

from support import debian
from support.members import eventually, kill, mains, members, processes
from support.processes import suspended
from support.stack import UNTUNED, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]

Fault = Callable[[Stack, str], AbstractContextManager[None]]


@pytest.fixture(scope="module", params=["trixie", "installed"])
def stack(request: pytest.FixtureRequest, folder: Path) -> Iterator[Stack]:
    here = folder / request.param
    here.mkdir()
    folder.chmod(0o755)  # the servers' user runs a program in it
    newer = request.param == "trixie"
    binaries = {"pgbouncer": str(debian.pgbouncer("trixie", here))} if newer else {}
    cluster = {
        **UNTUNED,
        "etcd": {"members": 1},
        "postgres": {"members": 2, "synchronous": {"strict": False}},
        "load_balancer": {"members": 2, "pooler": {"mode": "transaction"}},
    }
    with stack_in(here, "t-pooler") as made:
        made.write(cluster, platform={"kind": "local", "binaries": binaries})
        made.up()
        yield made


@contextmanager
def killed(stack: Stack, leader: str) -> Iterator[None]:
    kill(stack, leader)
    yield


@contextmanager
def frozen(stack: Stack, leader: str) -> Iterator[None]:
    with suspended(processes(stack, leader)):
        yield


@contextmanager
def stopping_slowly(stack: Stack, leader: str) -> Iterator[None]:
    """PostgreSQL takes connections, only to say that it shuts down."""
    asked = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"
    checkpointer = int(str(members(stack).one(leader, asked)))
    postmaster = processes(stack, leader)[checkpointer].ppid()
    os.kill(checkpointer, signal.SIGSTOP)
    os.kill(postmaster, signal.SIGINT)
    with ThreadPoolExecutor() as later:
        later.submit(lambda: (time.sleep(3), os.kill(checkpointer, signal.SIGCONT)))
        yield


@contextmanager
def killed_before_a_reload(stack: Stack, leader: str) -> Iterator[None]:
    """The worker that holds the pooler's connections is replaced."""
    masters = mains(stack, "load-balancer-1", "haproxy")
    kill(stack, leader)
    with ThreadPoolExecutor() as later:
        later.submit(lambda: (time.sleep(1.5), [os.kill(pid, signal.SIGUSR2) for pid in masters]))
        yield


@pytest.mark.parametrize("fault", [killed, stopping_slowly, killed_before_a_reload, frozen])
def test_clients_that_wake_during_a_failover_wait_for_its_end(stack: Stack, fault: Fault) -> None:
    stack.becomes_whole()
    leader, uri = stack.leader(), stack.dsn("--pooled")
    eventually(lambda: members(stack).up("primary") == {leader}, 60)
    with ExitStack() as opened:
        clients = [opened.enter_context(psycopg.connect(uri, autocommit=True)) for _ in range(20)]
        clients[0].execute("CREATE TABLE IF NOT EXISTS woken (n int)")

        def wake(number: int) -> str:
            time.sleep(0.6 + number * 0.3)
            try:
                clients[number].execute("INSERT INTO woken VALUES (1)")
            except psycopg.Error as error:
                return str(error)
            return ""

        with fault(stack, leader), ThreadPoolExecutor(len(clients)) as threads:
            assert set(threads.map(wake, range(len(clients)))) == {""}
