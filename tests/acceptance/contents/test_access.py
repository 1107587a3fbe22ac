"""A user's ordinary change must not lock Patroni, standbys or pgstead out."""

from pathlib import Path

import psycopg
import pytest
import yaml

from pgstead.waiting import wait
from support.members import eventually, members
from support.stack import SMALL, UNCHECKED, Stack, stack_in
from support.stack_edits import edit

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]


def execute(stack: Stack, *statements: str, database: str = "postgres") -> None:
    """As superuser on the leader."""
    uri = stack.dsn("--admin").replace("/postgres?", f"/{database}?")
    with psycopg.connect(uri, autocommit=True) as connection:
        for statement in statements:
            connection.execute(statement.encode())


def restarted(stack: Stack) -> None:
    """Every session that was open before is gone."""
    stack.run("stop", str(stack.file), "--yes")
    stack.run("start", str(stack.file))


def nothing_left_open(stack: Stack) -> None:
    for machine in ("postgres-1", "postgres-2"):
        data = stack.machine(machine) / "var/lib/postgresql/data"
        texts = [(data / name).read_text() for name in ("pg_hba.conf", "pg_ident.conf")]
        assert not any("pgstead" in text for text in texts)
        assert not list(data.glob("*.pgstead"))
        found = members(stack).one(
            machine, "SELECT count(*) FROM pg_hba_file_rules WHERE auth_method = 'peer'"
        )
        assert found == 0


def test_one_line_of_ones_own_in_pg_hba_shuts_nobody_out(stack: Stack) -> None:
    line = "hostssl app app 127.0.0.0/8 scram-sha-256"
    edit(stack, postgres={"pg_hba": [line], "access": None})
    assert {change["effect"] for change in stack.plan().values()} == {"reload"}
    stack.up()
    rules = "SELECT count(*) FROM pg_hba_file_rules WHERE database = '{app}' AND error IS NULL"
    found = members(stack)
    eventually(lambda: found.one("postgres-2", rules) == 1, 60)
    restarted(stack)
    stack.becomes_whole()


def test_roles_changed_by_hand_are_told_and_put_back(stack: Stack) -> None:
    changes = {
        "ALTER ROLE replicator NOREPLICATION": "role replicator: has the rights: login",
        "DROP OWNED BY rewind": "role rewind: has the rights: not all that pg_rewind needs",
        "REVOKE CONNECT ON DATABASE postgres FROM PUBLIC": "",
    }
    execute(stack, *changes)
    status = stack.status()
    assert not status["whole"]
    assert all(words in " ".join(status["problems"]) for words in changes.values())
    stack.up()
    assert stack.plan() == {}
    stack.becomes_whole()


@pytest.mark.parametrize(
    ("statement", "told"),
    [
        ("ALTER ROLE postgres VALID UNTIL '2020-01-01'", "password authentication failed"),
        ("ALTER DATABASE postgres ALLOW_CONNECTIONS false", "not currently accepting connections"),
    ],
)
def test_the_superuser_is_let_in_again(stack: Stack, statement: str, told: str) -> None:
    execute(stack, statement, database="app")
    assert told in " ".join(stack.status()["problems"])
    stack.up()
    assert stack.plan() == {}
    stack.becomes_whole()
    nothing_left_open(stack)


def test_patroni_is_let_in_again_where_nobody_leads(stack: Stack) -> None:
    execute(stack, "ALTER ROLE postgres PASSWORD 'by hand'")
    stack.run("stop", str(stack.file), "--yes")
    with stack.start("start", str(stack.file)) as starting:  # it waits, but no member can lead
        wait(
            lambda: "role postgres: " in " ".join(stack.status()["problems"]),
            deadline=120,
            what="status to report the password",
            interval=(1, 2),
        )
        starting.terminate()
    stack.up()
    assert stack.plan() == {}
    stack.becomes_whole()
    nothing_left_open(stack)


@pytest.mark.parametrize(
    "line",
    [
        pytest.param("hostssl all all 127.0.0.0/8 scram-sha-256", marks=pytest.mark.exhaustive),
        "hostssl app app 127.0.0.0/8 scram-sha-256",
    ],
)
def test_pg_hba_reaches_patroni_that_it_keeps_out(stack: Stack, line: str) -> None:
    """Patroni asks PostgreSQL first; the second line keeps pgstead out as well."""
    for machine in ("postgres-1", "postgres-2"):
        file = stack.machine(machine) / "etc/patroni/patroni.yml"
        written = yaml.safe_load(file.read_text())
        written["postgresql"]["pg_hba"] = [line, "host all all all reject"]
        file.write_text(yaml.safe_dump(written))
    stack.run("stop", str(stack.file), "--yes")
    with stack.start("start", str(stack.file)) as starting:  # it waits, but no member can lead
        data = stack.machine("postgres-1") / "var/lib/postgresql/data"
        eventually((data / "postmaster.pid").exists, 60)
        starting.terminate()
    stack.up()
    assert stack.plan() == {}
    stack.becomes_whole()
    nothing_left_open(stack)


def test_a_first_start_that_fails_says_why_and_takes_the_corrected_file(own_folder: Path) -> None:
    small = {**SMALL, "postgres": {"members": 1}, "load_balancer": {"members": 0}}
    wrong = {"members": 1, "parameters": {"shared_preload_libraries": "nowhere"}}
    with stack_in(own_folder, "t-first") as stack:
        stack.write({**small, "postgres": wrong})
        failed = stack.run("up", str(stack.file), "--yes", code=1, command=UNCHECKED)
        assert 'could not access file "nowhere"' in failed.stderr.partition("error: ")[2]
        stack.write(small)
        stack.up()
        assert stack.plan() == {}
        stack.becomes_whole()
        assert not (stack.machine("postgres-1") / "var/lib/postgresql/data.failed").exists()
