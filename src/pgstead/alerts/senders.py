"""What sends a stack's alerts, as pgstead reaches it: its notes, and the request for a test."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from pgstead.agent.alerts.notifier import Notes
from pgstead.agent.common.wait import in_time
from pgstead.agent.daemon.keys import (
    ALERT_NOTES,
    ALERT_NOTES_KEY,
    ALERT_TEST,
    ALERT_TEST_KEY,
    ALERTS_TASK,
    COMMAND_EVENTS,
    COMMAND_EVENTS_KEY,
    MAINTENANCE_KEY,
)
from pgstead.alerts import service
from pgstead.clients.etcd import EtcdClient, encoded
from pgstead.clusters import agents
from pgstead.clusters.groups import Groups, PatroniScope
from pgstead.errors import ClientError, PgsteadError
from pgstead.machine import File, path
from pgstead.modules.agent.snapshot_alerts import sends_snapshot_alerts
from pgstead.modules.agent.software import NOTES
from pgstead.modules.etcd_server.backup import HOME
from pgstead.platforms.base import Platform
from pgstead.reach.base import as_user

TEST_SECONDS = 90
"""For a test: the sender may first have to wait for another message, and then for this one."""

COPY_SECONDS = 5.0
"""For all members together to give their copy of the notes."""


@dataclass(frozen=True, slots=True)
class MachineSender:
    """A machine that sends on its own, as `user`: a standalone server, etcd's, or `alerts`."""

    platform: Platform
    name: str
    file: str = f"{NOTES}/{ALERT_NOTES}"
    user: str = "postgres"

    @property
    def machines(self) -> tuple[str, ...]:
        return (self.name,)

    def notes(self) -> Notes | None:
        """None if there are none yet, or if they cannot be read."""
        with suppress(PgsteadError):
            text = self.platform.reach(self.name).read(self.file)
            return Notes.parse(text) if text else None
        return None

    def obstacle(self) -> str:
        """Why nothing would be sent; empty if nothing is known against it."""
        return "" if self.platform.power(self.name).on else f"{self.name} is stopped"

    @contextmanager
    def asked(self, request: str) -> Iterator[None]:
        """Leave that request for a test while the context lasts."""
        place = self._leave(ALERT_TEST, request)
        try:
            yield
        finally:
            with suppress(PgsteadError):
                self.platform.reach(self.name).run(as_user(self.user, ("rm", "-f", path(place))))

    def note_events(self, events: str) -> None:
        """Leave what a command has done, as JSON. Raises `PgsteadError`."""
        self._leave(COMMAND_EVENTS, events)

    def _leave(self, name: str, content: str) -> str:
        """Write a file beside the notes, and give its path."""
        place = f"{self.file.rpartition('/')[0]}/{name}"
        self.platform.reach(self.name).push(File(place, content, mode=0o600, owner=self.user))
        return place


@dataclass(frozen=True, slots=True)
class ClusterSender:
    """The agents of a Patroni cluster, of which one sends."""

    platform: Platform
    scope: PatroniScope
    etcd: EtcdClient

    @property
    def name(self) -> str:
        return self.scope.name

    @property
    def machines(self) -> tuple[str, ...]:
        return tuple(self.scope.members)

    def notes(self) -> Notes | None:
        """From etcd; without it, the newest copy of the members that answer."""
        found = agents.read_keys(self.etcd, self.scope, ALERT_NOTES_KEY)
        if found is not None:
            return next(map(Notes.parse, found.values()), None)
        asked = {name: MachineSender(self.platform, name).notes for name in self.machines}
        copies = filter(None, in_time(asked, COPY_SECONDS).values())
        return max(copies, key=lambda one: max(one.sent, one.tried), default=None)

    def obstacle(self) -> str:
        """Why a test would not be sent; empty if nothing is known against it."""
        seen = agents.reports(self.etcd, self.scope)
        if seen is None:
            return f"the etcd of {self.name} does not answer, and the request goes through it"
        if any(
            ALERTS_TASK in one.tasks and ALERTS_TASK not in one.errors
            for one in seen.running.values()
        ):
            return ""
        return f"no agent of {self.name} runs the task `alerts`"

    @contextmanager
    def asked(self, request: str) -> Iterator[None]:
        """Leave that request for a test while the context lasts."""
        lease = self.etcd.call("/v3/lease/grant", {"TTL": str(TEST_SECONDS)})["ID"]
        key = encoded(self.scope.prefix + ALERT_TEST_KEY)
        self.etcd.call("/v3/kv/put", {"key": key, "value": encoded(request), "lease": lease})
        try:
            yield
        finally:
            with suppress(ClientError):
                self.etcd.call("/v3/lease/revoke", {"ID": lease})

    def note_events(self, events: str) -> None:
        """Leave what a command has done, as JSON. Raises `ClientError`."""
        self.etcd.put(self.scope.prefix + COMMAND_EVENTS_KEY, events)

    def note_maintenance(self, machines: Sequence[str]) -> None:
        """These machines cause no alert from now on; none ends that. Raises `ClientError`."""
        key = self.scope.prefix + MAINTENANCE_KEY
        if machines:
            self.etcd.put(key, json.dumps({"at": time.time(), "machines": machines}))
        else:
            self.etcd.delete_key(key)


Sender = MachineSender | ClusterSender


def senders(platform: Platform, groups: Groups) -> list[Sender]:
    """One for each cluster and standalone server with the task; on the platform local, one."""
    if platform.kind == "local":
        return [MachineSender(platform, service.NAME, service.NOTES)]
    able = {name for name, one in groups.machines.items() if ALERTS_TASK in agents.tasks_of(one)}
    scopes = (one for one in groups.patroni.values() if able & one.members.keys())
    return [
        *(ClusterSender(platform, one, agents.etcd_of(groups, one)) for one in scopes),
        *(MachineSender(platform, name) for name in groups.standalone if name in able),
    ]


def snapshot_senders(platform: Platform, groups: Groups) -> list[MachineSender]:
    """The members of standalone etcd clusters, which send only the alerts about their snapshots."""
    return [
        MachineSender(platform, name, f"{HOME}/{ALERT_NOTES}", "etcd")
        for name, machine in groups.machines.items()
        if sends_snapshot_alerts(machine)
    ]
