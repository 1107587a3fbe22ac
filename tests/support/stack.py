"""A stack in a temporary folder, worked by the command line as a user works it."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import psutil
import yaml

from pgstead.cli import main
from pgstead.operations.status import waits
from support import warm
from support.processes import living, those

COMMAND = (sys.executable, "-m", "pgstead")
UNCHECKED = (
    sys.executable,
    "-c",
    """
from unittest.mock import patch
from pgstead.cli import main
with (
    patch("pgstead.operations.planning.plan.check_written"),
    patch("pgstead.operations.planning.plan.check_by_trial"),
):
    main()
""",
)
"""The command as if what keeps PostgreSQL from starting could not be known beforehand."""

DEADLINE = 240.0
"""Seconds in which any command of a test must end, unless the stack has another one."""

UNTUNED: dict[str, Any] = {
    "postgres": {"members": 2},
    "etcd": {"members": 1},
    "load_balancer": {"members": 1},
}
"""The smallest cluster with a standby: four machines."""

FEW_CHECKS: dict[str, Any] = {"checks": {"downinter": "1s"}}
"""Timings with half as many health checks, which are most of an idle cluster's work."""

LONG_STALL: dict[str, Any] = {"stall": 8}
"""Timings with which agents do not take a busy test machine for a lost leader."""

SMALL: dict[str, Any] = {**UNTUNED, "timings": FEW_CHECKS}
"""For tests that are not about failover or the load balancer."""

QUICKSTART: dict[str, Any] = {
    "postgres": {"members": 3, "synchronous": {"strict": True, "node_count": 1}},
    "etcd": {"members": 3},
    "load_balancer": {"members": 1},
}


@dataclass
class Stack:
    """`folder` holds the stack file; `home` stands in for the user's home folder."""

    folder: Path
    name: str
    prefix: Sequence[str] = ()
    environment: dict[str, str] = field(default_factory=dict)
    deadline: float = DEADLINE

    @property
    def file(self) -> Path:
        return self.folder / "stack.yaml"

    def write(self, cluster: dict[str, Any] | None = None, **others: Any) -> None:
        """Write the stack file; `others` are its further top level keys."""
        document: dict[str, Any] = {"name": self.name, "platform": {"kind": "local"}, **others}
        if cluster is not None:
            document["cluster"] = cluster
        self.file.write_text(yaml.safe_dump(document, sort_keys=False))

    def start(self, *words: str, command: Sequence[str] = COMMAND) -> subprocess.Popen[str]:
        """Begin a command, without waiting for it."""
        return subprocess.Popen(
            [*self.prefix, *command, *words],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            cwd=self.folder,
            env=self._environment(),
        )

    def run(
        self,
        *words: str,
        code: int | None = 0,
        command: Sequence[str] | None = None,
        program: Callable[[], object] = main,
    ) -> subprocess.CompletedProcess[str]:
        """Run a command to its end; it must end with that code, unless that is None.

        It is `program`, started warm (`support.warm`), unless a `command` is given or the stack
        has a `prefix`, or a PATH of its own, which pgstead reads at import.
        """
        if command is None and not self.prefix and "PATH" not in self.environment:
            environment, seconds = self._environment(), self.deadline
            done = warm.run(
                program, words, folder=self.folder, environment=environment, seconds=seconds
            )
        else:
            done = self._run_cold(*words, command=command or COMMAND)
        assert_no_crash(done.stderr)
        if code is not None:
            told = f"{words}: {done.returncode}\n{done.stdout}\n{done.stderr}"
            assert done.returncode == code, told
        return done

    def _run_cold(self, *words: str, command: Sequence[str]) -> subprocess.CompletedProcess[str]:
        process = self.start(*words, command=command)
        try:
            out, err = process.communicate(timeout=self.deadline)
        except BaseException:  # also the test's own time limit
            with suppress(psutil.NoSuchProcess):  # a prefix such as nsenter forks the command
                for child in psutil.Process(process.pid).children() if self.prefix else ():
                    child.kill()
            process.kill()
            with suppress(subprocess.TimeoutExpired):
                sys.stderr.write(process.communicate(timeout=10)[1])
            raise
        return subprocess.CompletedProcess(process.args, process.returncode, out, err)

    def _environment(self) -> dict[str, str]:
        return {**_inherited(), "HOME": str(self.folder / "home"), **self.environment}

    def json(self, *words: str, code: int | None = 0) -> Any:
        """The document that a command prints."""
        return json.loads(self.run(*words, "--format", "json", code=code).stdout)

    def up(self, *words: str) -> Any:
        """Bring it up. A failure shows the status, since the stack is gone after the test."""
        try:
            return self.json("up", str(self.file), "--yes", *words)
        except AssertionError as error:
            error.add_note(self.run("status", str(self.file), code=None).stdout)
            raise

    def plan(self) -> dict[str, dict[str, Any]]:
        """The changes that are pending, by address."""
        made = self.json("plan", str(self.file), code=None)
        return {change["address"]: change for change in made["changes"]}

    def status(self, *words: str, code: int | None = None) -> Any:
        """How it is."""
        return self.json("status", str(self.file), *words, code=code)

    def becomes_whole(self, seconds: float = 120) -> None:
        """Wait until all is as it should be."""
        self.run("status", str(self.file), "--wait", str(seconds))

    def roles(self) -> dict[str, str]:
        """The Patroni members' roles."""
        done = self.run("status", str(self.file), "--format", "json", code=None, program=_glance)
        return roles(json.loads(done.stdout))

    def leader(self) -> str:
        """The machine that leads."""
        return next(machine for machine, role in self.roles().items() if role == "leader")

    def dsn(self, *words: str) -> str:
        """How to connect."""
        return self.run("dsn", str(self.file), *words).stdout.strip()

    @property
    def root(self) -> Path:
        """The folder that holds the machines' folders, wherever the platform put it."""
        places = [Path("/var/lib/pgstead"), self.folder / "home/.local/share/pgstead"]
        places.append(self.folder / "data")  # where tests with a `platform.folder` put it
        found = [each for place in places for each in place.glob(f"{self.name}-*")]
        assert len(found) == 1, found
        return found[0]

    def machine(self, name: str) -> Path:
        """A machine's folder."""
        return self.root / "machines" / name

    def processes(self) -> list[psutil.Process]:
        """Every process whose working folder or command line names the stack."""
        mark = f"/{self.name}-"
        return those(
            living(), lambda one: mark in one.cwd() or any(mark in word for word in one.cmdline())
        )

    def destroy(self) -> None:
        """Remove it with its data, and see that nothing is left."""
        settings = yaml.safe_load(self.file.read_text()).get("backup", {"repository": "none"})
        backups = [] if "repository" in settings else ["--delete-backups"]
        self.run("destroy", str(self.file), "--yes", "--delete-data", *backups)
        assert not self.processes()
        assert not list(Path("/var/lib/pgstead").glob(f"{self.name}-*"))


def assert_no_crash(output: str) -> None:
    """A crash of the command exits with 1, as a refusal does; only its words tell them apart.

    A program on a machine that crashes leaves a traceback, which the command may quote.
    """
    assert "this is a bug in pgstead" not in output, output  # the hint of an internal error
    assert "Traceback" not in output, output


def roles(status: Any) -> dict[str, str]:
    """The Patroni members' roles, of what `status` tells."""
    members = status["members"]
    return {m["machine"]: m["role"] for m in members if m["machine"].startswith("postgres-")}


def _glance() -> None:
    """The command line, whose `status` asks only for the members: that is a third of its work."""
    with patch.object(waits, "status", partial(waits.status, conditions=False)):
        main()


def _inherited() -> dict[str, str]:
    """The environment without what would lead a command to another user's things."""
    ours = ("PGSTEAD_", "XDG_", "PG")
    return {key: value for key, value in os.environ.items() if not key.startswith(ours)}


@contextmanager
def stack_in(folder: Path, name: str, **options: Any) -> Iterator[Stack]:
    """A stack that is gone at the end, whatever happened.

    Its name begins with `name`. No other run of the same tests has it: what one that was killed
    left behind is in nobody's way.
    """
    stack = Stack(folder, f"{name}-{secrets.token_hex(2)}", **options)
    (folder / "home").mkdir(exist_ok=True)
    try:
        yield stack
    finally:
        if stack.file.exists():
            stack.destroy()
