"""The debug log: each call that leaves this process, with its target, duration and outcome.

A caller may go on after an error, so the cause is recorded where the call is made. A record has no
body of a request or an answer, and no secret that `redaction` knows. Only the command line writes
the records to a file (`debug_files`); a program that uses the library adds its own handler.
"""

from __future__ import annotations

import logging
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from pgstead.errors import PgsteadError
from pgstead.redaction import redact

LOGGER = logging.getLogger("pgstead.debug")
"""It is below the library's logger `pgstead`, and has the level DEBUG only."""

STACK_FILE = "stack file: "
"""Precedes the path of each stack file that is opened."""

LONGEST = 2000
"""Characters of one line."""


def note(text: str) -> None:
    """Record one line."""
    if LOGGER.isEnabledFor(logging.DEBUG):
        line = " ".join(redact(text).split())[:LONGEST]  # a secret that is cut is not recognised
        LOGGER.debug("%s", line if line.isprintable() else ascii(line)[1:-1])


@dataclass(slots=True)
class Call:
    """A call that is under way. Its `outcome` is recorded unless it raises; None records none."""

    outcome: str | None = "ok"


@contextmanager
def call(target: str) -> Iterator[Call]:
    """Record the call that is made within, once it has ended."""
    began = time.monotonic()
    current = Call()
    try:
        yield current
    except BaseException as error:
        current.outcome = f"failed: {cause(error).removeprefix(f'{target}: ')}"
        raise
    finally:
        if current.outcome is not None:
            note(f"{target} [{time.monotonic() - began:.3f} s] {current.outcome}")


@contextmanager
def suppressed(kind: type[Exception], what: str) -> Iterator[None]:
    """As `contextlib.suppress`, but the error is recorded with `what` it has prevented."""
    try:
        yield
    except kind as error:
        note(f"{what}: {cause(error)}")


def cause(error: BaseException) -> str:
    """Of a library's error only the class, since its text may quote anything."""
    if isinstance(error, PgsteadError):
        return error.message
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return type(error).__name__


def note_traceback(error: BaseException) -> None:
    """Record where the error and its causes were raised."""
    seen: set[int] = set()
    current: BaseException | None = error
    while current is not None and id(current) not in seen:
        note(f"{'caused by' if seen else 'raised'} {type(current).__name__}")
        for frame, line in traceback.walk_tb(current.__traceback__):
            note(f"at {frame.f_globals.get('__name__')}:{line} in {frame.f_code.co_name}")
        seen.add(id(current))
        current = current.__cause__ or current.__context__
