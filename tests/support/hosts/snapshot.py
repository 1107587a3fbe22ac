"""What is on a host, but for what Debian's packages bring: to compare before and after.

It is run on the host as a text, so it uses nothing but Python's own modules.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import stat
import subprocess
from collections.abc import Iterator
from pathlib import Path

LEFT_OUT = re.compile(
    r"/(dev|proc|run|sys|tmp|var/tmp|var/cache|var/log|var/lib/(apt|dpkg))"
    # What packages' scripts write; packages and their users may stay.
    r"|/etc/(group|gshadow|passwd|shadow|subgid|subuid)-?|/etc/machine-id"
    r"|/etc/(alternatives|default/(locale|sysstat)|locale\.gen|ld\.so\.cache|rc.\.d)"
    r"|/etc/apt/apt\.conf\.d/02autoremove-postgresql"
    r"|/etc/postgresql-common/(root\.crt|createcluster\.conf|.*\.ucf-dist)"
    r"|/etc/ssl/(certs/(ssl-cert-snakeoil\.pem|.{8}\.\d)|private/ssl-cert-snakeoil\.key)"
    r"|/usr/lib/locale|/usr/share/(man|mime)"
    r"|/var/lib/(etcd|systemd/(catalog|deb-systemd-.*|linger|random-seed|timers)|ucf)"
    # What Debian's timers write, at hours of their own (`Host.fire_timers`).
    r"|/var/backups/(alternatives\.tar|apt\.extended_states|dpkg\.\w+)\.\d(\.gz)?"
    r"|/var/lib/logrotate/status"
    r"|.*/__pycache__|/home/.*/\.sudo_as_admin_successful"
)
"""Files, and folders with all that is in them."""


def files() -> Iterator[tuple[str, str]]:
    """Files that are no package's, and those of packages that were changed."""
    known = _files_of_packages()
    for folder, folders, names in os.walk("/"):
        folders[:] = [one for one in folders if not LEFT_OUT.fullmatch(_path(folder, one))]
        for path in (_path(folder, one) for one in (*folders, *names)):
            if path in known or LEFT_OUT.fullmatch(path) or _leads_to_one_of(known, path):
                continue
            yield path, _described(path)
    checked = subprocess.run(["dpkg", "--verify"], capture_output=True, text=True, check=False)
    for line in checked.stdout.splitlines():
        path = line[line.index("/") :]
        yield path, f"changed, {_described(path)}"


def units() -> Iterator[tuple[str, str]]:
    """Services and timers that run, or would with the next boot."""
    words = ["systemctl", "--no-legend", "--plain", "--type=service,timer,mount,socket,path"]
    for line in _said(*words, "list-units", "--state=active,failed").splitlines():
        name, _, active, state, *_ = line.split()
        if state != "exited" and not name.startswith(
            ("session-", "user@", "user-runtime-dir@", "run-user-")
        ):
            # A timer is `running` for a moment whenever it fires.
            yield f"unit {name}", active if name.endswith(".timer") else f"{active} ({state})"


def _leads_to_one_of(known: set[str], path: str) -> bool:
    """Whether it is a link to a package's file, as systemd has for units that it starts."""
    if not Path(path).is_symlink():
        return False
    target = str(Path(path).readlink())
    return target in known or target.startswith("/etc/alternatives/")


def _files_of_packages() -> set[str]:
    """Those below /usr by both of their names: /lib is a link to /usr/lib."""
    listed = Path("/var/lib/dpkg/info").glob("*.list")
    found = {line for one in listed for line in one.read_text().splitlines()}
    short = {one.removeprefix("/usr") for one in found}
    return found | short | {f"/usr{one}" for one in found}


def _described(path: str) -> str:
    """Kind, mode and owner; for a file its digest, for a link where it leads."""
    try:
        status = os.lstat(path)
        more = ""
        if stat.S_ISLNK(status.st_mode):
            more = f" -> {Path(path).readlink()}"
        elif stat.S_ISREG(status.st_mode):
            more = f" {hashlib.sha256(Path(path).read_bytes()).hexdigest()[:16]}"
    except FileNotFoundError:
        return "missing"
    return f"{stat.filemode(status.st_mode)} {status.st_uid}:{status.st_gid}{more}"


def _path(folder: str, name: str) -> str:
    return f"{folder.rstrip('/')}/{name}"


def _said(*words: str) -> str:
    return subprocess.run(words, capture_output=True, text=True, check=True).stdout


if __name__ == "__main__":
    print(json.dumps(dict([*files(), *units()])))  # noqa: T201
