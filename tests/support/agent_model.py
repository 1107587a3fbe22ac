"""Agents and a sentinel in `agent_world`, with their real decisions, and all that can go wrong.

One seed gives one run, always the same. `Agent.process` stands for `agent/failover/watch.py`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from random import Random

from pgstead.agent.daemon.keys import FAILOVER_KEYS, HOLD_KEY, LAST_LEADER_KEY, VOTE_KEYS
from pgstead.agent.failover import steps
from pgstead.agent.failover.cluster import Member, Mode
from pgstead.agent.failover.decision import FAILOVER_PERIOD, MOST_FAILOVERS, next_step
from pgstead.agent.failover.gate import GATE_OPEN, Tenure, gate_state
from pgstead.agent.failover.invariants import check_step
from pgstead.agent.failover.observation import EtcdView, Observation, OwnServer, Promise
from pgstead.agent.failover.proof import needs_leader
from pgstead.agent.failover.succession import LeaderState, guard_step, leader_note, nominee
from pgstead.sentinel import invariants
from pgstead.sentinel.decision import judge
from pgstead.sentinel.evidence import Evidence
from pgstead.sentinel.observation import Dcs, Lease, Machine, Seen
from pgstead.sentinel.steps import Forget, Nominate, Note, PowerOff, Start, TakeKey
from support.agent_world import ETCD, TTL, Guard, Process, Server, Violation, World

STALL, VOTE_LEASE = 2, 10
NEVER = 10**9
ROUNDS = 6
"""Steps that a process can take in one tick."""


def checked_step(seen: Observation) -> steps.FailoverStep:
    step = next_step(seen)
    check_step(step, seen)
    return step


@dataclass(frozen=True)
class Setup:
    """The cluster, and how rough its world is.

    `patience` is that of `World`. Each step is held up with the chance `delays`, each request to
    etcd with `late`. The last four are for controls, which leave something out.
    """

    members: int = 3
    mode: Mode = Mode.QUORUM
    node_count: int = 1
    patience: int = 10
    delays: float = 0.0
    late: float = 0.0
    gate: bool = True
    sentinel: bool = False
    agents: bool = True
    decide: Callable[[Observation], steps.FailoverStep] = checked_step
    guard: Guard | None = guard_step
    blocks: bool = True
    blocks_at_boot: bool = True


@dataclass
class Agent:
    """What one process of an agent remembers. `heard` is when the leader last answered it."""

    model: Model
    server: Server
    promise: Promise | None
    lease: int = 0
    term: int = 0
    leader: str = ""
    awake: int = 0
    heard: int | None = None
    promised: float = float("-inf")
    tenure: Tenure = field(default_factory=Tenure)
    followed: int = 0
    closed: float | None = None

    def threads(self) -> Process:
        """Its lease, its probes and its gate."""
        world, server = self.model.world, self.server
        while True:
            if world.has_etcd(server):
                self.lease = world.store.renewed(self.lease, world.now + VOTE_LEASE)
            leader = world.servers.get(self.leader)
            if leader and world.connects(server, leader):
                self.heard = world.now
            self.tenure = self.tenure if server.primary else Tenure()
            voters = self.tenure.view.voters if self.tenure.view else ()
            if any(self._follows(world.servers[one]) for one in voters):
                self.followed = world.now
            state = gate_state(self.tenure, self.followed, world.now, STALL, self.closed)
            self.closed = None if state == GATE_OPEN else self.closed or world.now
            server.closed = state != GATE_OPEN and self.model.setup.gate
            yield 1

    def _follows(self, other: Server) -> bool:
        return other.source == self.server.name and self.model.world.connects(self.server, other)

    def process(self) -> Process:
        world, server = self.model.world, self.server
        while True:
            view, asked = world.store.view if world.has_etcd(server) else None, world.now
            own = self._own_server()
            yield 0
            seen = self._observation(view, asked, own)
            step = self.model.setup.decide(seen)
            if isinstance(step, steps.Wait):
                yield 0 if step.closely and not seen.overdue else 1
                continue
            yield 0
            yield from self._act(step, view)

    def succession(self) -> Process:
        """The task of that name."""
        world, server, led_at = self.model.world, self.server, self.model.world.now
        while True:
            yield 4
            if not world.has_etcd(server):
                continue
            view = world.store.view
            led_at = world.now if view.leader else led_at
            yield 0
            if server.primary:
                flushed = {name: at for name, (at, _) in server.flushed.items()}
                waits_for = server.waits if server.names else 0
                state = LeaderState(world.end_of(server), waits_for, server.names, flushed)
                note = leader_note(server.name, view, world.roster, state)
                if note and note != view.last_leader:
                    put = {LAST_LEADER_KEY: note.to_json()}
                    unchanged = view.revisions("leader", "sync", LAST_LEADER_KEY)
                    yield 0
                    self.model.request(server, partial(world.store.write, put, unchanged=unchanged))
            elif world.now - led_at > 6 and (
                name := nominee(view, world.roster, world.reports(server))
            ):
                yield 0
                self.model.request(server, partial(world.give_key, name, view.revisions("leader")))

    def _own_server(self) -> OwnServer:
        world, server = self.model.world, self.server
        sender = world.servers[server.sender].address if server.sender else ""
        standby, replays = not server.primary, world.now < server.replays
        position = world.member(server).position
        return OwnServer(server.primary, standby, standby and not replays, sender, position)

    def _observation(self, view: EtcdView | None, asked: int, own: OwnServer) -> Observation:
        now, server = self.model.world.now, self.server
        if view is not None:
            self.tenure = self.tenure.after(view, server.name, asked) if own.primary else Tenure()
            if view.term != self.term:
                self.term, self.leader, self.awake, self.heard = view.term, view.leader, asked, None
        return Observation(
            server.name,
            view,
            own,
            leader_failed=self.heard is not None and now - max(self.heard, self.awake) > STALL,
            promise=self.promise,
            blocks=bool(server.refuses) or not self.model.setup.blocks,
            overdue=now - self.promised > 3 * STALL,
            leader_needed=view is not None and needs_leader(view, self.model.world.roster),
        )

    def _act(self, step: steps.FailoverStep, view: EtcdView | None) -> Process:
        model, server, promise = self.model, self.server, self.promise
        store, me = model.world.store, server.name
        model.world.tell(f"{me}: {getattr(step, 'state', type(step).__name__)}")
        if isinstance(step, steps.MakePromise):
            self.promise = model.disks[me] = step.promise
            self.promised, model.promises = model.world.now, model.promises + 1
        elif isinstance(step, steps.Block) and promise:
            server.refuses = promise.address
        elif isinstance(step, steps.CastVote) and view:
            key, lease = VOTE_KEYS + me, self.lease
            vote = {
                key: json.dumps({"state": step.state, "term": view.term, "position": step.position})
            }
            model.request(server, lambda: store.write(vote, (), {key: lease}, step.unchanged))
        elif isinstance(step, steps.Depose) and view:
            model.request(server, lambda: model.depose(me, step, view))
        elif isinstance(step, steps.EndLease) and promise:
            if model.request(server, lambda: store.revoke(promise.lease)):
                self.promise = Promise(**{**vars(promise), "lease": 0})
        elif isinstance(step, steps.Lift):
            self.promise = model.disks[me] = None
            yield 0
            server.refuses, self.awake = "", model.world.now
            model.world.tell(f"{me} refuses nobody")


@dataclass
class Running:
    """A process, which does nothing before the tick `due`."""

    process: Process
    host: Server | None = None
    due: int = 0


class Model:
    """`upon` is called after each notable step, so that a fault can strike just then."""

    def __init__(self, seed: int, setup: Setup) -> None:
        self.chance, self.setup = Random(seed), setup
        self.world = World(self.chance, setup.members, setup.mode, setup.node_count)
        self.world.patience, self.world.guard = setup.patience, setup.guard
        self.disks: dict[str, Promise | None] = dict.fromkeys(self.world.servers)
        self.running: dict[tuple[str, str], Running] = {}
        self.pending: list[tuple[int, Callable[[], object]]] = []
        self.upon: Callable[[], object] = lambda: None
        self._news = self._schedule()
        self.rough, self.promises, self.deposed, self.fenced = False, 0, 0, 0
        for server in self.world.servers.values():
            self._start(server)
        if setup.sentinel:
            self.running["sentinel", ""] = Running(self._sentinel())
        self.run(3)

    def run(self, ticks: int, until: Callable[[], object] = lambda: False) -> bool:
        """Returns whether it ended early."""
        for _ in range(ticks):
            while next(self._news):
                self.upon()
            if until():
                return True
        return False

    def run_to(self, words: str, ticks: int = TTL) -> bool:
        """Stop right after the step that is told with those words."""
        end = self.world.now + ticks
        while self.world.now < end:
            if any(words in line for line in next(self._news)):
                return True
        return False

    def _schedule(self) -> Iterator[list[str]]:
        """Gives what each notable step added to the story, and nothing at the end of a tick."""
        world = self.world
        while True:
            world.tick()
            actions = [one for at, one in self.pending if at <= world.now]
            self.pending = [one for one in self.pending if one[0] > world.now]
            for action in chain(actions, self._turns()):
                told = len(world.story)
                action()
                if news := world.story[told:]:
                    yield news
            yield []

    def _turns(self) -> Iterator[Callable[[], None]]:
        for _ in range(ROUNDS):
            due = [key for key, one in self.running.items() if one.due <= self.world.now]
            self.chance.shuffle(due)
            yield from (partial(self._step, key) for key in due)

    def _step(self, key: tuple[str, str]) -> None:
        one, now = self.running[key], self.world.now
        if one.due <= now and (one.host is None or one.host.lives):
            one.due = now + next(one.process)
            if self.rough and key[0] != "threads" and self.chance.random() < self.setup.delays:
                one.due += self.chance.choice((1, 1, 2, 4, 8, 12))

    def later(self, ticks: int, action: Callable[[], object]) -> None:
        self.pending.append((self.world.now + ticks, action))

    def request(self, server: Server, action: Callable[[], object]) -> bool:
        """Send it to etcd. Without an answer, it may be done all the same: now, or much later."""
        if self.rough and self.chance.random() < self.setup.late:
            self.later(self.chance.choice((0, 1, 3, 8)), action)
            return False
        if self.world.has_etcd(server):
            action()
        return self.world.has_etcd(server)

    def depose(self, me: str, step: steps.Depose, view: EtcdView) -> None:
        world, record = self.world, f"{FAILOVER_KEYS}{view.term}"
        store, before = world.store, world.store.view
        put = {record: me, **view.sync_rewritten()}
        lease = store.renewed(0, world.now + FAILOVER_PERIOD)
        if not world.give_key(step.successor, step.unchanged, put=put, leases={record: lease}):
            return
        self.deposed += 1
        if before.held or before.cluster.paused:
            raise Violation("a leader was deposed during a hold or a pause")
        if self.deposed > MOST_FAILOVERS:
            raise Violation("too many failovers")
        world.tell(f"{view.leader} is deposed")

    # -- hosts -----------------------------------------------------------------------------------

    def _start(self, server: Server) -> None:
        self.running["postgres", server.name] = Running(self.world.postgres(server), server)
        self.running["patroni", server.name] = Running(self.world.patroni(server), server)
        self.restart_agent(server)

    def restart_agent(self, server: Server, after: int = 0) -> None:
        """Its hook `before` runs at once, and leaves only the promise in the packet filter."""
        promise, due = self.disks[server.name], self.world.now + after
        server.refuses = promise.address if promise and self.setup.blocks else ""
        server.closed = False
        agent = Agent(self, server, promise)
        due = due if self.setup.agents else NEVER
        self.running["threads", server.name] = Running(agent.threads(), server, due)
        self.running["agent", server.name] = Running(agent.process(), server, due)
        self.running["succession", server.name] = Running(agent.succession(), server, due)

    def restart_postgres(self, server: Server, replay: int) -> None:
        server.primary, server.sender, server.replays = False, "", self.world.now + replay
        self.running["patroni", server.name] = Running(self.world.patroni(server), server)

    def power_off(self, server: Server) -> None:
        server.on = server.frozen = server.primary = False
        server.sender, server.lease = "", 0

    def boot(self, server: Server) -> None:
        if not server.on:
            server.on, server.boots = True, server.boots + 1
            self.restart_postgres(server, self.chance.choice((0, 2)))
            self._start(server)
            if not self.setup.blocks_at_boot:
                self.restart_agent(server, after=2)
                server.refuses = ""

    def cut(self, ticks: int, *pairs: tuple[str, str]) -> None:
        self.world.cuts.update(dict.fromkeys(pairs, self.world.now + ticks))

    def heal(self) -> None:
        """End all faults. Requests that are on their way still arrive."""
        self.rough, self.upon = False, lambda: None
        self.world.tell("all faults end")
        self.world.cuts.clear()
        self.world.configure(paused=False)
        self.world.store.write({}, [HOLD_KEY])
        for server in self.world.servers.values():
            server.frozen, server.lags = False, 0
            self.boot(server)
        for one in self.running.values():
            one.due = 0

    def is_whole(self) -> bool:
        """Whether one leads, all others have what it confirms, and no packet is refused."""
        world = self.world
        leader, servers = world.elected, world.servers.values()
        follow = all(one.sender == leader.name for one in servers if one is not leader)
        filtered = any(one.refuses or one.closed for one in servers) or any(self.disks.values())
        confirms = leader.primary and len(leader.wal) - len(world.confirmed) <= 1
        return follow and confirms and not filtered and not self.pending

    # -- the sentinel ----------------------------------------------------------------------------

    def _sentinel(self) -> Process:
        world, evidence, fenced = self.world, Evidence(), dict[str, str]()
        while True:
            at, cluster = world.now, world.store.cluster
            key = cluster.leader
            lease = Lease(world.store.leases[key.lease] - at, TTL) if key else None
            dcs = Dcs(**vars(cluster), lease=lease, active_sentinel="me", fenced=dict(fenced))
            yield 0
            seen = self._seen(at, dcs)
            evidence = evidence.after(seen)
            step = judge(evidence, seen, "me")
            invariants.check(step, evidence, seen, "me")
            yield 0
            if isinstance(step, Note):
                fenced[step.machine] = step.boot
            elif isinstance(step, Forget):
                fenced.pop(step.machine)
            elif isinstance(step, PowerOff | TakeKey | Start):
                self._fence(step)
            elif isinstance(step, Nominate):
                world.give_key(step.member, {"leader": 0})
            else:
                yield 1

    def _seen(self, at: int, dcs: Dcs) -> Seen:
        world, servers = self.world, self.world.servers.items()
        return Seen(
            at,
            world.now,
            dcs,
            {name: Machine(one.on, str(one.boots) if one.on else "") for name, one in servers},
            {
                name: world.member(one) if one.lives else Member(name, False)
                for name, one in servers
            },
            {name: name for name, _ in servers},
            held="up" if HOLD_KEY in world.store.keys else "",
        )

    def _fence(self, step: PowerOff | TakeKey | Start) -> None:
        world, server = self.world, self.world.servers[step.machine]
        world.tell(f"sentinel: {step}")
        if isinstance(step, Start):
            self.boot(server)
        elif isinstance(step, PowerOff) and step.boot == str(server.boots):
            self.power_off(server)
        elif isinstance(step, TakeKey) and not server.on and step.key == world.store.cluster.leader:
            world.store.write({}, ["leader"])
            self.fenced += 1


Fault = Callable[[Model, Server, int], None]
"""Strikes that server, for so many ticks."""


def power_is_lost(model: Model, server: Server, ticks: int) -> None:
    model.power_off(server)
    model.later(ticks, lambda: model.boot(server))


def host_freezes(model: Model, server: Server, ticks: int) -> None:
    server.frozen = server.on
    model.later(ticks, lambda: setattr(server, "frozen", False))


def host_is_unplugged(model: Model, server: Server, ticks: int) -> None:
    etcd_is_cut(model, server, ticks)
    peers_are_cut(model, server, ticks)


def peers_are_cut(model: Model, server: Server, ticks: int) -> None:
    for other in model.world.servers:
        model.cut(ticks, (server.name, other), (other, server.name))


def nobody_reaches_it(model: Model, server: Server, ticks: int) -> None:
    model.cut(ticks, *((other, server.name) for other in model.world.servers))


def one_way_is_cut(model: Model, server: Server, ticks: int) -> None:
    other = model.chance.choice((model.world.elected.name, *model.world.servers))
    model.cut(ticks, (server.name, other))


def etcd_is_cut(model: Model, server: Server, ticks: int) -> None:
    model.cut(ticks, (server.name, ETCD))


def etcd_has_no_quorum(model: Model, server: Server, ticks: int) -> None:
    model.cut(ticks, *((one, ETCD) for one in model.world.servers))


def agent_crashes(model: Model, server: Server, ticks: int) -> None:
    model.restart_agent(server, after=ticks)


def agent_hangs(model: Model, server: Server, ticks: int) -> None:
    """Its lease is renewed all the same."""
    process = model.running["agent", server.name]
    process.due = model.world.now + ticks if model.setup.agents else NEVER


def patroni_hangs(model: Model, server: Server, ticks: int) -> None:
    model.running["patroni", server.name].due = model.world.now + ticks


def postgres_restarts(model: Model, server: Server, ticks: int) -> None:
    model.restart_postgres(server, ticks)


def standby_lags(model: Model, server: Server, ticks: int) -> None:
    server.lags = model.world.now + 4 * ticks


def standby_is_rebuilt(model: Model, server: Server, ticks: int) -> None:
    """From an old backup. That needs a leader, and it is not its disk that is lost."""
    world = model.world
    leader = world.servers.get(world.store.view.leader)
    leads = leader is world.elected and leader.primary
    if leads and server is not leader and world.connects(server, leader):
        model.restart_postgres(server, 1)
        server.wal, server.timeline, server.copied_at = leader.wal[:1], 1, world.end_of(leader)
        standby_lags(model, server, ticks)


def command_holds(model: Model, server: Server, ticks: int) -> None:
    store = model.world.store
    lease = store.renewed(0, model.world.now + ticks)
    store.write({HOLD_KEY: "up"}, leases={HOLD_KEY: lease})


def patroni_is_paused(model: Model, server: Server, ticks: int) -> None:
    model.world.configure(paused=True)
    model.later(ticks, lambda: model.world.configure(paused=False))


def network_returns(model: Model, server: Server, ticks: int) -> None:
    model.world.cuts = {pair: at for pair, at in model.world.cuts.items() if ETCD in pair}
    model.world.elected.frozen = False


LEADER_FAULTS: Sequence[Fault] = (
    power_is_lost,
    host_freezes,
    host_is_unplugged,
    peers_are_cut,
    nobody_reaches_it,
)
FAULTS: Sequence[Fault] = (
    *LEADER_FAULTS,
    one_way_is_cut,
    etcd_is_cut,
    etcd_has_no_quorum,
    agent_crashes,
    agent_hangs,
    patroni_hangs,
    postgres_restarts,
    standby_lags,
    standby_is_rebuilt,
    command_holds,
    patroni_is_paused,
    network_returns,
)


def strike(model: Model, fault: Fault, server: Server, ticks: int) -> None:
    model.world.tell(f"{fault.__name__}: {server.name}, for {ticks}")
    fault(model, server, ticks)


def storm(model: Model, leaders: Sequence[Fault], faults: Sequence[Fault], blows: int) -> None:
    """Strike the leader again and again; and anybody, mostly right after a notable step."""
    chance, world = model.chance, model.world
    servers, often = list(world.servers.values()), chance.choice((0.02, 0.06, 0.15))

    def anything() -> None:
        if chance.random() < often:
            ticks = chance.choice((1, 2, 4, 8, 14))
            strike(model, chance.choice(faults), chance.choice(servers), ticks)

    model.rough, model.upon = True, anything
    for _ in range(blows):
        fault, ticks = chance.choice(leaders), chance.choice((5, 6, 8, 12, 16))
        strike(model, fault, world.elected, ticks)
        model.run(chance.choice((6, 10, 14)), until=anything)
        if chance.random() < 0.6:
            model.run(TTL, until=model.is_whole)
            model.run(3)
