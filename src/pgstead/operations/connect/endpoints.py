"""The endpoints of a stack's PostgreSQL, and the CA certificate and passfiles that they need."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from pgstead.agent.common.files import write_durably
from pgstead.clusters.postgres.content import HOME, password_key
from pgstead.clusters.postgres.provider import KIND as POSTGRES
from pgstead.computer import is_linux
from pgstead.connection import Connection, Endpoint, Target, passfile_line
from pgstead.drivers import Driver
from pgstead.engine.resource import Recorded
from pgstead.errors import PgsteadError, SpecError
from pgstead.machine import Machine
from pgstead.membership import LoadBalancer, PatroniMember, PostgresAccess, Role, StandaloneServer
from pgstead.modules.sites import pairing_of
from pgstead.operations.session import Session
from pgstead.operations.sites.discovery import open_other
from pgstead.passwords import is_one_line
from pgstead.spec.nearest import suggestion

AUTHORITY = "ca.crt"
AUTHORITIES = "both-sites.crt"


def connections(
    session: Session,
    *,
    admin: bool = False,
    role: str | None = None,
    database: str | None = None,
    direct: bool = False,
) -> dict[Target, Connection]:
    """The connection to each endpoint of the stack's PostgreSQL.

    By default as the application; a role gets a database that it owns, and a database the role that
    owns it, where one is left out. `direct` ones name the members, and no load balancer.

    Writes the CA certificate and the passfile (0600) to the stack's folder next to the state.
    Raises `SpecError` if the stack has no PostgreSQL, or more than one, or no such role.
    """
    address, access, _, endpoints = _postgres(session.machines, direct=direct)
    who, held = _administrator(access, database) if admin else _identity(access, role, database)
    password = _applied(session, address, who, session.state.recorded())
    authority, passfile = session.client_folder / AUTHORITY, _passfile(session, who)
    _write_passfile(passfile, who, password)
    refresh_files(session)
    return {
        target: Connection(endpoint, who.name, held, authority, passfile, password)
        for target, endpoint in endpoints.items()
    }


def by_name(session: Session, connection: Connection) -> Connection:
    """The connection for an application: with the hosts' DNS names, where the stack file has them.

    pgstead itself connects by address, which needs no DNS.
    """
    return replace(connection, endpoint=_named(session, connection.endpoint))


def _named(session: Session, endpoint: Endpoint) -> Endpoint:
    name = session.facts.dns_name
    hosts = tuple((name(host) or host, port) for host, port in endpoint.hosts)
    return replace(endpoint, hosts=hosts)


def with_both_sites(
    session: Session,
    connection: Connection,
    target: Target,
    driver: Driver | None,
    *,
    direct: bool = False,
) -> Connection:
    """The connection that finds whichever site takes writes; it tries this one first.

    Raises `SpecError` if there can be none.
    """
    name, known = session.stack.name, pairing_of(session.materials).other
    without = "leave out --both-sites"
    if known is None or not known.stack_id:
        raise SpecError(f"{name} has no second site that is a stack", hint=without)
    if target not in (Target.PRIMARY, Target.POOLED):
        raise SpecError("a string for both sites leads to the primary, not a standby", hint=without)
    if driver is Driver.NODE:
        hint = f"{without}, and give the application the other site's string after a swap"
        raise SpecError("node's pg takes only one host", hint=hint)
    try:
        with open_other(session) as other:
            other.use_running()
            *_, endpoints = _postgres(other.machines, direct=direct)
            theirs = _named(other, endpoints[target]) if target in endpoints else None
    except PgsteadError as error:
        words = f"the addresses of {known.name} are not known: {error.message}"
        raise SpecError(words, hint=f"if it is lost, {without}") from None
    if theirs is None:
        what, key = _MISSING[target]
        raise SpecError(f"{known.name} has no {what}", hint=f"add `{key}` to its load balancer")
    authorities = session.client_folder / AUTHORITIES
    write_private(authorities, connection.ca.read_text(encoding="utf-8") + known.ca)
    hosts = (*connection.endpoint.hosts, *theirs.hosts)
    endpoint = replace(connection.endpoint, hosts=hosts, session="primary")
    return replace(connection, endpoint=endpoint, ca=authorities)


def refresh_files(session: Session) -> None:
    """Bring up to date the files that printed strings name: the CA's, and each role's passfile.

    A passfile holds for any host and port, so that it also fits strings of earlier endpoints.
    """
    with suppress(SpecError):  # not exactly one PostgreSQL: no string was printed
        address, access, ca, _ = _postgres(session.machines)
        files = {_passfile(session, one): one for one in (access.superuser, *access.roles)}
        known = {file: one for file, one in files.items() if not one.drop and file.exists()}
        recorded = session.state.recorded()
        for file, role in known.items():
            _write_passfile(file, role, _applied(session, address, role, recorded))
        if known:
            write_private(session.client_folder / AUTHORITY, ca)
        if (both := session.client_folder / AUTHORITIES).exists():
            other = pairing_of(session.materials).other
            write_private(both, ca + (other.ca if other else ""))


def _write_passfile(file: Path, role: Role, password: str) -> None:
    write_private(file, passfile_line(role.name, password) if is_one_line(password) else "")


def _passfile(session: Session, role: Role) -> Path:
    """A file's name cannot contain a slash, and on macOS `App` and `app` would be one file."""
    unfit = "[%/]" if is_linux() else "[^a-z0-9_.-]"
    name = re.sub(unfit, lambda found: f"%{found[0].encode().hex('%').upper()}", role.name)
    return session.client_folder / f"{name}.pgpass"


def reachable(session: Session) -> dict[Target, Connection]:
    """The connections for applications, or none without exactly one PostgreSQL."""
    return {
        target: by_name(session, connection)
        for target, connection in _if_any(session).items()
        if not is_refused_by_pooler(session, connection)
    }


def is_refused_by_pooler(session: Session, connection: Connection) -> bool:
    """The pooler lets no superuser in, and a stack without databases has no other role."""
    _, access, _, _ = _postgres(session.machines)
    superusers = {access.superuser.name, *(role.name for role in access.roles if role.superuser)}
    return connection.endpoint.pooled and connection.role in superusers


def _if_any(session: Session) -> dict[Target, Connection]:
    if not session.platform.has_servers:
        return {}
    try:
        return connections(session)
    except SpecError:
        return {}


def for_first_write(session: Session) -> Connection | None:
    """How pgstead sees that the stack takes writes: as the application, if that is sure to get in.

    Where the stack file says who may connect, only the superuser's direct way is always open.
    """
    if session.blueprint.withheld:
        return None
    usual = _if_any(session).get(Target.PRIMARY)
    if usual is None or not any(_restricts(m.variables) for m in session.stack.modules.values()):
        return usual
    return connections(session, admin=True, direct=True)[Target.PRIMARY]


def _restricts(variables: Mapping[str, object]) -> bool:
    parts = (variables, variables.get("postgres"), variables.get("haproxy"))
    keys = ("access", "pg_hba", "allow_from")
    return any(part.get(key) for part in parts if isinstance(part, Mapping) for key in keys)


def _postgres(
    machines: Iterable[Machine], *, direct: bool = False
) -> tuple[str, PostgresAccess, str, dict[Target, Endpoint]]:
    """The address of its resource, its roles, its CA certificate and its endpoints."""
    members = [m.membership for m in machines]
    patroni = [m for m in members if isinstance(m, PatroniMember)]
    single = [m for m in members if isinstance(m, StandaloneServer)]
    found = sorted({m.scope for m in patroni} | {m.name for m in single})
    if len(found) != 1:
        what = f"several: {', '.join(found)}" if found else "none"
        raise SpecError(
            f"this works only for a stack with one PostgreSQL; this one has {what}",
            hint="put each PostgreSQL into its own stack file",
        )
    address = f"{POSTGRES}.{found[0]}"
    if single:
        server = single[0]
        ports = {Target.PRIMARY: server.port, Target.POOLED: server.pooler_port}
        here = {
            target: Endpoint([(server.address, port)], pooled=target is Target.POOLED)
            for target, port in ports.items()
            if port
        }
        return address, server.access, server.ca, here
    balancers = [] if direct else [m for m in members if isinstance(m, LoadBalancer)]
    first = patroni[0]
    return address, first.access, first.operator.ca, _endpoints(patroni, balancers)


def _endpoints(
    members: Sequence[PatroniMember], balancers: Sequence[LoadBalancer]
) -> dict[Target, Endpoint]:
    apart = [(member.address, member.port) for member in members if member.never_leads]
    reports = {Target.REPORTS: Endpoint(apart, options=members[0].client)} if apart else {}
    return _usual_endpoints(members, balancers) | reports


def _usual_endpoints(
    members: Sequence[PatroniMember], balancers: Sequence[LoadBalancer]
) -> dict[Target, Endpoint]:
    direct = [(member.address, member.port) for member in members if not member.never_leads]
    options = members[0].client
    if not balancers:
        return {
            Target.PRIMARY: Endpoint(direct, "primary", options),
            Target.REPLICA: Endpoint(direct, "prefer-standby", options),
        }
    places = [(b.virtual_ip or b.address, b) for b in balancers]
    primaries = dict.fromkeys((address, b.port) for address, b in places)
    replicas = dict.fromkeys(
        (address, b.read_only_port) for address, b in places if b.read_only_port
    )
    endpoints = {Target.PRIMARY: Endpoint(tuple(primaries), options=options)}
    if replicas:
        endpoints[Target.REPLICA] = Endpoint(tuple(replicas), options=options)
    pooled = dict.fromkeys((address, b.pooler_port) for address, b in places if b.pooler_port)
    if pooled:
        endpoints[Target.POOLED] = Endpoint(tuple(pooled), options=options, pooled=True)
    return endpoints


def _administrator(access: PostgresAccess, database: str | None) -> tuple[Role, str]:
    return access.superuser, database or HOME


def _identity(access: PostgresAccess, role: str | None, database: str | None) -> tuple[Role, str]:
    """The role and the database to connect to: the application's, or the superuser's.

    For a role that may not log in, it is the first one that acts as it.
    """
    logins = [one for one in access.roles if one.login and not one.drop]
    roles = {one.acts_as: one for one in reversed(logins) if one.acts_as}
    roles |= {one.name: one for one in logins if not (one.is_locked_out and one.name in roles)}
    databases = {one.name: one.owner for one in access.databases if not one.drop}
    if role is not None:
        if role not in roles:
            raise _unknown("role", role, roles)
        not_closed = (one.name for one in access.databases if not one.drop and one.grants is None)
        return roles[role], database or access.database_of(role) or next(not_closed, HOME)
    if database is not None:
        if database not in databases:
            raise _unknown("database", database, databases)
        return roles.get(databases[database], access.superuser), database
    first = next((name for name, owner in databases.items() if owner in roles), None)
    return _administrator(access, None) if first is None else (roles[databases[first]], first)


_UNKNOWN = {
    "role": "list it under `roles`: pgstead knows the passwords of those only",
    "database": "for one that was created by hand, add --role or --admin",
}


def _unknown(what: str, name: str, known: Iterable[str]) -> SpecError:
    return SpecError(
        f"the stack file has no {what} {name}{suggestion(name, known)}", hint=_UNKNOWN[what]
    )


def _applied(session: Session, address: str, role: Role, recorded: Mapping[str, Recorded]) -> str:
    """The password that the server knows, since the one in the stack file may be newer.

    After an interrupted change that is unknown, and the stack file's is used. A closed server's
    temporary password is never given out.
    """
    withheld = session.blueprint.withheld.get(address.partition(".")[2])
    if withheld and role == _postgres(session.machines)[1].superuser:
        return withheld
    key = password_key(role.name)
    applied = recorded[address].values.get(key) if address in recorded else None
    for password in session.materials.server_passwords(f"{address}/{key}"):
        if session.materials.digest(password) == applied:
            return password
    return role.password


def write_private(file: Path, text: str) -> None:
    """Write the file completely or not at all, and only readable by its owner, as libpq demands."""
    content = text.encode()
    if file.exists() and file.read_bytes() == content and not file.stat().st_mode & 0o077:
        return
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_durably(file, content)


def chosen(
    session: Session,
    target: Target,
    *,
    admin: bool,
    role: str | None,
    database: str | None,
    direct: bool = False,
) -> Connection:
    """The connection to one endpoint. Raises `SpecError` if the stack has none such."""
    if direct and target is Target.POOLED:
        raise SpecError(
            "a direct connection passes no pooler", hint="leave out either --direct or --pooled"
        )
    session.ownership.must_be_original()
    session.use_running()
    found = connections(session, admin=admin, role=role, database=database, direct=direct)
    if target is Target.REPORTS and target not in found:
        raise SpecError(
            f"{session.stack.name} has no standby that never leads",
            hint="add `never_leads: true` to a host; --read-only leads to the other standbys",
        )
    if target not in found:
        what, key = _MISSING[target]
        words = f"{session.stack.name} has no {what}"
        alone = any(isinstance(m.membership, StandaloneServer) for m in session.machines)
        if alone and target is Target.REPLICA:
            raise SpecError(words, hint="a standalone server has no standby: leave out --read-only")
        raise SpecError(words, hint=f"add `{key}` to its {'server' if alone else 'load balancer'}")
    return found[target]


_MISSING = {
    Target.REPLICA: ("read-only endpoint", "read_only: {enabled: true}"),
    Target.POOLED: ("connection pooler", "pooler: {}"),
}
