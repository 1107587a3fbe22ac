"""Breaks a stack's cluster on purpose, round by round, and measures the outages."""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Protocol
from urllib.parse import quote

from pgstead import spec
from pgstead.agent.common.units import some
from pgstead.clusters.groups import PatroniScope, group
from pgstead.clusters.patroni.settings import parameters
from pgstead.connection import Connection, Endpoint, Target
from pgstead.drills import asserts, random_faults, rounds
from pgstead.drills.agents import DrilledAgents
from pgstead.drills.cluster import DrilledCluster, balancers, look, scope_of
from pgstead.drills.fault import Fault
from pgstead.drills.faults import ALL, FREEZING, sites
from pgstead.drills.faults.members import MEMBER_FAULTS
from pgstead.drills.host import NO_HOSTS
from pgstead.drills.host_clients import start_on_hosts
from pgstead.drills.random_faults import RandomFaults
from pgstead.drills.result import Drilled
from pgstead.drills.scenarios import SCENARIOS, Scenario
from pgstead.drills.schedule import round_seeds
from pgstead.drills.setup import DrillSetup, Stop
from pgstead.drills.table import Table
from pgstead.drills.verdict import Verdict
from pgstead.drills.workload import DIRECT, DIRECT_TIMEOUT, Endpoints, Load, start
from pgstead.drivers import Driver, connection_string
from pgstead.engine.background import BackgroundWork
from pgstead.errors import NotReady, PgsteadError, Refused, SpecError
from pgstead.operations.availability import drill_reports
from pgstead.operations.common.interruption import Tell, nobody
from pgstead.operations.connect.endpoints import connections
from pgstead.operations.session import DRILL, Session, open_session
from pgstead.operations.sites.pair import Pair, has_site, open_pair
from pgstead.operations.sites.promote import Promotion
from pgstead.operations.sites.refusals import refuse_following
from pgstead.operations.status import sentinel_events, status
from pgstead.operations.timeline.command_records import record_command
from pgstead.sentinel.events import Kind
from pgstead.waiting import wait

EVENTS = 100
"""More sentinel events than a round can have."""

ACTIONS = (Kind.DONE, Kind.FAILED)
"""The kinds of events that belong into a drill's report."""

APPLICATION = "&application_name=pgstead-drill"
"""The end of each connection URI."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """What to do: so many `rounds` of each of the `faults`; without faults, of all possible ones.

    `demands` are assertions (`drills.asserts`). `patience` is how many seconds to wait for
    recovery. `really` allows a stack that is marked as production. With a `seed`, random rounds
    replace the faults, and none begins after so many `minutes`. With `direct`, one more writer
    connects to the members themselves.
    """

    faults: tuple[str, ...]
    rounds: int
    demands: tuple[str, ...] = ()
    patience: float = 300.0
    really: bool = False
    seed: int | None = None
    minutes: float = 10.0
    direct: bool = False


@dataclass(frozen=True, slots=True)
class Listed:
    """A fault, and why it is not possible in a stack; None if it is, or without a stack."""

    name: str
    title: str
    refused: str | None


class Watching(Protocol):
    """Gets the progress of a drill."""

    def round_started(self, fault: str, number: int, rounds: int) -> None:
        """A round begins: clients write and read, and nothing is broken yet.

        `rounds` is 0 in the random drill, which goes by the clock.
        """

    def happened(self, what: str) -> None:
        """Something was broken or repaired."""

    def round_ended(self, verdict: Verdict) -> None:
        """The round is over."""


Accept = Callable[[str, Sequence[str], Mapping[str, str]], bool]
"""Asks whether to break this stack with these faults; the mapping says why others are skipped."""


def faults(file: Path | None = None) -> tuple[Listed, ...]:
    """All faults; with a stack file, also why some are not possible there."""
    known = _known().values()
    if file is None:
        return tuple(Listed(each.name, each.title, None) for each in known)
    with open_session(file) as session:
        try:
            session.must_exist()
            seen = _cluster(session)
        except PgsteadError as error:
            return tuple(Listed(each.name, each.title, error.message) for each in known)
        found = tuple(Listed(f.name, f.title, f.refused(seen)) for f in known)
        return (*found, Listed(sites.NAME, sites.TITLE, None)) if has_site(session) else found


def seed_for(
    names: Sequence[str],
    rounds: int,
    seed: int | None,
    minutes: float | None,
    *,
    every: bool,
    random: bool,
) -> int | None:
    """The seed of a random drill, else None. Raises `SpecError` if the options do not fit."""
    if bool(names) + every + random != 1:
        raise SpecError(
            "say what to break: one of --fault NAME, --all and --random",
            hint="`pgstead drill --list` shows the faults",
        )
    if not random and (seed, minutes) != (None, None):
        raise SpecError("--seed and --minutes are only for --random")
    if random and rounds != 1:
        raise SpecError("--random takes no --rounds", hint="say how long it runs with --minutes")
    if minutes is not None and not 0 < minutes < math.inf:
        raise SpecError(f"--minutes must be a number above 0, not {minutes:g}")
    return secrets.randbelow(1_000_000) if random and seed is None else seed


def drill(
    file: Path, wanted: Wanted, *, accept: Accept, watching: Watching, tell: Tell = nobody
) -> Drilled | None:
    """Run the rounds; None if the user declined.

    Raises `SpecError` for an unknown fault or a malformed assertion, and `Refused` for a production
    stack, an unhealthy cluster, or a requested fault that is not possible. An error after the first
    round has begun is part of the result.
    """
    swaps = set(wanted.faults) == {sites.NAME}
    if wanted.seed is None:
        chosen = [] if swaps else _named(wanted.faults)
    elif wanted.faults:
        raise SpecError("a random drill picks its faults itself", hint="name no faults with a seed")
    else:
        chosen = [RandomFaults(wanted.seed, ())]
    names = [fault.name for fault in chosen] or [sites.NAME]
    demands = [asserts.parse(text, names) for text in wanted.demands]
    demands += _expectations(chosen, demands)
    _check_production(file, really=wanted.really)
    with open_session(file, command=DRILL) as session:
        if swaps:
            pair = session.closing.enter_context(open_pair(session, DRILL))
            setup, swap = _swapping(pair, wanted, watching.happened)
            chosen = [swap]
        else:
            setup = _setup(session, wanted.patience, watching.happened, direct=wanted.direct)
        seen = setup.look() if session.brought_back else _cluster(session)
        left_out = {f.name: why for f in chosen if (why := f.refused(seen))}
        able = [fault for fault in chosen if fault.name not in left_out]
        if not able or (wanted.faults and left_out):
            raise Refused(f"not possible here: {_in_words(left_out)}")
        order: Iterable[tuple[Fault, int, int]] = [
            (fault, number + 1, wanted.rounds) for fault in able for number in range(wanted.rounds)
        ]
        if wanted.seed is not None:
            left_out = random_faults.refusals(seen)
            order = _random_rounds(wanted.seed, wanted.minutes, left_out)
        if not accept(session.stack.name, [f.name for f in able], left_out):
            return None
        record_command(session, DRILL, some(fault.name for fault in able))
        held = _Rounds(setup, order, watching)
        started = datetime.now(UTC)
        held.hold(tell)
        verdicts = tuple(held.verdicts)
        outcomes = tuple(one for each in demands for one in asserts.check(each, verdicts))
        drilled = Drilled(
            session.stack.name,
            session.platform.kind,
            started,
            datetime.now(UTC),
            verdicts,
            outcomes,
            left_out,
            {fault.name: fault.title for fault in able},
            held.broken_off,
        )
        drill_reports.keep(session.client_folder, drilled)
        return drilled


@dataclass
class _Rounds:
    """Runs the rounds in a thread of their own, which Ctrl-C does not interrupt.

    `order` gives each round's fault, its number, and how many rounds that fault has.
    """

    setup: DrillSetup
    order: Iterable[tuple[Fault, int, int]]
    watching: Watching
    verdicts: list[Verdict] = field(default_factory=list)
    broken_off: PgsteadError | None = None

    def hold(self, tell: Tell) -> None:
        """Run all rounds; Ctrl-C ends the current one, which then repairs what it broke."""
        running = BackgroundWork(self._all)
        try:
            running.wait()
        except KeyboardInterrupt:
            self.setup.stop.set()
            try:
                tell()
            finally:  # `tell` fails if the terminal was closed
                running.wait()

    def _all(self) -> None:
        try:
            for fault, number, count in self.order:
                verdict = self._one(fault, number, count)
                if verdict.seed is not None and not verdict.sound:
                    return  # further faults would bury what went wrong
        except PgsteadError as error:
            self.broken_off = error

    def _one(self, fault: Fault, number: int, count: int) -> Verdict:
        """Raises `NotReady` if the cluster did not recover."""
        self.watching.round_started(fault.name, number, count)
        verdict = rounds.run(self.setup, fault, number)
        if isinstance(fault, RandomFaults):
            verdict = replace(verdict, seed=fault.seed)
        self.verdicts.append(verdict)
        self.watching.round_ended(verdict)
        if verdict.problem:
            raise NotReady(
                f"stopped after {fault.name} {number}: {verdict.problem}",
                hint="see `pgstead status` and `pgstead logs`",
            )
        return verdict


def _random_rounds(
    seed: int, minutes: float, left_out: Mapping[str, str]
) -> Iterator[tuple[Fault, int, int]]:
    possible = [fault for name, fault in MEMBER_FAULTS.items() if name not in left_out]
    end = time.monotonic() + 60 * minutes
    for number, round_seed in enumerate(round_seeds(seed), 1):
        yield RandomFaults(round_seed, possible), number, 0
        if time.monotonic() >= end:
            return


def _expectations(
    chosen: Sequence[Fault], demands: Sequence[asserts.Assertion]
) -> list[asserts.Assertion]:
    """What the scenarios expect, unless the user has an assertion on the same figure."""
    expected = [
        asserts.parse(f"{fault.name}: {fault.expects}", [fault.name])
        for fault in chosen
        if isinstance(fault, Scenario) and fault.expects
    ]
    given = {(demand.fault, demand.metric) for demand in demands}
    return [
        replace(default, text=default.text.partition(": ")[2])
        for default in expected
        if given.isdisjoint({(default.fault, default.metric), (None, default.metric)})
    ]


def _known() -> dict[str, Fault]:
    return {**ALL, **SCENARIOS}


def _named(names: Sequence[str]) -> list[Fault]:
    """The faults of those names, or all single ones. Raises `SpecError` for an unknown name."""
    known = _known()
    for name in names:
        if name == sites.NAME:
            raise SpecError(f"{name} runs alone", hint="give the other faults a drill of their own")
        if name not in known:
            raise SpecError(
                f"there is no fault {name!r}", hint=f"there are: {', '.join(sorted(known))}"
            )
    return [known[name] for name in dict.fromkeys(names)] or list(ALL.values())


def _in_words(left_out: Mapping[str, str]) -> str:
    return "; ".join(f"{name}: {reason}" for name, reason in left_out.items())


def _check_production(file: Path, *, really: bool) -> None:
    stack = spec.load(file)
    if stack.production and not really:
        raise Refused(
            f"{stack.name} is marked `production: true`, and a drill interrupts its users",
            hint="add --yes-really to run the drill anyway",
        )


def _setup(
    session: Session, patience: float, tell: Callable[[str], None], *, direct: bool = False
) -> DrillSetup:
    """What the rounds need of this stack.

    Raises `Refused` unless the stack is healthy, or was just repaired after an earlier drill.
    """
    session.must_exist()
    refuse_following(session, "it takes none of the writes that a drill measures")
    groups = session.groups
    agents = DrilledAgents(groups, scope_of(groups))
    stop = Stop()

    def trouble() -> str:
        return _trouble(session)

    def settled() -> DrilledCluster:
        session.check_held()
        _await_health("the cluster", trouble, patience, stop)
        try:
            agents.prepare(stop.pause)
        except NotReady as error:
            tell(f"going on without the agents: {error.message}")
        return _cluster(session)

    for what in session.brought_back:
        tell(f"repaired what an earlier drill left broken: {what}")
    if not session.brought_back and (why := trouble()):
        raise Refused(
            f"the stack {session.stack.name} is not healthy: {why}",
            hint="a drill needs a healthy cluster to start with; see `pgstead status`",
        )
    endpoints = _endpoints(session)
    primary = connections(session)[Target.PRIMARY]
    _warn_of_publications(Table(endpoints.primary, stop.pause), tell)

    def start_for(cluster: DrilledCluster, fault: str) -> Load:
        frozen, used = fault in FREEZING, endpoints
        if direct:
            used = _with_direct(endpoints, [session], cluster.leader, frozen=frozen)
        if cluster.host is None:
            if cluster.no_host != NO_HOSTS:
                tell(f"a fault of the leader spares the rest of its host: {cluster.no_host}")
            return start(used)
        commit = str(parameters(cluster.scope.first.settings).get("synchronous_commit", "on"))
        return start_on_hosts(
            cluster, cluster.host, used, primary, frozen=frozen, commit=commit, tell=tell
        )

    return DrillSetup(
        Table(endpoints.primary, stop.pause),
        lambda: start(endpoints),
        settled,
        trouble,
        tell,
        stop,
        lambda: session.holds.sentinels(DRILL),  # not the agents: that would delay their failover
        lambda since: sorted((*_done(session, since), *agents.events(since))),
        patience,
        start_for,
    )


def _warn_of_publications(table: Table, tell: Callable[[str], None]) -> None:
    if names := table.publications():
        tell(
            f"warning: publication {', '.join(names)} includes the drill's tables, and a"
            " subscription stops until it has them; see docs/drills.md"
        )


def _swapping(pair: Pair, wanted: Wanted, tell: Callable[[str], None]) -> tuple[DrillSetup, Fault]:
    """The setup for two sites, whose clients know both. Raises `Refused` unless both are well."""
    if pair.other_session is None:
        why = pair.why_not or f"{pair.other_name} is not a stack"
        raise Refused(f"not possible here: {sites.NAME}: {why}")
    _check_production(pair.other_session.file, really=wanted.really)
    both = (pair.session, pair.other_session)
    stop = Stop()

    def trouble() -> str:
        return "; ".join(f"{one.stack.name}: {why}" for one in both if (why := _trouble(one)))

    def settled() -> DrilledCluster:
        _await_health("both sites", trouble, wanted.patience, stop)
        return _cluster(first.session)

    def promote(one: Pair) -> None:
        work = Promotion(one)
        with both[0].holds.agents(DRILL), both[1].holds.agents(DRILL):
            work.plan()
            for step in work.steps():
                for session in both:
                    session.check_held()
                step.run()

    @contextmanager
    def held() -> Iterator[None]:
        with both[0].holds.sentinels(DRILL), both[1].holds.sentinels(DRILL):
            yield

    if why := trouble():
        hint = "a drill needs two healthy sites to start with; see `pgstead status`"
        raise Refused(f"the sites are not healthy: {why}", hint=hint)
    first, second = (pair, pair.reversed()) if pair.here.look().leads else (pair.reversed(), pair)
    if first.other and (slots := first.here.logical_slots()):
        raise Refused(f"a swap would lose the logical replication slots {', '.join(slots)}")
    endpoints = _of_both_sites((first.session, second.session), direct=wanted.direct)
    setup = DrillSetup(
        Table(endpoints.primary, stop.pause),
        lambda: start(endpoints),
        settled,
        trouble,
        tell,
        stop,
        held,
        patience=wanted.patience,
    )
    return setup, sites.site_swap(second.here.name, lambda: promote(second), lambda: promote(first))


def _await_health(subject: str, trouble: Callable[[], str], patience: float, stop: Stop) -> None:
    what = f"{subject} to be healthy before the next round"
    wait(lambda: not trouble(), deadline=patience, what=what, error=trouble, sleep=stop.pause)


def _trouble(session: Session) -> str:
    """What is wrong with the stack, or why that cannot be checked; empty if all is well."""
    try:
        seen = status(session, conditions=False)
    except PgsteadError as error:
        return error.message
    return "" if seen.whole else "; ".join(seen.problems) or "a member is unhealthy"


def _done(session: Session, since: datetime) -> list[tuple[datetime, str]]:
    """What the stack's sentinels did since then."""
    events = sentinel_events.events(session, EVENTS)
    told = [(datetime.fromisoformat(one.at), one) for one in events if one.kind in ACTIONS]
    return [(at, f"sentinel: {one.text}") for at, one in told if at >= since]


def _cluster(session: Session) -> DrilledCluster:
    """Look at the cluster. Raises `NotReady` or `ClientError` if that is not possible."""
    groups = session.groups_with_reach
    found = look(session.platform, groups, session.journal.damage_file)
    share_notes = session.journal.shared_damage.write
    return replace(found, share_notes=share_notes) if session.sharing else found


def _endpoints(session: Session) -> Endpoints:
    found = connections(session)
    primary = found[Target.PRIMARY]
    replica = found.get(Target.REPLICA)
    scope = scope_of(session.groups)
    members = {
        name: Endpoint([(member.address, member.port)]) for name, member in scope.members.items()
    }
    return Endpoints(
        tuple(uri + _as_stated(scope) for uri in _named_uris(primary)),
        _named_uris(replica) if replica else (),
        {
            name: replace(primary, endpoint=one).uri(with_password=True) + APPLICATION
            for name, one in members.items()
        },
    )


def _of_both_sites(sessions: Sequence[Session], *, direct: bool) -> Endpoints:
    ends = {one.stack.name: _endpoints(one) for one in sessions}
    writable = "&target_session_attrs=read-write"
    endpoints = Endpoints(
        [uri + writable for one in ends.values() for uri in one.primary],
        [uri for one in ends.values() for uri in one.replica],
        {f"{site}/{k}": uri for site, one in ends.items() for k, uri in one.members.items()},
    )
    return _with_direct(endpoints, sessions) if direct else endpoints


def _as_stated(scope: PatroniScope) -> str:
    """What a failover loses depends on it, so the writers commit as the stack file says."""
    commit = parameters(scope.first.settings).get("synchronous_commit")
    return f"&options={quote(f'-c synchronous_commit={commit}')}" if commit is not None else ""


def _with_direct(
    endpoints: Endpoints, sessions: Sequence[Session], leader: str = "", *, frozen: bool = False
) -> Endpoints:
    """Add a writer with the string of `dsn --direct`, at its worst: it tries the `leader` first.

    The kernel of a `frozen` machine answers, so that only a timeout of its own frees the writer.
    """
    uris, aliases, style = [], {}, DIRECT_TIMEOUT if frozen else DIRECT
    for site in sessions:
        groups = group(site.machines)
        found, scope = connections(site, direct=True)[Target.PRIMARY], scope_of(groups)
        first = scope.members[leader].address if leader else None
        for place in sorted(found.endpoint.hosts, key=lambda one: one[0] != first):
            one = replace(found, endpoint=replace(found.endpoint, hosts=[place]))
            uri = connection_string(one, Driver.LIBPQ, with_password=False)
            uris.append(uri + APPLICATION + _as_stated(scope))
            if balancers(groups):
                aliases[place[0]] = site.facts.peer_address(place[0])
        if seconds := dict(found.endpoint.options).get("connect_timeout"):
            style = replace(style, connect_timeout=float(seconds) or None)
    return replace(endpoints, direct=[(style, uris)], aliases=aliases)


def _named_uris(connection: Connection) -> tuple[str, ...]:
    return tuple(uri + APPLICATION for uri in connection.each_host())
