"""The description of this machine that stands below the table."""

from __future__ import annotations

import importlib.metadata
import os
import platform
import re
from pathlib import Path

import psutil
from common import HOSTS_RELEASE, PARENT, timed
from upgrade import OLD, PROGRAMS

from pgstead.programs import find
from support.hosts.installed import system_with_packages

HOSTS_PACKAGES = {
    "PostgreSQL": "postgresql-17",
    "etcd": "etcd-server",
    "HAProxy": "haproxy",
    "PgBouncer": "pgbouncer",
}


def describe() -> str:
    """Everything but the date. Results belong together only if this is the same."""
    models = re.findall(r"(?m)^model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    processor = " ".join(models[0].split()) if models else platform.machine()
    memory = psutil.virtual_memory().total / 2**30
    files = timed("findmnt", "--noheadings", "--output=FSTYPE", "--target", PARENT)[1].split()[-1]
    system = platform.freedesktop_os_release()["PRETTY_NAME"]
    programs = {
        "PostgreSQL": (PROGRAMS[OLD] / "bin/postgres", "--version"),
        "etcd": (find("etcd"), "--version"),
        "HAProxy": (find("haproxy"), "-v"),
        "pgBackRest": (find("pgbackrest"), "version"),
    }
    versions = [
        f"{name} {number_in(timed(program, option)[1])}"
        for name, (program, option) in programs.items()
        if program and Path(program).exists()
    ]
    return (
        f"pgstead {importlib.metadata.version('pgstead')} on one machine: {processor} with"
        f" {os.cpu_count()} cores, {memory:.0f} GiB of memory, {files}, {system},"
        f" Linux {number_in(platform.release())}, Python {platform.python_version()},"
        f" Patroni {importlib.metadata.version('patroni')}, {', '.join(versions)}."
    )


def describe_hosts() -> str:
    root = system_with_packages(HOSTS_RELEASE)
    query = ("dpkg-query", f"--admindir={root}/var/lib/dpkg", "--show", "--showformat=${Version}")
    versions = (
        f"{name} {number_in(timed(*query, package)[1])}" for name, package in HOSTS_PACKAGES.items()
    )
    debian = (root / "etc/debian_version").read_text().strip()
    return f"The cluster on three hosts had Debian {debian}, {', '.join(versions)}."


def number_in(text: str) -> str:
    return re.findall(r"\d+(?:\.\d+)+", text)[0]
