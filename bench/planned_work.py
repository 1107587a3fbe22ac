"""The rows of `planned.py`. Each does its work once, and yields what clients saw of each part."""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psycopg
from measures import ROOT

sys.path.append(str(ROOT / "tests"))
from support import debian
from support.agent_steps.commands import await_ready
from support.apt_repository import UNSTABLE, WITHOUT_COLUMN_OPTIONS, repository
from support.hosts.distance import far_away
from support.hosts.installed import OLDER
from support.hosts.lab import GATEWAY, PROXY
from support.hosts.stacks import SPARE, editing, hosts_of
from support.pooled_cluster import PooledCluster
from support.released_backups import released_command
from support.stack_edits import edit
from support.strict_clients import Clients, Seen

RELEASE = "cdf3c39a"
"""The commit of pgstead 0.3.0."""

ROUND_TRIP = 0.1
DRAIN, RENEW = 10, 3
"""Seconds for which `maintenance` drains a host, and after which the pool replaces a connection."""

WAKE = 0.5
"""Seconds after a host's death, when no other member leads yet."""

ADD_SOURCE = f"""
cat > /etc/apt/bench.asc
echo "deb [signed-by=/etc/apt/bench.asc] $1 bench main" > /etc/apt/sources.list.d/bench.list
echo 'Acquire::http::Proxy::{GATEWAY} "DIRECT";' > /etc/apt/apt.conf.d/90bench
rm -f {OLDER}
"""

REPACK = """
rm -rf /var/tmp/repacked && mkdir /var/tmp/repacked && cd /var/tmp/repacked
http_proxy=$1 apt-get -q download postgresql-17/trixie
dpkg-deb --raw-extract *.deb tree
sed -i "s/^Version: .*/&+$2/" tree/DEBIAN/control
dpkg-deb -Zgzip -z1 --build tree postgresql.deb
"""
"""Debian 13 has one release of PostgreSQL at a time, so this gives it a higher revision."""


@dataclass(frozen=True)
class Round:
    """`printed` is the pause that the command reported, and `seconds` how long it ran."""

    work: str
    seen: dict[str, Seen]
    pooled_pause: float
    printed: float | None
    seconds: float
    load: float


def observed(
    cluster: PooledCluster, work: str, act: Callable[[Clients], float | None], **options: Any
) -> Round:
    """What clients see of `act`, until the cluster is healthy. It may return a printed time."""
    with cluster.clients(**options) as clients:
        began = time.monotonic()
        printed = act(clients)
        seconds = time.monotonic() - began
        cluster.healthy()
    return Round(work, clients.seen, clients.pooled_pause, printed, seconds, os.getloadavg()[0])


def command(cluster: PooledCluster, work: str, *words: str, **options: Any) -> Round:
    """What clients see of a command of pgstead."""

    def act(_: Clients) -> None:
        cluster.stack.run(*words, "--yes")

    return observed(cluster, work, act, **options)


def switch(cluster: PooledCluster, *words: str, program: tuple[str, ...] | None = None) -> float:
    """Switch over. Returns the seconds that the command prints."""
    done = cluster.stack.run("switchover", *words, "--yes", "--format=json", command=program)
    return float(json.loads(done.stdout)["seconds"])


def switchover(cluster: PooledCluster) -> Iterator[Round]:
    """To the standby of pgstead's choice."""
    yield observed(cluster, "`pgstead switchover`", lambda _: switch(cluster))


def named(cluster: PooledCluster) -> Iterator[Round]:
    """To a standby that is named."""
    standby = cluster.healthy()[-1]
    yield observed(cluster, "with `--to`", lambda _: switch(cluster, "--to", standby))


def distant(cluster: PooledCluster) -> Iterator[Round]:
    """The clients stay beside the hosts."""

    def act(_: Clients) -> float:
        with far_away(cluster.lab, cluster.stack, ROUND_TRIP):
            return switch(cluster)

    yield observed(cluster, f"from {ROUND_TRIP * 1000:.0f} ms away", act)


def patronictl(cluster: PooledCluster) -> Iterator[Round]:
    """On the leader's host. In synchronous mode it needs no candidate."""
    leader = cluster.healthy()[0]

    def act(_: Clients) -> None:
        done = cluster.host(leader).run("pgstead-host", "patronictl", "switchover", "--force")
        assert "Successfully switched over" in done.stdout, done

    yield observed(cluster, "`patronictl switchover`", act)


def released(cluster: PooledCluster) -> Iterator[Round]:
    """The release's own command, on today's cluster."""
    program = released_command(cluster.stack.folder, RELEASE)
    assert program, "this needs the project's history"
    yield observed(cluster, "pgstead 0.3.0", lambda _: switch(cluster, program=program))


def settings(cluster: PooledCluster) -> Iterator[Round]:
    """A higher limit restarts the standbys first, and a lower one the leader."""
    for verb, limit in (("raises", 300), ("lowers", None)):
        edit(cluster.stack, postgres={"parameters": {"max_connections": limit}})
        yield command(cluster, f"`up` {verb} `max_connections`", "up")


def certificates(cluster: PooledCluster) -> Iterator[Round]:
    """The three runs that replace the certificate authority, and with it every certificate."""
    with editing(cluster.stack) as document:
        authority = document.setdefault("certificate_authorities", {}).setdefault("shop", {})
        authority["generation"] = authority.get("generation", 1) + 1
    for _ in range(3):
        yield command(cluster, "`up` replaces the CA, each of three runs", "up")


def members(cluster: PooledCluster) -> Iterator[Round]:
    """A fourth member joins, and is removed while it leads."""
    before = set(cluster.healthy())
    spare = {"address": cluster.lab.hosts[SPARE].address, "runs": ["postgres"]}
    edit(cluster.stack, platform={"hosts": {SPARE: spare}})
    yield command(cluster, "`up` adds a member", "up")
    switch(cluster, "--to", (set(cluster.healthy()) - before).pop())
    cluster.healthy()
    edit(cluster.stack, platform={"hosts": {SPARE: None}})
    yield command(cluster, "`up` removes the leader", "up")


def pooler(cluster: PooledCluster) -> Iterator[Round]:
    """Its limits are set, and removed again."""
    for size, clients in ((15, 5000), (None, None)):
        edit(cluster.stack, load_balancer={"pooler": {"pool_size": size, "max_clients": clients}})
        yield command(cluster, "`up` changes the pooler's settings", "up")


def maintenance(cluster: PooledCluster) -> Iterator[Round]:
    """A reboot of the two hosts that matter. Pooled clients that never renew are left out."""
    options = {"kinds": ("pool", "newcomer", "writer", "reader"), "renew": RENEW}
    reboot = ("--reboot", "--drain", str(DRAIN))
    host = cluster.host(cluster.healthy()[0]).name
    yield command(cluster, "`maintenance` of the leader", "maintenance", host, *reboot, **options)
    (host,) = cluster.stack.status()["virtual_ips"][0]["hosts"]
    work = "`maintenance` of the virtual IP's host"
    yield command(cluster, work, "maintenance", host, *reboot, **options)


def failover(cluster: PooledCluster) -> Iterator[Round]:
    """The leader's host loses power. The clients use another host; the idle ones wake meanwhile."""
    await_ready(cluster.stack)
    dying, living, *_ = map(cluster.host, cluster.healthy())

    def act(clients: Clients) -> None:
        dying.power_off()
        time.sleep(WAKE)
        clients.wake()
        clients.await_answers()
        dying.power_on()
        dying.wait_until_up()

    yield observed(cluster, "a failover", act, at=living)


@contextmanager
def newer_packages(cluster: PooledCluster, *more: Path) -> Iterator[None]:
    """The hosts find Debian's security updates, and PostgreSQL 18 and PgBouncer of its unstable."""
    hosts = hosts_of(cluster.lab, cluster.stack)
    with TemporaryDirectory(prefix="pgstead-") as folder, repository(Path(folder)) as source:
        source.add([*debian.archives("sid", UNSTABLE, Path(cluster.lab.images[SPARE])), *more])
        source.publish("bench")
        with source.served(GATEWAY) as url:
            for host in hosts:
                host.run("sh", "-ec", ADD_SOURCE, "add", url, given=source.key)
            try:
                yield
            finally:
                for host in hosts:
                    host.run("rm", "/etc/apt/sources.list.d/bench.list")


def packages(cluster: PooledCluster) -> Iterator[Round]:
    """PostgreSQL restarts in each round; the other programs are newer only in the first."""
    host = cluster.lab.hosts[SPARE]
    host.run("sh", "-ec", REPACK, "repack", PROXY, str(int(time.time())))

    def act(_: Clients) -> None:
        upgraded = cluster.stack.json("upgrade", "--packages", "--yes")["machines"]
        assert "postgres-1" in upgraded, f"only these were upgraded: {upgraded}"

    with newer_packages(cluster, Path(f"/proc/{host.first}/root/var/tmp/repacked/postgresql.deb")):
        yield observed(cluster, "`upgrade --packages`", act)


def major(cluster: PooledCluster) -> Iterator[Round]:
    """From 17 to 18, which a cluster can do once."""
    assert edit(cluster.stack, postgres={"version": 18}), "the cluster has been upgraded already"
    admin = cluster.stack.dsn("--admin")

    def act(_: Clients) -> None:
        for database in ("postgres", "app"):
            with psycopg.connect(admin, dbname=database) as session:
                session.execute(WITHOUT_COLUMN_OPTIONS)
        cluster.stack.run("upgrade", "--yes")

    with newer_packages(cluster):
        yield observed(cluster, "a major upgrade", act)


Row = Callable[[PooledCluster], Iterator[Round]]

SWITCHOVERS: dict[str, Row] = {
    row.__name__: row for row in (switchover, named, distant, patronictl, released)
}
OTHERS: dict[str, Row] = {
    row.__name__: row
    for row in (settings, certificates, members, pooler, maintenance, failover, packages, major)
}
