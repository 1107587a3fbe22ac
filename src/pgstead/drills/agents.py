"""The agents during a drill: ready before each round, and what they did in it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property

from pgstead.agent.daemon.keys import FAILOVER_KEYS
from pgstead.clients.etcd import EtcdClient
from pgstead.clusters import agents
from pgstead.clusters.groups import Groups, PatroniScope
from pgstead.errors import ClientError
from pgstead.waiting import wait

_FAILOVER = frozenset({agents.FAILOVER})

DEADLINE = 60.0
"""Seconds for agents of a healthy cluster to become ready."""


@dataclass(frozen=True)
class DrilledAgents:
    """The agents of one cluster; without a task that acts, nothing is asked of etcd."""

    groups: Groups
    scope: PatroniScope

    def prepare(self, sleep: Callable[[float], None]) -> None:
        """Wait until all can fail over, however often they just did. Raises `NotReady`."""
        if self._having(_FAILOVER):
            said = [""]

            def are_ready() -> bool:
                said[0] = self._unready()
                return not said[0]

            what = "the agents to be ready for a failover"
            wait(are_ready, deadline=DEADLINE, what=what, error=lambda: said[0], sleep=sleep)

    def events(self, since: datetime) -> list[tuple[datetime, str]]:
        """What they saw and did, by the clocks of their machines."""
        found = agents.reports(self._client, self.scope) if self._having(agents.ACTING) else None
        acting = (one for one in found.events if one.task in agents.ACTING) if found else ()
        told = ((datetime.fromisoformat(one.at), one) for one in acting)
        return [(at, f"agent of {one.machine}: {one.text}") for at, one in told if at >= since]

    def _unready(self) -> str:
        try:
            self._client.delete_prefix(self.scope.prefix + FAILOVER_KEYS)
        except ClientError as error:
            return error.message
        found = agents.reports(self._client, self.scope)
        for name in self._having(_FAILOVER):
            one = found.running.get(name) if found else None
            if one is None or not one.fast_failover:
                return f"{name}: {one.reason if one else 'its agent does not report'}"
        return ""

    def _having(self, tasks: frozenset[str]) -> list[str]:
        machines = (self.groups.machines[name] for name in self.scope.members)
        return [one.name for one in machines if not tasks.isdisjoint(agents.tasks_of(one))]

    @cached_property
    def _client(self) -> EtcdClient:
        return agents.etcd_of(self.groups, self.scope)
