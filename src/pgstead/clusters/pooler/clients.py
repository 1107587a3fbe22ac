"""Closes the connections of pooled clients that PgBouncer's console cannot disconnect.

`KILL_CLIENT` came with PgBouncer 1.24, and reaches only the newest process. So the kernel closes
them, which needs root and `CONFIG_INET_DIAG_DESTROY`; the kernels of Debian and Ubuntu have that.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from ipaddress import ip_address

from pgstead import agent
from pgstead.errors import ClientError, NotReady
from pgstead.machine import Machine, path
from pgstead.modules.pooler.pgbouncer import RUN, SERVICE
from pgstead.reach.base import Reach, as_user
from pgstead.waiting import wait

SECONDS = 5.0
"""For PgBouncer to notice that a connection is closed."""


def close_clients(reach: Reach, machine: Machine, port: int, roles: Collection[str]) -> int:
    """Gives how many of the roles' clients stay connected. Raises `PgsteadError`."""
    user = next(one.user for one in machine.software.services if one.name == SERVICE)
    listing = as_user(user, agent.command("pooler/clients.py", path(RUN), *roles))

    def connected() -> set[str]:
        done = reach.run(listing)
        try:
            # Root acts on what a service's user has printed.
            return {f"[{ip_address(host)}]:{int(at)}" for host, at in json.loads(done.stdout)}
        except ValueError:
            raise ClientError(f"cannot list the pooler's clients: {done.reason(1)}") from None

    due = connected()
    if not due:
        return 0
    each = 'port=$1; shift; for one; do ss --kill --tcp -n sport = ":$port" dst "$one"; done'
    reach.run(["sh", "-c", each, "close-clients", str(port), *due])
    try:
        wait(lambda: due.isdisjoint(connected()), deadline=SECONDS, what="pooled clients to leave")
    except NotReady:
        return len(due & connected())
    return 0
