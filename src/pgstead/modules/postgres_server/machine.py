"""A PostgreSQL server as a machine."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from pydantic import SecretStr

from pgstead.certificates import KeyPair
from pgstead.machine import Directory, Disk, File, Machine, OnChange, Software, User
from pgstead.membership import POOLER, Database, PostgresAccess, Role, StandaloneServer
from pgstead.modules.base import Context
from pgstead.modules.outputs import Output, OutputValue, Source, endpoint
from pgstead.modules.parts.certificates import issue, lifetime_cautions, server_files
from pgstead.modules.parts.common import common_software
from pgstead.modules.parts.containers import registry_cautions
from pgstead.modules.parts.databases import database_creators, declared_slots, with_declared
from pgstead.modules.parts.extensions import counts_statements
from pgstead.modules.parts.guest import guest, without_effect
from pgstead.modules.parts.hba import hba_lines, lacking_networks
from pgstead.modules.parts.locales import chosen_locale, locale_software, locales_of_databases
from pgstead.modules.parts.model import reveal
from pgstead.modules.parts.postgresql import Data, Major, installed_major, kept_major
from pgstead.modules.parts.software import combine
from pgstead.modules.pooler.pgbouncer import pooler_cautions, pooler_software
from pgstead.modules.postgres_server.installation import (
    DATA,
    FOLDER,
    HBA,
    HOME,
    LOCALE,
    PORT,
    SOCKETS,
    TLS,
    file,
    from_packages,
    in_container,
)
from pgstead.modules.postgres_server.variables import PostgresServer
from pgstead.spec.access import shut_out
from pgstead.spec.databases import second_logins
from pgstead.spec.parameters.durability import durability_warnings


def machine(variables: PostgresServer, context: Context) -> Machine:
    """The machine of a PostgreSQL server.

    Raises `MissingSoftware` where another version than the wanted one is there.
    """
    address = context.materials.address(variables.name, variables.wanted_ip)
    pair = _server_pair(variables, context, address)
    password = superuser_password(variables, context)
    contained = _is_contained(variables, context)
    data, major = data_of(variables), major_of(variables, context)
    locale = chosen_locale(context, variables.locale, data, major.runs, LOCALE)
    locales = locale_software(context, locale, LOCALE)
    others = locales_of_databases(context, variables.databases, data, major.runs)
    software = combine(
        Software(users=(User("postgres"),), directories=_directories()),
        # An image brings its locales, so that only the note of the server's is needed.
        Software(files=locales.files[:1]) if contained else combine(locales, others),
        in_container(variables, address, password, locale)
        if contained
        else from_packages(variables, context, major, address, password, locale=locale),
        Software(files=_shared_files(variables, context, address, pair)),
        _pooler(variables, context, address, contained=contained),
        common_software(variables, context, address),
    )
    return Machine(
        name=variables.name,
        module=context.module,
        address=address,
        software=software,
        membership=_membership(variables, context, address, pair, contained=contained),
        warnings=(*cautions(variables, context), *major.cautions),
        guest=guest(variables, context, address, data=Disk("data", mount=HOME, owner="postgres")),
        postgresql=None if contained else major.runs,
        next_postgresql=None if contained else major.next,
        locale=locale.name,
        refused=major.refused or locale.refused,
    )


def _is_contained(variables: PostgresServer, context: Context) -> bool:
    return variables.postgres_image is not None and context.facts.alone


def data_of(variables: PostgresServer) -> Data:
    return Data(f"machine.{variables.name}", variables.name, DATA)


def major_of(variables: PostgresServer, context: Context) -> Major:
    """The version to run; where the installed servers run, an image's tag has no effect."""
    if _is_contained(variables, context):
        return kept_major(context, variables.wanted_version, data_of(variables), contained=True)
    return installed_major(context, variables.version, data_of(variables))


def superuser_password(variables: PostgresServer, context: Context) -> str:
    given = reveal(variables.postgres_password)
    return given or context.materials.password(f"{context.module}/postgres")


def _server_pair(variables: PostgresServer, context: Context, address: str) -> KeyPair:
    return issue(
        context,
        variables,
        "server",
        common_name=variables.domains[0] if variables.domains else variables.name,
        hosts=(address, *variables.domains),
        server=True,
    )


def _directories() -> tuple[Directory, ...]:
    return (
        Directory(FOLDER, mode=0o755, owner="postgres"),
        Directory(TLS, mode=0o750, owner="postgres"),
        Directory(SOCKETS, mode=0o755, owner="postgres"),
        Directory(HOME, mode=0o755, owner="postgres"),
        Directory(DATA, mode=0o700, owner="postgres", data=True),
    )


def _shared_files(
    variables: PostgresServer, context: Context, address: str, pair: KeyPair
) -> tuple[File, ...]:
    networks, superuser = variables.allowed_networks, variables.postgres_user
    pooled = variables.pooler is not None
    if pooled and networks is not None:  # the pooler's clients come from this machine
        networks = (*networks, *lacking_networks(context.facts, networks, [address]))
    lines = hba_lines(
        context.facts,
        networks,
        superuser=superuser,
        own=variables.pg_hba,
        rules=variables.access,
        balancers=[address] if pooled else [],
        pooled=pooled,
        creators=database_creators(variables.roles),
        second_logins=second_logins(variables.roles),
        closed=variables.name in context.closed,
    )
    return (
        file(HBA, OnChange.RELOAD, lines=lines),
        *server_files(TLS, pair, owner="postgres", service="postgres"),
    )


def _pooler(
    variables: PostgresServer, context: Context, address: str, *, contained: bool
) -> Software:
    if variables.pooler is None:
        return Software()
    hosts = (address, *variables.domains)
    return pooler_software(
        variables.pooler,
        (address, context.facts.port(PORT)),
        issue(context, variables, "pooler", common_name=variables.name, hosts=hosts, server=True),
        listen=address,
        password=_pooler_password(variables, context),
        allow_from=variables.pooler.allow_from or variables.allowed_networks or (),
        user=POOLER,  # the system user postgres could log in as superuser
        install=variables.install_dependencies,
        context=context,
        has_psql=not contained,
    )


def _pooler_password(variables: PostgresServer, context: Context) -> str:
    return context.materials.password(f"{context.module}/pooler") if variables.pooler else ""


def _membership(
    variables: PostgresServer, context: Context, address: str, pair: KeyPair, *, contained: bool
) -> StandaloneServer:
    user, database = variables.postgres_user, variables.postgres_database
    databases = () if database == "postgres" else (Database(database, user),)
    superuser = Role(user, superuser_password(variables, context), superuser=True)
    pooler, word = variables.pooler, _pooler_password(variables, context)
    roles = (superuser, Role(POOLER, word)) if pooler else (superuser,)
    return StandaloneServer(
        name=variables.name,
        address=address,
        ca=pair.ca,
        access=with_declared(
            PostgresAccess(
                roles,
                databases,
                pooler is not None,
                declared_slots(variables.slots),
                counts_statements=variables.is_tuned and counts_statements(variables.parameters),
            ),
            variables.roles,
            variables.databases,
            context,
            f"postgres.{variables.name}",
        ),
        port=context.facts.port(PORT),
        # An image's server has them on its command line, and does not start with a wrong one.
        parameters={} if contained else variables.parameters,
        logical=variables.logical,
        pooler_port=pooler.port if pooler else None,
        pooler_password=word,
    )


NOT_LOCAL = ("container_registry", "container_runtime", "package_source")


def cautions(variables: PostgresServer, context: Context) -> tuple[str, ...]:
    """Warnings about these variables, in whole sentences."""
    return (
        *lifetime_cautions(variables),
        *durability_warnings(
            variables.parameters,
            synchronous=bool(variables.parameters.get("synchronous_standby_names")),
        ),
        *_image(variables, context),
        *registry_cautions(variables.container_registry),
        *_networks(variables, context),
        *pooler_cautions(variables.pooler),
        *without_effect(variables, context, *NOT_LOCAL),
    )


def _image(variables: PostgresServer, context: Context) -> Iterator[str]:
    if variables.postgres_image is None:
        return
    if context.facts.alone:
        if context.backups is not None:
            yield "`backup` does not cover this server, since it runs in a container."
        return
    there = context.facts.versions.get("postgresql")
    runs = "from packages" if there is None else f"{there} from packages"
    yield (
        f"postgres_image {variables.postgres_image!r} is not run: PostgreSQL runs {runs},"
        " not in a container."
    )


def _networks(variables: PostgresServer, context: Context) -> Iterator[str]:
    by_address = variables.pg_hba or any(rule.networks for rule in variables.access)
    if by_address and variables.pooler and not variables.pooler.allow_from:
        yield (
            "addresses in access and pg_hba hold for direct connections only: say in"
            " pooler.allow_from whose clients the connection pooler accepts."
        )
    if not variables.pg_hba:
        roles = variables.roles.items()
        logins = [role.acts_as or name for name, role in roles if role.login and not role.drop]
        for role in shut_out(variables.access, logins):
            yield f"access: no rule lets the role {role} in."
    if variables.allowed_networks is None and not context.facts.shares_kernel:
        yield (
            "allowed_networks is not given: any address may try to log in, with TLS and a password."
        )


def _db_password(source: Source) -> OutputValue:
    """The password that pgstead made; "" where the stack file gives one that is not empty."""
    given = source.get("postgres_password")
    text = reveal(given) if isinstance(given, SecretStr) else given
    return OutputValue("" if text else source.password("postgres"), secret=True)


OUTPUTS: Mapping[str, Output] = {"endpoint": endpoint(5432), "db_password": _db_password}
