"""Three hosts with backups, agents, a virtual IP, transaction pooling and the default timings.

They have Debian 13, whose PgBouncer keeps prepared statements.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from psycopg.conninfo import make_conninfo

from pgstead.waiting import wait
from support.hosts.lab import GATEWAY, THREE, Host, Lab
from support.hosts.stacks import VIRTUAL_IP, host_of, own_sockets, platform
from support.s3 import s3
from support.stack import Stack, roles
from support.strict_clients import Clients, strict_clients

CLUSTER = {
    "postgres": {"allowed_networks": ["10.0.0.0/8"]},
    "load_balancer": {"virtual_ip": VIRTUAL_IP, "pooler": {"mode": "transaction"}},
}


@dataclass(frozen=True)
class PooledCluster:
    """`strings` are the connection strings that `strict_clients` takes."""

    lab: Lab
    stack: Stack
    strings: Mapping[str, str]

    def clients(self, at: Host | None = None, **options: Any) -> AbstractContextManager[Clients]:
        """Clients that connect to the virtual IP, or to that host."""
        host = at.address if at else None
        strings = {way: make_conninfo(dsn, host=host) for way, dsn in self.strings.items()}
        return strict_clients(**strings, **options)

    def healthy(self) -> list[str]:
        """Wait until all is well. Returns the PostgreSQL members, the leader first."""
        found = roles(self.stack.status("--wait", "180", code=0))
        return sorted(found, key=lambda member: (found[member] != "leader", member))

    def await_other_leader(self, former: str) -> None:
        """Wait until another member leads, and all is well."""
        wait(lambda: self.healthy()[0] != former, deadline=120, what="another leader")

    def host(self, machine: str) -> Host:
        return host_of(self.lab, self.stack, machine)


@contextmanager
def pooled_cluster(folder: Path, lab: Lab, **cluster: Any) -> Iterator[PooledCluster]:
    """On the lab's first three hosts, for who is inside the lab. Its servers end with the hosts."""
    with s3(folder / "s3", GATEWAY) as bucket:
        (folder / "home").mkdir()
        stack = Stack(folder, "shop", environment=own_sockets(lab), deadline=900)
        backup = {"repository": {"s3": bucket.settings}, "verify": False}
        stack.write(CLUSTER | cluster, platform=platform(lab, *THREE), backup=backup)
        stack.up()
        ways = {"pooled": ["--pooled"], "balanced": [], "read": ["--read-only"]}
        strings = {way: stack.dsn("--for", "libpq", *words) for way, words in ways.items()}
        yield PooledCluster(lab, stack, strings)
