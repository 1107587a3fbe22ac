"""Into machines by ssh, with the stack's own key or one that the user gives.

If the stack's keys were lost with its state, the machines' owner lets pgstead in again: with
the owner's own ssh, each machine gets the stack's new keys.
"""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from pgstead.errors import CommandFailed, PlatformError
from pgstead.platforms.cloud_init.places import conventional_text
from pgstead.platforms.guests.keys import Keys
from pgstead.reach.base import Reach
from pgstead.render import render
from pgstead.run import run

SSH = "ssh"
"""The folder for keys, in the stack's own."""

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
            write_keys,
        )

        target = SshTarget(machine, address, user, folder / SSH, sockets_folder())
        private = own if own is not None else keys.admin().private
        write_keys(target, private_key=private, host_key=keys.host(machine).public)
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
        text = render(
            "pgstead.agent",
            "guests/let-in.sh.j2",
            host=keys.host(door.machine),
            admin=keys.admin(),
            user=door.user,
            word=shlex.quote,
        )
        _as_owner(door, owner, text)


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
