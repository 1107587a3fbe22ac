"""Write all that an application on another machine needs to connect into one folder."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from pgstead.connection import Target
from pgstead.drivers import Driver, advice, variables
from pgstead.errors import SpecError
from pgstead.operations.connect.endpoints import AUTHORITY, chosen, write_private
from pgstead.operations.connect.strings import OTHER_CLIENTS, direct_warnings, for_application
from pgstead.operations.session import open_session
from pgstead.passwords import is_one_line

QUOTED, PLAIN = "database.env", "docker.env"
MARK = "# Written by `pgstead env`, which replaces this file.\n"


@dataclass(frozen=True, slots=True)
class ClientFiles:
    """The files that were written, where the application must find them, and what else it needs."""

    files: tuple[Path, ...]
    at: Path
    advice: tuple[str, ...]
    warnings: tuple[str, ...] = ()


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
    both_sites: bool = False,
    direct: bool = False,
    client: str | None = None,
) -> ClientFiles:
    """Write the CA's certificate and the environment, with the password, to `folder`.

    `at` is the absolute path of that folder for the application, if it is another one there. The
    environment is written twice: Docker keeps quotes as part of a value, and shells need them.
    The members of a `direct` connection are asked whether they admit the address `client`.
    """
    folder = folder.absolute()
    with open_session(file) as session:
        found = chosen(session, target, admin=admin, role=role, database=database, direct=direct)
        found = for_application(
            session, found, target, driver, both_sites=both_sites, direct=direct
        )
        warnings = direct_warnings(session, found, client, both_sites=both_sites) if direct else ()
        authority = found.ca.read_text(encoding="utf-8")
    there = replace(found, ca=(at or folder) / AUTHORITY)
    values = variables(there, driver)
    texts = {
        AUTHORITY: authority,
        QUOTED: MARK + "".join(f"{name}={_quoted(value)}\n" for name, value in values.items()),
        PLAIN: "".join(f"{name}={value}\n" for name, value in values.items() if is_one_line(value)),
    }
    try:
        _spare_others(folder, texts)
        folder.mkdir(parents=True, exist_ok=True)
        for name, text in texts.items():
            write_private(folder / name, text)
        (folder / AUTHORITY).chmod(0o644)  # in a container, another user reads it
    except OSError as error:
        raise SpecError(
            f"cannot write to {folder}: {error.strerror}", hint="name another folder with --to"
        ) from None
    notes = tuple(advice(there, driver, with_password=True))
    if direct and client is None:
        notes += (OTHER_CLIENTS,)
    return ClientFiles(tuple(folder / name for name in texts), at or folder, notes, warnings)


def _spare_others(folder: Path, texts: Mapping[str, str]) -> None:
    """Raise `SpecError` if one of the files is there, and is not from an earlier run."""
    there = {name: (folder / name).read_bytes() for name in texts if (folder / name).exists()}
    others = [name for name, content in there.items() if content != texts[name].encode()]
    if others and not there.get(QUOTED, b"").startswith(MARK.encode()):
        raise SpecError(
            f"{folder / others[0]} exists, and `pgstead env` did not write it",
            hint="remove it, or name another folder with --to",
        )


def _quoted(value: str) -> str:
    """A value as shells and systemd both read it."""
    if "'" not in value:
        return f"'{value}'"
    return '"' + re.sub(r'["\\$`]', r"\\\g<0>", value) + '"'
