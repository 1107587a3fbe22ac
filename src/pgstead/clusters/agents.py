"""The agents of a Patroni cluster: which tasks they have, and what they report in etcd."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from pgstead.agent.daemon.keys import (
    AGENT_KEYS,
    EVENT_KEYS,
    FINDING_KEYS,
    HELD_KEYS,
    HOLD_KEY,
    PRESENCE_KEYS,
)
from pgstead.agent.failover.observation import takeover_problems
from pgstead.agent.health.facts import Reported
from pgstead.agent.health.reports import aged_findings
from pgstead.clients.etcd import EtcdClient
from pgstead.clusters.groups import Groups, PatroniScope
from pgstead.clusters.patroni.outside_etcd import as_patroni
from pgstead.engine.resource import Recorded
from pgstead.errors import ClientError
from pgstead.machine import Machine
from pgstead.membership import AGENT
from pgstead.parallel import first_answer
from pgstead.redaction import redact

FAILOVER = "failover"

ACTING = frozenset({FAILOVER, "repair", "succession"})
"""The tasks that change a cluster, and that a command has to hold still."""


@dataclass(frozen=True, slots=True)
class AgentStatus:
    """One machine's agent. `running` is None if that cannot be seen.

    `errors` are those of the tasks that keep failing. `fast_failover` tells whether it could take
    part in one now, and `reason` why not. `takeover_problems` would keep its member from taking
    over as the leader. Its server `sorts_differently` if its collations differ from the indexes'.
    """

    running: bool | None
    tasks: tuple[str, ...] = ()
    errors: Mapping[str, str] = field(default_factory=dict)
    fast_failover: bool = False
    reason: str = ""
    takeover_problems: tuple[str, ...] = ()
    sorts_differently: bool = False


@dataclass(frozen=True, slots=True)
class AgentEvent:
    """What an agent has `seen` or `done`; `at` is ISO 8601 in UTC, with milliseconds."""

    at: str
    kind: str
    text: str
    machine: str
    task: str


@dataclass(frozen=True, slots=True)
class Reports:
    """What etcd has of a cluster's agents: those that run, by machine, and events.

    No command holds the machines that are `unheld`. `reported` is what they have found.
    """

    running: Mapping[str, AgentStatus]
    events: tuple[AgentEvent, ...]
    unheld: frozenset[str] = frozenset()
    reported: tuple[Reported, ...] = ()


def tasks_of(machine: Machine) -> tuple[str, ...]:
    """The tasks that the stack file gives a machine's agent."""
    for file in machine.software.files:
        if file.service == AGENT and file.path.endswith("/settings.json"):
            return tuple(json.loads(file.content)["tasks"])
    return ()


def has_agent(recorded: Mapping[str, Recorded], machine: str) -> bool:
    """Whether `up` has put an agent on that machine."""
    known = recorded.get(f"machine.{machine}")
    return known is not None and bool(known.values.get(f"service:{AGENT}"))


def etcd_of(groups: Groups, scope: PatroniScope) -> EtcdClient:
    """A client of the etcd that has the agents' keys; it also works while passwords change."""
    cluster = groups.etcd.get(scope.first.etcd_cluster or "")
    if cluster is not None and cluster.access is not None:
        return cluster.client()
    return as_patroni(groups.machines[next(iter(scope.members))])


def read_keys(client: EtcdClient, scope: PatroniScope, prefix: str) -> dict[str, str] | None:
    """The scope's keys with that prefix, from the first etcd member that answers; else None."""

    def ask(place: tuple[str, int]) -> dict[str, str] | None:
        with suppress(ClientError):
            found = client.at(*place).range(scope.prefix + prefix)
            return {one.key.removeprefix(scope.prefix): one.value for one in found}
        return None

    return first_answer(ask, {str(place): place for place in client.endpoints})


def know_member_holds(client: EtcdClient, scope: PatroniScope) -> bool:
    """False if an agent of an earlier release runs, which reads only the whole cluster's hold."""
    with suppress(ValueError, TypeError):
        presences = (read_keys(client, scope, PRESENCE_KEYS) or {}).values()
        return all("held" in json.loads(presence) for presence in presences)
    return False


def reports(client: EtcdClient, scope: PatroniScope) -> Reports | None:
    """None if etcd does not answer."""
    keys = read_keys(client, scope, AGENT_KEYS)
    if keys is None:
        return None
    running: dict[str, AgentStatus] = {}
    events: list[AgentEvent] = []
    reported: list[Reported] = []
    for machine, member in scope.members.items():
        if (presence := keys.get(PRESENCE_KEYS + member.name)) is not None:
            running[machine] = status_from(presence)
            with suppress(ValueError, TypeError, AttributeError):
                reported += aged_findings(json.loads(keys.get(FINDING_KEYS + member.name, "{}")))
        events += events_from(keys.get(EVENT_KEYS + member.name, ""), machine)
    held = " ".join(keys[key] for key in keys if key.startswith(HELD_KEYS)).split()
    unheld = frozenset(() if HOLD_KEY in keys else scope.members).difference(held)
    return Reports(running, tuple(events), unheld, tuple(reported))


def status_from(presence: str) -> AgentStatus:
    """A running agent, by its report."""
    try:
        tasks: dict[str, dict[str, Any]] = json.loads(presence)["tasks"]
        errors = {name: _line(one["error"]) for name, one in tasks.items() if one.get("error")}
        problems = tuple(map(_line, takeover_problems(tasks)))
        differs = bool(tasks.get("collations", {}).get("differs"))
    except ValueError, KeyError, TypeError, AttributeError:
        return AgentStatus(True, reason="its report cannot be read")
    facts = tasks.get(FAILOVER)
    if facts is None:
        return AgentStatus(
            True, tuple(tasks), errors, takeover_problems=problems, sorts_differently=differs
        )
    error = errors.get(FAILOVER) or errors.get("readiness")
    ready = bool(facts.get("ready")) and not error and not problems
    reason = error or _line(facts.get("reason") or "; ".join(problems))
    reason = "" if ready else reason or "it is starting"
    return AgentStatus(True, tuple(tasks), errors, ready, reason, problems, differs)


def events_from(text: str, machine: str) -> Iterator[AgentEvent]:
    """The events in an agent's list, as far as they can be read; not those only for `history`."""
    with suppress(ValueError, TypeError):
        for one in json.loads(text):
            if isinstance(one, dict) and "topic" in one:
                continue
            with suppress(ValueError, KeyError, TypeError, OverflowError, OSError):
                at = datetime.fromtimestamp(one["at"], UTC).isoformat(timespec="milliseconds")
                kind, words, task = (_line(one[key]) for key in ("kind", "text", "task"))
                yield AgentEvent(at, kind, words, machine, task)


def _line(text: object) -> str:
    """A text from a machine, without secrets or control characters."""
    return "".join(one if one.isprintable() else " " for one in redact(str(text))).strip()
