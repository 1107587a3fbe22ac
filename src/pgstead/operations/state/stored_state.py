"""The stack's state, kept beside its backups: with it, everything comes back after a total loss.

It is encrypted with a passphrase that no server knows, unlike that of the backups.
"""

from __future__ import annotations

import base64
import json
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from pgstead.agent.backups.repository_names import SECOND, backups_title
from pgstead.agent.backups.stack_folder import digest_of_state
from pgstead.clusters.backups.calls import ask
from pgstead.clusters.backups.catalog import servers
from pgstead.clusters.backups.repositories import repositories_of
from pgstead.clusters.servers import Servers, leading
from pgstead.engine.secrets.materials import BACKUP_KEY, BACKUP_PLACES, RECOVERY
from pgstead.engine.state.export import SHORTEST_PASSPHRASE, export_state, read_export
from pgstead.errors import PgsteadError, SpecError, StateError
from pgstead.machine import File
from pgstead.modules.backups.pgbackrest import NOTES, STATE
from pgstead.operations.backups import places
from pgstead.operations.backups.places import Place
from pgstead.operations.session import Session, open_session
from pgstead.platforms.local.files import read_file, write_file

STORED = "stored-state"
"""The file, in the stack's folder, with a digest of what was stored last."""


TOLD = "If everything here is lost, the backups and one passphrase bring it back. Keep it elsewhere"


def store(session: Session) -> tuple[str, ...]:
    """Store the state in each repository; gives what the user should know, in sentences."""
    if session.stack.backup is None:
        return ()
    # Without a PostgreSQL there is no machine to store it; or its data is still to come.
    chosen = servers(session)
    if not chosen or session.journal.filling.exists():
        return ()
    is_new = read_file(session.client_folder / STORED) is None
    repositories, warnings = repositories_of(session), []
    for name in repositories:
        note = session.client_folder / (f"{STORED}-{name}" if name == SECOND else STORED)
        try:
            write_file(note, _put(session, leading(chosen[0]), name, read_file(note) or ""))
            places.note_systems(session, [system_of(session, one) for one in chosen])
        except PgsteadError as error:
            words = f"The state was not stored beside {backups_title('the backups', name)}"
            warnings.append(f"{words}: {error.message}. The next `up` tries again.")
    is_stored = len(warnings) < len(repositories)
    if is_new and is_stored and RECOVERY not in session.stack.passwords and not session.sharing:
        warnings.append(f"{TOLD}: `pgstead state passphrase {session.file}`")
    return tuple(warnings)


def about_sharing(session: Session) -> tuple[str, ...]:
    """After `up`: say once what to keep, or end the sharing if the stack file says so."""
    sharing, told = session.sharing, session.journal.entry("told-passphrase")
    if sharing is not None and session.stack.state.shared is False:
        told.clear()
        sharing.withdraw(for_good=True)
        return (f"The state is now only in {session.state.database.where}.",)
    if sharing is None or told.exists():
        return ()
    told.write(content=True)
    words = (
        "The state is kept with the cluster. Keep the stack file and the passphrase somewhere safe:"
        " with them and a login, anybody can manage the stack from any computer"
    )
    if session.stack.backup is not None:
        words += ", or restore it after the loss of all machines"
    return (f"{words}. To see the passphrase: `pgstead state passphrase {session.file}`",)


def system_of(session: Session, target: Servers) -> str:
    """The identifier of the target's data, under which its backups are."""
    return str(ask(session, leading(target), "stanza"))


def _put(session: Session, machine: str, repository: str, last: str) -> str:
    """Store it in place of the one with the digest `last`; gives its own.

    Another one stays beside it if it may hold a key that this state lacks.
    """
    passphrase = session.materials.password(RECOVERY)
    if len(passphrase) < SHORTEST_PASSPHRASE:
        raise SpecError(
            f"passwords.{RECOVERY} is shorter than {SHORTEST_PASSPHRASE} characters"
        ).about(f"passwords.{RECOVERY}")
    session.materials.rotation.check_passphrase(passphrase)
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / STATE
        export_state(session.state, file, passphrase=passphrase)
        text = file.read_text(encoding="utf-8")

    def keep(**request: Any) -> Any:
        pushed = File(f"{NOTES}/{STATE}", text, mode=0o600, owner="postgres", secret=True)
        session.platform.reach(machine).push(pushed)
        return ask(session, machine, "keep", server={"repository": repository}, **request)

    if (other := keep(replaces=last)) is not None:
        content = opened(other, session.stack.name, passphrase)
        ours = {session.materials.password(BACKUP_KEY)}
        ours |= {one.key for one in places.remembered(session)}
        spare = content is None or not set(keys_in(content)) <= ours
        if keep(replaces=digest_of_state(other), spare=spare) is not None:
            raise StateError("another one was stored there meanwhile")
    return digest_of_state(text)


def opened(text: str, stack: str, passphrase: str) -> dict[str, Any] | None:
    """The content of a stored state; None if it has another passphrase, or is damaged."""
    with tempfile.TemporaryDirectory() as folder, suppress(StateError):
        write_file(Path(folder) / STATE, text)
        return read_export(Path(folder) / STATE, stack, passphrase=passphrase)
    return None


def places_in(content: Mapping[str, Any]) -> tuple[Place, ...]:
    """The places of backups that a stored state knows."""
    return places.parse_places(_material(content, f"remembered/{BACKUP_PLACES}").get("value"))


def keys_in(content: Mapping[str, Any]) -> tuple[str, ...]:
    """The keys of backups in a stored state."""
    own = _material(content, f"password/{BACKUP_KEY}").get("password")
    return tuple(filter(None, (own, *(one.key for one in places_in(content)))))


def latest(contents: Iterable[Mapping[str, Any]]) -> Mapping[str, Any]:
    """Of stored states of one stack, that with the latest command; the first of equal ones."""
    return max(contents, key=lambda one: [each["started"] for each in one["applies"][-1:]])


def _material(content: Mapping[str, Any], name: str) -> Mapping[str, str]:
    return dict(json.loads(base64.b64decode(content["materials"].get(name, "")) or "{}"))


def passphrase(file: Path) -> str:
    """What the copies of the state are encrypted with. Raises `StateError` without any."""
    with open_session(file) as session:
        if not session.state.materials():  # after `destroy` they are still there
            session.must_exist()
        has_backups = session.stack.backup or session.materials.recall(BACKUP_PLACES) is not None
        if not has_backups and session.sharing is None:
            raise SpecError(
                f"the stack {session.stack.name} has no backups, and so no passphrase for them",
                hint="`pgstead state export` takes a passphrase of yours",
            )
        found = session.materials.password(RECOVERY)
        if f"password/{RECOVERY}" in session.materials.made():
            raise StateError("there is no passphrase yet", hint=f"run `pgstead up {file}`")
        return found
