"""Backups by pgBackRest: its configuration, and the script and the program that call it."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from pgstead.agent.backups.repository_names import FIRST, SECOND
from pgstead.agent.daemon.keys import FENCED_NOTE, HANDED_OVER_NOTE
from pgstead.connection import passfile_line
from pgstead.errors import SpecError
from pgstead.machine import (
    Directory,
    File,
    OnChange,
    Package,
    Software,
    binary,
    directory_of,
    path,
)
from pgstead.membership import POSTGRES_PORT
from pgstead.modules.backups import sftp as ssh
from pgstead.modules.backups import versions
from pgstead.modules.base import Backups, Context
from pgstead.modules.parts.model import reveal
from pgstead.modules.parts.postgresql import from_postgresql
from pgstead.modules.parts.programs import installed_program
from pgstead.modules.parts.scripts import (
    AGENT_NOTES,
    DONE,
    FOLDER,
    folders,
    python,
    script,
    step,
    word,
)
from pgstead.modules.parts.software import combine, secret_file
from pgstead.render import render
from pgstead.spec.backup import S3, Backup, Repository, Sftp, repository_key, seconds
from pgstead.spec.machines import PackageSource
from pgstead.spec.source import TreePath
from pgstead.spec.time_zones import rule_of

SCRIPT = f"{FOLDER}/pgbackrest"
"""The script's name contains "pgbackrest", which `pgbackrest check` wants in `archive_command`."""

PROGRAM = f"{FOLDER}/backups.py"
"""Does all but what runs for each WAL segment. Root starts it, so nobody else may change it."""

SERVICE = "backup"
"""The agent's task that takes the backups that are due."""

SETTINGS = "/etc/pgbackrest"
CONFIGURATION = f"{SETTINGS}/pgbackrest.conf"
PROGRAM_SETTINGS = f"{SETTINGS}/backups.json"
RESTORE_SCRIPT, RESTORE_CONFIGURATION = f"{FOLDER}/restore", f"{SETTINGS}/restore.conf"
"""A staging copy's. By `SCRIPT` and `CONFIGURATION`, a machine is known to have backups."""

PASSWORDS = f"{SETTINGS}/pgpass"
_AUTHORITY = "ca.crt"
AUTHORITY = f"{SETTINGS}/{_AUTHORITY}"
ACCESS_FILES = {
    "storage-ca-file": AUTHORITY,
    "sftp-private-key-file": f"{SETTINGS}/{ssh.KEY}",
    "sftp-known-host": f"{SETTINGS}/{ssh.HOSTS}",
}
"""The repository's options that name a file."""

HOME = "/var/lib/pgbackrest"
NOTES = f"{HOME}/notes"
"""What the script and the backup program remember on one machine."""

STATE = "state"
"""The stack's state, encrypted, in the stack's folder of the repository."""

ARCHIVING = {"archive_mode": "always", "archive_timeout": "60s"}
"""PostgreSQL's parameters. A standby keeps what the leader has not archived yet."""

FROM_POSTGRESQL = "pgbackrest-from-postgresql"
"""The setup command that installs pgBackRest from PostgreSQL's apt repository."""


@dataclass(frozen=True, slots=True)
class Server:
    """A PostgreSQL server on its machine.

    `cluster` is what it shares its backups with: the other members of its Patroni cluster. `tls` is
    the folder with its certificate. `api` is given where it may follow another site: the URL of its
    Patroni, and the files of an authority, a client's certificate and its key.
    """

    cluster: str
    data: str
    sockets: str
    superuser: str
    password: str
    tls: str
    api: tuple[str, ...] = ()


def check_parameters(context: Context, names: Iterable[str], place: TreePath) -> None:
    """Raise `SpecError` for parameters of the user's that archive WAL elsewhere."""
    own = sorted({name.lower() for name in names} & _ARCHIVES)
    if own and context.backups is not None:
        words = f"{', '.join(own)} cannot be set beside `backup`, which archives WAL itself"
        raise SpecError(context.problem(place, words), hint=f"leave out {own[0]}, or `backup`")


_ARCHIVES = frozenset({"archive_mode", "archive_command", "archive_library", "restore_command"})


SOURCE = "backups/main.py"

OWN_VERBS = ("backup", "closed", "copy", "expire", "look", "missed", "ready", "strays")
"""Those that a machine calls by itself. User data has no room for the check of backups."""

CHECKS = "server.verify"
"""The program's condition for all that schedules that check."""


def folder_for(repository: str, folder: str) -> str:
    """Where a machine has for that repository what it has in `folder` for the first one."""
    return folder if repository == FIRST else f"{folder}/{repository}"


def configuration_of(repository: str) -> str:
    """Each repository is the only one of its configuration, so that none waits for the other."""
    return f"{folder_for(repository, SETTINGS)}/pgbackrest.conf"


def archive_command() -> str:
    """The command with which PostgreSQL archives a WAL file."""
    return f"/bin/sh {word(path(SCRIPT))} push %p"


def restore_command() -> str:
    """The command with which PostgreSQL fetches an archived file."""
    return f"/bin/sh {word(path(SCRIPT))} get %f %p"


def copy_command() -> str:
    """The command with which Patroni creates a member from the newest backup."""
    return f"/bin/sh {word(path(SCRIPT))} copy"


def backup_software(
    context: Context,
    server: Server,
    *,
    install: bool,
    source: PackageSource = "distribution",
    major: str | None = None,
) -> Software:
    """Everything for backups of that server; nothing where the stack has none.

    A staging copy gets what a restore needs. `source` and `major` are those of its PostgreSQL.
    """
    if context.backups is not None:
        software = _for_backups(context, server, context.backups)
    elif context.is_staging:
        software = _for_restores(context, server)
    else:
        return Software()
    if install and source == "postgresql" and not context.facts.shares_kernel:
        # By itself: on a running machine, the script for PostgreSQL would also upgrade that.
        newer = from_postgresql(context, (Package("pgbackrest"),), name=FROM_POSTGRESQL)
        software = combine(software, newer)
    needs = versions.needs(context.backups.settings, major) if context.backups else ()
    if context.facts.alone and needs:
        software = combine(software, _release_check(needs[0]))
    return software


def _for_restores(context: Context, server: Server) -> Software:
    """Its own repository stays empty. Each restore brings the way to the original's, for a time."""
    unused = Backups(Backup(), path(f"{HOME}/unused"))
    text = _configuration_text(FIRST, unused, server, "unused")
    settings = _program_settings(
        context,
        server,
        {FIRST: unused},
        conf=path(RESTORE_CONFIGURATION),
        script=path(RESTORE_SCRIPT),
    )
    return Software(
        packages=(Package("pgbackrest"), Package("openssh-client")),
        directories=(
            *folders(),
            *(Directory(folder, mode=0o750, owner="postgres") for folder in (HOME, *_FOLDERS)),
        ),
        files=(
            File(RESTORE_CONFIGURATION, text, owner="postgres", on_change=OnChange.RELOAD),
            settings,
            replace(_script(context, server, {FIRST: unused}), path=RESTORE_SCRIPT),
        ),
    )


def _for_backups(context: Context, server: Server, wanted: Backups) -> Software:
    repositories = wanted.of_each_repository()
    has_sftp = any(backups.settings.sftp for backups in repositories.values())
    packages = ("pgbackrest", *(["openssh-client"] if has_sftp else []))
    verbs = (*OWN_VERBS, "relay") if server.api else OWN_VERBS
    own_folders = [folder_for(name, folder) for name in repositories for folder in _FOLDERS]
    return Software(
        packages=tuple(map(Package, packages)),
        directories=(
            *folders(),
            Directory(HOME, mode=0o750, owner="postgres"),
            *(Directory(folder, mode=0o750, owner="postgres") for folder in own_folders),
        ),
        files=(
            *(
                file
                for name, backups in repositories.items()
                for file in _configuration(context, server, name, backups)
            ),
            passfile(PASSWORDS, server),
            _program_settings(context, server, repositories),
            *installed_program(context, PROGRAM, SOURCE, verbs=verbs, never=CHECKS),
            _script(context, server, repositories),
        ),
    )


def _check_bucket(context: Context, s3: S3, key: str) -> None:
    """Raise `SpecError` for what no release of pgBackRest can do on this platform."""
    if "." in s3.bucket and not s3.path_style:
        raise SpecError(
            f"pgBackRest cannot use the bucket {s3.bucket} with `path_style: false`: TLS does not"
            " allow its dots in a host's name",
            hint="set `path_style: true`, or use a bucket without dots",
        ).about(f"{key}.s3.bucket")
    if s3.instance_role and not context.facts.shares_host:
        raise SpecError(
            f"machines of the platform {context.facts.platform} have no instance role",
            hint="give `key` and `secret` instead; a role is for `hosts` on Amazon EC2",
        ).about(f"{key}.s3.instance_role")


def _release_check(need: versions.Need) -> Software:
    """Fails the setup of a virtual machine, whose image `plan` could not ask."""
    done = f"{DONE}/pgbackrest-{need.release}"
    check = script(
        "backups/check-pgbackrest.sh.j2",
        program=binary("pgbackrest"),
        least=need.release,
        reason=need.refusal("$found"),
        hint=versions.ADVICE.replace("`", '"'),
    )
    return Software(files=(check,), setup=(step("check-pgbackrest", path(done), creates=done),))


_SPOOL, _LOCKS, LOGS = (f"{HOME}/{name}" for name in ("spool", "locks", "logs"))
_FOLDERS = (SETTINGS, NOTES, _SPOOL, _LOCKS, LOGS)
"""Those of which each repository has its own."""


def _configuration(context: Context, server: Server, name: str, backups: Backups) -> Iterator[File]:
    """PgBackRest's configuration for one repository, and the files that it names."""
    settings, folder = backups.settings, folder_for(name, SETTINGS)
    s3, sftp = settings.s3, settings.sftp
    if s3:
        _check_bucket(context, s3, repository_key(name))
    text = _configuration_text(name, backups, server, context.materials.password("backup"))
    yield secret_file(configuration_of(name), text, "postgres")
    if s3 and s3.ca_certificate:
        yield secret_file(f"{folder}/{_AUTHORITY}", s3.ca_certificate, "postgres")
    if sftp:
        yield from ssh.sftp_files(sftp, folder, owner="postgres")


def _configuration_text(name: str, backups: Backups, server: Server, passphrase: str) -> str:
    settings, folder = backups.settings, folder_for(name, SETTINGS)
    s3, sftp = settings.s3, settings.sftp
    return render(
        "pgstead.modules.backups",
        "pgbackrest.conf.j2",
        repository=[
            ("path", f"{backups.place}/{server.cluster}"),
            *(_s3(s3, folder) if s3 else ()),
            *(_sftp(sftp, folder) if sftp else ()),
        ],
        passphrase=passphrase,
        days=settings.days,
        spool=path(folder_for(name, _SPOOL)),
        locks=path(folder_for(name, _LOCKS)),
        logs=path(folder_for(name, LOGS)),
    )


def passfile(place: str, server: Server) -> File:
    """The password of its superuser, as libpq reads it."""
    return secret_file(place, passfile_line(server.superuser, server.password), "postgres")


def _s3(s3: S3, folder: str = SETTINGS) -> Iterator[tuple[str, str]]:
    yield "type", "s3"
    yield "s3-bucket", s3.bucket
    yield "s3-endpoint", s3.server.hostname or ""
    yield "s3-region", s3.region
    if s3.instance_role:
        yield "s3-key-type", "auto"
    for name, one in (("s3-key", s3.key), ("s3-key-secret", s3.secret), ("s3-token", s3.token)):
        if one is not None:
            yield name, reveal(one)
    yield "s3-uri-style", "path" if s3.path_style else "host"
    if s3.server.port:
        yield "storage-port", str(s3.server.port)
    if s3.ca_certificate:
        yield "storage-ca-file", path(f"{folder}/{_AUTHORITY}")


def _sftp(sftp: Sftp, folder: str = SETTINGS) -> Iterator[tuple[str, str]]:
    yield "type", "sftp"
    yield "sftp-host", sftp.host
    yield "sftp-host-port", str(sftp.port)
    yield "sftp-host-user", sftp.user
    yield "sftp-private-key-file", path(f"{folder}/{ssh.KEY}")
    yield "sftp-known-host", path(f"{folder}/{ssh.HOSTS}")
    yield "sftp-host-key-check-type", "strict"
    yield "sftp-host-key-hash-type", "sha256"


def access(repository: Repository | None) -> dict[str, str]:
    """The options with which pgBackRest reaches it; those of `ACCESS_FILES` as the file's text."""
    if repository and repository.s3:
        authority = repository.s3.ca_certificate
        return dict(_s3(repository.s3)) | ({"storage-ca-file": authority} if authority else {})
    if repository and repository.sftp:
        texts = ssh.sftp_texts(repository.sftp, "")
        files = {"sftp-private-key-file": texts[ssh.KEY], "sftp-known-host": texts[ssh.HOSTS]}
        return dict(_sftp(repository.sftp)) | files
    return {}


def _program_settings(
    context: Context, server: Server, repositories: Mapping[str, Backups], **other: str
) -> File:
    """The fields of `agent.backups.server.Server`; `other` ones win."""

    def of_repository(name: str) -> dict[str, object]:
        settings = repositories[name].settings
        return {
            "conf": path(configuration_of(name)),
            "kind": "s3" if settings.s3 else "sftp" if settings.sftp else "folder",
            "place": repositories[name].place,
            "full": seconds(settings.full),
            "incremental": seconds(settings.incremental),
            "verify": seconds(settings.verify)
            if settings.verify and not context.in_user_data
            else 0,
            **({"at": times[name]} if is_timed else {}),
        }

    settings, is_new = repositories[FIRST].settings, repositories[FIRST].has_new_defaults
    times = {name: each.settings.time_of_day(is_new=is_new) for name, each in repositories.items()}
    is_timed = any(time is not None for time in times.values())
    blocks_from = versions.blocks_from(settings, is_new=is_new)
    values = {
        "data": path(server.data),
        "sockets": path(server.sockets),
        "programs": directory_of("postgresql"),
        "pgbackrest": binary("pgbackrest"),
        "notes": path(NOTES),
        "script": path(SCRIPT),
        "role": server.superuser,
        "pgpass": path(PASSWORDS),
        "tls": path(server.tls),
        "cluster": server.cluster,
        "queue": settings.queue,
        "processes": settings.processes or 0,
        **of_repository(FIRST),
        **({"zone": rule_of(settings.time_zone)} if settings.time_zone else {}),
        **({"blocks_from": blocks_from} if blocks_from else {}),
        **({"port": context.facts.port(POSTGRES_PORT)} if context.facts.port_offset else {}),
        **({"api": server.api} if server.api else {}),
        **other,
    }
    if SECOND in repositories:
        values["other"] = {"repository": SECOND, **of_repository(SECOND)}
    text = json.dumps(values, indent=1, ensure_ascii=False) + "\n"
    return File(PROGRAM_SETTINGS, text, owner="postgres", on_change=OnChange.RELOAD)


def shows_new_defaults(program_settings: str | None) -> bool:
    """Whether that file of a machine has a value that only new stacks get by default."""
    at, major = Backup().time_of_day(is_new=True), versions.blocks_from(Backup(), is_new=True)
    return bool(re.search(rf'"(at": {at}|blocks_from": {major})\b', program_settings or ""))


def _script(context: Context, server: Server, repositories: Mapping[str, Backups]) -> File:
    settings = repositories[FIRST].settings
    # The folder of each repository; empty for one on a server.
    places = {
        name: "" if each.settings.s3 or each.settings.sftp else f"{each.place}/{server.cluster}"
        for name, each in repositories.items()
    }
    return script(
        "backups/pgbackrest.sh.j2",
        python=python(context.facts),
        program=path(PROGRAM),
        program_settings=path(PROGRAM_SETTINGS),
        conf=path(RESTORE_CONFIGURATION if context.is_staging else CONFIGURATION),
        is_staging=context.is_staging,
        second_conf=path(configuration_of(SECOND)) if SECOND in repositories else None,
        notes=path(NOTES),
        fenced=path(f"{AGENT_NOTES}/{FENCED_NOTE}"),
        handed_over=path(f"{server.sockets}/{HANDED_OVER_NOTE}"),
        data=path(server.data),
        folders=list(places.values()),
        programs=directory_of("postgresql"),
        pgbackrest=binary("pgbackrest"),
        queue=settings.queue,
        processes=settings.processes,
        paired=bool(server.api),
    )
