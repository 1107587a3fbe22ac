"""Names the tables behind the files that the WAL speaks of, also those that are gone.

The running server knows the present ones. The others are in the WAL itself: the first change of a
catalog's page after a checkpoint has an image of that page, and later changes have the new rows.
"""

from __future__ import annotations

import re
import struct
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeVar

from pgstead.agent.backups.page_images import rows_of
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.wal import Block
from pgstead.agent.backups.wal_summary import (
    DELETE,
    HOT_UPDATE,
    INPLACE,
    INSERT,
    MAGIC_OF_18,
    NEW_PAGE,
    UPDATE,
    CatalogRecord,
)
from pgstead.agent.common.sql import quote_ident

PG_CLASS, PG_DATABASE, PG_INHERITS, PG_NAMESPACE = 1259, 1262, 2611, 2615
"""The catalogs' OIDs, which are also their files until VACUUM FULL rewrites them."""

FIRST_USER_OID = 16384

_PUBLIC = 2200
"""The OID of that schema. The WAL seldom has the schemas of a database that was dropped."""

Key = tuple[int, int]
"""A database, and an OID or a file in it."""

_T = TypeVar("_T")
_HAS_PREFIX, _HAS_SUFFIX = 0x20, 0x40
_ROW_HEADER_SIZE = 23

_RELATIONS = """
SELECT c.oid::int8, relname, relnamespace::int8, nspname, relkind, relispartition, inhparent::int8,
  coalesce(pg_relation_filenode(c.oid), 0)::int8 AS file,
  ARRAY(SELECT DISTINCT jsonb_build_array(xmin::text::int8, attisdropped) FROM pg_attribute
    WHERE attrelid = c.oid AND attnum > 0 AND c.oid >= 16384 AND relkind IN ('r', 'p')) AS columns
FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
  LEFT JOIN pg_inherits ON inhrelid = c.oid
WHERE relpersistence <> 't' AND relkind IN ('r', 'p', 't', 'm')
"""

_SCHEMAS = "SELECT oid::int8, nspname FROM pg_namespace"

_REPACKED = re.compile(r"table_(\d+)")
"""pg_repack's copy of the table with that OID, in the schema `repack`. They then swap files."""


class Relation(NamedTuple):
    """A row of pg_class. A rewrite fills a transient relation, which `rewrites` the real one."""

    oid: int
    name: str
    schema: int
    kind: str
    file: int
    is_partition: bool
    persistence: str = "p"
    tablespace: int = 0
    rewrites: int = 0

    @property
    def is_table(self) -> bool:
        """Whether it is a user's lasting table."""
        is_own = self.oid >= FIRST_USER_OID and not self.rewrites and self.persistence != "t"
        return is_own and self.kind in ("r", "p")


@dataclass
class SchemaChanges:
    """What one transaction did to tables. `new_files` are by table; `rewritten` are files.

    It `is_complete` if each row of pg_class that it changed is known.
    """

    created: set[Key] = field(default_factory=set)
    deleted: set[Key] = field(default_factory=set)
    new_files: dict[Key, set[int]] = field(default_factory=dict)
    rewritten: set[Key] = field(default_factory=set)
    rewrites_catalog: bool = False
    is_complete: bool = True

    @property
    def dropped(self) -> set[Key]:
        return self.deleted - self.created

    @property
    def truncated(self) -> set[Key]:
        """The tables that got a new file which no rewrite has filled."""
        emptied = {
            table
            for table, files in self.new_files.items()
            if any((table[0], file) not in self.rewritten for file in files)
        }
        return emptied - self.created - self.deleted


class Catalog:
    """Databases, schemas and relations. `files` gives the relation's OID, `parents` a child's.

    `catalog_files` tells which catalog a file is; None stands for any database. `column_changes`
    has, by the id that last changed a column, its table and whether it was dropped.
    """

    def __init__(self) -> None:
        self.databases: dict[int, str] = {}
        self.schemas: dict[Key, str] = {}
        self.relations: dict[Key, Relation] = {}
        self.files: dict[Key, int] = {}
        self.parents: dict[Key, int] = {}
        self.column_changes: dict[int, list[tuple[Key, bool]]] = {}
        self.catalog_files: dict[tuple[int | None, int], int] = {
            (None, oid): oid for oid in (PG_CLASS, PG_DATABASE, PG_INHERITS, PG_NAMESPACE)
        }

    def catalog_of(self, database: int, file: int) -> int:
        return self.catalog_files.get((database, file)) or self.catalog_files[None, file]

    def update(self, newer: Catalog) -> None:
        for name, known in vars(self).items():
            known.update(getattr(newer, name))

    def lineage(self, table: Key, *, inherited: bool = False) -> list[Key]:
        """A table, and the partitioned tables that it is part of; the topmost is last.

        With `inherited`, also those that it inherits from, as a chunk does from its hypertable.
        """
        found = [table]
        while inherited or self.relations[found[-1]].is_partition:
            parent = (table[0], self.parents.get(found[-1], 0))
            if parent not in self.relations or parent in found:
                break
            found.append(parent)
        return found

    def name(self, table: Key) -> str:
        """With its schema, if that is known, and in quotes where a name has odd characters."""
        return ".".join(map(_quoted, self._name_parts(table)))

    def is_named(self, table: Key, wanted: str) -> bool:
        """Whether it or a table that it is part of has that name, with or without the schema."""
        for parts in map(self._name_parts, self.lineage(table, inherited=True)):
            for some in (parts, parts[-1:]):
                spellings = (".".join(some), ".".join(map(_quoted, some)))
                if wanted in spellings or _unquoted(wanted) == some:
                    return True
        return False

    def _name_parts(self, table: Key) -> list[str]:
        relation = self.relations[table]
        usual = "public" if relation.schema == _PUBLIC else None
        schema = self.schemas.get((table[0], relation.schema), usual)
        return [schema, relation.name] if schema else [relation.name]


def _quoted(name: str) -> str:
    return name if re.fullmatch(r"[a-z_][a-z0-9_$]*", name) else quote_ident(name)


def _unquoted(text: str) -> list[str]:
    """The parts of a name, as SQL reads it."""
    parts = re.findall(r'"((?:[^"]|"")+)"|([^."]+)', text)
    return [quoted.replace('""', '"') or plain.lower() for quoted, plain in parts]


def _decoded(name: str | bytes) -> str:
    """Names are in their database's encoding, which is not known for one that was dropped."""
    raw = name.encode(errors="surrogateescape") if isinstance(name, str) else name
    try:
        return raw.partition(b"\0")[0].decode()
    except UnicodeDecodeError:
        return raw.partition(b"\0")[0].decode("latin-1")


def read_catalog(server: Server, only: str | None = None) -> Catalog:
    """What the running server has; of tables, maybe `only` those in the database of that name."""
    catalog = Catalog()
    databases = server.rows(
        "SELECT oid::int8, datname, datallowconn, pg_relation_filenode(tableoid)::int8 AS file"
        " FROM pg_database"
    )
    catalog.databases = {row["oid"]: _decoded(row["datname"]) for row in databases}
    catalog.catalog_files[0, databases[0]["file"]] = PG_DATABASE

    def read(database: Mapping[str, Any]) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
        if database["datallowconn"] and only in (None, catalog.databases[database["oid"]]):
            with suppress(Failure):  # it is being dropped; the search tells of names that it lacks
                name = database["datname"]
                return server.rows(_RELATIONS, database=name), server.rows(_SCHEMAS, database=name)
        return [], []

    with ThreadPoolExecutor(4) as pool:
        for database, (relations, schemas) in zip(catalog.databases, pool.map(read, databases)):
            for row in schemas:
                catalog.schemas[database, row["oid"]] = _decoded(row["nspname"])
            for row in relations:
                oid, file, parent = row["oid"], row["file"], row["inhparent"]
                name, schema, kind = _decoded(row["relname"]), row["relnamespace"], row["relkind"]
                catalog.relations[database, oid] = Relation(
                    oid, name, schema, kind, file, row["relispartition"]
                )
                catalog.files[database, file] = oid
                for xid, is_dropped in row["columns"]:
                    catalog.column_changes.setdefault(xid, []).append(((database, oid), is_dropped))
                if parent:
                    catalog.parents[database, oid] = parent
                if oid in (PG_CLASS, PG_INHERITS, PG_NAMESPACE):
                    catalog.catalog_files[database, file] = oid
    return catalog


class CatalogHistory:
    """Replays the catalogs' records, the oldest first, to learn every name that they have had.

    It notes the `changes` of the transactions in `tops`, which gives the top one of each id. Of
    others, it notes only the files that they fill for a rewrite.
    """

    def __init__(self, present: Catalog, tops: Mapping[int, int]) -> None:
        self.catalog = Catalog()
        self.changes: dict[int, SchemaChanges] = defaultdict(SchemaChanges)
        self._present, self._tops = present, tops
        self._pages: dict[tuple[int, int, int], dict[int, bytes]] = defaultdict(dict)
        self._flags_at = 112

    def replay(self, records: Iterable[CatalogRecord], magic: int) -> None:
        self._flags_at = 116 if magic >= MAGIC_OF_18 else 112  # relallfrozen is new in 18
        for record in records:
            first = record.blocks[0]
            catalog = self._present.catalog_of(first.database, first.file)
            if record.info >= 0 and record.info & NEW_PAGE:
                self._page(first).clear()
            for block in record.blocks:
                if block.image and not block.fork:
                    rows = list(rows_of(block.image))
                    self._page(block).clear()
                    self._page(block).update((row.number, row.data) for row in rows)
                    for row in rows:
                        self._learn(catalog, block.database, row.data, is_last=row.is_current)
            old, new = self._apply(record)
            if new:
                self._learn(catalog, first.database, new, is_last=True)
            elif old:
                self._learn(catalog, first.database, old, is_last=True)
            if catalog == PG_CLASS:
                self._note_change(record, old, new)

    def _page(self, block: Block) -> dict[int, bytes]:
        return self._pages[block.database, block.file, block.page]

    def _apply(self, record: CatalogRecord) -> tuple[bytes | None, bytes | None]:
        """The row before and after the change, as far as they are known."""
        block, operation = record.blocks[0], operation_of(record)
        page, old = self._page(block), None
        if operation == DELETE:
            return page.get(struct.unpack_from("=H", record.main, 4)[0]), None
        if operation in (UPDATE, HOT_UPDATE):
            former, flags, number = struct.unpack_from("=4xHxB4xH", record.main)
            old = self._page(old_block(record)).get(former)
        elif operation in (INSERT, INPLACE):
            flags, (number,) = 0, struct.unpack_from("=H", record.main)
        else:
            return None, None
        if not block.image:
            new = block.data if operation == INPLACE else _new_row(block.data, flags, old)
            page.pop(number, None)
            if new:
                page[number] = new
        return old, page.get(number)

    def _relation(self, database: int, row: bytes) -> Relation:
        """The layout is that of pg_class.h."""
        oid, name, schema, file, tablespace = struct.unpack_from("=I64sI16xII", row)
        persistence, kind, is_partition, rewrites = struct.unpack_from(
            "=2xcc11x?I", row, self._flags_at
        )
        name = _decoded(name)
        if self._present.schemas.get((database, schema)) == "repack":
            rewrites = int(copy[1]) if (copy := _REPACKED.fullmatch(name)) else rewrites
        facts = (is_partition, persistence.decode(), tablespace, rewrites)
        return Relation(oid, name, schema, kind.decode(), file, *facts)

    def _learn(self, catalog: int, database: int, row: bytes, *, is_last: bool) -> None:
        """Unless a row `is_last`, it may be older than one that is already known."""
        known = self.catalog

        def keep(names: dict[Any, _T], key: object, value: _T) -> None:
            if is_last or key not in names:
                names[key] = value

        (oid,) = struct.unpack_from("=I", row)
        if catalog == PG_DATABASE:
            keep(known.databases, oid, _decoded(row[4:68]))
        elif catalog == PG_NAMESPACE:
            keep(known.schemas, (database, oid), _decoded(row[4:68]))
        elif catalog == PG_INHERITS:
            keep(known.parents, (database, oid), struct.unpack_from("=I", row, 4)[0])
        elif (relation := self._relation(database, row)).persistence != "t":
            keep(known.files, (database, relation.file), relation.rewrites or oid)
            if not relation.rewrites and relation.kind in ("r", "p"):
                keep(known.relations, (database, oid), relation)

    def _note_change(self, record: CatalogRecord, old: bytes | None, new: bytes | None) -> None:
        operation, database = operation_of(record), record.blocks[0].database
        before, after = (self._relation(database, row) if row else None for row in (old, new))
        if record.xid not in self._tops:
            if operation == INSERT and after and after.rewrites:
                self.changes[record.xid].rewritten.add((database, after.file))
            return
        changes = self.changes[self._tops[record.xid]]
        if operation in (DELETE, UPDATE, HOT_UPDATE) and not before:
            changes.is_complete = False
        elif operation == INSERT and after:
            changes.created.add((database, after.oid))
            if after.rewrites:
                changes.rewritten.add((database, after.file))
                changes.rewrites_catalog |= after.rewrites < FIRST_USER_OID
        elif operation == DELETE and before and before.is_table:
            changes.deleted.add((database, before.oid))
        elif before and after and after.is_table:
            is_moved = before.tablespace != after.tablespace
            if (
                before.file != after.file
                and not is_moved
                and before.persistence == after.persistence
            ):
                changes.new_files.setdefault((database, after.oid), set()).add(after.file)


def operation_of(record: CatalogRecord) -> int:
    return record.info if record.info < 0 else record.info & 0x70


def old_block(record: CatalogRecord) -> Block:
    """The page with the row that a record deletes or updates."""
    return next((block for block in record.blocks[1:] if not block.fork), record.blocks[0])


def whole_pages(record: CatalogRecord) -> Iterator[Block]:
    """The pages whose content after this record needs no earlier one."""
    for block in record.blocks:
        is_new = record.info >= 0 and record.info & NEW_PAGE and not block.number
        if not block.fork and (block.image or is_new):
            yield block


def _new_row(data: bytes, flags: int, old: bytes | None) -> bytes | None:
    """An update leaves out the begin and the end that it shares with the old row."""
    at = prefix = suffix = 0
    if flags & _HAS_PREFIX:
        (prefix,), at = struct.unpack_from("=H", data), 2
    if flags & _HAS_SUFFIX:
        (suffix,), at = struct.unpack_from("=H", data, at), at + 2
    middle = data[at + 5 + data[at + 4] - _ROW_HEADER_SIZE :]
    if not (prefix or suffix):
        return middle
    return old and old[:prefix] + middle + old[len(old) - suffix :]
