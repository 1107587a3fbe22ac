"""The SQL files that mask a staging copy: read here, and run by `agent/backups/staging.py`."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from pgstead.agent.backups.staging import MASKS
from pgstead.agent.common.units import some
from pgstead.clients.postgres import connect
from pgstead.clusters.servers import Servers, login_to
from pgstead.errors import ClientError, NotReady, SpecError
from pgstead.machine import File
from pgstead.modules.backups.pgbackrest import NOTES
from pgstead.spec.databases import OWN_DATABASES
from pgstead.spec.staging import Staging
from pgstead.spec.text_encoding import NotText, decoded

_UNICODE, _OTHERWISE = "UTF8", "WIN1252"
_NOT_UTF_8 = "is not UTF-8 text"


@dataclass(frozen=True, slots=True)
class Mask:
    """One file, with its `content` in that `encoding` of PostgreSQL's."""

    database: str
    file: Path
    encoding: str
    content: bytes = field(repr=False)


def read_masks(staging: Staging) -> tuple[Mask, ...]:
    """Raises `SpecError` for a file that is missing, empty or no text."""
    return tuple(_read(database, file) for database, file in staging.masks.items())


def _read(database: str, file: Path) -> Mask:
    try:
        content = file.read_bytes()
    except OSError as error:
        raise SpecError(f"{file}: cannot read the mask: {error.strerror}") from None
    try:
        mask = Mask(database, file, _UNICODE, decoded(content).encode())
    except NotText as error:
        if str(error) != _NOT_UTF_8:  # it is marked as Unicode
            raise SpecError(f"{file}:{error.line}: the mask {error}") from None
        mask = Mask(database, file, _OTHERWISE, content)
    if (zero := mask.content.find(b"\0")) >= 0:  # psql would skip the rest of that line
        line = mask.content.count(b"\n", 0, zero) + 1
        raise SpecError(f"{file}:{line}: the mask has a zero byte", hint="save it as UTF-8")
    if not mask.content.strip():
        raise SpecError(f"{file}: the mask is empty")
    return mask


def masks_note(staging: Staging) -> File:
    """The masks as the machine takes them."""
    masks = [
        {
            "database": mask.database,
            "file": mask.file.name,
            "role": staging.mask_role or "",
            "encoding": mask.encoding,
            "content": base64.b64encode(mask.content).decode(),
        }
        for mask in read_masks(staging)
    ]
    return File(f"{NOTES}/{MASKS}", json.dumps(masks), mode=0o600, owner="postgres", secret=True)


def mask_warnings(staging: Staging, original: Servers, *, is_latest: bool) -> Iterator[str]:
    """What the user should know before the masks run. Raises `SpecError` if they cannot.

    The original's catalog of today stands for that of the copy, which checks its own again.
    """
    masks = read_masks(staging)
    for mask in masks:
        if mask.encoding != _UNICODE:
            yield f"{mask.file} is not UTF-8: unless it sets client_encoding, it is read as WIN1252"
    if not masks:
        yield "there is no mask, so the copy shows all data as it is"
        return
    owners: dict[str, str] = {}
    roles: dict[str, bool] = {}
    try:
        with connect(login_to(original)) as server:
            owners = {name: database.owner for name, database in server.databases().items()}
            roles = dict(server.rows("SELECT rolname, rolsuper FROM pg_roles"))
    except ClientError, NotReady:
        is_latest = False
    if is_latest:
        _check_logins(staging, original.name, owners, roles)
    role = staging.mask_role
    if role is not None and roles.get(role, True):
        yield (
            f"the masks run as {role}, and so does the code in the checks, indexes, rules and views"
            " that they touch: go on only if you trust its owners with a superuser's rights"
        )
    if unmasked := sorted(owners.keys() - {*staging.masks, *OWN_DATABASES}):
        yield f"these databases have no mask, and are copied as they are: {some(unmasked, 20)}"


def _check_logins(
    staging: Staging, name: str, owners: Mapping[str, str], is_superuser: Mapping[str, bool]
) -> None:
    role = staging.mask_role
    if role is not None and role not in is_superuser:
        raise SpecError(f"{name} has no role {role} to run the masks")
    for database, file in staging.masks.items():
        if database not in owners:
            hint = f"it has {some(sorted(owners), 20)}"
            raise SpecError(f"{name} has no database {database} for {file}", hint=hint)
        if role is None and is_superuser.get(owners[database]):
            raise SpecError(
                f"{file} would run as a superuser: {owners[database]} owns the database {database}",
                hint="name the role that is to run it with --mask-role, or as `staging.mask_role`"
                " in the copy's stack file",
            )
