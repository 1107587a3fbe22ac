"""Runs a pgstead command again and again, killed at every step, until it ends by itself.

Each run is a process of its own. It kills itself with SIGKILL at the first point at which
no run before it died: right before a step runs, and right after it ran and before anything
of that is recorded; the same around what is done before the first step and after the last.
What runs side by side at that moment dies with it. At the end a JSON document tells where
it was killed and how the last run ended.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from pgstead import cli
from pgstead.engine import apply
from pgstead.engine.plan import Change
from pgstead.engine.resource import Step
from pgstead.engine.secrets.materials import StoredMaterials
from pgstead.engine.state.store import State
from pgstead.operations.session import Session
from pgstead.operations.timeline import history
from pgstead.operations.upgrades import fallback
from pgstead.operations.upgrades import major as major_upgrade
from pgstead.platforms.local import LocalPlatform

MOST_RUNS = 300
HELD_SECONDS = 300
NO_POINT_LEFT = "no end in sight"


class Killer:
    """`points` is a file with a line for each point at which a run died.

    It dies only at points whose names begin with `only`. A step that dies with another one may
    have done its work and never run again, so nobody dies while the one in `UNDISTURBED` runs.
    """

    def __init__(self, points: Path, only: str = "") -> None:
        self._points = points
        self._only = only
        self._known = set(points.read_text().splitlines()) if points.exists() else set()
        self._lock = threading.RLock()

    def step(self, change: Change, step: Step, run: apply.Run) -> None:
        """The engine's own, with two points at which to die around what the step does."""
        name = f"{change.address}: {step.title.partition(': ')[0]}"

        def watched() -> None:
            with self._lock if name == os.environ.get("UNDISTURBED") else nullcontext():
                self._point(f"before {name}")
                step.run()
                self._point(f"after {name}")

        ORIGINAL(change, replace(step, run=watched), run)

    def last(self, step: Step) -> Step:
        """The step, with a point at which to die when it is done, and nobody knows it yet."""

        def watched() -> None:
            step.run()
            self._point(f"after {step.title}")

        return replace(step, run=watched)

    def upgrading(
        self, session: Session, command: str, resource: str, steps: Any, **more: Any
    ) -> None:
        """`run_steps` of an upgrade."""
        RUN_STEPS(session, command, resource, map(self.last, steps), **more)

    def around(self, owner: type, method: str) -> None:
        """Two points around every call of a method."""
        original = getattr(owner, method)
        name = f"{owner.__name__}.{method}"

        def watched(*arguments: Any, **named: Any) -> Any:
            self._point(f"before {name}")
            result = original(*arguments, **named)
            self._point(f"after {name}")
            return result

        setattr(owner, method, watched)

    def _point(self, name: str) -> None:
        if name in self._known or not name.startswith(self._only):
            return
        with self._lock:  # never let go: whoever comes second dies with the first
            with self._points.open("a") as file:
                file.write(f"{name}\n")
            os.kill(os.getpid(), signal.SIGKILL)


AROUND: dict[type, tuple[str, ...]] = {
    StoredMaterials: ("save", "mark_tried", "mark_applied", "mark_trusted", "prune"),
    LocalPlatform: ("dispose",),
    State: ("wipe",),
}
RUN_STEPS = history.run_steps
ORIGINAL: Callable[[Change, Step, apply.Run], None] = apply._step


def run_once(points: Path) -> int:
    """One run in a child process; what its end tells, as `os.waitstatus_to_exitcode`."""
    child = os.fork()
    if child == 0:
        killer = Killer(points)
        apply._step = killer.step
        major_upgrade.run_steps = fallback.run_steps = killer.upgrading
        for owner, methods in AROUND.items():
            for method in methods:
                killer.around(owner, method)
        os._exit(command())
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def command() -> int:
    """The command line as its users start it; its exit code."""
    try:
        cli.main()
    except SystemExit as leaving:
        sys.stdout.flush()
        sys.stderr.flush()
        return int(leaving.code or 0)
    return 0


def run_to_the_end(points: Path) -> tuple[int, list[float]]:
    """Run until the command is not killed any more; its exit code, and seconds by run."""
    seconds: list[float] = []
    while len(seconds) < MOST_RUNS:
        began = time.monotonic()
        code = run_once(points)
        seconds.append(round(time.monotonic() - began, 2))
        if code != -signal.SIGKILL:
            return code, seconds
    raise AssertionError(NO_POINT_LEFT)


def once() -> None:
    """Run the command of `sys.argv` up to the first point that begins with `KILLED_AT`."""
    apply._step = Killer(Path(os.devnull), only=os.environ["KILLED_AT"]).step
    cli.main()


def at_call(function: str) -> None:
    """The command, which dies when it calls the function with that dotted name."""
    with patch(function, lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL)):
        cli.main()


def halfway() -> None:
    """Run the command of `sys.argv` until it stands at all points in the JSON of `HELD_AT`."""
    points = tuple(json.loads(os.environ["HELD_AT"]))
    die = partial(os.kill, os.getpid(), signal.SIGKILL)
    all_there = threading.Barrier(len(points), die, timeout=HELD_SECONDS)

    class Holder(Killer):
        def _point(self, name: str) -> None:
            if name.startswith(points):
                all_there.wait()

    apply._step = Holder(Path(os.devnull)).step
    cli.main()


def main() -> None:
    """Run the command of `sys.argv` so. Its process must have one thread: each run is a fork."""
    with TemporaryDirectory() as folder:
        file = Path(folder) / "points"
        ended, seconds = run_to_the_end(file)
        killed = file.read_text().splitlines() if file.exists() else []
    json.dump({"killed": killed, "code": ended, "seconds": seconds}, sys.stdout)
