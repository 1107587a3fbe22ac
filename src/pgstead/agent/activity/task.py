"""The task `activity`: it keeps the sampler running, and does no other work in the agent."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from pgstead.agent.common.process import end_process, start_program
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.postgres.server_processes import read_proc

ACTIVITY_TASK = "activity"

SAMPLER_PROCESS = "pgstead-sampler"


@task(ACTIVITY_TASK)
def run_activity(agent: Agent, settings: Mapping[str, Any]) -> None:
    """A sampler that hangs is not replaced: the next one would hang on the same disk or server."""
    _reap_former_sampler()
    argv = [sys.executable, "-IS", settings["program"]]
    sampler = start_program(argv, stdin=subprocess.PIPE, stderr=None)
    assert sampler.stdin is not None  # noqa: S101 - it is a pipe
    assert sampler.stdout is not None  # noqa: S101 - as above
    given = {**settings, "member": asdict(agent.member), "process": SAMPLER_PROCESS}
    try:
        sampler.stdin.write(f"{json.dumps(given)}\n".encode())
        sampler.stdin.flush()
        for line in sampler.stdout:
            if reason := line.decode(errors="replace").strip():
                raise OSError(reason)
            agent.pause(0)
        raise OSError(f"the sampler ended with exit code {sampler.wait()}")
    finally:
        end_process(sampler)


def _reap_former_sampler() -> None:
    """It ends when the agent reloads itself, but stays the child of this process."""
    agent = os.getpid()
    for pid in read_proc(f"{agent}/task/{agent}/children").split():
        if read_proc(f"{pid}/comm").strip() == SAMPLER_PROCESS:
            with suppress(ChildProcessError):
                os.waitpid(int(pid), 0)
