"""Install software on a running machine, as cloud-init does at the first boot.

`lay_down` sets up a machine that has nothing but its admin's access yet.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from pgstead import agent
from pgstead.engine.plan import PACKAGE, SETUP
from pgstead.errors import PlatformError
from pgstead.machine import Command, File, Package
from pgstead.platforms import releases
from pgstead.platforms.cloud_init.first_boot import NO_CLUSTER, after_boot, apt_version
from pgstead.platforms.cloud_init.script import ON_A_GUEST, SetupFiles
from pgstead.platforms.guests import inside
from pgstead.platforms.guests.packages import await_apt, errors_of
from pgstead.platforms.guests.running_machine import RunningMachine
from pgstead.platforms.guests.trials import of_packages
from pgstead.run import tail

SECONDS = 1800.0
"""Enough for a download over a slow line, and for an emulated machine that compiles it."""

TRIAL_SECONDS = 600.0
"""For the trials that decide on a repair: one that timed out would leave it undone."""

_OUTPUT_LINES = 15


def install(guest: RunningMachine, packages: Iterable[Package]) -> None:
    """Install packages in their versions; services are left alone. Raises `PlatformError`."""
    packages = tuple(packages)
    if not (words := as_words(packages)):
        return
    await_apt(guest.way, guest.name)
    damaged = _damaged(guest, packages)
    words = ["--reinstall", *words] if damaged else words
    try:
        guest.install(agent.source("packages/install.sh"), "install", *words, timeout=SECONDS)
    except PlatformError as error:
        if not (damaged and OFFLINE in guest.environment):
            raise
        causes = "; ".join(f"the package {name} cannot run ({damaged[name]})" for name in damaged)
        raise PlatformError(
            f"{guest.name}: {causes}, and `packages: push` brings only missing packages;"
            f" the host could not install it again by itself: {errors_of(error.message)}",
            hint=f"run `apt-get download {' '.join(damaged)}` on a computer with the host's release"
            " and architecture, copy the result to the host, and install it there with"
            " `dpkg --install`; then run this command again",
        ) from error


def _damaged(guest: RunningMachine, packages: Iterable[Package]) -> dict[str, str]:
    """Those that are installed and cannot run, with the reasons."""
    if not (trials := of_packages(package.name for package in packages)):
        return {}
    seen = inside.look(guest.way, trials, seconds=TRIAL_SECONDS, trials=trials)
    failed = {key.removeprefix(PACKAGE): why for key, why in seen.failures.items() if why}
    return {name: why for name, why in failed.items() if seen.packages[name]}


def is_done(guest: RunningMachine, command: Command) -> bool:
    """Whether what a setup command creates is there, and runs."""
    key = f"{SETUP}{command.creates}"
    trials = {key: command.trial} if command.trial else {}
    seen = inside.look(guest.way, [key], seconds=TRIAL_SECONDS, trials=trials)
    return seen.paths[command.creates] is not None and not seen.failures.get(key)


def as_words(packages: Iterable[Package]) -> list[str]:
    """The packages as apt-get takes them."""
    return [
        one.name if one.version is None else f"{one.name}={apt_version(one.version)}"
        for one in packages
    ]


def set_up(guest: RunningMachine, commands: Iterable[Command]) -> None:
    """Run setup commands in order. Raises `PlatformError` for one that fails."""
    for one in commands:
        if one.repair and is_done(guest, one):  # it was repaired ahead of its service's restart
            continue
        argv = one.repair or one.argv
        guest.install(agent.source("guests/run-as.sh"), one.name, one.user, *argv, timeout=SECONDS)


def lay_down(guest: RunningMachine, bindings: Mapping[str, str], data_ids: Sequence[str]) -> None:
    """Install packages, then write and set up everything. Can be repeated.

    `data_ids` are the names that the data disk may have in /dev/disk/by-id. Raises `PlatformError`
    with what the script said when it failed.
    """
    machine = guest.machine
    packages = machine.software.packages if machine.guest.install else ()
    if packages:
        _check_release(guest)
        guest.way.push(NO_CLUSTER)
        install(guest, packages)
    write_and_set_up(guest, bindings, data_ids)


def _check_release(guest: RunningMachine) -> None:
    system = releases.System.parse(guest.way.run(agent.command("hosts/system.sh")).stdout)
    if words := system.refusal(guest.name, releases.oldest_for(guest.machine)):
        raise PlatformError(words)


def write_and_set_up(
    guest: RunningMachine,
    bindings: Mapping[str, str],
    data_ids: Sequence[str] = (),
    setup: SetupFiles = ON_A_GUEST,
) -> None:
    """Write every file, then run the script of a first boot; `bindings` are for `File.bound`."""
    machine = guest.machine
    files = [
        _first(one, bindings)
        for one in (*machine.software.files, *after_boot(machine, data_ids, setup))
    ]
    guest.write(files)
    _run_script(guest, setup.script)


def _first(file: File, bindings: Mapping[str, str]) -> File:
    """Owned by root at first: the script creates the users, and sets each file's owner."""
    return replace(file, content=file.bound(bindings), owner="root", group=None)


def _run_script(guest: RunningMachine, script: str) -> None:
    done = guest.way.run(guest.with_environment([script]), timeout=SECONDS)
    if done.code != 0:
        said = tail("\n".join(part for part in (done.stdout, done.stderr) if part), _OUTPUT_LINES)
        raise PlatformError(
            f"the setup of {guest.name} failed:\n{said}",
            hint="log in to the machine to find out why; run the command again to retry this step",
        )


OFFLINE = "PGSTEAD_OFFLINE"
"""The variable that is set where packages are brought, so that apt's lists cannot be fetched."""
