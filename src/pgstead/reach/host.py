"""Into a host that others set up: by the user's own ssh, with its keys, agent and known hosts.

All machines on a host share one connection, which stays open for a while after the last command.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import secrets
import shlex
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from pgstead import agent, redaction
from pgstead.errors import PgsteadError, PlatformError, Unreachable
from pgstead.reach import sudo
from pgstead.reach.base import Finished, split_variables
from pgstead.reach.guest import Text, bounded, check_written, described
from pgstead.reach.ssh import (
    CONNECT_SECONDS,
    FAILED,
    UNATTENDED,
    WRITE_SECONDS,
    control_socket,
    own_folder,
    run_client,
    sharing,
)
from pgstead.run import run, tail
from pgstead.waiting import waiting_for

PASSWORD = "PGSTEAD_BECOME_PASSWORD"  # noqa: S105 - a variable's name
"""The environment variable with the password that sudo asks for on the hosts."""

SESSIONS = 8
"""Commands at a time on one connection: sshd allows 10 (sshd_config(5), MaxSessions)."""

FRESH_SECONDS = 10.0
"""For how long a host that could not be reached is not tried again."""


@dataclass(frozen=True, slots=True)
class HostLogin:
    """How to log in to a host; what is None is as ssh has it.

    `ssh` is what ssh connects to if the stack file names it. `config` replaces ~/.ssh/config.
    """

    name: str
    address: str
    ssh: str | None = None
    user: str | None = None
    key: Path | None = None
    config: Path | None = None


class HostConnection:
    """Runs commands on a host as root. Its methods may be used from several threads."""

    def __init__(self, login: HostLogin, sockets: Path, stack_id: str) -> None:
        self.login, self.sockets, self.stack_id = login, sockets, stack_id
        self._opening = threading.Lock()
        self._sessions = threading.BoundedSemaphore(SESSIONS)
        self._is_open = False
        self._failed: tuple[float, PgsteadError] | None = None

    @cached_property
    def destination(self) -> str:
        """What ssh connects to: the host's name, if ssh has settings for it, or its address."""
        login = self.login
        if login.ssh is not None:
            return login.ssh
        known = self._settings(login.name).get("hostname", [login.name])
        return login.address if known == [login.name] else login.name

    def execute(self, argv: Sequence[str], *, timeout: float, stdin: str = "") -> Finished:
        """Run a command as root; see `reach.guest.Transport.execute`."""
        self._open()
        with self._sessions:
            return self._root(argv, timeout=timeout, stdin=stdin)

    def send(self, file: Path, path: str, *, timeout: float) -> None:
        """Copy a file of any size and content there; its checksum is compared.

        Raises `PlatformError`.
        """
        with file.open("rb") as content:
            checksum = hashlib.file_digest(content, "sha256").hexdigest()
        self._open()
        with self._sessions:
            argv = agent.command("files/receive.sh", path, checksum)
            what = f"{file.name} could not be copied to host {self.login.name}"
            self._root(argv, timeout=timeout, file=file).check(
                what, hint="run the same command again"
            )

    def close(self) -> None:
        """Close the connection that is kept open, if there is one."""
        with self._opening:
            self._is_open = False
            if self._control.exists():
                run([*self._client(), "-O", "exit", self.destination], check=False, timeout=10.0)

    def _open(self) -> None:
        """Open the connection by a first command, so that the others need none of their own."""
        with self._opening:
            if self._is_open:
                return
            if self._failed is not None and time.monotonic() - self._failed[0] < FRESH_SECONDS:
                raise self._failed[1]
            try:
                with waiting_for(f"host {self.login.name} to answer", 3 * CONNECT_SECONDS):
                    self._become_root()
            except PgsteadError as error:
                self._failed = time.monotonic(), error
                raise
            self._is_open, self._failed = True, None

    def _become_root(self) -> None:
        """Whatever keeps `true` from running stops every command, e.g. an expired password."""
        done = self._root(["true"], timeout=CONNECT_SECONDS)
        by_hand = shlex.join(["ssh", *self._chosen(), self.destination, "sudo", "true"])
        what = f"host {self.login.name} runs no command as root"
        done.check(what, lines=2, hint=f"this has to work: {by_hand}")

    def _root(
        self, argv: Sequence[str], *, timeout: float, stdin: str = "", file: Path | None = None
    ) -> Finished:
        own_folder(self.sockets)
        password = os.environ.get(PASSWORD)
        if password is not None:
            redaction.remember([password])
        short, stdin = (argv, stdin) if file else sudo.shortened(argv, stdin)
        command, before = remote_command(short, timeout, password)
        words = [*self._client(), self.destination, command]
        if file is not None:
            words = ["sh", "-c", _WITH_FILE, "send", str(file.absolute()), *words]
        done = run_client(words, self.login.name, argv, timeout=timeout, stdin=before + stdin)
        if done.code == FAILED:
            raise self._error(done.stderr)
        if done.code == 1 and (refusal := sudo.refusal(done.stderr)):
            raise self._no_root(*refusal, given=password is not None)
        return done

    @property
    def _control(self) -> Path:
        login = self.login
        # Each stack has its own: by way of a jump host, one address can be different hosts.
        who = "\n".join(map(str, (login, self.destination, self.stack_id)))
        return control_socket(self.sockets, who)

    def _client(self) -> list[str]:
        settings: dict[str, object] = {
            **UNATTENDED,
            "ClearAllForwardings": "yes",
            "PermitLocalCommand": "no",
            "RemoteCommand": "none",
            **sharing(self._control),
        }
        return ["ssh", "-T", *self._chosen(), *(f"-o{key}={one}" for key, one in settings.items())]

    def _chosen(self) -> list[str]:
        """What the stack file says about the login."""
        login = self.login
        return [
            *(["-F", str(login.config)] if login.config else []),
            *(["-l", login.user] if login.user else []),
            *(["-i", str(login.key), "-oIdentitiesOnly=yes"] if login.key else []),
        ]

    def _settings(self, destination: str) -> Mapping[str, list[str]]:
        """The settings that ssh has for a destination, in lower case."""
        done = run(["ssh", "-G", *self._chosen(), destination], check=False, timeout=10.0)
        found: dict[str, list[str]] = {}
        for line in done.stdout.splitlines():
            key, _, value = line.partition(" ")
            found.setdefault(key, []).append(value)
        return found

    # -- errors

    def _error(self, said: str) -> PlatformError:
        """The error for ssh's own failure: which host, user and keys, and what to try."""
        settings = self._settings(self.destination)
        user = " ".join(settings.get("user", ["?"]))
        port = " ".join(settings.get("port", ["22"]))
        keys = [one for one in settings.get("identityfile", ()) if Path(one).expanduser().exists()]
        by_hand = shlex.join(["ssh", *self._chosen(), self.destination])
        where = f"host {self.login.name} ({user}@{self.login.address}, port {port})"
        for pattern, kind, what, hint in _REASONS:
            if re.search(pattern, said):
                return kind(
                    f"{where} {what.format(user=user, keys=', '.join(keys) or 'no key file')}",
                    hint=hint.format(by_hand=by_hand, destination=self.destination),
                )
        reason = tail(said, 2) or "the connection was lost"
        hint = f"try it by hand: {by_hand}"
        return Unreachable(f"{where} cannot be reached: {reason}", hint=hint)

    def _no_root(self, why: sudo.Refusal, said: str, *, given: bool) -> PlatformError:
        settings = self._settings(self.destination)
        user = " ".join(settings.get("user", ["?"]))
        where = f"user {user} of host {self.login.name} may not become root"
        if why is sudo.Refusal.WRONG_PASSWORD:
            what = f"sudo does not accept the password of user {user} on host {self.login.name}"
            return PlatformError(what, hint=f"look at {PASSWORD}, or give --ask-become-pass")
        if why is sudo.Refusal.NEEDS_PASSWORD and not given:
            hint = f"give its password by --ask-become-pass or {PASSWORD}"
            return PlatformError(f"{where} without a password", hint=hint)
        return PlatformError(f"{where}: {said}", hint="it has to be in the host's sudoers")


_WITH_FILE = 'file=$1; shift; cat - "$file" | "$@"'
"""Has a command read the file after what is on standard input; it need not fit into memory."""


def remote_command(argv: Sequence[str], seconds: float, password: str | None) -> tuple[str, str]:
    """What the host's shell runs: the command as root, with a time limit; and what it reads first.

    The password goes through standard input. sudo may not ask for it, if it asked a moment ago, so
    that whatever it leaves is skipped, up to a line that only this command knows.

    So do the variables of a command that begins with `env`: a proxy's may hold a password, which
    would be in the lists of processes, here and there, and in sudo's log.
    """
    variables, argv = split_variables(argv)
    if variables:
        argv = agent.command("hosts/with-variables.sh", *argv)
    mark = "" if password is None else secrets.token_hex(8)
    words = agent.command("hosts/as-root.sh", mark, *bounded(argv, seconds))
    lines = [] if password is None else [password, mark]
    lines += [*variables, ""] if variables else []
    return shlex.join(words), "".join(f"{line}\n" for line in lines)


_REASONS: tuple[tuple[str, type[PlatformError], str, str], ...] = (
    (
        r"HOST IDENTIFICATION HAS CHANGED",
        PlatformError,
        "has another host key than the one in your known_hosts",
        "if it was reinstalled, run `ssh-keygen -R {destination}`, then log in once: {by_hand}",
    ),
    (
        r"Host key verification failed|host key is known",
        PlatformError,
        "is not in your known_hosts",
        "log in once by hand, and compare the key that it shows: {by_hand}",
    ),
    (
        r"Permission denied \(|Too many authentication failures",
        PlatformError,
        "does not let user {user} in; tried: the agent's keys, {keys}",
        "this has to work without a question: {by_hand}; see ssh-copy-id and ssh-add",
    ),
    (
        r"Could not resolve hostname",
        Unreachable,
        "has a name that cannot be resolved",
        "look at `ssh` in platform.hosts, and at ~/.ssh/config: {by_hand}",
    ),
)


@dataclass(frozen=True)
class HostTransport:
    """Implements `reach.guest.Transport` for one machine on a host."""

    machine: str
    connection: Callable[[], HostConnection]

    def execute(self, argv: Sequence[str], *, timeout: float) -> Finished:
        """Run a command as root."""
        return self.connection().execute(argv, timeout=timeout)

    def write_all(self, files: Sequence[Text]) -> None:
        """Write many files with one request."""
        words = agent.command("files/write_all.py")
        given = json.dumps(list(files))
        done = self.connection().execute(words, timeout=WRITE_SECONDS, stdin=given)
        check_written(self.machine, described(files), done)

    def close(self) -> None:
        """The connection is the host's, whose other machines may need it."""
