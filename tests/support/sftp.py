"""A real SFTP server on loopback."""

from __future__ import annotations

import getpass
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from pgstead.run import identity
from pgstead.waiting import wait

SSHD = shutil.which("sshd", path="/usr/sbin:/usr/local/sbin:/usr/bin")
ADDRESS = "127.99.0.8"


def key(place: Path, kind: str = "ed25519") -> str:
    """Make a key there; gives the public one."""
    subprocess.run(["ssh-keygen", "-q", "-t", kind, "-N", "", "-f", str(place)], check=True)
    return place.with_suffix(".pub").read_text()


@contextmanager
def sftp(folder: Path) -> Iterator[dict[str, Any]]:
    """A server that gives no shell; yields what a stack file says of it."""
    folder.mkdir()
    (folder / "host-keys").write_text(key(folder / "host") + key(folder / "ecdsa", "ecdsa"))
    key(folder / "client")
    with socket.socket() as probe:
        probe.bind((ADDRESS, 0))
        port = probe.getsockname()[1]
    (folder / "config").write_text(f"""\
ListenAddress {ADDRESS}:{port}
HostKey {folder}/host
HostKey {folder}/ecdsa
AuthorizedKeysFile {folder}/client.pub
PidFile none
UsePAM no
StrictModes no
PasswordAuthentication no
Subsystem sftp internal-sftp
ForceCommand internal-sftp
""")
    user = "postgres" if os.geteuid() == 0 else getpass.getuser()
    for one in (folder, *folder.iterdir()):
        shutil.chown(one, user)
    words, log = [str(SSHD), "-D", "-e", "-f", str(folder / "config")], folder / "log"
    with log.open("wb") as output:
        process = subprocess.Popen(words, stdout=output, stderr=output, **identity(user))
    try:
        wait(lambda: "listening" in log.read_text(), deadline=60, what="sshd", error=log.read_text)
        yield {
            "host": ADDRESS,
            "port": port,
            "user": user,
            "path": f"{folder}/backups",
            "private_key": f"${{file:{folder}/client}}",
            "host_keys": f"${{file:{folder}/host-keys}}",
        }
    finally:
        process.terminate()
        process.wait(30)
