"""Write all that an application on another machine needs to connect into one folder."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from pathlib import Path

from pgstead.connection import Target
from pgstead.drivers import Driver, advice, variables
from pgstead.errors import PgsteadError
from pgstead.operations.connect import chosen, write_private
from pgstead.operations.session import open_session
from pgstead.passwords import is_one_line

AUTHORITY, QUOTED, PLAIN = "ca.crt", "database.env", "docker.env"


@dataclass(frozen=True, slots=True)
class ClientFiles:
    """The files that were written, where the application must find them, and what else it needs."""

    files: tuple[Path, ...]
    at: Path
    advice: tuple[str, ...]


def write_client_files(
    file: Path,
    folder: Path,
    *,
    at: Path | None = None,
    target: Target = Target.PRIMARY,
    driver: Driver = Driver.LIBPQ,
    admin: bool = False,
    role: str | None = None,
    database: str | None = None,
) -> ClientFiles:
    """Write the CA's certificate and the environment, with the password, to `folder`.

    `at` is the absolute path of that folder for the application, if it is another one there. The
    environment is written twice: Docker keeps quotes as part of a value, and shells need them.
    """
    folder = folder.absolute()
    with open_session(file) as session:
        found = chosen(session, target, admin=admin, role=role, database=database)
        authority = found.ca.read_text(encoding="utf-8")
    there = replace(found, ca=(at or folder) / AUTHORITY)
    values = variables(there, driver)
    texts = {
        AUTHORITY: authority,
        QUOTED: "".join(f"{name}={_quoted(value)}\n" for name, value in values.items()),
        PLAIN: "".join(f"{name}={value}\n" for name, value in values.items() if is_one_line(value)),
    }
    try:
        folder.mkdir(parents=True, exist_ok=True)
        for name, text in texts.items():
            write_private(folder / name, text)
        (folder / AUTHORITY).chmod(0o644)  # in a container, another user reads it
    except OSError as error:
        raise PgsteadError(
            f"cannot write to {folder}: {error.strerror}", hint="name another folder with --to"
        ) from None
    notes = tuple(advice(there, driver, with_password=True))
    return ClientFiles(tuple(folder / name for name in texts), at or folder, notes)


def _quoted(value: str) -> str:
    """A value as shells, systemd and Compose all read it."""
    if "'" not in value:
        return f"'{value}'"
    return '"' + re.sub(r'["\\$`]', r"\\\g<0>", value) + '"'
