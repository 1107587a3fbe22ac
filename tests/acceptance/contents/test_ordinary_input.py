"""Ordinary words in a stack file, and what PostgreSQL makes of them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from pgstead.spec.parameters.lists import LISTS
from support.contents import DATABASE, PARAMETERS, PASSWORDS, ROLE, TOKENS, WORDS
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]


def one(connection: psycopg.Connection[Any], query: str, *values: object) -> Any:
    row = connection.execute(query.encode(), values or None).fetchone()
    assert row
    return row[0]


@pytest.fixture
def connection(stack: Stack) -> Iterator[psycopg.Connection[Any]]:
    with psycopg.connect(stack.dsn()) as made:
        yield made


@pytest.mark.exhaustive
def test_a_stack_in_another_folder_comes_up_and_is_the_same_from_its_own(
    stack: Stack,
) -> None:
    """`conftest.py` has brought it up from another one."""
    assert stack.root.parent == stack.folder / "data"
    assert stack.plan() == {}


@pytest.mark.exhaustive
def test_names_are_any_that_postgresql_takes(connection: psycopg.Connection[Any]) -> None:
    assert one(connection, "SELECT current_user") == ROLE
    assert one(connection, "SELECT current_database()") == DATABASE


def test_texts_stay_as_they_were_written(stack: Stack, connection: psycopg.Connection[Any]) -> None:
    for name in ("log_line_prefix", "app.note"):
        assert one(connection, "SELECT current_setting(%s)", name) == PARAMETERS[name]
    assert one(connection, "SHOW app.release") == "1.10"
    psycopg.connect(stack.dsn(), password="20260101").close()
    psycopg.connect(stack.dsn("--admin"), user="rewind", password=PASSWORDS["rewind"]).close()
    assert TOKENS in (stack.machine("postgres-1") / "etc/patroni/patroni.yml").read_text()


@pytest.mark.exhaustive
def test_lists_are_lists(stack: Stack, connection: psycopg.Connection[Any]) -> None:
    with psycopg.connect(stack.dsn("--admin")) as admin:
        assert one(admin, "SHOW shared_preload_libraries") == "pg_stat_statements, auto_explain"
    assert one(connection, "SHOW search_path") == '"$user", "Shop", public'
    connection.execute('CREATE SCHEMA "Shop"')
    assert one(connection, "SELECT current_schemas(false)") == ["Shop", "public"]
    assert one(connection, "SHOW datestyle") == "ISO, DMY"


def test_the_table_of_lists_is_the_servers(connection: psycopg.Connection[Any]) -> None:
    """Others take one argument only, and say so before anything else."""
    query = "SELECT name FROM pg_settings WHERE vartype = 'string' AND name !~ '[.]'"
    names = [row[0] for row in connection.execute(query)]
    lists = set()
    for name in names:
        try:
            with connection.transaction(force_rollback=True):
                connection.execute(f"SET {name} TO 'x', 'y'".encode())
        except psycopg.Error as error:
            if "takes only one argument" in str(error):
                continue
        lists.add(name.lower())
    assert lists == LISTS & {name.lower() for name in names}


def test_letters_of_all_languages_are_letters(connection: psycopg.Connection[Any]) -> None:
    assert one(connection, "SELECT lower('ÄÉŁΩ') || upper('äéłω')") == "äéłωÄÉŁΩ"
    assert one(connection, "SELECT 'GRÖSSE' ILIKE 'größe' OR 'MÜLLER' ILIKE 'müller'")
    assert one(connection, "SELECT to_tsvector('simple', 'ÄRGER') @@ to_tsquery('simple', 'ärger')")
    assert one(connection, "SELECT 'Übung' ~* '^ü[[:alpha:]]+$'")


def test_order_is_by_code_points(connection: psycopg.Connection[Any]) -> None:
    order = "SELECT array_agg(word ORDER BY word) FROM unnest(%s::text[]) word"
    assert one(connection, order, WORDS) == sorted(WORDS)
