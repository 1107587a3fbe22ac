"""agent.py SETTINGS [before|after]: run each task in a thread of its own, until told to stop."""

from __future__ import annotations

import ctypes
import json
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from typing import Any

from pgstead.agent.daemon.keys import EVENT_KEYS, PRESENCE_KEYS
from pgstead.agent.daemon.member import member_from
from pgstead.agent.daemon.tasks import AGENT_TASKS, Agent, AgentTask

AGENT_LEASE = 10
"""Seconds after which etcd forgets an agent that is gone, and its vote."""

_STEADY = 60.0
"""Seconds that a task has to run before its earlier failures are forgotten."""

STUCK_SECONDS = 900
"""More than any round of a task takes, unless it waits for something like a disk that hangs."""

_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_CLEAR_ALL = 47, 4


def load_agent(settings: Mapping[str, Any]) -> Agent:
    """The agent that `modules/agent/software.py` describes."""
    return Agent(member_from(settings["member"]), settings["folder"])


def _supervise(agent: Agent, one: AgentTask, settings: Mapping[str, Any]) -> None:
    """Run a task, and again whenever it fails. From the second failure on, `status` shows it."""
    if not one.filters:  # each thread has its own (capabilities(7))
        words = map(ctypes.c_ulong, (_PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0))
        ctypes.CDLL(None).prctl(_PR_CAP_AMBIENT, *words)
    failures = 0
    while True:
        began = time.monotonic()
        recovered = threading.Timer(_STEADY, agent.report, [agent.task], {"error": None})
        recovered.daemon = True
        recovered.start()
        try:
            one.run(agent, settings)
        except Exception as error:  # noqa: BLE001 - the other tasks go on
            recovered.cancel()
            failures = 1 if time.monotonic() - began > _STEADY else failures + 1
            agent.log(traceback.format_exc() if failures == 1 else f"failed again: {error}")
            if failures > 1:
                agent.report(agent.task, error=str(error) or type(error).__name__)
        time.sleep(min(2.0 ** min(failures, 8) / 4, 30))


def _announce(agent: Agent, _settings: Mapping[str, Any]) -> None:
    """Keep this agent's lease, reports and events in etcd, where `status` and the others look."""
    name, trouble, renewed = agent.member.name, "", 0.0
    written: dict[str, str] = {}
    with closing(agent.etcd(patient=True)) as etcd:
        while True:
            agent.changed.clear()
            reports = {key: one for key, one in agent.reports.items() if key != agent.task}
            wanted = {
                PRESENCE_KEYS + name: json.dumps({"tasks": reports, "held": True}),
                EVENT_KEYS + name: json.dumps(agent.events),
            }
            try:
                if not (agent.lease and etcd.renew(agent.lease)):
                    agent.lease = 0
                    agent.lease, written = etcd.grant(AGENT_LEASE), {}
                # A restore deletes all of the cluster's keys.
                if written and time.monotonic() - renewed > AGENT_LEASE / 2:
                    renewed = time.monotonic()
                    written = written if etcd.read(PRESENCE_KEYS + name) else {}
                if news := {key: one for key, one in wanted.items() if written.get(key) != one}:
                    etcd.write(news, leases={PRESENCE_KEYS + name: agent.lease})
                    written = wanted
                trouble = ""
            except OSError as error:
                if not trouble:
                    agent.log(f"cannot reach etcd: {error}")
                trouble = str(error)
            agent.changed.wait(0.5 if trouble else AGENT_LEASE / 4)


def _store_events(agent: Agent, stored: list[dict[str, Any]]) -> list[dict[str, Any]]:
    events = agent.events
    with suppress(OSError):  # a full disk; the journal and etcd have them too
        if events != stored:
            agent.keep("events", events)
        return events
    return stored


def _store_reports(agent: Agent, stored: object) -> object:
    """Without etcd, `status` reads them from a note."""
    if agent.member.etcd is None and (reports := agent.reports) != stored:
        with suppress(OSError):
            agent.keep("presence", {"tasks": reports})
            return reports
    return stored


def report_stuck(agent: Agent, tasks: Iterable[str], before: set[str]) -> set[str]:
    """Give an error to each task that stands still, until it goes on. Returns those."""
    stuck = {name for name in tasks if agent.still_for(name) > STUCK_SECONDS}
    words = f"it has been stuck for over {STUCK_SECONDS // 60} minutes"
    for name in stuck ^ before:
        agent.report(name, error=words if name in stuck else None)
    return stuck


def report_deleted(agent: Agent, files: Iterable[str], before: str | None) -> str | None:
    """Report an error while one of the agent's own files is gone. Returns that file.

    The agent runs on from memory, but could not start again, and Patroni's hooks would fail.
    """
    deleted = next((file for file in files if not os.path.exists(file)), None)
    if deleted != before:
        words = f"{deleted} is gone; `pgstead up` installs it again"
        agent.report("installation", error=words if deleted else None)
    return deleted


def serve_tasks(agent: Agent, tasks: Mapping[str, Any]) -> None:
    """SIGHUP replaces this process by the program as it is now, so that its children go on."""
    heard: list[int] = []
    for one in (signal.SIGHUP, signal.SIGTERM, signal.SIGINT):
        signal.signal(one, lambda number, _: heard.append(number))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])
    running = [(name, AGENT_TASKS[name], settings) for name, settings in tasks.items()]
    if agent.member.etcd is not None:
        running.append(("presence", AgentTask(_announce), {}))
    stored = agent.events
    for name, each, settings in running:
        if name in tasks:
            agent.report(name)
        arguments = (agent.for_task(name), each, settings)
        threading.Thread(target=_supervise, args=arguments, name=name, daemon=True).start()
    reports: object = None
    stuck: set[str] = set()
    # The launcher, and this module in the package.
    own_files, deleted = (sys.argv[0], serve_tasks.__code__.co_filename), None
    while not heard:
        time.sleep(0.5)
        stuck = report_stuck(agent, tasks, stuck)
        deleted = report_deleted(agent, own_files, deleted)
        stored = _store_events(agent, stored)
        reports = _store_reports(agent, reports)
    if set(heard) == {signal.SIGHUP}:
        # A second one waits until the new program can take it.
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
        os.execv(sys.executable, [sys.executable, "-IS", *sys.argv])  # noqa: S606
    for name, each, settings in running:
        if each.stop is not None:
            each.stop(agent.for_task(name), settings)
    os._exit(0)  # tasks may be waiting in libpq


def agent_main() -> None:
    with open(sys.argv[1], "rb") as file:
        settings = json.load(file)
    agent, tasks = load_agent(settings), settings["tasks"]
    if not sys.argv[2:]:
        serve_tasks(agent, tasks)
    for name, own in tasks.items():
        hook = getattr(AGENT_TASKS[name], sys.argv[2])
        try:
            if hook is not None:
                hook(agent.for_task(name), own)
        except OSError as error:
            agent.for_task(name).log(str(error))


if __name__ == "__main__":
    agent_main()
