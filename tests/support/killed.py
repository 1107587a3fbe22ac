"""A command of a stack's that is killed (`support.killer`), and what a rerun must leave."""

from __future__ import annotations

import json
import signal
import sqlite3
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from unittest.mock import patch

import psutil

from pgstead.platforms.local.supervisor import SCRIPT
from pgstead.waiting import wait
from support import killer
from support.stack import Stack

QUERY = "SELECT address, status FROM pgstead_resources"


def killed_at_every_step(stack: Stack, *words: str) -> set[str]:
    """Run a command until nothing kills it any more; the points at which it was killed."""
    done = stack.run(words[0], str(stack.file), *words[1:], "--yes", program=killer.main)
    told = json.loads(done.stdout.splitlines()[-1])
    assert told["code"] == 0, f"{done.stderr}\n{told['killed']}"
    killed = list(told["killed"])
    assert len(killed) == len(set(killed))
    return set(killed)


def killed_at(stack: Stack, point: str) -> str:
    """Run `up` until it dies at the first point whose name begins so; gives its progress."""
    with patch.dict(stack.environment, KILLED_AT=point):
        words = ("up", str(stack.file), "--yes")
        return stack.run(*words, code=-signal.SIGKILL, program=killer.once).stderr


def killed_halfway(stack: Stack, *points: str) -> None:
    """Run `up` until its changes stand at points whose names begin so, and kill it there."""
    with patch.dict(stack.environment, HELD_AT=json.dumps(points)):
        stack.run("up", str(stack.file), "--yes", code=-signal.SIGKILL, program=killer.halfway)


def step_titles(progress: str) -> list[str]:
    """What `up` has said that it does, in order."""
    return [line.partition(": ")[2] for line in progress.splitlines() if ": " in line]


@dataclass(frozen=True)
class Family:
    """The homes of the supervisor's children, and who does not descend from it."""

    postmasters: list[str]
    services: list[str]
    orphans: set[int] = field(default_factory=set)


def rows(stack: Stack) -> dict[str, str]:
    """Everything that the state knows of, and its status."""
    with sqlite3.connect(stack.folder / f".pgstead/{stack.name}.db") as database:
        found = dict(database.execute(QUERY).fetchall())
    database.close()
    return found


def assert_whole(stack: Stack, machines: set[str]) -> None:
    """The same end as if nothing had happened."""
    assert stack.plan() == {}
    stack.becomes_whole()  # the last run may have found nothing to do, and waited for nothing
    clusters = {f"{kind}.{stack.name}" for kind in ("etcd", "patroni", "postgres")}
    wanted = {*(f"machine.{name}" for name in machines), *clusters}
    assert rows(stack) == dict.fromkeys(wanted, "ready")
    assert {each.name for each in (stack.root / "machines").iterdir()} == machines
    assert_no_orphan(stack, machines)


def assert_no_orphan(stack: Stack, machines: set[str]) -> None:
    """Every process descends from the one supervisor, which has one child per machine.

    A member also has its agent, and PostgreSQL, which Patroni lets go of and the supervisor takes.
    """
    servers = sorted(machine for machine in machines if machine.startswith("postgres-"))
    wanted = Family(servers, sorted((*machines, *servers)))
    seen: list[Family] = []

    def none() -> bool:
        with suppress(psutil.NoSuchProcess):  # some live for milliseconds: then another look
            seen[:] = [family(stack)]
        return seen == [wanted]

    wait(none, deadline=60, what=f"{wanted}", error=lambda: f"{seen}")


def family(stack: Stack) -> Family:
    processes = stack.processes()
    (supervisor,) = [one for one in processes if SCRIPT in " ".join(one.cmdline())]
    descendants = {supervisor.pid, *(child.pid for child in supervisor.children(recursive=True))}
    children = supervisor.children()
    postmasters = [one for one in children if one.name() == "postgres"]
    services = [one for one in children if one not in postmasters]
    orphans = {one.pid for one in processes} - descendants
    return Family(homes(stack, postmasters), homes(stack, services), orphans)


def homes(stack: Stack, processes: list[psutil.Process]) -> list[str]:
    """The machines in whose folders the processes work."""
    places = [Path(one.cwd()) for one in processes]
    root = stack.root / "machines"
    inside = [place.relative_to(root).parts for place in places if place.is_relative_to(root)]
    return sorted(parts[0] for parts in inside if parts)
