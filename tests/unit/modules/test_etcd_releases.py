"""Which releases of etcd and Patroni go together, and what releases of etcd are known for."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from pgstead.agent.etcd.stop import survives_a_kill
from pgstead.machine import Machine
from pgstead.membership import PatroniMember
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from pgstead.modules.parts.etcd_versions import (
    asks_for_login,
    loses_promotions,
    tells_root_alone,
)
from pgstead.modules.parts.software import numbers
from pgstead.spec import from_tree
from support.materials import FakeMaterials

ARCHIVE = "https://example.org/etcd-v3.5.30-linux-amd64.tar.gz"


def machines(etcd: str, patroni: str) -> tuple[Machine, ...]:
    cluster = {"postgres": {"members": 1}, "etcd": {"members": 1}, "load_balancer": {"members": 0}}
    tree = {"name": "unit", "platform": {"kind": "local"}, "cluster": cluster}
    stack = from_tree(tree, folder=Path("/nowhere"), environ={})
    versions = {"etcd": etcd, "patroni": patroni, "postgresql": "17.5"}
    return build(stack, Context(Facts("local", versions), FakeMaterials())).machines


@pytest.mark.parametrize(
    ("etcd", "patroni", "why", "install"),
    [
        ("3.5.30", "4.0.7", "Patroni 4.0.7 asks for etcd's members without a login", "4.1.1"),
        ("3.5.30", "4.1.0", "which etcd 3.5.30 refuses", "4.1.1"),
        ("3.6.14", "4.1.0", "which etcd 3.6.14 refuses", "4.1.1"),
        ("3.5.28", "4.1.5", "lists its members to root alone", "install etcd 3.5.29 or newer"),
    ],
)
def test_a_pair_that_does_not_work_is_refused(
    etcd: str, patroni: str, why: str, install: str
) -> None:
    for machine in machines(etcd, patroni):
        if isinstance(machine.membership, PatroniMember):
            reason, hint = machine.refused
            assert why in reason
            assert install in hint
        else:
            assert machine.refused == ()


@pytest.mark.parametrize(
    ("etcd", "patroni"),
    [("3.4.23", "4.0.7"), ("3.5.16", "4.0.7"), ("3.5.30", "4.1.1"), ("3.6.14", "4.1.5")],
)
def test_others_are_not(etcd: str, patroni: str) -> None:
    assert all(machine.refused == () for machine in machines(etcd, patroni))


@pytest.mark.parametrize(
    ("version", "code"), [("4.0.7", 1), ("4.1.0", 1), ("4.1.1", 0), ("5.0", 0)]
)
def test_where_a_package_brings_patroni_its_machine_looks(
    version: str, code: int, tmp_path: Path
) -> None:
    """Nobody says beforehand which one a distribution has."""
    cluster = {
        "postgres": {"members": 1},
        "etcd": {"members": 1, "download": {"url": ARCHIVE, "sha256": "0" * 64}},
        "load_balancer": {"members": 0},
    }
    tree = {"name": "unit", "platform": {"kind": "memory"}, "cluster": cluster}
    stack = from_tree(tree, folder=Path("/nowhere"), environ={})
    made = build(stack, Context(Facts("memory"), FakeMaterials())).machines
    (machine,) = (one for one in made if isinstance(one.membership, PatroniMember))
    (command,) = (one for one in machine.software.setup if one.name.startswith("patroni-for-etcd"))
    program = tmp_path / "patroni"
    program.write_text(f"#!/bin/sh\necho patroni {version}\n")
    program.chmod(0o755)
    noted = tmp_path / "noted"
    assert Path(command.creates).parent in {Path(d.path) for d in machine.software.directories}
    done = subprocess.run(
        [*command.argv[:-2], program, noted], capture_output=True, text=True, check=False
    )
    assert (done.returncode, noted.exists()) == (code, code == 0)
    assert (f"Patroni {version} asks" in done.stderr) is bool(code)


def test_what_releases_are_known_for() -> None:
    releases = "3.4.41 3.4.42 3.5.0 3.5.1 3.5.19 3.5.20 3.5.28 3.6.8 3.7.0"
    known = {one: numbers(one) for one in releases.split()}
    assert [one for one, n in known.items() if loses_promotions(n)] == ["3.5.1", "3.5.19"]
    assert [one for one, n in known.items() if not survives_a_kill(n)] == ["3.5.0", "3.5.1"]
    assert [one for one, n in known.items() if asks_for_login(n)] == ["3.4.42", "3.5.28", "3.7.0"]
    assert [one for one, n in known.items() if tells_root_alone(n)] == ["3.4.42", "3.5.28"]
    assert not any(check(()) for check in (loses_promotions, asks_for_login, tells_root_alone))
