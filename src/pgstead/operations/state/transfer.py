"""Back up, restore, move and unlock a stack's state, change its key, and discard its records."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

from pgstead import spec
from pgstead.engine.secrets.vault import Vault
from pgstead.engine.state.command_lock import long_commands
from pgstead.engine.state.export import (
    Imported,
    export_state,
    import_state,
    read_export,
    read_passphrase,
)
from pgstead.engine.state.lock import force_unlock, holder_of, is_free
from pgstead.engine.state.sharing import passphrase_in_content
from pgstead.errors import StateError
from pgstead.operations.session import open_session
from pgstead.operations.state.journal import Work, unreadable
from pgstead.operations.state.location import Machines, open_stack_state
from pgstead.operations.timeline.command_records import record_command


def export(file: Path, target: Path, passphrase_file: Path | None) -> tuple[str, ...]:
    """Write the state, with all keys and passwords, to `target`, encrypted; returns warnings."""
    with open_session(file, command="state export") as session:
        if not session.state.materials():  # a destroyed stack keeps them for its data
            session.must_exist()
        passphrase = read_passphrase(passphrase_file)
        export_state(session.state, target, passphrase=passphrase, journal=True)
        key = f"the stack's key in {Vault(session.state).keys.described}"
        return () if passphrase else (f"no passphrase was given, so only {key} opens {target}",)


def restore(file: Path, source: Path, passphrase_file: Path | None, *, force: bool) -> Imported:
    """Restore an exported state, or raise `StateError` and change nothing."""
    passphrase, machines, inside = read_passphrase(passphrase_file), Machines.UNASKED, None
    with suppress(StateError):  # `import_state` says what is wrong with the file
        content = read_export(source, spec.load(file).name, passphrase=passphrase)
        if "shared" in content:
            machines, inside = Machines.NEEDED, passphrase_in_content(content)
    given = (inside,) if inside else ()
    with open_session(file, command="state import", machines=machines, passphrases=given) as one:
        state = one.state
        if one.sharing is not None and one.sharing.arrived and not force:
            # The machines' state is the export's, or a later one.
            counts = len(state.recorded()), len(state.materials())
            return Imported(state.stack_id, *counts, Vault(state).keys.described)
        return import_state(state, source, passphrase=passphrase, force=force)


def rekey(file: Path) -> str:
    """Encrypt the keys and passwords with a new key; gives where that key is kept."""
    with open_session(file, command="state rekey") as session:
        session.must_exist()
        record_command(session, "state rekey")
        return Vault(session.state).rekey()


def moved(file: Path) -> None:
    """Confirm that the stack's folder was moved here."""
    with open_session(file, command="state moved") as session:
        session.must_exist()
        session.ownership.remember_home()


def begin_anew(file: Path) -> Path | None:
    """Start with an empty state in a copied folder; gives where the copied state is kept.

    Raises `StateError` if the state is not a copy, since its machines would be forgotten.
    """
    with open_session(file, command="state new") as session:
        if session.ownership.original is None:
            session.must_exist()
            raise StateError(
                f"the state of {session.stack.name} belongs here: it is not a copy",
                hint=f"for a second stack, copy {file} and change `name` in the copy",
            )
        kept = session.state.keep_aside("copied")
        session.state.begin_anew()
        session.ownership.remember_home()
        if session.client_folder.is_dir():
            shutil.rmtree(session.client_folder)
        return kept


def discard(file: Path, *, accept: Callable[[str, str], bool]) -> tuple[str, ...]:
    """Remove the records of unfinished work that cannot be read; gives the names of those removed.

    For each, `accept` gets why it cannot be read, and its content. No machine is changed.
    """
    with open_session(file, command="state discard") as session:
        removed = []
        for name, error in unreadable(session.state, session.client_folder):
            work: Work[object] = Work(session.state, session.client_folder, name)
            content = work.read()
            if accept(error.message, content if isinstance(content, str) else json.dumps(content)):
                work.discard()
                removed.append(name)
        return tuple(removed)


def unlock(file: Path, *, accept: Callable[[str], bool]) -> bool:
    """Remove the lock of a command that hangs; False if there was none, or the user declined."""
    state, _ = open_stack_state(spec.load(file), file)
    with closing(state):
        others = long_commands(state)
        holders = [] if is_free(state) else [holder_of(state) or "an unknown holder"]
        holders += (other.holder for other in others)
        if not holders or not accept("; ".join(dict.fromkeys(map(str, holders)))):
            return False
        force_unlock(state)
        for other in others:
            other.locking.force()
        return True
