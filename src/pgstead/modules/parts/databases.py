"""From the roles and databases of a stack file to what a server should hold."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from pgstead.membership import POOLER, Database, Grant, PostgresAccess, Role, Slot
from pgstead.modules.base import Context
from pgstead.modules.parts.model import reveal
from pgstead.spec.databases import (
    ALL_SCHEMAS,
    DeclaredDatabase,
    DeclaredGrant,
    DeclaredRole,
    DeclaredSlot,
    second_logins,
)


def with_declared(
    access: PostgresAccess,
    roles: Mapping[str, DeclaredRole],
    databases: Mapping[str, DeclaredDatabase],
    context: Context,
    owner: str,
) -> PostgresAccess:
    """`access`, and what the stack file declares, which may say more about the same names.

    Passwords that are not given are made, and kept for `owner`, the resource that has the roles.
    """
    there = {role.name: role for role in access.roles}
    for name, role in roles.items():
        there[name] = _role(name, role, there.get(name), context, owner)
    for name, other in second_logins(roles).items():
        there[name] = _acting_as(there[name], there[other])
    if context.budget and context.budget.limits:
        limits = context.budget.limits
        there |= {
            name: replace(role, default_limits=limits)
            for name, role in there.items()
            if _is_application(role) and not (access.pooled and name == POOLER)
        }
    held = {database.name: database for database in access.databases}
    for name, database in databases.items():
        before = held.get(name)
        held[name] = Database(
            name,
            database.owner or _owner(name, there, before) or access.superuser.name,
            locale=database.locale,
            extensions=tuple(sorted(set(database.extensions))),
            drop=database.drop,
            grants=None if database.grants is None else tuple(_grants(database.grants)),
        )
    return replace(access, roles=tuple(there.values()), databases=tuple(held.values()))


def _acting_as(login: Role, role: Role) -> Role:
    """PostgreSQL checks `replication` and the limit before a session switches to `role`."""
    limit = login.connection_limit
    return replace(
        login,
        acts_as=role.name,
        member_of=(role.name,),
        replication=login.replication or role.replication,
        connection_limit=(role.connection_limit or None) if limit is None else limit,
    )


def _is_application(role: Role) -> bool:
    return role.login and not (role.drop or role.superuser or role.managed_by_patroni)


def declared_slots(slots: Mapping[str, DeclaredSlot]) -> tuple[Slot, ...]:
    """The slots of the stack file."""
    return tuple(Slot(name, s.database or "", s.plugin, s.drop) for name, s in slots.items())


def database_creators(roles: Mapping[str, DeclaredRole]) -> list[str]:
    """The roles that log in to create databases."""
    used = {one.acts_as or name for name, one in roles.items() if one.login and not one.drop}
    return [name for name, one in roles.items() if one.createdb and name in used]


def _owner(name: str, roles: Mapping[str, Role], before: Database | None) -> str | None:
    if before is not None:
        return before.owner
    return name if name in roles and not roles[name].drop else None


def _grants(grants: Mapping[str, DeclaredGrant]) -> Iterator[Grant]:
    for role, grant in grants.items():
        for level, schemas in (("read", grant.read), ("write", grant.write)):
            if ALL_SCHEMAS in schemas:
                yield Grant(role, level)
            else:
                yield from (Grant(role, level, schema) for schema in sorted(set(schemas)))


def _password(context: Context, owner: str, role: str, generation: int) -> str:
    name = f"{owner}/{role}"
    if generation == 1:  # the materials of a program for an earlier release know no generations
        return context.materials.password(name)
    return context.materials.password(name, generation=generation)


def _role(name: str, role: DeclaredRole, before: Role | None, context: Context, owner: str) -> Role:
    word = reveal(role.password) or (before.password if before else "")
    if not word and role.login and not role.drop:
        word = _password(context, owner, name, role.generation)
    return Role(
        name,
        word,
        superuser=role.superuser,
        replication=role.replication,
        login=role.login,
        member_of=None if role.member_of is None else tuple(sorted(set(role.member_of))),
        connection_limit=role.connection_limit,
        drop=role.drop,
        createdb=role.createdb,
        inherit=role.inherit,
        bypassrls=role.bypassrls,
    )
