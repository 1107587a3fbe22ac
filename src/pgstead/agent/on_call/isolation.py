"""Asks each question in a process of its own, which nobody has to wait for.

A thread would not do. One that waits for a hanging disk cannot be killed, and keeps its process
from ending and its output from closing, so the user's shell or ssh would hang with it.
"""

from __future__ import annotations

import json
import math
import os
import select
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NoReturn

from pgstead.agent.common.process import send_signal


def ask_isolated(questions: Sequence[Callable[[], Any]], seconds: float) -> Iterator[Any]:
    """Ask all at once, and yield their answers in order; None for each that is not there in time.

    An answer must be JSON. Call this before the process has threads.
    """
    end = time.monotonic() + seconds
    children = [_fork_question(question, seconds) for question in questions]
    for pid, pipe in children:
        line = _read_line_until(pipe, end)
        os.close(pipe)
        send_signal(pid, signal.SIGKILL)
        yield json.loads(line) if line else None


def _fork_question(question: Callable[[], Any], seconds: float) -> tuple[int, int]:
    """The child's process id, and the pipe with its answer."""
    reading, writing = os.pipe()
    pid = os.fork()
    if pid == 0:
        _answer_and_exit(question, writing, seconds)
    os.close(writing)
    return pid, reading


def _answer_and_exit(question: Callable[[], Any], pipe: int, seconds: float) -> NoReturn:
    try:
        signal.alarm(math.ceil(seconds) + 1)  # in case the parent is killed
        nowhere = os.open(os.devnull, os.O_RDWR)
        for stream in (0, 1, 2):
            os.dup2(nowhere, stream)
        with open(pipe, "w", encoding="utf-8") as answer:
            print(json.dumps(question()), file=answer)
    finally:
        os._exit(0)


def _read_line_until(pipe: int, end: float) -> bytes:
    """Empty unless the whole line is there by then."""
    line = b""
    while not line.endswith(b"\n"):
        readable = select.select([pipe], [], [], max(0.0, end - time.monotonic()))[0]
        part = os.read(pipe, 65536) if readable else b""
        if not part:
            return b""
        line += part
    return line
