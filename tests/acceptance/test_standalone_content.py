"""A standalone server has slots, pg_hba lines, grants and a pooler; what is renamed stays."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from support.stack import Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(300),
]

SERVER = {"source": "postgres-server", "name": "db", "ca": "own", "key_length": None}
SHOP = {"roles": {"shop": {}}, "databases": {"shop": {"extensions": ["pg_trgm"]}}}


def write(stack: Stack, **more: Any) -> None:
    stack.write(certificate_authorities={"own": {}}, modules={"db": {**SERVER, **SHOP, **more}})


def up(stack: Stack, **more: Any) -> None:
    write(stack, **more)
    stack.up()
    assert stack.plan() == {}


def ask(stack: Stack, statement: str, *options: str) -> list[Any]:
    with psycopg.connect(stack.dsn(*options or ["--admin"]), autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return [row[0] for row in cursor] if cursor.description else []


@pytest.fixture(scope="module")
def stack(folder: Path) -> Iterator[Stack]:
    with stack_in(folder, "t-content") as made:
        up(made, databases={"shop": {}})
        yield made


@pytest.mark.guards_data
def test_a_slot_is_dropped_by_name_only_and_never_put_back(stack: Stack) -> None:
    slots, there = {"cdc": {"database": "shop"}}, "select slot_name from pg_replication_slots"
    up(stack, slots=slots)
    ask(stack, "select pg_drop_replication_slot('cdc')")
    up(stack, slots=slots)
    assert ask(stack, there) == []
    assert "slot cdc was lost in a drop" in stack.run("status", str(stack.file), code=1).stdout
    other = {"other": {"database": "shop"}}
    up(stack, slots={**other, "cdc": {"drop": True}})
    up(stack, slots={**other, **slots})
    assert sorted(ask(stack, there)) == ["cdc", "other"]
    up(stack, slots={**slots, "other": {"drop": True}})
    stack.run("status", str(stack.file))
    write(stack)
    assert "cdc needs wal_level logical" in stack.run("up", str(stack.file), "--yes", code=1).stderr
    assert ask(stack, there) == ["cdc"]
    up(stack, slots={"cdc": {"drop": True}})
    assert ask(stack, there) == []


@pytest.mark.exhaustive
def test_lines_of_ones_own_and_tls_settings(stack: Stack) -> None:
    write(stack, pg_hba=["hostssl all all all ldpa"])
    assert "ldpa" in stack.run("plan", str(stack.file), code=2).stderr
    ldap = 'hostssl all shop all ldap ldapserver=ldap.invalid ldapprefix="uid="'
    hardened = (
        "-c ssl_min_protocol_version=TLSv1.3 -c ssl_ciphers=HIGH"
        " -c password_encryption=scram-sha-256"
    )
    up(stack, pg_hba=[ldap, "host all all all reject"], postgres_params=hardened)
    found = stack.json("access", str(stack.file), "--as", "shop", "--from", "10.1.2.3")
    assert found["method"] == "ldap"
    assert ask(stack, "show ssl_min_protocol_version") == ["TLSv1.3"]


@pytest.mark.exhaustive
@pytest.mark.skipif(shutil.which("pgbouncer", path="/usr/sbin") is None, reason="no pgbouncer")
def test_a_pooler_is_added(stack: Stack) -> None:
    rules = [{"roles": ["shop"], "from": "10.0.0.0/8"}]
    up(stack, pooler={"allow_from": ["127.0.0.0/8"]}, access=rules)
    assert ask(stack, "select current_user", "--pooled") == ["shop"]
    assert "pooled client" in str(stack.status(code=0))
    up(stack, pooler={}, allowed_networks=["10.0.0.0/8"])
    with pytest.raises(psycopg.OperationalError, match=r"login rejected|no authentication method"):
        ask(stack, "select 1", "--pooled")


@pytest.mark.exhaustive
def test_a_grant_lets_a_role_read_until_it_leaves_the_file(stack: Stack) -> None:
    roles: dict[str, Any] = {"shop": {}, "analyst": {}}
    analyst = ("--role=analyst", "--database=shop")
    ask(stack, "create table earlier as select 1", "--admin", "--database=shop")
    up(stack, roles=roles, databases={"shop": {"grants": {"analyst": "read"}}})
    ask(stack, "create table later as select 2", "--role=shop")
    assert ask(stack, "table earlier union all table later", *analyst) == [1, 2]
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        ask(stack, "delete from later", *analyst)
    up(stack, roles=roles, databases={"shop": {"grants": {}}})
    with pytest.raises(psycopg.OperationalError, match="permission denied for database"):
        ask(stack, "select 1", *analyst)


@pytest.mark.guards_data
def test_what_is_renamed_loses_no_data(stack: Stack) -> None:
    up(stack, roles={"old": {}}, databases={"old": {"extensions": ["pg_trgm"]}})
    ask(stack, "create table kept as select 1", "--admin", "--database=old")
    write(stack, roles={"new": {}}, databases={"new": {"extensions": ["pg_trgm"]}})
    said = stack.run("up", str(stack.file), "--yes").stderr
    assert "role old is no longer in the stack file, and stays" in said
    assert "database old is no longer in the stack file, and stays" in said
    assert ask(stack, "select similarity('a', 'a')", "--role=new") == [1]
    ask(stack, "alter database old rename to moved")
    ask(stack, "alter role new rename to owner")
    up(stack, roles={"owner": {}, "old": {"drop": True}}, databases={"moved": {"owner": "owner"}})
    assert ask(stack, "select current_database()", "--role=owner") == ["moved"]
    assert ask(stack, "table kept", "--admin", "--database=moved") == [1]
