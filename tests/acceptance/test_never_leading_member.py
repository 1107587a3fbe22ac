"""The first member never leads: not after a restart, a restore or a major upgrade either."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import psycopg
import pytest
import yaml

from support.ledger import writing
from support.stack import SMALL, Stack, stack_in

OLD, NEW = Path("/usr/lib/postgresql/15"), Path(sys.prefix) / "postgresql-17"

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(
        not (OLD.is_dir() and NEW.is_dir()), reason="PostgreSQL 15 and 17 are not both installed"
    ),
]


def write(stack: Stack, **postgres: Any) -> None:
    platform = {"kind": "local", "binaries": {"postgresql": f"{stack.folder}/pg-*/bin"}}
    stack.write({**SMALL, "postgres": {"members": 3, **postgres}}, platform=platform, backup={})
    document = yaml.safe_load(stack.run("expand", str(stack.file)).stdout)
    document["modules"]["postgres-1"]["patroni"]["never_leads"] = True
    stack.file.write_text(yaml.safe_dump(document, sort_keys=False))


def follows(stack: Stack) -> None:
    """It streams as a plain replica, and has the rows."""
    stack.becomes_whole(180)
    assert stack.roles()["postgres-1"] == "replica"
    with psycopg.connect(stack.dsn("--reports")) as client:
        assert client.execute("select count(*), pg_is_in_recovery() from kept").fetchone() == (
            3,
            True,
        )


def test_it_stays_a_standby(own_folder: Path) -> None:
    own_folder.chmod(0o755)
    for place in (OLD, NEW):
        (own_folder / f"pg-{place.name[-2:]}").symlink_to(place)
    with stack_in(own_folder, "t-never-leads", deadline=600) as stack:
        file = str(stack.file)
        write(stack, version=15)
        stack.up()
        with psycopg.connect(stack.dsn()) as client:
            client.execute("create table kept as select generate_series(1, 3)")

        write(stack, version=15, parameters={"max_connections": 120})
        with writing(stack.dsn()):
            stack.up()
        follows(stack)

        stack.run("backup", file)
        for name in ("postgres-2", "postgres-3"):
            stack.run("stop", file, name, "--yes")
        stack.run("restore", file, "--latest", "--yes")
        follows(stack)

        write(stack, version=17, parameters={"max_connections": 120})
        stack.run("upgrade", file, "--yes")
        follows(stack)
