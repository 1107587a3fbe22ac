"""An agent with the task `repair` on this computer, where the platform local gives it none."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import patch

from pgstead.modules.agent import software
from pgstead.modules.agent.repair import repairs
from support.agent_package import install_program
from support.backup_server import USER
from support.members import eventually, session_of
from support.stack import Stack

PATIENCE = 1.2
SECONDS = 120


@dataclass
class RepairAgent:
    """An agent with the one task, whose files are in `folder`."""

    folder: Path
    settings: dict[str, Any]
    prefix: Sequence[str] = ()
    process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        self.folder.mkdir(exist_ok=True)
        shutil.chown(self.folder, USER)
        self.settings["folder"] = str(self.folder)
        self.settings["tasks"]["repair"]["patience"] = PATIENCE
        program = install_program(self.folder / "agent.py", "repair/task.py", "daemon/main.py")
        settings = self.folder / "settings.json"
        settings.write_text(json.dumps(self.settings))
        shutil.chown(settings, USER)
        user = ("setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups")
        start = (*self.prefix, *(user if os.geteuid() == 0 else ()), "/usr/bin/python3", "-IS")
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [*start, program, settings], stderr=log, cwd=self.folder, env={"PATH": os.defpath}
            )

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def says(self, words: str, times: int = 1) -> None:
        eventually(lambda: self.log().count(words) >= times, SECONDS, seen=self.log)
        assert self.log().count(words) == times
        assert "Traceback" not in self.log()


@contextmanager
def repair_agent(
    folder: Path, settings: dict[str, Any], prefix: Sequence[str] = ()
) -> Iterator[RepairAgent]:
    one = RepairAgent(folder, settings, prefix)
    one.start()
    try:
        yield one
    finally:
        one.kill()


def settings_of(stack: Stack, machine: str) -> dict[str, Any]:
    """As on a host, but for the log, which is a file here. `reads` grows with each read."""
    with patch.object(software, "TASKS", (repairs,)), session_of(stack) as session:
        files = session.machine(machine).software.files
        reach: Any = session.platform.reach(machine)
        found = json.loads(
            reach.text(next(f.content for f in files if f.path == software.SETTINGS))
        )
        read = 'echo >> reads; tail -n 400 "$0"'
        found["tasks"]["repair"]["log"] = ["sh", "-c", read, str(reach.log("patroni"))]
        return dict(found)
