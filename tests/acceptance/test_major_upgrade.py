"""A cluster gets another major version of PostgreSQL, whatever happens meanwhile."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from support.killed import killed_at_every_step
from support.ledger import writing
from support.members import kill, members
from support.stack import SMALL, Stack, stack_in

OLD, NEW = Path("/usr/lib/postgresql/15"), Path(sys.prefix) / "postgresql-17"

pytestmark = [
    pytest.mark.long,
    pytest.mark.real,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(
        not (OLD.is_dir() and NEW.is_dir()), reason="PostgreSQL 15 and 17 are not both installed"
    ),
]

TABLES = """
CREATE EXTENSION hstore;
CREATE TABLE kept AS SELECT i AS id, md5(i::text) AS text FROM generate_series(1, 100000) AS i;
CREATE INDEX ON kept (text);
CREATE UNLOGGED TABLE passing AS SELECT 1 AS id;
SELECT lo_from_bytea(4711, 'large');
"""
SUM = "SELECT count(*), sum(hashtext(kept::text)::bigint), lo_get(4711) FROM kept"


def cluster(version: int, **others: Any) -> dict[str, Any]:
    return {**SMALL, "postgres": {**SMALL["postgres"], "version": version, **others}}


@pytest.fixture
def both(own_folder: Path) -> Path:
    """A folder from which a stack can take both versions."""
    own_folder.chmod(0o755)
    for place in (OLD, NEW):
        (own_folder / f"pg-{place.name[-2:]}").symlink_to(place)
    return own_folder


@pytest.fixture
def stack(both: Path) -> Iterator[Stack]:
    """Two members with PostgreSQL 15."""
    with stack_in(both, "t-upgrade", deadline=1200) as made:
        write(made, 15)
        made.up()
        with psycopg.connect(made.dsn("--admin", "--database", "app"), autocommit=True) as session:
            session.execute(TABLES)
        yield made


def write(stack: Stack, version: int, **others: Any) -> None:
    stack.write(cluster(version, **others), platform=platform(stack))


def platform(stack: Stack) -> dict[str, Any]:
    return {"kind": "local", "binaries": {"postgresql": f"{stack.folder}/pg-*/bin"}}


def places(stack: Stack) -> list[str]:
    """How to connect to each member itself."""
    dsn = stack.dsn("--admin", "--database", "app", "--with-password")
    found = members(stack).postgres.values()
    return [make_conninfo(dsn, host=member.address, port=5432) for member in found]


def sums(stack: Stack) -> set[tuple[Any, ...]]:
    """What each member holds, and its version."""
    found = set()
    for place in places(stack):
        with psycopg.connect(place) as session:
            row = session.execute(SUM).fetchone()
            assert row is not None
            found.add((session.info.server_version // 10000, *row))
    return found


def checked(stack: Stack) -> None:
    """Every member's tables and indexes are sound."""
    with psycopg.connect(stack.dsn("--admin", "--database", "app"), autocommit=True) as session:
        session.execute("CREATE EXTENSION IF NOT EXISTS amcheck")
    for place in places(stack):
        parts = conninfo_to_dict(place)
        environment = {**os.environ, "PGPASSWORD": str(parts.pop("password"))}
        words = [str(NEW / "bin/pg_amcheck"), "--heapallindexed", make_conninfo("", **parts)]
        subprocess.run(words, check=True, env=environment)


def test_it_is_upgraded_while_clients_write(stack: Stack) -> None:
    before = sums(stack)
    assert {version for version, *_ in before} == {15}
    write(stack, 17)
    change = stack.plan()["machine.postgres-1"]
    assert change["action"] == "refuse"
    assert "pgstead upgrade" in change["reasons"][1]

    standby = next(name for name, role in stack.roles().items() if role != "leader")
    stack.run("stop", str(stack.file), standby, "--yes")
    refused = stack.run("upgrade", str(stack.file), "--yes", code=1).stderr
    assert "cannot be upgraded now" in refused
    stack.run("start", str(stack.file), standby)
    stack.becomes_whole()

    (found,) = stack.json("upgrade", str(stack.file), "--check")
    assert found["problems"] == []
    assert sums(stack) == before
    with writing(stack.dsn()):
        (done,) = stack.json("upgrade", str(stack.file), "--yes")
    assert (done["old"], done["new"]) == ("15", "17")
    assert sums(stack) == {(17, *row) for _, *row in before}
    checked(stack)
    assert stack.plan() == {}
    with psycopg.connect(stack.dsn("--admin", "--database", "app")) as session:
        known = "SELECT count(*) > 0 FROM pg_stats WHERE tablename = 'kept'"
        assert session.execute(known).fetchone() == (True,)
    places = stack.machine("postgres-1") / "var/lib/postgresql"
    assert [one.name for one in places.iterdir()] == ["data"]

    leader = stack.leader()
    kill(stack, leader)  # the other one can lead with what it was given
    stack.run("stop", str(stack.file), leader, "--yes")
    with writing(stack.dsn()):
        stack.run("start", str(stack.file), leader)
    stack.becomes_whole()


def test_what_stands_in_the_way_is_told_before_anything_stops(stack: Stack) -> None:
    write(stack, 17, parameters={"old_snapshot_threshold": 5})
    assert (
        "old_snapshot_threshold" in stack.run("upgrade", str(stack.file), "--check", code=2).stderr
    )
    write(stack, 17)
    with psycopg.connect(stack.dsn("--admin", "--database", "app"), autocommit=True) as session:
        # A function of a library that the new version does not have.
        session.execute("""
            CREATE FUNCTION missing() RETURNS int LANGUAGE c AS '$libdir/adminpack', 'pg_file_sync'
        """)
        (found,) = stack.json("upgrade", str(stack.file), "--check", code=1)
        assert "adminpack" in found["problems"][0]
        refused = stack.run("upgrade", str(stack.file), "--yes", code=1).stderr
        assert "adminpack" in refused
        assert session.execute("SELECT 1").fetchone() == (1,)  # it never stopped


def test_killed_at_any_step_it_is_finished_or_taken_back(stack: Stack) -> None:
    before = sums(stack)
    write(stack, 17)
    with writing(stack.dsn()):
        killed = killed_at_every_step(stack, "upgrade")
    assert {"after stop PostgreSQL 15", "after upgrade the data to PostgreSQL 17"} <= killed
    assert sums(stack) == {(17, *row) for _, *row in before}
    checked(stack)
    assert stack.plan() == {}
    stack.becomes_whole()


def test_a_server_of_its_own(both: Path) -> None:
    """Debian 12's pgBackRest does not know PostgreSQL 17: better no upgrade than no backups."""
    server = {
        "source": "postgres-server",
        "name": "db",
        "ca": "own",
        "key_length": None,
        "certificate_validity_period": 8760,
        "certificate_early_renewal": 720,
    }
    with stack_in(both, "t-alone", deadline=600) as stack:

        def write(version: int, **others: Any) -> None:
            others |= {"certificate_authorities": {"own": {}}, "platform": platform(stack)}
            stack.write(modules={"db": {**server, "version": version}}, **others)

        (both / "backups").mkdir()
        (both / "backups").chmod(0o777)
        backup = {"verify": False, "repository": {"folder": str(both / "backups")}}
        write(15, backup=backup)
        stack.up()
        with psycopg.connect(stack.dsn(), autocommit=True) as session:
            session.execute("CREATE TABLE kept AS SELECT 42 AS number")
        write(17, backup=backup)
        refused = stack.run("upgrade", str(stack.file), "--yes", code=1).stderr
        assert "its pgBackRest cannot back the new version up" in refused
        write(15)
        stack.up()
        write(17)
        stack.run("upgrade", str(stack.file), "--yes")
        with psycopg.connect(stack.dsn()) as session:
            assert session.info.server_version // 10000 == 17
            assert session.execute("SELECT number FROM kept").fetchone() == (42,)
        assert stack.plan() == {}
        stack.becomes_whole()
