"""A task of the agent, and what it is made from."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from pgstead.machine import Machine, Software, unit_of, unit_prefix
from pgstead.membership import AGENT
from pgstead.modules.base import Context
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.modules.postgres_server.variables import PostgresServer
from pgstead.spec import Stack


@dataclass(frozen=True, slots=True)
class Site:
    """A machine with PostgreSQL, and all `machines` of its stack."""

    stack: Stack
    context: Context
    variables: PatroniServer | PostgresServer
    machine: Machine
    machines: Sequence[Machine]

    def units_of(self, machine: Machine) -> dict[str, str]:
        """The units of its services, by their names."""
        prefix = (
            unit_prefix(self.stack.name, machine.name) if self.context.facts.shares_host else ""
        )
        names = (service.name for service in machine.software.services if not service.guest_only)
        return {name: unit_of(prefix + name) for name in names if name != AGENT}


@dataclass(frozen=True, slots=True)
class Task:
    """`source` is its file in `agent/`, `settings` are JSON, and `software` is what else it needs.

    One that `filters` packets gets the agent the right to do so, as does one that `reads_journal`.
    One that `precedes_patroni` has work that must end before Patroni starts at boot. The agent
    stops only after the service that a task `outlives`.
    """

    name: str
    source: str
    settings: Mapping[str, object] = field(default_factory=dict)
    software: Software = field(default_factory=Software)
    filters: bool = False
    reads_journal: bool = False
    precedes_patroni: bool = False
    outlives: str | None = None
