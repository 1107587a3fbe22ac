"""Restored data that a machine with another processor has written.

C's `char` is signed on x86 and unsigned on ARM, and pg_trgm sorts its indexes by it, so they would
miss rows. From 18 on, PostgreSQL records which it was.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

from pgstead.agent.backups.recovery import HandStarted
from pgstead.agent.backups.server import Failure
from pgstead.agent.common.pgdata import data_version

_FIRST_PORTABLE = 18

_TRIGRAM_INDEXES = """SELECT indexrelid::regclass::text
FROM pg_index JOIN pg_class c ON c.oid = indexrelid
WHERE relkind = 'i' AND relpersistence <> 't' AND indisvalid AND EXISTS (
  SELECT FROM pg_opclass o
  WHERE o.oid = ANY (indclass) AND opcname IN ('gin_trgm_ops', 'gist_trgm_ops'))"""


def _doubtful_indexes(postgres: HandStarted, written_on: str) -> list[tuple[str, str]]:
    """Each with its database. Backups of pgstead 0.4.0 and older name no processor."""
    if written_on == os.uname().machine or data_version(postgres.data) >= _FIRST_PORTABLE:
        return []
    return [
        (index, database)
        for database in postgres.databases()
        for index in postgres.column(_TRIGRAM_INDEXES, database)
    ]


def _origin(written_on: str) -> str:
    if written_on:
        return f"the backup is from another processor, {written_on}"
    return "the backup does not say which processor has written it"


def rebuild_for_processor(postgres: HandStarted, written_on: str) -> Iterator[str]:
    """Rebuild those indexes, unless that is this processor. Gives sentences for the user."""
    if indexes := _doubtful_indexes(postgres, written_on):
        yield f"{_origin(written_on)}, so indexes of pg_trgm are rebuilt"
    for index, database in indexes:
        try:  # it runs the index's expressions as the table's owner
            postgres.sql(f'SET search_path = "$user", public; REINDEX INDEX {index}', database)
        except Failure as error:
            yield f"{index} in {database} may miss rows until you rebuild it: {error.message}"


def processor_warnings(postgres: HandStarted, written_on: str) -> Iterator[str]:
    """For a preview, which cannot rebuild them."""
    if _doubtful_indexes(postgres, written_on):
        yield (
            f"{_origin(written_on)}, so indexes of pg_trgm may miss rows; before a text search,"
            " SET enable_bitmapscan = off and enable_indexscan = off"
        )
