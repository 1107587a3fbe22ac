"""A member that a command has made the leader, and that is stale when the command is resumed."""

from __future__ import annotations

from pgstead.clusters.patroni.steps import switch_over
from pgstead.clusters.patroni.succession import read_view
from support.ledger import Ledger
from support.members import eventually, members, power_off
from support.stack import Stack


def leave_behind(stack: Stack, ledger: Ledger, leader: str, heir: str) -> None:
    """The `heir` takes commits that the `leader` lacks. Then all are off, and nobody leads."""
    servers = members(stack)
    (scope,) = servers.groups.patroni.values()
    confirming = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
    eventually(lambda: servers.one(leader, confirming) == 2, 120)
    switch_over(scope, leader, heir)
    eventually(lambda: servers.one(heir, confirming) == 2, 120)
    power_off(stack, leader)
    ledger.goes_on(rows=20)
    power_off(stack, *servers.postgres.keys() - {leader, heir}, heir)
    eventually(lambda: not read_view(servers.groups, scope).leader, 120)
