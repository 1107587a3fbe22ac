"""Take a host out of service, to reboot it or work on it, and take it back.

The state notes which hosts are in maintenance, so that other commands leave their machines stopped.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from itertools import chain, starmap
from pathlib import Path

from pgstead.clients import pgbouncer
from pgstead.clients.postgres import Login
from pgstead.clusters import work
from pgstead.clusters.balancer_drain import BalancerDrain
from pgstead.clusters.client_waits import client_waits, waiting_for_clients
from pgstead.clusters.decisions import decided
from pgstead.clusters.drain import drained, seconds_waited
from pgstead.clusters.etcd import membership
from pgstead.clusters.etcd.stop import stop_machine
from pgstead.clusters.etcd.view import glance, peer_url
from pgstead.clusters.groups import EtcdCluster, Groups, PatroniScope, layers
from pgstead.clusters.patroni import rolling_restart, slots
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.virtual_ip import address_of, holds
from pgstead.computer import boot_id
from pgstead.engine.compare import make_plan
from pgstead.engine.resource import WHOLE_CLUSTER, Step, Steps
from pgstead.errors import ClientError, NotReady, PlatformError, Refused, SpecError, Unreachable
from pgstead.membership import POOLER, LoadBalancer, PatroniMember
from pgstead.operations.common.interruption import Tell, nobody
from pgstead.operations.lifecycle.power import started
from pgstead.operations.monitoring.alerts import note_maintenance
from pgstead.operations.planning.patroni_release import remember_patroni
from pgstead.operations.repairs.shared_hosts import (
    NO_OTHERS,
    OtherStacks,
    hosts_at,
    open_sessions,
    refuse_strangers,
)
from pgstead.operations.session import Session
from pgstead.operations.timeline.history import run_steps
from pgstead.parallel import together
from pgstead.platforms.base import HasHosts
from pgstead.waiting import wait

BOOT_SECONDS = 1800.0
"""For a host to boot: large servers test their memory first."""

DRAIN_SECONDS = 30.0
"""For sessions to leave the host, unless the user says otherwise."""

_SESSIONS = """SELECT count(*) FROM pg_stat_activity
WHERE backend_type = 'client backend' AND usename <> ALL(%s)"""

_EFFECT = "would go down with it"

HINT = "see `pgstead status`; to accept an interruption, use `pgstead stop MACHINE`"


@dataclass(frozen=True, slots=True)
class Resting:
    """What is to be stopped on a host; `leads` are those machines whose Patroni leads now.

    `virtual_ips` are those that it holds. `balancer_sessions` are its load balancer's clients, and
    `server_sessions` those of its PostgreSQL that no pooler could move. They get `drain_seconds` to
    leave, but not a leader's. `undrained` says why the load balancer's clients get no such time.
    """

    host: str
    machines: tuple[str, ...]
    leads: tuple[str, ...]
    virtual_ips: tuple[str, ...] = ()
    balancer_sessions: int = 0
    server_sessions: int = 0
    drain_seconds: float = 0.0
    undrained: str = ""
    stack: str = ""
    others: tuple[Resting, ...] = ()
    """Those of the other stacks that take part."""


@dataclass(frozen=True, slots=True)
class Reboot:
    """`work` gives the steps before it, for the host's address, once the machines have stopped.

    A repeated command does that work again, and so the reboot too. Where others can lead, no member
    does whose address is among the `spared`.
    """

    work: Callable[[str], Steps] | None = None
    spared: tuple[str, ...] = ()


def begin(
    file: Path,
    host: str,
    *,
    reboot: bool = False,
    accept: Callable[[Resting], bool],
    say: Callable[[str], None],
    tell: Tell = nobody,
    others: OtherStacks = NO_OTHERS,
) -> Resting | None:
    """Hand over a host's roles, drain it and stop its machines; None if the user declined.

    With `reboot`, also reboot it and take it back. Every step can be repeated. Raises `Refused` if
    the others cannot do without the host, and `NotReady` if they do not get healthy.
    """
    with open_sessions(file, others, "maintenance") as sessions:
        check(sessions, host, reboot=reboot)
        with suppress(Unreachable):  # it may be dead, and is asked again before a reboot
            refuse_strangers(sessions, others, [host], _EFFECT)
        first, *more = (_planned(*each) for each in _sharing(sessions, host))
        planned = replace(first, others=tuple(more))
        if not accept(planned):
            return None
        again = f"pgstead maintenance {file} {host}{' --reboot' * reboot}{others.options}"
        how = Reboot() if reboot else None
        rest(sessions, host, how, others=others, say=say, tell=tell, again=again, planned=planned)
        return planned


def check(sessions: Sequence[Session], host: str, *, reboot: bool = True) -> None:
    """Raise `Refused` if one of these stacks cannot do without the first one's host."""
    for session, name in _sharing(sessions, host):
        try:
            _check(session.groups_with_reach, _on(session, name)[1])
        except Refused as error:
            if session is sessions[0]:
                raise
            stack = session.stack.name
            raise Refused(
                f"{stack}: {error.message}",
                hint=f"to accept an interruption of {stack}, use `--ignore {stack}` for `--with`",
            ) from None
    if reboot and _is_this_computer(_on(sessions[0], host)[0], host):
        raise Refused(
            f"pgstead runs on {host} itself, and would end with it",
            hint=f"run `pgstead maintenance {sessions[0].file} {host}`, reboot, then run it with"
            " --end",
        )


def rest(
    sessions: Sequence[Session],
    host: str,
    reboot: Reboot | None,
    *,
    others: OtherStacks,
    say: Callable[[str], None],
    tell: Tell,
    again: str,
    planned: Resting | None = None,
) -> None:
    """The work of `begin`, for one stack after the other; `again` is the command that continues.

    The first stack notes the reboot. It comes back last, so that a second run still finds that.
    """
    (first, _), *more = sharing = _sharing(sessions, host)
    own, *theirs = (planned, *planned.others) if planned else starmap(_planned, sharing)
    spared = reboot.spared if reboot else ()

    def run(session: Session, name: str, steps: Steps) -> None:
        said = (lambda title: say(f"{session.stack.name}: {title}")) if more else say
        what = f"{name} --reboot" if reboot else name
        _run(session, name, steps, say=said, tell=tell, again=again, what=what)

    def rebooting(reboot: Reboot) -> Steps:
        if reboot.work:
            yield from reboot.work(_address(first, host))
        confirm = partial(refuse_strangers, sessions, others, [host], _EFFECT)
        yield from _reboot(first, host, confirm, only_once=not reboot.work)

    with ExitStack() as draining:
        for (session, name), plan in zip(more, theirs, strict=True):
            run(
                session,
                name,
                _stop(session, session.groups_with_reach, plan, draining, say, spared=spared),
            )
        steps = _stop(first, first.groups_with_reach, own, draining, say, spared=spared)
        if not reboot:
            run(first, host, steps)
        elif not more:
            run(first, host, chain(steps, rebooting(reboot), _take_back(first, host)))
        else:
            run(first, host, chain(steps, rebooting(reboot)))
            for session, name in reversed(sharing):
                run(session, name, _take_back(session, name))


def end(
    file: Path,
    host: str,
    *,
    say: Callable[[str], None],
    tell: Tell = nobody,
    others: OtherStacks = NO_OTHERS,
) -> tuple[str, ...]:
    """Wait until a host answers, repair its software, and start its machines; gives their names.

    Raises `NotReady` if it does not answer, or its machines do not get healthy.
    """
    again = f"pgstead maintenance {file} {host} --end{others.options}"
    with open_sessions(file, others, "maintenance") as sessions:
        for session, name in _sharing(sessions, host, is_ending=True):
            steps = _take_back(session, name)
            _run(session, name, steps, say=say, tell=tell, again=again, what=f"{name} --end")
        return _on(sessions[0], host)[1]


def leaders_on(session: Session, address: str) -> tuple[str, ...]:
    """Its machines at that address whose Patroni leads."""
    here = tuple(machine.name for machine in session.machines if machine.address == address)
    return _leading(session.groups_with_reach, here)


def _is_this_computer(platform: HasHosts, host: str) -> bool:
    with suppress(Unreachable):  # it may be rebooting already
        return platform.boot_of(host) == boot_id()
    return False


def _address(session: Session, host: str) -> str:
    return next((address for address, name in hosts_at(session).items() if name == host), "")


def _sharing(
    sessions: Sequence[Session], host: str, *, is_ending: bool = False
) -> list[tuple[Session, str]]:
    """The stacks on the first one's host, each with its own name for that.

    Raises `Refused` if one has another host in maintenance.
    """
    _on(sessions[0], host)
    address = _address(sessions[0], host) if sessions[1:] else ""
    names = ((session, hosts_at(session).get(address)) for session in sessions[1:])
    found = [(sessions[0], host), *((session, name) for session, name in names if name)]
    for session, name in () if is_ending else found:
        if resting := session.state.maintenance().keys() - {name}:
            ending = f"pgstead maintenance {session.file} {min(resting)} --end"
            raise Refused(
                f"host {min(resting)} is in maintenance, so {name} has to stay",
                hint=f"first take it back: `{ending}`",
            )
    return found


def _on(session: Session, host: str) -> tuple[HasHosts, tuple[str, ...]]:
    """The platform, and the machines on that host. Raises `SpecError` if there is no such host."""
    session.must_exist()
    platform = session.platform
    if not isinstance(platform, HasHosts):
        raise SpecError(
            f"maintenance is for stacks with platform.kind hosts, not {platform.kind}",
            hint="`pgstead stop MACHINE` and `pgstead start MACHINE` work everywhere",
        )
    if host not in platform.hosts:
        names = ", ".join(platform.hosts)
        raise SpecError(f"platform.hosts has no host {host}", hint=f"it has {names}")
    there = platform.machines_on(host)
    return platform, tuple(one.name for one in session.machines if one.name in there)


def _run(
    session: Session,
    host: str,
    steps: Steps,
    *,
    say: Callable[[str], None],
    tell: Tell,
    again: str,
    what: str,
) -> None:
    run_steps(
        session,
        "maintenance",
        f"host.{host}",
        steps,
        say=say,
        message=f"interrupted: some machines on {host} may be running, others not",
        hint=f"run `{again}` again to continue",
        tell=tell,
        what=what,
        holds=_on(session, host)[1],
    )


# -- whether the others can do without it

Decide = Callable[[], rolling_restart.Next | membership.Next]


def _decisions(groups: Groups, machines: tuple[str, ...]) -> dict[str, Decide]:
    """For each machine that its cluster may need: whether it may be stopped."""
    decisions: dict[str, Decide] = {}
    for cluster in groups.etcd.values():
        decisions |= {n: partial(_etcd, cluster, n) for n in cluster.members if n in machines}
    for scope in groups.patroni.values():
        decisions |= {n: partial(_patroni, scope, n) for n in scope.members if n in machines}
    return decisions


def _etcd(cluster: EtcdCluster, name: str) -> membership.Next:
    return membership.rest(glance(cluster), peer_url(cluster.members[name]))


def _patroni(scope: PatroniScope, name: str) -> rolling_restart.Next:
    return rolling_restart.rest(patroni_view.look(scope), scope.members[name].name)


def _check(groups: Groups, machines: tuple[str, ...]) -> None:
    """Raise `Refused` if waiting would not help."""
    for name, decide in _decisions(groups, machines).items():
        decision = decide()
        if decision.do == "refuse":
            raise Refused(f"{name} cannot be stopped: {decision.reason}", hint=HINT)
    if alone := [name for name in machines if name in groups.standalone]:
        raise Refused(f"{alone[0]} cannot be stopped: no other server has its data", hint=HINT)


# -- what its clients will notice


def _planned(session: Session, host: str) -> Resting:
    groups, machines = session.groups_with_reach, _on(session, host)[1]
    holders = (one for one in map(session.machine, machines) if holds(session.platform, one))
    leads, balancer = _leading(groups, machines), _balancer(session, machines)
    seconds = client_waits().drain
    return Resting(
        host,
        machines,
        leads,
        virtual_ips=tuple(filter(None, map(address_of, holders))),
        balancer_sessions=balancer.sessions() if balancer else 0,
        server_sessions=sum(
            _server_sessions(scope, member, leads=bool(leads))
            for scope, member in _members(groups, machines)
        ),
        drain_seconds=DRAIN_SECONDS if seconds is None else seconds,
        undrained=balancer.obstacle() if balancer else "",
        stack=session.stack.name,
    )


def _members(groups: Groups, machines: tuple[str, ...]) -> list[tuple[PatroniScope, PatroniMember]]:
    scopes = groups.patroni.values()
    return [(scope, m) for scope in scopes for name, m in scope.members.items() if name in machines]


def _balancer(
    session: Session, machines: tuple[str, ...], say: Callable[[str], None] = lambda _: None
) -> BalancerDrain | None:
    """A host has one at most."""
    stack = session.stack.name
    for machine in map(session.machine, machines):
        if isinstance(machine.membership, LoadBalancer):
            return BalancerDrain(session.platform, stack, machine, session.machines, say)
    return None


def _server_sessions(scope: PatroniScope, member: PatroniMember, *, leads: bool) -> int:
    own = [POOLER, *(role.name for role in scope.access.roles if role.managed_by_patroni)]
    with suppress(ClientError), slots.as_superuser(scope, member) as server:
        shared = sum(together(_shared_connections, scope.poolers).values()) if leads else 0
        return max(int(server.rows(_SESSIONS, own)[0][0]) - shared, 0)
    return 0


def _shared_connections(pooler: LoadBalancer) -> int:
    """Those to the leader in transaction mode: no client notices when they are replaced."""
    place = (pooler.address, pooler.pooler_port or 0)
    with suppress(ClientError):
        pools = pgbouncer.pools(Login(*place, POOLER, pooler.pooler_password, pooler.operator.ca))
        return sum(
            int(pool[f"sv_{state}"])
            for pool in pools.each
            if pool["pool_mode"] == "transaction" and pool["user"] != POOLER
            for state in ("active", "idle", "used")
        )
    return 0


def _leading(groups: Groups, machines: tuple[str, ...]) -> tuple[str, ...]:
    leaders = {
        scope.machine_of(patroni_view.leader(scope) or "") for scope in groups.patroni.values()
    }
    return tuple(name for name in machines if name in leaders)


# -- steps


def _stop(
    session: Session,
    groups: Groups,
    planned: Resting,
    draining: ExitStack,
    say: Callable[[str], None],
    *,
    spared: Collection[str] = (),
) -> Steps:
    """The leader changes first, while the host's pooler can still be reached and paused.

    The successor's readers get a share of the drain's time at most, so that one who stays leaves
    some to the host's clients. `draining` is closed once the machines have stopped.
    """
    host, machines = planned.host, planned.machines
    members = _members(groups, machines)
    balancer = None if planned.undrained else _balancer(session, machines, say)
    for name, decide in _decisions(groups, machines).items():
        yield from decided(
            decide, what=f"stopping {name}", hint=HINT, progress=work.of_groups(groups)
        )
    yield Step(f"note that {host} is in maintenance", partial(_note, session, host))
    share, before = planned.drain_seconds / (len(planned.leads) + 1), seconds_waited()
    draining.enter_context(waiting_for_clients(drain=share))
    for scope, member in members:
        preferred = (other.name for other in scope.members.values() if other.address not in spared)
        yield from patroni_steps.make_rest(scope, member.name, frozenset(preferred))
    left = max(planned.drain_seconds - (seconds_waited() - before), 0.0)
    draining.enter_context(waiting_for_clients(drain=left))
    yield Step(f"drain {host}", partial(_drain, balancer, members, draining))
    for layer in reversed(layers(groups.machines[name] for name in machines)):
        for scope, member in _members(groups, tuple(layer)):
            yield from patroni_steps.make_rest(scope, member.name)  # the drain may have been long
        for name in layer:
            yield _stop_machine(session, groups, name)
            if balancer and name == balancer.name:
                yield Step(f"end the drain of {name}", balancer.end)
    draining.close()


def _stop_machine(session: Session, groups: Groups, name: str) -> Step:
    """A member writes a checkpoint first, during which the leader may fail."""
    stop = partial(stop_machine, session.platform, groups, name)
    for scope, member in _members(groups, (name,)):
        leader = patroni_view.leader(scope)
        stop = partial(stop, partial(patroni_steps.confirm_leader, scope, member.name, leader))
    is_etcd = any(name in cluster.members for cluster in groups.etcd.values())
    return Step(f"stop {name}", stop, holds=WHOLE_CLUSTER if is_etcd else None)


def _drain(
    balancer: BalancerDrain | None,
    members: list[tuple[PatroniScope, PatroniMember]],
    draining: ExitStack,
) -> None:
    """Its load balancer and its standby share the time. One that cannot be drained stops anyway."""

    def drain_standbys() -> None:
        for scope, member in members:
            draining.enter_context(drained(scope, member.name))

    if balancer:
        balancer.send_away(client_waits().drain or 0.0, meanwhile=drain_standbys)
    else:
        drain_standbys()
    draining.enter_context(waiting_for_clients(drain=0))  # they have had their time


def _note(session: Session, host: str) -> None:
    now = f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC"
    noted = session.state.maintenance()
    session.state.note_maintenance({host: {"since": now}, **noted})
    _tell_agents(session)


def _note_end(session: Session, host: str) -> None:
    noted = session.state.maintenance()
    noted.pop(host, None)
    session.state.note_maintenance(noted)
    _tell_agents(session)


def _tell_agents(session: Session) -> None:
    """A host in maintenance causes no alert, and no problem in the timeline."""
    note_maintenance(session, list(session.resting))


def _reboot(session: Session, host: str, confirm: Callable[[], None], *, only_once: bool) -> Steps:
    """The boot that ends is noted, so that a repeated command can reboot the host `only_once`.

    `confirm` may refuse at the last moment.
    """
    platform = _on(session, host)[0]

    def reboot() -> None:
        noted = session.state.maintenance()
        before = noted[host].get("boot") if only_once else None
        try:
            now = platform.boot_of(host)
        except PlatformError:
            if before is None:
                raise
            return  # it is rebooting already
        if before in (None, now):
            confirm()
            session.state.note_maintenance({**noted, host: {**noted[host], "boot": now}})
            platform.reboot(host)

    def is_back(boot: str) -> bool:
        return boot != session.state.maintenance()[host].get("boot")

    yield Step(f"reboot {host}", reboot)
    what = f"{host} to boot"
    booted = partial(_wait_answers, platform, host, what, is_back)
    yield Step(f"wait for {what}", booted, is_long=True)


def _take_back(session: Session, host: str) -> Steps:
    """From the first start on, other commands may repair what does not start."""
    platform, machines = _on(session, host)
    what = f"{host} to answer"
    yield Step(f"wait for {what}", partial(_wait_answers, platform, host, what))
    if balancer := _balancer(session, machines):
        yield Step(f"let clients in to {balancer.name}", balancer.end)  # after an interruption
    yield Step(f"note that {host} is back", partial(_note_end, session, host))
    yield from _reinstall(session, host, machines)
    yield Step(f"start {', '.join(machines)}", partial(started, session, machines))


def _reinstall(session: Session, host: str, machines: tuple[str, ...]) -> Steps:
    """Install again what the work on the host has broken; other differences are left to `up`.

    The machines that can run start first: their clusters must not wait for a package source.
    """
    remember_patroni(session)
    platform, digest, known = session.platform, session.materials.digest, session.state.recorded()
    resources = platform.resources_of(map(session.machine, machines), digest)
    wanted = {resource.address: resource for resource in resources}
    seen = platform.observe(wanted, digest)
    if lost := [address for address, one in seen.items() if one is None]:
        raise NotReady(
            f"{', '.join(lost)} is no longer on {host}; was it reinstalled?",
            hint=f"`pgstead up {session.file}` sets it up again",
        )
    changes = make_plan(resources, {address: known[address] for address in wanted}, seen).pending
    broken = {change.address: change.broken for change in changes if change.broken}
    intact = [name for name in machines if f"machine.{name}" not in broken] if broken else []
    for name in intact:
        yield Step(f"start {name}", partial(platform.start, name))
    for address, keys in broken.items():
        yield from platform.update(wanted[address], keys)


def _wait_answers(
    platform: HasHosts, host: str, what: str, enough: Callable[[str], bool] = bool
) -> None:
    """Wait until the host is at a boot that is `enough`."""
    wait(
        lambda: enough(platform.boot_of(host)),
        deadline=BOOT_SECONDS,
        what=what,
        interval=(1.0, 2.0),
        despite=PlatformError,
    )
