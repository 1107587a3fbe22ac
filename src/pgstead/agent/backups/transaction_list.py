"""Lists the transactions in the WAL archive that dropped or truncated tables, or changed rows.

The WAL is read once, from the newest segment backwards, so a transaction's commit is known before
its changes are. Only those are kept that may be listed. The catalogs' records are put aside in a
file, and replayed at the end to name the tables.
"""

from __future__ import annotations

import heapq
import pickle
import tempfile
import zlib
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import chain, zip_longest
from math import inf
from typing import IO

from pgstead.agent.backups.relation_names import (
    FIRST_USER_OID,
    PG_NAMESPACE,
    Catalog,
    CatalogHistory,
    Key,
    SchemaChanges,
    old_block,
    operation_of,
    read_catalog,
    whole_pages,
)
from pgstead.agent.backups.server import Server
from pgstead.agent.backups.transactions import first_of_last
from pgstead.agent.backups.wal_summary import (
    COPY,
    DELETE,
    HOT_UPDATE,
    INSERT,
    MOVE,
    RETRACT,
    UPDATE,
    CommitRecord,
    SegmentSummary,
    WalLine,
    open_wal_line,
    precedes,
)
from pgstead.agent.common.units import format_size, rough_span

FEWEST_ROWS = 10
"""A transaction with fewer is listed only for a named table."""

_DISORDER = 10**6
"""Microseconds by which the times of commits may be out of order."""

_OWN = "pgstead_"
"""Begins the names of pgstead's schemas."""

_SPARE = 200
"""More of the largest are kept than are listed, since some rows turn out not to be a table's."""

_SEGMENTS_FOR_NAMES = 64
"""How much further the WAL is read for the names of a dropped database's tables."""


@dataclass(frozen=True)
class _Request:
    """The times are in microseconds since 1970."""

    since: float
    until: float
    table: str | None
    database: str | None
    limit: int


class _Work:
    """A committed transaction. `rows` counts by database, file and operation.

    `columns` are items of `Catalog.column_changes`.
    """

    __slots__ = ("columns", "commit", "dropped_database", "is_whole", "rows")

    def __init__(self, commit: CommitRecord) -> None:
        self.commit = commit
        self.rows: dict[tuple[int, int, int], int] = {}
        self.dropped_database = 0
        self.columns: list[tuple[Key, bool]] = []
        self.is_whole = True

    def files(self) -> set[Key]:
        """Those that it changed or removed."""
        return {*(key[:2] for key in self.rows), *self.commit.removed}


@dataclass
class TableChange:
    table: str
    inserted: int = 0
    updated: int = 0
    deleted: int = 0
    dropped: bool = False
    truncated: bool = False
    altered: bool = False

    @property
    def is_drop(self) -> bool:
        return self.dropped or self.altered

    @property
    def rows(self) -> int:
        return self.inserted + self.updated + self.deleted


@dataclass
class Listed:
    xid: int
    position: int
    at: float
    database: str
    tables: list[TableChange]
    drops_database: bool


@dataclass
class Found:
    """The transactions, the newest first, and what may be missing among them.

    `begins` is the time of the archive's first commit, if it does not reach back far enough.
    `gaps` are the times of the commits around missing WAL; None where there is none. The
    transactions in `unnamed` changed or removed files whose tables are not known, and those in
    `partial` may have begun in WAL that is missing. `unknown` is the wanted database or table, if
    none has that name.
    """

    transactions: list[Listed] = field(default_factory=list)
    begins: float | None = None
    gaps: list[list[float | None]] = field(default_factory=list)
    unnamed: list[int] = field(default_factory=list)
    partial: list[int] = field(default_factory=list)
    unknown: str = ""


def list_transactions(
    server: Server,
    *,
    since: float,
    until: float | None,
    table: str | None,
    database: str | None,
    limit: int,
    begin: int,
    end: int,
    timeline: int,
    left: Mapping[str, int],
) -> Found:
    """Search the WAL from `begin` to `end` of that `timeline`, which `left` its ancestors there."""
    request = _Request(since * 1e6, inf if until is None else until * 1e6, table, database, limit)
    server.report("reading the tables' names")
    present = read_catalog(server, database)
    with open_wal_line(server, timeline, left) as line:
        numbers = range(begin // line.size, -(-end // line.size))

        def search(stop: int) -> Found:
            with tempfile.TemporaryFile(dir=server.notes) as spool:
                scan = _Scan(request, present, spool)
                scan.read_back(server, line, range(stop - 1, numbers.start - 1, -1))
                return scan.result()

        def is_later(number: int) -> bool:
            """Whether the segment's first commit, or else the next one, is after `until`."""
            for one in range(number, numbers.stop):
                server.report(f"reading WAL segment {line.name(one)}")
                if (summary := line.summary(one)) is None:
                    return False
                if summary.commits:
                    return summary.commits[0].at > request.until + _DISORDER
            return True

        stop = numbers.stop if until is None else first_of_last(numbers[1:], is_later)
        found = search(stop)
        if stop < numbers.stop and found.unnamed:
            found = search(numbers.stop)  # a table is named where it is dropped or rewritten
        return found


class _Scan:
    def __init__(self, request: _Request, present: Catalog, spool: IO[bytes]) -> None:
        self.request, self.present, self.spool = request, present, spool
        self.found = Found()
        self.running: dict[int, _Work] = {}
        """By their own ids and their subtransactions': those whose begin is not reached yet."""
        self.removers: dict[int, _Work] = {}
        """Likewise, all that removed files."""
        self.altering: list[_Work] = []
        self.best: dict[object, list[tuple[int, int, _Work]]] = defaultdict(list)
        """Heaps of the others that may be listed."""
        self.spooled: list[tuple[int, int]] = []
        self.needed_pages: set[tuple[int, int, int]] = set()
        self.redo: int | None = None
        """Of a checkpoint before the changes of `needed_pages`; each has had an image since."""
        self.oldest_commit: int | None = None
        self.counts = {
            file: self._may_be_listed((file[0], oid)) for file, oid in present.files.items()
        }
        self.other_databases = {
            oid for oid, name in present.databases.items() if request.database not in (None, name)
        }
        self.has_dropped_database = False

    def _may_be_listed(self, table: Key) -> bool:
        wanted = self.request.table
        return self.present.relations[table].is_table and (
            wanted is None or self.present.is_named(table, wanted)
        )

    def read_back(self, server: Server, line: WalLine, numbers: range) -> None:
        """Read until `since`, and on until the transactions and their tables' names are whole."""
        reached = None
        for done, number in enumerate(numbers):
            server.report(self._progress(done * line.size))
            summary = self._summary(line, number, numbers[done + 1 :])
            if summary is None:
                if reached is not None:
                    break
                self._note_gap()
                continue
            self._add(summary)
            if reached is None:
                if (self.oldest_commit or inf) >= self.request.since - _DISORDER:
                    continue
                reached = number
            lacks_pages = self.needed_pages and number * line.size > (self.redo or 0)
            lacks_names = self.has_dropped_database and reached - number < _SEGMENTS_FOR_NAMES
            if not (self.running or lacks_pages or lacks_names):
                break
        # initdb writes the first segment, so nothing is missing before that one.
        if reached is None and numbers.stop > 0:
            self.found.begins = (self.oldest_commit or 0) / 1e6
        for work in self.running.values():
            work.is_whole = False
            # All its changes may be in the missing WAL, of which nothing else tells.
            if reached is not None and work.commit.at <= self.request.until:
                self.found.partial.append(work.commit.xid)
        self._finish(0, every=True)

    def _progress(self, size: int) -> str:
        left = ((self.oldest_commit or 0) - self.request.since) / 1e6
        rest = f", {rough_span(left)} further back to go" if left > 0 else ""
        return f"read {format_size(size)} of WAL{rest}"

    def _summary(self, line: WalLine, number: int, then: range) -> SegmentSummary | None:
        """With the records of the files that a catalog had before VACUUM FULL rewrote it."""
        catalogs = self.present.catalog_files
        while (summary := line.summary(number, then, catalogs)) is not None:
            known = len(catalogs)
            for record in summary.catalog_records:
                if record.info == COPY and not record.blocks[0].page:
                    work = self.removers.get(record.xid)
                    commits = [work.commit] if work else summary.commits
                    removed = (one.removed for one in commits if one.xid == record.xid)
                    block = record.blocks[0]
                    catalog = self.present.catalog_of(block.database, block.file)
                    for file in chain(*removed):
                        catalogs.setdefault(file, catalog)
            if len(catalogs) == known:
                break
        return summary

    def _note_gap(self) -> None:
        gaps = self.found.gaps
        if not gaps or gaps[-1][0] is not None:
            gaps.append([None, self.oldest_commit and self.oldest_commit / 1e6])
        for work in self.running.values():
            work.is_whole = False

    def _add_commits(self, summary: SegmentSummary) -> None:
        running, since, columns = self.running, self.request.since, self.present.column_changes
        for commit in summary.commits:
            if commit.at >= since:
                running[commit.xid] = work = _Work(commit)
                if commit.subtransactions:
                    running.update(dict.fromkeys(commit.subtransactions, work))
                if commit.xid in columns or commit.subtransactions:
                    ids = (commit.xid, *commit.subtransactions)
                    work.columns = [change for xid in ids for change in columns.get(xid, ())]
                    self.altering += [work] if any(drop for _, drop in work.columns) else []
                if commit.removed:
                    self.removers.update(dict.fromkeys((commit.xid, *commit.subtransactions), work))
            elif commit.removed:  # it may have rewritten a catalog
                self.removers[commit.xid] = _Work(commit)
        if summary.commits:
            self.oldest_commit = summary.commits[0].at
            if self.found.gaps and self.found.gaps[-1][0] is None:
                self.found.gaps[-1][0] = summary.commits[-1].at / 1e6

    def _add(self, summary: SegmentSummary) -> None:
        self._add_commits(summary)
        running, counts = self.running, self.counts
        for (xid, database, file, operation), count in summary.rows.items():
            if xid in running and database and counts.get((database, file), file >= FIRST_USER_OID):
                rows, key = running[xid].rows, (database, file, operation)
                rows[key] = rows.get(key, 0) + count
        for xid, database in summary.dropped_databases.items():
            if xid in running:
                running[xid].dropped_database = database
                self.removers[xid] = running[xid]
        self._put_aside(summary)
        if summary.next_xid is not None:
            self._finish(summary.next_xid)

    def _put_aside(self, summary: SegmentSummary) -> None:
        self.redo = self.redo or summary.redo
        for record in reversed(summary.catalog_records):
            if operation_of(record) in (DELETE, UPDATE, HOT_UPDATE) and record.xid in self.running:
                block = old_block(record)
                is_schema = self.present.catalog_of(block.database, block.file) == PG_NAMESPACE
                if is_schema or record.xid in self.removers:
                    self.needed_pages.add((block.database, block.file, block.page))
                    self.redo = None
            for block in whole_pages(record):
                self.needed_pages.discard((block.database, block.file, block.page))
        if summary.catalog_records:
            packed = zlib.compress(pickle.dumps((summary.catalog_records, summary.magic)), 1)
            self.spooled.append((self.spool.tell(), len(packed)))
            self.spool.write(packed)

    def _finish(self, next_xid: int, *, every: bool = False) -> None:
        """Judge the transactions that began after that id was the next one."""
        judged, self.running = self.running, {}
        for xid, work in judged.items():
            if not every and precedes(work.commit.xid, next_xid):
                self.running[xid] = work
            elif work.rows and xid == work.commit.xid and work.commit.at <= self.request.until:
                self._offer(work)

    def _offer(self, work: _Work) -> None:
        """Keep the largest of each database; for a table, the newest of each file."""
        database = next(iter(work.rows))[0]
        if database in self.other_databases:
            return
        if self.request.table is None:
            rank = sum(work.rows.values())
            if rank < FEWEST_ROWS:
                return
            heaps, size = [self.best[database]], self.request.limit + _SPARE
        else:
            rank, size = work.commit.position, self.request.limit
            heaps = [self.best[file] for file in work.files()]
        self.has_dropped_database |= database not in self.present.databases
        if not work.commit.removed:
            for heap in heaps:
                keep = heapq.heappush if len(heap) < size else heapq.heappushpop
                keep(heap, (rank, work.commit.position, work))

    def result(self) -> Found:
        request = self.request
        tops = {xid: work.commit.xid for xid, work in self.removers.items()}
        history = CatalogHistory(self.present, tops)
        for at, size in reversed(self.spooled):
            self.spool.seek(at)
            history.replay(*pickle.loads(zlib.decompress(self.spool.read(size))))  # noqa: S301
        catalog = history.catalog
        catalog.update(self.present)
        if request.database not in (None, *catalog.databases.values()):
            self.found.unknown = f"database {request.database}"
        elif request.table is not None and not any(
            catalog.is_named(table, request.table) for table in catalog.relations
        ):
            self.found.unknown = f"table {request.table}"
        names = _Names(catalog, request.table, history.changes, self.removers)
        listed, partial = [], set()
        largest = (work for _, _, work in chain(*self.best.values()))
        for work in {*self.removers.values(), *self.altering, *largest}:
            if request.since <= work.commit.at <= request.until:
                one = names.describe(work)
                if request.database in (None, one.database):
                    listed.append(one)
                    if not work.is_whole:
                        partial.add(one.xid)
                    if names.lacks_names(work):
                        self.found.unnamed.append(one.xid)
        self.found.transactions = _chosen(listed, request)
        partial &= {one.xid for one in self.found.transactions}
        self.found.partial = list(partial.union(self.found.partial))
        self.found.gaps = [gap for gap in self.found.gaps if (gap[0] or 0) * 1e6 <= request.until]
        return self.found


class _Names:
    """Turns what a transaction did to files into what it did to tables, or to the `wanted` one."""

    def __init__(
        self,
        catalog: Catalog,
        wanted: str | None,
        changes: Mapping[int, SchemaChanges],
        removers: Mapping[int, _Work],
    ) -> None:
        self.catalog, self.wanted, self.changes = catalog, wanted, changes
        self.dropped_at = {
            table: removers[xid].commit.position
            for xid, change in changes.items()
            for table in change.deleted
        }
        self.former_catalogs = {
            file
            for xid, change in changes.items()
            if change.rewrites_catalog
            for file in removers[xid].commit.removed
        }
        """Some catalogs' files are in no row of pg_class."""
        self.partitions: dict[Key, set[Key]] = defaultdict(set)
        for table, relation in catalog.relations.items():
            for parent in catalog.lineage(table)[1:] if relation.kind == "r" else ():
                self.partitions[parent].add(table)

    def lacks_names(self, work: _Work) -> bool:
        """Some catalogs' files are in no row of pg_class, so their removal explains itself."""
        changes = self.changes.get(work.commit.xid)
        is_explained = changes is not None and changes.is_complete
        files = {key[:2] for key in work.rows} if is_explained else work.files()
        return any(map(self._is_unknown, files))

    def _is_unknown(self, file: Key) -> bool:
        is_catalog = file[1] < FIRST_USER_OID or file in self.catalog.catalog_files
        return not (is_catalog or file in self.former_catalogs or file in self.catalog.files)

    def describe(self, work: _Work) -> Listed:
        commit, catalog = work.commit, self.catalog
        changes = self.changes.get(commit.xid) or SchemaChanges()
        tables: dict[str, TableChange] = {}

        def change_of(name: str) -> TableChange:
            return tables.setdefault(name, TableChange(name))

        for table in filter(self._is_wanted, changes.dropped):
            whole = [one for one in catalog.lineage(table) if one in changes.dropped]
            change_of(catalog.name(whole[-1])).dropped = True
        for table in filter(self._is_wanted, _altered(work, changes)):
            change_of(catalog.name(catalog.lineage(table)[-1])).altered = True
        truncated = changes.truncated
        for table in filter(self._is_wanted, truncated):
            newest = (table[0], max(changes.new_files[table]))
            whole = [
                one
                for one in catalog.lineage(table)
                if all(
                    part in truncated or part > newest or self._was_dropped(part, commit)
                    for part in self.partitions.get(one, ())
                )
            ]
            change_of(catalog.name(whole[-1])).truncated = True
        for name, rows in self._rows(work, changes).items():
            change = change_of(name)
            change.inserted = max(0, rows[INSERT] - rows[RETRACT] - rows[MOVE])
            change.updated = rows[UPDATE] + rows[HOT_UPDATE] + rows[MOVE]
            change.deleted = rows[DELETE]
        databases = (database for database, _ in (*work.files(), *dict(work.columns)))
        database = work.dropped_database or max(databases, default=0)
        return Listed(
            commit.xid,
            commit.position,
            commit.at / 1e6,
            catalog.databases.get(database, str(database)),
            sorted(
                (one for one in tables.values() if one.rows or one.is_drop or one.truncated),
                key=lambda one: (-one.rows, one.table),
            ),
            drops_database=bool(work.dropped_database),
        )

    def _rows(self, work: _Work, changes: SchemaChanges) -> dict[str, Counter[int]]:
        """The count of each operation, by the name of the topmost table."""
        found: dict[str, Counter[int]] = defaultdict(Counter)
        for (database, file, operation), rows in work.rows.items():
            table = (database, self.catalog.files.get((database, file), 0))
            is_copied = operation == INSERT and (database, file) in changes.rewritten
            is_scratch = table in changes.created and table in changes.deleted
            if self._is_unknown((database, file)):
                found[f"file {file}"][operation] += rows if self.wanted is None else 0
            elif self._is_wanted(table) and not is_copied and not is_scratch:
                found[self.catalog.name(self.catalog.lineage(table)[-1])][operation] += rows
        return found

    def _is_wanted(self, table: Key) -> bool:
        relation = self.catalog.relations.get(table)
        if relation is None or not relation.is_table:
            return False
        if self.wanted is None:  # restores, imports and drills drop working tables of their own
            return not self.catalog.schemas.get((table[0], relation.schema), "").startswith(_OWN)
        return self.catalog.is_named(table, self.wanted)

    def _was_dropped(self, table: Key, commit: CommitRecord) -> bool:
        return self.dropped_at.get(table, inf) <= commit.position


def _altered(work: _Work, changes: SchemaChanges) -> set[Key]:
    """The tables that lost a column, or whose values were converted.

    A later change of a column hides this one in pg_attribute. But ALTER TABLE fills the new file
    row by row, while VACUUM FULL and CLUSTER write whole pages.
    """
    converted = changes.new_files.keys() - changes.truncated - changes.created
    altered = {table for table, is_dropped in work.columns if is_dropped or table in converted}
    for table in converted:
        if any((table[0], file, INSERT) in work.rows for file in changes.new_files[table]):
            altered.add(table)
    return altered


def _chosen(listed: list[Listed], request: _Request) -> list[Listed]:
    """Drops, truncations and the largest take turns, so that no kind crowds out another."""
    listed.sort(key=lambda one: -one.position)
    if request.table is not None:
        return [one for one in listed if one.tables][: request.limit]

    def rows(one: Listed) -> int:
        return sum(table.rows for table in one.tables)

    kinds = (
        [one for one in listed if one.drops_database or any(each.is_drop for each in one.tables)],
        [one for one in listed if any(table.truncated for table in one.tables)],
        sorted((one for one in listed if rows(one) >= FEWEST_ROWS), key=rows, reverse=True),
    )
    in_turn = {one.position: one for one in chain(*zip_longest(*kinds)) if one}
    return sorted(list(in_turn.values())[: request.limit], key=lambda one: -one.position)
