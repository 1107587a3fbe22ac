"""The versions of a machine's packages: what is there, what can be had, and how it is brought in.

What can be had is read from the machine's own lists of packages; `update_lists` gets new ones.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass

from pgstead.errors import PlatformError
from pgstead.machine import path
from pgstead.reach.base import Reach
from pgstead.run import tail

LIST_SECONDS = 300.0
INSTALL_SECONDS = 1800.0
"""Enough for a slow line, and for an emulated machine."""


@dataclass(frozen=True, slots=True)
class PackageVersions:
    """An installed package. `available` is a newer version; None if there is none in the lists.

    `held` tells that somebody keeps it as it is (apt-mark(8)).
    """

    installed: str
    available: str | None = None
    held: bool = False


def parse(lines: Sequence[str]) -> dict[str, PackageVersions]:
    """The packages that `SHOW` printed."""
    found = {}
    for line in lines:
        kind, *words = line.split()
        if kind == "package":
            name, want, installed, available = words
            newer = None if available == "-" else available
            found[name] = PackageVersions(installed, newer, want == "hold")
    return found


SHOW = """
show() {
    state=$(dpkg-query -W -f='${db:Status-Want} ${db:Status-Status} ${Version}' "$1" 2>/dev/null) ||
        return 0
    want=${state%% *} installed=${state##* }
    case $state in *' installed '*) ;; *) return 0 ;; esac
    newest=$(LC_ALL=C apt-cache policy "$1" | sed -n 's/^  Candidate: //p')
    dpkg --compare-versions "${newest:-0}" gt "$installed" || newest=-
    printf 'package %s %s %s %s\\n' "$1" "$want" "$installed" "$newest"
}
"""
"""A function of the shell that prints the versions of one package, if it is installed."""


def update_lists(reach: Reach, machine: str, proxy: str | None) -> None:
    """Get new lists of packages. Raises `PlatformError` if a source does not answer."""
    done = reach.run([*_through(proxy), "sh", "-c", _UPDATE], timeout=LIST_SECONDS)
    if done.code != 0:
        raise PlatformError(f"{machine}: {_errors(done.stderr)}")


def unknown(reach: Reach, names: Sequence[str], proxy: str | None) -> list[str]:
    """Those packages that no source has. Raises `PlatformError` if a source does not answer.

    If the machine's own lists lack one, new lists are fetched into a temporary folder.
    """
    if not names:
        return []
    words = [*_through(proxy), "sh", "-c", _UNKNOWN, _UPDATE, *names]
    done = reach.run(words, timeout=LIST_SECONDS)
    if done.code != 0:
        raise PlatformError(_errors(done.stderr))
    return done.stdout.split()


def upgrade(reach: Reach, machine: str, names: Sequence[str], proxy: str | None) -> None:
    """Install the newest versions of those packages that are there; no service is restarted."""
    words = ["sh", "-c", _UPGRADE, "upgrade", *names]
    done = reach.run([*_through(proxy), *words], timeout=INSTALL_SECONDS)
    if done.code != 0:
        raise PlatformError(f"{machine}: {_errors(done.stderr)}")


def _through(proxy: str | None) -> list[str]:
    return ["env", f"http_proxy={proxy}", f"https_proxy={proxy}"] if proxy else []


def _errors(said: str) -> str:
    """Apt's own errors, each once; the last lines where it names none."""
    errors = (line[2:].strip() for line in said.splitlines() if line[:2] == "E:")
    lines = dict.fromkeys(one for one in errors if not one.startswith("Some index files failed"))
    return "; ".join(lines) or tail(said) or "apt-get failed"


QUIETLY = """set -eu
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export LANG=C.UTF-8 DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
policy=/usr/sbin/policy-rc.d
if ! [ -e "$policy" ]; then
    trap 'rm -f "$policy"' EXIT
    printf '#!/bin/sh\\nexit 101\\n' >"$policy"
    chmod 0755 "$policy"
fi
"""
"""The beginning of a script in which packages leave services alone (policy-rc.d)."""

# Without the first option, apt-get only warns of a source that does not answer.
_UPDATE = """export LC_ALL=C.UTF-8
exec apt-get -q -o APT::Update::Error-Mode=any -o DPkg::Lock::Timeout=300 \\
    -o Acquire::Retries=1 -o Acquire::http::Timeout=15 -o Acquire::https::Timeout=15 \\
    update >/dev/null
"""

_UNKNOWN = """set -eu
unknown() {
    for name; do
        LC_ALL=C apt-cache policy "$name" | grep -A 2 -Fx "$name:" | grep -q 'Candidate: [0-9]' ||
            echo "$name"
    done
}
[ -n "$(unknown "$@")" ] || exit 0
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
chmod 755 "$folder"
mkdir "$folder/lists"
export APT_CONFIG="$folder/apt.conf"
printf 'Dir::State::Lists "%s/lists"; Dir::Cache "%s";\\n' "$folder" "$folder" >"$APT_CONFIG"
sh -c "$0"
unknown "$@"
"""

_UPGRADE = f"""{QUIETLY}apt-get -q -y -o DPkg::Lock::Timeout=300 \\
    -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold \\
    install --only-upgrade "$@" >/dev/null
"""


def newest_patroni(reach: Reach, machine: str, venv: str, proxy: str | None) -> str | None:
    """The version that pip would install; None if the environment has the newest one.

    Raises `PlatformError` if pip's package index does not answer.
    """
    options = ["--dry-run", "--quiet", "--report=-", "--no-deps", "--upgrade"]
    done = reach.run([*_through(proxy), *_pip(venv), *options, "patroni"], timeout=LIST_SECONDS)
    if done.code != 0:
        raise PlatformError(f"{machine}: pip: {tail(done.stderr, 2)}")
    planned = json.loads(done.stdout)["install"]
    return str(planned[0]["metadata"]["version"]) if planned else None


def upgrade_patroni(reach: Reach, machine: str, venv: str, version: str, proxy: str | None) -> None:
    """Install that version of Patroni; what runs has all of its modules in memory."""
    wanted = f"patroni[etcd3,psycopg3]=={version}"
    words = [*_through(proxy), *_pip(venv), "--quiet", "--upgrade", wanted]
    done = reach.run(words, timeout=INSTALL_SECONDS)
    if done.code != 0:
        raise PlatformError(f"{machine}: pip: {tail(done.stderr, 2)}")


def _pip(venv: str) -> list[str]:
    options = ["--no-input", "--disable-pip-version-check", "--timeout=15", "--retries=1"]
    return [path(f"{venv}/bin/pip"), "install", *options]
