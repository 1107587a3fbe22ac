"""Check what the local platform needs on this machine, and install what is missing."""

from __future__ import annotations

import json
import os
import shutil
import sys
import sysconfig
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from pgstead import agent
from pgstead.agent.common.units import format_size
from pgstead.caches import cache_folder
from pgstead.errors import MissingSoftware, PgsteadError, PlatformError
from pgstead.platforms.finding import Finding, program_finding
from pgstead.platforms.local import sockets
from pgstead.platforms.local.account import Account, service_account
from pgstead.platforms.local.binaries import SOFTWARE, Binaries
from pgstead.platforms.local.files import read_file, write_file
from pgstead.platforms.local.interpreter import environment, interpreter, provide
from pgstead.platforms.local.packages import DOWNLOAD_SECONDS, unpack
from pgstead.platforms.local.places import stack_places
from pgstead.run import run

LEAST_FREE = 1024**3
"""Free bytes below which `doctor` reports a problem."""

_NEEDED = ("postgresql", "etcd", "etcdctl", "haproxy", "patroni")
_ELSEWHERE = "install pgstead where every user can read it, e.g. below /opt"
_TRIED_ADDRESS = "127.97.101.3"


def doctor(
    binaries: Mapping[str, str] | None = None,
    user: str | None = None,
    *,
    backups: bool = False,
    pooler: bool = False,
) -> list[Finding]:
    """Everything that the local platform needs, what is fine included.

    `binaries` and `user` are a stack file's `platform.binaries` and `platform.user`; `backups` and
    `pooler` tell that it has them.
    """
    optional = {"pgbackrest": backups, "pgbouncer": pooler}
    needed = (*_NEEDED, *(name for name, wanted in optional.items() if wanted))
    try:
        account = service_account(user)
    except PlatformError as error:
        return [Finding("user", False, error.message, hint=error.hint)]
    programs = Binaries(binaries or {}, cache_folder(), account.user, environment(account))
    return [
        Finding("user", True, f"servers run as {account.name}"),
        *(_software(programs, name) for name in needed),
        program_finding("flock", "util-linux"),
        _interpreter(account),
        _free_space(stack_places(None, "stack", "id", account).root),
        _loopback(),
    ]


def require(user: str | None) -> None:
    """Raise `PlatformError` for what would stop an `up` halfway; takes milliseconds.

    Missing servers are not checked: the plan names those that the stack needs.
    """
    account = service_account(user)
    provide(account)
    findings = [program_finding("flock", "util-linux"), _loopback()]
    if account.switch:
        findings.append(_once(account))
    lacking = [one for one in findings if not one.ok]
    if lacking:
        hints = (one.hint or f"apt-get install {one.package}" for one in lacking)
        raise PlatformError("; ".join(one.found for one in lacking), hint="; ".join(hints))


def _once(account: Account) -> Finding:
    """`_interpreter`, which takes half a second, run again only after something was installed."""
    path = interpreter(account)
    packages = Path(sysconfig.get_path("purelib")).stat().st_mtime_ns
    asked = json.dumps([account.name, str(path), sys.version, packages])
    file = cache_folder() / "interpreter.json"
    with suppress(PgsteadError, OSError):  # only a cache, here and below
        if path.exists() and read_file(file) == asked:
            return Finding("python", True, "runs as the servers' user", path=str(path))
    finding = _interpreter(account)
    if finding.ok:
        with suppress(PgsteadError, OSError):
            write_file(file, asked)
    return finding


def fix(findings: Sequence[Finding], say: Callable[[str], None]) -> None:
    """Install missing packages; `say` is called before each step.

    As root the packages are installed, otherwise they are unpacked into the user's cache.
    """
    packages = sorted({one.package for one in findings if one.package and not one.ok})
    if not packages:
        return
    if os.geteuid() != 0:
        cache = cache_folder()
        say(f"downloading {', '.join(packages)} and unpacking them into {cache / 'packages'}")
        unpack(packages, cache)
        return
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    patiently = ["sh", "-c", agent.source("packages/patiently.sh") + 'patiently "$@"', "sh"]
    for words in (["update"], ["install", "--yes", "--no-install-recommends", *packages]):
        say(f"apt-get {' '.join(words)}")
        run([*patiently, "apt-get", *words], env=environment, timeout=DOWNLOAD_SECONDS)


def _software(binaries: Binaries, name: str) -> Finding:
    software = SOFTWARE[name]
    # Debian's own Patroni is too old: it comes with pgstead, from PyPI.
    package = None if name == "patroni" else software.package
    try:
        found = binaries.require(name)
    except MissingSoftware as error:
        return Finding(name, False, error.message, package=package, hint=error.hint)
    return Finding(name, True, "found", found.version, str(found.path), package)


def _interpreter(account: Account) -> Finding:
    """Check that the servers' user can run this Python, for Patroni and the supervisor."""
    version, path = sys.version.split()[0], interpreter(account)
    if not path.exists():
        found = f"user {account.name} cannot read {sys.prefix}: `pgstead up` makes a copy for it"
        return Finding("python", True, found, version, str(path))
    try:
        words = [str(path), "-c", "import patroni, psycopg, ssl, supervisor"]
        run(words, user=account.user, cwd=Path("/"), env={"LANG": "C.UTF-8"})
    except PgsteadError as error:
        found = f"user {account.name} cannot run {path}: {error.message}"
        return Finding("python", False, found, path=str(path), hint=error.hint or _ELSEWHERE)
    return Finding("python", True, "runs as the servers' user", version, str(path))


def _free_space(root: Path) -> Finding:
    there = next(one for one in (root, *root.parents) if one.exists())
    free = shutil.disk_usage(there).free
    words = f"{format_size(free)} free"
    hint = (
        None if free >= LEAST_FREE else "free some space, or name another place in platform.folder"
    )
    return Finding("disk", free >= LEAST_FREE, words, path=str(there), hint=hint)


def _loopback() -> Finding:
    if sockets.can_bind(_TRIED_ADDRESS, 0):
        return Finding("loopback addresses", True, "127.0.0.0/8 can be used")
    return Finding(
        "loopback addresses",
        False,
        f"a server cannot listen on {_TRIED_ADDRESS}",
        hint="all of 127.0.0.0/8 has to belong to the loopback interface, as it does on Linux",
    )
