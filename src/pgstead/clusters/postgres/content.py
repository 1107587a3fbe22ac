"""Compares the desired roles, databases and settings of a PostgreSQL with the actual ones."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial

from pgstead.clients.postgres import Configuration, PostgresClient, RoleSeen, matching
from pgstead.clusters.postgres import obstacles
from pgstead.clusters.postgres import parameters as in_effect
from pgstead.engine.resource import Attribute, Value
from pgstead.machine import OnChange
from pgstead.membership import Database, PostgresAccess, Role
from pgstead.modules.parts.extensions import STATEMENTS
from pgstead.modules.parts.locales import FIRST_WITH_ICU, Locale
from pgstead.platforms.base import Digest
from pgstead.waiting import counting

OTHER = "unknown to pgstead"
NONE = "none"
THERE, DROPPED = "there", "not there"
HOME = "postgres"
"""The database that Patroni, pg_rewind and pgstead connect to."""

ANY = "*"
"""Stands for all parameters of a server that could not be asked."""
REWIND_FUNCTIONS = (
    "pg_catalog.pg_ls_dir(text, boolean, boolean)",
    "pg_catalog.pg_stat_file(text, boolean)",
    "pg_catalog.pg_read_binary_file(text)",
    "pg_catalog.pg_read_binary_file(text, bigint, bigint, boolean)",
)
"""What pg_rewind calls on the server it copies from (PostgreSQL's documentation of it)."""


def password_key(role: str) -> str:
    """The attribute that stands for a role's password."""
    return f"password:{role}"


def locale_key(database: str) -> str:
    return f"locale:{database}"


def guc_key(machine: str, name: str) -> str:
    """The attribute of a parameter set by ALTER SYSTEM, which is never wanted."""
    return f"guc:{machine}:{name}"


def label(key: str) -> str:
    """What a key about a server's settings means, in words."""
    _, machine, name = key.split(":", 2)
    return f"ALTER SYSTEM SET {name} on {machine}" if name != ANY else f"settings of {machine}"


def restart_key(machine: str) -> str:
    """The attribute for pending restarts of a standalone server."""
    return f"waiting_for_restart:{machine}"


def runs_key(name: str) -> str:
    """The attribute for the value of a parameter that the servers run with."""
    return f"runs:{name}"


REFUSED = "refused"
"""The attribute for other parts of its configuration that PostgreSQL refuses."""


def is_in_use(key: str) -> bool:
    """Whether a key is about settings that servers were given and may not use."""
    return key == REFUSED or key.startswith("runs:")


def is_guc(key: str) -> bool:
    """Whether a key is about a parameter set by ALTER SYSTEM."""
    return key.startswith("guc:")


def is_by_hand(key: str) -> bool:
    """Whether a key is about a server's settings, not about its content."""
    return key.startswith(("guc:", "waiting_for_restart:")) or is_in_use(key)


def attributes(
    access: PostgresAccess,
    digest: Digest,
    *,
    parameters: Mapping[str, object],
    alone: str | None = None,
) -> dict[str, Attribute]:
    """Roles with passwords and rights, databases, and the `parameters` that servers run with.

    `alone` is the machine of a standalone server: Patroni does not manage its restarts.
    """
    found: dict[str, Attribute] = {}
    for role in access.roles:
        found.update(_of_role(role, digest))
    for database in access.databases:
        found.update(_of_database(database))
    if access.counts_statements:
        label = f"extension {STATEMENTS} in database {HOME}"
        found[STATEMENTS] = Attribute(THERE, OnChange.RELOAD, label)
    for name, value in parameters.items():
        label = f"parameter {name} in PostgreSQL"
        found[runs_key(name)] = Attribute(str(value), OnChange.RELOAD, label)
    found[REFUSED] = Attribute(NONE, OnChange.RELOAD, "configuration that PostgreSQL refuses")
    if alone is not None:
        label = "parameters that wait for a restart"
        found[restart_key(alone)] = Attribute(NONE, OnChange.RESTART, label)
    return found


def _of_role(role: Role, digest: Digest) -> Iterator[tuple[str, Attribute]]:
    name = role.name
    if role.drop:
        yield f"rights:{name}", Attribute(DROPPED, OnChange.RELOAD, f"role {name}")
        return
    if role.login:
        label = f"password of role {name}"
        value = digest(role.password)
        yield password_key(name), Attribute(value, OnChange.RELOAD, label, hidden=True)
    label = f"rights of role {name}"
    yield f"rights:{name}", Attribute(_rights(role), OnChange.RELOAD, label)
    if role.member_of is not None:
        label = f"roles that {name} is a member of"
        yield f"member_of:{name}", Attribute(listed(role.member_of), OnChange.RELOAD, label)
    if (limit := role.limit_instead_of(-1)) is not None:
        label = f"connection limit of role {name}"
        yield f"connections:{name}", Attribute(limit, OnChange.RELOAD, label)
    if role.createdb is not None:
        label = f"right of role {name} to create databases"
        yield f"createdb:{name}", Attribute(role.createdb, OnChange.RELOAD, label)
    if role.inherit is not None:
        label = f"inheritance of role {name} from its groups"
        yield f"inherit:{name}", Attribute(role.inherit, OnChange.RELOAD, label)
    if role.bypassrls is not None:
        label = f"right of role {name} to bypass row-level security"
        yield f"bypassrls:{name}", Attribute(role.bypassrls, OnChange.RELOAD, label)
    if role.acts_as is not None:
        label = f"settings of role {name}"
        yield f"acts_as:{name}", Attribute(f"those of {role.acts_as}", OnChange.RELOAD, label)


def _of_database(database: Database) -> Iterator[tuple[str, Attribute]]:
    name = database.name
    if database.drop:
        label = f"database {name}, with all its data"
        yield f"database:{name}", Attribute(DROPPED, OnChange.RELOAD, label)
        return
    label = f"owner of database {name}"
    yield f"database:{name}", Attribute(database.owner, OnChange.RELOAD, label)
    if database.locale is not None:
        label = f"locale of database {name}"
        yield locale_key(name), Attribute(database.locale, OnChange.RELOAD, label)


def listed(names: Iterable[str]) -> str:
    """Names as an attribute's value."""
    return ", ".join(names) or NONE


def _rights(role: Role | RoleSeen) -> str:
    given = {"login": role.login, "superuser": role.superuser, "replication": role.replication}
    return " ".join(name for name, granted in given.items() if granted) or NONE


def _rights_seen(server: PostgresClient, role: Role, there: RoleSeen) -> str:
    """The rights that a role has. For roles that Patroni needs, extra rights are fine."""
    if not role.managed_by_patroni:
        return _rights(there)
    lacking = set(_rights(role).split()) - set(_rights(there).split())
    if lacking or there.bounds:
        return ", ".join(filter(None, [_rights(there) or NONE, there.bounds]))
    if _rewinds(role) and not server.may(role.name, HOME, REWIND_FUNCTIONS):
        return "not all that pg_rewind needs"
    return _rights(role)


def _rewinds(role: Role) -> bool:
    return role.managed_by_patroni and not (role.superuser or role.replication)


def seen(
    server: PostgresClient,
    access: PostgresAccess,
    digest: Digest,
    earlier: Callable[[str], tuple[str, ...]],
) -> Iterator[tuple[str, Value]]:
    """The attributes' values on the server; `earlier` gives a role's former passwords.

    Passwords are compared with their verifiers, so nobody has to log in.
    """
    roles, databases = server.roles(), server.databases()
    for role in access.roles:
        there = roles.get(role.name)
        if there is not None:
            yield from _role_seen(server, role, there, digest, earlier)
        elif role.drop:
            yield f"rights:{role.name}", DROPPED
    for database in access.databases:
        held = databases.get(database.name)
        if held is not None:
            yield f"database:{database.name}", held.owner
            if database.locale is not None:
                yield locale_key(database.name), held.locale
        elif database.drop:
            yield f"database:{database.name}", DROPPED
    if access.counts_statements:
        yield STATEMENTS, THERE if server.has_extension(STATEMENTS) else DROPPED
    for obstacle in obstacles.repairable(access, roles, databases):
        yield obstacle.key, obstacle.words


def _role_seen(
    server: PostgresClient,
    role: Role,
    there: RoleSeen,
    digest: Digest,
    earlier: Callable[[str], tuple[str, ...]],
) -> Iterator[tuple[str, Value]]:
    if role.login and not role.drop:
        known = {each: each for each in (role.password, *earlier(role.name))}
        which = matching(there.verifier, known)
        yield password_key(role.name), digest(which) if which else OTHER
    yield f"rights:{role.name}", _rights_seen(server, role, there)
    if role.member_of is not None:
        yield f"member_of:{role.name}", listed(there.member_of)
    if (limit := role.limit_instead_of(-1)) is not None:
        stays = role.limit_instead_of(there.connection_limit) is None
        yield f"connections:{role.name}", limit if stays else there.connection_limit
    if role.createdb is not None and not role.drop:
        yield f"createdb:{role.name}", there.createdb
    if role.inherit is not None and not role.drop:
        mixed = f"{str(there.inherit).lower()}, except for {listed(there.inherits_otherwise)}"
        yield f"inherit:{role.name}", mixed if there.inherits_otherwise else there.inherit
    if role.bypassrls is not None and not role.drop:
        yield f"bypassrls:{role.name}", there.bypassrls
    if role.acts_as is not None:
        acts = server.acts_as(role.name, role.acts_as)
        yield f"acts_as:{role.name}", f"those of {role.acts_as}" if acts else "others"


def hindered(
    server: PostgresClient, access: PostgresAccess, earlier: Callable[[str], tuple[str, ...]]
) -> Iterator[tuple[str, str]]:
    """The roles that can no longer log in, and why; not those that no `up` has made yet."""
    roles = server.roles()
    reasons: dict[str, list[str]] = {}
    for role in access.roles:
        own = role.managed_by_patroni or role is access.superuser
        if role.login and not role.drop and (own or any(earlier(role.name))):
            there = roles.get(role.name)
            if why := _hindrance(server, role, there, earlier(role.name), own=own):
                reasons[role.name] = [why]
    for obstacle in obstacles.repairable(access, roles, server.databases()):
        reasons.setdefault(obstacle.role, []).append(obstacle.words)
    for name, words in reasons.items():
        yield name, ", and ".join(words)


def _hindrance(
    server: PostgresClient,
    role: Role,
    there: RoleSeen | None,
    earlier: Collection[str],
    *,
    own: bool,
) -> str:
    if there is None:
        return "is not there"
    if there.md5:
        return "has an md5 password, and logins need scram-sha-256"
    if not matching(there.verifier, {each: each for each in (role.password, *earlier)}):
        return "has a password that pgstead did not give it"
    if own and (rights := _rights_seen(server, role, there)) != _rights(role):
        return f"has the rights: {rights}; it needs: {_rights(role)}"
    return "" if there.login else "may not log in (NOLOGIN)"


def by_hand(seen: Configuration, machine: str) -> Iterator[tuple[str, Value]]:
    """What ALTER SYSTEM set on a server."""
    for name, value in seen.overrides.items():
        yield guc_key(machine, name), value


def waiting(seen: Configuration) -> list[str]:
    """The parameters that a restart with the same command line would change.

    PostgreSQL reports what its files say, although the command line overrides them.
    """
    return sorted(
        name
        for name, one in seen.parameters.items()
        if one.pending_restart and one.source != "command line"
    )


def in_use(
    servers: Mapping[str, Configuration],
    wanted: Mapping[str, object],
    given: Mapping[str, object] | None,
    own: Mapping[str, Collection[str]] | None = None,
) -> Iterator[tuple[str, Value]]:
    """The values that servers run with, for each `wanted` parameter, and what they refuse.

    A parameter counts as wanted until the servers were `given` its wanted value: a change that is
    still to come is no difference. Where `given` is None, each server's own files say it.
    Parameters for which a machine has its `own` value are left out.
    """
    having: dict[str, dict[str, list[str]]] = {}
    refused: list[str] = []
    for machine, seen in servers.items():
        files = {name: line.value for name, line in seen.lines.items()}
        configured = files if given is None else given
        its_own = (own or {}).get(machine, ())
        shared = {name: value for name, value in wanted.items() if name not in its_own}
        for one in in_effect.differences(shared, seen, waiting=False):
            if in_effect.alike(one.wanted, configured.get(one.name), seen.parameters.get(one.name)):
                having.setdefault(one.name, {}).setdefault(one.has, []).append(machine)
        known = {*wanted, *(given or ())}
        refused += [f"{machine}: {words}" for words in in_effect.refused(seen, known)]
    for name, value in wanted.items():
        found = having.get(name, {}).items()
        yield (
            runs_key(name),
            "; ".join(f"{has} on {', '.join(on)}" for has, on in found) or str(value),
        )
    yield REFUSED, "; ".join(refused) or NONE


def converge(server: PostgresClient, access: PostgresAccess) -> None:
    """Bring roles, passwords and databases to what they should be; the superuser comes last.

    All roles are one commit: each commit waits for a disk, and maybe for a standby. Creating a
    database always commits on its own (PostgreSQL requires it), and the roles before it too.
    """
    roles, databases = server.roles(), server.databases()
    if any(map(partial(_keeps_standbys_out, roles), access.roles)) and not server.streaming():
        server.commit_locally()
    wanted = [one for one in access.databases if not one.drop]
    missing = [one for one in wanted if one.name not in databases]
    going = [one.name for one in access.databases if one.drop and one.name in databases]
    with counting("the databases to be dropped", going) as names:
        for name in names:  # a role that owns none can go
            server.drop_database(name)
    with server.transaction(flush=not missing):
        _roles(server, access.roles, roles)
    with counting("the databases to be created", missing) as each:
        for database in each:
            server.create_database(database.name, database.owner, _options(server, database))
    for database in wanted:
        if database.name in databases and databases[database.name].owner != database.owner:
            server.alter_database_owner(database.name, database.owner)
    for role in access.roles:
        if role.drop and role.name in roles:  # its databases have their new owners by now
            server.drop_role(role.name)
    for obstacle in obstacles.repairable(access, server.roles(), server.databases()):
        obstacle.remove(server)


def count_statements(server: PostgresClient) -> None:
    """Create pg_stat_statements in the database `HOME`, even before its library is loaded."""
    if not server.has_extension(STATEMENTS):
        with server.searching("public, pg_catalog"):  # somebody may have dropped the first
            server.create_extension(STATEMENTS)


def _roles(server: PostgresClient, wanted: Sequence[Role], there: Mapping[str, RoleSeen]) -> None:
    staying = [role for role in reversed(wanted) if not role.drop]
    with counting("the roles to be as the stack file says", staying) as each:
        for role in each:
            _role(server, role, there.get(role.name))
    for role in wanted:  # once all of them are there
        _join(server, role, there[role.name].member_of if role.name in there else ())
        if role.acts_as is not None and not server.acts_as(role.name, role.acts_as):
            server.act_as(role.name, role.acts_as)


def _join(server: PostgresClient, role: Role, groups: Collection[str]) -> None:
    if role.member_of is None or role.drop:
        return
    for group in sorted(set(role.member_of).difference(groups)):
        server.grant_role(group, role.name)
    for group in sorted(set(groups).difference(role.member_of)):
        server.revoke_role(group, role.name)


def _options(server: PostgresClient, database: Database) -> Mapping[str, str]:
    """The locale of a new database, as options of CREATE DATABASE; none for the server's own."""
    return locale_options(database.locale, server.version // 10_000) if database.locale else {}


def locale_options(locale: str, major: int) -> Mapping[str, str]:
    """A locale of the stack file as options of CREATE DATABASE."""
    options = Locale(locale, str(major)).options
    plain = options.pop("locale")
    if major >= FIRST_WITH_ICU:
        options.setdefault("locale-provider", "libc")
    alike = {"lc-collate": plain, "lc-ctype": plain} | options
    return {key.replace("-", "_"): value for key, value in alike.items()}


def _keeps_standbys_out(roles: Mapping[str, RoleSeen], role: Role) -> bool:
    """Whether standbys cannot log in: then none can confirm the commit that repairs this."""
    there = roles.get(role.name)
    known = {"wanted": role.password}
    return role.replication and not (there and there.login and matching(there.verifier, known))


def _role(server: PostgresClient, role: Role, there: RoleSeen | None) -> None:
    if there is None:
        server.create_role(role.name)
    if there is None or _rights_seen(server, role, there) != _rights(role):
        server.alter_role(
            role.name,
            superuser=role.superuser,
            replication=role.replication,
            unbound=role.managed_by_patroni,
            login=role.login,
        )
        if _rewinds(role):
            server.grant_connect(HOME, role.name)
            for function in REWIND_FUNCTIONS:
                server.grant_execute(function, role.name)
    if role.login and not (there and matching(there.verifier, {"wanted": role.password})):
        server.set_password(role.name, role.password)
    present = there.connection_limit if there else -1
    if (limit := role.limit_instead_of(present)) is not None and limit != present:
        server.limit_connections(role.name, limit)
    if role.createdb is not None and role.createdb != bool(there and there.createdb):
        server.allow_createdb(role.name, allowed=role.createdb)
    if role.inherit is not None and (
        there is None or there.inherit != role.inherit or there.inherits_otherwise
    ):
        server.set_inherit(role.name, inherit=role.inherit)
    if role.bypassrls is not None and role.bypassrls != bool(there and there.bypassrls):
        server.allow_bypassrls(role.name, allowed=role.bypassrls)
