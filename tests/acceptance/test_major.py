"""A newer major version of PostgreSQL that gets installed beside the one that runs."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.caches import cache_folder
from pgstead.platforms.local.binaries import Binaries
from support.stack import SMALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(600)]

THERE = Binaries({}, cache_folder(), None).require("postgresql").version.partition(".")[0]
"""The major version that is installed."""
NEWER = str(int(THERE) + 1)

FORGET = "DELETE FROM pgstead_materials WHERE name LIKE 'remembered/postgresql/%'"


@pytest.fixture(scope="module")
def newer(stack: Stack) -> Path:
    """A newer PostgreSQL that can tell its version, where pgstead looks, for everybody to run."""
    folder = stack.folder  # which is up before there is a newer one
    programs = folder / "home/.cache/pgstead/packages/bin" / f"postgresql-{NEWER}"
    programs.mkdir(parents=True)
    postgres = programs / "postgres"
    postgres.write_text(f"#!/bin/sh\necho 'postgres (PostgreSQL) {NEWER}.2'\n")
    for each in (postgres, *programs.parents):
        if each.is_relative_to(folder):
            each.chmod(0o755)
    return programs


def cluster(**postgres: Any) -> dict[str, Any]:
    return {**SMALL, "postgres": {**SMALL["postgres"], **postgres}}


@pytest.fixture(scope="module")
def stack(folder: Path) -> Iterator[Stack]:
    with stack_in(folder, "t-major") as made:
        made.write(SMALL)
        made.up()
        with psycopg.connect(made.dsn(), autocommit=True) as connection:
            connection.execute("CREATE TABLE kept AS SELECT 42 AS number")
        yield made


def programs_of(stack: Stack, machine: str) -> str:
    text = (stack.machine(machine) / "etc/patroni/patroni.yml").read_text()
    (line,) = [each.split() for each in text.splitlines() if "bin_dir:" in each]
    return line[1].strip("'\"")


def test_a_cluster_keeps_its_major_version(stack: Stack, newer: Path) -> None:
    its_installation_changes_nothing(stack, newer)
    a_repair_of_the_superuser_keeps_the_version(stack)
    the_data_tells_where_nothing_is_remembered(stack)
    asked_for_it_is_refused_and_all_goes_on(stack)
    without_its_own_it_says_which_package_lacks(stack, newer)
    a_new_member_has_its_clusters_version(stack)


def its_installation_changes_nothing(stack: Stack, newer: Path) -> None:
    assert newer.is_dir()
    found = stack.run("doctor").stdout
    assert f"{NEWER}.2" in found, "pgstead does see it"
    assert stack.plan() == {}
    assert stack.up()["changed"] == []


def a_repair_of_the_superuser_keeps_the_version(stack: Stack) -> None:
    before = programs_of(stack, "postgres-1")
    with psycopg.connect(stack.dsn("--admin"), autocommit=True) as connection:
        connection.execute("ALTER ROLE postgres PASSWORD 'by hand'")
    assert stack.up()["changed"]
    assert programs_of(stack, "postgres-1") == before
    assert stack.plan() == {}


def the_data_tells_where_nothing_is_remembered(stack: Stack) -> None:
    (database,) = (stack.folder / ".pgstead").glob("*.db")
    connection = sqlite3.connect(database)
    with connection:
        gone = connection.execute(FORGET)
        assert gone.rowcount == 1
    connection.close()
    assert stack.plan() == {}


def asked_for_it_is_refused_and_all_goes_on(stack: Stack) -> None:
    stack.write(cluster(version=NEWER, parameters={"work_mem": "8MB"}))
    changes = stack.plan()
    for machine in ("machine.postgres-1", "machine.postgres-2"):
        assert changes[machine]["action"] == "refuse"
        assert f"PostgreSQL {NEWER} cannot open its data" in changes[machine]["reasons"][0]
    done = stack.run("up", str(stack.file), "--yes", code=None)
    assert done.returncode
    assert f"which PostgreSQL {THERE} made" in done.stderr
    assert "`pgstead upgrade` upgrades it" in done.stderr
    stack.becomes_whole()
    with psycopg.connect(stack.dsn()) as connection:
        assert connection.execute("SELECT number FROM kept").fetchone() == (42,)
        assert connection.execute("SHOW work_mem").fetchone() == ("4MB",), "nothing was changed"


def without_its_own_it_says_which_package_lacks(stack: Stack, newer: Path) -> None:
    platform = {"kind": "local", "binaries": {"postgresql": str(newer)}}
    stack.write(SMALL, platform=platform)
    done = stack.run("plan", str(stack.file), code=None)
    assert done.returncode
    assert f"postgresql {THERE} is not installed" in done.stderr
    assert f"postgresql-{THERE}" in done.stderr
    stack.becomes_whole()  # what runs needs nothing


def a_new_member_has_its_clusters_version(stack: Stack) -> None:
    stack.write(cluster(members=3))
    assert "machine.postgres-3" in stack.up()["changed"]
    stack.becomes_whole()
    assert programs_of(stack, "postgres-3") == programs_of(stack, "postgres-1")
    assert f"/{THERE}/" in programs_of(stack, "postgres-1")
