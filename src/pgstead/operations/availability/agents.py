"""What `status`, `plan` and `timings` say about a stack's agents."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING

from pgstead.agent.daemon.keys import ALERTS_TASK
from pgstead.agent.failover.cluster import FOLLOWS
from pgstead.agent.failover.decision import TOO_FEW_STANDBYS
from pgstead.agent.health.checks import COLLATIONS, UNSEEN_COLLATIONS, sorts_differently
from pgstead.agent.health.facts import AgentReport, Cause, Facts, MachineFacts, Reported
from pgstead.agent.health.finding import DISK, NOTICE, WARNING, Finding
from pgstead.agent.health.rules import findings
from pgstead.agent.services.states import FAILED, next_step
from pgstead.clusters import agents, services
from pgstead.clusters.agents import FAILOVER, AgentEvent, AgentStatus, has_agent, tasks_of
from pgstead.clusters.groups import was_made
from pgstead.deadline import Question
from pgstead.engine.plan import MACHINE, RUNNING, Action, Plan
from pgstead.engine.resource import Present, Recorded
from pgstead.errors import PgsteadError
from pgstead.membership import AGENT
from pgstead.modules.agent.software import NOTES
from pgstead.modules.patroni_server.machine import PRE_PROMOTE
from pgstead.platforms.software import STOPPED
from pgstead.timings.fast_failover import obstacle
from pgstead.timings.worst_case import outage_of_a_dead_leader
from pgstead.waiting import latest

if TYPE_CHECKING:
    from pgstead.modules.timings import ClusterTimings
    from pgstead.operations.common.results import Status
    from pgstead.operations.session import Session

RETURNING = 8.0
"""Seconds that `status` gives a missing agent: it reports a moment after its start, or etcd's."""

STARTING = 60.0
"""Seconds that `up` waits for a new agent's first report; an emulated machine needs many."""

READY = "fast failover is ready"

GUARD_OFFER = (
    "the members get the promotion guard: a standby is promoted only when it is proved to have"
    " every acknowledged commit"
)


@dataclass(frozen=True, slots=True)
class Seen:
    """The agents that `up` has set up, by machine, and their events, the oldest first.

    Of the machines that are `unheld`, etcd shows that no command works on them. `reported`
    is what the agents have found.
    """

    agents: Mapping[str, AgentStatus] = field(default_factory=dict)
    events: tuple[AgentEvent, ...] = ()
    unheld: frozenset[str] = frozenset()
    reported: tuple[Reported, ...] = ()

    def missing(self, among: Collection[str]) -> list[str]:
        """Those of these machines whose agent does not run."""
        return [name for name, one in self.agents.items() if name in among and one.running is False]


def look(session: Session) -> Seen:
    """Ask etcd; for a standalone server, its machine."""
    recorded = session.state.recorded()
    if not recorded:
        return Seen()
    groups = session.live_groups
    found: dict[str, AgentStatus] = {}
    events: list[AgentEvent] = []
    unheld: set[str] = set()
    reported: list[Reported] = []
    for scope in groups.patroni.values():
        if names := [name for name in scope.members if has_agent(recorded, name)]:
            said = agents.reports(agents.etcd_of(groups, scope), scope)
            absent = AgentStatus(False, reason="its agent does not run")
            unknown = AgentStatus(None, reason="etcd does not answer")
            found |= {name: said.running.get(name, absent) if said else unknown for name in names}
            events += said.events if said else ()
            reported += said.reported if said else ()
            unheld.update(said.unheld if said and _may_fail_over(session) else ())
    for name in groups.standalone:
        if has_agent(recorded, name):
            found[name] = AgentStatus(None)
            with suppress(PgsteadError):
                found[name] = _standalone(session, recorded[f"{MACHINE}.{name}"])
                if found[name].running is not None:
                    own = session.platform.reach(name).read(f"{NOTES}/events")
                    events += agents.events_from(own or "", name)
    events.sort(key=lambda event: event.at)
    return Seen(found, tuple(events), frozenset(unheld), tuple(reported))


def _standalone(session: Session, known: Recorded) -> AgentStatus:
    platform, name = session.platform, known.address.removeprefix(f"{MACHINE}.")
    seen = platform.observe({known.address: known}, session.materials.digest)[known.address]
    state = seen.values.get(f"{RUNNING}{AGENT}") if isinstance(seen, Present) else None
    if not isinstance(state, str):
        return AgentStatus(None)
    if state == STOPPED:
        return AgentStatus(False)
    return agents.status_from(platform.reach(name).read(f"{NOTES}/presence") or '{"tasks": {}}')


def _once_running(session: Session, names: Collection[str], seconds: float) -> Seen:
    return latest(
        lambda: look(session),
        lambda seen: not seen.missing(names),
        deadline=seconds,
        interval=(0.2, 1.0),
        what="the agents to report",
    )


def await_reports(session: Session, plan: Plan) -> None:
    """Wait until the agents that this plan has started report; `status` names one that does not."""
    started = {
        change.name
        for change in plan.pending
        if change.kind == MACHINE
        if change.action in (Action.CREATE, Action.REPLACE)
        or change.changed.keys() & {f"service:{AGENT}", f"{RUNNING}{AGENT}"}
    }
    running = [one.name for one in session.machines if one.name in started and one.guest.running]
    if running:
        _once_running(session, running, STARTING)


# -- status


def added(session: Session, status: Status, seen: Seen, last: int) -> Status:
    """The status with its agents, their problems, and their `last` events.

    An agent is no problem of its own on a member that is down, or that a command may work on.
    """
    healthy = {one.machine for one in status.members if one.healthy}
    judged: set[str] = set()
    if session.held is None and any(_problems(session, seen, healthy, {})):
        judged = healthy if session.is_unlocked else healthy & seen.unheld
    causes = {
        name: Question(partial(services.down_on, session.platform, session.machine(name), [AGENT]))
        for name in seen.missing(judged)
    }
    if causes:
        seen = Question(partial(_once_running, session, judged, RETURNING)).answer_or(seen)
    down = {name: question.answer_or(()) for name, question in causes.items()}
    problems = (*_problems(session, seen, judged, down), *_unseen_collations(session, seen, status))
    real = session.platform.has_servers
    return replace(
        status,
        members=tuple(replace(one, agent=seen.agents.get(one.machine)) for one in status.members),
        problems=(*status.problems, *problems),
        lasting=(*status.lasting, *problems),
        notices=(
            *status.notices,
            *_warnings(session, seen, status, is_whole=status.whole and not problems),
        ),
        agent_events=seen.events[-last:],
        fast_failover=tuple(_readiness(session, seen, status)) if healthy and real else (),
    )


def _problems(
    session: Session, seen: Seen, machines: Collection[str], down: Mapping[str, services.Down]
) -> Iterator[Finding]:
    reports = []
    for name, agent in seen.agents.items():
        # On a member that is down, what keeps it from taking over may be the cause.
        report = AgentReport(takeover_problems=agent.takeover_problems)
        if name in machines:
            failed = [service for service in down.get(name, ()) if service.state == FAILED]
            cause = (
                Cause(f"its {failed[0]}", hint=next_step(failed, session.file, name))
                if failed
                else None
            )
            report = replace(
                report, runs=agent.running is not False, errors=agent.errors, cause=cause
            )
        reports.append(MachineFacts(name, agent=report))
    yield from findings(Facts(tuple(reports), file=str(session.file)))


def _warnings(session: Session, seen: Seen, status: Status, *, is_whole: bool) -> list[Finding]:
    """What only the agents know: how fast a disk fills, and whether they could fail over."""
    subjects = {subject for each in status.findings for subject in (each.subject, *each.covers)}
    growth = (
        report
        for report in seen.reported
        if (report.finding.check, report.finding.severity) == (DISK, WARNING)
        if subjects.isdisjoint((report.finding.subject, report.finding.subject.rpartition(" ")[0]))
    )
    unready = (
        MachineFacts(name, agent=AgentReport(unready=agent.reason))
        for name, agent in seen.agents.items()
        if FAILOVER in agent.tasks and not agent.fast_failover and is_whole and not status.follows
    )
    return findings(Facts(tuple(unready), reported=tuple(growth), file=str(session.file)))


def _unseen_collations(session: Session, seen: Seen, status: Status) -> Iterator[Finding]:
    """An agent knows all databases of its server, also those for which `status` had no time."""
    for name, agent in seen.agents.items():
        keys = {finding.key for finding in status.findings if finding.machine == name}
        if agent.sorts_differently and UNSEEN_COLLATIONS in keys and COLLATIONS not in keys:
            yield sorts_differently(name, session.file)


def _readiness(session: Session, seen: Seen, status: Status) -> Iterator[str]:
    """A sentence for each cluster; a `Finding` unless its fast failover is ready."""
    notice = partial(Finding, check="fast_failover", severity=NOTICE)
    clusters = session.blueprint.timings if _may_fail_over(session) else ()
    for cluster in clusters:
        name = f"{cluster.scope}: " if len(clusters) > 1 else ""
        members = session.groups.patroni[cluster.scope].members
        if why := FOLLOWS if status.follows else obstacle(cluster.settings):
            yield notice(f"{name}no fast failover: {why}")
        elif not any(one in seen.agents for one in members):
            yield notice(f"{name}no fast failover yet: `pgstead up {session.file}` adds the agents")
        elif why := _unready(seen, members) or ("there is no leader" if status.leaderless else ""):
            yield notice(f"{name}fast failover is not ready: {why}")
        else:
            yield f"{name}{READY}"


def _unready(seen: Seen, machines: Iterable[str]) -> str:
    """What keeps these machines' agents from acting; each reason once."""
    found: dict[str, list[str]] = {}
    for name in machines:
        one = seen.agents.get(name)
        if one is None or not one.fast_failover:
            reason = one.reason if one else "it has no agent yet"
            found.setdefault(reason or "`pgstead up` has yet to switch it on", []).append(name)
    return "; ".join(f"{', '.join(names)}: {reason}" for reason, names in found.items())


# -- plan and timings


def _may_fail_over(session: Session) -> bool:
    return session.stack.platform.kind != "local"


def offered(session: Session, plan: Plan) -> Plan:
    """The plan, with what an existing cluster gains by its first agents."""
    recorded = {one.address: one.recorded for one in plan.pending if one.recorded}
    updated = {one.address for one in plan.pending if one.action is Action.UPDATE}
    told: dict[str, list[str]] = {}
    for cluster in session.blueprint.timings if recorded else ():
        names = list(session.groups.patroni[cluster.scope].members)
        made = [name for name in names if was_made(recorded.get(f"{MACHINE}.{name}"))]
        if not made or any(has_agent(session.state.recorded(), name) for name in names):
            continue
        if FAILOVER in tasks_of(session.machine(made[0])) and not obstacle(cluster.settings):
            address = f"{MACHINE}.{made[0]}"
            told[address] = [_offer(session, cluster, in_place=address in updated)]
    for reasons in (told, _new_senders(session, plan), _new_guards(session, plan)):
        plan = plan.with_reasons(reasons)
    return plan


def _new_guards(session: Session, plan: Plan) -> dict[str, list[str]]:
    """What the promotion guard is for, at the first existing member of a cluster that gets it."""
    key = f"file:{PRE_PROMOTE}"
    gaining = {
        change.address
        for change in plan.pending
        if key in change.changed and change.recorded and was_made(change.recorded)
        if key not in change.recorded.values
    }
    told = {}
    for cluster in session.blueprint.timings if gaining else ():
        replication = cluster.settings.replication
        members = (f"{MACHINE}.{name}" for name in session.groups.patroni[cluster.scope].members)
        first = next((address for address in members if address in gaining), None)
        if first and replication and replication.synchronous and replication.strict:
            told[first] = [GUARD_OFFER]
    return told


def _new_senders(session: Session, plan: Plan) -> dict[str, list[str]]:
    """Where alerts will come from, for the first existing machine that gets its agent."""
    alerts = session.stack.alerts
    for one in plan.pending if alerts else ():
        if (
            one.resource is not None
            and was_made(one.recorded)
            and f"service:{AGENT}" in one.changed
            and not has_agent(session.state.recorded(), one.name)
            and ALERTS_TASK in tasks_of(session.machine(one.name))
        ):
            how = "alerts.command runs on them, as postgres"
            how = how if alerts and alerts.command else "they must reach the URLs in alerts"
            words = f"the PostgreSQL machines send the alerts from now on, so {how}"
            return {one.address: [f"{words}; check that with `pgstead alerts test {session.file}`"]}
    return {}


def _offer(session: Session, cluster: ClusterTimings, *, in_place: bool) -> str:
    """A machine that pgstead cannot reach is replaced for any change."""
    settings = cluster.settings
    assert settings.agent is not None  # noqa: S101 - there is no obstacle
    assert settings.patroni is not None  # noqa: S101 - as above
    where = "cluster.postgres" if session.stack.cluster else "each patroni-server"
    cost = "; this needs no restart of PostgreSQL" if in_place else ""
    return (
        f"each member gets an agent, which replaces a leader that is silent for"
        f" {settings.agent.stall:g} s instead of {settings.patroni.ttl:g} s{cost}; to decline,"
        f" set `agent: {{failover: false}}` in {where}"
    )


def obstacles(session: Session) -> tuple[str, ...]:
    """For each cluster that could have fast failover on its platform: why not, if it has none."""
    clusters = session.blueprint.timings if _may_fail_over(session) else ()
    return tuple(filter(None, (without_fast_failover(session, one) for one in clusters)))


def without_fast_failover(session: Session, cluster: ClusterTimings) -> str:
    """Why the agents cannot fail over, and what a failure then costs; empty if they can.

    Only the agents know whether their hosts have a packet filter.
    """
    why, when = obstacle(cluster.settings), ""
    if not _may_fail_over(session):
        why = "the platform local has a sentinel instead"
    elif not why and session.is_unlocked:
        seen, members = look(session), session.groups.patroni[cluster.scope].members
        able = {name for name, one in seen.agents.items() if FAILOVER in one.tasks}
        why, when = _unready(seen, (name for name in members if name in able)), " now"
    if not why:
        return ""
    lack = f"{cluster.scope} has no fast failover by agents{when}: {why}."
    if TOO_FEW_STANDBYS in why:
        return f"{lack} If the leader's machine dies too, writes stop until a member is back."
    seconds = outage_of_a_dead_leader(cluster.settings)
    cost = "until it is back" if math.isinf(seconds) else f"for up to {seconds:g} s"
    return f"{lack} Without a sentinel, writes stop {cost} if the leader's machine dies."
