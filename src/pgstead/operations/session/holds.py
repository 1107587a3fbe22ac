"""Holds keep the sentinels, the agents and their alerts out of a command's way.

A step that stops, restarts or moves the leader or etcd holds the whole cluster: nothing fails over
fast, and nothing is repaired. Work on other machines holds only their repairs and their alerts.
"""

from __future__ import annotations

import os
import secrets
import threading
from collections.abc import Callable, Hashable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from pgstead.agent.daemon.keys import ALERTS_TASK, HELD_KEYS, HOLD_KEY
from pgstead.clusters.groups import those_made
from pgstead.engine.resource import WHOLE_CLUSTER
from pgstead.errors import PgsteadError, PlatformError
from pgstead.sentinel import service
from pgstead.sentinel.lock import held
from pgstead.waiting import in_background

if TYPE_CHECKING:
    from pgstead.clients.etcd import EtcdClient
    from pgstead.clusters.groups import PatroniScope
    from pgstead.operations.session import Session

_LOOK_SECONDS = 2.0


@dataclass
class Holds:
    """A sentinel is held by a lock file, the agents by keys in etcd (`clusters.holds`).

    Steps that run side by side each say what they need, and share the keys.
    """

    _session: Session
    _needs: dict[Hashable, tuple[str, ...]] = field(default_factory=dict, init=False)
    _held: frozenset[str] = field(default=frozenset(), init=False)
    _keys: ExitStack = field(default_factory=ExitStack, init=False)
    _name_machines: Callable[[str], None] | None = field(default=None, init=False)
    _know_member_holds: dict[str, bool] = field(default_factory=dict, init=False)
    _guard: threading.Lock = field(default_factory=threading.Lock, init=False)

    def hold(self, command: str, owner: Hashable, holds: tuple[str, ...]) -> None:
        """Replace what an owner holds (`Step.holds`), without a moment between old and new.

        Raises `NotReady` if a sentinel's current step does not end.
        """
        with self._guard:
            self._needs[owner] = holds
            wanted = frozenset(name for needs in self._needs.values() for name in needs)
            if is_whole := wanted.issuperset(WHOLE_CLUSTER):
                wanted = frozenset(WHOLE_CLUSTER)
            if wanted == self._held:
                return
            names = " ".join(sorted(wanted))
            if self._name_machines and wanted and not is_whole:
                self._name_machines(names)
            else:
                with ExitStack() as taken:
                    naming = None
                    if is_whole:
                        taken.enter_context(self.sentinels(command))
                        taken.enter_context(self.agents(command))
                    elif wanted:
                        naming = taken.enter_context(self._machines(command, names))
                    self._keys.close()
                    self._keys, self._name_machines = taken.pop_all(), naming
            self._held = wanted

    @contextmanager
    def during(self, command: str, holds: tuple[str, ...] = WHOLE_CLUSTER) -> Iterator[None]:
        """Hold the whole cluster, or these machines, while the context lasts."""
        owner = object()
        try:
            self.hold(command, owner, holds)
            yield
        finally:
            self.hold(command, owner, ())

    @contextmanager
    def until_led(self, command: str) -> Iterator[None]:
        """Hold a cluster that is being started without a leader, until it has one."""
        from pgstead.clusters.patroni.view import serving_leader  # noqa: PLC0415 - start-up time

        scopes, owner = self._session.live_groups.patroni.values(), object()
        ended = threading.Event()

        @in_background()
        def watch() -> None:
            with suppress(PgsteadError):
                while not ended.wait(_LOOK_SECONDS):
                    if all(map(serving_leader, scopes)):
                        self.hold(command, owner, ())
                        return

        try:
            if not all(map(serving_leader, scopes)):
                self.hold(command, owner, WHOLE_CLUSTER)
                threading.Thread(target=watch, name="leader", daemon=True).start()
            yield
        finally:
            ended.set()
            self.hold(command, owner, ())

    def hold_agents(self, command: str) -> None:
        """Hold the whole cluster until the session ends. Call it once the user has answered."""
        self._session.closing.enter_context(self.during(command))

    @property
    def sentinel_lock(self) -> Path:
        """The lock file that keeps a sentinel on this computer from acting."""
        return self._session.client_folder / "sentinel.hold"

    @contextmanager
    def sentinels(self, command: str) -> Iterator[None]:
        """Keep the sentinels on this computer from acting while the context lasts.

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

    def await_sentinels(self, command: str) -> None:
        """Let a sentinel on this computer end its step, such as the start of a fenced machine."""
        with self.sentinels(command):
            pass

    @contextmanager
    def agents(self, command: str) -> Iterator[None]:
        """Keep the stack's agents from failing over or repairing while the context lasts."""
        from pgstead.clusters import holds  # noqa: PLC0415 - start-up time

        with ExitStack() as holding:
            for scope, client, is_made in self._clusters():
                key = scope.prefix + HOLD_KEY
                holding.enter_context(holds.held(client, key, _holder(command), expected=is_made))
            yield

    @contextmanager
    def _machines(self, command: str, names: str) -> Iterator[Callable[[str], None]]:
        """Hold these machines; gives a function that names others instead."""
        from pgstead.clusters import agents, holds  # noqa: PLC0415 - start-up time

        own_key, known = HELD_KEYS + secrets.token_hex(4), self._know_member_holds
        changes: list[Callable[[str], None]] = []

        def name_others(others: str) -> None:
            for change in changes:
                change(others)

        with ExitStack() as holding:
            for scope, client, is_made in self._clusters(of_sentinel=True):
                if scope.name not in known:
                    hasty = replace(client, timeout=holds.PATIENCE)
                    known[scope.name] = not is_made or agents.know_member_holds(hasty, scope)
                key, value = (own_key, names) if known[scope.name] else (HOLD_KEY, _holder(command))
                change = holding.enter_context(
                    holds.held(client, scope.prefix + key, value, expected=is_made)
                )
                if key == own_key:
                    changes.append(change)
            self.await_sentinels(command)
            yield name_others

    def _clusters(
        self, *, of_sentinel: bool = False
    ) -> list[tuple[PatroniScope, EtcdClient, bool]]:
        """The clusters in which somebody reads a hold, each with its etcd and whether it exists.

        Beyond the platform `local`, that may be a sentinel on another computer, or an agent whose
        tasks the file has just switched off. A local sentinel counts only `of_sentinel`.
        """
        from pgstead.clusters import agents  # noqa: PLC0415 - start-up time

        session, found, readers = self._session, [], agents.ACTING | {ALERTS_TASK}
        with suppress(PgsteadError):  # the command itself says so, if it needs the machines
            groups, recorded = session.live_groups, session.state.recorded()
            is_watched = of_sentinel and any(n.startswith(service.NAME) for n in groups.machines)
            is_read = is_watched or session.stack.platform.kind != "local"
            for scope in groups.patroni.values():
                tasks = (
                    task
                    for name in scope.members
                    for task in agents.tasks_of(groups.machines[name])
                )
                if is_read or not readers.isdisjoint(tasks):
                    is_made = bool(those_made(scope.members, recorded))
                    found.append((scope, agents.etcd_of(groups, scope), is_made))
        return found


def _holder(command: str) -> str:
    return f"`pgstead {command}` (process {os.getpid()})"
