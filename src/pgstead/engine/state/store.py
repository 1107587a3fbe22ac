"""The rows of the state: resources, materials' ciphertexts, applies, steps."""

from __future__ import annotations

import json
import secrets
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa

from pgstead.engine.resource import Recorded
from pgstead.engine.state import tables
from pgstead.engine.state.command_lock import long_commands
from pgstead.engine.state.database import Database
from pgstead.engine.state.history import History, timestamp
from pgstead.engine.state.home import Home
from pgstead.engine.state.tables import applies, materials, resources, stacks, steps
from pgstead.engine.state.url import default_url, url_of
from pgstead.errors import StateError

if TYPE_CHECKING:
    from pathlib import Path

    from sqlalchemy.dialects import postgresql, sqlite

__all__ = [
    "State",
    "clear",
    "default_url",
    "draft",
    "journal_row",
    "open_state",
    "recorded_row",
    "shared_in",
    "shared_row",
    "update_materials",
    "url_of",
]


def open_state(url: str, stack_name: str, *, create: bool) -> State:
    """The state of one stack, at `sqlite:///PATH` or `postgresql://...`.

    Without `create`, one that is not there is an empty view that refuses to be written;
    nothing is written to disk. Raises `StateError`.
    """
    database = Database(url)
    try:
        if create:
            database.make_file()
        if (create or database.exists()) and tables.prepare(database, create=create):
            return _of_stack(database, stack_name, create=create)
    except BaseException:
        database.close()
        raise
    database.close()
    return State(_in_memory(), stack_name, _new_id(), writable=False)


def draft(stack_name: str, stack_id: str | None = None) -> State:
    """An empty state in memory, which goes with the process; with a new id if none is given."""
    database = _in_memory()
    stack_id = stack_id or _new_id()
    row = {"name": stack_name, "id": stack_id, "created": timestamp()}
    database.write(sa.insert(stacks).values(row))
    return State(database, stack_name, stack_id, writable=True)


def _in_memory() -> Database:
    database = Database("sqlite://")
    tables.prepare(database, create=True)
    return database


def _of_stack(database: Database, stack_name: str, *, create: bool) -> State:
    wanted = sa.select(stacks.c.id).where(stacks.c.name == stack_name)
    found = database.read(wanted)
    if not found and not create:
        return State(database, stack_name, _new_id(), writable=False)
    if not found:
        row = {"name": stack_name, "id": _new_id(), "created": timestamp()}
        # Another process may have made it meanwhile: the first one counts.
        database.write(_insert(database, stacks).values(row).on_conflict_do_nothing())
        found = database.read(wanted)
    return State(database, stack_name, str(found[0].id), writable=True)


class State(History):
    """The rows of one stack. Safe to use from several threads; one row per write.

    All methods raise `StateError`.
    """

    def __init__(self, database: Database, stack: str, stack_id: str, *, writable: bool) -> None:
        super().__init__(database, stack, writable=writable)
        self.stack_id, self.path = stack_id, database.path
        self._upsert = _upsert(database)
        self._update_stack = sa.update(stacks).where(stacks.c.name == stack)

    def is_idle(self) -> bool:
        """Whether no command works on the stack, with its lock or without."""
        return super().is_idle() and not long_commands(self)

    def home(self) -> Home | None:
        """Where the state belongs (`engine.state.home`); None if that was never recorded."""
        found = self.database.read(_HOME, of=self.stack)
        return Home.from_row(found[0].home) if found else None

    def remember_home(self, home: Home) -> None:
        """Record where the state belongs."""
        self.check_writable()
        self.database.write(self._update_stack.values(home=home.as_row()))

    def maintenance(self) -> dict[str, dict[str, str]]:
        """The hosts in maintenance, by name, with what `pgstead maintenance` notes of each."""
        found = self.database.read(_MAINTENANCE, of=self.stack)
        return dict(found[0].maintenance or {}) if found else {}

    def note_maintenance(self, hosts: Mapping[str, Mapping[str, str]]) -> None:
        """Record which hosts are in maintenance from now on."""
        self.check_writable()
        noted = {host: dict(notes) for host, notes in hosts.items()}
        self.database.write(self._update_stack.values(maintenance=noted or None))
        self.written(at_once=True)

    def shared(self) -> str | None:
        """Its version on the machines; empty before the first, None if they do not keep it."""
        with self.database.reading() as connection:
            return shared_in(connection, self.stack)

    def note_shared(self, version: str | None) -> None:
        """Record what `shared` gives."""
        self.check_writable()
        if version is None:
            self.database.write(_FORGET, of=_sharing_of(self.stack), at=_SHARED)
        else:
            self.database.write(self._upsert, **shared_row(self.stack, version))

    def keep_aside(self, suffix: str) -> Path | None:
        """Copy SQLite's file to a name that no stack's state can have."""
        if self.path is None:
            return None
        target = self.path.with_name(f"{self.path.name}.{suffix}")
        target.unlink(missing_ok=True)
        self.database.copy_to(target)
        return target

    def journal(self) -> dict[str, Any]:
        """The records of unfinished work, by name; a damaged one is the text of its row."""
        rows = self.database.read(_JOURNAL, of=journal_of(self.stack))
        return {row.address: _content(row.attributes) for row in rows}

    def note(self, name: str, content: object) -> None:
        """Replace an entry of the journal; None deletes it."""
        self.note_all({name: content})

    def note_all(self, entries: Mapping[str, object]) -> None:
        """As `note`, for several entries: all or nothing."""
        self.check_writable()
        with self.database.transaction() as connection:
            for name, content in entries.items():
                if content is None:
                    connection.execute(_FORGET, {"of": journal_of(self.stack), "at": name})
                else:
                    connection.execute(self._upsert, journal_row(self.stack, name, content))
        self.written(at_once=True)

    def recorded(self) -> dict[str, Recorded]:
        """All recorded resources, by address."""
        mine = sa.select(resources).where(resources.c.stack == self.stack)
        rows = self.database.read(mine.order_by(resources.c.address))
        return {row.address: _to_recorded(row) for row in rows}

    def record(self, recorded: Recorded) -> None:
        """Record a resource, in place of its previous record."""
        self.check_writable()
        self.database.write(self._upsert, **recorded_row(self.stack, recorded))
        self.written()

    def forget(self, address: str) -> None:
        """Forget a resource that is gone."""
        self.check_writable()
        self.database.write(_FORGET, of=self.stack, at=address)
        self.written()

    def materials(self) -> dict[str, bytes]:
        """The materials' ciphertexts, by name."""
        return {
            row.name: bytes(row.ciphertext) for row in self.database.read(_MATERIALS, of=self.stack)
        }

    def version(self) -> tuple[object, ...]:
        """Differs once addresses, certificates or passwords were changed, also by others."""
        found = self.database.read(_VERSION, of=self.stack)
        return tuple(found[0]) if found else ()

    def key_check(self) -> bytes | None:
        """A value to recognise the right key; None before the first save."""
        found = self.database.read(_KEY_CHECK, of=self.stack)
        return bytes(found[0].key_check) if found and found[0].key_check else None

    def put_materials(
        self,
        changed: Mapping[str, bytes],
        removed: Collection[str] = (),
        *,
        key_check: bytes,
        expected: bytes | None,
    ) -> None:
        """Write, replace and delete materials, all or nothing.

        `expected` is the key check that was read with them. Raises `StateError`, and writes
        nothing, if it has changed since.
        """
        self.check_writable()
        with self.database.transaction() as connection:
            found = connection.execute(_KEY_CHECK, {"of": self.stack}).one_or_none()
            if found is None or found.key_check != expected:
                raise StateError(
                    f"another process has just changed the key of stack {self.stack!r}",
                    hint="run the same command again",
                )
            update_materials(connection, self.stack, changed, removed)
            connection.execute(self._update_stack.values(key_check=key_check))

    def begin_anew(self) -> None:
        """Delete everything, including the history, and become the state of a new stack."""
        self.check_writable()
        new = _new_id()
        with self.database.transaction() as connection:
            clear(connection, self.stack)
            fresh = {"id": new, "key_check": None, "maintenance": None, "created": timestamp()}
            connection.execute(self._update_stack.values(fresh))
        self.stack_id = new

    def wipe(self) -> None:
        """Delete all resources and materials, after a destroy; the history stays."""
        self.check_writable()
        with self.database.transaction() as connection:
            for table in (resources, materials):
                connection.execute(sa.delete(table).where(table.c.stack == self.stack))
            connection.execute(self._update_stack.values(key_check=None, maintenance=None))

    def close(self) -> None:
        """Close the database."""
        self.database.close()


def clear(connection: sa.Connection, stack: str) -> None:
    """Remove all rows of a stack but its own, within the caller's transaction."""
    old = sa.select(applies.c.id).where(applies.c.stack == stack)
    connection.execute(sa.delete(steps).where(steps.c.apply.in_(old)))
    for table in (applies, resources, materials):
        connection.execute(sa.delete(table).where(table.c.stack == stack))
    beside = (journal_of(stack), _sharing_of(stack))
    connection.execute(sa.delete(resources).where(resources.c.stack.in_(beside)))


def journal_of(stack: str) -> str:
    """The name under which a stack's journal is among the resources; no stack can have it.

    So the journal needs no table of its own, and earlier releases can still share the database.
    """
    return f"{stack}/journal"


def journal_row(stack: str, name: str, content: object) -> dict[str, Any]:
    """An entry of the journal as a row of the resources' table."""
    row = recorded_row(journal_of(stack), Recorded(name, "journal", {}))
    return row | {"attributes": {"content": content}}


def _content(attributes: str) -> Any:
    """The inverse of `journal_row`."""
    with suppress(ValueError, LookupError, TypeError):
        if (content := json.loads(attributes)["content"]) is not None:
            return content
    return str(attributes)


def _sharing_of(stack: str) -> str:
    """As `journal_of`, for the one row of `State.shared`."""
    return f"{stack}/sharing"


def shared_row(stack: str, version: str) -> dict[str, Any]:
    """`State.shared` as a row of the resources' table."""
    return recorded_row(_sharing_of(stack), Recorded(_SHARED, "sharing", {"content": version}))


def shared_in(connection: sa.Connection, stack: str) -> str | None:
    """`State.shared`, within the caller's transaction."""
    row = connection.execute(_JOURNAL, {"of": _sharing_of(stack)}).one_or_none()
    return None if row is None else str(_content(row.attributes))


def update_materials(
    connection: sa.Connection,
    stack: str,
    changed: Mapping[str, bytes],
    removed: Collection[str] = (),
) -> None:
    """Remove and replace rows, within the caller's transaction."""
    gone = [{"of": stack, "called": name} for name in {*changed, *removed}]
    if gone:
        connection.execute(_REMOVE_MATERIAL, gone)
    rows = [
        {"stack": stack, "name": name, "ciphertext": ciphertext, "created": timestamp()}
        for name, ciphertext in sorted(changed.items())
    ]
    if rows:
        connection.execute(sa.insert(materials), rows)


_SHARED = "version"
_FORGET = sa.delete(resources).where(
    resources.c.stack == sa.bindparam("of"), resources.c.address == sa.bindparam("at")
)
_JOURNAL = sa.select(
    resources.c.address, sa.cast(resources.c.attributes, sa.Text).label("attributes")
).where(resources.c.stack == sa.bindparam("of"))
_MATERIALS = sa.select(materials.c.name, materials.c.ciphertext).where(
    materials.c.stack == sa.bindparam("of")
)
_VERSION = sa.select(
    sa.func.count(materials.c.name),
    sa.func.max(materials.c.created),
    sa.select(stacks.c.id).where(stacks.c.name == sa.bindparam("of")).scalar_subquery(),
).where(materials.c.stack == sa.bindparam("of"))
_REMOVE_MATERIAL = sa.delete(materials).where(
    materials.c.stack == sa.bindparam("of"), materials.c.name == sa.bindparam("called")
)
_HOME = sa.select(stacks.c.home).where(stacks.c.name == sa.bindparam("of"))
_MAINTENANCE = sa.select(stacks.c.maintenance).where(stacks.c.name == sa.bindparam("of"))
_KEY_CHECK = sa.select(stacks.c.key_check).where(stacks.c.name == sa.bindparam("of"))


def _upsert(database: Database) -> sa.Executable:
    insert = _insert(database, resources)
    keys = ("stack", "address")
    others = {
        each.name: insert.excluded[each.name] for each in resources.c if each.name not in keys
    }
    return insert.on_conflict_do_update(index_elements=keys, set_=others)


def _insert(database: Database, table: sa.Table) -> postgresql.Insert | sqlite.Insert:
    """Each dialect's own, since SQL leaves it to them what becomes of rows that are there."""
    if database.kind == "postgresql":
        from sqlalchemy.dialects import postgresql  # noqa: PLC0415 - seldom, and slow to import

        return postgresql.insert(table)
    from sqlalchemy.dialects import sqlite  # noqa: PLC0415 - not where the other one is meant

    return sqlite.insert(table)


def recorded_row(stack: str, recorded: Recorded) -> dict[str, Any]:
    """A resource as a row of its table."""
    return {
        "stack": stack,
        "address": recorded.address,
        "kind": recorded.kind,
        "status": recorded.status,
        "attributes": dict(recorded.values),
        "after": list(recorded.after),
        "place": dict(recorded.place),
        "holds_data": recorded.holds_data,
        "only_copy": recorded.only_copy,
    }


def _to_recorded(row: sa.Row[Any]) -> Recorded:
    return Recorded(
        address=row.address,
        kind=row.kind,
        values=row.attributes,
        status=row.status,
        after=tuple(row.after),
        place=row.place,
        holds_data=row.holds_data,
        only_copy=row.only_copy,
    )


def _new_id() -> str:
    return secrets.token_hex(4)
