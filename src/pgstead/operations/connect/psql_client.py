"""Find psql on this computer, and start it connected to a stack."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from pathlib import Path

from pgstead.computer import is_linux
from pgstead.connection import Target
from pgstead.drivers import Driver, connection_string
from pgstead.errors import MissingSoftware
from pgstead.operations.connect.endpoints import chosen
from pgstead.operations.session import open_session
from pgstead.operations.sites.refusals import is_following
from pgstead.passwords import is_one_line


def psql(
    file: Path,
    target: Target,
    arguments: Sequence[str],
    *,
    admin: bool,
    role: str | None = None,
    database: str | None = None,
    watching: Callable[[], AbstractContextManager[object]] = nullcontext,
    direct: bool = False,
) -> None:
    """Replace this process by psql, connected. Raises `MissingSoftware` without psql.

    What comes before, and may wait for hosts, runs inside `watching`.
    """
    with watching(), open_session(file) as session:
        found = chosen(session, target, admin=admin, role=role, database=database, direct=direct)
        if found.endpoint.session == "primary" and is_following(session):
            found = replace(found, endpoint=replace(found.endpoint, session="prefer-standby"))
    uri = connection_string(found, Driver.DUMP, with_password=False)
    program = find_psql()
    if not is_one_line(found.password):
        os.environ["PGPASSWORD"] = found.password
    sys.stdout.flush()
    os.execv(program, ["psql", uri, *arguments])  # noqa: S606 - an argument list, no shell


def find_psql() -> str:
    """The path of psql. Raises `MissingSoftware`."""
    if found := shutil.which("psql"):
        return found
    patterns, hint = _PSQL_ON_LINUX if is_linux() else _PSQL_ON_MACOS
    for pattern in patterns:
        if installed := sorted(Path("/").glob(f"{pattern}/bin/psql")):
            return str(installed[-1])
    raise MissingSoftware("psql is not installed", hint=hint)


_PSQL_ON_LINUX = ("usr/lib/postgresql/*",), "apt-get install postgresql-client"
_PSQL_ON_MACOS = (
    (
        "opt/homebrew/opt/libpq",
        "opt/homebrew/opt/postgresql@*",
        "usr/local/opt/libpq",
        "usr/local/opt/postgresql@*",
        "Applications/Postgres.app/Contents/Versions/latest",
    ),
    "brew install libpq",
)
"""Folders that installers leave out of PATH, and how to get psql."""
