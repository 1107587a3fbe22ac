"""Names the tables in which a backup found a page with a wrong checksum."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import asdict, dataclass, replace

from pgstead.agent.backups.listing import backup_details, read_note, write_note
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.timelines import Stanza
from pgstead.agent.common.units import printable

_MOST_DAMAGED = 20
"""Files that are named. With more, the disk is the subject."""

_RELATION_FILE = re.compile(r"(?:global|base/(\d+)|pg_tblspc/(\d+)/[^/]+/(\d+))/(\d+)[._a-z\d]*")

_OWNER_OF_FILE = """
SELECT format('%I.%I', namespace.nspname, owner.relname) AS table,
  CASE WHEN toasted.oid IS NOT NULL THEN 'TOAST data'
    WHEN indrelid IS NOT NULL THEN format('index %I', own.relname) ELSE '' END AS part
FROM pg_class AS own
LEFT JOIN pg_index ON indexrelid = own.oid
LEFT JOIN pg_class AS toasted ON toasted.reltoastrelid = coalesce(indrelid, own.oid)
JOIN pg_class AS owner ON owner.oid = coalesce(toasted.oid, indrelid, own.oid)
JOIN pg_namespace AS namespace ON namespace.oid = owner.relnamespace
WHERE own.oid = pg_filenode_relation({tablespace}, {node})
"""


@dataclass(frozen=True)
class DamagedFile:
    """A `file` below the data folder that has a damaged page in the newest backup.

    `table` has its schema, and is empty where none is known. `part` is empty for the table's own
    rows, else `index NAME` or `TOAST data`.
    """

    file: str
    database: str = ""
    table: str = ""
    part: str = ""


def damaged_files(server: Server, stanza: Stanza) -> tuple[DamagedFile, ...]:
    """Those of the newest backup, also where it only refers to an earlier one's copy."""
    if not stanza.taken or not stanza.taken[-1].damaged:
        return ()
    label = stanza.taken[-1].label
    noted = read_note(server, "damaged.json")
    if noted.get("label") == label:
        return tuple(DamagedFile(**one) for one in noted["files"])
    found: tuple[DamagedFile, ...] = ()
    with suppress(Failure):
        found = tuple(map(DamagedFile, backup_details(server, label).damaged[:_MOST_DAMAGED]))
        found = tuple(_with_table(server, one) for one in found)
        write_note(server, "damaged.json", {"label": label, "files": list(map(asdict, found))})
    return found


def was_repaired(server: Server, files: tuple[DamagedFile, ...]) -> bool:
    """Whether a table has given up one of these files, as after REINDEX, VACUUM FULL or DROP."""
    with suppress(Failure):
        return any(one.table and not _with_table(server, one).table for one in files)
    return False


def _with_table(server: Server, damaged: DamagedFile) -> DamagedFile:
    unnamed = DamagedFile(damaged.file)
    found = _RELATION_FILE.fullmatch(damaged.file)
    if not found:
        return unnamed
    in_base, tablespace, in_tablespace, node = found.groups()
    database = "postgres"
    if oid := in_base or in_tablespace:
        query = f"SELECT datname, datallowconn FROM pg_database WHERE oid = {oid}"
        rows = server.rows(query, seconds=5)
        if not rows:
            return unnamed
        database = rows[0]["datname"]
        unnamed = replace(unnamed, database=printable(database))
        if not rows[0]["datallowconn"]:
            return unnamed
    # The OIDs of pg_default and pg_global.
    query = _OWNER_OF_FILE.format(tablespace=tablespace or (1663 if oid else 1664), node=node)
    for row in server.rows(query, database=database, seconds=5):
        return replace(unnamed, table=printable(row["table"]), part=printable(row["part"]))
    return unnamed
