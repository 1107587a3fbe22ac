"""The state's tables, and how older schemas are upgraded.

All stacks of a team share one database: every row has the name of its stack.
Times are ISO 8601 texts in UTC.
"""

from __future__ import annotations

from collections.abc import Callable

import sqlalchemy as sa

from pgstead.engine.state.database import Database
from pgstead.errors import StateError

metadata = sa.MetaData()

version_table = sa.Table(
    "pgstead_schema", metadata, sa.Column("version", sa.Integer, nullable=False)
)

stacks = sa.Table(
    "pgstead_stacks",
    metadata,
    sa.Column("name", sa.Text, primary_key=True),
    sa.Column("id", sa.Text, nullable=False),
    sa.Column("key_check", sa.LargeBinary),
    sa.Column("created", sa.Text, nullable=False),
    sa.Column("home", sa.JSON(none_as_null=True)),
    sa.Column("maintenance", sa.JSON(none_as_null=True)),
)

resources = sa.Table(
    "pgstead_resources",
    metadata,
    sa.Column("stack", sa.Text, primary_key=True),
    sa.Column("address", sa.Text, primary_key=True),
    sa.Column("kind", sa.Text, nullable=False),
    sa.Column("status", sa.Text, nullable=False),
    sa.Column("attributes", sa.JSON, nullable=False),
    sa.Column("after", sa.JSON, nullable=False),
    sa.Column("place", sa.JSON, nullable=False),
    sa.Column("holds_data", sa.Boolean, nullable=False),
    sa.Column("only_copy", sa.Boolean, nullable=False),
)

materials = sa.Table(
    "pgstead_materials",
    metadata,
    sa.Column("stack", sa.Text, primary_key=True),
    sa.Column("name", sa.Text, primary_key=True),
    sa.Column("ciphertext", sa.LargeBinary, nullable=False),
    sa.Column("created", sa.Text, nullable=False),
)

applies = sa.Table(
    "pgstead_applies",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("stack", sa.Text, nullable=False, index=True),
    sa.Column("command", sa.Text, nullable=False),
    sa.Column("by", sa.Text, nullable=False),
    sa.Column("started", sa.Text, nullable=False),
    sa.Column("ended", sa.Text),
    sa.Column("outcome", sa.Text),
    sa.Column("summary", sa.Text),
)

steps = sa.Table(
    "pgstead_steps",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column(
        "apply",
        sa.Integer,
        sa.ForeignKey("pgstead_applies.id"),
        nullable=False,
        index=True,
    ),
    sa.Column("resource", sa.Text, nullable=False),
    sa.Column("title", sa.Text, nullable=False),
    sa.Column("started", sa.Text, nullable=False),
    sa.Column("ended", sa.Text),
    sa.Column("error", sa.Text),
)


Migration = Callable[[sa.Connection], None]
"""The upgrade from one schema to the next; it runs in the transaction that records it."""


def _add_homes(connection: sa.Connection) -> None:
    connection.exec_driver_sql("ALTER TABLE pgstead_stacks ADD COLUMN home JSON")


def _add_maintenance(connection: sa.Connection) -> None:
    connection.exec_driver_sql("ALTER TABLE pgstead_stacks ADD COLUMN maintenance JSON")


MIGRATIONS: tuple[Migration, ...] = (_add_homes, _add_maintenance)
"""The first upgrades version 1 to 2, and so on; the result must match `metadata`.

Never change a released one: add another, and change the tables above to match.
"""


def version_of(database: Database, connection: sa.Connection) -> int | None:
    """The schema's version; None where there is none yet."""
    if not sa.inspect(connection).has_table(version_table.name):
        return None
    found = connection.execute(sa.select(version_table.c.version)).scalar_one_or_none()
    if not isinstance(found, int):
        raise StateError(
            f"the state {database.where} is damaged: it has no schema version",
            hint="restore a backup, or use `pgstead state import`",
        )
    return found


def prepare(
    database: Database, *, create: bool, migrations: tuple[Migration, ...] = MIGRATIONS
) -> bool:
    """Upgrade the schema to the current version; False if there is none.

    If two processes do it at once, one waits for the other. Raises `StateError` if the schema is
    newer than this pgstead.
    """
    latest = 1 + len(migrations)
    with database.reading() as connection:
        found = version_of(database, connection)
    if found == latest:
        return True
    if found is None and not create:
        return False
    with database.transaction() as connection:
        # Wait for other processes; with SQLite, the transaction has already done so.
        if database.kind == "postgresql":
            lock = "SELECT pg_advisory_xact_lock(hashtext('pgstead'), hashtext('schema'))"
            connection.exec_driver_sql(lock)
        _advance(database, connection, migrations)
    return True


def _advance(
    database: Database, connection: sa.Connection, migrations: tuple[Migration, ...]
) -> None:
    found = version_of(database, connection)
    latest = 1 + len(migrations)
    if found is None:
        metadata.create_all(connection, checkfirst=False)
        connection.execute(sa.insert(version_table).values(version=latest))
        return
    if found > latest:
        raise StateError(
            f"the state {database.where} was written by a newer pgstead "
            f"(its schema is {found}, this one knows {latest})",
            hint="upgrade pgstead",
        )
    for migration in migrations[found - 1 :]:
        migration(connection)
    connection.execute(sa.update(version_table).values(version=latest))
