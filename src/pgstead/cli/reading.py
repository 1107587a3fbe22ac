"""The session of a command that answers in time whatever hangs: `status` and `inspect`."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pgstead import deadline
from pgstead.cli.signals import abandon_threads
from pgstead.cli.terminal import telling
from pgstead.operations.session import Session, running_session


@contextmanager
def reading(file: Path, more_seconds: float = 0.0) -> Iterator[Session]:
    """The stack's session. Opening it and all that is asked within share one deadline."""
    abandon_threads()
    gc.freeze()  # else a collection soon searches all that was imported: a tenth of a second
    seconds = deadline.SECONDS + more_seconds
    with telling(), deadline.within(seconds), running_session(file) as session:
        yield session
