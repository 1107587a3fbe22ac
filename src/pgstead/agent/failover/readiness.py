"""The task `readiness`: tries regularly what this member would need to take over.

Settings: `patroni` is its program and `configuration` its folder; `roster` the members.
`needs_watchdog` is set where Patroni does not lead without one.
A Patroni that runs proves little: it asks the others only in an election, and an upgrade of the
system may have removed what it needs to start.
"""

from __future__ import annotations

import json
import math
import os
import shutil
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from typing import Any

from pgstead.agent.alerts.succession import read_view
from pgstead.agent.common.process import TIMED_OUT, reason_of, run_program, trial_failure
from pgstead.agent.common.user_data import IS_WHOLE
from pgstead.agent.common.wait import ask_all
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.failover.cluster import stored_json
from pgstead.agent.failover.observation import EtcdView
from pgstead.agent.failover.patroni_trial import TRIAL_PROGRAM
from pgstead.agent.failover.wal_reports import read_wal_report, wal_session
from pgstead.agent.patroni.discarded_wal import kept_wal
from pgstead.agent.patroni.watchdog import held_watchdog, watchdog_problem

_ROUND_SECONDS = 10.0

_TRIAL_PAUSE, _RETRIAL_PAUSE = 300.0, 30.0
"""Seconds between two trials, each of which starts an interpreter; fewer after one has failed,
and while no member can be promoted."""

_WATCHDOG = "watchdog"


@task("readiness")
def run_readiness(agent: Agent, settings: Mapping[str, Any]) -> None:
    readiness, announced = Readiness(agent, settings), agent.note("discarded-wal") or []
    while True:
        agent.pause(_ROUND_SECONDS)
        announced = announce_discarded_wal(agent, announced)
        readiness.round()


class Readiness:
    """Reports the problems that every trial has found for longer than Patroni's `ttl`.

    A member that has died stays in etcd for so long, and one that restarts is back sooner.
    """

    def __init__(self, agent: Agent, settings: Mapping[str, Any]) -> None:
        self._agent, self._settings = agent, settings
        self._tried_at = -math.inf
        self._tried_with: object = None
        self._found_at: dict[str, float] = {}

    def round(self) -> None:
        member, now = self._agent.member, time.monotonic()
        # After a boot, Patroni may not have answered yet at the first trial.
        conditions = (self._file_times(), watchdog_problem(member))
        is_waiting = self._agent.reports.get("succession", {}).get("awaits")
        pause = _RETRIAL_PAUSE if self._found_at or is_waiting else _TRIAL_PAUSE
        if conditions == self._tried_with and now - self._tried_at < pause:
            return
        view = read_view(member)
        if view is None or view.held:  # a command may be halfway through these files
            return
        self._tried_at, self._tried_with = now, conditions
        problems = dict(trial_problems(member, view, self._settings))
        self._found_at = {subject: self._found_at.get(subject, now) for subject in problems}
        lasting = {
            subject: problem
            for subject, problem in problems.items()
            if now - self._found_at[subject] > view.cluster.ttl
        }
        self._agent.report(
            "readiness", problems=list(lasting.values()) or None, unfit=lasting.get(_WATCHDOG)
        )

    def _file_times(self) -> list[float]:
        """When the programs, Patroni's configuration and the certificates were last replaced."""
        member, times = self._agent.member, []
        programs = (_interpreter(self._settings), f"{member.programs}/postgres")
        for file in (*programs, self._settings["configuration"], member.tls.ca, member.tls.key):
            with suppress(OSError):
                times.append(os.stat(file or "").st_ctime)
        return times


def trial_problems(
    member: LocalMember, view: EtcdView, settings: Mapping[str, Any]
) -> Iterator[tuple[str, str]]:
    """What would keep this member from taking over now, each with a subject that does not change.

    It asks the members of the stack file that etcd lists as running. A member that never leads only
    needs to be able to start.
    """
    roster = settings["roster"]
    may_lead = member.name not in roster["never_lead"]
    urls = {
        name: stored_json(view.keys, f"members/{name}")["api_url"]
        for name, peer in view.members.items()
        if may_lead and peer.running and name != member.name and name in roster["addresses"]
    }
    if may_lead:
        yield from _watchdog_problems(member, view, settings)
    failure, errors = _try_patroni(settings, list(urls.values()))
    if failure:
        yield "start", f"its Patroni could not start again: {failure}"
    if cause := trial_failure([f"{member.programs}/postgres", "--version"], 30):
        yield "server", f"its PostgreSQL could not start again: {cause}"
    for name, url in urls.items():
        if url in errors:
            yield f"Patroni {name}", f"its Patroni cannot ask {name}: {errors[url]}"

    def ask_as_the_guard(name: str) -> None:
        with closing(wal_session(member, view.addresses[name])) as session:
            read_wal_report(session)

    witnesses = list(urls) if view.cluster.is_strict else []
    for name, error in zip(witnesses, ask_all(ask_as_the_guard, witnesses, 30)):
        if error:
            yield f"PostgreSQL {name}", f"it cannot ask the PostgreSQL of {name}: {error}"


def _watchdog_problems(
    member: LocalMember, view: EtcdView, settings: Mapping[str, Any]
) -> Iterator[tuple[str, str]]:
    if watchdog := watchdog_problem(member):
        yield _WATCHDOG, watchdog
    if IS_WHOLE:
        follows = view.leader not in ("", member.name)
        if follows and settings.get("needs_watchdog") and (held := held_watchdog()):
            yield "held watchdog", held


def _interpreter(settings: Mapping[str, Any]) -> str:
    """It lies beside Patroni's program, in a virtual environment as in a distribution's package."""
    program = shutil.which(settings["patroni"]) or settings["patroni"]
    return f"{os.path.dirname(os.path.realpath(program))}/python3"


def _try_patroni(settings: Mapping[str, Any], urls: list[str]) -> tuple[str, dict[str, str]]:
    """Why Patroni could not start, and its errors by URL. A machine that is too busy gives none."""
    argv = [_interpreter(settings), "-I", TRIAL_PROGRAM, settings["configuration"], *urls]
    try:
        done = run_program(argv, seconds=120)
    except OSError as error:
        return str(error), {}
    if done.returncode == 0:
        return "", json.loads(done.stdout.splitlines()[-1])
    return "" if done.returncode == TIMED_OUT else reason_of(done).rpartition("; ")[2], {}


def announce_discarded_wal(agent: Agent, announced: list[str]) -> list[str]:
    """Record an event for each new folder of discarded WAL. Returns the names of all of them."""
    kept = kept_wal(agent.member.data)
    for name in sorted(kept.keys() - announced):
        agent.event("seen", f"{agent.member.name}: {kept[name]}")
    if sorted(kept) != announced:
        with suppress(OSError):  # the disk may be full
            agent.keep("discarded-wal", sorted(kept))
    return sorted(kept)
