"""Etcd, Patroni and machines, small enough to try everything: a model for the sentinel's tests.

Time is in whole seconds, and moves only when it is told to. What the model knows and the sentinel
may get wrong is who takes writes (`writers`), and which of them were confirmed (`confirmed`).
"""

from __future__ import annotations

from dataclasses import dataclass, field

from pgstead.agent.failover.cluster import LeaderKey, Member, Mode, Sync
from pgstead.errors import PlatformError, Refused
from pgstead.platforms.base import SilentHost
from pgstead.sentinel.observation import Dcs, Lease, Machine, Seen
from pgstead.sentinel.steps import (
    Forget,
    Intervention,
    Nominate,
    Note,
    PowerOff,
    Start,
    SwitchHostOff,
    SwitchHostOn,
    TakeKey,
)

TTL = 20
RECEIVER_SECONDS = 5  # longer than by default: so is it seen to be waited for
REST = 10
NAMES = ("a", "b", "c")
LOAD = 50
"""How much WAL a load writes in a second. Standbys have it two seconds later."""
NO_LIMIT = 1 << 50


@dataclass
class Server:
    """A machine with its Patroni and PostgreSQL. `heard` is when it last received WAL.

    `position` is how much of it there is, on the timeline `timeline`.
    """

    name: str
    on: bool = True
    boots: int = 1
    frozen: bool = False
    primary: bool = False
    session: int = 0
    heard: int = 0
    position: int = 100
    timeline: int = 1
    slow: bool = False  # receives WAL, but no more than it has
    cut_off: bool = False  # from etcd: its Patroni goes on in failsafe mode
    unseen: bool = False  # its platform cannot tell of it
    deaf: bool = False  # its API does not answer, although it lives
    paced: bool = True  # its Patroni renews the lease in time
    unplugged: bool = False  # its host: neither etcd nor the others nor we reach it
    host_off: bool = False

    @property
    def boot(self) -> str:
        return f"{self.name}-boot-{self.boots}"

    @property
    def lives(self) -> bool:
        return self.on and not self.frozen

    @property
    def writes(self) -> bool:
        return self.lives and self.primary

    @property
    def connected(self) -> bool:
        return self.lives and not self.unplugged


@dataclass
class World:
    """Everything there is. `active_sentinel` may be anybody's name.

    `told` is the leader's position when it last told of it, `confirmed` what clients were told to
    be safe: one of those who vote has it besides the leader. Who wins without it is in `lost`.
    `spared` and `can_start` are what the platform says of silent hosts.
    """

    now: int = 100
    servers: dict[str, Server] = field(default_factory=lambda: {n: Server(n) for n in NAMES})
    leader: LeaderKey | None = None
    renewed: int = 100
    revision: int = 1
    sessions: int = 0
    quorum: bool = True
    paused: bool = False
    held: str = ""
    held_machines: frozenset[str] = frozenset()
    active_sentinel: str = "me"
    rests_until: int = 0
    fenced: dict[str, str] = field(default_factory=dict)
    deleted: list[str] = field(default_factory=list)
    wronged: list[str] = field(default_factory=list)  # whose key was taken while they ran
    loaded: bool = False
    most_lag: int = NO_LIMIT
    timeline: int = 0
    forked: int = 100  # where it began
    told: int = 100
    confirmed: int = 100
    sync: Sync = field(default_factory=lambda: Sync("a", ("b", "c"), 1))
    lost: list[str] = field(default_factory=list)
    spared: str = ""
    can_start: bool = True
    quorum_without: bool = True

    def __post_init__(self) -> None:
        self._acquire(self.servers["a"])
        self._stream()

    # -- what happens by itself ----------------------------------------------------------

    def second(self) -> None:
        """A second passes: leases are renewed or end, Patroni's loops run once."""
        self.now += 1
        self.settle()
        if self.leader and self.now - self.renewed >= TTL:
            self._expire()
        self._stream()

    def settle(self) -> None:
        """Patroni's loops run: the leader renews, one without the key demotes, another wins."""
        for server in self.servers.values():
            if server.connected and self.quorum and not server.cut_off:
                self._loop(server)

    def _loop(self, server: Server) -> None:
        mine = self.leader is not None and self.leader.member == server.name
        if mine and self.leader and self.leader.lease == server.session and server.paced:
            self.renewed, self.told = self.now, server.position
            self._choose_voters(server)
        elif mine and self.leader and self.leader.lease != server.session:
            self._acquire(server)  # it was started anew: it writes the key before it leads
        elif not mine and server.primary:
            server.primary = False
        elif self.leader is None and not self.paused and self._may_win(server):
            self._acquire(server)

    def _may_win(self, server: Server) -> bool:
        """Patroni's rule in quorum mode, for members without tags.

        A leader that goes on in failsafe mode keeps the others from racing.
        """
        others = [one for one in self.servers.values() if one is not server and one.connected]
        answering = [one for one in others if not one.deaf]
        if self.failsafe() or any(one.primary for one in answering):
            return False
        if self.told - server.position > self.most_lag or server.timeline < self.timeline:
            return False
        voters = [one for one in answering if one.name in self.sync.members]
        ahead = {one.name for one in voters if one.position > server.position}
        if ahead - {self.sync.leader}:
            return False
        votes = len(voters) - len(ahead) - (server.name not in self.sync.members)
        return votes >= self.sync.quorum or (not ahead and server.name == self.sync.leader)

    def _choose_voters(self, leader: Server) -> None:
        """Commits wait for any of those that are there, once these have all that was confirmed."""
        there = [one for one in self.servers.values() if one.connected and one is not leader]
        if all(one.position >= self.confirmed for one in there):
            names = tuple(one.name for one in there)
            self.sync = Sync(leader.name, names, max(len(names) - 1, 0))

    def failsafe(self) -> bool:
        return any(one.cut_off and one.writes and one.connected for one in self.servers.values())

    def _acquire(self, server: Server) -> None:
        self.sessions += 1
        self.revision += 1
        if not server.primary:
            self.timeline += 1
            server.timeline, self.forked = self.timeline, server.position
        if server.position < self.confirmed:
            self.lost.append(server.name)
        server.session, server.primary = self.sessions, True
        self.leader = LeaderKey(server.name, self.revision, server.session)
        self.renewed = self.now

    def _expire(self) -> None:
        """The lease ends. A leader that may not go on has demoted before: Patroni sees to it."""
        assert self.leader is not None
        old = self.servers[self.leader.member]
        if not (old.cut_off and old.writes and old.connected):
            old.primary = False  # also when frozen: its watchdog, or its first thought when thawed
        self.leader = None

    def _stream(self) -> None:
        source = next((one for one in self.servers.values() if one.writes and one.connected), None)
        if source is None:
            return
        sent = source.position - (LOAD if self.loaded else 0)
        source.position += LOAD if self.loaded else 0
        for server in self.servers.values():
            if server is not source and server.connected:
                server.heard = self.now
                if server.timeline != source.timeline:  # it rewinds first, if it has to
                    server.timeline = source.timeline
                    server.position = min(server.position, self.forked)
                server.position = server.position if server.slow else max(server.position, sent)
        voting = [one for one in self.servers.values() if one.name in self.sync.standbys]
        has = [one.position for one in voting if one.connected and one is not source]
        self.confirmed = max(self.confirmed, *has, 0)

    # -- what is done to it ----------------------------------------------------------------

    def thaw(self, name: str) -> None:
        self.servers[name].frozen = False
        self._stream()

    def unplug(self, name: str) -> None:
        """Cut its host off. A leader in failsafe mode demotes before the others stop waiting."""
        server = self.servers[name]
        server.unplugged = True
        server.primary = server.primary and self.leader is not None and self.leader.member == name

    def power_off(self, name: str) -> None:
        server = self.servers[name]
        server.on = server.frozen = server.primary = server.deaf = False
        server.paced = True

    def start(self, name: str) -> None:
        server = self.servers[name]
        if not server.on and not server.host_off:
            server.on, server.session, server.primary = True, 0, False
            server.boots += 1

    # -- what a sentinel sees ------------------------------------------------------------------

    def etcd(self) -> Dcs | None:
        if not self.quorum:
            return None
        return Dcs(
            leader=self.leader,
            lease=Lease(TTL - (self.now - self.renewed), TTL) if self.leader else None,
            sync=self.sync,
            mode=Mode.QUORUM,
            strict=True,
            paused=self.paused,
            held_machines=self.held_machines,
            timeline=self.timeline,
            position=self.told,
            most_lag=self.most_lag,
            loop_wait=1,
            active_sentinel=self.active_sentinel,
            resting=self.now < self.rests_until,
            fenced=dict(self.fenced),
        )

    def machines(self) -> dict[str, Machine]:
        return {name: self._machine(one) for name, one in self.servers.items()}

    def _machine(self, server: Server) -> Machine:
        if server.unseen:
            return Machine(None, reason="its host does not answer")
        if server.unplugged or server.host_off:
            host = SilentHost(f"host-{server.name}", self.spared, self.can_start)
            return Machine(not server.host_off, host=host)
        return Machine(server.on, server.boot if server.on else "")

    def members(self) -> dict[str, Member]:
        return {name: self._member(one) for name, one in self.servers.items()}

    def _member(self, server: Server) -> Member:
        if not server.connected or server.deaf:
            return Member(server.name, answers=False)
        fresh = self.now - server.heard < RECEIVER_SECONDS
        return Member(
            server.name,
            answers=True,
            running=True,
            primary=server.primary,
            streams=fresh and not server.primary,
            position=server.position,
            timeline=server.timeline,
            failsafe=self.failsafe(),
        )

    def seen(self, dcs: Dcs | None, at: float) -> Seen:
        """A look whose etcd was read at `at`, and whose rest is as of now."""
        return Seen(
            at=at,
            until=self.now,
            dcs=dcs,
            machines=self.machines() if dcs else {},
            members=self.members() if dcs else None,
            machine_of={name: name for name in NAMES},
            held=self.held,
            quorum_without=self.quorum_without,
        )

    def look(self, closely: bool) -> Seen:  # noqa: FBT001 - `decision.Look`
        """All of it at one instant."""
        del closely
        return self.seen(self.etcd(), self.now)

    # -- what a sentinel does --------------------------------------------------------------------

    def act(self, step: Intervention, me: str = "me") -> None:
        """As `fencing.Fencer`, with etcd's guards: raises what those raise."""
        if isinstance(step, PowerOff):
            self._power_off_boot(step.machine, step.boot)
        elif isinstance(step, SwitchHostOff | SwitchHostOn):
            self._switch(step)
        elif isinstance(step, Start):
            self.start(step.machine)
        else:
            self._in_etcd(step, me)

    def _power_off_boot(self, name: str, boot: str) -> None:
        server = self.servers[name]
        if server.unseen:
            raise PlatformError(f"{name} cannot be reached")
        if server.on and server.boot != boot:
            raise Refused(f"{name} is not at boot {boot}")
        self.power_off(name)

    def _switch(self, step: SwitchHostOff | SwitchHostOn) -> None:
        server = self.servers[step.machine]
        if isinstance(step, SwitchHostOff):
            if not server.unplugged:
                raise Refused(f"host {step.host} answers again")
            self.power_off(step.machine)
            server.host_off = True
        else:
            server.host_off = False
            self.start(step.machine)

    def _in_etcd(self, step: Note | TakeKey | Nominate | Forget, me: str) -> None:
        if not self.quorum or self.active_sentinel != me:
            raise Refused("etcd refused")
        if isinstance(step, Note):
            self.fenced[step.machine] = step.boot
        elif isinstance(step, Forget):
            self.fenced.pop(step.machine, None)
        elif isinstance(step, Nominate):
            if self.leader is not None:
                raise Refused("the key is not free")
            self._acquire(self.servers[step.member])
        else:
            self._take(step)

    def _take(self, step: TakeKey) -> None:
        if self.machines()[step.machine].on is not False:
            raise Refused(f"{step.machine} is not off")
        if step.key != self.leader:
            raise Refused("the key is another one by now")
        holder = self.servers[step.key.member]
        if holder.on and holder.session == step.key.lease:
            self.wronged.append(holder.name)
        self.deleted.append(step.key.member)
        self.leader = None
        self.rests_until = self.now + REST

    # -- what must never be ------------------------------------------------------------------------

    def writers(self) -> list[str]:
        return [one.name for one in self.servers.values() if one.writes]
