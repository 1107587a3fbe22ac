"""Parses the URL of a stack's state, in the same way as libpq."""

from __future__ import annotations

import os
from pathlib import Path
from urllib.parse import parse_qsl, quote, unquote, urlencode

import sqlalchemy as sa

from pgstead.errors import StateError

__all__ = ["FOLDER", "default_url", "inside", "parse_url", "sqlite_file", "url_of"]

FOLDER = ".pgstead"

_SQLITE = "sqlite:///"
_FILES = ("passfile", "sslcert", "sslcrl", "sslcrldir", "sslkey", "sslrootcert")
"""Parameters of libpq that name files."""

_HINT = "use sqlite:////absolute/path or postgresql://user:password@host/database"


def default_url(stack_file: Path, name: str) -> str:
    """Where a stack's state is kept by default: SQLite beside the stack file."""
    path = stack_file.absolute().parent / FOLDER / f"{name}.db"
    return f"sqlite:///{quote(str(path))}"


def url_of(given: str | None, stack_file: Path, name: str) -> str:
    """Where a stack's state is: as its file says, whose relative paths begin there."""
    if given is None:
        return default_url(stack_file, name)
    return inside(given, stack_file.absolute().parent)


def sqlite_file(url: str) -> Path | None:
    """SQLite's file; None for PostgreSQL and for a database in memory."""
    scheme, _, rest = url.partition("://")
    path = unquote(rest.removeprefix("/"))
    return Path(path).absolute() if scheme == "sqlite" and path else None


def inside(url: str, folder: Path) -> str:
    """The URL with its relative paths begun from the stack file's `folder`.

    One that leads to nothing there, but to something from the current folder, keeps its
    meaning: that is how earlier versions read it.
    """
    if url.startswith(_SQLITE):
        path = unquote(url.removeprefix(_SQLITE))
        return f"{_SQLITE}{quote(_path(path, folder))}" if path else url
    head, mark, query = url.partition("?")
    if not mark:
        return url
    # A plus sign is no blank here: libpq knows percent signs only.
    given = parse_qsl(query.replace("+", "%2B"), keep_blank_values=True)
    placed = [
        (name, _path(value, folder) if name in _FILES and value != "system" else value)
        for name, value in given
    ]
    return url if placed == given else f"{head}?{urlencode(placed, safe='/', quote_via=quote)}"


def _path(text: str, folder: Path) -> str:
    here = folder / text
    return text if not here.exists() and os.path.exists(text) else str(here)  # noqa: PTH110 - "" is no path


def parse_url(url: str) -> sa.URL:
    """The URL for SQLAlchemy. Raises `StateError`, without the URL's secrets."""
    scheme, _, rest = url.partition("://")
    if scheme == "sqlite":
        # A path is taken as it is, since SQLAlchemy would end it at a question mark.
        return sa.URL.create("sqlite", database=unquote(rest.removeprefix("/")) or None)
    if scheme not in {"postgres", "postgresql", "postgresql+psycopg"}:
        raise StateError(
            f"the state cannot be stored at a URL that starts with {scheme!r}", hint=_HINT
        ).about("state.url")
    place, _, query = rest.partition("?")
    login, at, where = place.rpartition("@")
    hosts, slash, database = where.partition("/")
    several = tuple(hosts.split(",")) if "," in hosts else ()
    first = several[0] if several else hosts
    try:
        found = sa.make_url(f"postgresql+psycopg://{login}{at}{first}{slash}{database}")
        options = dict(sa.make_url(f"postgresql://?{query.replace('+', '%2B')}").query)
    except (sa.exc.ArgumentError, ValueError):
        raise StateError("the state's PostgreSQL URL is malformed", hint=_HINT).about(
            "state.url"
        ) from None
    if several:  # SQLAlchemy takes them as parameters only
        options["host"] = several
    return found.set(database=unquote(found.database or "") or None, query=options)
