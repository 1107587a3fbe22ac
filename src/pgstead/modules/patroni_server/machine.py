"""A Patroni member as a machine."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from ipaddress import ip_address, ip_network

from pgstead import agent
from pgstead.agent.common.user_data import WHOLE_ONLY
from pgstead.agent.handover.hooks import PROMOTE_HOOK, STOP_HOOK
from pgstead.agent.patroni.skipped_timelines import PLACEHOLDER
from pgstead.agent.patroni.watchdog import WATCHDOG_DEVICE
from pgstead.agent.postgres.standby_settings import HOLDS_SINCE
from pgstead.connection import bracketed, host_port, split_host_port
from pgstead.errors import MissingSoftware
from pgstead.machine import (
    Command,
    Directory,
    Disk,
    File,
    Machine,
    OnChange,
    Package,
    Probe,
    Service,
    Software,
    User,
    binary,
    directory_of,
    path,
)
from pgstead.membership import API_PORT, NUMBERS_PORT, STANDBY_CLUSTER, PatroniMember
from pgstead.modules.backups.pgbackrest import (
    Server,
    archive_command,
    backup_software,
    check_parameters,
    copy_command,
    restore_command,
)
from pgstead.modules.base import Context
from pgstead.modules.logs.fluentbit import fluentbit_software
from pgstead.modules.metrics import monitoring_software
from pgstead.modules.outputs import Output, endpoint
from pgstead.modules.parts.certificates import lifetime_cautions
from pgstead.modules.parts.common import common_software
from pgstead.modules.parts.databases import database_creators
from pgstead.modules.parts.extensions import extension_packages, wanted_extensions
from pgstead.modules.parts.guest import guest, without_effect
from pgstead.modules.parts.hba import hba_lines, with_private
from pgstead.modules.parts.locales import (
    Locale,
    chosen_locale,
    locale_software,
    locales_of_databases,
)
from pgstead.modules.parts.model import reveal
from pgstead.modules.parts.out_of_memory import with_queries_first
from pgstead.modules.parts.postgresql import (
    Data,
    Major,
    installed_major,
    postgresql_packages,
    recovery_parameters,
)
from pgstead.modules.parts.programs import installed_program
from pgstead.modules.parts.scripts import FOLDER as SCRIPTS
from pgstead.modules.parts.scripts import call, folders, python, script
from pgstead.modules.parts.software import combine, numbers
from pgstead.modules.patroni_server import own_settings
from pgstead.modules.patroni_server.credentials import FOLDER as TLS
from pgstead.modules.patroni_server.credentials import Credentials, credentials
from pgstead.modules.patroni_server.release import (
    SETUP,
    VENVS,
    Venv,
    chosen_venv,
    installation,
    venv_cautions,
)
from pgstead.modules.patroni_server.settings import (
    access,
    dynamic,
    initial,
    is_logical,
    is_strict,
    own_roles,
)
from pgstead.modules.patroni_server.variables import Patroni, PatroniServer, Postgres
from pgstead.modules.upgrades import way_back_software
from pgstead.passwords import unambiguous
from pgstead.render import joined_program, render
from pgstead.spec.databases import second_logins
from pgstead.spec.parameters.durability import durability_warnings
from pgstead.timings.rules import findings
from pgstead.timings.settings import Settings

FOLDER = "/etc/patroni"
"""Patroni reads all of its *.yml files, in the alphabet's order, as one configuration."""

LOCALE = f"{FOLDER}/locale"
HOME = "/var/lib/postgresql"
"""Where a data disk is mounted: one level up, since Patroni renames the data folder."""

DATA = f"{HOME}/data"
SOCKETS = "/run/postgresql"
PRE_PROMOTE, BEFORE_DISCARD = HOOKS = f"{SCRIPTS}/pre_promote.py", f"{SCRIPTS}/before_discard.py"
HANDOVER, RELAY = f"{SCRIPTS}/handover", f"{SCRIPTS}/relay.py"
HOOK_SETTINGS = f"{FOLDER}/hooks.json"
_RELAYED = '[ -S "$3" ] || { shift 3; exec "$@"; }; exec "$0" "$@"'
"""For `sh -c`. Patroni runs its hooks in failovers too, where no Python starts for nothing."""

FIRST_COPY = "first_copy"
"""Patroni's name of the method that copies a server which pgstead does not manage."""

REWIND, POSTGRES = f"{SCRIPTS}/rewind.sh", f"{SCRIPTS}/postgres"
_SYNC_FILE_SYSTEMS = "sync --file-system . pg_wal/ $(find pg_tblspc -mindepth 1 -maxdepth 1)"
_RESTARTED = f"{SCRIPTS}/patroni-site/only-members-acknowledge-commits"
STATE = "/var/lib/patroni"
PORT = 5432
OLDEST = (4, 0)
PACKAGE = "pgstead.modules.patroni_server"


STAGGER = 0.5
"""Seconds between the starts of members, so that the first one gets the initialize key before the
others ask for it. A member that asks at the same time and fails may wait for `retry_timeout` (seen
with Patroni 4.1.5 on etcd 3.4)."""


def machine(variables: PatroniServer, context: Context) -> Machine:
    """The machine of a Patroni member.

    Raises `MissingSoftware` for a version of Patroni or PostgreSQL that cannot be used.
    """
    _require_patroni(context)
    postgres, server = variables.postgres, _server(variables)
    check_parameters(context, postgres.given_parameters, ("postgres", "params"))
    address = context.materials.address(variables.name, variables.wanted_ip)
    tls, data = credentials(variables, context, address), data_of(variables)
    major = installed_major(context, postgres.version, data)
    place = ("postgres", "locale")
    locale = chosen_locale(context, postgres.locale, data, major.runs, LOCALE, variable=place)
    fallback, peer = postgres.upgrade.seconds, context.facts.peer_address(address)
    venv = None
    if _has_venv(variables, context):
        venv = chosen_venv(context, variables.patroni_version, data.owner, variables.name)
    service, site = _with_site(_service(variables, context, venv), variables, context)
    software = combine(
        _packages(variables, context, major, venv),
        locale_software(context, locale, LOCALE),
        locales_of_databases(
            context, postgres.databases, data, major.runs, variable=("postgres", "databases")
        ),
        # Files are written in this order, so each program is there before a file names it.
        Software(directories=folders(), files=tuple(_hooks(variables, context))),
        site,
        _first_copy(context),
        Software(
            users=(User("postgres"),),
            directories=_directories(context),
            files=(*_files(variables, context, address, tls, locale, major=major), *tls.files),
            services=(service,),
        ),
        _watchdog(variables, context),
        _never_leading(variables),
        way_back_software(context, server) if fallback else Software(),
        backup_software(
            context,
            replace(server, api=_own_api(peer, tls, context)) if context.other_site else server,
            install=variables.install_dependencies,
            source=variables.package_source,
            major=major.runs,
        ),
        monitoring_software(context, server, peer, tls.clients)
        if variables.metrics
        else Software(),
        common_software(variables, context, address),
        fluentbit_software(
            variables.fluentbit,
            variables.fluentbit_dynamic_config,
            context,
            variables.name,
            service="patroni",
            install=variables.install_dependencies,
        ),
    )
    watchdog = variables.patroni.watchdog
    off = variables.patroni.watchdog_mode == "off"
    return Machine(
        name=variables.name,
        module=context.module,
        address=address,
        software=software,
        membership=_membership(variables, context, address, tls),
        warnings=(
            *cautions(variables, context),
            *major.cautions,
            *_unheld_subscribers(variables, major.runs),
            *venv_cautions(venv, variables.patroni_version),
        ),
        guest=guest(
            variables,
            context,
            address,
            data=Disk("data", mount=HOME, owner="postgres"),
            watchdog=watchdog if watchdog == "i6300esb" and not off else None,
        ),
        postgresql=major.runs,
        next_postgresql=major.next,
        fallback=fallback,
        locale=locale.name,
        release=venv.version if venv and venv.named else _release(variables, context),
        refused=major.refused or locale.refused,
        private_address=context.facts.private_address(address),
    )


def data_of(variables: PatroniServer) -> Data:
    return Data(f"patroni.{variables.patroni.scope}", variables.name, DATA)


def patroni_program(member: Machine) -> str:
    """The path of Patroni on a member's machine."""
    services = member.software.services
    return next(service.command[0] for service in services if service.name == "patroni")


def _server(variables: PatroniServer) -> Server:
    role = own_roles(variables.postgres)[0]
    return Server(variables.patroni.scope, DATA, SOCKETS, role.name, role.password, TLS)


def _require_patroni(context: Context) -> None:
    version = context.facts.versions.get("patroni")
    if version is not None and numbers(version) < OLDEST:
        raise MissingSoftware(
            context.problem((), f"Patroni {version} is too old, 4.0 or newer is needed"),
            hint="Install it from PyPI (patroni[etcd3,psycopg3]) or PostgreSQL's apt repository.",
        )


def _release(variables: PatroniServer, context: Context) -> str | None:
    """The version that will run; None if it depends on the machine's packages."""
    if context.facts.shares_kernel:
        return context.facts.versions.get("patroni")
    return variables.patroni_version if variables.install_dependencies else None


def _packages(
    variables: PatroniServer, context: Context, major: Major, venv: Venv | None
) -> Software:
    patroni = Package("patroni", version=variables.patroni_version, service="patroni")
    postgres = variables.postgres
    extensions = wanted_extensions(postgres.extensions, postgres.databases, ("postgres",))
    packages = [major.package] if venv else [major.package, patroni]
    packages += extension_packages(context, extensions, major.runs)
    source, install = variables.package_source, variables.install_dependencies
    software = postgresql_packages(context, source, *packages, install=install)
    return combine(software, _venv(venv, context)) if venv else software


def _has_venv(variables: PatroniServer, context: Context) -> bool:
    """Whether Patroni is installed from PyPI; an image holds it already."""
    installed = variables.install_dependencies and not context.facts.shares_kernel
    return installed and variables.patroni_install == "venv"


def _venv(venv: Venv, context: Context) -> Software:
    """Patroni from PyPI. OpenStack's user data has room for the versions, but not for the hashes.

    It restarts after a repair: it starts PostgreSQL through a new interpreter with its own paths.
    """
    folder, system = venv.folder, "/usr/bin/python3"
    trial = agent.source("patroni/venv_trial.py")
    return Software(
        packages=(Package("python3-venv"),),
        directories=(Directory(VENVS, mode=0o755),),
        setup=(
            Command(
                "patroni-venv",
                (system, "-m", "venv", path(folder)),
                creates=f"{folder}/bin/pip",
            ),
            Command(
                SETUP,
                installation(folder, venv.version, hashes=not context.in_user_data),
                creates=f"{folder}/bin/patroni",
                service="patroni",
                ahead=True,
                trial=(path(f"{folder}/bin/python3"), "-IBc", trial),
                repair=installation(folder, venv.version, "patroni/venv_repair.py"),
            ),
        ),
    )


def _has_pre_promote(variables: PatroniServer, context: Context) -> bool:
    has_site = bool(context.other_site and context.other_site.stack_id)
    shares_timelines = has_site or context.backups is not None
    return is_strict(variables.patroni) or shares_timelines or is_logical(variables.postgres)


def asks_other_site(context: Context) -> bool:
    """Whether it has `agent/patroni/lost_site.py`, for which user data has no room."""
    has_site = bool(context.other_site and context.other_site.stack_id)
    return has_site and context.is_current and not context.in_user_data


def other_site_settings(
    variables: PatroniServer, context: Context, address: str
) -> dict[str, object]:
    """What `agent/patroni/lost_site.py` needs to know, as JSON."""
    assert context.other_site is not None  # noqa: S101 - it `asks_other_site`
    closed = replace(context, closed=frozenset({variables.patroni.scope}))
    return {
        "name": context.other_site.name,
        "hosts": context.other_site.hosts,
        **({} if (port := context.other_site.port) == PORT else {"port": port}),
        "ca": credentials(variables, context, address).paths["sites_ca"],
        "closed_hba": _hba(variables, closed, address),
    }


def _hooks(variables: PatroniServer, context: Context) -> Iterator[File]:
    """The programs that Patroni runs, and the handover that answers some of them."""
    yield from installed_program(context, BEFORE_DISCARD, "patroni/before_discard.py")
    rewind = shlex.quote(f"{directory_of('postgresql')}/pg_rewind")
    # Patroni often runs `pg_rewind --help`, which must stay quick.
    text = f'#!/bin/sh\nset -eu\n[ $# != 1 ] || exec {rewind} "$1"\n'
    command = f'{_hook(context, BEFORE_DISCARD, "rewind")} {rewind} "$@"'
    if recovery_parameters(context, None):  # pg_rewind would sync each file, too
        data = shlex.quote(path(DATA))
        text += f"{command} --no-sync\ncd {data}\nexec {_SYNC_FILE_SYSTEMS}\n"
    else:
        text += f"exec {command}\n"
    yield File(REWIND, text, mode=0o755, on_change=OnChange.RELOAD)
    postgres = f"{directory_of('postgresql')}/postgres"
    yield script("patroni/postgres.sh.j2", postgres=postgres, placeholder=PLACEHOLDER)
    if _has_pre_promote(variables, context):
        source = "patroni/lost_site.py" if asks_other_site(context) else "patroni/pre_promote.py"
        yield from installed_program(context, PRE_PROMOTE, source)
    if not context.unreachable:  # nothing could start a handover there
        program = f"{HANDOVER}.py"
        yield from installed_program(context, program, "handover/main.py")
        yield from installed_program(context, RELAY, "handover/relay.py")
        text = f'#!/bin/sh\nset -eu\nexec {_hook(context, program)} "$@"\n'
        yield File(HANDOVER, text, mode=0o755, on_change=OnChange.RELOAD)


def _with_site(
    service: Service, variables: PatroniServer, context: Context
) -> tuple[Service, Software]:
    """Give Patroni its `sitecustomize`. With systemd that is a drop-in, for its next start.

    A member of pgstead 0.4.0 is restarted for it only if a subscriber or another site could
    acknowledge its commits. The file `_RESTARTED` says that no such restart is due.
    """
    folder = f"{SCRIPTS}/patroni-site"
    module = f"{folder}/sitecustomize.py"
    is_short = context.in_user_data
    never = WHOLE_ONLY if is_short else ""
    files = {module: joined_program("patroni/customization.py", inherits=is_short, never=never)}
    recorded = context.recorded_values(f"machine.{variables.name}")
    level = str(variables.postgres.given_parameters.get("wal_level")).lower()
    has_receivers = variables.postgres.slots or level == "logical" or context.other_site
    starts = not recorded or f"file:{_RESTARTED}" in recorded or has_receivers
    began_without = not starts and f"file:{module}" not in recorded
    if not context.is_current or (context.facts.shares_kernel and began_without):
        return service, Software()
    if context.facts.shares_kernel:
        service = replace(service, environment={**service.environment, "PYTHONPATH": path(folder)})
    else:
        drop_in = f'[Service]\nEnvironment="PYTHONPATH={path(folder)}"\n'
        files["/etc/systemd/system/patroni.service.d/pgstead-no-delay.conf"] = drop_in
    made = [File(*file, mode=0o644, on_change=OnChange.RELOAD) for file in files.items()]
    if starts and not context.unreachable:
        text = "Patroni was started with a sitecustomize.py that sees to this.\n"
        restart = OnChange.RESTART
        made.append(File(_RESTARTED, text, mode=0o644, on_change=restart, service="patroni"))
    directories = (*folders(), Directory(folder, mode=0o755))
    return service, Software(directories=directories, files=tuple(made))


def _relayed(context: Context, socket: str, otherwise: str = "") -> str:
    """A hook that a handover answers while its socket is there; `otherwise` is a command line."""
    if context.unreachable:
        return otherwise
    relay = (python(context.facts), "-IS", path(RELAY), path(f"{SOCKETS}/{socket}"))
    return f"{shlex.join(('/bin/sh', '-c', _RELAYED, *relay))} {otherwise}".rstrip()


def _hook(context: Context, program: str, *words: str) -> str:
    """The command line of a program that Patroni runs."""
    return shlex.join((python(context.facts), "-IS", path(program), path(HOOK_SETTINGS), *words))


def _first_copy(context: Context) -> Software:
    if context.other_site is None:
        return Software()
    place = f"{SCRIPTS}/{FIRST_COPY}.py"
    files = installed_program(context, place, "patroni/first_copy.py")
    return Software(directories=folders(), files=files)


def _first_copy_command(context: Context) -> str | None:
    other = context.other_site
    if other is None or FIRST_COPY not in other.copy_methods:
        return None
    program = (python(context.facts), "-IS", path(f"{SCRIPTS}/{FIRST_COPY}.py"))
    source = (f"--source={','.join(other.hosts)}", f"--port={other.port}", f"--slot={other.slot}")
    return shlex.join((*program, "--programs", directory_of("postgresql"), *source))


def _never_leading(variables: PatroniServer) -> Software:
    """A leader that only reloads its tags goes on leading. Before a restart it hands over."""
    if not variables.patroni.never_leads:
        return Software()
    text = "This member never leads: see `tags` in patroni.yml.\n"
    file = File(
        f"{FOLDER}/never-leads", text, mode=0o644, on_change=OnChange.RESTART, service="patroni"
    )
    return Software(files=(file,))


def _own_api(address: str, tls: Credentials, context: Context) -> tuple[str, ...]:
    """The URL of the member's Patroni, and the files with which its own programs ask it."""
    client = (tls.paths[name] or "" for name in ("ca", "client_certificate", "client_key"))
    return (f"https://{host_port(address, context.facts.port(API_PORT))}", *client)


def _directories(context: Context) -> tuple[Directory, ...]:
    home = Directory(HOME, mode=0o755, owner="postgres")
    return (
        *(() if context.facts.shares_kernel else (home,)),
        Directory(FOLDER, mode=0o750, owner="postgres"),
        Directory(TLS, mode=0o750, owner="postgres"),
        Directory(STATE, mode=0o700, owner="postgres"),
        Directory(SOCKETS, mode=0o755, owner="postgres"),
        Directory(DATA, mode=0o700, owner="postgres", data=True),
    )


def _files(
    variables: PatroniServer,
    context: Context,
    address: str,
    tls: Credentials,
    locale: Locale,
    *,
    major: Major,
) -> tuple[File, ...]:
    identity = {
        "name": variables.member,
        "scope": variables.patroni.scope,
        "namespace": variables.patroni.namespace,
    }
    settings = initial(variables, archives=context.backups is not None)
    if context.other_site and context.starts_following:
        settings[STANDBY_CLUSTER] = context.other_site.standby_cluster
    bootstrap = {"dcs": settings, "initdb": _initdb(variables, locale)}
    recovery, given = recovery_parameters(context, major.runs), variables.postgres.given_parameters
    local = _local_values(variables, context, address, tls)
    # Patroni prefers this file's parameters to the cluster's.
    local["recovery"] = {name: given.get(name, value) for name, value in recovery.items()}
    own = context.own_parameters.get(variables.name)
    # Files of their own, so that no running machine is replaced for them.
    added = OnChange.CREATE_ONLY if context.unreachable else OnChange.RELOAD
    return (
        _file("bootstrap.yml", OnChange.CREATE_ONLY, bootstrap),
        _file("identity.yml", OnChange.REFUSE, identity),
        _file("api.yml", added, {}),
        _file("log.yml", added, {}),
        _file("patroni.yml", OnChange.RELOAD, local, secret=True),
        *([own_settings.file_of(own)] if own else []),
    )


def _file(
    name: str, on_change: OnChange, values: Mapping[str, object], *, secret: bool = False
) -> File:
    return File(
        path=f"{FOLDER}/{name}",
        content=render(PACKAGE, f"{name}.j2", **values),
        mode=0o600 if secret else 0o640,
        owner="postgres",
        secret=secret,
        on_change=on_change,
        service="patroni",
    )


def _local_values(
    variables: PatroniServer, context: Context, address: str, tls: Credentials
) -> dict[str, object]:
    patroni, listen = variables.patroni, context.facts.listen_addresses(address)
    peer = context.facts.peer_address(address)
    api_port, port = context.facts.port(API_PORT), context.facts.port(PORT)
    return {
        "api": host_port(peer, api_port),
        "api_listen": host_port(_one_for_all(listen), api_port),
        "server": host_port(peer, port),
        "server_listen": f"{','.join(map(bracketed, listen))}:{port}",
        "etcd_endpoints": etcd_endpoints(variables, context),
        "tls": tls.paths,
        "etcd": variables.etcd,
        "etcd_password": reveal(variables.etcd.password),
        "bin": directory_of("postgresql"),
        "data": path(DATA),
        "pgpass": path(f"{STATE}/pgpass"),
        "sockets": path(SOCKETS),
        "basebackup": _basebackup(variables),
        "disposable": patroni.is_synchronous,
        "archive_command": archive_command() if context.backups else None,
        "restore_command": restore_command() if context.backups else None,
        "copy_command": copy_command() if context.backups else None,
        "first_copy": _first_copy_command(context),
        "rewind": path(REWIND),
        "postgres": path(POSTGRES),
        "keep_wal": _hook(context, BEFORE_DISCARD, "copy"),
        "pre_promote": _relayed(context, PROMOTE_HOOK, _hook(context, PRE_PROMOTE))
        if _has_pre_promote(variables, context)
        else None,
        "after_start": _hook(context, PRE_PROMOTE) if asks_other_site(context) else None,
        "before_stop": _relayed(context, STOP_HOOK),
        "pg_hba": _hba(variables, context, address),
        "users": _users(variables),
        "sites_sslmode": context.other_site.sslmode if context.other_site else "verify-full",
        "never_leads": patroni.never_leads,
        "watchdog": has_watchdog(variables, context),
        "watchdog_mode": patroni.watchdog_mode,
        "safety_margin": patroni.watchdog_safety_margin,
    }


def _one_for_all(addresses: Sequence[str]) -> str:
    """Patroni's API listens on one address, so for two it takes that for all of the host's."""
    if len(addresses) == 1:
        return addresses[0]
    return "::" if any(":" in one for one in addresses) else "0.0.0.0"  # noqa: S104 - with mutual TLS


def etcd_endpoints(variables: PatroniServer, context: Context) -> tuple[str, ...]:
    """Where this member reaches etcd."""
    places = map(split_host_port, variables.etcd.endpoints)
    return tuple(host_port(context.facts.peer_address(host), port) for host, port in places)


def _initdb(variables: PatroniServer, locale: Locale) -> list[object]:
    options: list[object] = [
        {"encoding": "UTF8"},
        *({name: value} for name, value in locale.options.items()),
        {"auth-local": "scram-sha-256"},
        {"auth-host": "scram-sha-256"},
        "data-checksums",
    ]
    return [*options, "no-sync"] if variables.patroni.bootstrap_without_sync else options


def _basebackup(variables: PatroniServer) -> list[object]:
    """By itself pg_basebackup answers every 10 s, and when it is asked.

    On a slow link that question waits behind WAL, and `wal_sender_timeout` would end the copy.
    """
    options: list[object] = [{"checkpoint": "fast"}, {"status-interval": "1"}]
    return [*options, "no-sync"] if variables.patroni.bootstrap_without_sync else options


def _hba(variables: PatroniServer, context: Context, address: str) -> list[str]:
    postgres, patroni, facts = variables.postgres, variables.patroni, context.facts
    members = context.patroni_members.get((patroni.namespace, patroni.scope), (address,))
    networks, hosts = postgres.allowed_networks, (*members, *context.balancer_addresses)
    other = context.other_site
    return hba_lines(
        facts,
        None if networks is None else with_private(facts, networks, hosts),
        replication="replicator",
        rewind=None if postgres.rewind_password is None else "rewind",
        members=[*map(facts.peer_address, members), *(other.admitted if other else ())],
        own=postgres.pg_hba,
        rules=postgres.access,
        balancers=[facts.peer_address(one) for one in postgres.balancers],
        pooled=postgres.pooler_password is not None,
        logical=is_logical(postgres),
        creators=database_creators(postgres.roles),
        second_logins=second_logins(postgres.roles),
        closed=patroni.scope in context.closed,
    )


def _users(variables: PatroniServer) -> list[tuple[str, str, str]]:
    kinds = {"postgres": "superuser", "replicator": "replication", "rewind": "rewind"}
    roles = own_roles(variables.postgres)
    return [(kinds[role.name], role.name, unambiguous(role.password)) for role in roles]


def _service(variables: PatroniServer, context: Context, venv: Venv | None) -> Service:
    program = path(f"{venv.folder}/bin/patroni") if venv else binary("patroni")
    service = Service(
        name="patroni",
        command=(program, path(FOLDER)),
        user="postgres",
        environment={"LANG": "C.UTF-8", "PYTHONUNBUFFERED": "1"},
        reload_signal="HUP",
        stop_seconds=60,
        ready=Probe(context.facts.port(API_PORT)),
        stagger=STAGGER,
        # As in Patroni's own unit: PostgreSQL keeps running while Patroni is down for a moment.
        spares_children=True,
    )
    return with_queries_first(service) if variables.postgres.is_tuned else service


def has_watchdog(variables: PatroniServer, context: Context) -> bool:
    facts, patroni = context.facts, variables.patroni
    wanted = "off" not in (patroni.watchdog, patroni.watchdog_mode)
    return wanted and facts.has_watchdog and not facts.shares_kernel


def _watchdog(variables: PatroniServer, context: Context) -> Software:
    """The watchdog, in the kernel or of the virtual machine, made accessible to Patroni's user.

    A running machine gets a drop-in without a restart, which a change of the unit would need.
    Patroni starts even if the script fails (`-`), since a standby needs no watchdog. The script is
    also run ahead of what needs a leader, wherever the device is missing.
    """
    if not has_watchdog(variables, context):
        return Software()
    module = variables.patroni.watchdog
    rule = 'KERNEL=="watchdog", OWNER="postgres", MODE="0600"\n'
    drop_in = f"[Service]\nExecStartPre=-+{' '.join(call('watchdog'))}\n"
    files = {
        "/etc/modules-load.d/pgstead.conf": f"{module}\n",
        "/etc/udev/rules.d/61-pgstead-watchdog.rules": rule,
        "/etc/systemd/system/patroni.service.d/pgstead-watchdog.conf": drop_in,
    }
    return Software(
        directories=folders(),
        files=(
            script("patroni/watchdog.sh.j2", module=module, device=WATCHDOG_DEVICE),
            *(File(*file, mode=0o644, on_change=OnChange.RELOAD) for file in files.items()),
        ),
        setup=(Command("watchdog", call("watchdog"), creates=WATCHDOG_DEVICE, ahead=True),),
    )


def _membership(
    variables: PatroniServer, context: Context, address: str, tls: Credentials
) -> PatroniMember:
    return PatroniMember(
        scope=variables.patroni.scope,
        namespace=variables.patroni.namespace,
        name=variables.member,
        address=address,
        operator=tls.operator,
        settings=dynamic(variables, archives=context.backups is not None, other=context.other_site),
        access=access(variables, context),
        api_port=context.facts.port(API_PORT),
        port=context.facts.port(PORT),
        client=variables.postgres.client.options,
        numbers_port=context.facts.port(NUMBERS_PORT) if variables.metrics else None,
        sync_path=DATA if variables.patroni.bootstrap_without_sync else None,
        never_leads=variables.patroni.never_leads,
        own_parameters=context.own_parameters.get(variables.name, {}),
        other_site=context.other_site,
    )


NOT_LOCAL = (
    "fluentbit",
    "fluentbit_dynamic_config",
    "package_source",
    "patroni_install",
    "patroni_version",
)


def cautions(variables: PatroniServer, context: Context) -> tuple[str, ...]:
    """Warnings about these variables, in whole sentences."""
    timings = Settings(patroni=variables.patroni.timings, agent=variables.agent_timings)
    return (
        *lifetime_cautions(variables),
        *(found.warning for found in findings(timings)),
        *(() if context.is_staging else _replication(variables.patroni)),
        *durability_warnings(
            variables.postgres.given_parameters, synchronous=variables.patroni.is_synchronous
        ),
        *_passwords(variables.postgres),
        *_networks(variables.postgres, context),
        *_package(variables, context),
        *without_effect(variables, context, *NOT_LOCAL),
    )


def _replication(patroni: Patroni) -> Iterator[str]:
    if not patroni.is_synchronous:
        yield "patroni.is_synchronous is false: a failover may lose writes that were confirmed."
    elif not patroni.synchronous_settings.strict:
        yield (
            "patroni.synchronous_settings.strict is false: without a standby, the primary"
            " confirms writes that no other server has, and nobody can take over from it."
        )


def _unheld_subscribers(variables: PatroniServer, major: str | None) -> Iterator[str]:
    names = [name for name, slot in variables.postgres.slots.items() if not slot.drop]
    is_old = major and major.isdecimal() and int(major) * 10000 < HOLDS_SINCE
    if names and (is_old or not variables.patroni.is_synchronous):
        yield (
            f"the subscriber of replication slot {', '.join(names)} may skip rows in a failover,"
            " which `status` then reports. PostgreSQL 17 or newer with synchronous replication"
            " prevents that."
        )


def _passwords(postgres: Postgres) -> Iterator[str]:
    superuser = reveal(postgres.superuser_password)
    others = {
        "replicator_password": postgres.replicator_password,
        "rewind_password": postgres.rewind_password,
    }
    for name, password in others.items():
        if password is not None and reveal(password) == superuser:
            yield (
                f"postgres.{name} equals postgres.superuser_password: whoever sees one of"
                " them, e.g. in a standby's connection, is superuser."
            )


def _package(variables: PatroniServer, context: Context) -> Iterator[str]:
    wanted = variables.patroni_install, variables.package_source
    if wanted == ("package", "distribution") and not context.facts.shares_kernel:
        yield (
            "patroni_install is package and package_source distribution: Patroni must be 4.0 or"
            " newer, and Debian 12 and Ubuntu 24.04 have 3.x; package_source postgresql has it."
        )


def _networks(postgres: Postgres, context: Context) -> Iterator[str]:
    if context.facts.shares_kernel:
        return
    if postgres.allowed_networks is not None:
        yield from _refused_balancers(postgres, context)
    elif postgres.pg_hba:
        yield (
            "postgres.pg_hba is given, but not postgres.allowed_networks: postgres, replicator and"
            " rewind may try to log in from any address, with TLS and a password."
        )
    else:
        yield (
            "postgres.allowed_networks is not given: any address may try to log in, with"
            " TLS and a password."
        )


def _refused_balancers(postgres: Postgres, context: Context) -> Iterator[str]:
    networks = [ip_network(network) for network in postgres.allowed_networks or ()]

    def is_allowed(balancer: str) -> bool:
        addresses = map(ip_address, (balancer, context.facts.peer_address(balancer)))
        return any(address in network for address in addresses for network in networks)

    balancers = context.balancer_addresses  # some may be those of another cluster
    if balancers and not (postgres.pg_hba or postgres.access or any(map(is_allowed, balancers))):
        yield (
            f"postgres.allowed_networks lacks the load balancers ({', '.join(balancers)}):"
            " PostgreSQL sees their clients as coming from there, and refuses them."
        )


OUTPUTS: Mapping[str, Output] = {"endpoint": endpoint(PORT), "api_endpoint": endpoint(API_PORT)}
