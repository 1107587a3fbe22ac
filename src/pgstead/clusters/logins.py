"""How pgstead logs in to a stack's PostgreSQL servers and connection poolers."""

from __future__ import annotations

from collections.abc import Mapping

from pgstead.clients.postgres import Login
from pgstead.membership import POOLER, LoadBalancer, PatroniMember, StandaloneServer


def superuser_login(server: PatroniMember | StandaloneServer) -> Login:
    role = server.access.superuser
    return Login(server.address, server.port, role.name, role.password, _ca(server))


def other_site_logins(member: PatroniMember) -> dict[str, Login]:
    """The superuser's at the other site, if any, by host: both sites have the same passwords."""
    other, role = member.other_site, member.access.superuser
    if other is None:
        return {}
    return {at: Login(at, other.port, role.name, role.password, other.ca) for at in other.hosts}


def console_logins(machines: Mapping[str, LoadBalancer | StandaloneServer]) -> dict[str, Login]:
    """The logins to the pooler's console, for those that have a pooler."""
    return {
        name: Login(host.address, host.pooler_port, POOLER, host.pooler_password, _ca(host))
        for name, host in machines.items()
        if host.pooler_port
    }


def _ca(server: PatroniMember | StandaloneServer | LoadBalancer) -> str:
    return server.ca if isinstance(server, StandaloneServer) else server.operator.ca
