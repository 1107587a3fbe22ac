"""Install software on a running machine, as cloud-init does at the first boot.

`lay_down` sets up a machine that has nothing but its admin's access yet.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from pgstead.errors import PlatformError
from pgstead.machine import Command, File, Package, bind
from pgstead.platforms.cloud_init import NO_CLUSTER, ON_A_GUEST, SetupFiles, after_boot, apt_version
from pgstead.platforms.guests.packages import QUIETLY
from pgstead.platforms.guests.running_machine import RunningMachine
from pgstead.reach.base import PushesMany
from pgstead.run import tail

SECONDS = 1800.0
"""Enough for a download over a slow line, and for an emulated machine that compiles it."""

_OUTPUT_LINES = 15


def install(guest: RunningMachine, packages: Iterable[Package]) -> None:
    """Install packages in their versions; services are left alone. Raises `PlatformError`."""
    if words := as_words(packages):
        guest.install(INSTALL, "install", *words, timeout=SECONDS)


def as_words(packages: Iterable[Package]) -> list[str]:
    """The packages as apt-get takes them."""
    return [
        one.name if one.version is None else f"{one.name}={apt_version(one.version)}"
        for one in packages
    ]


def set_up(guest: RunningMachine, commands: Iterable[Command]) -> None:
    """Run setup commands in order. Raises `PlatformError` for one that fails."""
    for one in commands:
        guest.install(_SET_UP, one.name, one.user, *one.argv, timeout=SECONDS)


def lay_down(guest: RunningMachine, bindings: Mapping[str, str], data_ids: Sequence[str]) -> None:
    """Install packages, then write and set up everything. Can be repeated.

    `data_ids` are the names that the data disk may have in /dev/disk/by-id. Raises `PlatformError`
    with what the script said when it failed.
    """
    machine = guest.machine
    packages = machine.software.packages if machine.guest.install else ()
    if packages:
        guest.way.push(NO_CLUSTER)
        install(guest, packages)
    write_and_set_up(guest, bindings, data_ids)


def write_and_set_up(
    guest: RunningMachine,
    bindings: Mapping[str, str],
    data_ids: Sequence[str] = (),
    setup: SetupFiles = ON_A_GUEST,
) -> None:
    """Write every file, then run the script of a first boot; `bindings` are as in `bind`."""
    machine = guest.machine
    files = [
        _first(one, bindings)
        for one in (*machine.software.files, *after_boot(machine, data_ids, setup))
    ]
    way = guest.way
    if isinstance(way, PushesMany):
        way.push_all(files)
    else:
        for file in files:
            way.push(file)
    _run_script(guest, setup.script)


def _first(file: File, bindings: Mapping[str, str]) -> File:
    """Owned by root at first: the script creates the users, and sets each file's owner."""
    return replace(file, content=bind(file.content, bindings), owner="root")


def _run_script(guest: RunningMachine, script: str) -> None:
    done = guest.way.run([script], timeout=SECONDS)
    if done.code != 0:
        said = tail("\n".join(part for part in (done.stdout, done.stderr) if part), _OUTPUT_LINES)
        raise PlatformError(
            f"the setup of {guest.name} failed:\n{said}",
            hint="log in to the machine to find out why; run the command again to retry this step",
        )


OFFLINE = "PGSTEAD_OFFLINE"
"""The variable that is set where packages are brought, so that apt's lists cannot be fetched."""

# A version may be an older one; a file that pgstead wrote is never replaced by a package's own.
_INSTALLING = f"""{QUIETLY}install_packages() {{
    apt-get -q -y -o DPkg::Lock::Timeout=300 \\
        -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold \\
        --allow-downgrades install "$@" >/dev/null
}}
"""

INSTALL = f"""{_INSTALLING}
[ -n "${{{OFFLINE}:-}}" ] || apt-get -q -o DPkg::Lock::Timeout=300 update >/dev/null
install_packages "$@"
"""

# Only what was asked for counts as installed by hand, as if apt had found the rest itself.
INSTALL_FILES = f"""{_INSTALLING}
folder=$1 new=
shift
for file in "$folder"/*.deb; do
    name=$(dpkg-deb --field "$file" Package)
    there=$(dpkg-query -W -f='${{db:Status-Status}}' "$name" 2>/dev/null) || there=
    [ "$there" = installed ] || new="$new $name"
done
install_packages "$folder"/*.deb
for name in $new; do
    case " $* " in *" $name "* | *" $name="*) ;; *) apt-mark -qq auto "$name" >/dev/null ;; esac
done
"""
"""Installs all packages in a folder; the other arguments are those that were asked for."""

_SET_UP = """set -eu
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export LANG=C.UTF-8
user=$1
shift
cd /
exec setpriv --reuid="$user" --regid="$(id -gn "$user")" --init-groups -- "$@"
"""
