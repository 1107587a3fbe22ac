"""The budget of each PostgreSQL in a stack, and the pools that do not fit into it."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from pgstead.agent.common.units import counted
from pgstead.modules.base import Context, Materials
from pgstead.modules.connections.budget import (
    DEFAULT_RESERVE,
    POOLERS,
    SUPERUSERS,
    USUAL_MEMBERS,
    Budget,
    standing_sessions,
)
from pgstead.modules.parts.certificates import Issuing
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.modules.postgres_load_balancer.variables import PostgresLoadBalancer
from pgstead.modules.postgres_server.variables import PostgresServer
from pgstead.modules.tuning.servers import Server, Tuned, given_parameters
from pgstead.spec.databases import DeclaredRole
from pgstead.spec.expansion import connections_of
from pgstead.spec.parameters import values

_NO_LIMIT = -1


def budgets(
    parsed: Mapping[str, Issuing], tunings: Sequence[Tuned], context: Context
) -> dict[str, Budget]:
    """By module: for each server, and for each load balancer with a pooler in front of one."""
    found: dict[str, Budget] = {}
    for tuned in tunings:
        servers = {
            key: one
            for key, one in parsed.items()
            if isinstance(one, Server) and one.name in tuned.machines
        }
        addresses = {context.materials.address(s.name, s.wanted_ip) for s in servers.values()}
        balancers = {
            key: one
            for key, one in parsed.items()
            if isinstance(one, PostgresLoadBalancer)
            and one.pooler is not None
            and any(member.ip in addresses for member in one.haproxy.members)
        }
        # Of those that share a virtual IP, one has the clients.
        poolers = {one.virtual_address or key for key, one in balancers.items()}
        first = next(iter(servers.values()))
        budget = _budget(first, max(1, len(poolers)))
        limit = budget.per_role if _limits_roles(first, tuned, budget) else _NO_LIMIT
        budget = replace(budget, limits=_limits(context.materials, tuned.owner, limit))
        found |= dict.fromkeys((*servers, *balancers), budget)
    return found


def _limits_roles(server: Server, tuned: Tuned, budget: Budget) -> bool:
    """The roles of an earlier release's server may need what they have, unless they can wait."""
    is_new = any(one.name == SUPERUSERS for one in tuned.settings)
    has_reserve = tuned.share is not None and budget.reserved > DEFAULT_RESERVE
    return has_reserve and (is_new or _is_pooled(server))


def _is_pooled(server: Server) -> bool:
    if isinstance(server, PatroniServer):
        return server.postgres.pooler_password is not None
    return server.pooler is not None


def _budget(server: Server, poolers: int) -> Budget:
    given = given_parameters(server)

    def number(name: str, default: int) -> int:
        read = values.integer(values.text(given[name]), None) if name in given else None
        return default if read is None else read

    if isinstance(server, PatroniServer):
        roles, databases = dict(server.postgres.roles), server.postgres.databases
        names = set()
        if application := server.postgres.application:
            roles.setdefault(application.role, DeclaredRole())
            names = {application.database}
        own = standing_sessions(USUAL_MEMBERS)  # a new member must not change every role's limit
    else:
        roles, databases, own = dict(server.roles), server.databases, 0
        names = {server.postgres_database} - {"postgres"}
    logins = {
        name: one for name, one in roles.items() if one.login and not (one.drop or one.superuser)
    }
    return Budget(
        connections_of(given.items()),
        reserved=number(SUPERUSERS, DEFAULT_RESERVE) + number(POOLERS, 0),
        own=own,
        # A second login takes over the clients of its role, and must not lower any limit.
        roles=len({one.acts_as or name for name, one in logins.items()}),
        databases=len(names | {name for name, one in databases.items() if not one.drop}),
        poolers=poolers,
        granted=max((one.connection_limit or 0 for one in logins.values()), default=0),
    )


def _limits(materials: Materials, owner: str, limit: int) -> tuple[int, ...]:
    """`limit` and the earlier ones, which tell pgstead's limit of a role from one set by hand."""
    name = f"connections/{owner}/limits"
    limits = tuple(dict.fromkeys((limit, *json.loads(materials.recall(name) or "[]"))))
    if limits == (_NO_LIMIT,):
        return ()
    materials.remember(name, json.dumps(sorted(limits)))
    return limits


def oversized_pools(
    parsed: Mapping[str, Issuing], found: Mapping[str, Budget]
) -> Iterator[tuple[str, str]]:
    """The modules whose pooler has pools that cannot fit, each with a warning."""
    for key, budget in found.items():
        module = parsed[key]
        pooler = (
            module.pooler if isinstance(module, PostgresLoadBalancer | PostgresServer) else None
        )
        if pooler is None:
            continue
        pools = counted(budget.pools, "pool")
        if pooler.pool_size is None:
            needed, what, lower = budget.pools, f"one connection for each of {pools} makes", ""
        else:
            needed = budget.pools * pooler.pool_size * budget.poolers
            where = counted(budget.poolers, "pooler")
            what = f"pooler.pool_size {pooler.pool_size} for {pools} at {where} makes"
            lower = ", or lower pool_size" * (pooler.pool_size > 1)
        if needed > budget.usable:
            warning = (
                f"{what} {needed} connections, but max_connections {budget.connections} leaves"
                f" applications {budget.usable}: clients are refused when too many are busy at"
                f" once. Raise max_connections to {budget.connections_for(needed)} or more{lower}."
            )
            yield key, warning
