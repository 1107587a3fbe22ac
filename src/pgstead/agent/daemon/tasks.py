"""What a task of the agent is, and what it is given."""

from __future__ import annotations

import copy
import json
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from pgstead.agent.common.files import remove_file, sync_folder, write_durably
from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.member import LocalMember

KEPT_EVENTS = 50


class Agent:
    """The agent as one task sees it. All tasks share its events and reports.

    `folder` is for notes that outlive a restart. `lease` lives as long as the agent does and
    reaches etcd; it is 0 while there is none.
    """

    def __init__(self, member: LocalMember, folder: str) -> None:
        self.member, self.folder, self.task = member, folder, "agent"
        self.changed = threading.Event()
        self._lock = threading.Lock()
        self._events: deque[dict[str, Any]] = deque(self.note("events") or (), KEPT_EVENTS)
        self._reports: dict[str, dict[str, Any]] = {}
        self._lease = [0]
        self._settled_until = [0.0]
        self._moved: dict[str, float] = {}

    def for_task(self, name: str) -> Agent:
        found = copy.copy(self)
        found.task = name
        return found

    @property
    def lease(self) -> int:
        return self._lease[0]

    @lease.setter
    def lease(self, granted: int) -> None:
        self._lease[0] = granted

    @property
    def is_settled(self) -> bool:
        """Whether the task `failover` has just found this server and its leader at work.

        Other tasks then leave out questions whose answers follow from that.
        """
        return time.monotonic() < self._settled_until[0]

    @property
    def is_settled_standby(self) -> bool:
        return self.is_settled and os.path.exists(f"{self.member.data}/standby.signal")

    def settle(self, seconds: float) -> None:
        self._settled_until[0] = time.monotonic() + seconds

    @property
    def events(self) -> list[dict[str, Any]]:
        """The last ones, oldest first."""
        with self._lock:
            return list(self._events)

    @property
    def reports(self) -> dict[str, dict[str, Any]]:
        """The current facts of each task."""
        with self._lock:
            return copy.deepcopy(self._reports)

    def event(self, kind: str, text: str, **facts: object) -> None:
        """Record what was `seen` or `done`. It waits for neither the disk nor etcd.

        `facts` are for the timeline (`timeline/records.py`).
        """
        event = {"at": time.time(), "kind": kind, "task": self.task, "text": text, **facts}
        with self._lock:
            self._events.append(event)
        self.changed.set()
        self.log(text)

    def log(self, text: str) -> None:
        """A line for the journal only."""
        with suppress(OSError):
            sys.stderr.write(f"{time.strftime('%Y-%m-%d %H:%M:%S')} {self.task}: {text}\n")
            sys.stderr.flush()

    def report(self, task: str, **facts: object) -> None:
        """Set facts about a task for `status` and the other agents; None removes one."""
        self._moved[self.task] = time.monotonic()
        with self._lock:
            before = self._reports.get(task)
            merged = {**(before or {}), **facts}
            self._reports[task] = {key: one for key, one in merged.items() if one is not None}
            if self._reports[task] != before:
                self.changed.set()

    def pause(self, seconds: float) -> None:
        self._moved[self.task] = time.monotonic()
        time.sleep(seconds)

    def still_for(self, task: str) -> float:
        """Seconds since that task has last paused or reported: each does so in every round."""
        now = time.monotonic()
        return now - self._moved.setdefault(task, now)

    def etcd(self, timeout: float = 3.0, *, patient: bool = False) -> Etcd:
        """A client of its own for the caller's thread."""
        if self.member.etcd is None:
            raise OSError(f"{self.member.name} has no etcd")
        return Etcd(self.member.etcd, self.member.address, timeout, patient=patient)

    def note(self, name: str) -> Any:
        """What `keep` stored; None if there is nothing."""
        with suppress(FileNotFoundError, ValueError), open(f"{self.folder}/{name}", "rb") as file:
            return json.load(file)
        return None

    def keep(self, name: str, value: object) -> None:
        """Store a note so that it survives a loss of power; None removes it."""
        place = f"{self.folder}/{name}"
        if value is None:
            remove_file(place)
            sync_folder(self.folder)
        else:
            write_durably(place, json.dumps(value), only_writer=True)


TaskFunction = Callable[[Agent, Mapping[str, Any]], None]


class AgentTask(NamedTuple):
    """`run` never returns. `before` and `after` run in processes of their own, around the service.

    Only a task that `filters` packets may pass the agent's capability on to its children. `stop`
    ends those when the agent stops, while `run` still runs; a reload leaves them alone.
    """

    run: TaskFunction
    before: TaskFunction | None = None
    after: TaskFunction | None = None
    filters: bool = False
    stop: TaskFunction | None = None


AGENT_TASKS: dict[str, AgentTask] = {}


def task(
    name: str,
    *,
    before: TaskFunction | None = None,
    after: TaskFunction | None = None,
    filters: bool = False,
    stop: TaskFunction | None = None,
) -> Callable[[TaskFunction], TaskFunction]:
    """Make a function the task of that name; see `AgentTask`."""

    def register(run: TaskFunction) -> TaskFunction:
        AGENT_TASKS[name] = AgentTask(run, before, after, filters, stop)
        return run

    return register
