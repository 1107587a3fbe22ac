"""Into machines by ssh, with the stack's own key or one that the user gives.

If the stack's keys were lost with its state, the machines' owner lets pgstead in again: with
the owner's own ssh, each machine gets the stack's new keys.
"""

from __future__ import annotations

import secrets
import shlex
import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from pgstead.errors import CommandFailed, PlatformError
from pgstead.machine import File
from pgstead.platforms.cloud_init.places import conventional_text
from pgstead.platforms.guests.keys import Keys
from pgstead.reach.base import Reach
from pgstead.reach.guest import GuestReach, from_file
from pgstead.render import render
from pgstead.run import run
from pgstead.waiting import wait

SSH = "ssh"
"""The folder for keys, in the stack's own."""

LOGIN_SECONDS = 30.0

SshWays = Callable[[str, str, str], Reach]
"""Gives the way into a machine, from its name, address and first user."""


def ssh_ways(keys: Keys, folder: Path, private_key: Path | None) -> SshWays:
    """The ways into machines that have the stack's host keys. Raises `PlatformError`."""
    own = _read(private_key) if private_key is not None else None

    def enter(machine: str, address: str, user: str) -> Reach:
        from pgstead.reach.ssh import (  # noqa: PLC0415
            SshTarget,
            sockets_folder,
            ssh_reach,
            with_keys,
        )

        target = SshTarget(machine, address, user, folder / SSH, sockets_folder())
        private = [own] if own is not None else [one.private for one in keys.admins()]
        target = with_keys(target, private, [one.public for one in keys.hosts(machine)])
        return ssh_reach(target, conventional_text)

    return enter


def forget(folder: Path) -> None:
    """Remove the files that connections to the stack's machines needed."""
    shutil.rmtree(folder / SSH, ignore_errors=True)


def _read(private_key: Path) -> str:
    try:
        return private_key.read_text(encoding="utf-8")
    except OSError as error:
        raise PlatformError(
            f"the private key {private_key} cannot be read: {error.strerror}",
            hint="see platform.ssh_key",
        ).about("platform.ssh_key") from error


@dataclass(frozen=True, slots=True)
class Login:
    """A machine, its address, and the user that pgstead logs in as."""

    machine: str
    address: str
    user: str


def let_in(doors: Sequence[Login], owner: str, keys: Keys) -> None:
    """Install the stack's new keys on all machines, logged in as the user `owner`.

    Access to all of them is tried first, since this changes their host keys. Raises
    `PlatformError` where the owner cannot log in or become root.
    """
    for door in doors:
        _as_owner(door, owner, "true\n")
    for door in doors:
        _as_owner(
            door, owner, _script("guests/let-in.sh.j2", door.machine, door.user, keys.newest())
        )


def renew(way: Reach, machine: str, user: str, keys: Keys, private_key: Path | None) -> None:
    """Give a machine the newest keys, and remove the others once a login with these has worked.

    Raises `PgsteadError`. Wherever it ends, `keys` open the machine.
    """
    from pgstead.reach.ssh import SshTransport  # noqa: PLC0415 - start-up time

    transport = way.transport if isinstance(way, GuestReach) else None
    target = transport.target if isinstance(transport, SshTransport) else None
    user = target.user if target else user
    _as_root(way, machine, _script("guests/let-in.sh.j2", machine, user, keys))
    if target is not None:
        with TemporaryDirectory(prefix="pgstead-") as folder:
            enter = ssh_ways(keys.newest(), Path(folder), private_key)
            _await_login(enter(machine, target.address, user), machine)
    _as_root(way, machine, _script("guests/shut-out.sh.j2", machine, user, keys))


def _await_login(way: Reach, machine: str) -> None:
    """Sshd does not listen while it reloads."""
    failure = [""]

    def logs_in() -> bool:
        try:
            return way.run(["true"]).code == 0
        except PlatformError as error:
            failure[0] = error.message
            return False

    try:
        what = f"{machine} to accept the new SSH keys"
        wait(logs_in, deadline=LOGIN_SECONDS, what=what, error=lambda: failure[0], interval=(1, 3))
    finally:
        if isinstance(way, GuestReach):
            way.close()


def _script(template: str, machine: str, user: str, keys: Keys) -> str:
    """`former` are the options with which grep finds the former keys."""
    former = (word for one in keys.admins()[:-1] for word in ("-e", one.public.split()[1]))
    return render(
        "pgstead.agent",
        template,
        host=keys.host(machine),
        admin=keys.admin(),
        former=shlex.join(former),
        user=user,
        word=shlex.quote,
    )


def _as_root(way: Reach, machine: str, script: str) -> None:
    """Through a file in memory: the script holds a key, and a guest agent has no standard input."""
    path = f"/run/pgstead-keys.{secrets.token_hex(4)}"
    way.push(File(path, script, mode=0o600, secret=True))
    way.run(from_file(path, ["sh", "-s"])).check(f"{machine} cannot be given new SSH keys", lines=2)


def _as_owner(door: Login, owner: str, script: str) -> None:
    options = ["-T", "-oBatchMode=yes", "-oStrictHostKeyChecking=yes", "-oConnectTimeout=15"]
    become = () if owner == "root" else ("sudo", "-n")
    try:
        run(["ssh", *options, "-l", owner, door.address, *become, "sh", "-s"], stdin=script)
    except CommandFailed as error:
        raise PlatformError(
            f"{door.machine} cannot be given new SSH keys: {error.message}",
            hint=f"log in by hand first, so that its host key is known: ssh {owner}@{door.address}",
        ) from error
