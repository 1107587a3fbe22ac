"""What PostgreSQL must have for a connection pooler: a function that tells how to check a password.

It stands in every database, and in the template of new ones: PgBouncer before 1.19 asks in the
database that the client wants. It tells nothing about superusers, replication and ended passwords.
"""

from __future__ import annotations

from collections.abc import Iterable

from pgstead.clients.postgres import PostgresClient

TEMPLATE = "template1"

_BODY = """
  select rolname, rolpassword from pg_authid
  where rolname = wanted and rolcanlogin and not rolsuper and not rolreplication
    and (rolvaliduntil is null or rolvaliduntil > now())
"""

_ENSURE = f"""
begin;
create schema if not exists pgbouncer;
grant usage on schema pgbouncer to pgbouncer;
create or replace function pgbouncer.secret_of(wanted text)
  returns table (usename name, passwd text)
  language sql stable security definer set search_path = pg_catalog, pg_temp as $${_BODY}$$;
revoke all on function pgbouncer.secret_of from public;
grant execute on function pgbouncer.secret_of to pgbouncer;
commit;
"""


def is_ready(server: PostgresClient) -> bool:
    """Whether the database that it is connected to has the function, as it should be."""
    rows = server.rows(
        "select prosrc = %s and prosecdef and coalesce("
        " pg_catalog.has_function_privilege('pgbouncer', oid, 'execute'), false)"
        " from pg_catalog.pg_proc where oid = pg_catalog.to_regprocedure(%s)",
        _BODY,
        "pgbouncer.secret_of(text)",
    )
    return bool(rows and rows[0][0])


def make_ready(server: PostgresClient) -> None:
    """Make the function in the database that it is connected to."""
    if not is_ready(server):
        server.rows(_ENSURE)


def databases(there: Iterable[str]) -> tuple[str, ...]:
    """Where the function belongs, given the databases that are no templates."""
    return (TEMPLATE, *there)
