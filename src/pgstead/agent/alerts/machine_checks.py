"""What an agent finds on its own machine: disks and memory; on a primary, backups and slots.

It is published as the reports of `health/reports.py`.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from typing import Any

from pgstead.agent.alerts.probes import described
from pgstead.agent.backups.repository_names import FIRST, SECOND
from pgstead.agent.common.process import run_program, time_limited
from pgstead.agent.common.user_data import IS_WHOLE
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.tasks import Agent
from pgstead.agent.health.backups import (
    answered_backups,
)
from pgstead.agent.health.facts import Cause, Facts, MachineFacts
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.problems import (
    Filling,
    is_subscribers,
    slot_findings,
)
from pgstead.agent.health.reports import report_of, with_findings
from pgstead.agent.health.resources import disks_of, free_memory
from pgstead.agent.health.rules import findings
from pgstead.agent.postgres.wal_positions import SLOTS_QUERY

_SELDOM_SECONDS = 60.0

CHECKED: dict[str, list[Finding]] = {}
"""What the task `checks` has found last, by machine."""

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


def machine_findings(agent: Agent, settings: Mapping[str, Any], filling: Filling) -> dict[str, Any]:
    """Its report, with the `slots` that it has, and what it knows of a `rollback`."""
    data, now = agent.member.data, time.monotonic()
    disks = disks_of(data)
    left = {disk.mount: filling.full_in(disk.mount, disk, now) for disk in disks}
    own = next(each for each in settings["machines"] if each["machine"] == settings["machine"])
    machine = described(
        own,
        disks=disks,
        memory=free_memory(),
        full_in={mount: seconds for mount, seconds in left.items() if seconds is not None},
    )
    slots: list[str] = []
    with suppress(OSError):
        slots = sorted(os.listdir(f"{data}/pg_replslot"))
    report = {**report_of(findings(Facts((machine,)))), "slots": slots}
    if IS_WHOLE:
        report["rollback"] = _rollback(settings["rollback"])
    return report


def _rollback(command: Sequence[str] | None) -> dict[str, Any]:
    with suppress(OSError, ValueError):
        said = _answer_of(command, 20) if command else {}
        return {key: said[key] for key in ("way", "ended", "large") if key in said}
    return {}


def with_checked(report: Mapping[str, Any] | None, machine: str) -> dict[str, Any] | None:
    return None if report is None else with_findings(report, CHECKED.get(machine, ()))


def with_cause(machine: MachineFacts, cause: Mapping[str, Any]) -> MachineFacts:
    """Add one of the `CAUSES`. No probe of a load balancer shows keepalived."""
    if not cause:
        return machine
    is_down = "keepalived" in cause.get("down", ())
    return replace(
        machine, cause=Cause(cause.get("state", ""), hint=cause["words"], is_down=is_down)
    )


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
    problems = []
    if IS_WHOLE:
        problems += backup_findings(agent, settings["backups"])
    # Also where there is no room for the task `checks`.
    free = min((disk.free for disk in disks_of(member.data)), default=None)
    problems += slot_findings(name, slots, free)
    logical = [slot["name"] for slot in slots if slot["logical"] and is_subscribers(slot["name"])]
    return {**report_of(problems), "machine": name, "subscribers": logical}


def backup_findings(
    agent: Agent, backups: Mapping[str, Any] | None, *, follows: bool = False
) -> list[Finding]:
    if backups is None:
        return []
    limits = {FIRST: backups["limits"], SECOND: backups.get(SECOND, {})}
    facts = []
    for repository in (FIRST, SECOND) if SECOND in backups else ("",):
        request = json.dumps({"_server": {"repository": repository}})
        try:
            said = _answer_of([sys.executable, "-IS", *backups["program"], "state", request], 120)
        except (OSError, ValueError) as error:
            said = {"error": str(error)}
        answer, queue = said.get("answer") or said["error"], limits[repository or FIRST]["queue"]
        state = answered_backups(agent.member.cluster, repository, answer, queue)
        facts.append(replace(state, follows=follows))
    return findings(Facts(backups=tuple(facts)), limits)


def _answer_of(command: Sequence[str], seconds: int) -> Any:
    """The JSON in a program's last line. Raises `OSError` or `ValueError` without one."""
    done = run_program(time_limited(command, seconds))
    if not done.stdout.strip():
        raise OSError(f"no answer within {seconds} s, or exit code {done.returncode}")
    return json.loads(done.stdout.splitlines()[-1])
