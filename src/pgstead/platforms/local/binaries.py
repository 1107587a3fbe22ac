"""The servers' programs: where they are, and their versions."""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from pgstead.errors import MissingSoftware, PgsteadError
from pgstead.platforms.local.files import read_file, write_file
from pgstead.run import run

SYSTEM_FOLDERS = tuple(
    Path(folder)
    for folder in ("/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin")
)
POSTGRESQL_FOLDERS = (
    (Path("/usr/lib/postgresql"), "*/bin"),  # Debian's, and PostgreSQL's own for Debian
    (Path("/usr"), "pgsql-*/bin"),  # PostgreSQL's own for Red Hat
)
DOCTOR = "`pgstead doctor` lists what is missing, `pgstead doctor --fix` installs it"

_NUMBER = re.compile(r"\b(\d+(?:\.\d+)*)")


@dataclass(frozen=True, slots=True)
class Software:
    """A server: the program that reports its version, Debian's package, and the oldest version."""

    name: str
    program: str
    package: str
    minimum: tuple[int, ...]
    version_flag: str = "--version"
    others: tuple[str, ...] = ()


SOFTWARE = {
    one.name: one
    for one in (
        Software("postgresql", "postgres", "postgresql", (13,)),
        Software("etcd", "etcd", "etcd-server", (3, 4)),
        Software("etcdctl", "etcdctl", "etcd-client", (3, 4), version_flag="version"),
        Software("haproxy", "haproxy", "haproxy", (2, 4), version_flag="-v"),
        Software("patroni", "patroni", "patroni", (4, 0), others=("patronictl",)),
        Software("pgbouncer", "pgbouncer", "pgbouncer", (1, 18)),
        Software("pgbackrest", "pgbackrest", "pgbackrest", (2, 45), version_flag="version"),
    )
}
"""All software that may be asked for, by name."""

SERVERS = ("postgresql", "etcd", "haproxy", "patroni")
"""The software whose versions modules ask for."""


@dataclass(frozen=True, slots=True)
class Installed:
    """An installed program; `version` is empty where it is not known."""

    software: Software
    path: Path
    version: str

    @property
    def new_enough(self) -> bool:
        """Whether pgstead works with that version."""
        return bool(self.version) and version_key(self.version) >= self.software.minimum


def version_key(version: str) -> tuple[int, ...]:
    """A version as numbers that compare: `3.4.23` -> `(3, 4, 23)`."""
    return tuple(int(part) for part in version.split(".") if part)


class Binaries:
    """Finds programs: first where the stack file says, then in the system, then in the cache.

    `configured` maps a software's name to its program, or for `postgresql` to the folder
    of its programs. `environment` is the virtual environment that servers run in, by default
    pgstead's own.
    """

    def __init__(
        self,
        configured: Mapping[str, str],
        cache: Path,
        user: str | None,
        environment: Path | None = None,
    ) -> None:
        self._configured = dict(configured)
        self._cache = cache
        self._user = user
        self._environment = environment or Path(sys.prefix)
        self._found: dict[tuple[str, str | None], Installed] = {}
        self._shared: dict[Path, Path] = {}

    def path(self, program: str, major: str | None = None) -> Path:
        """A program by its name: `etcd`, `patronictl`, `initdb`.

        `major` is the version of PostgreSQL that is wanted, by default the newest there is.
        Raises `MissingSoftware` if it is not there or too old.
        """
        if program == "python3":
            return self._python()
        for software in SOFTWARE.values():
            if program in (software.program, *software.others) and software.name != "postgresql":
                return self.require(software.name).path.with_name(program)
        found = self.folder("postgresql", major) / program
        if not found.exists():
            raise MissingSoftware(f"there is no program {program!r} in {found.parent}", hint=DOCTOR)
        return found

    def _python(self) -> Path:
        """Patroni's; pgstead's own if there is none beside Patroni, as in /usr/local/bin."""
        patroni = self.require("patroni").path.with_name("python3")
        return patroni if patroni.exists() else self._environment / "bin/python3"

    def folder(self, software: str, major: str | None = None) -> Path:
        """The folder of a software's programs. Raises `MissingSoftware`."""
        if software not in SOFTWARE:
            raise MissingSoftware(f"{software!r} is not software that pgstead knows")
        return self.require(software, major if software == "postgresql" else None).path.parent

    def lacks_extension(self, name: str, major: str | None) -> bool:
        """Whether PostgreSQL has no such extension; False where it does not tell."""
        program = self.folder("postgresql", major) / "pg_config"
        if not program.exists():
            return False
        if program not in self._shared:  # asked for each extension of each member
            self._shared[program] = Path(run([program, "--sharedir"]).stdout.strip())
        return not (self._shared[program] / "extension" / f"{name}.control").exists()

    def require(self, name: str, major: str | None = None) -> Installed:
        """The software of that name. Raises `MissingSoftware` if it is missing or too old."""
        key = (name, major)
        if key not in self._found:
            self._found[key] = _checked(
                SOFTWARE[name], self.find(name, major), major, self._configured.get(name)
            )
        return self._found[key]

    def find(self, name: str, major: str | None = None) -> Installed | None:
        """The best installed one, whatever its version; None if there is none."""
        found = [one for one in self.all(name) if major in (None, _major(one))]
        if name == "postgresql":
            return max(found, key=lambda one: version_key(one.version), default=None)
        return next((one for one in found if one.new_enough), next(iter(found), None))

    def all(self, name: str) -> list[Installed]:
        """All that are installed, in order of preference."""
        software = SOFTWARE[name]
        if configured := self._configured.get(name):
            given = sorted(Path("/").glob(configured.lstrip("/"))) if "*" in configured else []
            places = given or [Path(configured)]
            return [self._one(software, _configured(software, place)) for place in places]
        found = (self._one(software, path) for path in self._candidates(software))
        return [one for one in found if one.version]

    def versions(self) -> dict[str, str]:
        """The versions that would run, by name; a PostgreSQL also by its major, `postgresql-15`."""
        best = {name: self.find(name) for name in SERVERS}
        known = {name: one.version for name, one in best.items() if one and one.version}
        each = {f"postgresql-{_major(one)}": one.version for one in self.all("postgresql")}
        return {**each, **known}

    def _candidates(self, software: Software) -> Iterator[Path]:
        places: list[Path] = []
        if software.name == "patroni":
            places.append(Path(sys.prefix) / "bin")
        if software.name == "postgresql":
            for base, pattern in POSTGRESQL_FOLDERS:
                places += base.glob(pattern)
            places += (self._cache / "packages" / "bin").glob("postgresql-*")
        else:
            places += [*SYSTEM_FOLDERS, self._cache / "packages" / "bin"]
        for place in places:
            path = place / software.program
            if path.is_file() and os.access(path, os.X_OK):
                yield path

    def _one(self, software: Software, path: Path) -> Installed:
        version = self._version(software, path)
        if path.is_relative_to(sys.prefix):
            path = self._environment / path.relative_to(sys.prefix)
        return Installed(software, path, version)

    def _version(self, software: Software, path: Path) -> str:
        """The version; a program is run for it only once, until its file changes."""
        try:
            status = path.stat()
        except OSError:
            return ""
        key = f"{path}:{status.st_mtime_ns}:{status.st_size}"
        if key not in self._known:
            version = _ask(software, path, self._user)
            if not version:
                return ""
            self._known[key] = version
            with suppress(PgsteadError):  # only a cache
                write_file(self._versions_file, json.dumps(self._known, indent=1))
        return self._known[key]

    @property
    def _versions_file(self) -> Path:
        return self._cache / "versions.json"

    @cached_property
    def _known(self) -> dict[str, str]:
        try:
            content = json.loads(read_file(self._versions_file) or "{}")
        except ValueError, OSError:
            return {}
        return dict(content) if isinstance(content, dict) else {}


def _ask(software: Software, path: Path, user: str | None) -> str:
    if software.name == "patroni" and path.is_relative_to(sys.prefix):
        return _installed_patroni()
    try:
        answer = run([path, software.version_flag], user=user, timeout=20, cwd=Path("/")).stdout
    except PgsteadError:
        return ""
    found = _NUMBER.search(answer)
    return found[1] if found else ""


def _installed_patroni() -> str:
    from importlib.metadata import PackageNotFoundError, version  # noqa: PLC0415 - rarely needed

    try:
        return version("patroni")
    except PackageNotFoundError:
        return ""


def _major(found: Installed) -> str:
    return found.version.partition(".")[0]


def _configured(software: Software, given: Path) -> Path:
    return given / software.program if given.is_dir() else given


def _checked(
    software: Software, found: Installed | None, major: str | None, configured: str | None
) -> Installed:
    name = f"{software.name} {major}" if major else software.name
    hint = _hint(software, major, configured)
    if found is None:
        raise MissingSoftware(f"{name} is not installed", hint=hint)
    if configured and not found.path.is_file():
        raise MissingSoftware(f"{name}: there is no program {found.path}", hint=hint).about(
            f"platform.binaries.{software.name.lower()}"
        )
    if not found.version:
        raise MissingSoftware(
            f"{found.path} cannot be run, or does not report its version", hint=hint
        )
    if not found.new_enough:
        least = ".".join(map(str, software.minimum))
        raise MissingSoftware(
            f"{found.path} is {software.name} {found.version}, "
            f"and {least} is the oldest that works",
            hint=_hint(software, None, configured),
        )
    return found


def _hint(software: Software, major: str | None, configured: str | None) -> str:
    if configured:
        package = f" (package {software.package}-{major})" if major else ""
        return (
            f"platform.binaries.{software.name} in the stack file names {configured}: "
            f"correct it, or leave it out to have one found on the system{package}"
        )
    if software.name == "patroni":
        return "install it beside pgstead: `pip install 'patroni[etcd3,psycopg3]>=4'`"
    if major:  # a doctor would be content with any
        package = f"{software.package}-{major}"
        return f"install the package {package}: data stays with the version that it was made with"
    if software.name not in (*SERVERS, "etcdctl"):  # needed by some stacks only
        return f"Debian's package is {software.package}; `pgstead doctor FILE --fix` installs it"
    return f"Debian's package is {software.package}; {DOCTOR}"
