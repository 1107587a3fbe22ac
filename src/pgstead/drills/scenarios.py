"""Drills of several faults in a row, and of a leader that is sick or busy but not dead.

They are not in `faults.ALL`, so they run only when they are named. Each waits until the cluster is
in the state that it is about, and records that as a step.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial

from pgstead.clients.patroni import ClusterView
from pgstead.clusters.groups import api
from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import members, overload, selection
from pgstead.drills.faults.members import MemberFault
from pgstead.drills.host import connect_as_superuser
from pgstead.drills.ledger import Action, Work
from pgstead.drills.overlap import Injected, Overlap
from pgstead.drills.setup import DrillSetup
from pgstead.drills.workload import Load
from pgstead.errors import ClientError, NotReady
from pgstead.parallel import side_by_side
from pgstead.waiting import wait

WRITES_ARE_BACK = "write_outage <= 15s"
"""What is expected when one host is at fault."""

MEGABYTE = 1_000_000

LAG = 24 * MEGABYTE
"""A lagging standby needs a minute and a half for it."""

REDO = 60 * MEGABYTE
"""In small rows: a standby that restarts replays them for seconds, while it answers already."""

STEADY = 1.0
"""Seconds for which all writers work before the next step."""

WATCHED = 5.0
"""Seconds for which a replaced leader stays sick, and must not take the leader key back."""

SICK = 20.0
"""Seconds after which a leader that loses large packets dies, if it was not replaced before."""

NOTICING = 30.0
"""Seconds for Patroni to notice a change, or for a standby to get a record."""

_FLUSHED = "SELECT pg_current_wal_flush_lsn() - '0/0'"
_RECEIVED = "SELECT pg_last_wal_receive_lsn() - '0/0'"
_BLOCKED_REPLAYS = (
    "SELECT count(*) FROM pg_stat_activity"
    " WHERE backend_type = 'startup' AND wait_event_type = 'Lock'"
)


@dataclass(frozen=True)
class _Round:
    """What a scenario does to the cluster and asks of it. All methods raise `PgsteadError`."""

    overlap: Overlap
    setup: DrillSetup
    clients: Load

    @property
    def cluster(self) -> DrilledCluster:
        return self.overlap.cluster

    def inject(self, fault: MemberFault, names: Sequence[str]) -> list[Injected]:
        return side_by_side(lambda name: self.overlap.inject(self.setup, fault, name), names)

    def lift(self, faults: Sequence[Injected]) -> None:
        side_by_side(lambda injected: self.overlap.lift(self.setup, injected), faults)

    def kill_leader(self) -> None:
        fault = members.HOST_DEAD if self.cluster.host else members.POWER_OFF
        self.inject(fault, [self.cluster.leader])

    def note(self, state: str, member: str, text: str) -> None:
        self.overlap.record(self.setup, Action.SEEN, state, member, text)

    def reaches(self, condition: Callable[[], bool], what: str, seconds: float) -> bool:
        """Whether the condition comes true in time. A member that does not answer is a no."""

        def holds() -> bool:
            with suppress(ClientError):
                return condition()
            return False

        with suppress(NotReady):
            pause = self.setup.stop.pause
            return wait(holds, deadline=seconds, what=what, interval=(0.2, 0.5), sleep=pause)
        return False

    def await_writes(self) -> None:
        """Raises `NotReady` unless all writers work from some moment on."""
        self.clients.forget()
        self.setup.await_steady(self.clients, STEADY, self.setup.patience, Work.WRITE)

    def number(self, member: str, query: str) -> int:
        with closing(connect_as_superuser(self.cluster.scope, member)) as session:
            return session.number(query)

    def view(self, asked: str) -> ClusterView:
        return api(self.cluster.scope.members[asked]).cluster()

    def key_holder(self, asked: str) -> str | None:
        leader = self.view(asked).leader
        return self.cluster.scope.machine_of(leader.name) if leader else None

    def synchronous(self, asked: str) -> list[str | None]:
        standbys = (member for member in self.view(asked).members if member.is_synchronous)
        return [self.cluster.scope.machine_of(member.name) for member in standbys]


def _fall_behind(round_: _Round) -> tuple[Injected, list[str], int]:
    """Gives a standby's lag, the other standbys, and a position of acknowledged commits."""
    cluster = round_.cluster
    candidates = [name for name in cluster.standbys if not cluster.scope.members[name].never_leads]
    slow = min(candidates, key=lambda name: name in cluster.synchronous)
    (lag,) = round_.inject(members.LAG, [slow])
    round_.setup.table.fill(LAG)
    position = round_.number(cluster.leader, _FLUSHED)
    round_.await_writes()  # these lie beyond that position
    return lag, [name for name in cluster.standbys if name != slow], position


def _await_lease(round_: _Round, slow: str, has_ended: Callable[[str | None], bool]) -> None:
    seconds = selection.lease(round_.cluster) + NOTICING
    round_.reaches(lambda: has_ended(round_.key_holder(slow)), "the lease to end", seconds)


def _lagging_standby(round_: _Round) -> None:
    """No proof is possible while the others are off, so the cluster has to wait for one."""
    lag, others, position = _fall_behind(round_)
    slow, powered_off = lag.member, round_.inject(members.POWER_OFF, others)
    what = f"Patroni to name only {slow} as synchronous"
    is_alone = round_.reaches(lambda: round_.synchronous(slow) == [slow], what, NOTICING)
    round_.kill_leader()
    _await_lease(round_, slow, lambda holder: holder not in (None, round_.cluster.leader))
    missing = position - round_.number(slow, _RECEIVED)
    if is_alone and missing > 0:
        text = f"{slow} was the only synchronous standby, and lacks {missing} acknowledged bytes"
        round_.note("only-synchronous-standby-lags", slow, text)
    if round_.key_holder(slow) == slow:
        round_.note("lagging-standby-elected", slow, f"Patroni has elected {slow}")
    round_.lift([lag, *powered_off])


def _restarted_standby(round_: _Round) -> None:
    """The election waits for the others, which report too little WAL while they replay."""
    round_.setup.table.fill(REDO, row_bytes=1)
    lag, others, _ = _fall_behind(round_)
    # Patroni on the leader must not see them go, or it would change the key `sync`.
    leader = round_.cluster.leader
    powered_off = round_.inject(members.POWER_OFF, [leader, *others])
    _await_lease(round_, lag.member, lambda holder: holder != leader)
    round_.lift([lag, *powered_off[1:]])


def _is_replaced(round_: _Round, seconds: float) -> bool:
    """Whether the sick leader is replaced in time. Raises `NotReady` if it then leads again."""
    sick, asked = round_.cluster.leader, round_.cluster.standbys[0]
    what = f"another member to get the leader key of {sick}"
    if not round_.reaches(lambda: round_.key_holder(asked) not in (None, sick), what, seconds):
        return False
    round_.note("leader-replaced", sick, f"{sick} has lost the leader key")
    if round_.reaches(lambda: round_.key_holder(asked) == sick, "a relapse", WATCHED):
        raise NotReady(f"{sick} took the leader key back while it was sick")
    return True


def _sick_leader(fault: MemberFault, round_: _Round) -> None:
    sick, patience = round_.cluster.leader, round_.setup.patience
    round_.inject(fault, [sick])
    if not _is_replaced(round_, patience):
        raise NotReady(f"{sick} was sick for {patience:g} s, and was not replaced")


def _large_packets_lost(round_: _Round) -> None:
    leader = round_.cluster.leader
    round_.inject(members.LARGE_PACKETS, [leader])
    with suppress(NotReady):  # small commits fit into small packets; this one hangs
        round_.setup.table.fill(MEGABYTE // 10, deadline=0)
    _is_replaced(round_, SICK)
    round_.kill_leader()


def _long_query(round_: _Round) -> None:
    standbys = round_.cluster.standbys
    round_.inject(members.LONG_READER, standbys)
    round_.setup.table.truncate_filler()
    for name in standbys:
        what = f"the replay on {name} to wait for its reader"
        if round_.reaches(lambda: round_.number(name, _BLOCKED_REPLAYS) > 0, what, NOTICING):  # noqa: B023
            round_.note("replay-waits", name, f"the replay on {name} waits for the reader")
    round_.kill_leader()


def _overload(round_: _Round) -> None:
    load = round_.inject(members.OVERLOAD, [round_.cluster.leader])
    round_.setup.stop.pause(overload.LASTS)
    round_.lift(load)


@dataclass(frozen=True, slots=True)
class Scenario:
    """Implements `drills.fault.Fault`. It `uses` a fault that not every platform can cause.

    `expects` is an assertion that holds unless the user gives another on the same figure.
    """

    name: str
    title: str
    uses: MemberFault
    script: Callable[[_Round], None]
    expects: str | None = WRITES_ARE_BACK

    def refused(self, cluster: DrilledCluster) -> str | None:
        """Not possible unless the cluster can lose its leader, and can do without a standby."""
        needed = int(cluster.scope.first.settings.get("synchronous_node_count", 1))
        if reason := selection.too_few_standbys(cluster):
            return reason
        if len(cluster.standbys) <= needed:
            return f"it needs more than {needed + 1} members"
        return self.uses.refused(cluster)

    def strike(self, cluster: DrilledCluster) -> Overlap:
        """Nothing is broken until the round runs the script."""
        return Overlap(cluster, self.title, self._run)

    def _run(self, overlap: Overlap, setup: DrillSetup, clients: Load) -> None:
        """Writes have to come back while the leader is still dead or sick."""
        round_ = _Round(overlap, setup, clients)
        self.script(round_)
        round_.await_writes()


SCENARIOS: Mapping[str, Scenario] = {
    scenario.name: scenario
    for scenario in (
        Scenario(
            "lagging-standby",
            "a standby lags, the others lose power, and then the leader dies",
            members.LAG,
            _lagging_standby,
            expects=None,
        ),
        Scenario(
            "restarted-standby",
            "a standby lags, and the others restart after the leader has died",
            members.LAG,
            _restarted_standby,
            expects=None,
        ),
        Scenario(
            "disk-hangs",
            "the leader's disk hangs",
            members.DISK_HANGS,
            partial(_sick_leader, members.DISK_HANGS),
        ),
        Scenario(
            "large-packets-lost",
            "the leader's link loses large packets, and then the leader dies",
            members.LARGE_PACKETS,
            _large_packets_lost,
        ),
        Scenario(
            "replication-cut",
            "only PostgreSQL's port is cut between the leader and the standbys",
            members.REPLICATION_CUT,
            partial(_sick_leader, members.REPLICATION_CUT),
        ),
        Scenario(
            "long-query",
            "readers hold up the replay on the standbys, and the leader dies",
            members.LONG_READER,
            _long_query,
        ),
        Scenario(
            "overload",
            "queries and logins overload the leader, which must keep its role",
            members.OVERLOAD,
            _overload,
            expects="timeline_changes == 0",
        ),
    )
}
