"""The Python that servers run in: pgstead's own, or a copy where their user may not read that.

Started by root, pgstead is often installed below /root (`pipx`, `uv tool`), where no other user
gets in. Patroni, the supervisor and the sentinel are Python programs that run as that other user.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import re
import shutil
import sys
import sysconfig
from contextlib import suppress
from functools import cache
from importlib.util import find_spec
from pathlib import Path

import psutil

from pgstead.errors import PlatformError
from pgstead.platforms.local.account import Account
from pgstead.platforms.local.places import ROOT_OF_ROOT
from pgstead.platforms.local.processes import Process
from pgstead.run import run

COPIES = ROOT_OF_ROOT / "python"
NEEDED = ("patroni", "supervisor", "pgstead")
SCRIPTS = ("patroni", "patronictl")
MADE_FROM = "pgstead.json"
"""The file in a copy that says what it was made from; written last."""

_PACKAGE = Path(__file__).parents[2]
_PYTHON = f"python{sys.version_info.major}.{sys.version_info.minor}"


@cache
def environment(account: Account) -> Path:
    """The virtual environment whose programs that user runs; a copy may have to be made first."""
    if not account.switch or _open_to(account):
        return Path(sys.prefix)
    return COPIES / hashlib.sha256(sys.prefix.encode()).hexdigest()[:16]


def interpreter(account: Account) -> Path:
    """The Python of that environment."""
    place = environment(account)
    return Path(sys.executable) if place == Path(sys.prefix) else place / "bin/python"


def provide(account: Account) -> None:
    """Make the copy, or make it again after pgstead was updated, where one is needed.

    Raises `PlatformError` where that fails.
    """
    place = environment(account)
    if place == Path(sys.prefix) or _is_current(place):
        return
    try:
        for folder in (ROOT_OF_ROOT, COPIES):
            if not folder.exists():
                folder.mkdir(parents=True)
                folder.chmod(0o755)
        with place.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not _is_current(place):
                _copy(place)
    except (OSError, shutil.Error) as error:
        raise PlatformError(
            f"user {account.name}, whom the servers run as, cannot read {sys.prefix}, and a copy "
            f"in {place} failed: {error}",
            hint="install pgstead where every user can read it, e.g. below /opt",
        ) from error


def is_outdated(process: Process, account: Account) -> bool:
    """Whether it is a Patroni of pgstead's environment, from before that got this Python.

    Patroni starts PostgreSQL through a new interpreter, to which it hands its own search path.
    """
    if process.name != "patroni":
        return False
    with suppress(psutil.Error, IndexError):
        running = psutil.Process(process.pid)
        python = re.match(r"python\d+\.\d+", Path(running.exe()).name)
        programs = Path(running.cmdline()[0]).parent
        if python and python[0] != _PYTHON:
            own = (Path(sys.prefix), environment(account))  # only the new Python may need a copy
            return os.path.realpath(programs) in {os.path.realpath(each / "bin") for each in own}
    return False


def _open_to(account: Account) -> bool:
    """Whether that user can read the interpreter and what servers import."""
    modules = [spec.origin for spec in map(find_spec, NEEDED) if spec and spec.origin]
    paths = [Path(each) for each in (sys.executable, os.__file__, *modules)]
    if account.barrier(*paths, *(path.resolve() for path in paths)) is not None:
        return False
    return all(_readable(path.stat(), account) for path in paths)


def _readable(status: os.stat_result, account: Account) -> bool:
    return bool(status.st_mode & 0o004) or status.st_uid == account.uid


def _is_current(place: Path) -> bool:
    try:
        return bool(json.loads((place / MADE_FROM).read_text()) == _installed())
    except OSError, ValueError:
        return False


def _installed() -> dict[str, int | str]:
    """What changes when anything is installed or updated."""
    packages = [path for folder in _site_packages() for path in folder.glob("*.dist-info")]
    own = _PACKAGE.rglob("*.py")
    return {
        "python": sys.version,
        "from": sys.prefix,
        **{path.name: path.stat().st_mtime_ns for path in sorted(packages)},
        "pgstead": max(path.stat().st_mtime_ns for path in own),
    }


def _site_packages() -> list[Path]:
    """Where packages are; on some systems compiled ones have a folder of their own."""
    return list({Path(sysconfig.get_path(name)).resolve() for name in ("purelib", "platlib")})


def _copy(place: Path) -> None:
    """Put the copy together beside its place, and then there at once."""
    made = place.with_suffix(".new")
    shutil.rmtree(made, ignore_errors=True)
    modules = made / "lib" / _PYTHON / "site-packages"
    modules.mkdir(parents=True)
    for folder in _site_packages():
        _copy_folder(folder, modules)
    own = _PACKAGE
    if not (modules / own.name).exists():  # an editable installation
        _copy_folder(own, modules / own.name)
    programs = made / "bin"
    programs.mkdir()
    python = _base(made, place)
    for name in ("python", "python3", _PYTHON):  # scripts start with one of them
        (programs / name).symlink_to(python)
    settings = made / "pyvenv.cfg"
    shared = str(_sees_system_packages()).lower()  # without this line it would be true
    settings.write_text(f"home = {python.parent}\ninclude-system-site-packages = {shared}\n")
    settings.chmod(0o644)
    for name in SCRIPTS:
        script = (Path(sysconfig.get_path("scripts")) / name).read_text()
        (programs / name).write_text(script.replace(sys.prefix, str(place)))
        (programs / name).chmod(0o755)
    (made / MADE_FROM).write_text(json.dumps(_installed()))
    for folder in (made, *(path for path in made.rglob("*") if path.is_dir())):
        folder.chmod(0o755)
    old = place.with_suffix(".old")
    shutil.rmtree(old, ignore_errors=True)
    if place.exists():
        place.rename(old)  # what runs has it open, and goes on
    made.rename(place)
    shutil.rmtree(old, ignore_errors=True)
    # Their user cannot write here, and would compile them at every start.
    modules = place / "lib" / _PYTHON / "site-packages"
    run([place / "bin/python", "-m", "compileall", "-q", *(modules / name for name in NEEDED)])


def _sees_system_packages() -> bool:
    settings = Path(sys.prefix) / "pyvenv.cfg"
    return settings.exists() and "include-system-site-packages = true" in settings.read_text()


def _base(made: Path, place: Path) -> Path:
    """The Python that the environment is based on; copied too where it is private (`uv`, pyenv)."""
    base = Path(sys.base_prefix)
    python = base / "bin" / _PYTHON
    folders = [*python.parents, *python.resolve().parents, *Path(os.__file__).parents]
    if all(folder.stat().st_mode & 0o001 for folder in folders):
        return python
    copy = made / "base"
    (copy / "bin").mkdir(parents=True)
    program = copy / "bin" / _PYTHON
    program.write_bytes(_beside_its_libraries(python.resolve().read_bytes(), base / "lib"))
    program.chmod(0o755)
    _copy_folder(Path(os.__file__).parent, copy / "lib" / _PYTHON, "site-packages", "test")
    for library in (base / "lib").glob("lib*.so*"):  # conda's has its own OpenSSL and SQLite
        if library.is_file():
            _link_or_copy(str(library.resolve()), str(copy / "lib" / library.name))
    return place / "base" / "bin" / _PYTHON


def _beside_its_libraries(program: bytes, folder: Path) -> bytes:
    """Have a program look for libpython beside itself, not in `folder` (ld.so(8), RPATH).

    Its user may not enter that, and would be given the system's libpython of another release.
    """
    old, new = os.fsencode(folder) + b"\0", b"$ORIGIN/../lib"
    return program.replace(old, new.ljust(len(old), b"\0")) if len(old) > len(new) else program


def _copy_folder(source: Path, target: Path, *without: str) -> None:
    ignore = shutil.ignore_patterns(*without)
    shutil.copytree(source, target, ignore=ignore, copy_function=_link_or_copy, dirs_exist_ok=True)


def _link_or_copy(source: str, target: str) -> str:
    """Hard-link what everybody can read, which costs nothing; copy anything else."""
    if Path(source).stat().st_mode & 0o004:
        with suppress(OSError):  # on another file system
            os.link(source, target)
            return target
    shutil.copy2(source, target)
    mode = Path(target).stat().st_mode
    Path(target).chmod(mode | 0o444 | (0o111 if mode & 0o100 else 0))
    return target
