"""Fresh Debian servers as files: what all have, and what tells one from the others.

The former is made once and kept in the user's cache. Nobody writes to it: each host has a folder
of its own on top (`support.hosts.lab`). Packages come from where this system has its own.
"""

from __future__ import annotations

import fcntl
import hashlib
import io
import os
import shlex
import shutil
import tarfile
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from pgstead.caches import cache_folder
from pgstead.errors import CommandFailed
from pgstead.programs import SYSTEM_PATH
from pgstead.run import run, tail
from support.hosts import packages

USER, UID = "admin", 1000
PASSWORD = "correct horse"
BUILD_SECONDS = 1800.0

PACKAGES = (
    "ca-certificates",
    "dbus",
    "iproute2",
    "libpam-systemd",
    "openssh-server",
    "python3",
    "sudo",
    "systemd-sysv",
)
"""Besides those of priority "important", which every installation has."""

OF_ONE_HOST = (
    *("etc/hostname", "etc/machine-id", "etc/resolv.conf", "etc/ssh/ssh_host_*"),
    *("var/lib/dbus/machine-id", "var/log/*.log", "var/log/apt/*"),
)


@dataclass(frozen=True)
class Options:
    """How hosts are installed.

    `proxy` is the URL that their own settings of apt and pip name. Without one, whoever installs
    packages there has to name it. With `more_networks` they also have IPv6, and a second interface
    in a network that only they reach. With a `shared_directory`, /mnt/backups is the same on all.
    """

    sudo_password: bool = False
    root_login: bool = False
    proxy: str | None = None
    more_networks: bool = False
    shared_directory: bool = False


def fresh_system(suite: str) -> Path:
    """The root file system of a new server with that release of Debian, e.g. bookworm.

    Raises `PgsteadError` where none can be made.
    """
    options, origins = _options(), packages.sources(suite)
    return cached_system(
        suite,
        shlex.join([*options, *origins]),
        lambda target: bootstrap([*options, suite, str(target), *origins], target.parent / "log"),
    )


def cached_system(suite: str, recipe: str, make: Callable[[Path], None]) -> Path:
    """The root file system that `make` writes to a folder; once for a recipe, and only whole."""
    digest = hashlib.sha256(recipe.encode()).hexdigest()[:12]
    base = cache_folder() / "debian" / suite / f"server-{digest}"
    base.mkdir(parents=True, exist_ok=True)
    with (base / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (base / "root").exists():
            shutil.rmtree(base / "part", ignore_errors=True)
            make(base / "part")
            (base / "part").rename(base / "root")
    return base / "root"


def write_own_files(
    target: Path, options: Options, *, name: str, host_key: Path, authorized: str
) -> None:
    """Write what tells a host from others as a tar, which its first boot unpacks.

    `authorized` is the public key that may log in.
    """
    with tarfile.open(target, "w") as archive:
        for path, mode, text in _own_files(options, name, host_key, authorized):
            info = tarfile.TarInfo(path)
            info.size, info.mode = len(text.encode()), mode
            info.uid = info.gid = UID if path.startswith("home/") else 0
            archive.addfile(info, io.BytesIO(text.encode()))


def _own_files(
    options: Options, name: str, host_key: Path, authorized: str
) -> Iterator[tuple[str, int, str]]:
    """Each file's path, mode and text."""
    yield "etc/hostname", 0o644, f"{name}\n"
    yield "etc/hosts", 0o644, f"127.0.0.1 localhost\n127.0.1.1 {name}\n"
    yield "etc/machine-id", 0o444, f"{uuid.uuid4().hex}\n"
    yield "etc/resolv.conf", 0o644, ""
    yield "etc/ssh/ssh_host_ed25519_key", 0o600, host_key.read_text()
    yield "etc/ssh/ssh_host_ed25519_key.pub", 0o644, host_key.with_suffix(".pub").read_text()
    yield f"home/{USER}/.ssh/authorized_keys", 0o600, authorized
    if options.root_login:
        yield "root/.ssh/authorized_keys", 0o600, authorized
    if not options.sudo_password:
        yield f"etc/sudoers.d/{USER}", 0o440, f"{USER} ALL=(ALL) NOPASSWD: ALL\n"
    yield from download_settings(options.proxy)


def download_settings(proxy: str | None) -> Iterator[tuple[str, int, str]]:
    """The files with which apt and pip get packages from where this system does."""
    if proxy:
        lines = (f'Acquire::{kind}::Proxy "{proxy}";\n' for kind in ("http", "https"))
        yield "etc/apt/apt.conf.d/80proxy", 0o644, "".join(lines)
    pip = packages.pip_settings() | ({"proxy": proxy} if proxy else {})
    if pip:
        lines = (f"{key} = {value}\n" for key, value in pip.items())
        yield "etc/pip.conf", 0o644, "".join(("[global]\n", *lines))
    for path in (packages.CERTIFICATES, *packages.OWN_CERTIFICATES.glob("*.crt")):
        yield str(path.relative_to("/")), 0o644, path.read_text()


def _options() -> list[str]:
    """The options of mmdebstrap; apt's settings are kept in what it makes."""
    return [
        *("--mode=root", "--variant=important", "--format=directory"),
        f"--include={','.join(PACKAGES)}",
        *(f"--aptopt={line}" for line in packages.apt_settings()),
        *(f"--customize-hook={hook}" for hook in _hooks()),
    ]


def _hooks() -> list[str]:
    return [
        f'chroot "$1" useradd --create-home --shell /bin/bash --groups sudo {USER}',
        f'echo {shlex.quote(f"{USER}:{PASSWORD}")} | chroot "$1" chpasswd',
        f'chroot "$1" install -d -m 700 -o {USER} -g {USER} /home/{USER}/.ssh',
        'chroot "$1" install -d -m 700 /root/.ssh',
        *(f'rm -f "$1"/{pattern}' for pattern in OF_ONE_HOST),
    ]


def bootstrap(arguments: list[str], log: Path) -> None:
    """Run mmdebstrap; what is started for it ends with us, mounts included."""
    contained = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--"]
    environment = {**os.environ, "PATH": SYSTEM_PATH, "LC_ALL": "C.UTF-8"}
    with log.open("wb") as output:
        done = run(
            [*contained, "mmdebstrap", *arguments],
            env=environment,
            output=output,
            timeout=BUILD_SECONDS,
            check=False,
        )
    if done.code != 0:
        said = tail(log.read_text(errors="replace"))
        raise CommandFailed(f"mmdebstrap could not make a server's root file system: {said}")
