"""Requests to the backup program on a machine (`agent/backups/main.py`)."""

from __future__ import annotations

import json
import os
import threading
import zlib
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Protocol

from pgstead.errors import NotReady, PgsteadError
from pgstead.machine import path
from pgstead.modules.backups.pgbackrest import NOTES, PROGRAM, PROGRAM_SETTINGS, SCRIPT, SOURCE
from pgstead.modules.base import Facts
from pgstead.modules.parts.programs import sent_program
from pgstead.modules.parts.scripts import python
from pgstead.platforms.base import Platform
from pgstead.reach import work
from pgstead.reach.base import Finished
from pgstead.waiting import in_background, pause, waiting_for

LONGEST = work.LONGEST
"""Seconds for a verb that ends by itself when it makes no progress."""

SENT = PROGRAM.replace(".py", "-sent.py")
"""Today's program on a machine that has another one installed, since `up` has not run yet."""

_NOT_TODAYS = (2, 78)
"""The exit code for a missing launcher or package, and the program's `OUTDATED`."""

_PROGRESS_SECONDS = 2.0


LAST_WAL = "the last WAL to be archived"


class Failed(NotReady):
    """The program said that it cannot do something. `kind` is its word for the reason, if any."""

    kind = ""


class HasPlatform(Protocol):
    """A session, or anything else that knows the platform."""

    @property
    def platform(self) -> Platform:
        """Where the machines are."""


def ask(
    session: HasPlatform | Platform,
    machine: str,
    verb: str,
    /,
    *,
    timeout: float = 120.0,
    server: Mapping[str, str] | None = None,
    **request: Any,
) -> Any:
    """The answer of a verb. Raises `Failed` with the machine's words.

    `server` replaces settings for this request, such as `repository` and `stanza_of`. The request
    is part of a command line, so it must hold no secret.
    """
    platform: Any = getattr(session, "platform", session)
    reach = platform.reach(machine)
    package, launcher = sent_program(SENT, SOURCE)
    own = {"_version": zlib.crc32(launcher.content.encode()), "_script": path(SCRIPT)}
    text = json.dumps({**request, **own, "_server": dict(server or {})})

    def run(file: str) -> Finished:
        start = (python(Facts(platform.kind, {})), "-IS", path(file), path(PROGRAM_SETTINGS))
        done: Finished = reach.run((*start, verb, text), timeout=timeout)
        return done

    done = run(PROGRAM)
    if done.code in _NOT_TODAYS and (done := run(SENT)).code in _NOT_TODAYS:
        reach.push(package)
        reach.push(launcher)
        done = run(SENT)
    return _answer(machine, done)


def _answer(machine: str, done: Finished) -> Any:
    try:
        said = json.loads(done.stdout.splitlines()[-1])
    except ValueError, IndexError:
        lines = done.stderr.strip().splitlines()
        said = {"error": lines[-1] if lines else f"exit code {done.code}"}
    if "error" not in said:
        return said["answer"]
    failed = Failed(f"{machine}: {said['error']}", hint=said.get("hint"))
    failed.kind = said.get("kind", "")
    raise failed


def follow(
    session: HasPlatform | Platform,
    machine: str,
    verb: str,
    /,
    *,
    what: str,
    goes_on: bool = False,
    server: Mapping[str, str] | None = None,
    **request: Any,
) -> Any:
    """The answer of a verb that takes long, whose progress is shown while waiting for `what`.

    The verb itself gives up when there is no progress. After Ctrl-C the work is ended on the
    machine, unless it `goes_on`.
    """
    platform: Any = getattr(session, "platform", session)
    job = os.urandom(8).hex()
    answer: Future[Any] = Future()
    answered = threading.Event()

    @in_background()
    def call() -> None:
        own = {**(server or {}), "job": job}
        try:
            answer.set_result(ask(platform, machine, verb, timeout=LONGEST, server=own, **request))
        except BaseException as error:  # noqa: BLE001 - raised again below
            answer.set_exception(error)
        answered.set()

    threading.Thread(target=call, name=verb, daemon=True).start()
    try:
        with waiting_for(what, LONGEST) as shown:
            while not _within(answered, _PROGRESS_SECONDS):
                if report := report_of(platform, machine, job):
                    shown.reason = report["progress"]
    except BaseException:
        if not goes_on:
            end(platform, machine, job, answered)
        raise
    return answer.result()


def archive_last_writes(session: HasPlatform | Platform, machine: str, repository: str) -> bool:
    """Wait until that repository has all that the machine has written. Raises `Failed`.

    Returns whether its server takes writes.
    """
    server = {"repository": repository}
    ask(session, machine, "probe", server=server)  # soon tells that it is unavailable
    return bool(follow(session, machine, "flush", what=LAST_WAL, server=server))


def _within(event: threading.Event, seconds: float) -> bool:
    """Whether the event is set within that time. Raises `Interrupted` on Ctrl-C."""
    for _ in range(10):
        if event.wait(seconds / 10):
            return True
        pause(0)
    return False


def report_of(platform: Platform, machine: str, job: str) -> Mapping[str, Any]:
    """What a job has reported last; empty if nothing."""
    with suppress(PgsteadError, ValueError):
        return dict(json.loads(platform.reach(machine).read(f"{NOTES}/job-{job}") or "{}"))
    return {}


def end(platform: Platform, machine: str, job: str, answered: threading.Event) -> None:
    """End a job, which may not have begun yet."""
    with suppress(PgsteadError), waiting_for(f"the work on {machine} to stop", 150):
        for _ in range(5):
            if ask(platform, machine, "end", timeout=150, of=job) or answered.wait(1):
                return
