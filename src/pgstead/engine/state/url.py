"""Parses the URL of a stack's state, in the same way as libpq."""

from __future__ import annotations

import os
from pathlib import Path
from urllib.parse import parse_qsl, quote, unquote, urlencode

import sqlalchemy as sa

from pgstead.agent.common import urls
from pgstead.errors import StateError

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
    path = unquote(url.removeprefix(_SQLITE)) if url.startswith(_SQLITE) else ""
    return Path(path).absolute() if path else None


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
    if url.startswith("sqlite://"):
        # A path is taken as it is, since SQLAlchemy would end it at a question mark.
        path = url.removeprefix("sqlite://").removeprefix("/")
        return sa.URL.create("sqlite", database=unquote(path) or None)
    try:
        parts = urls.parse_url(url)
    except ValueError as error:
        message = f"the state's PostgreSQL URL is malformed: it {error}"
        raise StateError(message, hint=_HINT).about("state.url") from None
    if parts.scheme not in {"postgres", "postgresql", "postgresql+psycopg"}:
        raise StateError(
            f"the state cannot be stored at a URL that starts with {parts.scheme!r}", hint=_HINT
        ).about("state.url")
    options: dict[str, tuple[str, ...]] = {}
    for name, value in parse_qsl(parts.query.replace("+", "%2B")):
        options[name] = (*options.get(name, ()), value)
    if "," in parts.server:  # SQLAlchemy takes several as parameters only
        options["host"] = tuple(parts.server.split(","))
    return sa.URL.create(
        "postgresql+psycopg",
        parts.user or None,
        parts.password or None,
        parts.host or None,
        parts.port,
        unquote(parts.path.removeprefix("/")) or None,
        {name: values if len(values) > 1 else values[0] for name, values in options.items()},
    )
