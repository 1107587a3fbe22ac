"""What an agent finds on its own machine: disks and memory; on a primary, backups and slots.

Findings are JSON. Their `problems` are texts by subject.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from glob import escape, glob
from typing import Any

from pgstead.agent.backups.repository_names import FIRST, SECOND, backups_title
from pgstead.agent.common.mounts import mount_of
from pgstead.agent.common.process import run_program, time_limited
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.daemon.tasks import Agent
from pgstead.agent.health.backups import backup_facts, backup_finding, backup_problems
from pgstead.agent.health.finding import DOWN, NOTICE, Finding, stored_finding
from pgstead.agent.health.problems import (
    Disk,
    Filling,
    Memory,
    disk_of,
    is_subscribers,
    shortages,
    slot_findings,
)
from pgstead.agent.postgres.wal_positions import SLOTS_QUERY

_SELDOM_SECONDS = 60.0

CHECKED: dict[str, dict[str, str]] = {}
"""The problems that the task `checks` has found last, by machine and subject."""

CAUSES: dict[str, dict[str, Any]] = {}
"""Why services on this host are down, as the task `services` has found, by machine."""


class Seldom:
    """Looks once a minute, in a thread: a disk or a repository may take minutes to answer."""

    def __init__(self, look: Callable[[], Any], log: Callable[[str], None]) -> None:
        self._look, self._log = look, log
        self._found: Any = None
        self._began = float("-inf")
        self._thread = threading.Thread()

    def latest(self) -> Any:
        """What the last look that ended has found; None before that."""
        if not self._thread.is_alive() and time.monotonic() - self._began >= _SELDOM_SECONDS:
            self._began = time.monotonic()
            self._thread = threading.Thread(target=self._run, daemon=True)
            self._thread.start()
        return self._found

    def forget(self) -> None:
        """What was found no longer counts, and the next look need not wait."""
        self._found, self._began = None, float("-inf")

    def _run(self) -> None:
        try:
            self._found = self._look()
        except Exception as error:  # noqa: BLE001 - the next look may work
            self._log(f"a check failed: {type(error).__name__}: {error}")


def by_subject(findings: Iterable[Finding]) -> dict[str, str]:
    """Findings as agents exchange them, without the notices."""
    return {found.subject: str(found) for found in findings if found.severity is not NOTICE}


def problems_in(findings: Mapping[str, Any] | None) -> list[Finding]:
    found = (findings or {}).get("problems", {})
    return [stored_finding(subject, text) for subject, text in found.items()]


def machine_findings(agent: Agent, settings: Mapping[str, Any], filling: Filling) -> dict[str, Any]:
    """Its problems, the `slots` that it has, and what it knows of a `rollback`."""
    name, data = settings["machine"], agent.member.data
    disks = _disks_of(data)
    found = list(shortages(disks, _free_memory()))
    for disk in disks:
        found += filling.warnings(disk.mount, disk, time.monotonic())
    slots: list[str] = []
    with suppress(OSError):
        slots = sorted(os.listdir(f"{data}/pg_replslot"))
    rollback = {}
    if settings["rollback"]:
        with suppress(OSError, ValueError):
            said = _answer_of(settings["rollback"], 20)
            rollback = {key: said[key] for key in ("way", "ended", "large") if key in said}
    problems = by_subject(finding.on(name) for finding in found)
    return {"problems": problems, "slots": slots, "rollback": rollback}


def with_checked(findings: Mapping[str, Any] | None, machine: str) -> dict[str, Any] | None:
    if findings is None:
        return None
    return {**findings, "problems": {**findings.get("problems", {}), **CHECKED.get(machine, {})}}


def with_cause(machine: str, wrong: str, cause: Mapping[str, Any]) -> list[Finding]:
    """A machine's problem, if it has one. No probe of a load balancer shows keepalived."""
    words = "; ".join(filter(None, (cause.get("state", wrong), cause.get("words"))))
    is_down = wrong or "keepalived" in cause.get("down", ())
    return [Finding(words, DOWN, key="").on(machine)] if is_down else []


def least_free(member: LocalMember) -> int | None:
    return min((one.free for one in _disks_of(member.data)), default=None)


def _disks_of(data: str) -> list[Disk]:
    """The file systems of the data, the WAL and the tablespaces."""
    found = {}
    for folder in (data, f"{data}/pg_wal", *glob(f"{escape(data)}/pg_tblspc/*")):
        mount = mount_of(folder)
        with suppress(OSError):
            found[mount] = disk_of(mount, os.statvfs(folder if os.path.exists(folder) else mount))
    return list(found.values())


def _free_memory() -> Memory | None:
    with suppress(OSError, KeyError), open("/proc/meminfo", encoding="ascii") as file:
        said = {name: int(size) * 1024 for name, size, *_ in map(str.split, file)}
        return Memory(said["MemTotal:"], said["MemAvailable:"])
    return None


def primary_findings(agent: Agent, settings: Mapping[str, Any]) -> dict[str, Any] | None:
    """Problems of backups and slots, and the `subscribers`' slots; None unless it is a primary."""
    name, member = settings["machine"], agent.member
    if os.path.exists(f"{member.data}/standby.signal"):
        return None
    try:
        with closing(SqlSession(member, crowded=True)) as session:
            rows = session.rows(f"SELECT to_json(one) FROM ({SLOTS_QUERY}) one")  # noqa: S608
    except SqlError:
        return None
    slots = [json.loads(one) for (one,) in rows]
    found = list(backup_findings(agent, settings["backups"]))
    # Also where there is no room for the task `checks`.
    found += slot_findings(name, slots, least_free(member))
    logical = [one["name"] for one in slots if one["logical"] and is_subscribers(one["name"])]
    return {"machine": name, "problems": by_subject(found), "subscribers": logical}


def backup_findings(
    agent: Agent, backups: Mapping[str, Any] | None, *, follows: bool = False
) -> Iterator[Finding]:
    if backups is None:
        return
    target, limits = agent.member.cluster, {"": backups["limits"]}
    if SECOND in backups:
        limits = {FIRST: backups["limits"], SECOND: backups[SECOND]}
    for repository, own in limits.items():
        name = backups_title(target, repository)
        request = json.dumps({"_server": {"repository": repository}})
        try:
            said = _answer_of([sys.executable, "-IS", *backups["program"], "state", request], 120)
        except (OSError, ValueError) as error:
            said = {"error": str(error)}
        answer = said.get("answer")
        if why := (answer or said)["error"]:
            yield backup_finding(
                target, repository, f"the backups of {name} cannot be listed: {why}"
            )
        if answer:
            facts = backup_facts(answer, own["queue"])
            for what, words in backup_problems(facts, own, follows=follows):
                yield backup_finding(target, repository, f"backups of {name}: {words}", what)


def _answer_of(command: Sequence[str], seconds: int) -> Any:
    """The JSON in a program's last line. Raises `OSError` or `ValueError` without one."""
    done = run_program(time_limited(command, seconds))
    if not done.stdout.strip():
        raise OSError(f"no answer within {seconds} s, or exit code {done.returncode}")
    return json.loads(done.stdout.splitlines()[-1])
