"""Holds a handover at one of its steps, so that a test can break something at that moment.

The installed program runs unchanged, behind a launcher that watches its calls.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from pgstead.modules.patroni_server.machine import HANDOVER
from pgstead.waiting import wait
from support.hosts.lab import Host
from support.stack import Stack, assert_no_crash

STEPS = ("asked", "paused", "stopped", "handed", "promoted")
"""Patroni waits in its hook at the first. The others are those that the program reports."""

_HELD = "/var/tmp/held-handover"
"""Has the program's process id, which goes on when the file is gone."""

_LAUNCHER = """\
import os, runpy, sys, time

def watch(frame, event, _):
    name = frame.f_code.co_name if event == "call" else ""
    step = frame.f_locals["step"] if name == "_mark" else "asked" if name == "_pause" else ""
    if step == {step!r}:
        with open({held!r}, "w") as file:
            file.write(str(os.getpid()))
        while os.path.exists({held!r}):
            time.sleep(0.01)

sys.setprofile(watch)
runpy.run_path(__file__ + ".real", run_name="__main__")
"""


@dataclass(frozen=True)
class Held:
    """`command` is pgstead's process, and `program` the id of the other one on its `host`."""

    command: subprocess.Popen[str]
    host: Host
    program: str

    def go_on(self) -> None:
        """Let the program go on before the block has ended."""
        Path(f"/proc/{self.host.first}/root{_HELD}").unlink()


@contextmanager
def held_switchover(stack: Stack, host: Host, step: str, *words: str) -> Iterator[Held]:
    """A switchover from the leader on that host, which stands at that step while the block runs.

    Its command has ended when the `with` has.
    """
    root = Path(f"/proc/{host.first}/root")
    (launcher,) = root.glob(f"var/lib/pgstead/{stack.name}/postgres-*{HANDOVER}.py")
    real, held = Path(f"{launcher}.real"), Path(f"{root}{_HELD}")
    real.write_bytes(launcher.read_bytes())
    real.chmod(0o644)
    launcher.write_text(_LAUNCHER.format(step=step, held=_HELD))
    try:
        with stack.start("switchover", "--yes", *words) as command:

            def program() -> str | None:
                assert command.poll() is None, f"it has ended before: {command.communicate()}"
                return (held.exists() and held.read_text()) or None

            try:
                yield Held(command, host, wait(program, deadline=300, what=f"the step {step}"))
                held.unlink(missing_ok=True)
                assert_no_crash(command.communicate(timeout=stack.deadline)[1])
            finally:
                command.kill()
    finally:
        held.unlink(missing_ok=True)
        real.replace(launcher)
