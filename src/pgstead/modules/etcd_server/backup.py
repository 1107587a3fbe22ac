"""Snapshots of an etcd cluster, in the stack's backup repository.

They do not go there by pgBackRest: `repo-put`, its only command that stores any file, is internal,
and its makers have removed it for 2.60 (their commit f26bfb32f).
"""

from __future__ import annotations

from pgstead.connection import host_port
from pgstead.machine import Directory, File, OnChange, Package, Service, Software, path
from pgstead.membership import EtcdAccess, EtcdMember, administrator
from pgstead.modules.backups import sftp as ssh
from pgstead.modules.backups.bucket import address, curl_files, listing
from pgstead.modules.base import Backups, Context
from pgstead.modules.etcd_server.machine import DATA, TLS
from pgstead.modules.parts.scripts import FOLDER, call, folders, script
from pgstead.spec.backup import MINUTE, seconds

__all__ = ["SCRIPT", "SERVICE", "snapshot_software"]

SCRIPT = f"{FOLDER}/etcd-backup"
SERVICE = "backup"
"""Takes the snapshots that are due."""

CONFIGURATION = "/etc/etcd/backup"
HOME = "/var/lib/etcd-backup"

PAUSE = 30
"""Seconds between two looks at what is due."""


def snapshot_software(
    context: Context, member: EtcdMember, access: EtcdAccess | None, *, install: bool
) -> Software:
    """Everything for snapshots of that member's cluster, whose users are those of `access`."""
    assert context.backups is not None  # noqa: S101 - the caller looked
    login, settings = administrator(access), context.backups.settings
    s3 = settings.repository.s3 if settings.repository else None
    place = _place(context.backups, member.cluster)
    sftp = settings.sftp
    packages = ("openssl", *(["curl"] if s3 else []), *(["openssh-client"] if sftp else []))
    return Software(
        packages=tuple(map(Package, packages)) if install else (),
        directories=(
            *folders(),
            Directory(CONFIGURATION, mode=0o700, owner="etcd"),
            Directory(HOME, mode=0o750, owner="etcd"),
        ),
        files=(
            _secret("passphrase", f"{context.materials.password('backup')}\n"),
            *([_secret("login", f"{login[0]}:{login[1]}\n")] if login else []),
            *(curl_files(s3, f"{CONFIGURATION}/s3", owner="etcd") if s3 else ()),
            *(ssh.sftp_files(sftp, CONFIGURATION, owner="etcd") if sftp else ()),
            script(
                "backups/etcd-backup.sh.j2",
                data=path(DATA),
                home=path(HOME),
                place=address(s3, place) if s3 else place,
                bucket=listing(s3, place) if s3 else None,
                s3=path(f"{CONFIGURATION}/s3"),
                sftp=path(f"{CONFIGURATION}/{ssh.CONFIGURATION}") if sftp else None,
                passphrase=path(f"{CONFIGURATION}/passphrase"),
                login=path(f"{CONFIGURATION}/login") if login else None,
                control=member.control,
                endpoint=f"https://{host_port(member.address, member.client_port)}",
                ca=path(f"{TLS}/ca.crt"),
                certificate=path(f"{TLS}/server.crt"),
                key=path(f"{TLS}/server.key"),
                keep=seconds(settings.keep),
                minutes=seconds(settings.incremental) // MINUTE,
                pause=PAUSE,
            ),
        ),
        services=(Service(SERVICE, call("etcd-backup", "schedule"), user="etcd", stop_seconds=20),),
    )


def _place(backups: Backups, cluster: str) -> str:
    """The cluster's own place in the repository.

    PostgreSQL's servers, which run as another user, let nobody into the stack's folder on a mount.
    """
    mounted = backups.settings.repository and backups.settings.repository.folder
    return f"{backups.place}-etcd/{cluster}" if mounted else f"{backups.place}/{cluster}/etcd"


def _secret(name: str, text: str) -> File:
    place = f"{CONFIGURATION}/{name}"
    return File(place, text, mode=0o600, owner="etcd", secret=True, on_change=OnChange.RELOAD)
