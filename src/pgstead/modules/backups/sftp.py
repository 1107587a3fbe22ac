"""Single files on an SFTP server, by OpenSSH; backups of PostgreSQL go there by pgBackRest."""

from __future__ import annotations

from collections.abc import Iterator

from pgstead.agent.backups.storage import SSH_OPTIONS
from pgstead.machine import File, path
from pgstead.modules.parts.model import reveal
from pgstead.modules.parts.software import secret_file
from pgstead.spec.backup import SSH_PORT, Sftp

CONFIGURATION, KEY, HOSTS = "sftp", "sftp-key", "sftp-hosts"


def sftp_files(sftp: Sftp, folder: str, *, owner: str) -> Iterator[File]:
    """What a machine needs in that folder to log in."""
    for name, text in sftp_texts(sftp, path(folder)).items():
        yield secret_file(f"{folder}/{name}", text, owner)


def sftp_texts(sftp: Sftp, folder: str) -> dict[str, str]:
    """The files for an SFTP login, by name. Only the stack file's keys are used."""
    options = {
        "HostName": sftp.host,
        "Port": sftp.port,
        "User": sftp.user,
        "IdentityFile": f'"{folder}/{KEY}"',
        "UserKnownHostsFile": f'"{folder}/{HOSTS}"',
        **SSH_OPTIONS,
    }
    host = sftp.host if sftp.port == SSH_PORT else f"[{sftp.host}]:{sftp.port}"
    return {
        CONFIGURATION: "".join(f"{name} {value}\n" for name, value in options.items()),
        KEY: f"{reveal(sftp.private_key).strip()}\n",
        HOSTS: "".join(f"{host} {key}\n" for key in sftp.known),
    }
