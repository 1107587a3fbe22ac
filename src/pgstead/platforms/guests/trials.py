"""Commands that show whether installed software can run.

A package's status or a setup command's file proves little after years: an upgrade of the system
replaces the interpreters and libraries below them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from pgstead.engine.plan import PACKAGE, SETUP
from pgstead.engine.resource import Recorded, Resource
from pgstead.platforms.software import wanted_machine

Trials = Mapping[str, tuple[str, ...]]
"""A command for each key of an attribute; it fails, and says why, if that cannot run."""

_OF_PACKAGE = {
    "etcd-server": ("etcd", "--version"),
    "haproxy": ("/usr/sbin/haproxy", "-v"),
    "keepalived": ("keepalived", "--version"),
    "patroni": ("patroni", "--version"),
    "pgbackrest": ("pgbackrest", "version"),
    "pgbouncer": ("pgbouncer", "--version"),
}


def of_packages(names: Iterable[str]) -> Trials:
    """The trials of those packages that bring a server's program."""
    return {f"{PACKAGE}{name}": trial for name in names if (trial := _of_package(name))}


def _of_package(name: str) -> tuple[str, ...]:
    if major := re.fullmatch(r"postgresql-(\d+)", name):
        return f"/usr/lib/postgresql/{major[1]}/bin/postgres", "--version"
    return _OF_PACKAGE.get(name, ())


def of_machine(target: Resource | Recorded) -> Trials:
    """The trials of a machine's packages and setup commands; none if it is only recorded."""
    if (machine := wanted_machine(target)) is None:
        return {}
    software = machine.software
    setup = {f"{SETUP}{one.creates}": one.trial for one in software.setup if one.trial}
    return {**of_packages(package.name for package in software.packages), **setup}
