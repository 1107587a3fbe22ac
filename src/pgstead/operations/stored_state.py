"""The stack's state, kept beside its backups: with it, everything comes back after a total loss.

It is encrypted with a passphrase that no server knows, unlike that of the backups.
"""

from __future__ import annotations

import hashlib
import json
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

from pgstead.clusters.backups.calls import ask
from pgstead.clusters.backups.catalog import call, servers
from pgstead.clusters.servers import Servers, leading
from pgstead.engine.secrets.vault import Vault
from pgstead.engine.state.export import SHORTEST_PASSPHRASE, export_state
from pgstead.engine.state.snapshot import take_snapshot
from pgstead.errors import MissingSoftware, PgsteadError, SpecError, StateError
from pgstead.machine import File
from pgstead.modules.backups import sftp as ssh
from pgstead.modules.backups.pgbackrest import NOTES, STATE, reading
from pgstead.operations.session import RECOVERY, Session, open_session
from pgstead.platforms.local.files import read_file, write_file
from pgstead.run import run, tail
from pgstead.spec.stack import Stack

STORED = "stored-state"
"""The file, in the stack's folder, with a digest of what was stored last."""


TOLD = "If everything here is lost, the backups and one passphrase bring it back. Keep it elsewhere"


def store(session: Session) -> tuple[str, ...]:
    """Store the state if it has changed; gives what the user should know, in sentences."""
    if session.stack.backup is None or session.platform.kind == "memory":
        return ()
    # Without a PostgreSQL there is no machine to store it; or its data is still to come.
    chosen = servers(session)
    if not chosen or session.filling.exists():
        return ()
    note = session.client_folder / STORED
    before = read_file(note)
    if before == _digest(session):
        return ()
    try:
        for target in chosen:
            session.materials.remember(f"system/{target.name}", system_of(session, target))
        session.materials.save()
        _put(session, leading(chosen[0]))
    except PgsteadError as error:
        words = f"The state was not stored beside the backups: {error.message}."
        return (f"{words} The next `up` tries again.",)
    write_file(note, _digest(session))
    if before is not None or RECOVERY in session.stack.passwords:
        return ()
    return (f"{TOLD}: `pgstead state passphrase {session.file}`",)


def system_of(session: Session, target: Servers) -> str:
    """The identifier of the target's data, under which its backups are."""
    return str(ask(session, leading(target), "stanza"))


def _digest(session: Session) -> str:
    content = take_snapshot(session.state, Vault(session.state).load()) | {"applies": []}
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()


def _put(session: Session, machine: str) -> None:
    passphrase = session.materials.password(RECOVERY)
    if len(passphrase) < SHORTEST_PASSPHRASE:
        raise SpecError(
            f"passwords.{RECOVERY} is shorter than {SHORTEST_PASSPHRASE} characters"
        ).about(f"passwords.{RECOVERY}")
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / STATE
        export_state(session.state, file, passphrase=passphrase)
        text = file.read_text(encoding="utf-8")
    pushed = File(f"{NOTES}/{STATE}", text, mode=0o600, owner="postgres", secret=True)
    session.platform.reach(machine).push(pushed)
    call(session, machine, "keep", STATE)


def passphrase(file: Path) -> str:
    """What the stored state is encrypted with. Raises `StateError` if none was stored yet."""
    with open_session(file) as session:
        session.must_exist()
        if session.stack.backup is None:
            raise SpecError(
                f"the stack {session.stack.name} has no backups, and so no passphrase for them",
                hint="`pgstead state export` takes a passphrase of yours",
            )
        found = session.materials.password(RECOVERY)
        if f"password/{RECOVERY}" in session.materials.made():
            raise StateError("there is no passphrase yet", hint=f"run `pgstead up {file}`")
        return found


def fetch(stack: Stack, place: str, target: Path) -> Path | None:
    """Copy the newest stored state of that stack from a repository to `target`.

    `place` is a folder, `s3://` and the stack file's bucket, or `sftp://` and its server. Gives the
    folder that the state was in; None for the others. Raises `StateError` if there is none,
    `SpecError` for another bucket or server.
    """
    if place.startswith("sftp://"):
        _fetch_by_sftp(stack, place, target)
        return None
    if place.startswith("s3://"):
        _fetch_from_bucket(stack, place, target)
        return None
    found = sorted(_in_folder(stack, Path(place).expanduser()), key=lambda one: one.stat().st_mtime)
    if not found:
        raise _missing(stack, place)
    try:
        target.write_bytes(found[-1].read_bytes())
    except OSError as error:
        raise StateError(f"cannot read {found[-1]}: {error.strerror}") from error
    return found[-1].parent.absolute()


def _in_folder(stack: Stack, folder: Path) -> Iterator[Path]:
    """The folder may be the stack's own, the repository, or what the local platform keeps it in."""
    for own in (folder, *(one for one in folder.glob("*") if _is_own(stack, one.name))):
        for pattern in (STATE, f"backups/{STATE}"):
            yield from (one for one in own.glob(pattern) if one.is_file())


def _is_own(stack: Stack, folder: str) -> bool:
    """Whether it is called NAME-ID: `shop-yesterday` may share a repository with `shop`."""
    return re.fullmatch(rf"{re.escape(stack.name)}-[^-/\"]+", folder) is not None


def _fetch_by_sftp(stack: Stack, place: str, target: Path) -> None:
    sftp = stack.backup.sftp if stack.backup else None
    if sftp is None or place.removeprefix("sftp://").rstrip("/") != sftp.host:
        raise SpecError(
            f"{place} is not the stack file's SFTP server",
            hint="give `sftp://` and the host of backup.repository.sftp, without user or path",
        )
    with tempfile.TemporaryDirectory() as made:
        folder = Path(made)
        for name, text in ssh.sftp_texts(sftp, made).items():
            write_file(folder / name, text)

        def ask(*commands: str) -> str:
            words = ("sftp", "-F", ssh.CONFIGURATION, "-b", "-", "repository")
            lines = "".join(f"@{one}\n" for one in (f"cd {sftp.path}", *commands))
            try:
                done = run(words, stdin=lines, cwd=folder, timeout=120.0, check=False)
            except MissingSoftware as error:
                hint = "apt-get install openssh-client"
                raise MissingSoftware(error.message, hint=hint) from None
            if done.code != 0:
                raise StateError(
                    f"cannot read {sftp.path} on {sftp.host}: {tail(done.stderr, 3)}",
                    hint="check backup.repository.sftp in the stack file",
                )
            return done.stdout

        listed = ask(f"-ls -1 {stack.name}-*/{STATE}").split()
        names = [one for line in listed if _is_own(stack, one := line.removesuffix(f"/{STATE}"))]
        if not names:
            raise _missing(stack, place)
        ask(*(f'get -p "{name}/{STATE}" {number}.{STATE}' for number, name in enumerate(names)))
        newest = max(folder.glob(f"*.{STATE}"), key=lambda one: one.stat().st_mtime)
        target.write_bytes(newest.read_bytes())


def _fetch_from_bucket(stack: Stack, place: str, target: Path) -> None:
    repository = stack.backup.repository if stack.backup else None
    s3 = repository.s3 if repository else None
    if s3 is None or place.removeprefix("s3://").rstrip("/") != s3.bucket:
        raise SpecError(
            f"{place} is not the stack file's bucket",
            hint="name the bucket, its server and its keys in backup.repository.s3",
        )
    with tempfile.TemporaryDirectory() as folder:
        configuration = Path(folder) / "pgbackrest.conf"
        write_file(configuration, reading(s3, Path(folder)))

        def ask(*words: str) -> str:
            command = ("pgbackrest", f"--config={configuration}", *words)
            return run(command, timeout=120.0).stdout

        try:
            there = json.loads(ask("--output=json", "repo-ls"))
            found: dict[str, float] = {}
            for name in there:
                if _is_own(stack, name):
                    inside = json.loads(ask("--output=json", "repo-ls", name))
                    if STATE in inside:
                        found[name] = inside[STATE]["time"]
            if not found:
                raise _missing(stack, place)
            newest = max(found, key=lambda name: found[name])
            write_file(target, ask("repo-get", f"{newest}/{STATE}"))
        except MissingSoftware as error:
            raise MissingSoftware(error.message, hint="apt-get install pgbackrest") from None


def _missing(stack: Stack, place: str) -> StateError:
    return StateError(
        f"no state of a stack called {stack.name} is stored in {place}",
        hint="name the folder of the repository, `s3://` and its bucket, or `sftp://` and its host",
    )
