"""The clients of a round on hosts: applications at their worst, and two on the leader's side.

The applications use the string of `pgstead dsn --for libpq`, and their sessions go through the
leader's host. The other two run on that host, straight at its PostgreSQL, so that they still reach
it when nobody else does.
"""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace

from pgstead import agent
from pgstead.agent.postgres.pgoptions import pgoptions
from pgstead.connection import Connection
from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.host import LeaderHost
from pgstead.drills.ledger import Attempt, Log, Work
from pgstead.drills.table import Table
from pgstead.drills.wire import Failed, Patience, connect
from pgstead.drills.workload import INSERT, TIMEOUT, Endpoints, Load, Style, start
from pgstead.drivers import Driver, connection_string
from pgstead.errors import NotReady, PgsteadError
from pgstead.machine import File, path
from pgstead.membership import LoadBalancer
from pgstead.parallel import side_by_side
from pgstead.reach.base import Finished, Reach
from pgstead.waiting import wait

SETTINGS = "/run/drill.json"
"""On the leader's machine, for as long as the clients there should run."""

FIRST_ROW = 10**12
"""The ids of rows that are written on the leader's host are above this."""

DEADLINE = 20.0
"""Seconds for the virtual address to move, and for the first row from the leader's host."""

MOVING = 3.0
"""Seconds in which another keepalived has taken the address."""

LONGEST = 3600.0
"""Seconds after which the clients on the leader's host end by themselves."""

Writer = tuple[Style, Sequence[str]]


def applications(
    cluster: DrilledCluster, host: LeaderHost, primary: Connection, *, frozen: bool
) -> list[Writer]:
    """One that lists the hosts, the leader's first; and one for the virtual address, if any.

    The kernel of a `frozen` host answers, so that libpq's timeouts never fire. Only the virtual
    address frees its clients, or a timeout of their own.
    """
    members = (cluster.machines[name].membership for name in cluster.load_balancers)
    balancers = [one for one in members if isinstance(one, LoadBalancer)]
    listed = [(one.address, one.port) for one in balancers] or list(primary.endpoint.hosts)
    listed.sort(key=lambda one: one[0] != host.address)
    seconds = float(dict(primary.endpoint.options).get("connect_timeout", TIMEOUT))
    style = Style("libpq", Work.WRITE, connect_timeout=seconds or None, in_order=True)

    def strings(hosts: Sequence[tuple[str, int]]) -> list[str]:
        each = (replace(primary, endpoint=replace(primary.endpoint, hosts=[one])) for one in hosts)
        return [connection_string(one, Driver.LIBPQ, with_password=False) for one in each]

    virtual = []
    if any(one.virtual_ip for one in balancers):
        virtual = [(replace(style, name="libpq-virtual-ip"), strings(primary.endpoint.hosts))]
    if not frozen:
        return [(style, strings(listed)), *virtual]
    own = replace(style, name="libpq-timeout", timeout=TIMEOUT, in_order=False)
    return [*virtual] or [(own, strings(listed))]


def bring_virtual_ip(cluster: DrilledCluster, host: LeaderHost, uri: str) -> None:
    """Move the virtual address to the leader's host, which is the worst case. Raises `NotReady`.

    `uri` leads through that address. A keepalived that restarts gives it up, and then waits.
    """

    def is_there() -> bool:
        with suppress(Failed), closing(connect(uri, Patience(TIMEOUT))) as wire:
            client = wire.rows("SELECT host(inet_client_addr())")[0][0]
            return client in (host.address, host.private_address)
        return False

    def moves() -> bool:
        """One of the others may be back in time to win it again."""
        others = [name for name in cluster.load_balancers if name not in host.machines]
        side_by_side(lambda machine: cluster.platform.restart(machine, "keepalived"), others)
        with suppress(NotReady):
            return wait(is_there, deadline=MOVING, what=what, interval=(0.1, 0.3), sleep=time.sleep)
        return False

    what = f"{host.virtual_ip} to move to the leader's host"
    if host.virtual_ip and not is_there():
        wait(moves, deadline=DEADLINE, what=what, sleep=time.sleep)


@dataclass(frozen=True)
class HostLoad(Load):
    """`Load` with the writer and the reader on the leader's host."""

    way: Reach = field(kw_only=True)
    running: Future[Finished] = field(kw_only=True)
    ahead: float = field(kw_only=True)

    def end(self) -> float:
        """End all clients; gives the time after which nothing more was sent from here."""
        ended = super().end()
        self.way.run(["rm", "-f", path(SETTINGS)])
        with suppress(TimeoutError):  # a row that came after the table was read would count as lost
            self.running.exception(DEADLINE)
        return ended

    def logs(self) -> tuple[Log, ...]:
        """The logs of all clients. Raises `PgsteadError` if those on the host were lost."""
        done = self.running.result().check("the clients on the leader's host failed")
        answers = [
            Attempt(row, sent - self.ahead, ended - self.ahead, said=said)
            for row, sent, ended, said in map(json.loads, filter(None, done.stdout.splitlines()))
        ]
        return (
            *super().logs(),
            Log("local-writer", Work.LOCAL_WRITE, tuple(one for one in answers if one.row)),
            Log("local-reader", Work.LOCAL_READ, tuple(one for one in answers if not one.row)),
        )


def start_on_hosts(
    cluster: DrilledCluster,
    host: LeaderHost,
    endpoints: Endpoints,
    primary: Connection,
    *,
    frozen: bool,
    commit: str,
    tell: Callable[[str], None],
) -> HostLoad:
    """Start all clients; `commit` is their `synchronous_commit`. Raises `PgsteadError`."""
    member, way = cluster.scope.members[cluster.leader], cluster.platform.reach(cluster.leader)
    try:
        bring_virtual_ip(cluster, host, endpoints.primary[0])
    except NotReady as error:
        tell(f"going on without the worst case: {error.message}")
    options = {
        # As the other writers arrive, since their answers are compared by the server's address.
        "host": (host.private_address if cluster.load_balancers else None) or member.address,
        "port": str(member.port),
        "user": primary.role,
        "password": primary.password,
        "dbname": primary.database,
        "sslmode": "require",  # its packets do not leave the host
        "application_name": "pgstead-drill",
        "options": pgoptions(synchronous_commit=commit),
    }
    # Clients of a killed drill may run for a moment longer, and must not write the same ids.
    first = FIRST_ROW * (1 + secrets.randbelow(10**6))
    settings = json.dumps({"options": options, "insert": INSERT, "first": first})
    way.push(File(SETTINGS, settings, mode=0o600))
    pool = ThreadPoolExecutor(1, thread_name_prefix="drill-local")
    argv = agent.command("drills/local_clients.py", path(SETTINGS))
    running = pool.submit(way.run, argv, timeout=LONGEST)
    pool.shutdown(wait=False)
    ending = f"&application_name=pgstead-drill&options=-c%20synchronous_commit%3D{commit}"
    writers = [
        (style, [one + ending for one in uris])
        for style, uris in applications(cluster, host, primary, frozen=frozen)
    ]
    load = start(endpoints, writers)
    table = Table(endpoints.primary, time.sleep)  # Ctrl-C must not leave the clients running
    try:
        wait(
            lambda: running.done() or max(table.rows(), default=0) >= first,
            deadline=DEADLINE,
            what="a row of the writer on the leader's host",
            interval=(0.2, 0.5),
            sleep=time.sleep,
        )
    except PgsteadError as error:
        tell(f"going on without it: {error.message}")
    return HostLoad(load.clients, load.began, way=way, running=running, ahead=host.ahead)
