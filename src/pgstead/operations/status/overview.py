"""The status of several stacks, asked in parallel: a summary of each."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Literal

from pgstead import deadline, debug_log
from pgstead.agent.health.facts import BackupFacts, Unknown
from pgstead.agent.health.records import replayed
from pgstead.clients.http import keeping_connections
from pgstead.clusters.backups import catalog
from pgstead.clusters.servers import every_server
from pgstead.deadline import Question
from pgstead.errors import NoAnswer, PgsteadError, as_pgstead_error
from pgstead.operations.common.results import STANDBY_LEADER, Status
from pgstead.operations.session import Session, running_session
from pgstead.operations.status.waits import status_once_whole
from pgstead.redaction import redact

Health = Literal["healthy", "unhealthy", "unknown"]
BackupState = Literal["taken", "none", "off", "follows", "unknown"]

_LEADING = ("leader", STANDBY_LEADER, "standalone")

_CLOSING_SECONDS = deadline.GRACE + 0.5
"""After a stack's deadline, for its status or its own error to arrive."""

_HEAD_START, _SAMPLE_SECONDS = 1.0, 0.05
"""The most seconds that a busy stack delays the next one, and how often that is checked."""


@dataclass(frozen=True, slots=True)
class ClusterSummary:
    """A Patroni cluster or a standalone server.

    `leader` is its healthy leader's machine, on `host`; None unless exactly one was found. It
    `follows` another site if that is a standby leader. `backups` is `taken` if there is a
    `newest_backup`, which ended then. Otherwise it is `none` before the first one, `off` if the
    stack file asks for none, `follows` where the other site takes them, or `unknown`.
    """

    name: str
    leader: str | None
    host: str | None
    follows: bool
    backups: BackupState
    newest_backup: datetime | None


@dataclass(frozen=True, slots=True)
class Summary:
    """One stack among several.

    If it could not be asked, its `health` is `unknown`, `error` says why, and it has no `name`.
    The fields from `postgresql` to `notices` are those of its `Status`. `exit_code` is what
    `pgstead status` gives for this file alone.
    """

    file: Path
    name: str | None = None
    health: Health = "unknown"
    clusters: tuple[ClusterSummary, ...] = ()
    postgresql: tuple[str, ...] = ()
    patches: tuple[str, ...] = ()
    patches_checked: bool = False
    problems: tuple[str, ...] = ()
    notices: tuple[str, ...] = ()
    error: str | None = None
    hint: str | None = None
    exit_code: int = 1


def distinct(files: Iterable[Path]) -> list[Path]:
    """Each file once, as it was first named. Links are not followed, since a disk may hang."""
    named: dict[str, Path] = {}
    for file in files:
        named.setdefault(os.path.abspath(file), file)  # noqa: PTH100 - no I/O
    return list(named.values())


def summaries(
    files: Iterable[Path], seconds: float, tell: Callable[[Summary], None] = lambda _: None
) -> tuple[Summary, ...]:
    """A summary for each distinct file, in their order; `tell` gets each as soon as it is known.

    Each stack has its own deadline, and so many more `seconds` to become healthy. Whatever fails
    in one stack is the `error` of its summary.
    """
    allowed = deadline.SECONDS + seconds
    asked: dict[Path, Question[Summary]] = {}

    def ask(file: Path) -> Summary:
        try:
            with deadline.within(allowed), running_session(file) as session:
                summary = summarized(session, status_once_whole(session, seconds))
        except Exception as error:  # noqa: BLE001 - not even a bug may hide the other stacks
            debug_log.note_traceback(error)
            summary = _failed(file, as_pgstead_error(error))
        tell(summary)
        return summary

    with keeping_connections():
        try:
            for file in distinct(files):
                if asked:
                    _await_processor()
                asked[file] = Question(partial(ask, file), allowed + _CLOSING_SECONDS)
            late = NoAnswer("there was no answer in time")
            return tuple(one.answer_or(_failed(file, late)) for file, one in asked.items())
        finally:  # after Ctrl-C, a program that goes on must not keep asking
            for question in asked.values():
                question.abandon()


def _await_processor() -> None:
    """Wait while this process computes, but not while it only waits for answers.

    Python runs one thread at a time. Many stacks that began together would use up each other's
    deadlines, and healthy servers would be reported as hanging.
    """
    for _ in range(round(_HEAD_START / _SAMPLE_SECONDS)):
        before = time.process_time()
        time.sleep(_SAMPLE_SECONDS)
        if time.process_time() - before < _SAMPLE_SECONDS / 4:
            return


def _failed(file: Path, error: PgsteadError) -> Summary:
    hint = redact(error.hint) if error.hint else None
    return Summary(file, error=redact(error.message), hint=hint, exit_code=error.exit_code)


def summarized(session: Session, status: Status) -> Summary:
    """The summary of a stack's complete status."""
    backed_up = {one.name for one in catalog.servers(session)} if session.stack.backup else set()
    repositories: Sequence[BackupFacts] = replayed(status.facts).backups
    leading = [one for one in status.members if one.healthy and one.role in _LEADING]
    clusters = []
    for servers in every_server(session):
        name = servers.name
        leaders = [one for one in leading if one.machine in servers.machines]
        leader = leaders[0] if len(leaders) == 1 else None
        own = [one for one in repositories if one.target == name]
        backups, newest = _newest_backup(own) if name in backed_up else ("off", None)
        clusters.append(
            ClusterSummary(
                name,
                leader=leader.machine if leader else None,
                host=(leader.host or None) if leader else None,
                follows=leader is not None and leader.role == STANDBY_LEADER,
                backups=backups,
                newest_backup=newest,
            )
        )
    return Summary(
        session.file,
        status.name,
        "healthy" if status.whole else "unhealthy",
        tuple(clusters),
        status.postgresql,
        status.patches,
        status.patches_checked,
        problems=tuple(redact(str(problem)) for problem in status.problems),
        notices=tuple(redact(str(notice)) for notice in status.notices),
        exit_code=0 if status.whole else 1,
    )


def _newest_backup(repositories: Sequence[BackupFacts]) -> tuple[BackupState, datetime | None]:
    """Of one cluster, in any of its repositories that could be read."""
    if any(one.follows for one in repositories):
        return "follows", None
    read = [
        one.state for one in repositories if not one.error and not isinstance(one.state, Unknown)
    ]
    if ends := [backup["end"] for state in read for backup in state["taken"]]:
        return "taken", datetime.fromtimestamp(max(ends), UTC)
    return "none" if read and len(read) == len(repositories) else "unknown", None
