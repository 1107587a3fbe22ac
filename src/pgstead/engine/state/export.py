"""Exports a stack's state to one encrypted file, and imports it: resources, keys and history.

The file is JSON. Its header says how the encryption key is derived, and is authenticated together
with the encrypted part, so that neither can be changed.
"""

from __future__ import annotations

import base64
import json
import os
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from pgstead.agent.common.files import write_durably
from pgstead.computer import flush_drive
from pgstead.engine.secrets.crypto import KEY_BYTES, Cipher
from pgstead.engine.secrets.keys import KeyPlace, key_place
from pgstead.engine.secrets.vault import Vault
from pgstead.engine.state.snapshot import restore_rows, take_snapshot
from pgstead.engine.state.store import State
from pgstead.errors import StateError

FORMAT = "pgstead state"
VERSION = 1
PASSPHRASE = "PGSTEAD_PASSPHRASE"  # noqa: S105 - the variable's name
PASSPHRASE_FILE = "PGSTEAD_PASSPHRASE_FILE"  # noqa: S105 - as above
SHORTEST_PASSPHRASE = 8

_SCRYPT = {"n": 2**16, "r": 8, "p": 1}
"""Each guess takes 64 MB and about 0.2 s (RFC 7914). Part of the format of `copies`, too."""

_LARGEST = {"n": 2**20, "r": 16, "p": 4}
"""A header that asks for more is refused, since it could use up all memory."""


@dataclass(frozen=True, slots=True)
class Imported:
    """What an import brought."""

    stack_id: str
    resources: int
    materials: int
    key: str


def read_passphrase(file: Path | None, environment: Mapping[str, str] = os.environ) -> str | None:
    """The passphrase from a file, `PGSTEAD_PASSPHRASE` or `PGSTEAD_PASSPHRASE_FILE`, or None.

    A line break at the end is ignored. Raises `StateError` if it is too short.
    """
    if file is None and not environment.get(PASSPHRASE):
        named = environment.get(PASSPHRASE_FILE)
        return read_passphrase(Path(named)) if named else None
    try:
        text = file.read_text(encoding="utf-8") if file else environment[PASSPHRASE]
    except (OSError, UnicodeDecodeError) as error:
        raise StateError(
            f"cannot read the passphrase file {file}: {error}",
            hint="it must be a text file that you may read",
        ) from error
    passphrase = text.rstrip("\r\n")
    if len(passphrase) < SHORTEST_PASSPHRASE:
        raise StateError(
            f"the passphrase is shorter than {SHORTEST_PASSPHRASE} characters",
            hint="so it is not that of a stack or an export; for a new one, choose a longer one",
        )
    return passphrase


def given_passphrases() -> tuple[str, ...]:
    """All that the environment gives; first without the blanks and marks that editors add."""
    named = os.environ.get(PASSPHRASE_FILE)
    files = (None, Path(named)) if named else (None,)
    found = [one for file in files if (one := read_passphrase(file))]
    return tuple(dict.fromkeys((*(one.lstrip("\ufeff").strip() for one in found), *found)))


def export_state(
    state: State,
    target: Path,
    *,
    passphrase: str | None = None,
    keys: KeyPlace | None = None,
    journal: bool = False,
) -> None:
    """Write the state to `target`, a new file for its owner alone.

    Encrypted with the passphrase, or without one with the stack's own key, which is then
    needed to import it. The lock should be held. Raises `StateError`.

    The `journal` of unfinished work is for a state that goes on with the same machines.
    """
    vault = Vault(state, keys)
    content = take_snapshot(state, vault.load())
    if journal:
        content["journal"] = state.journal()
    if state.shared() is not None:
        content["shared"] = ""
    header: dict[str, Any] = {"format": FORMAT, "version": VERSION, "stack": state.stack_id}
    if passphrase is not None:
        header["scrypt"] = _SCRYPT | {"salt": base64.b64encode(os.urandom(16)).decode()}
        cipher = _derive(header, passphrase)
    else:
        header["key_check"] = base64.b64encode(_own_check(state)).decode()
        cipher = vault.keys.find(_own_check(state))
    body = cipher.encrypt(_bound(header), json.dumps(content).encode())
    _write_new(target, json.dumps(header | {"body": base64.b64encode(body).decode()}))


def import_state(
    state: State,
    source: Path,
    *,
    passphrase: str | None = None,
    force: bool = False,
    keys: KeyPlace | None = None,
) -> Imported:
    """Put an exported state in the place of `state`, all or nothing; then open it again.

    The materials are encrypted with the key that belongs to the exported stack, which is
    made if there is none. Raises `StateError` if the file is damaged, of another stack, or
    cannot be decrypted, and, without `force`, if `state` holds anything.
    """
    state.check_writable()
    check_empty(state, force=force)
    content = read_export(source, state.stack, passphrase=passphrase, keys=keys)
    return put_content(state, content, keys)


def read_export(
    source: Path, stack: str, *, passphrase: str | None = None, keys: KeyPlace | None = None
) -> dict[str, Any]:
    """What an exported state of that stack holds, as `engine.state.snapshot.take_snapshot` gave it.

    Raises `StateError` if the file is damaged, of another stack, or cannot be decrypted.
    """
    header, body = _read(source)
    if "scrypt" not in header:
        cipher = (keys or key_place(header["stack"])).find(base64.b64decode(header["key_check"]))
    elif passphrase is not None:
        cipher = _derive(header, passphrase)
    else:
        raise StateError(
            f"{source} is protected by a passphrase",
            hint=f"add --passphrase-file FILE, or set {PASSPHRASE}",
        )
    try:
        content: dict[str, Any] = json.loads(cipher.decrypt(_bound(header), body))
    except StateError:
        raise StateError(
            f"cannot decrypt {source}: the passphrase is wrong, or the file is damaged",
            hint="use the passphrase that it was exported with",
        ) from None
    if content["stack"] != stack:
        raise StateError(
            f"{source} is the state of stack {content['stack']!r}, not of {stack!r}",
            hint="use the stack file of that stack",
        )
    return content


def put_content(
    state: State,
    content: Mapping[str, Any],
    keys: KeyPlace | None = None,
    *,
    unless: Callable[[str | None], bool] = lambda _: False,
) -> Imported:
    """Put such a content in the place of `state`, all or nothing.

    `unless` gets `State.shared` in the same transaction, and may prevent it.
    """
    place = keys or key_place(content["stack_id"])
    own = place.find_or_make()
    plain = {name: base64.b64decode(text) for name, text in content["materials"].items()}
    rows = {name: own.encrypt(name, each) for name, each in plain.items()}
    restore_rows(state, content, rows, own.make_check() if rows else None, unless=unless)
    return Imported(content["stack_id"], len(content["resources"]), len(rows), place.described)


def _own_check(state: State) -> bytes:
    check = state.key_check()
    if check is None:
        raise StateError(
            f"stack {state.stack!r} has no encryption key yet",
            hint=f"export it with a passphrase, in a file or in {PASSPHRASE}",
        )
    return check


def _derive(header: dict[str, Any], passphrase: str) -> Cipher:
    given = header["scrypt"]
    return cipher_of(passphrase, base64.b64decode(given["salt"]), header["stack"], given)


def cipher_of(
    passphrase: str, salt: bytes, stack_id: str, costs: Mapping[str, int] = _SCRYPT
) -> Cipher:
    """The cipher whose key is derived from a passphrase."""
    return Cipher(_key_of(passphrase, salt, n=costs["n"], r=costs["r"], p=costs["p"]), stack_id)


@lru_cache(maxsize=8)
def _key_of(passphrase: str, salt: bytes, *, n: int, r: int, p: int) -> bytes:
    """Slow on purpose, and a command may open the same export several times."""
    return Scrypt(salt=salt, length=KEY_BYTES, n=n, r=r, p=p).derive(passphrase.encode())


def _bound(header: dict[str, Any]) -> str:
    return "export " + json.dumps(header, sort_keys=True)


def _read(source: Path) -> tuple[dict[str, Any], bytes]:
    try:
        header = json.loads(source.read_text(encoding="utf-8"))
        body = base64.b64decode(header.pop("body"))
        sound = _is_sound(header)
    except OSError as error:
        raise StateError(f"cannot read {source}: {error.strerror}") from error
    except ValueError, KeyError, TypeError, AttributeError:
        sound = False
    if not sound:
        raise StateError(
            f"{source} is not an exported state, or is damaged",
            hint="use a file written by `pgstead state export`",
        )
    if header["version"] > VERSION:
        raise StateError(
            f"{source} was exported by a newer pgstead (format {header['version']})",
            hint="upgrade pgstead",
        )
    return header, body


def _is_sound(header: dict[str, Any]) -> bool:
    """Whether the header is ours and harmless: its stack id becomes part of a file's name."""
    costs = header.get("scrypt")
    return (
        header["format"] == FORMAT
        and isinstance(header["version"], int)
        and re.fullmatch("[0-9a-f]{8}", header["stack"]) is not None
        and (costs is None or all(0 < costs[name] <= most for name, most in _LARGEST.items()))
    )


def check_empty(state: State, *, force: bool = False) -> None:
    """Raise `StateError` if `state` holds anything, unless it may be replaced."""
    if force or not (state.recorded() or state.materials()):
        return
    raise StateError(
        f"stack {state.stack!r} already has a state in {state.database.where}",
        hint="to replace it, export it first, then import with --force",
    )


def _write_new(target: Path, text: str) -> None:
    """Write a file whole or not at all, never over another."""
    try:
        write_durably(target, text, overwrite=False)
        flush_drive(target)
    except FileExistsError as error:
        raise StateError(
            f"{target} already exists", hint="use another name, or move that file away"
        ) from error
    except OSError as error:
        raise StateError(
            f"cannot write {target}: {error.strerror}",
            hint="check the folder's permissions and its free space",
        ) from error
