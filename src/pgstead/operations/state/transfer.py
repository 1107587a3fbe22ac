"""Back up, restore, move and unlock a stack's state, and change its encryption key."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from pgstead import spec
from pgstead.engine.secrets.vault import Vault
from pgstead.engine.state.export import export_state, import_state, read_passphrase
from pgstead.engine.state.lock import force_unlock, holder_of, is_free
from pgstead.engine.state.store import State, open_state, url_of
from pgstead.errors import StateError
from pgstead.operations.session import open_session

if TYPE_CHECKING:
    from pgstead.engine.state.export import Imported


def export(file: Path, target: Path, passphrase_file: Path | None) -> None:
    """Write the state, with all keys and passwords, to `target`, encrypted. Raises `StateError`."""
    with open_session(file, command="state export") as session:
        passphrase = read_passphrase(passphrase_file)
        export_state(session.state, target, passphrase=passphrase, journal=True)


def restore(file: Path, source: Path, passphrase_file: Path | None, *, force: bool) -> Imported:
    """Restore an exported state, or raise `StateError` and change nothing."""
    with open_session(file, command="state import") as session:
        passphrase = read_passphrase(passphrase_file)
        return import_state(session.state, source, passphrase=passphrase, force=force)


def rekey(file: Path) -> str:
    """Encrypt the keys and passwords with a new key; gives where that key is kept."""
    with open_session(file, command="state rekey") as session:
        session.must_exist()
        return Vault(session.state).rekey()


def moved(file: Path) -> None:
    """Confirm that the stack's folder was moved here."""
    with open_session(file, command="state moved") as session:
        session.must_exist()
        session.settle()


def begin_anew(file: Path) -> Path | None:
    """Start with an empty state in a copied folder; gives where the copied state is kept.

    Raises `StateError` if the state is not a copy, since its machines would be forgotten.
    """
    with open_session(file, command="state new") as session:
        if session.original is None:
            session.must_exist()
            raise StateError(
                f"the state of {session.stack.name} belongs here: it is not a copy",
                hint=f"for a second stack, copy {file} and change `name` in the copy",
            )
        kept = _keep_aside(session.state)
        session.state.begin_anew()
        session.settle()
        if session.client_folder.is_dir():
            shutil.rmtree(session.client_folder)
        return kept


def _keep_aside(state: State) -> Path | None:
    """Copy the SQLite file to a name that no stack's state can have."""
    here = state.database.path
    if here is None:
        return None
    target = here.with_name(f"{here.name}.copied")
    target.unlink(missing_ok=True)
    state.database.copy_to(target)
    return target


def unlock(file: Path, *, accept: Callable[[str], bool]) -> bool:
    """Remove the lock of a command that hangs; False if there was none, or the user declined."""
    state = _unlocked(file)
    try:
        holder = holder_of(state)
        if is_free(state) or not accept(str(holder or "an unknown holder")):
            return False
        force_unlock(state)
        return True
    finally:
        state.close()


def _unlocked(file: Path) -> State:
    stack = spec.load(file)
    return open_state(url_of(stack.state.url, file, stack.name), stack.name, create=False)
