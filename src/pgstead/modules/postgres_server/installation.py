"""Install PostgreSQL from a package, or run it in a container, and where its files are."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from pgstead.machine import Command, File, OnChange, Probe, Service, Software, binary, path
from pgstead.modules.backups.pgbackrest import (
    ARCHIVING,
    Server,
    archive_command,
    backup_software,
    check_parameters,
)
from pgstead.modules.base import Context
from pgstead.modules.parts.certificates import tls_paths
from pgstead.modules.parts.containers import (
    READY_SECONDS,
    Container,
    container_command,
    container_software,
    qualified,
)
from pgstead.modules.parts.extensions import extension_packages, wanted_extensions
from pgstead.modules.parts.locales import Locale
from pgstead.modules.parts.out_of_memory import QUERIES_FIRST, with_queries_first
from pgstead.modules.parts.postgresql import Major, postgresql_packages, recovery_parameters
from pgstead.modules.parts.software import combine
from pgstead.modules.postgres_server.variables import PostgresServer
from pgstead.passwords import unambiguous
from pgstead.render import render
from pgstead.spec.parameters.known import may_need_restart

FOLDER = "/etc/postgresql"
TLS = f"{FOLDER}/tls"
CONFIGURATION = f"{FOLDER}/postgresql.conf"
HBA = f"{FOLDER}/pg_hba.conf"
PASSWORD = f"{FOLDER}/initdb-password"
LOCALE = f"{FOLDER}/locale"
HOME = "/var/lib/postgresql"
"""Where a data disk is mounted: one level up, since the data folder is created beside its place and
renamed."""

DATA = f"{HOME}/data"
SOCKETS = "/run/postgresql"
PORT = 5432


def file(place: str, on_change: OnChange, **values: object) -> File:
    """A configuration file, of the template of its name."""
    template = f"{place.rpartition('/')[2]}.j2"
    return File(
        place,
        render("pgstead.modules.postgres_server", template, **values),
        mode=0o640,
        owner="postgres",
        on_change=on_change,
        service="postgres",
    )


def service(command: tuple[str, ...], *, user: str, ready: Probe) -> Service:
    """INT is PostgreSQL's fast shutdown: sessions are ended, nothing is lost."""
    return Service(
        name="postgres",
        command=command,
        user=user,
        environment={"LANG": "C.UTF-8"},
        reload_signal="HUP",
        stop_signal="INT",
        stop_seconds=60,
        ready=ready,
    )


def from_packages(
    variables: PostgresServer,
    context: Context,
    major: Major,
    address: str,
    password: str,
    *,
    locale: Locale,
) -> Software:
    """Packages of that version, configuration, data folder and service."""
    check_parameters(context, variables.parameters, ("postgres_params",))
    command = (binary("postgres"), "-D", path(DATA), "-c", f"config_file={path(CONFIGURATION)}")
    server = service(command, user="postgres", ready=Probe(context.facts.port(PORT)))
    extensions = wanted_extensions(variables.extensions, variables.databases)
    packages = (major.package, *extension_packages(context, extensions, major.runs))
    source, install = variables.package_source, variables.install_dependencies
    return combine(
        postgresql_packages(context, source, *packages, install=install),
        Software(
            files=_files(variables, context, major, address, password),
            setup=_setup(variables, locale),
            services=(with_queries_first(server) if variables.is_tuned else server,),
        ),
        backup_software(
            context,
            Server(variables.name, DATA, SOCKETS, variables.postgres_user, password, TLS),
            install=install,
            source=source,
            major=major.runs,
        ),
    )


def archiving(context: Context) -> dict[str, str]:
    """The parameters that backups need, if the stack has any."""
    return ARCHIVING | {"archive_command": archive_command()} if context.backups else {}


def _files(
    variables: PostgresServer, context: Context, major: Major, address: str, password: str
) -> tuple[File, ...]:
    # An image of an unknown version may be too old, and would not start.
    is_known = major.runs or variables.install_dependencies
    recovery = recovery_parameters(context, major.runs) if is_known else {}
    parameters = (recovery | archiving(context) | variables.parameters).items()
    restart = [(name, value) for name, value in parameters if may_need_restart(name)]
    reload = [(name, value) for name, value in parameters if not may_need_restart(name)]
    places = {
        "data": path(DATA),
        "hba": path(HBA),
        "ident": path(f"{DATA}/pg_ident.conf"),
        "sockets": path(SOCKETS),
        "port": context.facts.port(PORT),
    }
    return (
        file(CONFIGURATION, OnChange.RESTART, **places, address=address, parameters=restart),
        file(f"{FOLDER}/reload.conf", OnChange.RELOAD, tls=tls_paths(TLS), parameters=reload),
        # Read by initdb alone; later passwords go to the server itself.
        File(
            PASSWORD,
            f"{unambiguous(password)}\n",
            mode=0o600,
            owner="postgres",
            secret=True,
            on_change=OnChange.CREATE_ONLY,
        ),
    )


def _setup(variables: PostgresServer, locale: Locale) -> tuple[Command, ...]:
    """Create the data folder beside its place, and rename it when it is complete.

    An interrupted initdb leaves a folder that looks complete but is not. With the rename at the
    end, a rerun either starts again or finds the work done.
    """
    fresh, done = f"{DATA}.new", f"{DATA}/PG_VERSION"
    initdb = (
        binary("initdb"),
        f"--pgdata={path(fresh)}",
        f"--username={variables.postgres_user}",
        f"--pwfile={path(PASSWORD)}",
        "--auth-local=scram-sha-256",
        "--auth-host=scram-sha-256",
        "--encoding=UTF8",
        *(f"--{name}={value}" for name, value in locale.options.items()),
        "--data-checksums",
    )
    steps = {
        "clear": ("/bin/rm", "-rf", path(fresh)),
        "initdb": initdb,
        "finish": ("/bin/mv", "-T", path(fresh), path(DATA)),
    }
    return tuple(Command(name, argv, creates=done, user="postgres") for name, argv in steps.items())


CONTAINER = "postgres"
INSIDE = "/srv/postgresql"
"""Where HOME is mounted in the container: images have volumes of their own at /var/lib/postgresql,
which would hide it."""

ENVIRONMENT = f"{FOLDER}/container.env"
FIRST_START_SECONDS = 600
"""How long the first start may take."""


def in_container(
    variables: PostgresServer, address: str, password: str, locale: Locale
) -> Software:
    """Runtime, script, environment and service of the container."""
    initdb = container_command(CONTAINER, "initialize")
    return combine(
        container_software(
            _container(variables),
            template="containers/postgres-container.sh.j2",
            data=DATA,
            inside=f"{INSIDE}/data",
            deadline=FIRST_START_SECONDS,
        ),
        Software(
            files=(_environment(variables, password, locale),),
            setup=(Command("initdb", initdb, creates=f"{DATA}/PG_VERSION"),),
            services=(_service(variables, address),),
        ),
    )


def _service(variables: PostgresServer, address: str) -> Service:
    command = container_command(CONTAINER, "run", "postgres", *_words(variables, address))
    found = service(command, user="root", ready=Probe(PORT, READY_SECONDS))
    end = container_command(CONTAINER, "end")
    return replace(found, afterwards=end, outlives_children=variables.is_tuned)


def _container(variables: PostgresServer) -> Container:
    return Container(
        name=CONTAINER,
        image=qualified(variables.postgres_image or "", variables.container_registry.host),
        user="postgres",
        runtime=variables.container_runtime,
        mounts={HOME: INSIDE, FOLDER: f"{FOLDER}:ro", SOCKETS: SOCKETS},
        environment={"PGDATA": f"{INSIDE}/data", **(QUERIES_FIRST if variables.is_tuned else {})},
        environment_file=ENVIRONMENT,
        registry=variables.container_registry,
    )


def _environment(variables: PostgresServer, password: str, locale: Locale) -> File:
    """The image's variables for the first start; later passwords go to the server itself."""
    options = {"encoding": "UTF8", **locale.options}
    initdb = " ".join(f"--{name}={value}" for name, value in options.items())
    values = {
        "POSTGRES_USER": variables.postgres_user,
        "POSTGRES_PASSWORD": unambiguous(password),
        "POSTGRES_DB": variables.postgres_database,
        "POSTGRES_INITDB_ARGS": f"{initdb} --data-checksums",
    }
    return File(
        ENVIRONMENT,
        "".join(f"{name}={value}\n" for name, value in values.items()),
        mode=0o600,
        secret=True,
        on_change=OnChange.CREATE_ONLY,
    )


def _words(variables: PostgresServer, address: str) -> Iterator[str]:
    """Parameters as arguments; what the containers' folders hold in common has the same paths."""
    own = {
        "listen_addresses": address,
        "port": "5432",
        "unix_socket_directories": SOCKETS,
        "hba_file": HBA,
        "password_encryption": "scram-sha-256",
        "ssl": "on",
        "ssl_ca_file": f"{TLS}/ca.crt",
        "ssl_cert_file": f"{TLS}/server.crt",
        "ssl_key_file": f"{TLS}/server.key",
    }
    for name, value in (own | variables.parameters).items():
        yield "-c"
        yield f"{name}={value}"
