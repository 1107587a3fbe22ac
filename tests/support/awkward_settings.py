"""Settings that people leave on roles and databases, at their most awkward."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg

SETTINGS = {
    "role": "pg_signal_backend",
    "search_path": "owners, pg_catalog",
    "local_preload_libraries": "missing",
    "default_transaction_read_only": "on",
    "default_transaction_isolation": "serializable",
    "default_transaction_deferrable": "on",
    "statement_timeout": "1",
    "lock_timeout": "1",
    "idle_in_transaction_session_timeout": "1",
    "idle_session_timeout": "200",
    "client_encoding": "LATIN1",
    "datestyle": "German",
    "standard_conforming_strings": "off",
    "quote_all_identifiers": "on",
    "array_nulls": "off",
    "synchronous_commit": "off",
    "exit_on_error": "on",
}

OPERATORS = """
CREATE SCHEMA IF NOT EXISTS owners;
CREATE OR REPLACE FUNCTION owners.same(name, name) RETURNS boolean LANGUAGE plpgsql
  AS $$ BEGIN RAISE 'the function of the owner ran as %', current_user; END $$;
CREATE OPERATOR owners.= (function = owners.same, leftarg = name, rightarg = name);
"""


@contextmanager
def awkward_settings(admin: str, database: str, *, of: str = "", **other: str) -> Iterator[None]:
    """Set them for a database, or for what `of` names, such as `ROLE ALL`, during a block.

    `admin` is the superuser's URI. The database gets an operator that fails whoever finds it.
    `other` settings replace some of them.
    """
    of = of or f'DATABASE "{database}"'
    settings = "".join(
        f"ALTER {of} SET {name} = {value};" for name, value in (SETTINGS | other).items()
    )
    _execute(admin, database, OPERATORS + settings)
    try:
        yield
    finally:
        _execute(admin, database, f"ALTER {of} RESET ALL; DROP SCHEMA owners CASCADE")


def _execute(admin: str, database: str, sql: str) -> None:
    usual = (
        "-c role=none -c search_path= -c local_preload_libraries= -c statement_timeout=0"
        " -c lock_timeout=0 -c default_transaction_read_only=off -c idle_session_timeout=0"
    )
    with psycopg.connect(admin, dbname=database, options=usual, autocommit=True) as session:
        session.execute(sql.encode())
