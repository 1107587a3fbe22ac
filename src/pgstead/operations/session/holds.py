"""Holds keep the sentinels and the agents from failing over while a command works."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from pgstead.agent.daemon.keys import ALERTS_TASK, HOLD_KEY
from pgstead.clusters.groups import those_made
from pgstead.errors import PgsteadError, PlatformError
from pgstead.sentinel import service
from pgstead.sentinel.lock import held

if TYPE_CHECKING:
    from pgstead.machine import Machine
    from pgstead.operations.session import Session


@dataclass(frozen=True, slots=True)
class Holds:
    """A sentinel is held by a lock file, the agents by a key in etcd (`clusters.holds`)."""

    _session: Session

    @property
    def sentinel_lock(self) -> Path:
        """The lock file that keeps a sentinel on this computer from acting."""
        return self._session.client_folder / "sentinel.hold"

    @contextmanager
    def sentinels(self, command: str) -> Iterator[None]:
        """Keep the stack's sentinels from acting while the context lasts.

        Raises `NotReady` if a sentinel's current step does not end.
        """
        with ExitStack() as holding:
            holding.enter_context(held(self.sentinel_lock, command))
            if self._session.stack.platform.kind == "local":
                with suppress(PlatformError):  # without its user there are no machines
                    platform = self._session.local_platform
                    for lock in platform.places.machines.glob(
                        f"{service.NAME}*/{service.HOLD[1:]}"
                    ):
                        holding.enter_context(held(lock, command, platform.account.acting))
            yield

    @contextmanager
    def agents(self, command: str) -> Iterator[None]:
        """Keep the stack's agents from failing over or repairing while the context lasts."""
        from pgstead.clusters import agents, holds  # noqa: PLC0415 - start-up time

        kind, recorded = self._session.stack.platform.kind, self._session.state.recorded()
        holder = f"`pgstead {command}` (process {os.getpid()})"

        def acts(machine: Machine) -> bool:
            wanted = not (agents.ACTING | {ALERTS_TASK}).isdisjoint(agents.tasks_of(machine))
            # The file may have just switched off what still runs.
            return wanted or (kind != "local" and agents.has_agent(recorded, machine.name))

        with ExitStack() as holding:
            with suppress(PgsteadError):  # the command itself says so, if it needs the machines
                groups = self._session.live_groups
                for scope in groups.patroni.values():
                    if any(acts(groups.machines[name]) for name in scope.members):
                        client, key = agents.etcd_of(groups, scope), scope.prefix + HOLD_KEY
                        made = bool(those_made(scope.members, recorded))
                        holding.enter_context(holds.held(client, key, holder, expected=made))
            yield

    def hold_agents(self, command: str) -> None:
        """Hold the agents until the session ends. Call it once the user has answered."""
        self._session.closing.enter_context(self.agents(command))
