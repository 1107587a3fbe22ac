"""The first member never leads: not after a restart, a restore or a major upgrade either."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
import yaml
from psycopg.conninfo import conninfo_to_dict

from support.ledger import writing
from support.members import eventually, members, session_of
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


def write(stack: Stack, others: dict[str, Any], **postgres: Any) -> None:
    platform = {"kind": "local", "binaries": {"postgresql": f"{stack.folder}/pg-*/bin"}}
    stack.write({**SMALL, "postgres": {"members": 3, **postgres}}, platform=platform, **others)
    document = yaml.safe_load(stack.run("expand", str(stack.file)).stdout)
    document["modules"]["postgres-1"]["patroni"]["never_leads"] = True
    stack.file.write_text(yaml.safe_dump(document, sort_keys=False))


def follows(stack: Stack) -> None:
    """It streams as a plain replica, and has the rows."""
    stack.becomes_whole(180)
    assert stack.roles()["postgres-1"] == "replica"
    apart = conninfo_to_dict(stack.dsn("--reports"))["host"]
    assert apart not in str(conninfo_to_dict(stack.dsn("--direct"))["host"]).split(",")
    with psycopg.connect(stack.dsn("--reports")) as client:
        assert client.execute("select count(*), pg_is_in_recovery() from kept").fetchone() == (
            3,
            True,
        )


def fill(stack: Stack) -> None:
    with psycopg.connect(stack.dsn()) as client:
        client.execute("create table kept as select generate_series(1, 3)")


@pytest.fixture
def stack(own_folder: Path) -> Iterator[Stack]:
    own_folder.chmod(0o755)
    for place in (OLD, NEW):
        (own_folder / f"pg-{place.name[-2:]}").symlink_to(place)
    with stack_in(own_folder, "t-never-leads", deadline=600) as made:
        yield made


def test_a_restart_and_a_restore_without_a_leader(stack: Stack) -> None:
    file = str(stack.file)
    write(stack, {"backup": {}}, version=15)
    stack.up()
    fill(stack)
    write(stack, {"backup": {}}, version=15, parameters={"max_connections": 120})
    with writing(stack.dsn()):
        stack.up()
    follows(stack)

    stack.run("backup", file)
    for name in ("postgres-2", "postgres-3"):
        stack.run("stop", file, name, "--yes")
    stack.run("restore", file, "--latest", "--yes")
    follows(stack)


def test_commits_that_it_alone_has_acknowledged_survive_the_leader(stack: Stack) -> None:
    """Patroni elects nobody. The sentinel nominates the other standby, which copies the WAL."""
    write(stack, {})
    stack.up()
    leader, servers = stack.leader(), members(stack)
    (other,) = servers.postgres.keys() - {leader, "postgres-1"}
    with session_of(stack) as session:
        platform = session.platform
        platform.power_off(other, platform.power(other).boot)
        with psycopg.connect(stack.dsn()) as client:  # more than one segment
            client.execute("create table filler as select generate_series(1, 400000)")
        fill(stack)
        platform.power_off(leader, platform.power(leader).boot)
        platform.start(other)
        eventually(lambda: servers.api(other).answers() and servers.api(other).leads(), 180)
        platform.start(leader)
    follows(stack)
    assert stack.leader() == other
    assert (
        "copying the WAL of postgres-1"
        in stack.run("logs", str(stack.file), other, "-n", "9999").stdout
    )


def test_a_major_upgrade(stack: Stack) -> None:
    write(stack, {}, version=15)
    stack.up()
    fill(stack)
    write(stack, {}, version=17)
    stack.run("upgrade", str(stack.file), "--yes")
    follows(stack)
