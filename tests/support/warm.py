"""The command line as a shell begins it, but for its imports, which are paid for once.

A stack's test gives some dozens of commands, and each would spend a second of its processor on
Python's imports and on the models of stack files. Here each is forked from a server that has done
both (`support.warmed`). From there on nothing differs: a process of its own, with its arguments,
environment, folder, network and exit code.
"""

from __future__ import annotations

import multiprocessing
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from multiprocessing import forkserver
from multiprocessing.context import ForkServerContext
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from support.namespaces import join_network

TESTS = Path(__file__).parents[1]


@dataclass(frozen=True)
class Beginning:
    """What a command is begun with; `thread` is in the network that it shall be in."""

    words: Sequence[str]
    folder: Path
    environment: Mapping[str, str]
    thread: int
    out: Path
    err: Path


def run(
    program: Callable[[], object],
    words: Sequence[str],
    *,
    folder: Path,
    environment: Mapping[str, str],
    seconds: float,
) -> subprocess.CompletedProcess[str]:
    """Run a program, which reads its words from `sys.argv`, to its end.

    Raises `TimeoutExpired` when it took so many seconds; it is killed then.
    """
    with TemporaryDirectory(prefix="pgstead-") as name:
        out, err = Path(name) / "out", Path(name) / "err"
        beginning = Beginning(words, folder, environment, threading.get_native_id(), out, err)
        process = _server().Process(target=_become, args=(program, beginning))
        process.start()
        try:
            process.join(seconds)
            if process.exitcode is None:
                raise subprocess.TimeoutExpired(list(words), seconds)
        finally:  # also at the test's own time limit: the command's lock would stop `destroy`
            process.kill()
            process.join()
        told = out.read_text(), err.read_text()
        return subprocess.CompletedProcess(words, process.exitcode, *told)


@cache
def _server() -> ForkServerContext:
    """One for all commands of this process; it ends with it."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["support.warmed"])
    path = os.pathsep.join(filter(None, (str(TESTS), os.environ.get("PYTHONPATH"))))
    with patch.dict(os.environ, PYTHONPATH=path):  # Python 3.11 tells it no path
        forkserver.ensure_running()
    return context


def _become(program: Callable[[], object], beginning: Beginning) -> None:
    """In the new process: be that program."""
    join_network(beginning.thread)
    for number, path in enumerate((Path(os.devnull), beginning.out, beginning.err)):
        opened = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        os.dup2(opened, number)
        os.close(opened)
    sys.stdin = open(0, closefd=False)  # noqa: SIM115 - the command's, to its end
    os.environ.clear()
    os.environ.update(beginning.environment)
    time.tzset()
    os.chdir(beginning.folder)
    sys.argv = ["pgstead", *beginning.words]
    program()
