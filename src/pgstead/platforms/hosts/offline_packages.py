"""Packages for hosts without internet access: downloaded here, pushed by SSH, installed there.

apt on this computer decides as the host's own would: it is given the host's sources, keys and list
of installed packages, and keeps all of that apart from this computer's own.
"""

from __future__ import annotations

import base64
import fcntl
import hashlib
import io
import os
import re
import shutil
import tarfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import quote

from pgstead import agent
from pgstead.caches import cache_folder
from pgstead.errors import CommandFailed, MissingSoftware, PlatformError
from pgstead.image.recipe import Recipe
from pgstead.image.wheels import PROCESSORS, fetch_wheels
from pgstead.machine import Machine
from pgstead.modules.patroni_server.release import SETUP
from pgstead.platforms.guests.installation import is_done
from pgstead.platforms.guests.running_machine import RunningMachine
from pgstead.platforms.hosts.deployment import Deployment
from pgstead.platforms.hosts.places import wheels_folder
from pgstead.programs import find
from pgstead.reach.guest import GuestReach
from pgstead.run import run, tail
from pgstead.waiting import waiting_for

SECONDS = 1800.0
"""For downloads and pushes over a slow line."""

ASK_SECONDS = 60.0

FRESH_SECONDS = 3600.0
"""For how long downloaded Python packages count as the newest."""

_SIGNED_BY = re.compile(
    r"signed-by=[^\s\]]+|^signed-by:.*(?:\n[ \t].*)*", re.IGNORECASE | re.MULTILINE
)
"""In a line, or in a stanza, where it may go on for lines (sources.list(5))."""

_MIRRORS = re.compile(r"(?<=mirror\+file:)/\S+")

_URI = re.compile(r"^'[^']+' (\S+\.deb) \d+ ", re.MULTILINE)
"""A line of `apt-get --print-uris`: address, name of the file, size, checksum."""


def push(deployment: Deployment, host: str, guest: RunningMachine, lacking: Sequence[str]) -> None:
    """Install those packages on a host, and put Python packages there for its machines' setup."""
    here = [one for one in deployment.machines.values() if deployment.host_at(one.address) == host]
    wheels = _python_packages(guest, here)
    if not lacking and not wheels:
        return
    login = deployment.login(host)
    of_stack = f"{deployment.settings.folder}/{deployment.stack}"
    target = f"{of_stack}/.packages/packages.tar"
    with TemporaryDirectory(prefix="pgstead-") as name:
        archive = Path(name) / "packages.tar"
        with waiting_for(f"packages to be downloaded for {host}", SECONDS):
            _pack(host, deployment.on_host(login), lacking, wheels, archive)
        with waiting_for(f"packages to be copied to {host}", SECONDS):
            deployment.connection(login).send(archive, target, timeout=SECONDS)
    words = [target, wheels_folder(of_stack), agent.source("packages/install-files.sh"), *lacking]
    with waiting_for("packages to be installed", SECONDS):
        guest.run(agent.command("packages/install-archive.sh", *words), timeout=SECONDS)


def unknown(host: str, way: GuestReach, names: Sequence[str]) -> tuple[str, ...]:
    """The packages that a host neither has nor can get. Raises `PgsteadError` if apt fails."""
    lacking = way.run(agent.command("packages/missing.sh", *names)).stdout.split()
    if not lacking:
        return ()
    with apt_of(host, way) as apt:
        return apt.unknown(lacking)


def _pack(
    host: str, way: GuestReach, lacking: Sequence[str], wheels: Sequence[str], archive: Path
) -> None:
    """Download those packages of apt's and of pip's into an archive."""
    with apt_of(host, way) as apt, tarfile.open(archive, "w") as packed:
        for one in apt.fetch(lacking) if lacking else ():
            packed.add(one, f"debs/{one.name}")
        if wheels:
            packed.add(apt.fetch_wheels(wheels), "wheels")


def _python_packages(guest: RunningMachine, machines: Iterable[Machine]) -> list[str]:
    """What pip still has to install for those machines, as it is asked for."""
    found = dict[str, None]()
    for machine in machines:
        for command in machine.software.setup:
            if command.name == SETUP and not is_done(guest, command):
                found[command.argv[-1]] = None
    return list(found)


@dataclass(frozen=True)
class AptOfHost:
    """apt of this computer, as if it ran on a host whose settings are below `root`."""

    host: str
    root: Path
    architecture: str
    python: str
    cache: Path

    def fetch(self, words: Sequence[str]) -> list[Path]:
        """Download those packages and all that they need and the host lacks."""
        self._run("update")
        with TemporaryDirectory(prefix="pgstead-") as empty:
            listed = self._run("--print-uris", "install", *words, archives=Path(empty))
        self._run("--download-only", "install", *words)
        return [self.cache / "archives" / name for name in _URI.findall(listed)]

    def unknown(self, names: Sequence[str]) -> tuple[str, ...]:
        """Those packages that none of the sources has."""
        self._run("update")
        known = self._run("pkgnames", program="apt-cache").split()
        return tuple(name for name in names if name not in known)

    def fetch_wheels(self, wanted: Sequence[str]) -> Path:
        """Download Python packages for the host's Python, with all that they need, into a folder.

        Other hosts with this Python get the same ones for a while.
        """
        if self.architecture not in PROCESSORS:
            raise PlatformError(
                f"Patroni can be pushed to {' and '.join(PROCESSORS)} hosts only, and {self.host}"
                f" is {self.architecture}",
                hint="use platform.packages: install, or patroni_install: package",
            ).about("platform.packages")
        name = hashlib.sha256("\n".join((self.python, *wanted)).encode()).hexdigest()[:16]
        folder = self.cache / "wheels" / name
        if not folder.exists() or time.time() - folder.stat().st_mtime > FRESH_SECONDS:
            shutil.rmtree(folder, ignore_errors=True)
            part = folder.with_suffix(".part")
            shutil.rmtree(part, ignore_errors=True)
            part.mkdir(parents=True)
            for one in wanted:
                fetch_wheels(Recipe("", (), (), patroni=one), self.python, part, self.architecture)
            part.rename(folder)
        return folder

    def _run(self, *words: str, archives: Path | None = None, program: str = "apt-get") -> str:
        archives = archives or self.cache / "archives"
        (archives / "partial").mkdir(parents=True, exist_ok=True)
        (self.cache / "lists/partial").mkdir(parents=True, exist_ok=True)
        options = {
            "Dir::Etc": self.root / "etc/apt",
            "Dir::State::Lists": self.cache / "lists",
            "Dir::State::Status": self.root / "var/lib/dpkg/status",
            "Dir::State::Extended_States": self.root / "extended_states",
            "Dir::Cache::Archives": archives,
            "Dir::Cache::PkgCache": "",
            "Dir::Cache::SrcPkgCache": "",
            "APT::Architecture": self.architecture,
            "APT::Architectures": self.architecture,
            "APT::Sandbox::User": "root" if os.geteuid() == 0 else "",
            "APT::Update::Error-Mode": "any",
            "APT::Get::Assume-Yes": "true",
            "APT::Get::AllowDowngrades": "true",
            "APT::Get::Upgrade-By-Source-Package": "false",
            "APT::Get::List-Cleanup": "false",
        }
        argv = [program, "-qq", *(f"-o{key}={one}" for key, one in options.items()), *words]
        environment = {**os.environ, "LC_ALL": "C.UTF-8"}
        try:
            done = run(argv, check=False, timeout=SECONDS, env=environment)
        except CommandFailed as error:
            raise PlatformError(error.message, hint=_HINT.format(host=self.host)) from error
        if done.code != 0:
            raise PlatformError(
                f"this computer cannot download packages for {self.host}: {tail(done.stderr, 5)}",
                hint=_HINT.format(host=self.host),
            )
        return done.stdout


_HINT = "it uses the apt sources of {host}, which have to be reachable from here"


@contextmanager
def apt_of(host: str, way: GuestReach) -> Iterator[AptOfHost]:
    """What apt would do on that host. Hosts of one kind share the downloads, one at a time."""
    if find("apt-get") is None:
        raise MissingSoftware(
            "this computer has no apt-get, which downloads the hosts' packages",
            hint="run pgstead on Debian (or Ubuntu, not tested), or use platform.packages: install",
        ).about("platform.packages")
    done = way.run(agent.command("packages/export-apt.sh"), timeout=ASK_SECONDS)
    lines = done.stdout.splitlines()
    if done.code != 0 or len(lines) != 3:  # noqa: PLR2004 - what the script prints
        raise PlatformError(f"host {host} cannot list its packages: {done.stderr.strip()}")
    architecture, python, told = lines
    cache = cache_folder() / "packages" / architecture
    cache.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(prefix="pgstead-") as name, (cache / "lock").open("w") as lock:
        root = Path(name)
        _unpack(base64.b64decode(told), root)
        _move_keyrings(root)
        fcntl.flock(lock, fcntl.LOCK_EX)
        _move_mirror_lists(root, cache / "mirrors")
        yield AptOfHost(host, root, architecture, python, cache)


def _unpack(packed: bytes, root: Path) -> None:
    """Unpack files, and nothing else, below that folder; some hold passwords."""
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        for one in archive:
            content = archive.extractfile(one) if one.isfile() else None
            if content is not None and ".." not in Path(one.name).parts:
                target = root / one.name.lstrip("/")
                target.parent.mkdir(parents=True, exist_ok=True)
                target.touch(0o600)
                target.write_bytes(content.read())


def _move_keyrings(root: Path) -> None:
    """Have the sources name the host's keys where they are here."""

    def moved(found: re.Match[str]) -> str:
        if "BEGIN PGP" in found[0]:
            return found[0]
        return re.sub(r"(?<=[\s=:,])/", lambda _: f"{root}/", found[0])

    _rewrite_sources(root, _SIGNED_BY, moved)


def _move_mirror_lists(root: Path, folder: Path) -> None:
    """Have the sources name copies of the host's lists of mirrors, as Debian's cloud images have.

    apt names what it downloads after that path, so the same list always gets the same one.
    """

    def moved(found: re.Match[str]) -> str:
        there = root / found[0].lstrip("/")
        if ".." in there.parts or not there.is_file():
            return str(root / "missing" / there.name)
        folder.mkdir(mode=0o700, exist_ok=True)
        here = folder / f"{hashlib.sha256(there.read_bytes()).hexdigest()[:16]}-{there.name}"
        shutil.copy(there, here)
        return quote(str(here))

    _rewrite_sources(root, _MIRRORS, moved)


def _rewrite_sources(
    root: Path, pattern: re.Pattern[str], new: Callable[[re.Match[str]], str]
) -> None:
    folder = root / "etc/apt"
    for each in (folder / "sources.list", *folder.glob("sources.list.d/*")):
        if each.is_file():
            each.write_text(pattern.sub(new, each.read_text(errors="replace")))
