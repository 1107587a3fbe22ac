"""Lets Ctrl-C end an operation at its next wait."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from pgstead.engine.background import BackgroundWork
from pgstead.errors import Interrupted, PgsteadError
from pgstead.waiting import interruption

Tell = Callable[[], None]
"""Tells the user that the work is about to stop."""


def nobody() -> None:
    """Tell nobody that the work is about to stop."""


def stoppable[T](work: Callable[[], T], *, message: str, hint: str, tell: Tell = nobody) -> T:
    """Do the work and give its result. On Ctrl-C every wait within it ends, in all its threads.

    Then raises `Interrupted` with this message and hint, once the work has stopped.
    """
    done: list[T] = []
    running = BackgroundWork(lambda: done.append(work()))
    try:
        running.wait()
    except KeyboardInterrupt:
        interruption.set()
        with suppress(OSError):  # the terminal was closed
            tell()
        with suppress(PgsteadError):
            running.wait()
        raise Interrupted(message, hint=hint) from None
    finally:
        interruption.clear()
    return done[0]
