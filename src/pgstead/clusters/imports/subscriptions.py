"""The source's own subscriptions. They rest while the stack serves.

A worker starts whenever the closed database lets a session in. The rows that it brought would be
missing in the stack, and a return would delete them.
"""

from __future__ import annotations

from collections.abc import Collection

from pgstead.agent.common.sql import quote_ident
from pgstead.clusters.imports import reactions
from pgstead.clusters.imports.sides import Database, literal

_OF_DATABASE = """
SELECT subname::text FROM pg_subscription s
WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())"""

_FEEDING = f"""{_OF_DATABASE} AND EXISTS (
  SELECT FROM pg_subscription_rel, unnest({{tables}}::regclass[]) AS id
  WHERE srsubid = s.oid AND (srrelid = id OR srrelid IN (SELECT pg_partition_ancestors(id))))"""


def enabled(database: Database, *, owned: bool) -> list[str]:
    """Those that the login can disable, or else those that it cannot."""
    return database.column(
        f"{_OF_DATABASE} AND subenabled AND pg_has_role(subowner, 'USAGE') = {owned} ORDER BY 1"
    )


def feeding(database: Database, tables: Collection[str]) -> list[str]:
    """Those that write to any of these tables."""
    return database.column(_FEEDING.format(tables=literal(list(tables))))


def switch(database: Database, names: Collection[str], *, on: bool) -> None:
    """Enable or disable those of them that still exist."""
    if not names:
        return
    with database.transaction(), reactions.unseen(database):
        for name in (one for one in database.column(_OF_DATABASE) if one in names):
            database.rows(f"ALTER SUBSCRIPTION {quote_ident(name)} {'ENABLE' if on else 'DISABLE'}")
