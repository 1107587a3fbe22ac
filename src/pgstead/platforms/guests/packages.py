"""The versions of a machine's packages, installed and available, and their installation.

What can be had is read from the machine's own lists of packages; `update_lists` gets new ones.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from pgstead import agent
from pgstead.errors import PlatformError
from pgstead.machine import path
from pgstead.modules.patroni_server.release import installation, requirement
from pgstead.reach.base import Reach
from pgstead.reach.guest import GuestReach
from pgstead.run import tail
from pgstead.waiting import wait

LOCK_SECONDS = 600.0
"""For another program to finish with apt, e.g. the upgrades after a first boot."""

LIST_SECONDS = 300.0
INSTALL_SECONDS = 1800.0
"""Enough for a slow line, and for an emulated machine."""

_REPOSITORY_FAILS = 3
"""An exit code of `agent/packages/trial.sh`."""


@dataclass(frozen=True, slots=True)
class PackageVersions:
    """An installed package. `available` is a newer version; None if there is none in the lists.

    `held` tells that somebody keeps it as it is (apt-mark(8)).
    """

    installed: str
    available: str | None = None
    held: bool = False


@dataclass(frozen=True, slots=True)
class Outcome:
    """What an installation would do.

    No source has the `unknown` packages. The `changed` ones are installed, and would be upgraded or
    removed; so would the `running` servers. `failure` is why PostgreSQL's repository is of no use.
    """

    unknown: tuple[str, ...] = ()
    changed: tuple[str, ...] = ()
    running: tuple[str, ...] = ()
    failure: str = ""


@dataclass(frozen=True, slots=True)
class SystemPatches:
    """`packages` have the installed version, which is empty for a new one, and the newer one."""

    packages: Mapping[str, Sequence[str]]
    needs_reboot: bool


def parse(lines: Sequence[str]) -> dict[str, PackageVersions]:
    """The packages that `agent/packages/show.sh` printed."""
    found = {}
    for line in lines:
        kind, *words = line.split()
        if kind == "package":
            name, want, installed, available = words
            newer = None if available == "-" else available
            found[name] = PackageVersions(installed, newer, want == "hold")
    return found


def await_apt(reach: Reach | GuestReach, machine: str) -> None:
    """Wait until no other program uses apt, and show which one does. Raises `NotReady`.

    Whoever takes a lock after this is waited for on the machine (`patiently.sh`).
    """
    holder = [""]

    def is_free() -> bool:
        holder[0] = reach.run(agent.command("packages/lock_holder.py")).stdout.strip()
        return not holder[0]

    what = f"apt on {machine} to be free"
    wait(is_free, deadline=LOCK_SECONDS, what=what, error=lambda: holder[0], interval=(1.0, 3.0))


def update_lists(reach: Reach, machine: str, proxy: str | None) -> None:
    """Get new lists of packages. Raises `PlatformError` if a source does not answer."""
    await_apt(reach, machine)
    words = agent.command("packages/update-lists.sh")
    done = reach.run([*through(proxy), *words], timeout=LOCK_SECONDS + LIST_SECONDS)
    if done.code != 0:
        raise PlatformError(f"{machine}: {errors_of(done.stderr)}")


def outcome(
    reach: Reach,
    names: Sequence[str],
    proxy: str | None,
    *,
    repository: Mapping[str, str] | None = None,
) -> Outcome:
    """What installing those packages would do. Raises `PlatformError` if a source does not answer.

    With the settings of a `repository`, that of PostgreSQL counts as one of the machine's sources.
    """
    texts = map(agent.source, ("packages/update-lists.sh", "packages/postgresql_repository.py"))
    origin = "distribution" if repository is None else "postgresql"
    words = agent.command("packages/trial.sh", *texts, origin, *names)
    variables = [*through(proxy)[1:], f"PGSTEAD_MIRROR={json.dumps(repository or {})}"]
    done = reach.run(["env", *variables, *words], timeout=LIST_SECONDS)
    if done.code == _REPOSITORY_FAILS:
        return Outcome(failure=errors_of(done.stderr))
    if done.code != 0:
        raise PlatformError(errors_of(done.stderr))
    lines = [line.partition(" ") for line in done.stdout.splitlines()]
    kinds = ("unknown", "changed", "running")
    unknown, changed, running = (
        tuple(name for it, _, name in lines if it == kind) for kind in kinds
    )
    return Outcome(unknown, changed, running)


def upgrade(reach: Reach, machine: str, names: Sequence[str], proxy: str | None) -> None:
    """Install the newest versions of those packages that are there; no service is restarted."""
    await_apt(reach, machine)
    words = agent.command("packages/upgrade.sh", *names)
    done = reach.run([*through(proxy), *words], timeout=INSTALL_SECONDS)
    if done.code != 0:
        raise PlatformError(f"{machine}: {errors_of(done.stderr)}")


def system_patches(way: GuestReach, host: str) -> SystemPatches:
    """What a whole host is waiting for, by its present lists of packages."""
    done = way.run(agent.command("packages/system_patches.py"), timeout=LIST_SECONDS)
    if done.code != 0:
        raise PlatformError(f"{host}: {errors_of(done.stderr)}")
    told = json.loads(done.stdout)
    return SystemPatches(told["packages"], told["reboot"])


def upgrade_system(way: GuestReach, host: str, proxy: str | None, *options: str) -> None:
    """Upgrade all packages that are not held; no service is restarted. `options` are apt's."""
    await_apt(way, host)
    words = agent.command("packages/upgrade-system.sh", *options)
    done = way.run([*through(proxy), *words], timeout=INSTALL_SECONDS)
    if done.code != 0:
        raise PlatformError(
            f"{host}: {errors_of(done.stderr)}",
            hint=f"repair apt on {host}, and run the same command again",
        )


def through(proxy: str | None) -> list[str]:
    """The words that go before a command which should use that proxy."""
    return ["env", f"http_proxy={proxy}", f"https_proxy={proxy}"] if proxy else []


def errors_of(said: str) -> str:
    """Apt's own errors, each once; the last lines where it names none."""
    errors = (line[2:].strip() for line in said.splitlines() if line[:2] == "E:")
    lines = dict.fromkeys(one for one in errors if not one.startswith("Some index files failed"))
    return "; ".join(lines) or tail(said) or "apt-get failed"


def find_patroni(reach: Reach, machine: str, venv: str, version: str, proxy: str | None) -> None:
    """Raise `PlatformError` unless pip's package index answers, and has that version.

    The pip of Ubuntu 22.04 has no `install --dry-run`.
    """
    pip = [path(f"{venv}/bin/pip"), "download", "--no-input", "--disable-pip-version-check"]
    pip += ["--timeout=15", "--retries=1", "--quiet", "--no-deps", requirement(version)]
    words = [*through(proxy), *agent.command("packages/in-temporary-folder.sh", *pip)]
    reach.run(words, timeout=LIST_SECONDS).check(f"{machine}: pip", lines=2)


def upgrade_patroni(reach: Reach, machine: str, venv: str, version: str, proxy: str | None) -> None:
    """Install that version of Patroni; what runs has all of its modules in memory."""
    words = [*through(proxy), *installation(venv, version)]
    reach.run(words, timeout=INSTALL_SECONDS).check(f"{machine}: pip", lines=2)
