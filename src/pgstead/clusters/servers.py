"""The PostgreSQL servers of a stack: its Patroni clusters and standalone servers."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Protocol

from pgstead.clients.postgres import Login
from pgstead.clusters.groups import PatroniScope, group
from pgstead.clusters.logins import superuser_login
from pgstead.clusters.patroni import view as patroni_view
from pgstead.errors import NotReady
from pgstead.machine import Machine
from pgstead.membership import StandaloneServer, is_following
from pgstead.platforms.base import Platform
from pgstead.spec.backup import Backup
from pgstead.waiting import wait

_PROMOTION_SECONDS = 30.0
"""For a member that has just taken the leader key. Without the proof, it waits for longer."""


@dataclass(frozen=True, slots=True)
class Servers:
    """The servers that hold the same data: a Patroni cluster, or one standalone server.

    `machines` are those of its PostgreSQL servers.
    """

    name: str
    machines: tuple[str, ...]
    scope: PatroniScope | None = None
    server: StandaloneServer | None = None

    @property
    def service(self) -> str:
        """The service that runs PostgreSQL."""
        return "postgres" if self.scope is None else "patroni"


def every_server(session: StackView) -> tuple[Servers, ...]:
    """Every Patroni cluster and standalone server of the stack."""
    groups = group(session.machines, platform=session.platform)
    return (
        *(Servers(one.name, tuple(one.members), scope=one) for one in groups.patroni.values()),
        *(Servers(machine, (machine,), server=one) for machine, one in groups.standalone.items()),
    )


def leading(target: Servers) -> str:
    """The machine of the server that takes writes. Raises `NotReady` where none does."""
    if target.scope is None:
        return target.machines[0]
    scope = target.scope
    leader = patroni_view.leader(scope)
    if leader and patroni_view.awaits_promotion(scope, leader):
        leader, promoted = None, partial(patroni_view.promoted_leader, scope)
        with suppress(NotReady):
            leader = wait(promoted, deadline=_PROMOTION_SECONDS, what="a member to be promoted")
    machine = scope.machine_of(leader) if leader else None
    if machine is None:
        raise NotReady(f"no member of {target.name} leads", hint="see `pgstead status`")
    return machine


def follows(target: Servers) -> bool:
    """Whether it is a cluster that follows another site now; false if no member answers."""
    return target.scope is not None and is_following(patroni_view.config(target.scope) or {})


def login_to(target: Servers) -> Login:
    """How to log in to the server that takes writes, as its superuser."""
    if target.server is not None:
        return superuser_login(target.server)
    assert target.scope is not None  # noqa: S101 - a target has a server or a scope
    return superuser_login(target.scope.members[leading(target)])


class StackSummary(Protocol):
    """The parts of the stack file that `status` needs."""

    @property
    def name(self) -> str:
        """The stack's name."""

    @property
    def backup(self) -> Backup | None:
        """Its backups."""


class StackView(Protocol):
    """The parts of a `Session` that `status` needs; the alerts service has them too."""

    @property
    def file(self) -> Path:
        """The stack file, for hints."""

    @property
    def stack(self) -> StackSummary:
        """The content of the stack file."""

    @property
    def platform(self) -> Platform:
        """Where the machines are."""

    @property
    def machines(self) -> tuple[Machine, ...]:
        """All machines to look at."""
