"""The names of a stack's things on its hosts, by which pgstead recognizes them."""

from __future__ import annotations

import hashlib
import uuid
from dataclasses import dataclass

_SPACE = uuid.UUID("6b2f4c2e-6c1b-5c52-9d3a-4c9f2c1f7a55")


@dataclass(frozen=True, slots=True)
class Naming:
    """A stack's names. They derive from its id, so an interrupted run finds its things again."""

    stack: str
    stack_id: str
    prefix: str = ""

    def domain(self, machine: str) -> str:
        """A machine's domain."""
        return f"{self.prefix}{machine}"

    def uuid(self, kind: str, name: str) -> str:
        """The id of a domain, network or pool of the stack's own."""
        return str(uuid.uuid5(_SPACE, f"{self.stack_id}/{kind}/{name}"))

    def volume(self, machine: str, use: str, suffix: str = "") -> str:
        """A volume of the stack's own: the name contains machine, use and stack."""
        return f"{self.domain(machine)}-{use}-{self._mark}{suffix}"

    @property
    def data_suffix(self) -> str:
        """The end of data volumes' names, except for the number of a later one."""
        return f"-data-{self._mark}"

    @property
    def image_suffix(self) -> str:
        """The end of the names of base images uploaded for this stack."""
        return f"-image-{self._mark}"

    def reservation_prefix(self, owner: str = "") -> str:
        """The start of the names of all DHCP reservations, or an owner's, e.g. a domain id's."""
        return f"pgstead-{self._mark}-{owner[:8]}"

    @property
    def _mark(self) -> str:
        return hashlib.sha256(self.stack_id.encode()).hexdigest()[:8]

    def mac(self, machine: str, number: int) -> str:
        """A MAC address from QEMU's range, for interfaces without one."""
        found = hashlib.sha256(f"{self.stack_id}/{machine}/{number}".encode()).digest()
        return ":".join(["52:54:00", *(f"{byte:02x}" for byte in found[:3])])


OS_SERIAL = "os"
DATA_SERIAL = "pgstead-data"
