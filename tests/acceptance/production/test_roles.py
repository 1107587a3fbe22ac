"""Roles with grants log in through the virtual IP and the pooler."""

from __future__ import annotations

from typing import Any

import psycopg
import pytest

from support.hosts.stacks import VIRTUAL_IP
from support.production import Production

pytestmark = [pytest.mark.real, pytest.mark.alone, pytest.mark.timeout(1800)]


def execute(dsn: str, statement: str) -> list[Any]:
    with psycopg.connect(dsn, autocommit=True) as session:
        cursor = session.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


def test_a_role_can_do_only_what_its_grants_say(production: Production) -> None:
    owner, analyst, worker, stranger = (
        production.stack.dsn(f"--role={role}", "--database=app", "--pooled", "--with-password")
        for role in ("app", "analyst", "worker", "stranger")
    )
    assert f"@{VIRTUAL_IP}:6432/" in analyst
    execute(owner, "CREATE TABLE orders (id serial)")
    execute(worker, "INSERT INTO orders DEFAULT VALUES")
    for dsn, statement in (
        (analyst, "INSERT INTO orders VALUES (2)"),
        (analyst, "DELETE FROM orders"),
        (worker, "TRUNCATE orders"),
        (worker, "DROP TABLE orders"),
        (worker, "CREATE TABLE own ()"),
    ):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            execute(dsn, statement)
    with pytest.raises(psycopg.Error, match="permission denied for database"):
        execute(stranger, "SELECT 1")
    assert execute(analyst, "TABLE orders") == [(1,)]
    production.assert_nothing_is_lost()
