"""Whether a WAL segment that the leader has removed is lost for a standby that needs it."""

from __future__ import annotations

import tempfile

from pgstead.agent.backups.server import Failure, Server

_NOT_FOUND = "1"
"""The exit code of archive-get for a repository that it could read; errors have higher ones."""


def is_segment_lost(server: Server, *, segment: str, seconds: float) -> bool:
    """Whether every repository answers that it lacks the segment; each has so many `seconds`.

    Raises `Failure` if none has it, but one gives no answer.
    """
    failures = []
    for repository in server.repositories():
        with tempfile.TemporaryDirectory() as folder:
            try:
                repository.backrest("archive-get", segment, f"{folder}/{segment}", seconds=seconds)
            except Failure as failure:
                failures.append(failure)
            else:
                return False
    if unanswered := [failure for failure in failures if failure.kind != _NOT_FOUND]:
        raise unanswered[0]
    return True
