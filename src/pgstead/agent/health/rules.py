"""The findings that follow from a stack's facts. Pure.

`status`, the console, `pgstead-host`, both senders of alerts and the exporter all judge by this.
One cause gives one finding, which `covers` the subjects of what merely follows from it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from pgstead.agent.backups.repository_names import FIRST
from pgstead.agent.common.user_data import IS_WHOLE
from pgstead.agent.health.backups import backup_finding, backup_findings
from pgstead.agent.health.checks import (
    CheckedServer,
    checks_failed,
    pooler_findings,
    server_findings,
)
from pgstead.agent.health.clusters import cluster_findings, quorum_findings
from pgstead.agent.health.facts import (
    PATRONI,
    AgentReport,
    Cause,
    Facts,
    MachineFacts,
    PoolerQueues,
    Unknown,
    has_failed,
)
from pgstead.agent.health.finding import (
    AGENT_CHECK,
    DOWN,
    NO_BACKUP,
    PROBLEM,
    STACK_STOPPED,
    TAKEOVER,
    WARNING,
    Finding,
)
from pgstead.agent.health.problems import Memory, disk_warnings, etcd_space_findings, shortages
from pgstead.agent.health.verdicts import STOPPED, verdict

Limits = Mapping[str, Mapping[str, Any]]
"""The limits that a stack file sets: those of `spec.backup.limits_by_repository`. All others are in
`limits.py`."""

WHOLE = "the stack"
"""The subject of the problem that all machines are stopped."""

FAST_FAILOVER = "fast_failover"


def findings(facts: Facts, limits: Limits | None = None) -> list[Finding]:
    """Problems, warnings and notices, each subject once."""
    working = [machine for machine in facts.machines if not machine.rests]
    own = [
        *_down(working),
        *quorum_findings(facts),
        *cluster_findings(facts),
        *_resources(working, facts.file),
        *_agents(working, facts.file),
    ]
    subjects: set[str] = set()  # those of which an agent's earlier report no longer counts
    if IS_WHOLE:
        if facts.machines and all(map(_is_switched_off, facts.machines)):
            hint = f"start it with `pgstead start {facts.file}`"
            return [Finding("the stack is stopped", STACK_STOPPED, hint, key=WHOLE)]
        own += _insides(working, facts.file)
        for backups in facts.backups:
            own += backup_findings(backups, (limits or {})[backups.repository or FIRST], facts.at)
            subjects.add(backup_finding(backups.target, backups.repository, "", NO_BACKUP).subject)
    subjects.update(finding.subject for finding in own)
    if len(working) == len(facts.machines) and all(each.severity is not PROBLEM for each in own):
        subjects.add(FAST_FAILOVER)  # otherwise it cannot be judged, and an earlier report stands
        if not any(cluster.follows for cluster in facts.clusters):
            own += _fast_failover(working)
    for report in facts.reported:
        if report.finding.subject not in subjects:
            subjects.add(report.finding.subject)
            own.append(report.finding.aged(report.age))
    covered = {subject for finding in own for subject in finding.covers}
    return [finding for finding in own if finding.subject not in covered]


def _is_switched_off(machine: MachineFacts) -> bool:
    return machine.cause is not None and machine.cause.state == STOPPED


def _at(finding: Finding, machines: Sequence[MachineFacts]) -> Finding:
    """The finding as one of all these machines, with their hosts."""
    hosts = ", ".join(dict.fromkeys(machine.host for machine in machines if machine.host))
    placed = finding.on(*(machine.name for machine in machines))
    others = tuple(finding.on(machine.name).subject for machine in machines[1:])
    where = f" (host {hosts})" if hosts and f"host {hosts} " not in finding.text else ""
    return placed.but(text=placed.text + where, host=machines[0].host, covers=others)


def _down(machines: Sequence[MachineFacts]) -> Iterator[Finding]:
    """The machines that do not serve; those of a lost host or a missing disk together."""
    down = [machine for machine in machines if not verdict(machine).healthy]
    if IS_WHOLE:
        for text, group in _common_causes(machines, down).items():
            down = [machine for machine in down if machine not in group]
            # A lost host has the subject of its PostgreSQL, which is the last to come back.
            group.sort(key=lambda machine: machine.kind != PATRONI)
            yield _at(Finding(text, DOWN, key=""), group)
    for machine in down:
        state, _, reason, _ = verdict(machine)
        hint = machine.cause.hint if machine.cause else ""
        yield _at(
            Finding(f"{state} ({reason})" if reason else state, DOWN, hint, key=""), [machine]
        )


def _common_causes(
    machines: Sequence[MachineFacts], down: Sequence[MachineFacts]
) -> dict[str, list[MachineFacts]]:
    """A host is lost if none of its machines was reached. Its platform may say why."""
    living = {machine.host for machine in machines if machine.is_reached or machine not in down}
    lost: dict[str, str] = {}
    groups: dict[str, list[MachineFacts]] = {}
    for machine in down:
        reason, named = verdict(machine).reason, f"host {machine.host} "
        if machine.host and machine.host not in living:
            text = reason if reason.startswith(named) else f"{named}does not answer"
            groups.setdefault(lost.setdefault(machine.host, text), []).append(machine)
        elif machine.cause and machine.cause.is_shared:
            groups.setdefault(reason, []).append(machine)
    return groups


def _resources(machines: Iterable[MachineFacts], file: str) -> Iterator[Finding]:
    """Disks, memory and the log; only once for machines that share a disk."""
    affected: dict[Finding, list[MachineFacts]] = {}
    for machine in machines:
        disks = () if isinstance(machine.disks, Unknown) else machine.disks
        memory = machine.memory if isinstance(machine.memory, Memory) else None
        own = [*shortages(disks, memory), *machine.logged]
        for disk in disks:
            own += () if disk.trouble else disk_warnings(disk, machine.full_in.get(disk.mount))
        if not isinstance(machine.space, Unknown):
            own += etcd_space_findings(*machine.space, file)
        for finding in own:
            affected.setdefault(finding, []).append(machine)
    return (_at(finding, group) for finding, group in affected.items())


def _insides(machines: Sequence[MachineFacts], file: str) -> Iterator[Finding]:
    """What goes on inside the servers and the poolers."""
    for machine in machines:
        inside, pooler = machine.inside, machine.pooler
        if not isinstance(inside, Unknown):
            disks = () if isinstance(machine.disks, Unknown) else machine.disks
            free = min((disk.free for disk in disks), default=None)
            yield from server_findings(CheckedServer(machine.name, inside, file, free))
        elif has_failed(inside):
            yield checks_failed(machine.name, inside.because, file)
        if isinstance(pooler, PoolerQueues):
            yield from pooler_findings(machine.name, pooler.pools, pooler.most, file, pooler.former)


def takeover_problem(machine: str, reasons: Sequence[str]) -> Finding:
    words = f"{machine} could not take over as the leader: {'; '.join(reasons)}"
    return Finding(words, TAKEOVER, machine=machine)


def _agents(machines: Iterable[MachineFacts], file: str) -> Iterator[Finding]:
    for machine in machines:
        agent = machine.agent
        if isinstance(agent, Unknown) or (has_failed(machine.answer) and not agent.runs):
            continue
        if agent.takeover_problems:
            yield takeover_problem(machine.name, agent.takeover_problems)
        if not agent.runs:
            hint = (
                f"`pgstead up {file}` starts it, and `pgstead logs {file} {machine.name} agent`"
                " shows why"
            )
            cause = agent.cause or Cause("its agent does not run, or cannot report", hint=hint)
            yield _at(Finding(cause.state, AGENT_CHECK, cause.hint), [machine])
        elif agent.errors:
            errors = (f"the agent's task {task} fails: {why}" for task, why in agent.errors.items())
            yield _at(Finding("; ".join(errors), AGENT_CHECK), [machine])


def _fast_failover(machines: Sequence[MachineFacts]) -> Iterator[Finding]:
    """Only for a cluster without problems, most of which keep the agents from acting."""
    reasons: dict[str, list[str]] = {}
    for machine in machines:
        if isinstance(machine.agent, AgentReport) and machine.agent.unready:
            reasons.setdefault(machine.agent.unready, []).append(machine.name)
    if reasons:
        why = "; ".join(f"{', '.join(names)}: {reason}" for reason, names in reasons.items())
        yield Finding(f"fast failover is not ready: {why}", FAST_FAILOVER, severity=WARNING)
