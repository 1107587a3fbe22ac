"""Snapshots of an etcd cluster, in the stack's backup repository.

They do not go there by pgBackRest: `repo-put`, its only command that stores any file, is internal,
and its makers have removed it for 2.60 (their commit f26bfb32f).
"""

from __future__ import annotations

from pgstead.agent.backups.repository_names import SECOND
from pgstead.connection import host_port
from pgstead.machine import Directory, File, Package, Service, Software, path
from pgstead.membership import EtcdAccess, EtcdMember, administrator
from pgstead.modules.backups import sftp as ssh
from pgstead.modules.backups.bucket import address, curl_files, listing
from pgstead.modules.base import Backups, Context
from pgstead.modules.etcd_server.machine import DATA, TLS
from pgstead.modules.parts.certificates import tls_paths
from pgstead.modules.parts.scripts import FOLDER, call, folders, script
from pgstead.modules.parts.software import combine, secret_file
from pgstead.spec.backup import MINUTE, repository_key, seconds

_PROGRAM = "etcd-backup"
SCRIPT = f"{FOLDER}/{_PROGRAM}"
SERVICE = "backup"
"""Takes the snapshots that are due."""

CONFIGURATION = "/etc/etcd/backup"
HOME = "/var/lib/etcd-backup"

PAUSE = 30
"""Seconds between two looks at what is due."""


def named_for(repository: str, name: str) -> str:
    """The name of a script, a service or a folder, of which each repository has its own."""
    return f"{name}-{SECOND}" if repository == SECOND else name


def snapshot_software(context: Context, member: EtcdMember, access: EtcdAccess | None) -> Software:
    """Everything for snapshots of that member's cluster, whose users are those of `access`."""
    assert context.backups is not None  # noqa: S101 - the caller looked
    login, repositories = administrator(access), context.backups.of_each_repository()
    kinds = [each.settings for each in repositories.values()]
    packages = ["openssl"]
    packages += ["curl"] if any(settings.s3 for settings in kinds) else []
    packages += ["openssh-client"] if any(settings.sftp for settings in kinds) else []
    shared = Software(
        packages=tuple(map(Package, packages)),
        directories=folders(),
        files=(
            _secret("passphrase", f"{context.materials.password('backup')}\n"),
            *([_secret("login", f"{login[0]}:{login[1]}\n")] if login else []),
        ),
    )
    each = (
        _for_repository(context, name, backups, member, has_login=bool(login))
        for name, backups in repositories.items()
    )
    return combine(shared, *each)


def _for_repository(
    context: Context, name: str, backups: Backups, member: EtcdMember, *, has_login: bool
) -> Software:
    """Each repository gets snapshots of its own, so that none waits for the other."""
    settings, place = backups.settings, _place(backups, member.cluster)
    s3, sftp = settings.s3, settings.sftp
    access, home, program = (named_for(name, each) for each in (CONFIGURATION, HOME, _PROGRAM))
    return Software(
        directories=(
            Directory(access, mode=0o700, owner="etcd"),
            Directory(home, mode=0o750, owner="etcd"),
        ),
        files=(
            *(curl_files(s3, f"{access}/s3", owner="etcd", key=repository_key(name)) if s3 else ()),
            *(ssh.sftp_files(sftp, access, owner="etcd") if sftp else ()),
            script(
                "backups/etcd-backup.sh.j2",
                name=program,
                data=path(DATA),
                home=path(home),
                place=address(s3, place) if s3 else place,
                bucket=listing(s3, place) if s3 else None,
                s3=path(f"{access}/s3"),
                sftp=path(f"{access}/{ssh.CONFIGURATION}") if sftp else None,
                passphrase=path(f"{CONFIGURATION}/passphrase"),
                login=path(f"{CONFIGURATION}/login") if has_login else None,
                control=member.control,
                endpoint=f"https://{host_port(member.address, member.client_port)}",
                **tls_paths(TLS),
                keep=seconds(settings.keep),
                minutes=seconds(settings.incremental) // MINUTE,
                pause=PAUSE,
                reachable=not context.unreachable,  # elsewhere a change replaces the machine
            ),
        ),
        services=(
            Service(
                named_for(name, SERVICE), call(program, "schedule"), user="etcd", stop_seconds=20
            ),
        ),
    )


def _place(backups: Backups, cluster: str) -> str:
    """The cluster's own place in the repository.

    PostgreSQL's servers, which run as another user, let nobody into the stack's folder on a mount.
    """
    mounted = backups.settings.repository and backups.settings.repository.folder
    return f"{backups.place}-etcd/{cluster}" if mounted else f"{backups.place}/{cluster}/etcd"


def _secret(name: str, text: str) -> File:
    return secret_file(f"{CONFIGURATION}/{name}", text, "etcd")
