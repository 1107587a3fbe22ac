"""The task `timeline`: keeps the events of all the cluster's agents, and of commands, in a file.

etcd has only the last events of each, since every failover reads all of its keys. Each agent copies
them from there, so every member has the whole timeline. Nothing waits for this task.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from functools import partial
from typing import Any

from pgstead.agent.common.files import read_text
from pgstead.agent.common.sql import quote_literal
from pgstead.agent.common.wait import ask_all
from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.keys import COMMANDS_NOTE, PRESENCE_KEYS, TIMELINE_TASK
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.failover.observation import etcd_view
from pgstead.agent.timeline.archive import ARCHIVE, Archive
from pgstead.agent.timeline.leaders import Keys, LeaderChanges
from pgstead.agent.timeline.records import (
    BACKUP,
    REBOOT,
    Place,
    Record,
    record_of,
    records_in_etcd,
    records_in_lines,
    records_in_list,
)

_ROUND_SECONDS, _CLOSE_SECONDS = 5.0, 1.0
"""Between two rounds: as a rule, and after an event of this agent or while a change is pending."""

_COPY_SECONDS, _COPY_AGAIN_SECONDS = 3.0, 60.0

_BOOT_ID = "/proc/sys/kernel/random/boot_id"


def note_shutdown(agent: Agent, _settings: Mapping[str, Any]) -> None:
    """A host that loses its power leaves no such note."""
    with suppress(OSError):
        agent.keep("boot", {"id": read_text(_BOOT_ID), "stopped": time.time()})


@task(TIMELINE_TASK, stop=note_shutdown)
def run_timeline(agent: Agent, settings: Mapping[str, Any]) -> None:
    note_boot(agent)
    with closing(Recorder(agent, settings)) as recorder:
        while True:
            events = agent.events[-1:]
            recorder.round()
            due = time.monotonic() + _ROUND_SECONDS
            agent.pause(_CLOSE_SECONDS)
            while time.monotonic() < due and agent.events[-1:] == events:
                if recorder.changes and recorder.changes.is_pending:
                    break
                agent.pause(_CLOSE_SECONDS)


def note_boot(agent: Agent) -> None:
    """Record that the system has started again since the agent last ran."""
    boot = read_text(_BOOT_ID)
    last = agent.note("boot")
    if last and last["id"] != boot:
        how = "a crash or a loss of power"
        if stopped := last.get("stopped"):
            how = f"a shutdown {time.time() - stopped:.0f} s before"
        agent.event("seen", f"the system booted, after {how}", topic=REBOOT, key=f"boot {boot}")
    with suppress(OSError):
        agent.keep("boot", {"id": boot})


class Recorder:
    """`settings` have the `places` of the cluster's servers, and the folders of `backups` notes."""

    def __init__(self, agent: Agent, settings: Mapping[str, Any]) -> None:
        self._agent = agent
        self._places = {name: Place(*place) for name, place in settings["places"].items()}
        self._backups: Mapping[str, str] = settings["backups"]
        file = f"{agent.folder}/{ARCHIVE}"
        self._archive = Archive(file)
        self._copy_at: dict[str, float] = {}
        self._etcd: Etcd | None = None
        self.changes: LeaderChanges | None = None
        if agent.member.etcd is not None:
            self._etcd = agent.etcd(patient=True)
            self.changes = LeaderChanges(agent, self._etcd, self._places)
        agent.report(TIMELINE_TASK, archive=file)

    def close(self) -> None:
        if self._etcd is not None:
            self._etcd.close()

    def round(self) -> None:
        agent = self._agent
        for repository, folder in self._backups.items():
            for event in backup_events(folder, repository):
                if event["key"] not in self._archive.records:
                    agent.event("seen", topic=BACKUP, **event)
        own = self._places[agent.member.name]
        commands = records_in_list(read_text(f"{agent.folder}/{COMMANDS_NOTE}") or "")
        self._archive.add([*(record_of(event, own) for event in agent.events), *commands])
        if self._etcd is None or self.changes is None:
            return
        with suppress(OSError):  # `status` and the alerts name an etcd that is down
            keys = self._etcd.read()
            values = {key: stored.value for key, stored in keys.items()}
            self._archive.add(records_in_etcd(values, agent.member.cluster, self._places))
            self._copy_archives(keys)
            self.changes.notice(keys, self._archive.records.values())

    def _copy_archives(self, keys: Keys) -> None:
        """Once from each other member: this one may be new, or have been away for long."""
        for member in self._places.keys() - {self._agent.member.name}:
            if time.monotonic() < self._copy_at.get(member, 0.0):
                continue
            with suppress(KeyError, ValueError):
                file = json.loads(keys[PRESENCE_KEYS + member].value)["tasks"][TIMELINE_TASK]
                read = partial(self._read_archive, etcd_view(keys).addresses[member])
                (records,) = ask_all(read, [file["archive"]], _COPY_SECONDS)
                if isinstance(records, Exception):
                    self._copy_at[member] = time.monotonic() + _COPY_AGAIN_SECONDS
                else:
                    self._copy_at[member] = float("inf")
                    self._archive.add(records)

    def _read_archive(self, address: str, file: str) -> list[Record]:
        """Through that member's PostgreSQL, which runs as the same user as its agent."""
        with closing(SqlSession(self._agent.member, address)) as session:
            ((text,),) = session.rows(
                f"SELECT pg_read_file({quote_literal(file)}, 0, 1 << 26, true)"
            )
        return list(records_in_lines(text))


def backup_events(folder: str, repository: str) -> Iterator[dict[str, Any]]:
    """The last backup, failure and check in the backup program's notes, if they are recent."""
    where = f" in the {repository} repository" if repository else ""
    outcomes = []
    with suppress(OSError):
        outcomes.append((os.stat(f"{folder}/backed-up").st_mtime, "done", "a backup was taken", ""))
    with suppress(ValueError, KeyError, TypeError):
        failed = json.loads(read_text(f"{folder}/failed.json") or "")
        outcomes.append((failed["at"], "failed", "a backup failed", failed["said"]))
    with suppress(ValueError, KeyError, TypeError):
        check = json.loads(read_text(f"{folder}/check.json") or "")
        if check["ok"] and not check.get("damaged"):
            outcomes.append((check["at"], "done", "a backup passed its test restore", ""))
        else:
            outcomes.append((check["at"], "failed", "a backup failed its test", check["said"]))
    for at, outcome, text, reason in outcomes:
        if time.time() - at < 24 * 3600:
            said = f"{text}{where}: {reason[:300]}" if reason else text + where
            yield {"text": said, "key": f"backup {at:.3f}", "began": at, "outcome": outcome}
