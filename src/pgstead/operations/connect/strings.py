"""The connection strings that `pgstead dsn` prints, with advice and warnings."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from pgstead.connection import Connection, Target
from pgstead.drivers import Driver, advice, connection_string
from pgstead.errors import SpecError
from pgstead.modules.sites import pairing_of
from pgstead.operations.connect.access import refusals
from pgstead.operations.connect.endpoints import (
    by_name,
    chosen,
    is_refused_by_pooler,
    with_both_sites,
)
from pgstead.operations.session import Session, open_session
from pgstead.operations.sites.discovery import open_other
from pgstead.operations.sites.refusals import is_following
from pgstead.passwords import is_one_line


@dataclass(frozen=True, slots=True)
class Printed:
    """A connection string, what its user should know, and why it may not work: whole sentences."""

    text: str
    advice: tuple[str, ...]
    warnings: tuple[str, ...] = ()


def dsn(
    file: Path,
    target: Target,
    *,
    admin: bool,
    with_password: bool,
    role: str | None = None,
    database: str | None = None,
    driver: Driver | None = None,
    both_sites: bool = False,
    direct: bool = False,
) -> str:
    """The string for that driver; without one, a libpq URI without timeouts.

    A `direct` string names the members themselves, and is by default for libpq, with its timeouts.
    Raises `SpecError` if the stack has no such endpoint or never came up.
    """
    return dsn_with_advice(
        file,
        target,
        admin=admin,
        with_password=with_password,
        role=role,
        database=database,
        driver=driver,
        both_sites=both_sites,
        direct=direct,
        check=False,
    ).text


def dsn_with_advice(
    file: Path,
    target: Target,
    *,
    admin: bool,
    with_password: bool,
    role: str | None = None,
    database: str | None = None,
    driver: Driver | None = None,
    both_sites: bool = False,
    direct: bool = False,
    client: str | None = None,
    check: bool = True,
) -> Printed:
    """As `dsn`, with what the string cannot carry.

    With `check`, the members of a `direct` string are asked whether they admit the address
    `client`, by default this computer's.
    """
    driver = driver or (Driver.LIBPQ if direct else None)
    with open_session(file) as session:
        found = chosen(session, target, admin=admin, role=role, database=database, direct=direct)
        found = for_application(
            session, found, target, driver, both_sites=both_sites, direct=direct
        )
        warnings: tuple[str, ...] = ()
        if direct and check:
            warnings = direct_warnings(session, found, client, both_sites=both_sites)
        notes: tuple[str, ...] = (_NOT_POOLED,) if is_refused_by_pooler(session, found) else ()
        is_paired = bool((other := pairing_of(session.materials).other) and other.stack_id)
        hosts = {one.address for one in session.machines}
        several = len(found.endpoint.hosts) > 1 or (
            session.platform.kind != "local" and len(hosts) > 1
        )
    if not (with_password or is_one_line(found.password)):
        raise SpecError(
            f"the password of {found.role} has a line break, which a passfile cannot hold",
            hint="add --with-password, or remove the line break: YAML's `|` adds one at the end",
        )
    if is_paired and not both_sites and target in (Target.PRIMARY, Target.POOLED):
        notes += (_ONE_SITE,)
    if direct and client is None:
        notes += (OTHER_CLIENTS,)
    if driver is None:
        notes += (_USE_FOR,) if several else ()
        return Printed(found.uri(with_password=with_password), notes)
    return Printed(
        connection_string(found, driver, with_password=with_password),
        (*notes, *advice(found, driver, with_password=with_password)),
        warnings,
    )


def for_application(
    session: Session,
    connection: Connection,
    target: Target,
    driver: Driver | None,
    *,
    both_sites: bool,
    direct: bool,
) -> Connection:
    """The connection as an application gets it. Raises `SpecError` if its driver cannot use it."""
    found = by_name(session, connection)
    if both_sites:
        found = with_both_sites(session, found, target, driver, direct=direct)
    if direct and driver is Driver.NODE and len(found.endpoint.hosts) > 1:
        raise SpecError(
            "node's pg takes only one host, so it cannot choose among the members",
            hint="leave out --direct, and give the load balancers a `virtual_ip`",
        )
    return found


def direct_warnings(
    session: Session, connection: Connection, client: str | None, *, both_sites: bool
) -> tuple[str, ...]:
    """Why an application at the address `client` would not get in by that direct connection."""
    found = refusals(session, connection, client)
    if both_sites:
        with open_other(session) as other:
            other.use_running()
            return (*found, *refusals(other, connection, client))
    if connection.endpoint.session == "primary" and is_following(session):
        following = (
            f"{session.stack.name} follows another site, so this string finds no primary until it"
            " is promoted. Add --read-only to read here."
        )
        return (*found, following)
    return found


OTHER_CLIENTS = (
    "PostgreSQL sees the application's own address. For one on another machine, add --from ADDRESS"
    " to check that the members admit it, and open their port to it."
)

_NOT_POOLED = "The pooler lets no superuser in: leave out --pooled."

_ONE_SITE = "This string writes only while this site leads; --both-sites finds the one that does."

_USE_FOR = (
    f"For an application, add --for {'|'.join(Driver)}: the string then fits the driver, and has"
    " the timeouts by which it leaves a dead host."
)
