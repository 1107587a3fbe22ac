"""Roles and databases that a stack file declares, of clusters and of single servers.

What is declared is made, and put back when it was changed by hand. What others made is left alone,
and so is what leaves the file: only `drop: true` removes something. Grants hold no data, so one
that leaves the file is revoked.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Annotated, Any, Literal, Self

from pydantic import AfterValidator, BeforeValidator, Field, model_validator

from pgstead.membership import GRANT_GROUPS, OWN_SCHEMAS, OWN_SLOTS
from pgstead.spec.models import AnyPassword, Locale, Model, PostgresName, PostgresNames
from pgstead.spec.nearest import suggestion
from pgstead.spec.source import TreePath


class DeclaredRole(Model):
    """A role of PostgreSQL, which may log in unless told otherwise."""

    password: AnyPassword | None = Field(
        None, description="Its password. By default pgstead makes one; see `pgstead dsn --role`."
    )
    login: bool = Field(True, description="Whether it may log in. Others are groups of roles.")
    superuser: bool = Field(False, description="Whether it may do everything.")
    replication: bool = Field(
        False, description="Whether it may read the stream of changes, e.g. for Debezium."
    )
    member_of: PostgresNames | None = Field(
        None,
        description=(
            "Roles whose rights it has, e.g. [pg_read_all_data]; others are taken from it."
            " By default its memberships are left alone."
        ),
    )
    connection_limit: int | None = Field(
        None,
        ge=0,
        description=(
            "How many connections it may have at once. By default its share of max_connections,"
            " or any number if the settings are not sized."
        ),
    )
    drop: bool = Field(
        False,
        description="Whether the role is removed. That is refused while it owns something.",
    )
    createdb: bool | None = Field(
        None,
        description=(
            "Whether it may create databases, as the test runners of Django and Rails do."
            " By default that is left as it is; a new role may not."
        ),
    )
    generation: int = Field(
        1, ge=1, description="Raise it to replace the password that pgstead made with a new one."
    )
    inherit: bool | None = Field(
        None,
        description=(
            "Whether it has the rights of its groups without SET ROLE. By default that is left as"
            " it is; a new role has them."
        ),
    )
    bypassrls: bool | None = Field(
        None,
        description=(
            "Whether it bypasses row-level security. By default that is left as it is; a new role"
            " does not."
        ),
    )
    acts_as: PostgresName | None = Field(
        None,
        description=(
            "Makes it a second login of that role, with its rights, settings and access rules."
            " Clients move to it without a failed login."
        ),
    )


ALL_SCHEMAS = "*"


class DeclaredGrant(Model):
    """What a role may do with tables and sequences, today's and future ones."""

    read: PostgresNames = Field((), description='The schemas in which it may read; "*" for all.')
    write: PostgresNames = Field(
        (), description='The schemas in which it may also insert, update and delete; "*" for all.'
    )

    @model_validator(mode="after")
    def _names_schemas(self) -> Self:
        if not self.read and not self.write:
            raise ValueError("needs `read` or `write` with a schema, e.g. {read: [billing]}")
        return self


def _in_all_schemas(value: Any) -> Any:
    if value in ("read", "write"):
        return {value: ALL_SCHEMAS}
    if isinstance(value, Mapping | DeclaredGrant):
        return value
    raise ValueError("must be read, write, or schemas for them, e.g. {read: [billing]}")


_Grant = Annotated[
    DeclaredGrant,
    BeforeValidator(
        _in_all_schemas, json_schema_input_type=Literal["read", "write"] | DeclaredGrant
    ),
]


class DeclaredDatabase(Model):
    """A database."""

    owner: PostgresName | None = Field(
        None,
        description="The role that owns it. By default one of the same name, else the superuser.",
    )
    locale: Locale | None = Field(
        None,
        description=(
            "Its locale, e.g. sv_SE.UTF-8 or icu:sv. By default that of the server. It cannot be"
            " changed later."
        ),
    )
    extensions: PostgresNames = Field(
        (),
        description=(
            "Extensions that are created in it, and updated once a newer version is installed,"
            " e.g. [pg_trgm]."
        ),
    )
    drop: bool = Field(False, description="Whether the database is removed, with all its data.")
    grants: dict[PostgresName, _Grant] | None = Field(
        None,
        description=(
            "Roles that may `read` or `write` in it, e.g. {analyst: read, auditor: {read:"
            " [billing]}}. With this key, even as {}, it is closed to other roles than these, its"
            " owner and their members."
        ),
    )


class DeclaredSlot(Model):
    """A replication slot of a subscriber, e.g. Debezium, which stays when the primary changes."""

    database: PostgresName | None = Field(
        None, description="The database whose changes it gives. Required, except with `drop`."
    )
    plugin: Annotated[str, Field(pattern=r"^[A-Za-z0-9_]+$")] = Field(
        "pgoutput", description="The plugin that writes them: pgoutput for subscriptions."
    )
    drop: bool = Field(
        False, description="Whether the slot is removed. That is refused while somebody reads it."
    )

    @model_validator(mode="after")
    def _has_a_database(self) -> Self:
        if self.database is None and not self.drop:
            raise ValueError("needs `database`, or `drop: true`")
        return self


def _by_name(value: Any) -> Any:
    """`shop:` with nothing behind it means the defaults."""
    if not isinstance(value, Mapping):
        return value
    return {name: {} if one is None else one for name, one in value.items()}


Roles = Annotated[dict[PostgresName, DeclaredRole], BeforeValidator(_by_name)]
Databases = Annotated[dict[PostgresName, DeclaredDatabase], BeforeValidator(_by_name)]


def _slot_name(value: str) -> str:
    if not re.fullmatch(r"[a-z0-9_]{1,63}", value):
        raise ValueError("must have 1 to 63 lower-case letters, digits and _")
    if value.startswith(OWN_SLOTS):
        raise ValueError(f"must not begin with {OWN_SLOTS}, as pgstead's own slots do")
    return value


SlotName = Annotated[str, AfterValidator(_slot_name)]
Slots = dict[SlotName, DeclaredSlot]

CRON = "pg_cron"
"""An extension that runs jobs for all databases from one."""

RESERVED = ("public", "none")
"""Words that PostgreSQL reserves (`IsReservedName`, roleSpecs)."""

OWN_DATABASES = ("postgres", "template0", "template1")


def refusals(
    roles: Mapping[str, DeclaredRole],
    databases: Mapping[str, DeclaredDatabase],
    own: Collection[str],
    application: str | None = None,
) -> Iterator[tuple[TreePath, str]]:
    """What cannot be, by its path; `own` are the roles that the servers live by.

    The role of the `application` exists without being listed.
    """
    known = {application: DeclaredRole(), **roles} if application else roles
    for name, role in roles.items():
        yield from ((("roles", name, key), words) for key, words in _refused_login(role, known))
        if is_reserved(name, own):
            yield ("roles", name), f"the role {name} is reserved for PostgreSQL and the cluster"
        yield from ((("roles", name, key), words) for key, words in _refused_keys(role))
    for name, database in databases.items():
        for role_name, grant in (database.grants or {}).items():
            dropped = role_name in roles and roles[role_name].drop and not database.drop
            if words := _refused_grant(role_name, grant, own, dropped=dropped):
                yield ("databases", name, "grants", role_name), words
        if name in OWN_DATABASES:
            yield ("databases", name), f"the database {name} is reserved for PostgreSQL"
    homes = [name for name, one in databases.items() if CRON in one.extensions and not one.drop]
    for name in homes[1:]:
        words = f"{CRON} works in one database, and {homes[0]} has it"
        yield ("databases", name, "extensions"), words


def _refused_keys(role: DeclaredRole) -> Iterator[tuple[str, str]]:
    if not role.login and role.password is not None:
        yield "password", "has no use: this role may not log in"
    elif not role.login and role.generation > 1:
        yield "generation", "has no use: this role may not log in"
    elif role.password is not None and role.generation > 1:
        yield "generation", "is for passwords that pgstead makes: remove it, or `password`"
    if any(group.startswith(GRANT_GROUPS) for group in role.member_of or ()):
        yield "member_of", "names one of pgstead's own roles: use the database's `grants` instead"


def _refused_login(
    role: DeclaredRole, roles: Mapping[str, DeclaredRole]
) -> Iterator[tuple[str, str]]:
    if (name := role.acts_as) is None or role.drop:
        return
    if name not in roles or roles[name].drop:
        yield "acts_as", f"the stack file has no role {name}{suggestion(name, roles)}"
    elif roles[name].superuser:
        yield "acts_as", f"{name} is a superuser: give this role `superuser: true` instead"
    elif roles[name].acts_as is not None:
        yield "acts_as", f"{name} has `acts_as` itself: name a role that has its own rights"
    for key in ("superuser", "member_of", "createdb", "inherit", "bypassrls"):
        if getattr(role, key) != DeclaredRole.model_fields[key].default:
            yield key, f"has no use: this role has the rights of {name}"


def second_logins(roles: Mapping[str, DeclaredRole]) -> dict[str, str]:
    """For each role with `acts_as`, the one that it acts as."""
    return {name: one.acts_as for name, one in roles.items() if one.acts_as and not one.drop}


def _refused_grant(role: str, grant: DeclaredGrant, own: Collection[str], *, dropped: bool) -> str:
    if is_reserved(role, own):
        return f"the role {role} is reserved for PostgreSQL and the cluster"
    if dropped:
        return f"the role {role} has `drop: true`: remove its grant too"
    for schema in (*grant.read, *grant.write):
        if schema.startswith("pg_") or schema in ("information_schema", *OWN_SCHEMAS):
            return f"the schema {schema} is reserved for PostgreSQL and pgstead"
    return ""


def is_reserved(role: str, own: Collection[str]) -> bool:
    """Whether a role's name is taken by PostgreSQL or by the servers' own roles."""
    return role in (*own, *RESERVED) or role.startswith(("pg_", GRANT_GROUPS))
