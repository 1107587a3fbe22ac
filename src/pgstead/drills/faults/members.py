"""Faults of any one member. Scenarios and the random drill are put together from these."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import cut, disk, freeze, machines, overload, processes, selection
from pgstead.drills.faults.damage import Struck, beginning, strike
from pgstead.drills.faults.hosts import strike_host
from pgstead.drills.faults.repair import Continue
from pgstead.drills.host import connect_as_superuser, whole_host
from pgstead.drills.table import FILLER
from pgstead.errors import Refused
from pgstead.membership import AGENT
from pgstead.platforms.faults import Breakage, HostFault

LAG_RATE = 256_000
"""Bytes per second at which a lagging standby still receives WAL."""

LARGE = 1400
"""Bytes of the largest packet that passes a link with a wrong MTU."""


@dataclass(frozen=True, slots=True)
class MemberFault:
    """`strike` breaks the member that it is given; `refused` says why no member can be broken so.

    Two faults that `need` the same thing of a member cannot overlap there, since the repair of one
    would end both. `weight` is how often the random drill picks it. An `instant` one is over at
    once, and is not lifted.
    """

    name: str
    strike: Callable[[DrilledCluster, str], Struck]
    refused: selection.Check = lambda _cluster: None
    needs: tuple[str, ...] = ()
    weight: int = 1
    instant: bool = False


POWER, FILTER, DISK, REPLAY = "power", "packet filter", "disk", "replay"


def _others(cluster: DrilledCluster, member: str) -> tuple[str, ...]:
    return tuple(name for name in cluster.scope.members if name != member)


def _lag(cluster: DrilledCluster, member: str) -> Struck:
    port = cluster.scope.members[member].port
    packets = cut.between(cluster, member, _others(cluster, member))
    slowed = replace(packets, sent=False, port=port, larger_than=LARGE, beyond_rate=LAG_RATE)
    return cut.lose(cluster, slowed, f"{member} receives WAL at {LAG_RATE // 1000} kB/s at most")


def _cut_replication(cluster: DrilledCluster, member: str) -> Struck:
    port = cluster.scope.members[member].port
    packets = replace(cut.between(cluster, member, _others(cluster, member)), port=port)
    what = f"{member} loses packets of port {port} to and from the other members"
    return cut.lose(cluster, packets, what)


def _lose_large_packets(cluster: DrilledCluster, member: str) -> Struck:
    packets = cut.between(cluster, member, (*_others(cluster, member), *cluster.etcd))
    what = f"{member} loses packets above {LARGE} bytes to and from the other servers"
    return cut.lose(cluster, replace(packets, larger_than=LARGE), what)


def _partition(
    cluster: DrilledCluster, member: str, *, sent: bool = True, received: bool = True
) -> Struck:
    packets = cut.between(cluster, member, (*_others(cluster, member), *cluster.etcd))
    packets = replace(packets, sent=sent, received=received)
    return cut.lose(cluster, packets, f"{member} loses {cut.direction(packets)} the other servers")


def _cut_from_neighbour(cluster: DrilledCluster, member: str) -> Struck:
    names = list(cluster.scope.members)
    neighbour = names[names.index(member) - 1]
    packets = cut.between(cluster, member, (neighbour,))
    return cut.lose(cluster, packets, f"{member} loses {cut.direction(packets)} {neighbour}")


def _break_host(how: HostFault, cluster: DrilledCluster, member: str) -> Struck:
    return strike_host(cluster, whole_host(cluster.platform, cluster.groups, member), how)


def _power_off_etcd(cluster: DrilledCluster, member: str) -> Struck:
    """The etcd member with the same number, which on hosts is the one beside it."""
    etcd = cluster.etcd[list(cluster.scope.members).index(member) :][:1]
    if not etcd:
        raise Refused(f"no etcd member has the number of {member}")
    return machines.power_off(cluster, etcd)


def _restart(cluster: DrilledCluster, member: str) -> Struck:
    act = beginning(lambda: cluster.platform.restart(member, "patroni"))
    return strike(cluster, f"restarted Patroni and PostgreSQL on {member}", act)


def _signal_agent(number: signal.Signals, cluster: DrilledCluster, member: str) -> Struck:
    """Its process has the name of the interpreter, so it is known by its last argument."""
    breaking, services = cluster.platform.breaking(), cluster.machines[member].software.services
    argument = next(service.command[-1] for service in services if service.name == AGENT)
    by_file = {f"/proc/{process.pid}/cmdline": process for process in breaking.processes(member)}
    search = ["grep", "-lsxzF", "--", argument, *by_file]
    files = cluster.platform.reach(member).run(search).stdout.split() if by_file else []
    if not files:
        raise Refused(f"the agent is not running on {member}")
    agent, freezes = by_file[files[0]], number is signal.SIGSTOP
    what = f"{'froze' if freezes else 'killed'} the agent on {member}"
    act = beginning(lambda: breaking.signal(member, [agent.identity], number))
    return strike(cluster, what, act, undos=[Continue(member, agent.name)] if freezes else [])


def _no_agents(cluster: DrilledCluster) -> str | None:
    for member in cluster.scope.members:
        if all(service.name != AGENT for service in cluster.machines[member].software.services):
            return f"{member} has no agent"
    return _NO_SIGNAL(cluster)


def _read_for_long(cluster: DrilledCluster, member: str) -> Struck:
    """On a standby, the reader's lock holds up the replay of the filler's next TRUNCATE.

    It needs no note, since it ends with its connection.
    """
    database = cluster.scope.access.databases[0].name
    with ExitStack() as opened:
        session = connect_as_superuser(cluster.scope, member, database)
        opened.callback(session.close)
        if session.rows("SELECT pg_is_in_recovery()") != [("t",)]:
            raise Refused(f"{member} is not a standby")
        session.rows(f"BEGIN; SELECT FROM {FILLER} LIMIT 1")
        what = f"a reader on {member} keeps its transaction open"
        return Struck(what, time.monotonic(), opened.pop_all().close)


_NO_CUT, _NO_SIGNAL = selection.cannot(Breakage.CUT), selection.cannot(Breakage.SIGNAL)

LAG = MemberFault("lag", _lag, _NO_CUT, (FILTER,), 2)
REPLICATION_CUT = MemberFault("replication-cut", _cut_replication, _NO_CUT, (FILTER,), 2)
LARGE_PACKETS = MemberFault("large-packets-lost", _lose_large_packets, _NO_CUT, (FILTER,), 2)
DISK_HANGS = MemberFault("disk-hangs", disk.hang, disk.cannot_hang, (DISK,), 2)
LONG_READER = MemberFault("long-reader", _read_for_long, selection.no_database, (REPLAY,), 2)
OVERLOAD = MemberFault("overload", overload.overload)
POWER_OFF = MemberFault(
    "power-off",
    lambda cluster, member: machines.power_off(cluster, (member,)),
    needs=(POWER,),
    weight=4,
)
HOST_DEAD = MemberFault(
    "host-dead", partial(_break_host, HostFault.DEAD), selection.no_host, (POWER, FILTER), 4
)

MEMBER_FAULTS: Mapping[str, MemberFault] = {
    fault.name: fault
    for fault in (
        POWER_OFF,
        HOST_DEAD,
        MemberFault(
            "host-unplugged",
            partial(_break_host, HostFault.UNPLUGGED),
            selection.no_host,
            (POWER, FILTER),
        ),
        MemberFault("etcd-power-off", _power_off_etcd, selection.no_etcd, (POWER,)),
        MemberFault("frozen", freeze.freeze_machine, selection.cannot(Breakage.FREEZE), (POWER,)),
        MemberFault("postgres-frozen", freeze.freeze_postgres, _NO_SIGNAL, (POWER,)),
        MemberFault(
            "postgres-killed",
            partial(processes.kill, "postgres"),
            _NO_SIGNAL,
            weight=3,
            instant=True,
        ),
        MemberFault("patroni-killed", partial(processes.kill, "patroni"), _NO_SIGNAL, instant=True),
        MemberFault("restart", _restart, needs=(POWER,), weight=2, instant=True),
        MemberFault(
            "agent-killed", partial(_signal_agent, signal.SIGKILL), _no_agents, instant=True
        ),
        MemberFault("agent-frozen", partial(_signal_agent, signal.SIGSTOP), _no_agents, (POWER,)),
        MemberFault("cut", _partition, _NO_CUT, (FILTER,)),
        MemberFault("cut-sent", partial(_partition, received=False), _NO_CUT, (FILTER,)),
        MemberFault("cut-received", partial(_partition, sent=False), _NO_CUT, (FILTER,)),
        MemberFault("cut-pair", _cut_from_neighbour, _NO_CUT, (FILTER,)),
        REPLICATION_CUT,
        LARGE_PACKETS,
        LAG,
        DISK_HANGS,
        LONG_READER,
    )
}
"""A seed's schedule depends on this order, and on the weights."""
