"""Has a pooler's clients served by a new PgBouncer, where a reload is not enough."""

from __future__ import annotations

import json
from contextlib import suppress
from functools import partial
from typing import Any

from pgstead import agent
from pgstead.agent.pooler.supervisor import ALWAYS, LOGIN_SECONDS
from pgstead.engine.resource import Step, Steps
from pgstead.errors import NotReady, PgsteadError
from pgstead.machine import Machine, path
from pgstead.modules.pooler.pgbouncer import RUN, SERVICE, START_FILES
from pgstead.platforms.base import Platform
from pgstead.reach.base import as_user

SECONDS = 2.0 * LOGIN_SECONDS
"""For a new process to start, and for a reload that waits for a login to the server."""


def reloaded(platform: Platform, machine: Machine, steps: Steps) -> Steps:
    """Steps that reload the pooler, with the check that it runs with its new files."""
    with suppress(PgsteadError):  # the machine may be off
        _ask(platform, machine, "before")
    for step in steps:
        yield step
        # On a shared host, a service's name has a prefix.
        if (step.reloads or "").endswith(SERVICE):
            title = f"check that PgBouncer of {machine.name} runs with its new files"
            yield from _renewed(platform, machine, "after", title)


def replaced(platform: Platform, machine: Machine) -> Steps:
    """Start the installed PgBouncer beside the one that runs, or else in its place."""
    return _renewed(platform, machine, ALWAYS, f"start a new {SERVICE} on {machine.name}")


def _renewed(platform: Platform, machine: Machine, verb: str, title: str) -> Steps:
    answer: dict[str, Any] = {}

    def renew() -> None:
        answer.update(_ask(platform, machine, verb))
        if error := answer.get("error"):
            raise NotReady(
                f"no new PgBouncer runs on {machine.name}: {error}",
                hint=f"`pgstead logs` of {machine.name} shows more. Remove the cause, or change"
                " the stack file; then run the same command again",
            )

    yield Step(title, renew)
    if answer.get("restart"):
        restart = partial(platform.restart, machine.name, SERVICE)
        yield Step(f"restart {SERVICE} of {machine.name}", restart, stops=SERVICE)


def _ask(platform: Platform, machine: Machine, verb: str) -> dict[str, Any]:
    user = next(one.user for one in machine.software.services if one.name == SERVICE)
    command = agent.command("pooler/renewal.py", verb, *map(path, (RUN, *START_FILES)))
    done = platform.reach(machine.name).run(as_user(user, command), timeout=SECONDS)
    try:
        return dict(json.loads(done.stdout))
    except ValueError:
        return {"error": done.reason(1)}
