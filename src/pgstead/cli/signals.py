"""Ctrl-C and SIGTERM: the first one stops after the current step, the second one at once."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import NoReturn

INTERRUPTED = 130
"""128 + SIGINT, as shells have it."""

SHOW_CURSOR = b"\x1b[?25h"


def install() -> None:
    """Have Ctrl-C and SIGTERM raise `KeyboardInterrupt`; ignored signals stay ignored."""
    _handle(Stopping())


def _handle(handler: Callable[[int, FrameType | None], None]) -> None:
    for number in (signal.SIGINT, signal.SIGTERM):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, handler)


SAID = b"stopped at once: servers may be down; `pgstead status` says what to do\n"


class Stopping:
    """A signal handler. Exiting at once is as safe as being killed: a rerun continues."""

    def __init__(self) -> None:
        self._again = False

    def __call__(self, number: int, frame: FrameType | None) -> None:
        """Raise `KeyboardInterrupt`; called again, end the process."""
        del number, frame
        if self._again:
            with suppress(OSError):
                os.write(2, (SHOW_CURSOR if sys.stderr.isatty() else b"") + SAID)
            os._exit(INTERRUPTED)
        self._again = True
        raise KeyboardInterrupt


def exit_at_once() -> None:
    """Have Ctrl-C and SIGTERM end the process with code 0: an import may swallow an exception."""
    _handle(lambda *_: _exit_now(0))


_abandoning = threading.Event()


def abandon_threads() -> None:
    """Say that this command only reads, so that its end need not wait for threads that hang."""
    _abandoning.set()


def leave(code: int) -> NoReturn:
    """End the process at the end of a command."""
    if not _abandoning.is_set() or threading.active_count() == 1:
        sys.exit(code)
    for stream in filter(None, (sys.stdout, sys.stderr)):
        with suppress(OSError):
            stream.flush()
    _exit_now(code)


def _exit_now(code: int) -> NoReturn:
    from pgstead.deadline import end_leftovers  # noqa: PLC0415 - start-up time; loaded by now

    end_leftovers()
    os._exit(code)


def take_hangup() -> None:
    """Treat a closed terminal like Ctrl-C, for commands that must clean up first."""
    if signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:
        signal.signal(signal.SIGHUP, signal.getsignal(signal.SIGTERM))


def outlive_terminal() -> None:
    """Go on if the terminal closes, for commands during which no server takes writes.

    Cleaning up would not do: the shell and the kernel each send SIGHUP, and a second signal kills.
    """
    if signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:
        signal.signal(signal.SIGHUP, lambda *_: None)  # programs would inherit SIG_IGN
