"""Definitions as pg_dump writes them, read from the table of contents of its custom format.

The format is in PostgreSQL's pg_backup_archiver.c (`ReadHead`, `ReadToc`).
"""

from __future__ import annotations

import io
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

from pgstead.agent.common.sql import quote_ident
from pgstead.clusters.imports.sides import Database
from pgstead.clusters.undo.old_copy import OldCopy
from pgstead.errors import Refused

_OLDEST, _WITH_ALGORITHM, _NEWEST = (1, 14), (1, 15), (1, 16)
_POST_DATA = 4

_FIRST_WITH_TABLE_ATTACH = 14

_ATTACHING = """
SELECT inhrelid,
  format('ALTER TABLE ONLY %s ATTACH PARTITION %s ', inhparent::regclass, inhrelid::regclass)
FROM pg_inherits JOIN pg_class ON oid = inhrelid
WHERE relispartition AND relkind IN ('r', 'p', 'f')"""

_RELATIONS = """
SELECT c.oid, nspname::text, relname::text FROM pg_class c
JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND c.oid >= 16384"""


@dataclass(frozen=True, slots=True)
class Entry:
    """Statements that create one object, or add something to the entries that it `follows`.

    `address` is the OID of the object's catalog and its own. The former is 0 for an addition,
    such as a comment or privileges. `kind` is pg_dump's word, and names are not quoted.
    """

    kind: str
    name: str
    statements: str
    address: tuple[int, int] = (0, 0)
    schema: str = ""
    owner: str = ""
    tablespace: str = ""
    access_method: str = ""
    is_post_data: bool = False
    number: int = 0
    follows: tuple[int, ...] = ()


def entries(copy: OldCopy, old: Database, relations: Collection[int]) -> list[Entry]:
    """The schema in the order of a restore. Only these relations are in it, and get locked."""
    names = {oid: f"{schema}\0{name}\0" for oid, schema, name in old.rows(_RELATIONS)}
    wanted = {name for oid, name in names.items() if oid in relations}
    left_out = (f"--exclude-table={one}" for one in _patterns(set(names.values()), wanted))
    options = ("--format=custom", "--schema-only", "--no-subscriptions", "--encoding=UTF8")
    found = _Archive(copy.output(old, "pg_dump", *options, *left_out)).entries()
    return found if old.major >= _FIRST_WITH_TABLE_ATTACH else list(_attached_apart(old, found))


def _attached_apart(old: Database, found: list[Entry]) -> Iterator[Entry]:
    """An older pg_dump attaches a partition in the entry that creates it."""
    attaching = dict(old.rows(_ATTACHING))
    for entry in found:
        if entry.kind not in ("TABLE", "FOREIGN TABLE") or entry.address[1] not in attaching:
            yield entry
            continue
        text, begin = entry.statements, re.escape(attaching[entry.address[1]])
        *_, attach = re.finditer(f"{begin}(?:[^';]|'[^']*')*;\n", text)
        yield replace(entry, statements=text[: attach.start()] + text[attach.end() :])
        addition = replace(entry, address=(0, 0), number=-entry.number, follows=(entry.number,))
        yield replace(addition, kind="TABLE ATTACH", statements=attach[0])


def _patterns(names: set[str], wanted: set[str]) -> list[str]:
    """A few patterns that match all other names: their shortest beginnings that no wanted one has.

    With `--table`, pg_dump would leave out schemas, types and functions.
    """
    shared = {name[:end] for name in wanted for end in range(1, len(name))}
    patterns = set()
    for name in names - wanted:
        end = next(end for end in range(1, len(name) + 1) if name[:end] not in shared)
        *whole, begun = name[:end].split("\0")
        parts = [*map(quote_ident, whole), f"{quote_ident(begun) if begun else ''}*", "*"]
        patterns.add(".".join(parts[:2]))
    return sorted(patterns)


class _Archive:
    def __init__(self, content: bytes) -> None:
        self.read = io.BytesIO(content).read
        major, minor, _, self.int_size, self.offset_size, _ = self.read(11)[5:]
        self.version = major, minor
        if not _OLDEST <= self.version <= _NEWEST:
            raise Refused(
                f"pg_dump writes version {major}.{minor} of its format, which pgstead cannot read",
                hint="upgrade pgstead",
            )
        compression = 1 if self.version >= _WITH_ALGORITHM else self.int_size + 1
        self.read(compression + 7 * (self.int_size + 1))  # seven numbers are the dump's time
        self.texts(3)

    def number(self) -> int:
        sign = -1 if self.read(1)[0] else 1
        return sign * int.from_bytes(self.read(self.int_size), "little")

    def text(self) -> str:
        return self.read(max(self.number(), 0)).decode()

    def texts(self, count: int) -> list[str]:
        return [self.text() for _ in range(count)]

    def entries(self) -> list[Entry]:
        return [self.entry() for _ in range(self.number())]

    def entry(self) -> Entry:
        number, _ = self.number(), self.number()
        catalog, oid, name, kind = self.texts(4)
        section = self.number()
        statements, _, _, schema, tablespace, access_method = self.texts(6)
        if self.version >= _NEWEST:
            self.number()
        owner, _ = self.texts(2)
        follows = tuple(map(int, iter(self.text, "")))
        self.read(1 + self.offset_size)
        return Entry(
            kind,
            name,
            statements,
            address=(int(catalog), int(oid)),
            schema=schema,
            owner=owner,
            tablespace=tablespace,
            access_method=access_method,
            is_post_data=section == _POST_DATA,
            number=number,
            follows=follows,
        )
