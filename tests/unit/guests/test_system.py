"""What a machine's own system does beside pgstead: apt, unattended upgrades, and mounts."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import cast

import pytest

from pgstead import agent
from pgstead.agent.packages.lock_holder import holder
from pgstead.engine.resource import Resource, Unknown
from pgstead.machine import Service
from pgstead.platforms.cloud_init.places import conventional
from pgstead.platforms.cloud_init.restarts import NEEDRESTART, POLICY, restart_guards
from pgstead.platforms.guests import attributes, inside
from pgstead.reach.base import Finished, Reach
from support.machines import DATA, machine

HELD = "E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7 (apt-get)"


def sh(script: str, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
    argv, environment = ["sh", "-c", script, "sh", *words], {**os.environ, **variables}
    return subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)


def patiently(command: str, seconds: int) -> subprocess.CompletedProcess[str]:
    script = f'set -eu\nsleep() {{ :; }}\n{agent.source("packages/patiently.sh")}patiently "$@"'
    return sh(script, "sh", "-c", command, PGSTEAD_LOCK_SECONDS=str(seconds))


def test_a_command_is_repeated_until_apts_lock_is_free(tmp_path: Path) -> None:
    once = f"[ -e {tmp_path}/tried ] || {{ touch {tmp_path}/tried; echo '{HELD}' >&2; exit 100; }}"
    done = patiently(f"{once}; echo installed", 600)
    assert (done.returncode, done.stdout, done.stderr) == (0, "installed\n", "")


def test_the_wait_for_apt_ends_and_names_the_holder() -> None:
    done = patiently(f"echo '{HELD}' >&2; exit 100", 0)
    assert (done.returncode, done.stderr) == (100, f"E: timed out waiting for apt. {HELD[3:]}\n")


def test_another_failure_is_not_repeated() -> None:
    done = patiently("echo tried; echo 'E: no such package' >&2; exit 100", 600)
    assert (done.returncode, done.stdout, done.stderr) == (100, "tried\n", "E: no such package\n")


def test_the_holder_of_a_lock_is_named(tmp_path: Path) -> None:
    lock = str(tmp_path / "lock")
    hold = f"import fcntl; f = open({lock!r}, 'w'); fcntl.lockf(f, 2); print(flush=True); input()"
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", hold], stdin=pipe, stdout=pipe) as other:
        assert other.stdout is not None
        other.stdout.readline()
        assert holder(lock).endswith(f"(process {other.pid}) holds {lock}")
        other.communicate(b"\n")
    assert holder(lock) == ""


def guards() -> dict[str, str]:
    services = (Service("etcd", ("etcd",)), Service("chrony", ("chronyd",), guest_only=True))
    wanted = replace(machine(), software=replace(machine().software, services=services))
    return {one.path: one.content for one in restart_guards(wanted)}


@pytest.mark.parametrize(
    ("asked", "quiet", "code"),
    [
        ("etcd.service restart", "", 101),
        ("--quiet etcd stop 5", "", 101),
        ("chrony.service restart", "", 0),
        ("ssh restart 5", "", 0),
        ("ssh (start) 5", "", 101),
        ("pgbouncer start 5", "1", 101),
    ],
)
def test_packages_restart_no_server(asked: str, quiet: str, code: int) -> None:
    assert sh(guards()[POLICY], *asked.split(), PGSTEAD_QUIET=quiet).returncode == code


@pytest.mark.skipif(shutil.which("perl") is None, reason="needrestart's settings are Perl")
def test_needrestart_restarts_no_server() -> None:
    spared = 'for $unit (@ARGV) { $unit =~ $_ and print "$unit " for keys %{$nrconf{override_rc}} }'
    units = ("etcd.service", "chrony.service", "etcd-other.service")
    done = sh('perl -e "$@"', guards()[NEEDRESTART] + spared, *units)
    assert done.stdout == "etcd.service "


def test_a_machine_out_of_reach_is_not_replaced_for_these_files() -> None:
    now = conventional(machine())
    files = tuple(one for one in now.software.files if one.path not in (POLICY, NEEDRESTART))
    before = replace(now, software=replace(now.software, files=files))
    seen = attributes.inside(now, str, sees_inside=True)
    assert seen[f"file:{POLICY}"].on_change == seen[f"file:{NEEDRESTART}"].on_change == "reload"
    assert attributes.inside(now, str, sees_inside=False) == attributes.inside(
        before, str, sees_inside=False
    )


def test_a_data_folder_on_a_missing_disk_is_not_taken_for_gone() -> None:
    class Guest:
        def run(self, argv: Sequence[str], *, timeout: float) -> Finished:
            empty: dict[str, object] = {"units": {}, "packages": {}, "rooms": {}}
            told = {**empty, "paths": {DATA: None}, "unmounted": ["/var/lib/thing"]}
            return Finished(0, json.dumps(told), "")

    key = f"directory:{DATA}"
    target = Resource("machine.x", "machine", {})
    seen = inside.observed(cast("Reach", Guest()), target, [key], str).values
    why = seen[key]
    assert isinstance(why, Unknown)
    assert "run `mount /var/lib/thing`" in why.reason
