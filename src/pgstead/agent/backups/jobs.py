"""The agent's task that starts the backups and checks that are due, and follows them.

The backup program decides, in a short look, so that it need not stay in memory. Each job is a
process of its own, so that none holds up the other or the next look.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from pgstead.agent.backups.peers import PeerExchange
from pgstead.agent.backups.repository_names import FIRST, REPOSITORY_VARIABLE, SECOND
from pgstead.agent.common.pgdata import read_postmaster
from pgstead.agent.common.process import Child, run_program, send_signal, start_program
from pgstead.agent.common.wait import attempts
from pgstead.agent.daemon.tasks import Agent, task

SECOND_TASK = "second-backup"
"""The second repository has a schedule of its own, so that one that hangs holds up only itself."""

_LOOK_SECONDS = 600

_STANDBYS_SKIPS, _LEADERS_SKIPS = 3, 2
"""Looks that are left out in a row while nothing happens; both stay within `SILENT_SCHEDULE`."""


class _BackupJobs:
    """The task's children by verb: the `pid` of each, when it `began`, and its request."""

    def __init__(self, name: str, repository: str) -> None:
        self.note, self.repository = f"{name}-jobs", repository
        self.lock = threading.RLock()
        self.running: dict[str, dict[str, Any]] = {}
        # subprocess would reap a child whose object is gone, and its exit code would be lost.
        self._started: dict[str, Child] = {}

    def start(self, verb: str, words: list[str], request: object, **output: Any) -> Any:
        with self.lock:
            began = time.time()
            environment = {**os.environ, REPOSITORY_VARIABLE: self.repository}
            self._started[verb] = process = start_program(words, environment, **output)
            self.running[verb] = {"pid": process.pid, "began": began, "request": request}
        return process

    def ended(self) -> dict[str, dict[str, Any]]:
        """Those that have ended since the last call, each with its exit `code`."""
        found = {}
        with self.lock:
            for verb, job in list(self.running.items()):
                try:
                    pid, status = os.waitpid(job["pid"], os.WNOHANG)
                except ChildProcessError:  # an earlier agent's, or a look that was waited for
                    del self.running[verb]
                    continue
                if pid:
                    code = os.waitstatus_to_exitcode(status)
                    found[verb] = {**self.running.pop(verb), "code": code}
        return found


_BACKUP_JOBS = {FIRST: _BackupJobs("backup", FIRST), SECOND: _BackupJobs(SECOND_TASK, SECOND)}


def end_backup_jobs(_agent: Agent, settings: Mapping[str, Any]) -> None:
    """Let them clean up. The lock is kept, so that nothing starts any more."""
    jobs = _BACKUP_JOBS[settings.get("repository", FIRST)]
    jobs.lock.acquire()
    jobs.ended()
    for job in jobs.running.values():
        send_signal(job["pid"], signal.SIGTERM)
    for _ in attempts(15):
        jobs.ended()
        if not jobs.running:
            return


@task("backup", stop=end_backup_jobs)
@task(SECOND_TASK, stop=end_backup_jobs)
def run_backup_schedule(agent: Agent, settings: Mapping[str, Any]) -> None:
    """Look after each pause, and as soon as PostgreSQL has started."""
    jobs = _BACKUP_JOBS[settings.get("repository", FIRST)]
    with jobs.lock:  # jobs outlive a reload
        jobs.running = jobs.running or agent.note(jobs.note) or {}
    server, due, retry, peers = "", 0.0, 1.0, PeerExchange(agent, jobs.repository)
    pause, skips_left = 0.0, 0
    while True:
        before, server = server, _ready_postmaster(agent.member.data)
        if server and server != before:
            due, retry, skips_left = 0.0, 1.0, 0
        skips_left = skips_left if agent.is_settled else 0
        if time.monotonic() >= due and skips_left and not peers.have_news():
            due, skips_left = time.monotonic() + pause, skips_left - 1
        if time.monotonic() >= due:
            had_jobs = bool(jobs.running)
            found = _look_and_start(agent, jobs, peers, settings["program"])
            silent = server and not found["answers"]
            pause = found["pause"]
            due = time.monotonic() + min(pause, retry if silent else pause)
            retry = min(2 * retry, pause) if silent else 1.0
            is_busy = silent or had_jobs or found["said"] or found["shared"].get("checking")
            skips = _STANDBYS_SKIPS if agent.is_settled_standby else _LEADERS_SKIPS
            skips_left = 0 if is_busy else skips
        agent.pause(1)


def _ready_postmaster(data: str) -> str:
    """Its process and start time, if it takes connections."""
    postmaster = read_postmaster(data)
    return f"{postmaster.pid} {postmaster.started}" if postmaster.status == "ready" else ""


def _look_and_start(
    agent: Agent, jobs: _BackupJobs, peers: PeerExchange, program: list[str]
) -> Any:
    """The answer of `schedule.look_at_schedule`, whose job has been started."""
    python = [sys.executable, "-IS"]
    ended = jobs.ended()
    for verb, job in ended.items():
        agent.log(f"{verb} ended with exit code {job['code']}")
    request = json.dumps({"running": jobs.running, "ended": ended, **peers.read()})
    words = [*python, *program, "look", request]
    look = jobs.start("look", words, {})
    try:
        said, complained = look.communicate(timeout=_LOOK_SECONDS)
    except subprocess.TimeoutExpired:
        look.kill()
        look.wait()
        said, complained = b"", f"no answer in {_LOOK_SECONDS} s".encode()
    with jobs.lock:
        jobs.running.pop("look", None)
    if look.returncode != 0:
        last = os.fsdecode(complained).strip().rpartition("\n")[2]
        raise OSError(f"cannot tell what is due: {last or f'exit code {look.returncode}'}")
    found = json.loads(said.splitlines()[-1])["answer"]
    strays = found.get("strays")
    if strays and peers.reserve_timelines(strays) and not found["recorded"]:
        agent.log(f"timeline {strays} in the archive is not the cluster's; no restore follows it")
        request = json.dumps({"up_to": strays, "_server": {"repository": jobs.repository}})
        run_program([*python, *program, "strays", request], None, _LOOK_SECONDS)
    if found["said"]:
        agent.log(found["said"])
    if verb := found["verb"]:
        words = [*python, *program, verb, json.dumps(found["request"])]
        words = ["nice", "-n", "19", *words] if verb == "verify" else words
        jobs.start(verb, words, found["request"], stdout=subprocess.DEVNULL, stderr=None)
    peers.share(found["shared"])
    if verb or ended:
        with suppress(OSError):  # the disk may be full
            agent.keep(jobs.note, jobs.running)
    return found
