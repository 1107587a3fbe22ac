"""The one error tree: what is wrong and with what, and a hint that says what to do.

Raise the most specific class; `cli` turns it into user text in one place.
"""

from __future__ import annotations

from typing import Self


class PgsteadError(Exception):
    """Base of every error a user may see.

    `message` names the thing and the value; `hint` says what to do about it.
    """

    exit_code = 1
    keys: tuple[str, ...] = ()
    value: str | None = None

    def __init__(self, message: str, *, hint: str | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint

    def about(self, *keys: str, value: str | None = None) -> Self:
        """Say what in the stack file is the cause, unless that was said before.

        `keys` are the ends of the paths where it may be, e.g. `platform.user` or `mac`, and `value`
        is what is written there. `Stack.located` turns that into file, line and key.
        """
        if not self.keys and self.value is None:
            self.keys, self.value = keys, value
        return self


class SpecError(PgsteadError):
    """A stack file, or an argument, that cannot be accepted; nothing was touched."""

    exit_code = 2


class MissingSoftware(PgsteadError):
    """A program that is not installed, or is too old; `pgstead doctor` lists all of them."""


class PlatformError(PgsteadError):
    """The platform (this machine, a hypervisor, a cloud) could not do what was asked."""


class Unreachable(PlatformError):
    """A host, or a cloud, that does not answer: nothing of it can be seen."""


class NoAnswer(Unreachable):
    """Something that a command needs did not answer before the command's deadline."""


class ClientError(PgsteadError):
    """A server (etcd, Patroni, PostgreSQL, HAProxy) answered with an error or not at all."""


class StateError(PgsteadError):
    """The state or the materials cannot be read, written, locked or decrypted."""


class NeedsPassphrase(StateError):
    """A stack exists, but its state cannot be read without the passphrase; nothing was changed."""


class Refused(PgsteadError):
    """Something that would lose data, quorum or the last synchronous standby."""


class NotReady(PgsteadError):
    """Something did not become ready before its deadline."""


class CommandFailed(PgsteadError):
    """A program that pgstead started ended with an error."""


class Interrupted(PgsteadError):
    """The user stopped the work; what was done is recorded and a rerun resumes."""

    exit_code = 130


def as_pgstead_error(error: Exception) -> PgsteadError:
    """The error as users may see it: one of another class is a bug, and says so."""
    if isinstance(error, PgsteadError):
        return error
    bug = PgsteadError(f"internal error: {type(error).__name__}: {error}")
    bug.__cause__ = error  # for the debug log
    return bug
