"""Check a stack: all members are asked in parallel, under one `deadline`.

What is not answered in time is a problem: the stack is healthy only if that was seen.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import cache, partial
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple, TypeVar

from pgstead import deadline
from pgstead.agent.alerts.checks import (
    CheckedServer,
    checks_failed,
    pooler_findings,
    server_findings,
    shown_name,
)
from pgstead.agent.alerts.news import LEADERLESS
from pgstead.agent.alerts.problems import CHECKS, IS_PAUSED, NO_STANDBY, Notice
from pgstead.agent.alerts.succession import leaderless_problem, waiting_problems
from pgstead.agent.certificates.presented import expiry_problems
from pgstead.agent.services.states import FAILED, next_step
from pgstead.clients import pgbouncer
from pgstead.clients.etcd import EtcdClient
from pgstead.clients.haproxy import HaproxyClient
from pgstead.clients.patroni import ClusterView
from pgstead.clients.postgres import Login, answers
from pgstead.clusters import balancer, certificates, condition, services, virtual_ip, work
from pgstead.clusters.condition import Condition, Problem, about
from pgstead.clusters.etcd.view import roles
from pgstead.clusters.groups import Groups, api, group, status_of, those_made, was_made
from pgstead.clusters.patroni.succession import read_awaited
from pgstead.clusters.postgres import problems as postgres_problems
from pgstead.clusters.postgres import provider as postgres
from pgstead.clusters.postgres import site_links
from pgstead.clusters.postgres.checks import Answers, Readers
from pgstead.clusters.servers import StackSummary, StackView
from pgstead.clusters.upgrades import versions
from pgstead.connection import host_port
from pgstead.deadline import Question
from pgstead.errors import ClientError, NotReady, PgsteadError
from pgstead.machine import Machine
from pgstead.membership import (
    POOLER,
    AlertSender,
    EtcdMember,
    LoadBalancer,
    PatroniMember,
    StandaloneServer,
    Watcher,
)
from pgstead.operations import agents, sentinel_events
from pgstead.operations.disks import disk_problems, missing_disk
from pgstead.operations.journal import Unreadable
from pgstead.operations.results import STANDBY_LEADER, MemberStatus, Status
from pgstead.operations.session import Session, state_is_silent
from pgstead.operations.switchover import NEVER, view_of
from pgstead.platforms.base import HasHosts, Platform
from pgstead.waiting import latest, wait

T = TypeVar("T")

PRIMARY = "primary"
"""HAProxy's proxy that must have exactly one server up."""

SERVING = 90.0
"""Seconds without progress in which running machines must become healthy members."""

_OUTDATED_SECONDS = 5.0

BETWEEN_LOOKS = 0.5
"""Seconds between two checks while waiting for a stack: each asks every member."""

_POWER_SECONDS = 5.0
"""For the platform to say whether a machine is on: `status --watch` asks that at every look."""

_TIMEOUT_SECONDS = 2.0
"""A question that took so long to fail has timed out; a refusal comes at once."""

_CLUSTER_SHARE = 0.4
"""Of the deadline, for a cluster to describe itself: its members are asked after that."""

_CAUSE_SHARE = 0.6
"""Of the time that is left, for a machine to say why it is down: other questions follow."""

SHOWN_EVENTS = 5
"""How many of the sentinel's latest events are shown, and how many of the agents'."""

_WITHOUT_API = (Watcher, AlertSender)

SILENT = "does not answer"
SHUT_OUT = "allow_from shuts this computer out"
STOPPED = "stopped"
MAINTENANCE = "in maintenance"
NO_WRITES = "takes no writes"
NO_SPACE = "no space"
NO_QUORUM = "etcd has no quorum, so there is no failover"
NO_DISK = "disk missing"
_HOST_IS_LATE = "no answer in time from its host or platform"
_AWAY = (STOPPED, MAINTENANCE, NO_DISK)

WHOLE = "the stack"
"""What the problem of a stopped stack is about."""


@dataclass(frozen=True, slots=True)
class Clusters:
    """What the clusters say about themselves; None, or empty, if nobody answers.

    `etcd` is the role of each etcd member, by machine.
    """

    patroni: ClusterView | None
    etcd: Mapping[str, str]


def status(session: Session, *, conditions: bool = True, earlier: Status | None = None) -> Status:
    """Every machine's role and health; with `conditions` also its disk, log, settings and checks.

    Without them it only says whether the stack works now, which it may do even with a full disk;
    or it repeats what an `earlier` look has found out about them. It answers by the caller's
    deadline, or within `deadline.SECONDS`. Raises `StateError` if the stack never came up, and
    `NoAnswer` if its state does not answer.
    """
    session.use_running()
    groups = group(session.machines, session.materials.server_passwords)
    look_once = partial(_status, session, groups, earlier, conditions=conditions)
    return deadline.in_time(look_once, partial(state_is_silent, session.file))


def _status(
    session: Session, groups: Groups, earlier: Status | None, *, conditions: bool
) -> Status:
    """All is asked at the start, so that a question that hangs takes no time from another."""
    known = {one.machine: one for one in earlier.members} if earlier else {}
    readers, previous, began = Readers(), session.materials.server_passwords, time.monotonic()
    real = conditions and session.platform.has_servers
    parts: dict[str, Question[Any]] = {}

    def ask(what: str, question: Callable[[], T]) -> Question[T]:
        parts[what] = Question(question)
        return parts[what]

    patroni = _ask_patroni(session.machines)
    own = ask("the state", lambda: tuple(_own(session)))
    events = ask("the sentinel's events", partial(sentinel_events.events, session, SHOWN_EVENTS))
    read = cut_off = reported = importing = sites = upgrade = settings = alerts = asking = None
    if real:
        read = ask("the servers' checks", partial(readers.read, groups, previous))
        cut_off = ask("the sentinel", partial(sentinel_events.without_etcd, session))
        importing = ask("the import", partial(_import, session))
        sites = ask(
            "the link to the other site",
            lambda: site_links.look(groups, patroni.answer_or(None), session.file),
        )
        settings = ask("roles and settings", partial(_settings, session, groups))
    if conditions:
        reported = ask("the agents", partial(agents.look, session))
        upgrade = ask("the way back from the upgrade", partial(_upgrade, session, groups))
        alerts = ask("the alerts", partial(_alerts, session))
        asking = Question(partial(_ask_versions, session))
    succession = Question(partial(read_awaited, groups)) if real else None
    holders = virtual_ip.Holders(session.platform, session.machines if real else ())
    seen = _look(_made(session), groups, patroni, known, conditions=conditions, causes=conditions)
    seen = _with_hosts(_planned(_resting(seen, session.resting), session), session)
    writes_wait = Question(partial(_writes_wait, session.machines, seen.patroni, seen.members))
    running = [one.machine for one in seen.members if one.healthy]
    wrong = () if conditions else _why_nobody_leads(session, groups, seen)
    found: list[Problem] = []
    if read:
        answers = readers.again(read.answer_or({}), groups, previous, running)
        found = checked(seen.members, answers, session.file)
    if settings:
        wrong, late = settings.answer_or(((), ()))
        found += _late_servers([name for name in late if name in running], found, session.file)
    if cut_off:
        found += _cut_off_sentinels(cut_off.answer_or({}), seen.members, session.file)
    sending, unsent = alerts.answer_or(("", ())) if alerts else ("", ())
    links, apart = sites.answer_or(((), ())) if sites else ((), ())
    imports = importing.answer_or(()) if importing else ()
    stuck = (one for one in imports if isinstance(one, Problem))
    virtual_ips, misplaced = _virtual_ips(holders, seen, session.file)
    lasting = (*apart, *_failing(found, wrong), *seen.expiring, *wrong, *seen.overdue, *unsent)
    lasting += (*misplaced, *stuck, *seen.unanswered, *_unanswered(parts))
    programs, unchecked = versions.answers(asking.answer_or({}) if asking else {}, running)
    awaited = _awaited(seen, succession, earlier)
    now = Status(
        session.stack.name,
        session.platform.kind,
        _with_site_lag(seen.members, links),
        (*own.answer_or(()), *seen.problems, *waiting_problems(awaited, session.file), *lasting),
        events.answer_or(()),
        seen.backups,
        sending,
        versions.sentences(programs),
        lasting,
        writes_wait.answer_or(late=False),
        upgrade.answer_or(()) if upgrade else (),
        _postgresql_versions(programs),
        notices=(*(one for one in found if isinstance(one, Notice)), *unchecked),
        sites=links,
        imports=tuple(one for one in imports if not isinstance(one, Problem)),
        awaited=awaited,
        virtual_ips=virtual_ips,
    )
    if reported and reported.is_answered():
        now = _with_agents(session, now, reported.answer(), began)
    return now if earlier is None else _with_earlier(now, earlier)


def _with_agents(session: Session, now: Status, reports: agents.Seen, began: float) -> Status:
    """A slow look asks the agents again: what held it up may be a fault that they see by now."""
    if now.whole and time.monotonic() - began > _OUTDATED_SECONDS:
        reports = Question(partial(agents.look, session)).answer_or(reports)
    return agents.added(session, now, reports, SHOWN_EVENTS)


def _with_hosts(seen: Seen, session: Session) -> Seen:
    """What was seen, with each machine's host. A stack's only hypervisor is not worth naming."""
    if session.platform.kind == "local":
        return seen
    places = (one.place for one in session.state.recorded().values())
    hosts = {place.get("machine"): str(place["host"]) for place in places if "host" in place}
    if len(set(hosts.values())) == 1 and not isinstance(session.platform, HasHosts):
        return seen
    members = (replace(one, host=hosts.get(one.machine, "")) for one in seen.members)
    return replace(seen, members=tuple(members))


def _virtual_ips(
    holders: virtual_ip.Holders, seen: Seen, file: Path
) -> tuple[tuple[virtual_ip.VirtualIp, ...], tuple[str, ...]]:
    """Who holds each virtual address, and what is wrong with that; nothing of a stopped stack."""
    if WHOLE in map(about, seen.problems):
        return (), ()
    found = holders.answer(
        {one.machine: one.host for one in seen.members if one.host},
        off=[one.machine for one in seen.members if one.state in _AWAY],
        late=[one.machine for one in seen.members if one.reason == _HOST_IS_LATE],
    )
    healthy = [one.machine for one in seen.members if one.healthy]
    return found, (*virtual_ip.problems(found), *holders.keepalived_problems(healthy, file))


def _why_nobody_leads(session: Session, groups: Groups, seen: Seen) -> tuple[str, ...]:
    if seen.patroni is None or seen.patroni.leader is not None:
        return ()
    return Question(lambda: tuple(_refused_logins(session, groups))).answer_or(())


def _failing(found: Iterable[Problem], wrong: Iterable[str]) -> list[Problem]:
    """The findings that are no notices, and are not among what is `wrong` already."""
    told = set(map(about, wrong))  # a role of the stack file, whose password `up` repairs
    return [
        finding
        for finding in found
        if not isinstance(finding, Notice) and about(finding).split(" ", 2)[-1] not in told
    ]


def _postgresql_versions(programs: Mapping[str, Iterable[versions.Program]]) -> tuple[str, ...]:
    everywhere = (program for of_machine in programs.values() for program in of_machine)
    runs = {program.runs for program in everywhere if program.name == versions.POSTGRESQL}
    return tuple(sorted(filter(None, runs)))


def _unanswered(parts: Mapping[str, Question[Any] | None]) -> tuple[Problem, ...]:
    """A problem for each of these questions that was asked, and is not answered in time."""
    return tuple(
        _unchecked(what) for what, part in parts.items() if part and not part.is_answered()
    )


def _unchecked(what: str) -> Problem:
    return Problem(f"{what} could not be checked: no answer in time", f"unchecked {what}")


def _late_servers(machines: Iterable[str], found: Iterable[Problem], file: Path) -> list[Problem]:
    """Servers that are said to run and hang in a query, unless their checks have failed too."""
    told = set(map(about, found))
    return [
        Problem(
            f"{name}: PostgreSQL runs, but did not answer a query in time; see"
            f" `pgstead logs {file} {name}`",
            f"{name} {CHECKS}",
        )
        for name in machines
        if f"{name} {CHECKS}" not in told
    ]


def _awaited(
    seen: Seen, succession: Question[tuple[str, ...]] | None, earlier: Status | None
) -> tuple[str, ...]:
    """The members that a cluster without a leader waits for."""
    if LEADERLESS not in map(about, seen.problems):
        return ()
    return succession.answer_or(()) if succession else earlier.awaited if earlier else ()


def _cut_off_sentinels(
    reasons: Mapping[str, str], members: Collection[MemberStatus], file: Path
) -> Iterable[Problem]:
    """Sentinels that cannot use etcd although all members are healthy, etcd's among them."""
    for name, reason in reasons.items() if all(member.healthy for member in members) else ():
        words = f"{name} runs, but cannot use etcd, so it would replace no leader: {reason}"
        yield Problem(f"{words}; see `pgstead plan {file}`", f"{name} etcd")


def _with_site_lag(
    members: Iterable[MemberStatus], links: Iterable[site_links.SiteLink]
) -> tuple[MemberStatus, ...]:
    lag = next((one.lag for one in links if one.follows), None)
    return tuple(replace(one, lag=lag) if one.role == STANDBY_LEADER else one for one in members)


def checked(members: Iterable[MemberStatus], answers: Answers, file: Path) -> list[Problem]:
    """The problems and notices of the servers that gave these `answers`, and of the poolers."""
    found: list[Problem] = []
    for member in members:
        name, said = member.machine, answers.get(member.machine)
        if isinstance(said, str):
            found.append(checks_failed(name, said, file))
        elif said is not None:
            disks = member.condition.disks if member.condition else ()
            free = min((one.free for one in disks), default=None)
            found += server_findings(CheckedServer(name, said, file, free))
        if pools := member.pools:
            found += pooler_findings(name, pools.each, pools.most, file, pools.waits)
    return found


class _View(NamedTuple):
    """Implements `StackView`."""

    file: Path
    stack: StackSummary
    platform: Platform
    machines: tuple[Machine, ...]


def _made(session: Session) -> StackView:
    """The stack without connection poolers that are only in its file so far."""
    recorded = cache(session.state.recorded)  # once, and not at all without a pooler

    def made(machine: Machine) -> Machine:
        member = machine.membership
        if not isinstance(member, LoadBalancer | StandaloneServer) or member.pooler_port is None:
            return machine
        known = recorded().get(f"machine.{machine.name}")
        values = known.values if known else {}
        services = {key for key, value in values.items() if key.startswith("service:") and value}
        if services and "service:pgbouncer" not in services:
            return replace(machine, membership=replace(member, pooler_port=None))
        return machine

    return _View(session.file, session.stack, session.platform, tuple(map(made, session.machines)))


def _with_earlier(now: Status, earlier: Status) -> Status:
    """What was seen now, with an earlier look's settings, backups, versions and agents."""
    known = {one.machine: one.agent for one in earlier.members if one.healthy}
    links = tuple(one for one in earlier.sites if one.follows == now.follows)
    return replace(
        now,
        members=tuple(
            replace(one, agent=known.get(one.machine)) if one.healthy else one
            for one in _with_site_lag(now.members, links)
        ),
        sites=links,
        agent_events=earlier.agent_events,
        fast_failover=() if now.leaderless and not earlier.leaderless else earlier.fast_failover,
        problems=(*dict.fromkeys((*now.problems, *earlier.lasting)),),
        backups=earlier.backups,
        alerts=earlier.alerts,
        versions=earlier.versions,
        lasting=earlier.lasting,
        upgrade=earlier.upgrade,
        postgresql=earlier.postgresql,
        notices=earlier.notices,
        imports=earlier.imports,
        virtual_ips=earlier.virtual_ips,
    )


def _import(session: Session) -> tuple[str, ...]:
    if not session.importing.exists():
        return ()
    from pgstead.operations.imports.progress import progress  # noqa: PLC0415 - start-up time

    with suppress(Unreadable):  # `_own` names it
        return progress(session)
    return ()


def _upgrade(session: Session, groups: Groups) -> tuple[str, ...]:
    """Whether a major upgrade is running, and whether a rollback is possible."""
    if session.upgrading.exists() and not session.is_idle:
        return (
            "`pgstead upgrade` is running: queries may be slow until it has gathered statistics",
        )
    if not session.platform.has_servers or not any(one.fallback for one in session.machines):
        return ()
    from pgstead.clusters.upgrades import fallback  # noqa: PLC0415 - only for stacks that want one

    found = (fallback.look(session.platform, one.members) for one in groups.patroni.values())
    return tuple(str(one) for one in found if one)


def older_versions(session: Session) -> tuple[str, ...]:
    """Servers that do not run the newest version that their machine knows of, in sentences.

    Machines that did not answer in time are named as well.
    """
    asked = _ask_versions(session)
    awaited = asked.keys() - session.resting.keys()
    late = [name for name in awaited if not asked[name].is_answered()]
    programs, unchecked = versions.answers(asked, late)
    return (*versions.sentences(programs), *unchecked)


def _ask_versions(session: Session) -> versions.Asked:
    made = those_made((one.name for one in session.machines), session.state.recorded())
    machines = [one for one in session.machines if one.name in made]
    return versions.ask(session.platform, machines, session.facts.versions)


@dataclass(frozen=True, slots=True)
class Seen:
    """One look at a stack.

    `patroni` is None if none of its members answers. `problems` are those of the members, and if
    they were asked for, of the machines' conditions; `overdue` are those of the backups, of which
    `backups` has a sentence each, and `expiring` those of the certificates. `unanswered` says what
    could not be checked by the caller's deadline.
    """

    members: tuple[MemberStatus, ...]
    patroni: ClusterView | None
    problems: tuple[str, ...]
    backups: tuple[str, ...] = ()
    overdue: tuple[str, ...] = ()
    expiring: tuple[str, ...] = ()
    unanswered: tuple[str, ...] = ()


def look(
    view: StackView,
    groups: Groups,
    *,
    conditions: bool = True,
    known: Mapping[str, MemberStatus] = MappingProxyType({}),
) -> Seen:
    """Ask all members of a stack, whose machines form these `groups`.

    From those that are `known` it takes what is slow to find out: conditions and certificates, if
    it does not look at them, and whether a machine without an API is on.
    """
    return _look(view, groups, _ask_patroni(view.machines), known, conditions=conditions)


def _ask_patroni(machines: Iterable[Machine]) -> Question[ClusterView | None]:
    return Question(partial(_view, machines), share=_CLUSTER_SHARE)


def _look(
    view: StackView,
    groups: Groups,
    patroni: Question[ClusterView | None],
    known: Mapping[str, MemberStatus],
    *,
    conditions: bool,
    causes: bool = True,
) -> Seen:
    """Without `causes`, a machine that is down has the services that are `known` to be down."""
    real = conditions and view.platform.has_servers
    backups = Question(partial(_backups, view)) if conditions else None
    inside = condition.ask(view.platform, view.machines if conditions else ())
    presenting = Question(partial(certificates.look, view.machines if real else ()))
    etcd = Question(partial(_etcd_roles, groups), share=_CLUSTER_SHARE)
    trouble = Question(view.platform.trouble)
    unfit = Question(lambda: _without_watchdog(view.machines, patroni.answer_or(None)))

    def member(machine: Machine) -> MemberStatus:
        before = known.get(machine.name)
        if before and isinstance(machine.membership, _WITHOUT_API):
            return before
        is_etcd = isinstance(machine.membership, EtcdMember)
        clusters = (
            Clusters(None, etcd.answer_or({})) if is_etcd else Clusters(patroni.answer_or(None), {})
        )
        began = time.monotonic()
        seen = Question(partial(_asked, machine, clusters, view)).answer_or(_silent(machine))
        waited = time.monotonic() - began
        if not seen.healthy or isinstance(machine.membership, _WITHOUT_API):
            seen = _with_power(seen, view, inside.get(machine.name))
        if conditions or (before is not None and before.state == NO_DISK):
            seen = _with_disk(seen, machine, view)
        if seen.healthy or seen.state == NO_DISK or seen.reason == _HOST_IS_LATE:
            return seen
        down = before.services_down if before else ()
        if causes:
            asking = partial(services.down_on, view.platform, machine)
            down = Question(asking, share=_CAUSE_SHARE).answer_or(())
        return _with_cause(seen, down, waited)

    asked = [(machine, Question(partial(member, machine))) for machine in view.machines]
    answered = [question.answer_or(_silent(machine)) for machine, question in asked]
    found = {name: one.condition for name, one in known.items()}
    reached = inside.keys() - {one.machine for one in answered if one.reason == _HOST_IS_LATE}
    found |= {name: now for name in reached if (now := inside[name].answer_or(None))}
    presented = presenting.answer_or({})
    ends = {name: one.certificate_expires for name, one in known.items()}
    ends |= {name: datetime.fromtimestamp(valid.ends, UTC) for name, valid in presented.items()}
    members = tuple(
        replace(one, condition=found.get(one.machine), certificate_expires=ends.get(one.machine))
        for one in answered
    )
    cluster = patroni.answer_or(None)
    problems = tuple(_problems(view, cluster, members, trouble.answer_or(""), unfit.answer_or(())))
    told, overdue = backups.answer_or(((), ())) if backups else ((), ())
    expiring = tuple(expiry_problems(presented, view.file))
    parts: dict[str, Question[Any] | None] = {
        "the platform": trouble,
        "the backups": backups,
        "the certificates": presenting,
        **{
            f"the disks and log of {m.machine}": inside.get(m.machine) for m in members if m.healthy
        },
    }
    return Seen(members, cluster, problems, told, overdue, expiring, _unanswered(parts))


def _backups(view: StackView) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """How the stack's backups are, a sentence each, and what is wrong with them."""
    if view.stack.backup is None or not view.platform.has_servers:
        return (), ()
    from pgstead.clusters.backups import catalog  # noqa: PLC0415 - only for stacks that have some

    return catalog.condition(view)


def _alerts(session: Session) -> tuple[str, tuple[str, ...]]:
    """When the last alert was sent, in words, and why none can be sent now."""
    if session.stack.alerts is None or not session.platform.has_servers:
        return "", ()
    from pgstead.operations import alerts  # noqa: PLC0415 - only for stacks that have some

    return alerts.condition(session)


def _resting(seen: Seen, machines: Mapping[str, str]) -> Seen:
    """What was seen, with one problem for each host in maintenance in place of its machines'."""
    off = {one.machine for one in seen.members if one.machine in machines and not one.healthy}
    members = tuple(
        replace(one, state=MAINTENANCE, lag=None, reason="", services_down=())
        if one.machine in off
        else one
        for one in seen.members
    )
    others = tuple(one for one in seen.problems if about(one) not in off)
    return replace(seen, members=members, problems=others)


def _planned(seen: Seen, session: Session) -> Seen:
    """What was seen, where machines that `up` has yet to create are not just called stopped."""
    if not any(member.state == STOPPED for member in seen.members):
        return seen
    recorded = session.state.recorded()
    new = {one.machine for one in seen.members if f"machine.{one.machine}" not in recorded}
    words = f"not created yet; `pgstead up {session.file}` does that"
    problems = (
        Problem(f"{about(one)}: {words}", about(one)) if about(one) in new else one
        for one in seen.problems
    )
    return replace(seen, problems=tuple(problems))


def _own(session: Session) -> Iterable[str]:
    """Problems that only the state knows."""
    for host, noted in session.state.maintenance().items():
        yield (
            f"host {host} is in maintenance since {noted['since']}; when it is done, run"
            f" `pgstead maintenance {session.file} {host} --end`"
        )
    yield from session.of_another
    if session.left_broken:
        yield f"a killed drill left something broken; `pgstead up {session.file}` repairs it"
    for refused in session.unfinished.values():
        if isinstance(refused, Unreadable) or session.is_idle:
            yield f"{refused.message}; {refused.hint}"
    if session.filling.exists() and session.is_idle:
        words = f"{session.stack.name} does not have all of its data from the backups yet"
        yield f"{words}; `pgstead restore {session.file}` brings it"


def status_once_whole(session: Session, seconds: float) -> Status:
    """The status once the stack is healthy, or after so many seconds.

    After a look that took most of its time, the next has twice as much: the stack may be slow.
    Raises `StateError` if the stack never came up.
    """
    allowed, end = deadline.SECONDS, time.monotonic() + seconds + deadline.SECONDS

    def look_once() -> Status:
        nonlocal allowed
        with deadline.within(min(allowed, end - time.monotonic())):
            seen = status(session)
            if deadline.left() < allowed / 2:
                allowed *= 2
        return seen

    return latest(
        look_once,
        lambda seen: seen.whole,
        deadline=seconds,
        interval=(BETWEEN_LOOKS, BETWEEN_LOOKS),
        what="the stack to be healthy" if seconds else "all machines to answer",
    )


def await_serving(session: Session, names: Collection[str]) -> None:
    """Wait until the stack is healthy; if other machines are not, until these ones are.

    If others are stopped, do not wait, since these may depend on them. Raises `NotReady`.
    """
    seen: list[Status] = []

    def serve() -> bool:
        seen[:] = [status(session, conditions=False)]
        others = [one for one in seen[0].members if one.machine not in names]
        if all(one.healthy for one in others):
            return seen[0].whole
        named = (one for one in seen[0].members if one.machine in names)
        return any(one.state in _AWAY for one in others) or all(one.healthy for one in named)

    wait(
        serve,
        deadline=SERVING,
        what="the stack to be healthy",
        error=lambda: _why(session, seen),
        progress=work.of_groups(group(session.machines, platform=session.platform)),
    )


def _why(session: Session, seen: Collection[Status]) -> str:
    """What is wrong, with the services that are down, or else PostgreSQL's last log messages."""
    ill = [session.machine(one.machine) for each in seen for one in each.members if not one.healthy]
    causes = services.down_in(session.platform, ill)
    problems = [
        f"{problem} ({services.in_words(causes[name])})"
        if (name := about(problem)) in causes
        else problem
        for each in seen
        for problem in each.problems
    ]
    members = (one.name for one in ill if isinstance(one.membership, PatroniMember))
    down = [name for name in members if name not in causes]
    if any(each.leaderless for each in seen):
        groups = group(session.machines, session.materials.server_passwords)
        problems += waiting_problems(read_awaited(groups), session.file)
    words = condition.last_words(session.platform, down)
    return "; ".join(filter(None, (*problems, words)))


def _settings(session: Session, groups: Groups) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Roles that are shut out, refused settings, and lost slots.

    It also gives the machines whose server did not answer in time.
    """
    previous = session.materials.server_passwords
    found: list[str] = []
    late: list[str] = []
    asked = {
        address: Question(partial(postgres_problems.look, target, previous))
        for address, target in postgres.targets(groups).items()
    }
    for address, question in asked.items():
        seen = question.answer()
        found += (*_shut_out(session, address, seen.shut_out), *seen.others)
        late += seen.late
        if seen.lacks_settings:
            found.append(_unchecked(f"the settings and slots of {address.partition('.')[2]}"))
    return (*found, *session.lost_slots), tuple(late)


def _refused_logins(session: Session, groups: Groups) -> Iterable[str]:
    """A reason why nobody leads: Patroni cannot log in."""
    for address, target in postgres.targets(groups).items():
        if denied := postgres.shut_out(target, session.materials.server_passwords):
            yield from _shut_out(session, address, {target.access.superuser.name: denied.message})


def _shut_out(session: Session, address: str, reasons: Mapping[str, str]) -> Iterable[str]:
    """Roles that cannot log in, in words; not those of servers that are still being made."""
    if reasons and was_made(session.state.recorded().get(address)):
        for role, why in reasons.items():
            words = f"role {role}: {why}; `pgstead up {session.file}` repairs this"
            yield Problem(words, f"password of {shown_name(role)}")


def _view(machines: Iterable[Machine]) -> ClusterView | None:
    members = [m.membership for m in machines]
    patroni = [m for m in members if isinstance(m, PatroniMember)]
    try:
        return view_of(patroni) if patroni else None
    except NotReady:
        return None


def _etcd_roles(groups: Groups) -> dict[str, str]:
    """Each etcd member's role, as far as its cluster answers."""
    found: dict[str, str] = {}
    for cluster in groups.etcd.values():
        with suppress(ClientError):
            found.update(roles(cluster))
    return found


def _silent(machine: Machine) -> MemberStatus:
    """A member whose server has not said by the deadline how it is."""
    member, role, address = machine.membership, "", ""
    if isinstance(member, EtcdMember):
        role, address = "etcd", host_port(member.address, member.client_port)
    elif isinstance(member, PatroniMember | LoadBalancer | StandaloneServer):
        roles = {PatroniMember: "patroni", LoadBalancer: "load balancer"}
        role, address = (
            roles.get(type(member), "standalone"),
            host_port(member.address, member.port),
        )
    return MemberStatus(machine.name, role, SILENT, address, healthy=False)


def _with_power(
    seen: MemberStatus, view: StackView, inside: Question[Condition | None] | None
) -> MemberStatus:
    """A member as stopped, if its machine is off."""
    if inside is not None:  # the processes of that question would make the machine look on
        inside.is_done_within(min(condition.SECONDS, deadline.left() / 2))
    seconds = _POWER_SECONDS if deadline.is_set() else math.inf
    try:
        power = Question(partial(view.platform.power, seen.machine), seconds).answer_or(None)
    except PgsteadError as error:  # unknown: assume that it is on
        return replace(seen, reason=error.message)
    if power is None:
        return replace(seen, healthy=False, reason=_HOST_IS_LATE)
    return seen if power.on else replace(seen, state=STOPPED, lag=None, healthy=False)


def _with_disk(seen: MemberStatus, machine: Machine, view: StackView) -> MemberStatus:
    """A member that is down, with its missing disk as the reason if it has one."""
    if seen.healthy or seen.reason == _HOST_IS_LATE:
        return seen
    reason = Question(partial(missing_disk, view.platform, machine)).answer_or("")
    return replace(seen, state=NO_DISK, lag=None, reason=reason) if reason else seen


def _with_cause(seen: MemberStatus, down: services.Down, waited: float) -> MemberStatus:
    """A member that is not healthy, with its services that are down, or how long it was silent."""
    if seen.state == STOPPED and not any(one.state == FAILED for one in down):
        return seen
    if down:  # a service that keeps failing has no process most of the time
        state = SILENT if seen.state == STOPPED else seen.state
        return replace(seen, state=state, reason=services.in_words(down), services_down=down)
    if SILENT in seen.state and not seen.reason and waited >= _TIMEOUT_SECONDS:
        return replace(seen, reason=f"no answer within {waited:.0f} s")
    return seen


def _asked(machine: Machine, clusters: Clusters, view: StackView) -> MemberStatus:
    member = machine.membership
    if isinstance(member, EtcdMember):
        return _etcd(machine, member, clusters.etcd.get(machine.name, ""))
    if isinstance(member, PatroniMember):
        return _patroni(machine, member, clusters.patroni)
    if isinstance(member, LoadBalancer):
        follows = clusters.patroni is not None and clusters.patroni.follows
        return _balancer(machine, member, view, STANDBY_LEADER if follows else "leader")
    if isinstance(member, Watcher):
        return MemberStatus(machine.name, "sentinel", "running", "")
    if isinstance(member, AlertSender):
        return MemberStatus(machine.name, "alerts", "running", "")
    return _standalone(machine, member)


def _etcd(machine: Machine, member: EtcdMember, role: str) -> MemberStatus:
    """An etcd member: unhealthy if it does not answer or has no leader; needs no login."""
    client = EtcdClient([(member.address, member.client_port)], member.operator)
    health = client.health(member.address, member.client_port)
    return MemberStatus(
        machine.name,
        f"etcd {role}".rstrip(),
        "healthy" if health.ok else NO_SPACE if health.no_space else "unhealthy",
        host_port(member.address, member.client_port),
        healthy=health.ok,
        reason=health.reason if health.alarmed else "",
    )


def _patroni(machine: Machine, member: PatroniMember, view: ClusterView | None) -> MemberStatus:
    """A Patroni member, as its cluster sees it.

    The member itself must answer, too: the cluster still lists one that died a moment ago as
    healthy. It also lists whoever holds the lock as a running leader, before its promotion has
    ended and after it has stepped down. Only without etcd does a member's own state matter, which
    takes Patroni seconds to tell while PostgreSQL is down.
    """
    listed = view.member(member.name) if view else None
    own = None if listed else status_of(member)
    seen = listed if listed and api(member).answers() else None
    if seen and seen.role == "leader" and seen.serves and not api(member).leads():
        seen = replace(seen, state=NO_WRITES)
    alone = f"{own.state}, without etcd" if own else SILENT
    return MemberStatus(
        machine.name,
        seen.role.replace("_", " ") if seen else own.role if own else "patroni",
        seen.state if seen else alone,
        host_port(member.address, member.port),
        lag=seen.lag if seen else None,
        timeline=seen.timeline if seen else None,
        pending_restart=bool(seen and seen.pending_restart),
        healthy=bool(seen and seen.serves),
        reason="it does not stream" if seen and seen.state == "running" and not seen.serves else "",
        never_leads=bool(listed.tags.get(NEVER)) if listed else member.never_leads,
    )


def _balancer(
    machine: Machine, member: LoadBalancer, view: StackView, leader: str = "leader"
) -> MemberStatus:
    """A load balancer; where its `allow_from` shuts us out, it is asked on its machine."""
    state, healthy, up, pools = "running", True, 0, None
    closed = balancer.shut_out(member) is not None
    if member.statistics_port:
        proxy = HaproxyClient(member.address, member.statistics_port, member.operator)
        try:
            servers, closed = proxy.servers(), False
        except ClientError:
            servers = balancer.servers(view.platform, machine.name) if member.allow_from else ()
            closed = closed or bool(servers)
        up = sum(server.up for server in servers if server.proxy == PRIMARY)
        healthy = up == 1
        state = (
            f"to the {leader}" if healthy else f"{up} servers take writes" if servers else SILENT
        )
    if member.pooler_port is not None:
        place = (member.address, member.pooler_port, POOLER, member.pooler_password)
        try:
            pools = pgbouncer.pools(Login(*place, member.operator.ca))
            state = f"{state}; {pools}"
        except ClientError:
            if not closed:
                state, healthy = "its connection pooler does not answer", False
    if closed and healthy:
        state = f"{state}; {SHUT_OUT}"
    address = host_port(member.address, member.port)
    return MemberStatus(
        machine.name,
        "load balancer",
        state,
        address,
        healthy=healthy,
        reason=SHUT_OUT if closed and not healthy else "",
        primaries=up,
        pools=pools,
    )


def _standalone(machine: Machine, member: StandaloneServer) -> MemberStatus:
    role = member.access.superuser
    taken = answers(Login(member.address, member.port, role.name, role.password, member.ca))
    state, pools = "running" if taken else SILENT, None
    if taken and member.pooler_port is not None:
        login = Login(member.address, member.pooler_port, POOLER, member.pooler_password, member.ca)
        try:
            pools = pgbouncer.pools(login)
            state = f"{state}; {pools}"
        except ClientError:
            state, taken = "its connection pooler does not answer", False
    return MemberStatus(
        machine.name,
        "standalone",
        state,
        host_port(member.address, member.port),
        healthy=taken,
        pools=pools,
    )


def _problems(
    view: StackView,
    patroni: ClusterView | None,
    members: tuple[MemberStatus, ...],
    trouble: str,
    without_watchdog: Sequence[str],
) -> Iterable[str]:
    if all(member.state == STOPPED for member in members):
        yield Problem(f"the stack is stopped; start it with `pgstead start {view.file}`", WHOLE)
        return
    if trouble:
        yield Problem(f"{trouble}; `pgstead up {view.file}` repairs this", "platform")
    missing = {one.machine: one.reason for one in members if one.state == NO_DISK}
    yield from (Problem(words, first) for first, words in disk_problems(missing).items())
    stranded = _without_quorum(view.machines, members)
    for member in members:
        if not member.healthy and member.state != NO_DISK:
            why = member.reason or (NO_QUORUM if member.machine in stranded else "")
            reason = f" ({why})" if why else ""
            if member.services_down:
                reason += f"; {next_step(member.services_down, view.file, member.machine)}"
            yield Problem(f"{member.machine}: {member.state}{reason}", member.machine)
    yield from alike(members, lambda one, seen: seen.troubles(healthy=one.healthy))
    if patroni is None:
        return
    if patroni.leader is None or any(member.state == NO_WRITES for member in members):
        yield leaderless_problem(without_watchdog)
    if patroni.paused:
        yield IS_PAUSED
    synchronous = _set(view.machines, "synchronous_mode") and not patroni.follows
    if synchronous and not any(member.is_synchronous for member in patroni.members):
        yield NO_STANDBY


def _without_watchdog(machines: Iterable[Machine], cluster: ClusterView | None) -> Sequence[str]:
    """Of a cluster without a leader. Members without PostgreSQL would take seconds to answer."""
    listed = cluster.members if cluster and cluster.leader is None else ()
    running = {one.name for one in listed if one.state == "running" and not one.tags.get(NEVER)}
    asked = {
        one.name: Question(partial(status_of, one.membership))
        for one in machines
        if isinstance(one.membership, PatroniMember) and one.membership.name in running
    }
    answers = {name: question.answer_or(None) for name, question in asked.items()}
    return [name for name, own in answers.items() if own and own.watchdog_failed]


def _without_quorum(machines: Iterable[Machine], seen: Iterable[MemberStatus]) -> set[str]:
    """The etcd members that run, in clusters of which no member is healthy."""
    states = {one.machine: one.state for one in seen}
    clusters = (
        {name: states.get(name) for name in one.members} for one in group(machines).etcd.values()
    )
    return {
        name
        for cluster in clusters
        if {"healthy", NO_SPACE}.isdisjoint(cluster.values())
        for name, state in cluster.items()
        if state not in _AWAY
    }


def alike(
    members: Iterable[MemberStatus], troubles: Callable[[MemberStatus, Condition], Iterable[str]]
) -> Iterable[str]:
    """Troubles with disks, memory and servers; only once for machines that share a disk."""
    found: dict[str, list[str]] = {}
    for member in members:
        if member.condition and member.state not in (STOPPED, NO_DISK):
            for trouble in troubles(member, member.condition):
                found.setdefault(trouble, []).append(member.machine)
    for trouble, machines in found.items():
        yield Problem(f"{', '.join(machines)}: {trouble}", f"{machines[0]} {about(trouble)}")


def _writes_wait(
    machines: Collection[Machine], patroni: ClusterView | None, seen: Iterable[MemberStatus]
) -> bool:
    """Whether there is a leader in strict mode, and nobody to confirm what it writes."""
    if patroni is None or patroni.leader is None or patroni.follows:
        return False
    strict = _set(machines, "synchronous_mode") and _set(machines, "synchronous_mode_strict")
    if not strict or any(one.serves for one in patroni.members if not one.is_leader):
        return False
    # Without a standby, Patroni lets any client confirm, such as a copy that is being made. It
    # also lists a standby as streaming only seconds after that has begun to confirm. The leader,
    # in turn, goes on listing one that has died.
    answering = {one.machine for one in seen if one.state not in (SILENT, *_AWAY)}
    members = {
        one.name: one.membership for one in machines if isinstance(one.membership, PatroniMember)
    }
    gone = {one.name for machine, one in members.items() if machine not in answering}
    leads = next((one for one in members.values() if one.name == patroni.leader.name), None)
    leader = status_of(leads) if leads else None
    return leader is None or gone.issuperset(leader.confirmed_by)


def _set(machines: Iterable[Machine], setting: str) -> bool:
    """Whether a Patroni cluster among these machines has this setting."""
    return any(
        machine.membership.settings.get(setting)
        for machine in machines
        if isinstance(machine.membership, PatroniMember)
    )
