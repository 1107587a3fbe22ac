"""Programs of other suites of Debian, unpacked into the user's cache and run from there.

They come by name from where this system has its own packages, verified by apt, which is given
lists of its own: the system's stay as they are.
"""

from __future__ import annotations

import fcntl
import os
import platform
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from pgstead.caches import cache_folder

KEYS = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
SECONDS = 300


def programs(suite: str, packages: Mapping[str, str], folder: Path) -> dict[str, str]:
    """Programs of that suite by name, put into a folder that the servers' user can enter.

    `packages` are theirs, each with the program. The test is skipped, with the reason, where they
    cannot be had.
    """
    target = folder / suite
    target.mkdir(mode=0o755, exist_ok=True)
    with _or_skipped(suite):
        root = _unpacked(suite, tuple(packages))
        for name in packages.values():
            shutil.copy(root / "usr/bin" / name, target / name)
            _run([str(target / name), "--help"], target)
    return {name: str(target / name) for name in packages.values()}


def _loader(root: Path) -> list[str]:
    """The words that run a program with the C library of unpacked packages."""
    (libraries,) = root.glob("usr/lib/*-linux-gnu")
    (loader,) = libraries.glob("ld-linux*")
    return [str(loader), "--library-path", str(libraries)]


def _wrap(wrapper: Path, root: Path, command: str) -> None:
    wrapper.parent.mkdir(mode=0o755)
    wrapper.write_text(f'#!/bin/sh\nexec {" ".join(_loader(root))} {command} "$@"\n')
    wrapper.chmod(0o755)


def pgbouncer(suite: str, folder: Path) -> Path:
    """That suite's PgBouncer with its security updates, laid out as by `pgstead doctor --fix`.

    It brings its own C library. The test is skipped, with the reason, where it cannot be had.
    """
    needed = ("libc6", "libssl3t64", "libcares2", "libevent-2.1-7t64", "libzstd1")
    root, wrapper = folder / "root", folder / "bin/pgbouncer"
    newest, more = (
        (suite, ("libldap2", "libsasl2-2")) if suite == "sid" else (f"{suite}-security", ())
    )
    with _or_skipped(suite):
        for packages in (_unpacked(suite, (*needed, *more)), _unpacked(newest, ("pgbouncer",))):
            shutil.copytree(packages, root, symlinks=True, dirs_exist_ok=True)
        _wrap(wrapper, root, f"{root}/usr/sbin/pgbouncer")
        _run([str(wrapper), "--version"], folder)
    return wrapper


def pgbackrest(suite: str, folder: Path) -> Path:
    """That suite's pgBackRest, with its own C library. Without it, the test is skipped."""
    root, wrapper = folder / "root", folder / "bin/pgbackrest"
    with _or_skipped(suite):
        shutil.copytree(_unpacked(suite, ("pgbackrest",), lacking=True), root, symlinks=True)
        _wrap(wrapper, root, f"--argv0 {wrapper} {root}/usr/bin/pgbackrest")
        _run([str(wrapper), "version"], folder)
    return wrapper


def haproxy(suite: str) -> list[str]:
    """The words that run that suite's HAProxy. The test is skipped where it cannot be had."""
    needed = ("libc6", "libssl3t64", "libzstd1", "libpcre2-8-0", "libjemalloc2", "liblua5.4-0")
    with _or_skipped(suite):
        root = _unpacked(suite, ("haproxy", *needed))
        words = [*_loader(root), f"{root}/usr/sbin/haproxy"]
        _run([*words, "-v"], root)
        return words


def program(name: str, package: str) -> list[str]:
    """The words that run a server's program: the installed one, or one of this system's release.

    The test is skipped, with the reason, where it cannot be had.
    """
    if (installed := shutil.which(name, path="/usr/sbin:/usr/bin")) is not None:
        return [installed]
    suite = platform.freedesktop_os_release().get("VERSION_CODENAME", "")
    with _or_skipped(suite):
        root = _unpacked(suite, (package,), lacking=True)
        libraries = ":".join(str(one) for one in root.glob("**/lib/*-linux-gnu"))
        words = ["env", f"LD_LIBRARY_PATH={libraries}", str(root / "usr/sbin" / name)]
        _run([*words, "--help"], root)
        return words


@contextmanager
def _or_skipped(suite: str) -> Iterator[None]:
    try:
        yield
    except subprocess.CalledProcessError as error:
        said = (error.stderr or b"").decode(errors="replace").strip().splitlines()
        pytest.skip(f"programs of Debian's suite {suite} cannot be had: {said[-1:]}")
    except (OSError, subprocess.TimeoutExpired) as error:
        pytest.skip(f"programs of Debian's suite {suite} cannot be had: {error}")


def _unpacked(suite: str, packages: Sequence[str], *, lacking: bool = False) -> Path:
    """Where the packages are unpacked: downloaded once, by whichever test comes first.

    With `lacking`, so are the libraries that they need and this system does not have.
    """
    base = cache_folder() / "debian" / suite / "-".join(packages)
    base.mkdir(parents=True, exist_ok=True)
    with (base / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (base / "root").exists():
            _download(suite, packages, base, lacking=lacking)
    return base / "root"


def archives(suite: str, packages: Sequence[str], system: Path) -> list[Path]:
    """The .deb files of those packages, and of all that they need on that root file system.

    The test is skipped, with the reason, where they cannot be had.
    """
    base = cache_folder() / "debian" / suite / f"{system.parent.name}-{'-'.join(packages)}"
    base.mkdir(parents=True, exist_ok=True)
    with (base / "lock").open("w") as lock, _or_skipped(suite):
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (base / "archives").exists():
            options = (
                f"--option=Dir::State::Status={system}/var/lib/dpkg/status",
                f"--option=Dir::Cache::Archives={base}/downloads",
                *("--yes", "--download-only", "--no-install-recommends"),
            )
            _run([*_apt(suite, base), *options, "install", *packages], base)
            (base / "downloads").rename(base / "archives")
            shutil.rmtree(base / "lists")
    return sorted(base.glob("archives/*.deb"))


def _download(suite: str, packages: Sequence[str], base: Path, *, lacking: bool) -> None:
    apt, downloads = _apt(suite, base), base / "downloads"
    if lacking:
        planned = [*apt, "install", "--simulate", "--no-install-recommends", *packages]
        lines = _run(planned, downloads).splitlines()
        packages = [line.split()[1] for line in lines if line.startswith("Inst ")]
    _run([*apt, "download", *(f"{package}/{suite}" for package in packages)], downloads)
    for archive in downloads.glob("*.deb"):
        _run(["dpkg-deb", "--extract", str(archive), "unpacked"], downloads)
    (downloads / "unpacked").rename(base / "root")
    shutil.rmtree(downloads)
    shutil.rmtree(base / "lists")


def _apt(suite: str, base: Path) -> list[str]:
    """An apt-get that has fetched that suite's lists; `base` gets an empty folder `downloads`."""
    lists, downloads = base / "lists", base / "downloads"
    shutil.rmtree(downloads, ignore_errors=True)
    for each in (lists / "partial", downloads):
        each.mkdir(parents=True, exist_ok=True)
    source = base / "sources.list"
    signed = f"[signed-by={KEYS}] " if KEYS.exists() else ""
    source.write_text(f"deb {signed}{_archive(suite)} {suite} main\n")
    options = {
        "Dir::Etc::SourceList": source,
        "Dir::Etc::SourceParts": "/dev/null",
        "Dir::State::Lists": lists,
        "Dir::Cache::PkgCache": "",
        "Dir::Cache::SrcPkgCache": "",
        "APT::Sandbox::User": "root" if os.getuid() == 0 else "",
        "APT::Update::Error-Mode": "any",
    }
    apt = ["apt-get", *(f"--option={key}={value}" for key, value in options.items())]
    _run([*apt, "update"], downloads)
    return apt


def _archive(suite: str) -> str:
    """The address of this system's own archive that has such a suite."""
    asked = ["apt-get", "indextargets", "--format", "$(ORIGIN) $(COMPONENT) $(REPO_URI)"]
    for line in _run([*asked, "Created-By: Packages"], Path("/")).splitlines():
        origin, component, address = line.split(" ", 2)
        alike = ("security" in address) == suite.endswith("-security")
        if (origin, component) == ("Debian", "main") and alike:
            return address
    raise FileNotFoundError("this system has no packages of Debian's")


def _run(words: Sequence[str], folder: Path) -> str:
    environment = {**os.environ, "LC_ALL": "C"}
    done = subprocess.run(
        words, cwd=folder, env=environment, check=True, capture_output=True, timeout=SECONDS
    )
    return done.stdout.decode()
