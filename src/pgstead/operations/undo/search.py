"""Finds transactions in the WAL archive: those that may be a mistake, or one by its id."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

from pgstead.agent.common.units import counted, some
from pgstead.clients.postgres import connect
from pgstead.clusters.backups.timelines import WHAT_CAN, shown
from pgstead.clusters.servers import Servers, login_to
from pgstead.clusters.undo import marks
from pgstead.errors import NotReady, PgsteadError, PlatformError, Refused, SpecError
from pgstead.operations.backups.commits import Commit, OwnArchive
from pgstead.operations.backups.restore_plan import machine_to_restore, read_own_archive
from pgstead.operations.backups.take import fit_standbys, only_target
from pgstead.operations.session import Session, open_session

__all__ = ["Commit", "TableChange", "Transaction", "locate", "search"]

_NAMED = 2
"""So many tables are named for each kind of change."""


@dataclass(frozen=True, slots=True)
class TableChange:
    """What a transaction did to a table. The rows of partitions count for their topmost table.

    It is `altered` if a column was dropped, or its values were rewritten for another type.
    """

    table: str
    inserted: int
    updated: int
    deleted: int
    dropped: bool
    truncated: bool
    altered: bool = False


@dataclass(frozen=True, slots=True)
class Transaction:
    """A committed transaction. `what` says in a few words what it did to its `tables`.

    It may be an undo that `undoes` another one, or be `undone_by` one.
    """

    id: int
    committed: datetime
    database: str
    what: str
    tables: tuple[TableChange, ...]
    undoes: int | None = None
    undone_by: int | None = None


def locate(session: Session, target: Servers, machine: str, xid: int) -> Commit:
    """The commit of a transaction, as that machine finds it. `xid` may have 32 or 64 bits.

    Raises `Refused` unless it is a top-level transaction that has committed since the first backup.
    """
    return read_own_archive(
        session,
        target,
        machine,
        lambda archive: archive.find_commit(xid),
        around=time.time(),
        transaction=xid,
    )


def search(
    file: Path,
    *,
    since: float,
    until: float | None = None,
    table: str | None = None,
    database: str | None = None,
    server: str | None = None,
    limit: int = 20,
    warn: Callable[[str], None] | None = None,
) -> tuple[Transaction, ...]:
    """Drops, truncations and the largest changes, or every change of a `table`; the newest first.

    If the list may lack something, since WAL is missing, `warn` is told why. Without `warn`, that
    raises `Refused`.
    """
    if since > time.time():
        raise SpecError(f"{shown(since)} is in the future")
    if until is not None and until < since:
        raise SpecError(f"the search would end at {shown(until)}, before it begins")
    if limit < 1:
        raise SpecError("the limit must be at least 1")
    read = partial(
        list_transactions, since=since, until=until, table=table, database=database, limit=limit
    )
    with open_session(file) as session:
        session.must_exist()
        target = only_target(session, server)
        transactions, warnings = _read_on_a_standby(session, target, read, since)
        with suppress(PgsteadError):  # the list needs no leader
            transactions = _with_undos(target, transactions)
    for warning in warnings:
        if warn is None:
            raise Refused("; ".join(warnings), hint=f"search a later time; {WHAT_CAN}")
        warn(warning)
    return transactions


def _with_undos(target: Servers, transactions: Sequence[Transaction]) -> tuple[Transaction, ...]:
    """A repair looks just like the mistake that it takes back."""
    with connect(login_to(target)) as server:
        rows = server.rows(marks.MARKS)
    undoes = {undo % 2**32: undone % 2**32 for _, undone, undo in rows}
    undos = {undone % 2**32: undo % 2**32 for undone, undo in marks.in_effect(rows).items()}
    return tuple(
        replace(one, undoes=undoes.get(one.id), undone_by=undos.get(one.id)) for one in transactions
    )


def _read_on_a_standby[T](
    session: Session, target: Servers, read: Callable[[OwnArchive], T], since: float
) -> T:
    """Or on the leader, if no standby can."""
    standbys = []
    with suppress(NotReady, PlatformError):
        standbys = fit_standbys(session, target)
    for machine in standbys:
        with suppress(NotReady, PlatformError):
            return read_own_archive(session, target, machine, read, around=since)
    return read_own_archive(session, target, machine_to_restore(target), read, around=since)


def list_transactions(
    archive: OwnArchive,
    *,
    since: float,
    until: float | None = None,
    table: str | None = None,
    database: str | None = None,
    limit: int = 20,
) -> tuple[tuple[Transaction, ...], tuple[str, ...]]:
    """What `search` finds in one archive, and sentences about what may be missing."""
    found = archive.read(
        "transactions",
        "the WAL archive to be searched",
        since=since,
        until=until,
        table=table,
        database=database,
        limit=limit,
    )
    if found["unknown"]:
        raise SpecError(
            f"there is no {found['unknown']}, and none was dropped in that time",
            hint="check the name; --since TIME looks further back",
        )
    return tuple(map(_transaction, found["transactions"])), tuple(_warnings(found))


def _transaction(listed: Mapping[str, Any]) -> Transaction:
    tables = tuple(TableChange(**change) for change in listed["tables"])
    database = listed["database"]
    what = f"dropped database {database}" if listed["drops_database"] else _in_words(tables)
    committed = datetime.fromtimestamp(listed["at"], UTC)
    return Transaction(listed["xid"], committed, database, what, tables)


def _in_words(tables: Sequence[TableChange]) -> str:
    verbs = {"dropped": "dropped", "altered": "altered columns of", "truncated": "truncated"}
    parts = [
        f"{verb} {some(names, _NAMED)}"
        for kind, verb in verbs.items()
        if (names := [change.table for change in tables if getattr(change, kind)])
    ]
    for verb, preposition in (("deleted", "of"), ("updated", "of"), ("inserted", "into")):
        rows = {change.table: count for change in tables if (count := getattr(change, verb))}
        if rows:
            names = sorted(rows, key=lambda name: -rows[name])
            total = counted(sum(rows.values()), "row")
            parts.append(f"{verb} {total} {preposition} {some(names, _NAMED)}")
    return "; ".join(parts)


def _warnings(found: Mapping[str, Any]) -> Iterator[str]:
    if found["begins"] is not None:
        begins = f"at {shown(found['begins'])}" if found["begins"] else "later"
        yield f"the WAL archive begins {begins}: earlier transactions are not listed"
    for before, after in found["gaps"]:
        span = "".join(
            f" {word} {shown(at)}" for word, at in (("from", before), ("to", after)) if at
        )
        yield f"there is a gap in the WAL archive{span}: its transactions are not listed"
    if partial_ids := sorted(found["partial"]):  # the oldest is the likeliest
        yield f"earlier WAL is missing, so the list may lack changes by {_ids(partial_ids)}"
    if unnamed := sorted(found["unnamed"], reverse=True):
        yield f"the WAL archive does not name all tables that were changed by {_ids(unnamed)}"


def _ids(xids: Sequence[int]) -> str:
    ids = [str(xid) for xid in xids]
    return f"transaction{'s' if ids[1:] else ''} {some(ids)}"
