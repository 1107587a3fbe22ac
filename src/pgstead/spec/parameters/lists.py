"""Parameters that are lists, and how PostgreSQL wants a list written.

In a stack file `shared_preload_libraries: [pg_stat_statements, auto_explain]` means the text
`pg_stat_statements, auto_explain`. Only this module knows lists; all others get the text.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from difflib import get_close_matches
from typing import Any

from pgstead.agent.common.sql import quote_ident
from pgstead.spec import scalars
from pgstead.spec.models import Problems
from pgstead.spec.parameters.known import kinds_of

__all__ = ["LISTS", "as_meant", "as_text", "with_texts"]

_KEYWORDS = frozenset(
    {
        "createrole_self_grant",
        "datestyle",
        "debug_io_direct",
        "listen_addresses",
        "log_connections",
        "log_destination",
        "restrict_nonsystem_relation_kind",
        "wal_consistency_checking",
    }
)
"""Lists of words and addresses, where capitals mean nothing."""

LISTS = _KEYWORDS | {
    "local_preload_libraries",
    "oauth_validator_libraries",
    "search_path",
    "session_preload_libraries",
    "shared_preload_libraries",
    "synchronized_standby_slots",
    "synchronous_standby_names",
    "temp_tablespaces",
    "unix_socket_directories",
}
"""Those of PostgreSQL 13 to 18 (GUC_LIST_INPUT in `guc_tables.c`)."""

_PLAIN = re.compile(r"[a-z0-9_][a-z0-9_-]*")


def as_text(name: str, items: Sequence[Any]) -> str:
    """A parameter's list as its text. Raises `ValueError` for one that takes no list.

    An extension's parameter (`plpgsql.extra_warnings`) may.
    """
    lower = name.lower()
    if lower not in LISTS and "." not in lower:
        close = get_close_matches(lower, LISTS, n=1, cutoff=0.9)
        meant = f"; did you mean {close[0]}?" if close else ""
        raise ValueError(f"takes one value, given a list{meant}")
    if not all(
        isinstance(item, str | int | float) and not isinstance(item, bool) for item in items
    ):
        raise ValueError("takes a list of texts")
    return ", ".join(_item(str(item), quoted=lower not in _KEYWORDS) for item in items)


def _item(text: str, *, quoted: bool) -> str:
    """An item, in double quotes if PostgreSQL would otherwise split it or change its case."""
    written = len(text) > 1 and text[0] == text[-1] == '"'
    if written or _PLAIN.fullmatch(text) or not (quoted or re.search(r'[\s,"]', text)):
        return text
    return quote_ident(text)


def as_meant(name: str, value: Any) -> Any:
    """A parameter's value from a stack file: a text for a list, and where the parameter is a text.

    Nobody knows the type of `extension.name`: a number keeps its spelling there, which is right for
    every type, and `true` is a switch.
    """
    if isinstance(value, list | tuple):
        return as_text(name, value)
    if isinstance(value, scalars.Numeral):
        return scalars.resolve(value) if kinds_of(name) - {"string"} else str(value)
    if isinstance(value, bool) and kinds_of(name) == {"string"}:
        return str(value).lower()  # `archive_command: true` names a program
    return value


def with_texts(parameters: Any) -> Any:
    """Parameters by name each `as_meant`. Raises `Problems`."""
    if not isinstance(parameters, Mapping):
        return parameters
    found, problems = {}, []
    for name, value in parameters.items():
        try:
            found[name] = as_meant(str(name), value)
        except ValueError as error:
            problems.append(((name,), str(error)))
    if problems:
        raise Problems(problems)
    return found
