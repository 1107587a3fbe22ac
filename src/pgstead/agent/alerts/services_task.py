"""The task `services`: why a server on this host is down, for the task `alerts` to tell.

They are two because OpenStack's user data has no room for this one.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from pgstead.agent.alerts.machine_checks import CAUSES
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.health.problems import ANY_FILE
from pgstead.agent.postgres.work import CRASH_RECOVERY, LET_IT_FINISH, crash_recovery
from pgstead.agent.services.reasons import postgres_reason
from pgstead.agent.services.states import (
    FAILED,
    RUNNING,
    ServiceState,
    journal_of,
    next_step,
    unit_states,
)

_SERVICES_PAUSE = 15.0
"""Seconds. A cause is known well before the alert about its server is due."""


@task("services")
def run_services(agent: Agent, settings: Mapping[str, Any]) -> None:
    """`settings` name the own `machine`, and have the `units` of each machine on this host."""
    every = [unit for units in settings["units"].values() for unit in units.values()]
    is_well, starts = False, None
    while True:
        before, starts = starts, _invocations(every)
        is_unchanged = is_well and starts is not None and starts == before
        is_well = agent.is_settled and (is_unchanged or _all_run(every))
        for machine, units in settings["units"].items():
            CAUSES[machine] = (
                {} if is_well else causes_of(agent.member, machine, units, settings["machine"])
            )
        agent.pause(_SERVICES_PAUSE)


def _invocations(units: Iterable[str]) -> list[str] | None:
    """The ids of the units' starts. systemd removes a unit's link when it stops or fails."""
    with suppress(OSError):
        return [os.readlink(f"/run/systemd/units/invocation:{unit}") for unit in units]
    return None


def _all_run(units: Iterable[str]) -> bool:
    """One program asks for the units of all machines."""
    with suppress(OSError):
        states = unit_states({unit: unit for unit in units})
        return all(service.state == RUNNING for service in states)
    return False


def causes_of(
    member: LocalMember, machine: str, units: Mapping[str, str], own: str
) -> dict[str, Any]:
    """The names of a machine's services that are `down`, and `words` for why and what to do.

    A `state` replaces the one that its Patroni tells.
    """
    if machine == own and (recovery := crash_recovery(member.data)):
        return {"down": [], "state": f"{CRASH_RECOVERY} ({recovery})", "words": LET_IT_FINISH}
    down: list[ServiceState] = []
    with suppress(OSError):  # without D-Bus, systemd answers only root
        down = [one for one in unit_states(units) if one.state != RUNNING]
    is_patronis = machine == own and "patroni" in units and not down
    if is_patronis and SqlSession(member).ping() is None:
        reason = postgres_reason(journal_of(units["patroni"]))
        down = [ServiceState("patroni", FAILED, reason=reason)] if reason else []

    def redact(text: str) -> str:
        for secret in filter(None, (member.password, member.etcd.password if member.etcd else "")):
            text = text.replace(secret, "***")
        return text

    shown = [one.shown(redact) for one in down]
    told = [
        f"PostgreSQL does not start: {one.reason}" if is_patronis else str(one) for one in shown
    ]
    words = "; ".join((*told, next_step(down, ANY_FILE, machine)))
    return {"down": [one.name for one in down], "words": words} if down else {}
