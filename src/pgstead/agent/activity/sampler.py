"""activity.py: sample a server until standard input ends. Its first line has the settings.

It is a process of its own, so that neither a hanging disk nor a thousand sessions can hold a lock
or the interpreter that the agent needs for a failover. It prints an empty line in each round.
"""

from __future__ import annotations

import json
import os
import random
import sqlite3
import sys
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from pgstead.agent.activity.copies import COPY_SECONDS, Copier
from pgstead.agent.activity.figures import HostReader, PoolerReader
from pgstead.agent.activity.periods import MINUTE, SLOT, Period
from pgstead.agent.activity.sessions import SessionSampler
from pgstead.agent.activity.store import NewerFormat, Store, has_room, is_damage, remove_store
from pgstead.agent.activity.totals import TotalsReader
from pgstead.agent.common.pgdata import read_postmaster
from pgstead.agent.common.process import log_line
from pgstead.agent.daemon.libpq import SqlError
from pgstead.agent.daemon.member import LocalMember, member_from

_RETRY_SECONDS = 5
"""After a failure. The server logs each login that it refuses."""

_ENDING_SECONDS = 2.0


class Trouble:
    """Logs when something begins to fail, and when it works again."""

    def __init__(self, what: str) -> None:
        self._what = what
        self._reason = ""

    def note(self, failure: object = "") -> None:
        reason = str(failure)
        if reason != self._reason:
            outcome = f"has stopped: {reason}" if reason else "works again"
            log_line(f"activity: {self._what} {outcome}")
        self._reason = reason


class Recorder:
    """Writes for all threads. While the disk hangs, they all wait here, so nothing piles up."""

    def __init__(self, file: str) -> None:
        self._file = file
        self._lock = threading.Lock()
        self._store: Store | None = None
        self._trouble = Trouble("the recording")
        self.is_stopped = False

    def record(self, moment: float, period: Period) -> None:
        """What cannot be written is dropped. Raises `NewerFormat`."""
        with self._lock:
            try:
                reason = self._write(int(moment // MINUTE * MINUTE), period)
            except (OSError, sqlite3.Error) as error:
                reason = str(error)
                self.close()
                if isinstance(error, sqlite3.Error) and is_damage(error):
                    reason = f"{self._file} is damaged ({error}), and is replaced by an empty file"
                    remove_store(self._file)
            self.is_stopped = bool(reason)
            self._trouble.note(reason)

    def _write(self, minute: int, period: Period) -> str:
        """Gives the reason if it writes nothing."""
        if not has_room(self._file):
            return "the disk is nearly full"
        if not os.path.exists(self._file):  # somebody has deleted it
            self.close()
            remove_store(self._file)
        self._store = self._store or Store(self._file, writes=True)
        self._store.add(minute, period)
        return ""

    def close(self) -> None:
        if self._store is not None:
            self._store.close()
        self._store = None


def _is_up(member: LocalMember) -> bool:
    return read_postmaster(member.data).status in ("ready", "standby")


def _sample_sessions(member: LocalMember, recorder: Recorder, ended: threading.Event) -> None:
    """Each sample is at a random moment of its second, or it could always miss a periodic job."""
    sampler = SessionSampler(member)
    trouble = Trouble("the sampling of sessions")
    pending = Period()
    slot = int(time.time()) // SLOT * SLOT
    retry_at = 0.0
    recorder.record(slot, pending)
    while not ended.wait(1 - time.time() % 1 + 0.9 * random.random()):  # noqa: S311 - no secret
        second = int(time.time())
        if not slot <= second < slot + SLOT:
            recorder.record(slot, pending)
            pending = Period()
            slot = second - second % SLOT
            print(flush=True)
            if time.time() >= slot + SLOT:  # the disk has kept it waiting
                continue
        if recorder.is_stopped or not _is_up(member):
            sampler.close()
        elif time.monotonic() >= retry_at:
            try:
                pending.add(sampler.sample(second))
                trouble.note()
            except SqlError as error:
                trouble.note(error)
                retry_at = time.monotonic() + _RETRY_SECONDS
    recorder.record(slot, pending)


def _read_each_minute(
    what: str, read: Callable[[], Period], recorder: Recorder, ended: threading.Event
) -> None:
    """At the start, and then in the last second of each minute, to which the reading belongs."""
    trouble = Trouble(f"the reading of {what}")
    pause = 0.0
    while not ended.wait(pause):
        moment = time.time() - (SLOT if pause else 0)  # the thread may have woken late
        try:
            if not recorder.is_stopped:
                recorder.record(moment, read())
                trouble.note()
        except (OSError, ValueError, LookupError, NewerFormat) as error:
            trouble.note(error)
        pause = MINUTE - (time.time() + 1) % MINUTE


def _copy_samples(copier: Copier, member: LocalMember, ended: threading.Event) -> None:
    trouble = Trouble("the copying of the leader's samples")
    while not ended.wait(COPY_SECONDS):
        try:
            if _is_up(member):
                copier.round()
                trouble.note()
        except (OSError, ValueError, LookupError, NewerFormat, sqlite3.Error) as error:
            trouble.note(error)


def _end_with_input(ended: threading.Event) -> None:
    """The agent has ended or reloaded itself. The other threads may hang in libpq."""
    while os.read(sys.stdin.fileno(), 1):
        pass
    ended.set()
    threading.Event().wait(_ENDING_SECONDS)
    os._exit(0)


def run_sampler(settings: Mapping[str, Any]) -> None:
    with suppress(OSError), open("/proc/self/comm", "w", encoding="ascii") as name:
        name.write(settings["process"])
    member = member_from(settings["member"])
    recorder = Recorder(settings["file"])
    ended = threading.Event()
    threading.Thread(target=_end_with_input, args=(ended,), daemon=True).start()
    totals = TotalsReader(member, settings["databases"])
    readers = {
        "the host's figures": HostReader(member.data).read,
        "pg_stat_statements": lambda: totals.read() if _is_up(member) else Period(),
    }
    for pooler in settings["poolers"]:
        readers[f"the pooler of {pooler['machine']}"] = PoolerReader(member, pooler).read
    for what, read in readers.items():  # each may hang by itself
        arguments = (what, read, recorder, ended)
        threading.Thread(target=_read_each_minute, args=arguments, daemon=True).start()
    if peers := settings.get("peers"):
        copying = (Copier(member, settings["file"], peers), member, ended)
        threading.Thread(target=_copy_samples, args=copying, daemon=True).start()
    try:
        _sample_sessions(member, recorder, ended)
    except NewerFormat as error:
        print(error, flush=True)
    except BrokenPipeError:
        pass
    os._exit(0)


if __name__ == "__main__":
    run_sampler(json.loads(sys.stdin.readline()))
