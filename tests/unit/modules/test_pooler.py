"""PgBouncer is started with what its version can do, and not at all with known vulnerabilities."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from pgstead import agent
from pgstead.agent.pooler.renewal import renewal
from pgstead.machine import Machine, OnChange, path
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from pgstead.modules.parts.scripts import script
from pgstead.spec import from_tree
from support.materials import FakeMaterials

RELEASES = [
    ("1.18.0", "1.18.0-1+deb12u2", "session"),
    ("1.18.0", "1.18.0-1+deb12u10", "session"),
    ("1.18.0", "1.18.0-1+deb12u1", None),
    ("1.18.0", "1.18.0-1.pgdg110+1", None),
    ("1.22.0", "1.22.0-1build4", None),
    ("1.24.1", "1.24.1-1+deb13u3", "transaction"),
    ("1.24.1", "1.24.1-1+deb13u3~bpo12+1", None),
    ("1.24.1", "1.24.1-1+deb13u2", None),
    ("1.24.1", "1.24.1-1.pgdg120+1", None),
    ("1.26.1", "1.26.1-1.pgdg24.04+1", "transaction"),
    ("1.26.0", "", None),
    ("1.26.1", "", "transaction"),
]


def shell(folder: Path, words: list[str], **programs: str) -> subprocess.CompletedProcess[str]:
    """Run a command on a machine where those programs are shell scripts."""
    for name, text in programs.items():
        file = folder / name.replace("_", "-")
        file.write_text(f"#!/bin/sh\n{text}\n")
        file.chmod(0o755)
    environment = {"PATH": f"{folder}:/usr/bin:/bin"}
    return subprocess.run(words, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("version", "package", "mode"),
    [
        *RELEASES,
        ("1.22.0", "1.18.0-1+deb12u2", None),  # another program than the package's
        ("1.26.1", "1.22.0-1build4", "transaction"),
    ],
)
def test_a_version_does_what_it_can(
    tmp_path: Path, version: str, package: str, mode: str | None
) -> None:
    programs = {
        "pgbouncer": f'[ "$1" = --version ] && echo "PgBouncer {version}" || echo ran',
        "dpkg_query": f"[ -n '{package}' ] && echo '{package}'",
    }
    file = script(
        "pooler/pgbouncer.sh.j2",
        program="pgbouncer",
        functions=agent.source("pooler/release.sh"),
        fixed="a newer one",
        mode="auto",
        folder="/etc",
        run=tmp_path,
        logins="/dev/null",
        password_check="check",
        pause_seconds=1,
        files=1000,
        supervisor="false",
        keeper="false",
    )
    done = shell(tmp_path, ["sh", "-c", file.content], **programs)
    checked = shell(tmp_path, agent.command("pooler/unfit.sh", "pgbouncer", ""))
    if mode is None:
        assert (done.returncode, done.stdout) == (1, "")
        assert "CVE" in done.stderr
        assert checked.stdout.startswith(f"installed {version}")
    else:
        assert (done.returncode, done.stdout) == (0, "ran\n"), done.stderr
        assert f"%include /etc/{mode}.ini\n" in (tmp_path / "version.ini").read_text()
        assert (checked.returncode, checked.stdout) == (0, "")


@pytest.mark.parametrize(("package", "mode"), [one[1:] for one in RELEASES if one[1]])
def test_a_machine_without_it_is_judged_by_new_lists(
    tmp_path: Path, package: str, mode: str | None
) -> None:
    lists = f'[ -n "${{APT_CONFIG:-}}" ] && echo "  Candidate: {package}"'
    done = shell(tmp_path, agent.command("pooler/unfit.sh", "absent", "true"), apt_cache=lists)
    assert (done.returncode, done.stdout) == (0, "" if mode else f"available {package}\n")


def test_one_that_cannot_run_is_not_called_vulnerable(tmp_path: Path) -> None:
    done = shell(tmp_path, agent.command("pooler/unfit.sh", "pgbouncer", ""), pgbouncer="exit 1")
    assert (done.returncode, done.stdout) == (0, "")


def test_a_standalone_server_gets_both_from_postgresql_s_repository(tmp_path: Path) -> None:
    source = {"package_source": "postgresql"}
    server = {"source": "postgres-server", "name": "db", "ca": "own", "pooler": source, **source}
    tree = {
        "name": "shop",
        "platform": {"kind": "memory"},
        "certificate_authorities": {"own": {}},
        "modules": {"db": {**server, "version": 17}},
    }
    stack = from_tree(tree, folder=tmp_path, environ={})
    (machine,) = build(stack, Context(Facts("memory"), FakeMaterials())).machines
    files = {one.path: one.content for one in machine.software.files}
    assert len(files) == len(machine.software.files)
    (command,) = (one for one in machine.software.setup if one.argv[-1] == "pgbouncer")
    assert command.argv[2:] == ("-d", path(command.creates), "-n", "--", "pgbouncer")


POOLER = {"password": "a-long-password"}


def files_of(machine: Machine) -> dict[str, str]:
    return {one.path.rpartition("/")[2]: one.content for one in machine.software.files}


@pytest.mark.parametrize(
    ("pooler", "haproxy", "way"), [(6432, 5432, 16432), (6432, 16432, 16433), (65535, 5432, 15535)]
)
def test_it_has_a_way_of_its_own_through_haproxy(
    make: Callable[..., Machine], balancer: dict[str, Any], pooler: int, haproxy: int, way: int
) -> None:
    balancer["haproxy"]["port"] = haproxy
    machine = make({**balancer, "pooler": {**POOLER, "port": pooler}})
    files = files_of(machine)
    assert f"* = host={machine.address} port={way}\n" in files["pgstead.ini"]
    assert (
        f"  bind {machine.address}:{way}\n"
        "  tcp-request connection reject unless { src_is_local }\n"
    ) in files["haproxy.cfg"]
    assert {one.on_change for one in machine.software.files} == {OnChange.RELOAD}


@pytest.mark.parametrize(
    ("changed", "restart"),
    [
        ({}, False),
        ({"pool_size": 5}, False),
        ({"mode": "session"}, True),
        ({"max_clients": 3000}, True),
        ({"port": 6440}, True),
    ],
)
def test_one_of_an_earlier_release_is_restarted_only_for_what_it_reads_at_its_start(
    make: Callable[..., Machine],
    balancer: dict[str, Any],
    tmp_path: Path,
    changed: dict[str, Any],
    restart: bool,  # noqa: FBT001
) -> None:
    files = [tmp_path / name for name in ("pgstead.ini", "pgbouncer", "pgbouncer-logins")]

    def install(machine: Machine) -> None:
        for file in files:
            file.write_text(files_of(machine)[file.name])

    tree = {
        "name": "unit",
        "platform": {"kind": "libvirt", "reach": "none"},  # which keeps the files of 0.3.0
        "certificate_authorities": {"ca": {}},
        "modules": {"one": {**balancer, "ip": "10.1.0.9", "pooler": POOLER}},
    }
    stack = from_tree(tree, folder=tmp_path, environ={})
    (earlier,) = build(stack, Context(Facts("libvirt"), FakeMaterials())).machines
    assert "supervisor" not in files_of(earlier)["pgbouncer"]
    install(earlier)
    renewal("before", tmp_path, *files)
    pooler = {**POOLER, **changed}
    install(make({**balancer, "ip": "10.1.0.9", "pooler": pooler}, platform="libvirt"))
    renewal("before", tmp_path, *files)  # as after an interrupted run
    assert renewal("after", tmp_path, *files) == {"restart": restart}
    assert renewal("always", tmp_path, *files) == {"restart": True}
