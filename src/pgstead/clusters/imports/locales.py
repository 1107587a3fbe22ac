"""The locale and the encoding of a copy: the source's, unless the stack file names another."""

from __future__ import annotations

import locale
import re
from collections.abc import Mapping
from typing import Any

from pgstead.clients.postgres import locale_name
from pgstead.clusters.imports.sides import Database, ServerError, literal
from pgstead.clusters.postgres.content import locale_options
from pgstead.modules.parts.locales import FIRST_WITH_ICU

_ROW = """
SELECT to_jsonb(d) || jsonb_build_object('encoding', pg_encoding_to_char(encoding))
FROM pg_database d WHERE datname = current_database()"""

# Libraries differ in how they weigh case, blanks and punctuation.
_ORDER = """
SELECT array_agg(word ORDER BY word) FROM unnest(
  ARRAY['1-1', '11', 'a', 'A', 'a b', 'a-c', 'a_b', 'ab', 'B', 'b', '_b', '$c', 'z']) AS word"""


def in_utf8(name: str) -> str | None:
    """The locale of the same language in UTF-8, also for a name of Windows; None if unknown."""
    plain = re.split("[.@]", name)[0]
    for spelling in (plain, plain.replace(" ", "-"), plain.partition("_")[0]):
        if found := re.match(r"[a-z]{2,3}_[A-Z]{2}\b", locale.normalize(spelling)):
            return f"{found[0]}.UTF-8"
    return None


def _row(database: Database) -> dict[str, Any]:
    return dict(database.value(_ROW))


def replaced(database: Database, listed: str | None) -> str | None:
    """The source's locale, if the copy gets the `listed` one of the stack file instead."""
    own = locale_name(_row(database))
    return own if listed not in (None, own) else None


def options(database: Database, major: int, listed: str | None) -> Mapping[str, str]:
    """Those of CREATE DATABASE, for a copy in a server of that version."""
    row = _row(database)
    if listed is not None and replaced(database, listed):
        # Nobody knows what the bytes of SQL_ASCII mean, and the locale C takes any encoding.
        stays = row["encoding"] == "SQL_ASCII" or listed == "C"
        return {"encoding": row["encoding"] if stays else "UTF8", **locale_options(listed, major)}
    found = {
        "encoding": row["encoding"],
        "lc_collate": row["datcollate"],
        "lc_ctype": row["datctype"],
    }
    if provider := {"i": "icu", "b": "builtin"}.get(row.get("datlocprovider", "c")):
        name = row.get("datlocale") or row["daticulocale"]
        found |= {"locale_provider": provider, f"{provider}_locale": name}
    elif major >= FIRST_WITH_ICU:
        found["locale_provider"] = "libc"
    if row.get("daticurules"):
        found["icu_rules"] = row["daticurules"]
    return found


def missing(server: Database, wanted: Mapping[str, str]) -> list[str]:
    """The system's locales among these `options` that the server's machine lacks."""
    found = []
    for name in dict.fromkeys((wanted["lc_collate"], wanted["lc_ctype"])):
        try:
            server.rows(f"SELECT set_config('lc_time', {literal(name)}, true)")
        except ServerError as error:
            if error.code is None:
                raise
            found.append(name)
    return found


def sort_alike(one: Database, other: Database) -> bool:
    """Whether both put a sample of words into the same order."""
    return bool(one.value(_ORDER) == other.value(_ORDER))
