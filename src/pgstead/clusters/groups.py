"""The clusters that machines form together, derived from their memberships alone."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from pgstead.clients.etcd import EtcdClient, Token
from pgstead.clients.patroni import NodeStatus, PatroniClient
from pgstead.engine.resource import Recorded
from pgstead.errors import ClientError
from pgstead.machine import Machine, path
from pgstead.membership import (
    POOLER,
    AlertSender,
    EtcdAccess,
    EtcdMember,
    LoadBalancer,
    PatroniMember,
    PostgresAccess,
    StandaloneServer,
    Watcher,
    administrator,
)
from pgstead.platforms.base import Platform
from pgstead.reach.base import Reach

Previous = Callable[[str], tuple[str, ...]]
"""Passwords that servers may still have, newest first, by `<resource address>/<attribute key>`."""


def never(_: str) -> tuple[str, ...]:
    """A `Previous` that knows no password."""
    return ()


ORDER = (EtcdMember, PatroniMember | StandaloneServer, LoadBalancer, Watcher | AlertSender)
"""The order in which machines start; they stop in the reverse order."""


@dataclass(frozen=True, slots=True)
class EtcdCluster:
    """An etcd cluster; `members` by machine name.

    `others_access` is the authentication settings of members that are left out here; `previous`
    knows passwords that its users may still have. `token` is its administrator's login, which
    all clients share because etcd's logins are slow.
    """

    name: str
    members: Mapping[str, EtcdMember]
    others_access: EtcdAccess | None = field(default=None, repr=False)
    previous: Previous = field(default=never, repr=False, compare=False)
    token: Token = field(default_factory=Token, repr=False, compare=False)

    @property
    def address(self) -> str:
        """The address of its resource."""
        return f"etcd.{self.name}"

    @property
    def access(self) -> EtcdAccess | None:
        """Its authentication settings, if a member has any."""
        return next((m.access for m in self.members.values() if m.access), self.others_access)

    @property
    def places(self) -> Mapping[str, tuple[str, int]]:
        """Address and port for clients of each member, by machine."""
        return {name: (m.address, m.client_port) for name, m in self.members.items()}

    def without(self, machine: str) -> EtcdCluster:
        left = {k: m for k, m in self.members.items() if k != machine}
        return replace(self, members=left, others_access=self.access)

    def client(self, *, root_password: str | None = None) -> EtcdClient:
        """A client of all its members, logged in as the administrator where there is one."""
        first = next(iter(self.members.values()))
        user, password = administrator(self.access) or (None, None)
        password = (root_password or password) if user else None
        key = f"{self.address}/{user_key(user or '')}"
        return EtcdClient(
            list(self.places.values()),
            first.operator,
            user,
            password,
            earlier=lambda: self.previous(key),
            token=self.token,
        )


def user_key(user: str) -> str:
    """The attribute that stands for the password of an etcd user."""
    return f"user:{user}"


@dataclass(frozen=True, slots=True)
class DataFolder:
    """A PostgreSQL server's data folder, and the way into its machine."""

    reach: Callable[[], Reach]
    path: str


@dataclass(frozen=True, slots=True)
class PatroniScope:
    """A Patroni cluster; `members` by machine name. All have the same settings.

    `poolers` are the load balancers with a connection pooler for it, by machine name. `previous`
    knows passwords that its roles may still have. `folders` are as those of `Groups`.
    `balancers` are all load balancers that may lead to it, with or without a pooler. `reach` is the
    way into a machine by its name; None without a platform.
    """

    name: str
    members: Mapping[str, PatroniMember]
    poolers: Mapping[str, LoadBalancer] = field(default_factory=dict)
    previous: Previous = field(default=never, repr=False, compare=False)
    folders: Mapping[str, DataFolder] = field(default_factory=dict, repr=False, compare=False)
    balancers: Mapping[str, LoadBalancer] = field(default_factory=dict)
    reach: Callable[[str], Reach] | None = field(default=None, repr=False, compare=False)

    @property
    def address(self) -> str:
        """The address of the resource that holds its dynamic configuration."""
        return f"patroni.{self.name}"

    @property
    def postgres_address(self) -> str:
        """The address of the resource that holds its roles and databases."""
        return f"postgres.{self.name}"

    @property
    def first(self) -> PatroniMember:
        """Any member: each of them carries the settings of the whole scope."""
        return next(iter(self.members.values()))

    @property
    def access(self) -> PostgresAccess:
        """Roles and databases."""
        return self.first.access

    @property
    def prefix(self) -> str:
        """The prefix of its keys in etcd, with a slash at its end."""
        return self.first.prefix

    @property
    def may_lead(self) -> tuple[str, ...]:
        """The machines of the members that may lead."""
        return tuple(machine for machine, one in self.members.items() if not one.never_leads)

    def without(self, machine: str) -> PatroniScope:
        return replace(self, members={k: m for k, m in self.members.items() if k != machine})

    def machine_of(self, member: str) -> str | None:
        """The machine whose Patroni has that name."""
        return next((k for k, m in self.members.items() if m.name == member), None)


@dataclass(frozen=True, slots=True)
class Groups:
    """Everything that a stack's machines form.

    `folders` are those of its PostgreSQL servers by machine; empty without a platform.
    """

    etcd: Mapping[str, EtcdCluster]
    patroni: Mapping[str, PatroniScope]
    standalone: Mapping[str, StandaloneServer]
    machines: Mapping[str, Machine]
    folders: Mapping[str, DataFolder] = field(default_factory=dict, repr=False, compare=False)


def those_made(names: Iterable[str], recorded: Mapping[str, Recorded]) -> frozenset[str]:
    """The machines among `names` that exist according to the state; others cannot answer yet."""
    return frozenset(name for name in names if was_made(recorded.get(f"machine.{name}")))


def was_made(known: Recorded | None) -> bool:
    """Whether the resource once existed, according to the state."""
    return known is not None and known.status != "creating"


def api(member: PatroniMember) -> PatroniClient:
    """A client of a member's REST API."""
    return PatroniClient(member.address, member.api_port, member.operator)


def patch_config(scope: PatroniScope, change: Mapping[str, Any]) -> None:
    """Patch the dynamic configuration; raises `ClientError` if no member accepts it.

    A member applies a patch in its next round. Sending the same patch to each of them changes
    nothing more, but starts that round at once.
    """
    errors: list[ClientError] = []
    for member in scope.members.values():
        try:
            api(member).patch_config(change)
        except ClientError as error:
            errors.append(error)
    if len(errors) == len(scope.members):
        raise errors[0]


def status_of(member: PatroniMember) -> NodeStatus | None:
    """A member's status; None if it does not answer."""
    with suppress(ClientError):
        return api(member).status()
    return None


def group(
    machines: Iterable[Machine], previous: Previous = never, platform: Platform | None = None
) -> Groups:
    """Sort machines into their clusters, in the machines' order.

    With `previous`, etcd is asked with the password that it still has while another one is
    wanted. With the `platform`, waits for PostgreSQL see its progress (`clusters.work`).
    """
    by_name = {machine.name: machine for machine in machines}
    etcd: dict[str, dict[str, EtcdMember]] = {}
    patroni: dict[str, dict[str, PatroniMember]] = {}
    standalone: dict[str, StandaloneServer] = {}
    for name, machine in by_name.items():
        member = machine.membership
        if isinstance(member, EtcdMember):
            etcd.setdefault(member.cluster, {})[name] = member
        elif isinstance(member, PatroniMember):
            patroni.setdefault(member.scope, {})[name] = member
        elif isinstance(member, StandaloneServer):
            standalone[name] = member

    reach = platform.reach if platform is not None and platform.has_servers else None

    def folders(names: Iterable[str]) -> dict[str, DataFolder]:
        return {
            name: DataFolder(partial(reach, name), path(directory.path))
            for name in names
            for directory in by_name[name].software.directories
            if directory.data and reach is not None
        }

    return Groups(
        {name: EtcdCluster(name, m, previous=previous) for name, m in etcd.items()},
        {
            name: PatroniScope(
                name, m, _poolers(m, by_name), previous, folders(m), _balancers(m, by_name), reach
            )
            for name, m in patroni.items()
        },
        standalone,
        by_name,
        folders([*standalone, *(name for members in patroni.values() for name in members)]),
    )


def _poolers(
    members: Mapping[str, PatroniMember], machines: Mapping[str, Machine]
) -> dict[str, LoadBalancer]:
    """Those that can log in to the members; a load balancer may know its servers by DNS only."""
    passwords = {r.password for m in members.values() for r in m.access.roles if r.name == POOLER}
    return {
        name: one
        for name, machine in machines.items()
        if isinstance(one := machine.membership, LoadBalancer) and one.pooler_password in passwords
    }


def _balancers(
    members: Mapping[str, PatroniMember], machines: Mapping[str, Machine]
) -> dict[str, LoadBalancer]:
    """Those that name one of the members, or that know their servers by DNS only."""
    names = {*members, *(member.name for member in members.values())}
    return {
        name: balancer
        for name, machine in machines.items()
        if isinstance(balancer := machine.membership, LoadBalancer)
        and (not balancer.members or names.intersection(balancer.members))
    }


def layers(machines: Iterable[Machine]) -> list[list[str]]:
    """Machines that may start together, in the order in which they need each other."""
    chosen = list(machines)
    found = ([m.name for m in chosen if isinstance(m.membership, kind)] for kind in ORDER)
    return [layer for layer in found if layer]
