"""Who may have how many of a server's `max_connections`. Every such limit derives from here. Pure.

budget = Budget(connections=100, reserved=14, own=7, roles=2, databases=2, poolers=3)
budget.per_role, budget.pooled_per_role  # 59, 18
"""

from __future__ import annotations

from dataclasses import dataclass

SUPERUSERS, POOLERS = "superuser_reserved_connections", "reserved_connections"
"""PostgreSQL's two reserves. Superusers may also use the second, which it has from 16 on."""

FIRST_WITH_RESERVED = 16
DEFAULT_RESERVE = 3
USUAL_MEMBERS = 3
"""A smaller cluster gets the reserve for so many, since a larger reserve takes a restart."""

PASSWORD_CHECKS = 2
"""The most connections with which one pooler looks up passwords."""

_PATRONI, _PROBES_OF_A_MEMBER = 2, 2
_PASSING = {"exporter": 1, "backup": 2, "rewind": 1, "guard or checks": 1, "commands": 1}
_SPARE = 3
"""Left beside a limit, so that a person or a migration can still log in."""


def standing_sessions(members: int) -> int:
    """The sessions that Patroni and the agents keep on a leader; a standalone server has 0."""
    return _PATRONI + _PROBES_OF_A_MEMBER * members if members else 0


def own_sessions(members: int) -> int:
    """The most that pgstead has at once. After a failover, applications may connect first."""
    return standing_sessions(members) + sum(_PASSING.values())


def reserves(sessions: int, connections: int, *, for_poolers: bool) -> dict[str, int]:
    """The parameters that keep room for so many own `sessions`, within a fifth of all."""
    wanted = sessions + (PASSWORD_CHECKS if for_poolers else 0)
    total = max(DEFAULT_RESERVE, min(wanted, connections // 5))
    if not for_poolers:
        return {SUPERUSERS: total}
    # A password check is refused once only the first reserve is free, so that one is not larger.
    superusers = max(DEFAULT_RESERVE, total // 2)
    return {SUPERUSERS: superusers, POOLERS: total - superusers}


@dataclass(frozen=True, slots=True)
class Budget:
    """The `connections` of a server, of which `reserved` are kept free and `own` are pgstead's.

    `roles` and `databases` count the applications' ones in the stack file. `poolers` serve clients
    at the same time. `granted` is the highest limit that the stack file gives a role. `limits` are
    for roles that it gives none: first the one to set, then earlier ones that this replaces.
    """

    connections: int
    reserved: int = DEFAULT_RESERVE
    own: int = 0
    roles: int = 1
    databases: int = 1
    poolers: int = 1
    granted: int = 0
    limits: tuple[int, ...] = ()

    @property
    def usable(self) -> int:
        """By all applications together. PostgreSQL keeps its reserve free beside `own`."""
        return max(1, self.connections - self.reserved - self.own)

    def connections_for(self, usable: int) -> int:
        """The `max_connections` that leaves so many, although the reserve may grow with it."""
        connections = usable + self.own + self.reserved
        while True:
            reserve = reserves(own_sessions(USUAL_MEMBERS), connections, for_poolers=True)
            if connections - self.own - sum(reserve.values()) >= usable:
                return connections
            connections += 1

    @property
    def per_role(self) -> int:
        """The same for any number of roles above one, so that a new tenant changes no other."""
        return max(1, self.usable - _SPARE if self.roles <= 1 else self.usable * 3 // 4)

    @property
    def pooled_per_role(self) -> int:
        """At one pooler, in all databases. An only application may use just one of the poolers."""
        sharing = self.poolers if self.roles > 1 else 1
        return max(1, (max(self.per_role, self.granted) - _SPARE) // sharing)

    @property
    def pooled_per_database(self) -> int | None:
        """At one pooler: several roles may wait for one table. It is more than one role gets."""
        if self.roles <= 1 or self.databases <= 1:
            return None
        return max(self.usable * 7 // 8 // self.poolers, self.pooled_per_role + 1)

    @property
    def pools(self) -> int:
        """The least number of pools, each of one role and one database, if all are in use."""
        return max(self.roles, self.databases, 1)

    @property
    def is_crowded(self) -> bool:
        """Whether not even each pool can have a connection."""
        return self.pools > self.usable
