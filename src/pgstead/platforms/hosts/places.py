"""The paths of a machine on a host that it shares with others.

All of a machine is below one folder of its own, laid out as on a machine that has a system to
itself, and its units have names of their own. So it cannot get in the way of anything else there.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from pgstead.agent.on_call.cards import is_on_call
from pgstead.machine import Machine, unit_prefix
from pgstead.platforms.cloud_init.places import conventional_text, located
from pgstead.platforms.cloud_init.script import SetupFiles
from pgstead.platforms.cloud_init.units import UNITS
from pgstead.platforms.cloud_init.weights import LOGINS, with_weights
from pgstead.spec.hosts import FOLDER

SOCKET_BYTES = 107
"""The longest path of a unix socket on Linux (unix(7), sun_path without its end)."""

SOCKET_NAME_BYTES = 40
"""Bytes reserved for a server's path below its runtime folder, e.g. postgresql/.s.PGSQL.5432."""

RUN = "/run"
CARD = "machine.json"
DONE = "set-up"
DISK_NOTES = "/etc/pgstead-disks"


def wheels_folder(of_stack: str) -> str:
    """Where Python packages are pushed to, in the folder of a stack."""
    return f"{of_stack}/.wheels"


@dataclass(frozen=True, slots=True)
class Places:
    """The places of one machine of a stack; `base` is the hosts' folder for all stacks.

    `postgresql` is the major version that the machine runs, if it runs one.
    """

    stack: str
    machine: str
    base: str = FOLDER
    postgresql: str | None = None

    @property
    def of_stack(self) -> str:
        """The folder of all of the stack's machines on the host."""
        return f"{self.base}/{self.stack}"

    @property
    def folder(self) -> str:
        return f"{self.of_stack}/{self.machine}"

    @property
    def runtime(self) -> str:
        """The machine's /run, which is gone after each boot."""
        usual = f"{RUN}/pgstead/{self.stack}/{self.machine}"
        if len(usual) + SOCKET_NAME_BYTES <= SOCKET_BYTES:
            return usual
        return f"{RUN}/pgstead/{hashlib.sha256(usual.encode()).hexdigest()[:16]}"

    @property
    def card(self) -> str:
        """The file that says whose machine this is."""
        return f"{self.folder}/{CARD}"

    @property
    def disk_notes(self) -> str:
        """The folder, on the system's disk, with a note of each machine's other disks."""
        return f"{DISK_NOTES}/{self.stack}"

    @property
    def disk_note(self) -> str:
        return f"{self.disk_notes}/{self.machine}"

    def setup_files(self, *, pushed: bool = False) -> SetupFiles:
        """Where the files are that set the machine up."""
        return SetupFiles(
            script=f"{self.folder}/set-up.sh",
            volatile=f"/etc/tmpfiles.d/{self.units.removesuffix('_')}.conf",
            done=f"{self.folder}/{DONE}",
            wheels=wheels_folder(self.of_stack) if pushed else None,
        )

    def of(self, path: str) -> str:
        """The place on the host for a path of the machine; one on the host stays as it is."""
        if path.startswith((f"{self.folder}/", f"{self.runtime}/")) or is_on_call(path):
            return path
        if self.inside(path) == LOGINS:  # each machine has a copy, which goes with it
            start, _, end = LOGINS.rpartition("-")
            return f"{start}-{self.units}{end}"
        if path.startswith(f"{UNITS}/"):  # a drop-in of one of its services
            return f"{UNITS}/{self.service(path.removeprefix(f'{UNITS}/'))}"
        if path == RUN or path.startswith(f"{RUN}/"):
            return f"{self.runtime}{path.removeprefix(RUN)}"
        return f"{self.folder}{path}"

    def inside(self, place: str) -> str:
        """The path on the machine for a place on the host."""
        if place.startswith(f"{self.runtime}/"):
            return f"{RUN}{place.removeprefix(self.runtime)}"
        if place.startswith(f"{UNITS}/"):
            return place.replace(self.units, "", 1)
        return place.removeprefix(self.folder)

    def service(self, name: str) -> str:
        """The name on the host of one of the machine's services."""
        return name if name.startswith(self.units) else f"{self.units}{name}"

    @property
    def units(self) -> str:
        """What the names of all of its units begin with.

        Neither stacks nor machines have an underscore in their names, so that no other's begin so.
        """
        return unit_prefix(self.stack, self.machine)

    def text(self, value: str) -> str:
        """A text with its tokens replaced."""
        folder = f"/usr/lib/postgresql/{self.postgresql}/bin"
        return conventional_text(value, folder, self.of)

    def machine_there(self, machine: Machine) -> Machine:
        """The machine as it is on the host."""
        return located(with_weights(machine), self.text, self.of, self.service)

    def key_there(self, key: str) -> str:
        """An attribute's key on the host, e.g. `file:/var/lib/pgstead/shop/etcd-1/etc/...`."""
        kind, colon, name = key.partition(":")
        if kind in _PATHS:
            return f"{kind}{colon}{self.of(name)}"
        return f"{kind}{colon}{self.service(name)}" if kind in _SERVICES else key

    def key_inside(self, key: str) -> str:
        """The machine's own key for that, e.g. `file:/etc/...`: the same on every platform."""
        kind, colon, name = key.partition(":")
        if kind in _PATHS:
            return f"{kind}{colon}{self.inside(name)}"
        return f"{kind}{colon}{name.removeprefix(self.units)}" if kind in _SERVICES else key


_PATHS = ("file", "mode", "directory", "setup")
_SERVICES = ("service", "running")


def recorded_places(stack: str, place: Mapping[str, Any]) -> Places:
    """The places of a machine that was made, from what the state recorded of it."""
    version = place.get("postgresql")
    return Places(stack, str(place["machine"]), str(place["base"]), version and str(version))
