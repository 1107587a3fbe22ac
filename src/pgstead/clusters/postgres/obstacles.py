"""What keeps the roles of a stack file from logging in, besides their passwords and rights."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from pgstead.agent.health.checks import invalid_database
from pgstead.clients.postgres import DatabaseSeen, PostgresClient, RoleSeen
from pgstead.membership import POOLER, Database, PostgresAccess, Role

_PREFIX = "obstacle:"


class Obstacle(NamedTuple):
    """`role` cannot log in, since it or its database has the `words`; `remove` repairs that."""

    role: str
    label: str
    words: str
    remove: Callable[[PostgresClient], None]

    @property
    def key(self) -> str:
        """Its attribute, which no server should have."""
        return f"{_PREFIX}{self.label}"


def is_obstacle(key: str) -> bool:
    return key.startswith(_PREFIX)


def labels(keys: Mapping[str, object]) -> dict[str, str]:
    """The labels of those attributes that are obstacles."""
    return {key: key.removeprefix(_PREFIX) for key in keys if is_obstacle(key)}


def repairable(
    access: PostgresAccess, roles: Mapping[str, RoleSeen], databases: Mapping[str, DatabaseSeen]
) -> Iterator[Obstacle]:
    """What `up` removes. An expiry that is still to come, and a limit above 0, are left alone."""
    logins = {role.name: role for role in _logins(access) if role.name in roles}
    for name, role in logins.items():
        yield from _of_role(role, roles[name])
    for database in access.databases:
        there = databases.get(database.name)
        if there is not None and not (database.drop or there.invalid):
            yield from _of_database(database, there, owner_logs_in=database.owner in logins)


def lasting(
    access: PostgresAccess, roles: Mapping[str, RoleSeen], databases: Mapping[str, DatabaseSeen]
) -> Iterator[str]:
    """What only a person can decide about, in words."""
    yield from without_database(access, roles)
    declared = {one.name: one for one in access.databases}
    for name, held in databases.items():
        if held.invalid and not (name in declared and declared[name].drop):
            then = ", and `pgstead up` creates an empty one" if name in declared else ""
            yield f"{invalid_database(name)}{then}"


def without_database(access: PostgresAccess, roles: Mapping[str, RoleSeen]) -> Iterator[str]:
    """Roles that may connect nowhere, in words."""
    served = {POOLER, *(one.owner for one in access.databases if not one.drop)}
    for role in _logins(access):
        there = roles.get(role.name)
        if role.name in served or role.createdb or role.replication:
            continue
        if there is not None and not there.has_database:
            yield f"role {role.name} may connect to no database: GRANT CONNECT on one to it"


def _logins(access: PostgresAccess) -> Iterator[Role]:
    """Patroni's roles may have no bounds at all: `content` counts that among their rights."""
    return (one for one in access.roles if one.login and not (one.drop or one.managed_by_patroni))


def _of_role(role: Role, there: RoleSeen) -> Iterator[Obstacle]:
    name = role.name
    if there.expired:
        words = f"its password expired at {there.expired}"
        yield Obstacle(name, f"expiry of role {name}", words, lambda s: s.end_expiry(name))
    if there.connection_limit == 0 and role.connection_limit is None:
        label, words = f"connection limit of role {name}", "it may have 0 connections"
        usual = role.limit_instead_of(-1) or -1
        yield Obstacle(name, label, words, lambda s: s.limit_connections(name, usual))
    if role.createdb and there.createdb and not there.has_postgres:
        label = f"access of role {name} to database postgres"
        words = "it lacks CONNECT on database postgres, where it creates databases"
        yield Obstacle(name, label, words, lambda s: s.grant_connect("postgres", name))


def _of_database(
    database: Database, there: DatabaseSeen, *, owner_logs_in: bool
) -> Iterator[Obstacle]:
    name, owner = database.name, database.owner
    if not there.allows_connections:
        label, words = f"access to database {name}", f"database {name} has ALLOW_CONNECTIONS false"
        yield Obstacle(owner, label, words, lambda s: s.allow_connections(name))
    if there.connection_limit == 0:
        label = f"connection limit of database {name}"
        words = f"database {name} may have 0 connections"
        yield Obstacle(owner, label, words, lambda s: s.end_connection_limit(name))
    if owner_logs_in and not there.lets_owner_in:
        label = f"access of role {owner} to database {name}"
        words = f"it lacks CONNECT on its database {name}"
        yield Obstacle(owner, label, words, lambda s: s.grant_connect(name, owner))
