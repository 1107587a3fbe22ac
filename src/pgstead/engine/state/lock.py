"""Lets only one command at a time change a stack.

The lock is an flock on a file next to the SQLite file, or a session advisory lock in PostgreSQL.
The kernel or the server releases it when its holder dies, however it dies. A state that is kept
with the cluster is locked there, too (`sharing`).
"""

from __future__ import annotations

import contextlib
import fcntl
import getpass
import hashlib
import json
import os
import socket
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Protocol

import sqlalchemy as sa
from sqlalchemy.exc import SQLAlchemyError

from pgstead.engine.state.database import Database
from pgstead.errors import NotReady, StateError
from pgstead.waiting import wait


class LockableState(Protocol):
    """The parts of a stack's state that its lock needs."""

    @property
    def database(self) -> Database:
        """Where the state is kept."""

    @property
    def stack(self) -> str:
        """The stack's name."""

    @property
    def locking(self) -> OwnLocking | None:
        """The state's own lock, if it does not use the database's."""


@dataclass(frozen=True, slots=True)
class Holder:
    """Who holds a lock. `since` is when it was taken, in UTC."""

    command: str
    pid: int
    user: str
    host: str
    since: datetime

    def __str__(self) -> str:
        return (
            f"`{self.command}` (pid {self.pid}, {self.user}@{self.host}), "
            f"since {self.since:%Y-%m-%d %H:%M:%S} UTC"
        )

    @property
    def has_ended(self) -> bool:
        """Whether its process is known to be dead, which only its own computer can tell."""
        return self.host == socket.gethostname() and not _is_running(self.pid)

    def as_dict(self) -> dict[str, str | int]:
        """JSON scalars, to be read by `from_dict`."""
        return asdict(self) | {"since": self.since.isoformat(timespec="seconds")}

    @classmethod
    def from_dict(cls, given: dict[str, str]) -> Holder:
        """The reverse of `as_dict`. Raises `KeyError`, `TypeError` or `ValueError` if invalid."""
        return cls(
            command=given["command"],
            pid=int(given["pid"]),
            user=given["user"],
            host=given["host"],
            since=datetime.fromisoformat(given["since"]),
        )


def this_process(command: str) -> Holder:
    """This process as a holder."""
    try:
        user = getpass.getuser()
    except KeyError, OSError:
        user = str(os.geteuid())  # a user without an entry in the password database
    return Holder(command, os.getpid(), user, socket.gethostname(), datetime.now(UTC))


class Lock(Protocol):
    """A lock that is held."""

    def still_held(self) -> bool:
        """Whether the lock is still held; ask between steps, since connections get lost."""

    def release(self) -> None:
        """Release the lock."""


class Locking(Protocol):
    """One way of locking a stack: a file, an advisory lock, or a lease on its machines."""

    def take(self, holder: Holder) -> Lock | None:
        """Take the lock; None while another process holds it."""

    def holder(self) -> Holder | None:
        """The lock's holder; None if it is unknown."""

    def is_free(self) -> bool:
        """Whether the lock is free. This does not take it."""

    def force(self) -> None:
        """Take the lock away from its holder."""


class OwnLocking(Locking, Protocol):
    """The way of locking a state that does not use the database's."""

    def numbered(self, number: str) -> Locking:
        """One of the stack's further locks."""


def locking_for(database: Database, stack: str) -> Locking:
    """The way of locking that suits the database."""
    if database.kind == "postgresql":
        return AdvisoryLocking(database, stack)
    return FileLocking(database.path, stack) if database.path else NoLocking()


def _locking(state: LockableState) -> Locking:
    return state.locking or locking_for(state.database, state.stack)


def numbered(state: LockableState, number: str) -> Locking:
    """One of the stack's further locks (`command_lock`). No stack can have its name."""
    if state.locking is not None:
        return state.locking.numbered(number)
    return locking_for(state.database, f"{state.stack}+{number}")


def take(state: LockableState, holder: Holder) -> Lock | None:
    """Take the stack's lock; None while another process holds it."""
    with state.database.explained():
        return _locking(state).take(holder)


@contextlib.contextmanager
def lock(state: LockableState, command: str) -> Iterator[Lock]:
    """Hold the stack's lock for `command`, e.g. "up".

    Raises `StateError` that says who else holds it since when.
    """
    taken = take(state, this_process(command))
    if taken is None:
        raise refusal(state)
    try:
        yield taken
    finally:
        taken.release()


def is_free(state: LockableState) -> bool:
    """Whether no command is changing the stack now."""
    with state.database.explained():
        return _locking(state).is_free()


def holder_of(state: LockableState) -> Holder | None:
    """Who holds the lock; None if nobody does, or if that cannot be seen (`is_free`)."""
    locking = _locking(state)
    with state.database.explained():
        return None if locking.is_free() else locking.holder()


def force_unlock(state: LockableState) -> Holder | None:
    """Remove the lock, and return its holder if that is known.

    Only needed if the holder hangs, or a file system lost a lock. The holder notices it before its
    next step (`Lock.still_held`).
    """
    locking = _locking(state)
    with state.database.explained():
        if locking.is_free():
            return None
        holder = locking.holder()
        locking.force()
    return holder


def check_held(held: Lock) -> None:
    """Raise `StateError` if the lock was lost; to be called between steps."""
    if not held.still_held():
        raise lost()


def lost() -> StateError:
    """The error of a command that no longer has its lock."""
    return StateError(
        "lost the lock on the state: its connection broke, or somebody removed it",
        hint="run the same command again; what was done so far is recorded",
    )


class Locked(StateError):
    """Another command is changing the stack; `holder` is None if it is not known which."""

    holder: Holder | None = None


def refusal(state: LockableState, holder: Holder | None = None) -> Locked:
    """The error of a command that has to wait for that holder, or for the lock's."""
    stack, leased = state.stack, state.locking is not None
    holder = holder or _locking(state).holder()
    if holder is None:
        return Locked(
            f"another command is changing the stack {stack!r}",
            hint="wait until it has finished, then run the same command again",
        )
    error = Locked(
        f"another command is changing the stack {stack!r}: {holder}",
        hint="wait until it has finished; if it hangs, end that process, which frees the lock"
        + (" within a minute, or run `pgstead state unlock`" if leased else ""),
    )
    error.holder = holder
    return error


PROBE_SECONDS = 0.3
"""How long taking the lock is retried, since `is_free` holds a shared lock for a moment."""


class FileLocking:
    """`flock` on a file beside SQLite's, which says who took it.

    The lock is gone when its holder dies (flock(2)), whatever the file still says.
    """

    def __init__(self, database: Path, stack: str) -> None:
        # One SQLite file may hold several stacks.
        self._path = database.with_name(f"{database.name}.{stack}.lock")

    def take(self, holder: Holder) -> Lock | None:
        """Take the lock; None if another process still holds it after `PROBE_SECONDS`."""
        try:
            return wait(lambda: self._try_once(holder), deadline=PROBE_SECONDS, what="the lock")
        except NotReady:
            return None

    def _try_once(self, holder: Holder) -> Lock | None:
        descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600)
        held = FileLock(self._path, descriptor)
        # The file may have been removed between open and flock.
        if not (try_lock(descriptor, fcntl.LOCK_EX) and held.still_held()):
            os.close(descriptor)
            return None
        held.write(holder)
        return held

    def holder(self) -> Holder | None:
        """Who wrote the file last, unless that process is known to be dead."""
        try:
            holder = Holder.from_dict(json.loads(self._path.read_text(encoding="utf-8")))
        except OSError, ValueError, KeyError, TypeError:
            return None
        return None if holder.has_ended else holder

    def is_free(self) -> bool:
        """Whether a shared lock on the file can be taken."""
        try:
            descriptor = os.open(self._path, os.O_RDONLY)
        except FileNotFoundError:
            return True
        try:
            return try_lock(descriptor, fcntl.LOCK_SH)
        finally:
            os.close(descriptor)

    def force(self) -> None:
        """Remove the file: the next command locks a new one, and the holder sees that it lost."""
        self._path.unlink(missing_ok=True)


class FileLock:
    """A file lock that is held through an open file."""

    def __init__(self, path: Path, descriptor: int) -> None:
        self._path = path
        self._descriptor = descriptor

    def write(self, holder: Holder) -> None:
        """Write the holder into the file. A full disk does not prevent locking."""
        with contextlib.suppress(OSError):
            os.ftruncate(self._descriptor, 0)
            os.pwrite(self._descriptor, json.dumps(holder.as_dict()).encode(), 0)

    def still_held(self) -> bool:
        """Whether the locked file is still the one that others would lock."""
        try:
            on_disk = self._path.stat()
        except OSError:
            return False
        locked = os.fstat(self._descriptor)
        return (on_disk.st_dev, on_disk.st_ino) == (locked.st_dev, locked.st_ino)

    def release(self) -> None:
        """Release the lock; the file stays, since removing it would race with other commands."""
        with contextlib.suppress(OSError):
            os.ftruncate(self._descriptor, 0)
        os.close(self._descriptor)


class NoLocking:
    """For a state in memory, which no other process can reach."""

    def take(self, holder: Holder) -> Lock | None:  # noqa: ARG002 - the protocol's
        """Always succeeds."""
        return NoLock()

    def holder(self) -> Holder | None:
        """There never is one."""
        return None

    def is_free(self) -> bool:
        """Always."""
        return True

    def force(self) -> None:
        """Nothing to do."""


class NoLock:
    """A lock that cannot be lost."""

    def still_held(self) -> bool:
        """Always."""
        return True

    def release(self) -> None:
        """Nothing to do."""


def try_lock(descriptor: int, kind: int) -> bool:
    """Lock an open file as flock(2) does, without waiting; False if another process holds it."""
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except OSError:
        return True  # another user's
    return True


NAME_BYTES = 63
"""PostgreSQL cuts an application name at this length (NAMEDATALEN - 1)."""

COMMAND_LENGTH = 12
"""An application name has room for so much of a holder's command."""

_SEPARATOR = "|"
_TAKE = sa.text("SELECT pg_try_advisory_lock(:key)")
_RELEASE = sa.text("SELECT pg_advisory_unlock(:key)")
_HOLDERS = sa.text("""
SELECT l.pid, a.application_name, pg_backend_pid() AS mine FROM pg_locks l
LEFT JOIN pg_stat_activity a ON a.pid = l.pid
WHERE l.locktype = 'advisory' AND l.granted AND l.objsubid = 1
AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
AND ((CAST(l.classid AS bigint) << 32) | CAST(l.objid AS bigint)) = :key
""")
_TERMINATE = sa.text("SELECT pg_terminate_backend(:pid, 5000)")


class AdvisoryLocking:
    """A session advisory lock on a connection of its own (PostgreSQL, "Advisory Locks").

    The connection's application name describes the holder. Other users can read that column of
    `pg_stat_activity` without any privilege, unlike the connection's start time.
    """

    def __init__(self, database: Database, stack: str) -> None:
        self._database = database
        self._key = lock_key(stack)

    def take(self, holder: Holder) -> Lock | None:
        """The lock, held as long as its connection lives."""
        connection = self._database.connect_alone(_application_name(holder))
        try:
            taken = connection.execute(_TAKE, {"key": self._key}).scalar()
        except BaseException:
            connection.close()
            raise
        if taken:
            return AdvisoryLock(connection, self._key)
        connection.close()
        return None

    def holder(self) -> Holder | None:
        """Who holds it, from the connection's application name."""
        rows = self._holding_sessions()
        return _parse_application_name(rows[0].application_name) if rows else None

    def is_free(self) -> bool:
        """Whether no session holds it."""
        return not self._holding_sessions()

    def force(self) -> None:
        """End the holder's connection. Raises `StateError` without the privilege to."""
        with self._database.reading() as connection:
            for row in self._holding_sessions():
                connection.execute(_TERMINATE, {"pid": row.pid})

    def _holding_sessions(self) -> list[sa.Row[Any]]:
        with self._database.reading() as connection:
            return list(connection.execute(_HOLDERS, {"key": self._key}).all())


class AdvisoryLock:
    """A lock that its connection holds."""

    def __init__(self, connection: sa.Connection, key: int) -> None:
        self._connection = connection
        self._key = key

    def still_held(self) -> bool:
        """Ask the server; a lost connection is a lost lock."""
        try:
            rows = self._connection.execute(_HOLDERS, {"key": self._key}).all()
        except SQLAlchemyError:
            return False
        return any(row.pid == row.mine for row in rows)

    def release(self) -> None:
        """Release the lock and close the connection, which may be broken already."""
        try:
            self._connection.execute(_RELEASE, {"key": self._key})
        except SQLAlchemyError:
            self._connection.invalidate()
        finally:
            self._connection.close()


def lock_key(stack: str) -> int:
    """A stack's 63-bit key: the same everywhere, and unlikely to be another program's."""
    digest = hashlib.sha256(f"pgstead lock {stack}".encode()).digest()
    return int.from_bytes(digest[:8], "big") >> 1


def _application_name(holder: Holder) -> str:
    since = f"{holder.since:%Y%m%dT%H%M%SZ}"
    who = f"{holder.user[:16]}@{holder.host}"
    name = "pgstead " + _SEPARATOR.join(
        (holder.command[:COMMAND_LENGTH], str(holder.pid), since, who)
    )
    # The server shows what is not ASCII as "?" and cuts in the middle of a character.
    return name.encode("ascii", "replace")[:NAME_BYTES].decode()


def _parse_application_name(name: str | None) -> Holder | None:
    try:
        text = (name or "").removeprefix("pgstead ")
        command, pid, since, who = text.split(_SEPARATOR, 3)
        user, _, host = who.partition("@")
        moment = datetime.strptime(since, "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)
        return Holder(command, int(pid), user, host, moment)
    except ValueError:
        return None
