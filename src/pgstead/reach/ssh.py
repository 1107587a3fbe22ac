"""Into a machine by ssh: OpenSSH's client, with a host key known before the first contact."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shlex
import stat
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from pgstead import agent
from pgstead.agent.common.files import write_durably
from pgstead.errors import CommandFailed, PlatformError
from pgstead.reach import sudo
from pgstead.reach.base import Finished, logged
from pgstead.reach.guest import (
    SAY_LATE,
    GuestReach,
    Text,
    bounded,
    check_written,
    described,
    is_late,
    late,
)
from pgstead.run import run, tail
from pgstead.waiting import waiting_for_command

CONNECT_SECONDS = 15
"""For the connection alone; an emulated guest takes some seconds."""

PERSIST_SECONDS = 60
"""How long an idle connection is kept for the next command."""

FAILED = 255
"""ssh's own exit code for any failure of its own."""

WRITE_SECONDS = 120.0

UNATTENDED = {
    "BatchMode": "yes",
    "ConnectTimeout": CONNECT_SECONDS,
    "ServerAliveInterval": 5,
    "ServerAliveCountMax": 6,
    "ForwardAgent": "no",
    "LogLevel": "ERROR",
}
"""The options of every connection, to a guest or to a host."""

SOCKET_BYTES = 103 - 17
"""The longest path of the control socket: macOS allows 103 bytes, Linux 107, and ssh first binds
a name that is 17 bytes longer."""


@dataclass(frozen=True, slots=True)
class SshTarget:
    """A guest, and how to connect to it.

    `folder` keeps the identity and the host key (see `write_keys`); `sockets` is a short
    folder, the user's own, for the socket of the open connection.
    """

    machine: str
    address: str
    user: str
    folder: Path
    sockets: Path
    port: int = 22
    identities: tuple[Path, ...] = ()
    """The keys to try in place of `identity`, if the guest may accept only one of several."""

    @property
    def identity(self) -> Path:
        """The private key."""
        return self.folder / "id"

    @property
    def known_hosts(self) -> Path:
        """The host's public key, by the name of the machine."""
        return self.folder / f"{self.machine}.known_hosts"

    @property
    def control(self) -> Path:
        """The socket of the connection that is kept open."""
        who = f"{self.folder}/{self.machine}/{self.user}@{self.address}:{self.port}"
        return control_socket(self.sockets, who)


def write_keys(target: SshTarget, *, private_key: str, host_key: str) -> None:
    """Write the files that a connection needs, readable for their owner alone.

    `private_key` is in OpenSSH's or PEM form, `host_key` a public key's line: type and base64.
    """
    with_keys(target, [private_key], [host_key])


def with_keys(
    target: SshTarget, private_keys: Sequence[str], host_keys: Sequence[str]
) -> SshTarget:
    """As `write_keys`, for a guest that may have any of these; gives the target that tries them.

    Several keys are named by their digests, since connections with other keys share the folder.
    """
    target.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    if len(private_keys) > 1:
        names = (hashlib.sha256(one.encode()).hexdigest()[:16] for one in private_keys)
        target = replace(target, identities=tuple(target.folder / f"id-{one}" for one in names))
    for file, key in zip(target.identities or [target.identity], private_keys, strict=True):
        write_durably(file, key.rstrip("\n") + "\n")
    lines = (" ".join((target.machine, *one.split()[:2])) for one in host_keys)
    write_durably(target.known_hosts, "".join(f"{line}\n" for line in lines))
    return target


def ssh_reach(target: SshTarget, text: Callable[[str], str] = str) -> GuestReach:
    """Into the guest by ssh; `text` replaces tokens."""
    return GuestReach(SshTransport(target), text)


@dataclass(frozen=True)
class SshTransport:
    """Implements `reach.guest.Transport`; becomes root by `sudo -n`."""

    target: SshTarget

    @property
    def machine(self) -> str:
        return self.target.machine

    def execute(self, argv: Sequence[str], *, timeout: float, stdin: str = "") -> Finished:
        """Run a command as root; see `reach.guest.Transport.execute`."""
        short, stdin = sudo.shortened(argv, stdin)
        command = remote_command(short, timeout, root=self.target.user == "root")
        own_folder(self.target.sockets)
        words = [*self._client(), self.machine, command]
        done = run_client(words, self.machine, argv, timeout=timeout, stdin=stdin)
        if done.code == FAILED:
            raise connection_error(self.target, done.stderr)
        if done.code == 1 and sudo.refusal(done.stderr):
            who = f"user {self.target.user} of machine {self.machine}"
            raise PlatformError(
                f"{who} may not become root: {tail(done.stderr, 1)}",
                hint="it needs `NOPASSWD: ALL` in the machine's sudoers",
            )
        return done

    def write_all(self, files: Sequence[Text]) -> None:
        """Write many files with one request; they go through standard input."""
        words = agent.command("files/write_all.py")
        done = self.execute(words, stdin=json.dumps(files), timeout=WRITE_SECONDS)
        check_written(self.machine, described(files), done)

    def close(self) -> None:
        """Close the connection that is kept open, if there is one."""
        if self.target.control.exists():
            run([*self._client(), "-O", "exit", self.target.machine], check=False, timeout=10.0)

    def _client(self) -> list[str]:
        return ["ssh", "-T", *options(self.target)]


def run_client(
    client: Sequence[str], machine: str, argv: Sequence[str], *, timeout: float, stdin: str
) -> Finished:
    """Run ssh, which has the machine run `argv`. Raises `PlatformError` if that is late."""
    deadline = timeout + 2 * CONNECT_SECONDS
    title = f"ssh {logged(machine, argv)}"
    try:
        with waiting_for_command(machine, deadline):
            done = run(client, stdin=stdin, timeout=deadline, check=False, logged_as=title)
    except CommandFailed as error:
        raise late(machine, argv, timeout) from error
    if is_late(done.code, done.stderr):
        raise late(machine, argv, timeout)
    return Finished(done.code, done.stdout, done.stderr)


def options(target: SshTarget) -> list[str]:
    """The arguments of ssh before the command, with the address as an option."""
    identity, *others = target.identities or [target.identity]
    settings = {
        "HostName": target.address,
        "Port": target.port,
        "User": target.user,
        "HostKeyAlias": target.machine,
        "UserKnownHostsFile": option_path(target.known_hosts),
        "GlobalKnownHostsFile": "/dev/null",
        "StrictHostKeyChecking": "yes",
        "IdentityFile": option_path(identity),
        "IdentitiesOnly": "yes",
        "IdentityAgent": "none",
        "PreferredAuthentications": "publickey",
        **UNATTENDED,
        **(sharing(target.control) or {"ControlMaster": "no", "ControlPath": "none"}),
    }
    # -F: the user's own settings are ignored.
    named = [*settings.items(), *(("IdentityFile", option_path(one)) for one in others)]
    return ["-F", "none", *(f"-o{name}={value}" for name, value in named)]


def remote_command(argv: Sequence[str], seconds: float, *, root: bool = False) -> str:
    """What the guest's shell runs: the command as root, with a time limit.

    Exit code 255 becomes 254, so that 255 always means ssh's own failure.
    """
    become = [] if root else ["sudo", "-n", "--"]
    return (
        f"{shlex.join([*become, *bounded(argv, seconds)])}; {SAY_LATE}; "
        f"[ $code = {FAILED} ] && code=254; exit $code"
    )


def connection_error(target: SshTarget, said: str) -> PlatformError:
    """The error for ssh's own failure, from what it said."""
    where = f"machine {target.machine} ({target.user}@{target.address}, port {target.port})"
    for pattern, what, hint in _REASONS:
        if re.search(pattern, said):
            return PlatformError(f"{where} {what}", hint=hint.format(target=target))
    return PlatformError(
        f"{where} cannot be reached by ssh: {tail(said, 2) or 'the connection was lost'}",
        hint="look at the machine's console, and at the network between here and there",
    )


_REASONS = (
    (
        r"HOST IDENTIFICATION HAS CHANGED|Host key verification failed|host key is known",
        "has a different host key than the one pgstead made for it",
        (
            "another machine may have its address; if it was rebuilt outside of pgstead,"
            " have pgstead recreate it. After a colleague's `rotation`, set PGSTEAD_PASSPHRASE to"
            " the new passphrase"
        ),
    ),
    (
        r"Permission denied \(|Too many authentication failures",
        "does not accept the key",
        "user {target.user} has to have the key's public half in ~/.ssh/authorized_keys there",
    ),
    (
        r"No such identity|error in libcrypto|invalid format|UNPROTECTED PRIVATE KEY",
        "cannot be reached: the identity file cannot be used",
        "look at {target.folder}/id; it must be readable for its owner alone",
    ),
    (
        r"Could not resolve hostname",
        "has a name that cannot be resolved",
        "give its address",
    ),
)


def sharing(control: Path) -> dict[str, object]:
    """Options to use one connection for many commands, where its socket's path is short enough."""
    if len(os.fsencode(control)) > SOCKET_BYTES:
        return {}
    return {
        "ControlMaster": "auto",
        "ControlPath": option_path(control),
        "ControlPersist": PERSIST_SECONDS,
    }


def option_path(path: Path) -> str:
    """A path as ssh_config(5) takes it: quoted, and without its percent tokens."""
    return '"{}"'.format(str(path).replace("%", "%%"))


def sockets_folder() -> Path:
    """A folder of the user's own that is short enough for sockets; TMPDIR is long on macOS."""
    name = f"pgstead-ssh-{os.geteuid()}"
    if runtime := os.environ.get("XDG_RUNTIME_DIR"):
        return Path(runtime, name)
    usual = Path(tempfile.gettempdir(), name)
    is_short = len(os.fsencode(control_socket(usual, ""))) <= SOCKET_BYTES
    return usual if is_short else Path("/tmp", name)  # noqa: S108 - `own_folder` checks it


def control_socket(folder: Path, who: str) -> Path:
    """The socket of an open connection; `who` is all that tells it from other connections."""
    return folder / hashlib.sha256(who.encode()).hexdigest()[:16]


def own_folder(folder: Path) -> None:
    """Make a folder for connections' sockets. Its owner controls them: it must be the user's."""
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    status = folder.stat(follow_symlinks=False)
    if status.st_uid != os.geteuid() or status.st_mode & 0o077 or not stat.S_ISDIR(status.st_mode):
        raise PlatformError(
            f"{folder} belongs to somebody else, or others may enter it", hint="remove it"
        )
