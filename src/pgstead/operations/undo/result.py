"""What an undo would do, or has done."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path

from pgstead.clusters.undo.repair import RowChange, TableRepair
from pgstead.clusters.undo.reversal import Keep
from pgstead.errors import SpecError


@dataclass(frozen=True, slots=True)
class Undone:
    """What comes back into the live `database` from the data at `goal`; a plan until `applied`.

    `rows` are the repairs of tables that exist. `tables` come back whole, each with so many rows,
    and other `objects` with them. A database that comes back whole has `whole_database` bytes.
    `transaction` is the id with which a repair of rows can itself be undone. `notes` are sentences
    for the user, and so are `warnings`, of what has failed once everything was back.
    """

    target: str
    goal: str
    database: str
    rows: tuple[TableRepair, ...] = ()
    tables: Mapping[str, int] = field(default_factory=dict)
    objects: tuple[str, ...] = ()
    whole_database: int | None = None
    notes: tuple[str, ...] = ()
    applied: bool = False
    transaction: int | None = None
    seconds: float = 0.0
    warnings: tuple[str, ...] = ()

    @property
    def conflicts(self) -> int:
        """The number of rows that stay as they are, because of later changes."""
        return sum(sum(repair.conflicts.values()) for repair in self.rows)

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to write."""
        brings_back = self.tables or self.objects or self.whole_database is not None
        return not (brings_back or any(repair.written for repair in self.rows))


@contextmanager
def conflicts_file(path: Path | None) -> Iterator[Keep | None]:
    """Writes a line of JSON for each conflict to a new file, which only its owner can read."""
    if path is None:
        yield None
        return
    try:
        file = os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb")
    except OSError as error:
        raise SpecError(
            f"{path} cannot be created: {error.strerror}", hint="name a new file for the conflicts"
        ) from None
    is_written = False

    def keep(conflicts: Iterator[RowChange]) -> None:
        nonlocal is_written
        is_written = True
        try:
            file.seek(0)
            file.truncate()
            for conflict in conflicts:
                file.write(json.dumps(asdict(conflict), ensure_ascii=False).encode() + b"\n")
            file.flush()
        except OSError as error:
            raise SpecError(f"{path} cannot be written: {error.strerror}") from None

    try:
        with file:
            yield keep
    except BaseException:
        if not is_written:
            path.unlink()
        raise
