"""The names of a stack's things in its cloud, by which pgstead recognizes them."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass

KEY = "pgstead_"
"""The beginning of pgstead's metadata keys."""

STACK, STACK_ID = f"{KEY}stack", f"{KEY}stack_id"
MACHINE, USE = f"{KEY}machine", f"{KEY}use"
ADDRESS, USER = f"{KEY}address", f"{KEY}user"
LABEL = f"{KEY}label"
FILES = f"{KEY}files_"
"""The beginning of the keys with files for which the user data has no room."""


@dataclass(frozen=True, slots=True)
class Naming:
    """A stack's names and marks, derived from its id: an interrupted run finds its things."""

    stack: str
    stack_id: str
    prefix: str = ""

    @property
    def mark(self) -> str:
        """Eight characters that distinguish stacks of the same name."""
        return hashlib.sha256(self.stack_id.encode()).hexdigest()[:8]

    @property
    def tag(self) -> str:
        """The tag of all of the stack's servers."""
        return f"pgstead-{self.mark}"

    @property
    def name_tag(self) -> str:
        """The tag of the servers of all stacks of this name, whatever their id."""
        return f"pgstead-stack-{self.stack}"

    def server(self, machine: str) -> str:
        """A machine's server."""
        return f"{self.prefix}{machine}"

    def volume(self, machine: str, use: str) -> str:
        """A machine's volume for one use: `os`, `data`."""
        return f"{self.prefix}{machine}-{use}-{self.mark}"

    def group(self, role: str) -> str:
        """A security group of a role, or the server group of a cluster."""
        return f"{self.prefix}{self.stack}-{role}-{self.mark}"

    def port(self, machine: str, number: int) -> str:
        """The description of a machine's port: it shows whose port it is, as its name may not."""
        return f"{self.description} {machine}/{number}"

    def port_of(self, description: str) -> tuple[str, int] | None:
        """The machine and number in a port's description; None if the port is not ours."""
        stack, _, place = description.rpartition(" ")
        machine, _, number = place.rpartition("/")
        return (machine, int(number)) if stack == self.description and number.isdigit() else None

    @property
    def description(self) -> str:
        """The description of what all machines share."""
        return f"pgstead {self.stack} {self.stack_id}"

    def metadata(self, machine: str, use: str | None = None) -> dict[str, str]:
        """The metadata of a server, or of a volume for that use."""
        found = {STACK: self.stack, STACK_ID: self.stack_id, MACHINE: machine}
        return {**found, USE: use} if use else found
