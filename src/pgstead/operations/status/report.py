"""The whole status of a stack: its members, and what the state, agents and servers add."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from pgstead import deadline
from pgstead.agent.health.checks import shown_name
from pgstead.agent.health.clusters import waiting_problems
from pgstead.agent.health.facts import Cause, Facts, MachineFacts
from pgstead.agent.health.finding import (
    LEADERLESS,
    PASSWORD,
    PROBLEM,
    STACK_STOPPED,
    UNCHECKED,
    Finding,
)
from pgstead.agent.health.problems import lost_words
from pgstead.agent.health.records import recorded
from pgstead.agent.health.rules import findings
from pgstead.agent.health.verdicts import STOPPED
from pgstead.agent.patroni.lost_slots import BY_DROP
from pgstead.clusters import virtual_ip
from pgstead.clusters.groups import Groups, those_made, was_made
from pgstead.clusters.patroni.succession import read_awaited
from pgstead.clusters.postgres import problems as postgres_problems
from pgstead.clusters.postgres import provider as postgres
from pgstead.clusters.postgres import site_links
from pgstead.clusters.postgres.checks import Readers
from pgstead.clusters.postgres.extensions import dropped_slots
from pgstead.clusters.servers import StackSummary, StackView
from pgstead.clusters.upgrades import versions
from pgstead.deadline import Question
from pgstead.machine import Machine
from pgstead.membership import LoadBalancer, StandaloneServer
from pgstead.operations.availability import agents
from pgstead.operations.common.results import STANDBY_LEADER, MemberStatus, Status
from pgstead.operations.session import RESTORE, Session, state_is_silent
from pgstead.operations.state.journal import Unreadable
from pgstead.operations.status import sentinel_events
from pgstead.operations.status.earlier_file import for_earlier_file
from pgstead.operations.status.facts import with_insides, writes_are_waiting
from pgstead.operations.status.members import AWAY, HOST_IS_LATE, MAINTENANCE
from pgstead.operations.status.state_copies import lagging_copies
from pgstead.operations.status.survey import (
    Seen,
    Views,
    ask_patroni,
    judged,
    survey,
    unanswered_problems,
    unchecked_problem,
)
from pgstead.platforms.base import HasHosts, Platform
from pgstead.spec.backup import limits_by_repository

if TYPE_CHECKING:
    from pgstead.operations.backups.restore_plan import Restoring

_OUTDATED_SECONDS = 5.0
SHOWN_EVENTS = 5
"""How many of the sentinel's latest events are shown, and how many of the agents'."""


def status(session: Session, *, conditions: bool = True, earlier: Status | None = None) -> Status:
    """Every machine's role and health; with `conditions` also its disk, log, settings and checks.

    Without them it only says whether the stack works now, which it may do even with a full disk,
    and takes the rest from an `earlier` status. It answers by the caller's deadline, or within
    `deadline.SECONDS`. Raises `StateError` if the stack never came up, and `NoAnswer` if its state
    does not answer.
    """
    session.use_running()
    groups = session.groups
    look_once = partial(_status, session, groups, earlier, conditions=conditions)
    return deadline.in_time(
        lambda: for_earlier_file(look_once(), session), partial(state_is_silent, session.file)
    )


def _status(
    session: Session, groups: Groups, earlier: Status | None, *, conditions: bool
) -> Status:
    """All questions start at once, so that one that hangs takes no time from the others."""
    known = {member.machine: member for member in earlier.members} if earlier else {}
    readers, previous, began = Readers(), session.materials.server_passwords, time.monotonic()
    real = conditions and session.platform.has_servers
    parts: dict[str, Question[Any]] = {}

    def ask[T](what: str, question: Callable[[], T]) -> Question[T]:
        parts[what] = Question(question)
        return parts[what]

    patroni = ask_patroni(groups)
    own = ask("the state", lambda: tuple(_state_problems(session)))
    events = ask("the sentinel's events", partial(sentinel_events.events, session, SHOWN_EVENTS))
    server_facts = cut_off = importing = sites = settings = alerts = None
    reported = upgrade = installed = None
    if real:
        server_facts = ask("the servers' checks", partial(readers.read, groups, previous))
        cut_off = ask("the sentinel", partial(sentinel_events.without_etcd, session))
        importing = ask("the import", partial(_import_progress, session))
        sites = ask(
            "the link to the other site",
            partial(_site_links, session, groups, patroni),
        )
        settings = ask("roles and settings", partial(_settings_problems, session, groups))
        alerts = ask("the alerts", partial(_alerts, session))
    if conditions:
        reported = ask("the agents", partial(agents.look, session))
        upgrade = ask("the way back from the upgrade", partial(_upgrade_progress, session, groups))
        installed = Question(partial(_ask_versions, session))
    succession = Question(partial(read_awaited, groups)) if real else None
    copies = Question(
        partial(lagging_copies, session.sharing if conditions else None, session.file)
    )
    holders = virtual_ip.Holders(session.platform, session.machines if real else ())
    seen = survey(
        _as_created(session), groups, patroni, known, conditions=conditions, causes=conditions
    )
    members = _with_hosts(
        _with_uncreated(_with_maintenance(seen.members, session), session), session
    )
    seen = judged(replace(seen, members=members), session)
    writes_wait = Question(partial(_writes_wait, groups, seen))
    running = [member.machine for member in seen.members if member.healthy]
    of_settings = () if conditions else _why_nobody_leads(session, groups, seen)
    answers = server_facts.answer_or({}) if server_facts else {}
    facts = with_insides(
        seen.facts, seen.members, readers.again(answers, groups, previous, running)
    )
    slow = _further_findings(facts, seen, session) if conditions else []
    if settings:
        of_settings, late = settings.answer_or(((), ()))
        slow += _late_servers([name for name in late if name in running], slow, session.file)
    if cut_off:
        slow += _cut_off_sentinels(cut_off.answer_or({}), seen.members, session.file)
    sending, unsent = alerts.answer_or(("", ())) if alerts else ("", ())
    links, of_sites = sites.answer_or(((), ())) if sites else ((), ())
    imports = importing.answer_or(()) if importing else ()
    virtual_ips, misplaced = _virtual_ips(holders, seen, session.file)
    lasting = (
        *of_sites,
        *_failing(slow, of_settings),
        *seen.expiring,
        *of_settings,
        *seen.overdue,
        *unsent,
        *misplaced,
        *(line for line in imports if isinstance(line, Finding)),
        *seen.unanswered,
        *unanswered_problems(parts),
    )
    programs, unchecked = versions.answers(installed.answer_or({}) if installed else {}, running)
    awaited = _awaited(seen, succession, earlier)
    report = Status(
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
        notices=(
            *(finding for finding in slow if finding.severity is not PROBLEM),
            *unchecked,
            *copies.answer_or(()),
        ),
        sites=tuple(links),
        imports=tuple(line for line in imports if not isinstance(line, Finding)),
        awaited=awaited,
        virtual_ips=virtual_ips,
        facts=recorded(facts) if conditions else {},
        patches=versions.patches(programs),
        patches_checked=versions.is_complete(programs, session.machines),
    )
    if reported and reported.is_answered():
        report = _with_agents(session, report, reported.answer(), began)
    return report if earlier is None else _with_earlier(report, earlier)


def _further_findings(facts: Facts, seen: Seen, session: Session) -> list[Finding]:
    """Those that a quick check does not repeat: the warnings, and what is inside the servers."""
    known = {*seen.problems, *seen.overdue}
    limits = limits_by_repository(session.stack.backup)
    return [finding for finding in findings(facts, limits) if finding not in known]


def _site_links(
    session: Session, groups: Groups, patroni: Views
) -> tuple[Sequence[site_links.SiteLink], Sequence[Finding]]:
    """A stack with a second site has one cluster."""
    view = next((question.answer_or(None) for question in patroni.values()), None)
    return site_links.look(groups, view, session.file)


def _writes_wait(groups: Groups, seen: Seen) -> bool:
    views = seen.views.items()
    return any(writes_are_waiting(groups.patroni[name], view, seen.members) for name, view in views)


class _CreatedStack(NamedTuple):
    """Implements `StackView`."""

    file: Path
    stack: StackSummary
    platform: Platform
    machines: tuple[Machine, ...]


def _as_created(session: Session) -> StackView:
    """The stack without connection poolers that are only in its file so far."""
    resources = cache(session.state.recorded)  # once, and not at all without a pooler

    def made(machine: Machine) -> Machine:
        member = machine.membership
        if not isinstance(member, LoadBalancer | StandaloneServer) or member.pooler_port is None:
            return machine
        known = resources().get(f"machine.{machine.name}")
        values = known.values if known else {}
        services = {key for key, value in values.items() if key.startswith("service:") and value}
        if services and "service:pgbouncer" not in services:
            return replace(machine, membership=replace(member, pooler_port=None))
        return machine

    return _CreatedStack(
        session.file, session.stack, session.platform, tuple(map(made, session.machines))
    )


Members = tuple[MemberStatus, ...]


def _with_maintenance(members: Members, session: Session) -> Members:
    """Mark the machines in maintenance. Their host has a problem in place of theirs."""
    resting = session.resting
    return tuple(
        replace(member, state=MAINTENANCE, lag=None, reason="", services_down=())
        if member.machine in resting and not member.healthy
        else member
        for member in members
    )


def _with_uncreated(members: Members, session: Session) -> Members:
    """Report machines that `up` has yet to create as that, not as stopped."""
    stopped = [member for member in members if member.state == STOPPED]
    if len(stopped) in (0, len(members)):
        return members
    resources = session.state.recorded()
    cause = Cause("not created yet", hint=f"`pgstead up {session.file}` does that", is_down=True)
    return tuple(
        member
        if member.healthy or f"machine.{member.machine}" in resources
        else replace(
            member, facts=replace(member.facts or MachineFacts(member.machine), cause=cause)
        )
        for member in members
    )


def _with_hosts(members: Members, session: Session) -> Members:
    """Add each machine's host, unless all run on the stack's only hypervisor."""
    if session.platform.kind == "local":
        return members
    places = (record.place for record in session.state.recorded().values())
    hosts = {place.get("machine"): str(place["host"]) for place in places if "host" in place}
    if len(set(hosts.values())) == 1 and not isinstance(session.platform, HasHosts):
        return members
    return tuple(replace(member, host=hosts.get(member.machine, "")) for member in members)


def _with_site_lag(
    members: Iterable[MemberStatus], links: Iterable[site_links.SiteLink]
) -> tuple[MemberStatus, ...]:
    lag = next((link.lag for link in links if link.follows), None)
    return tuple(
        replace(member, lag=lag) if member.role == STANDBY_LEADER else member for member in members
    )


def _with_agents(session: Session, now: Status, reports: agents.Seen, began: float) -> Status:
    """After a slow check the agents are asked again: they may see by now what delayed it."""
    if now.whole and time.monotonic() - began > _OUTDATED_SECONDS:
        reports = Question(partial(agents.look, session)).answer_or(reports)
    return agents.added(session, now, reports, SHOWN_EVENTS)


def _with_earlier(now: Status, earlier: Status) -> Status:
    """Add the settings, backups, versions and agents of an earlier, complete status."""
    known = {member.machine: member.agent for member in earlier.members if member.healthy}
    links = tuple(link for link in earlier.sites if link.follows == now.follows)
    return replace(
        now,
        members=tuple(
            replace(member, agent=known.get(member.machine)) if member.healthy else member
            for member in _with_site_lag(now.members, links)
        ),
        sites=links,
        agent_events=earlier.agent_events,
        fast_failover=() if now.leaderless and not earlier.leaderless else earlier.fast_failover,
        problems=(*dict.fromkeys((*now.problems, *earlier.lasting)),),
        backups=earlier.backups,
        alerts=earlier.alerts,
        versions=earlier.versions,
        patches=earlier.patches,
        patches_checked=earlier.patches_checked,
        lasting=earlier.lasting,
        upgrade=earlier.upgrade,
        postgresql=earlier.postgresql,
        notices=earlier.notices,
        imports=earlier.imports,
        virtual_ips=earlier.virtual_ips,
    )


def _virtual_ips(
    holders: virtual_ip.Holders, seen: Seen, file: Path
) -> tuple[tuple[virtual_ip.VirtualIp, ...], tuple[Finding, ...]]:
    """The holders of each virtual IP, and their problems. A stopped stack has neither."""
    if seen.has(STACK_STOPPED):
        return (), ()
    addresses = holders.answer(
        {member.machine: member.host for member in seen.members if member.host},
        off=[member.machine for member in seen.members if member.state in AWAY],
        late=[member.machine for member in seen.members if member.reason == HOST_IS_LATE],
    )
    healthy = [member.machine for member in seen.members if member.healthy]
    return addresses, (*virtual_ip.problems(addresses), *holders.keepalived_problems(healthy, file))


def _failing(slow: Iterable[Finding], of_settings: Iterable[Finding]) -> list[Finding]:
    """The problems among these, without the passwords and logins that `up` repairs anyway."""
    repaired = {problem.key for problem in of_settings if problem.check == PASSWORD}
    repaired |= {key.replace("password of", "logins of role", 1) for key in repaired}
    return [each for each in slow if each.severity is PROBLEM and each.key not in repaired]


def _late_servers(machines: Iterable[str], others: Iterable[Finding], file: Path) -> list[Finding]:
    """Problems of running servers that hang in a query, unless their checks failed too."""
    failed = {finding.subject for finding in others}
    text = "PostgreSQL runs, but did not answer a query in time"
    late = (
        Finding(text, UNCHECKED, f"see `pgstead logs {file} {name}`", key="").on(
            name, in_server=True
        )
        for name in machines
    )
    return [problem for problem in late if problem.subject not in failed]


def _awaited(
    seen: Seen, succession: Question[tuple[str, ...]] | None, earlier: Status | None
) -> tuple[str, ...]:
    """The members that a cluster without a leader waits for."""
    if not seen.has(LEADERLESS):
        return ()
    return succession.answer_or(()) if succession else earlier.awaited if earlier else ()


def _cut_off_sentinels(
    reasons: Mapping[str, str], members: Collection[MemberStatus], file: Path
) -> Iterable[Finding]:
    """Sentinels that cannot use etcd although all members are healthy, etcd's among them."""
    for name, reason in reasons.items() if all(member.healthy for member in members) else ():
        words = f"{name} runs, but cannot use etcd, so it would replace no leader: {reason}"
        yield Finding(words, "sentinel", f"see `pgstead plan {file}`", machine=name)


def _state_problems(session: Session) -> Iterable[Finding]:
    """Problems that only the state knows."""
    for host, noted in session.state.maintenance().items():
        text = f"host {host} is in maintenance since {noted['since']}"
        hint = f"when it is done, run `pgstead maintenance {session.file} {host} --end`"
        yield Finding(text, "maintenance", hint)
    yield from (Finding(text, "state") for text in session.ownership.copy_warnings)
    if session.journal.has_damage and session.is_idle:
        hint = f"`pgstead up {session.file}` repairs it"
        yield Finding("a killed drill left something broken", "drill", hint)
    for command, refused in session.journal.unfinished.items():
        if isinstance(refused, Unreadable):
            if session.held is None:  # a command that may run beside it must not wait for it
                yield Finding(refused.message, "unfinished", refused.hint or "")
        elif session.is_idle:
            begun = session.journal.restoring.load() if command == RESTORE else None
            hint = _staging_hint(session, begun) or refused.hint or ""
            yield Finding(refused.message, "unfinished", hint)
    is_told = session.journal.restoring.exists() and not session.journal.closed
    if session.journal.filling.exists() and session.is_idle and not is_told:
        words = f"{session.stack.name} does not have all of its data from the backups yet"
        hint = f"`pgstead restore {session.file}` tries again; --latest or --to changes its target"
        if closed := session.journal.closed:
            words += f", so applications cannot log in to {', '.join(sorted(closed))}"
            hint = _staging_hint(session, *session.journal.filling.load() or ()) or hint
        yield Finding(words, "unfinished", hint)


def _staging_hint(session: Session, *plans: Restoring | None) -> str | None:
    """A staging copy is restored with the original's file, as the error of a failed mask says."""
    file = next((plan.origin[0] for plan in plans if plan and plan.origin), None)
    if session.stack.staging is None or file is None:
        return None
    command = f"pgstead restore {file} --latest --as {session.stack.name} --refresh"
    return f"run the same command again, such as `{command}`"


def _settings_problems(
    session: Session, groups: Groups
) -> tuple[tuple[Finding, ...], tuple[str, ...]]:
    """Roles that are shut out, refused settings, and lost slots.

    It also gives the machines whose server did not answer in time.
    """
    previous = session.materials.server_passwords
    problems: list[Finding] = []
    late: list[str] = []
    targets = postgres.targets(groups)
    asked = {
        address: Question(partial(postgres_problems.look, target, previous))
        for address, target in targets.items()
    }
    for address, question in asked.items():
        seen = question.answer()
        problems += (*_shut_out(session, address, seen.shut_out), *seen.others)
        late += seen.late
        if seen.slots is not None:
            dropped = dropped_slots(targets[address], seen.slots, session.state.recorded())
            problems += (Finding(lost_words(name, BY_DROP), "slot") for name in dropped)
        if seen.lacks_settings:
            problems.append(
                unchecked_problem(f"the settings and slots of {address.partition('.')[2]}")
            )
    problems += (Finding(text, "slot") for text in session.journal.lost_slots)
    return tuple(problems), tuple(late)


def _why_nobody_leads(session: Session, groups: Groups, seen: Seen) -> tuple[Finding, ...]:
    if all(view is None or view.leader for view in seen.views.values()):
        return ()
    return Question(lambda: tuple(_refused_logins(session, groups))).answer_or(())


def _refused_logins(session: Session, groups: Groups) -> Iterable[Finding]:
    """The superuser's logins that are refused. Patroni then cannot elect a leader."""
    for address, target in postgres.targets(groups).items():
        if denied := postgres.shut_out(target, session.materials.server_passwords):
            yield from _shut_out(session, address, {target.access.superuser.name: denied.message})


def _shut_out(session: Session, address: str, reasons: Mapping[str, str]) -> Iterable[Finding]:
    """Problems of roles that cannot log in, except on servers that are still being created."""
    if reasons and was_made(session.state.recorded().get(address)):
        for role, why in reasons.items():
            hint, key = (
                f"`pgstead up {session.file}` repairs this",
                f"password of {shown_name(role)}",
            )
            yield Finding(f"role {role}: {why}", PASSWORD, hint, key=key)


def _alerts(session: Session) -> tuple[str, tuple[Finding, ...]]:
    """A sentence about the last alert, and the problems that keep alerts from being sent."""
    if session.stack.alerts is None:
        return "", ()
    from pgstead.operations.monitoring import alerts  # noqa: PLC0415 - only for stacks that have some

    return alerts.condition(session)


def _import_progress(session: Session) -> tuple[str, ...]:
    if not session.journal.importing.exists():
        return ()
    from pgstead.operations.imports.progress import progress  # noqa: PLC0415 - start-up time

    with suppress(Unreadable):  # `_state_problems` names it
        return progress(session)
    return ()


def _upgrade_progress(session: Session, groups: Groups) -> tuple[str, ...]:
    """Whether a major upgrade is running, and whether a rollback is possible."""
    if session.journal.upgrading.exists() and not session.is_idle:
        return (
            "`pgstead upgrade` is running: queries may be slow until it has gathered statistics",
        )
    if not any(machine.fallback for machine in session.live_machines):
        return ()
    from pgstead.clusters.upgrades import fallback  # noqa: PLC0415 - only for stacks that want one

    rollbacks = (
        fallback.look(session.platform, scope.members) for scope in groups.patroni.values()
    )
    return tuple(str(rollback) for rollback in rollbacks if rollback)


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
    made = those_made((machine.name for machine in session.machines), session.state.recorded())
    machines = [machine for machine in session.machines if machine.name in made]
    return versions.ask(session.platform, machines, session.facts.versions)


def _postgresql_versions(programs: Mapping[str, Iterable[versions.Program]]) -> tuple[str, ...]:
    everywhere = (program for of_machine in programs.values() for program in of_machine)
    runs = {program.runs for program in everywhere if program.name == versions.POSTGRESQL}
    return tuple(sorted(filter(None, runs)))
