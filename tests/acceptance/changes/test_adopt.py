"""A cluster whose state is lost: found, adopted from an export, and not disturbed."""

import base64
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import psycopg
import pytest

from pgstead.engine.state.export import read_export
from support.ledger import writing
from support.members import mains, members
from support.stack import Stack
from support.stack_edits import edit

pytestmark = [pytest.mark.real, pytest.mark.guards_data]

PASSPHRASE = {"PGSTEAD_PASSPHRASE": "correct horse battery"}
SERVERS = {"postgres-1": "postgres", "postgres-2": "postgres", "etcd-1": "etcd"}


def database(stack: Stack) -> Path:
    return stack.folder / ".pgstead" / f"{stack.name}.db"


def export(stack: Stack) -> Path:
    return stack.folder / "export.json"


def lose(stack: Stack) -> None:
    """The state and its key, as with the operator's computer."""
    for file in database(stack).parent.glob(f"{stack.name}.db*"):
        file.unlink()
    for key in (stack.folder / "home").glob(".config/pgstead/keys/*"):
        key.unlink()


def adopt(stack: Stack, *words: str, code: int = 0) -> str:
    done = stack.run("adopt", str(stack.file), *words, code=code)
    return done.stdout + done.stderr


def secrets(stack: Stack) -> dict[str, Any]:
    """The top level keys of a stack file that holds everything that cannot be made again."""
    (passphrase,) = PASSPHRASE.values()
    materials = read_export(export(stack), stack.name, passphrase=passphrase)["materials"]
    rows = {name: json.loads(base64.b64decode(row)) for name, row in materials.items()}
    passwords = {
        name.removeprefix("password/"): {"value": row["password"]}
        for name, row in rows.items()
        if name.startswith("password/")
    }
    authorities = {stack.name: rows[f"authority/{stack.name}"]}
    return {"certificate_authorities": authorities, "passwords": passwords}


@pytest.fixture
def stack(stack: Stack) -> Iterator[Stack]:
    """The shared cluster with a row and an export. It is left with a state, for `destroy`."""
    with psycopg.connect(stack.dsn()) as connection:
        connection.execute("CREATE TABLE kept AS SELECT 42 AS answer")
    with patch.dict(stack.environment, PASSPHRASE):
        stack.run("state", "export", str(stack.file), "--output", str(export(stack)))
        yield stack
        if not database(stack).exists():
            adopt(stack, "--export", str(export(stack)), "--yes")


@pytest.mark.certificates
@pytest.mark.timeout(900)
def test_a_lost_state_is_adopted_with_an_export_and_without(stack: Stack) -> None:
    """Each step loses more. After the last, the export's secrets are no longer valid."""
    a_lost_state_is_rebuilt_while_the_cluster_serves(stack)
    an_export_is_taken_and_a_state_never_replaced(stack)
    a_stack_file_that_holds_all_secrets_needs_no_export(stack)
    without_any_export_what_is_lost_is_replaced_while_the_cluster_serves(stack)


def a_lost_state_is_rebuilt_while_the_cluster_serves(stack: Stack) -> None:
    servers = {machine: mains(stack, machine, name) for machine, name in SERVERS.items()}
    dsn = stack.dsn("--with-password")
    with writing(stack.dsn()) as ledger:
        lose(stack)
        rehearsal = adopt(stack, "--export", str(export(stack)), "--dry-run")
        assert str(stack.machine("postgres-2")) in rehearsal
        assert not database(stack).exists()
        adopt(stack, "--export", str(export(stack)), "--yes")
        assert stack.plan() == {}
    assert ledger.errors == []
    assert stack.status()["whole"]
    assert stack.dsn("--with-password") == dsn
    with psycopg.connect(dsn) as connection:
        assert connection.execute("SELECT answer FROM kept").fetchone() == (42,)
    assert {machine: mains(stack, machine, name) for machine, name in SERVERS.items()} == servers
    assert "adopt" in stack.run("history", str(stack.file)).stdout


def an_export_is_taken_and_a_state_never_replaced(stack: Stack) -> None:
    lose(stack)
    adopt(stack, "--export", str(export(stack)), "--yes")
    assert stack.plan() == {}
    assert "already has a state" in adopt(stack, "--export", str(export(stack)), code=1)


def a_stack_file_that_holds_all_secrets_needs_no_export(stack: Stack) -> None:
    servers = {machine: mains(stack, machine, name) for machine, name in SERVERS.items()}
    with writing(stack.dsn()) as ledger:
        lose(stack)
        edit(stack, **secrets(stack))
        adopt(stack, "--yes")
        # Certificates alone were lost for good: others come, under the same authority. Only the
        # sentinel starts anew for its own, which serves nobody.
        effects = {address: change["effect"] for address, change in stack.plan().items()}
        restarts = {address for address, effect in effects.items() if effect != "reload"}
        assert all("sentinel" in address for address in restarts), effects
        stack.up()
    assert ledger.errors == []
    assert stack.plan() == {}
    stack.becomes_whole()  # HAProxy that was reloaded takes all for up until it has asked
    assert {machine: mains(stack, machine, name) for machine, name in SERVERS.items()} == servers


def without_any_export_what_is_lost_is_replaced_while_the_cluster_serves(stack: Stack) -> None:
    edit(stack, certificate_authorities=None, passwords=None)
    servers = {machine: mains(stack, machine, name) for machine, name in SERVERS.items()}
    superuser = stack.dsn("--admin", "--with-password")
    with writing(stack.dsn()) as ledger:
        lose(stack)
        told = adopt(stack, "--yes")
        assert f"certificate authority '{stack.name}'" in told
        assert "password 'application'" in told
        assert "password 'metrics'" in told
        assert "password 'superuser'" not in told
        for _ in range(3):
            stack.up()
    assert ledger.errors == []
    assert stack.plan() == {}
    stack.becomes_whole()
    assert stack.dsn("--admin", "--with-password") == superuser
    with psycopg.connect(stack.dsn("--with-password")) as connection:
        assert connection.execute("SELECT answer FROM kept").fetchone() == (42,)
    assert mains(stack, "postgres-1", "postgres") == servers["postgres-1"]
    assert "patroni" in members(stack).etcd.users(), "only root is told"
