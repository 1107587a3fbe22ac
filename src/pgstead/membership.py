"""Which cluster a machine belongs to, and the cluster's settings.

The settings that belong to a whole cluster (etcd's users, Patroni's dynamic configuration,
PostgreSQL's roles) are carried by its members, so that machines stay the only thing between
modules and the rest.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

POSTGRES_PORT = 5432
PREVIEW_PORT = 5433
READ_ONLY_PORT = 5433
"""Of a load balancer, for sessions that only read."""
API_PORT = 4443
"""Of Patroni's API, also through a load balancer."""
STATISTICS_PORT = 8404
ETCD_PORT = 2379
"""Of etcd's members, for clients."""
ETCD_PEER_PORT = 2380
METRICS_PORT = 8405
"""Of a load balancer, for everything that Prometheus wants to know."""
METRICS_USER = "prometheus"
"""The only user there."""
NUMBERS_PORT = 4445
"""Of a PostgreSQL server, for its own part of that: only load balancers ask there."""

POOLER_PORT = 6432
"""Of a load balancer's connection pooler."""
POOLER = "pgbouncer"
"""The role by which a connection pooler looks up how clients' passwords are checked."""
PAUSE_SECONDS = 20
"""After so long a connection pooler ends a pause by itself."""

AGENT = "agent"
"""The service that runs pgstead's tasks beside a PostgreSQL server."""

OWN_SLOTS = "pgstead_"
"""How the names of pgstead's own replication slots begin."""

SITE_SLOT = f"{OWN_SLOTS}site"
"""The slot that the site that leads keeps for the other one."""

STANDBY_CLUSTER = "standby_cluster"
"""The key of Patroni's dynamic configuration with which a cluster follows another."""

OWN_SCHEMAS = ("pgstead_drill", "pgstead_way_back")
"""What drills, major upgrades and imports add to a database for a while."""

GRANT_GROUPS = "pgstead:"
"""How the names of the roles begin that hold the privileges of `grants`."""

ROOT = "root"
"""etcd's administrator; the name is fixed by etcd."""

OPERATOR = "pgstead-operator"
"""pgstead's own user in an etcd whose root has no password."""


@dataclass(frozen=True, slots=True)
class TlsClient:
    """PEM texts with which an operator reaches a server: its authority, and a certificate."""

    ca: str
    certificate: str
    key: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class EtcdUser:
    """An etcd user, confined.

    It may read and write the keys below `prefixes`, only read those below `read_prefixes`, and
    write each of the single keys `write_keys`.
    """

    name: str
    password: str = field(repr=False)
    prefixes: tuple[str, ...] = ()
    read_prefixes: tuple[str, ...] = ()
    write_keys: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class EtcdAccess:
    """Authentication of an etcd cluster.

    A root without password is reached by certificate. pgstead itself, which speaks to the
    gateway, that takes no user's certificate, then is a user of its own who has root's role
    and `operator_password`.
    """

    root_password: str | None = field(repr=False)
    users: tuple[EtcdUser, ...] = ()
    operator_password: str | None = field(default=None, repr=False)


def administrator(access: EtcdAccess | None) -> tuple[str, str] | None:
    """The cluster's administrator, with its password; None if it logs in by certificate only."""
    if access is not None and access.root_password is not None:
        return ROOT, access.root_password
    if access is not None and access.operator_password is not None:
        return OPERATOR, access.operator_password
    return None


@dataclass(frozen=True, slots=True)
class EtcdMember:
    """A member of an etcd cluster; `cluster` is its token. One member carries `access`.

    `control` is the program etcdctl on its machine, which may be a token (`machine.binary`).
    Other servers reach it at its `private_address`, if it has one. pgstead cannot, and looks such
    addresses up in `private_network`: pairs of a private address and the usual one.
    """

    cluster: str
    name: str
    address: str
    operator: TlsClient
    client_port: int = ETCD_PORT
    peer_port: int = ETCD_PEER_PORT
    access: EtcdAccess | None = None
    control: str = "etcdctl"
    private_address: str | None = None
    private_network: tuple[tuple[str, str], ...] = ()

    @property
    def peer_address(self) -> str:
        """The address by which its cluster knows it."""
        return self.private_address or self.address


@dataclass(frozen=True, slots=True)
class Role:
    """A PostgreSQL role. `managed_by_patroni` ones are created by Patroni's bootstrap.

    What is None is left as it is on the server. One to `drop` must not be there. Without a
    `connection_limit`, it gets the first of `default_limits` if it has no limit or one of those.
    """

    name: str
    password: str = field(repr=False)
    superuser: bool = False
    replication: bool = False
    managed_by_patroni: bool = False
    login: bool = True
    member_of: tuple[str, ...] | None = None
    connection_limit: int | None = None
    drop: bool = False
    createdb: bool | None = None
    inherit: bool | None = None
    bypassrls: bool | None = None
    default_limits: tuple[int, ...] = ()
    acts_as: str | None = None
    """The role whose settings it has, and to which its sessions switch."""

    @property
    def is_locked_out(self) -> bool:
        """Whether it may not log in. No connection limit applies to a superuser."""
        return self.drop or not self.login or (self.connection_limit == 0 and not self.superuser)

    def limit_instead_of(self, present: int) -> int | None:
        """The connection limit that it should have; None if the `present` one is left alone."""
        if self.connection_limit is None and self.default_limits:
            return self.default_limits[0] if present in (-1, *self.default_limits) else None
        return self.connection_limit


@dataclass(frozen=True, slots=True)
class Grant:
    """A role may `read` or `write` in one schema of a database; None is all of them."""

    role: str
    level: str
    schema: str | None = None


@dataclass(frozen=True, slots=True)
class Database:
    """A PostgreSQL database and the role that owns it; None is the server's own locale.

    One to `drop` must not be there. One with `grants`, even none, is closed to other roles.
    """

    name: str
    owner: str
    locale: str | None = None
    extensions: tuple[str, ...] = ()
    drop: bool = False
    grants: tuple[Grant, ...] | None = None


@dataclass(frozen=True, slots=True)
class Slot:
    """A subscriber's logical replication slot. One to `drop` must not be there."""

    name: str
    database: str
    plugin: str
    drop: bool = False


@dataclass(frozen=True, slots=True)
class PostgresAccess:
    """Roles and databases of a PostgreSQL server or cluster; the first role is its superuser.

    `pooled` is whether the role `POOLER` may look up passwords' verifiers in every database.
    """

    roles: tuple[Role, ...]
    databases: tuple[Database, ...] = ()
    pooled: bool = False
    slots: tuple[Slot, ...] = ()
    counts_statements: bool = False
    """Whether the database postgres has the extension pg_stat_statements."""

    @property
    def superuser(self) -> Role:
        """The role with which everything else is set up."""
        return self.roles[0]

    def is_own(self, role: Role) -> bool:
        """Whether the servers themselves log in as that role."""
        is_pooler = self.pooled and role.name == POOLER
        return role is self.superuser or role.managed_by_patroni or is_pooler

    def database_of(self, role: str) -> str | None:
        """The first database that a role owns, or else one whose `grants` let it in."""
        role = next((one.acts_as for one in self.roles if one.name == role and one.acts_as), role)
        names = {role, *(g for one in self.roles if one.name == role for g in one.member_of or ())}
        there = [one for one in self.databases if not one.drop]
        owned = (one.name for one in there if one.owner == role)
        granted = (
            one.name
            for one in there
            if one.grants is not None and names & {one.owner, *(each.role for each in one.grants)}
        )
        return next(owned, None) or next(granted, None)


@dataclass(frozen=True, slots=True)
class OtherSite:
    """The PostgreSQL that a cluster follows, or is followed by.

    `hosts` are its servers, `ca` their authority in PEM, and `admitted` the addresses from which
    they log in. `stack_id` is empty unless it is a stack. `application` is its role and database,
    `needs` are the extensions and locales of its data, in words, and `values` its passwords and
    limits (`modules.sites`). `copy_methods` are Patroni's for the first copy.
    """

    name: str
    hosts: tuple[str, ...]
    port: int = POSTGRES_PORT
    ca: str = field(default="", repr=False)
    slot: str | None = None
    stack_id: str = ""
    admitted: tuple[str, ...] = ()
    major: str | None = None
    locale: str | None = None
    application: tuple[str, ...] = ()
    needs: tuple[str, ...] = ()
    values: Mapping[str, str] = field(default_factory=dict, repr=False)
    sslmode: str = "verify-full"
    copy_methods: tuple[str, ...] = ()

    @property
    def standby_cluster(self) -> dict[str, Any]:
        """The value of `STANDBY_CLUSTER` with which a cluster follows it.

        Patroni looks for the primary only among several hosts, so a stack's only one is repeated.
        """
        hosts = self.hosts * 2 if self.stack_id and len(self.hosts) == 1 else self.hosts
        return {
            "host": ",".join(hosts),
            "port": self.port,
            **({"primary_slot_name": self.slot} if self.slot else {}),
            **({"create_replica_methods": list(self.copy_methods)} if self.copy_methods else {}),
        }


def is_following(config: Mapping[str, Any]) -> bool:
    """Whether a cluster with this dynamic configuration follows another, as Patroni decides it."""
    source = config.get(STANDBY_CLUSTER)
    return isinstance(source, Mapping) and any(map(source.get, ("host", "port", "restore_command")))


@dataclass(frozen=True, slots=True)
class PatroniMember:
    """A member of a Patroni cluster.

    `settings` is the dynamic configuration in Patroni's own shape (`ttl`, `loop_wait`,
    `postgresql: {parameters: ...}`); all members of a scope carry the same. `sync_path` is
    a data folder, by the machine's own path, that was filled without waiting for the disk:
    its file system is to be synced once before the member counts as ready. `client` are
    libpq's parameters, with their values, that its clients are given along. One that `never_leads`
    is never chosen to confirm writes either.
    """

    scope: str
    namespace: str
    name: str
    address: str
    operator: TlsClient
    settings: Mapping[str, Any]
    access: PostgresAccess
    etcd_cluster: str | None = None
    api_port: int = API_PORT
    port: int = POSTGRES_PORT
    numbers_port: int | None = None
    sync_path: str | None = None
    client: tuple[tuple[str, str], ...] = ()
    never_leads: bool = False
    own_parameters: Mapping[str, str] = field(default_factory=dict)
    """PostgreSQL's parameters that are higher than the cluster's, since it has more memory."""
    other_site: OtherSite | None = None

    @property
    def prefix(self) -> str:
        """The prefix of its cluster's keys in etcd."""
        return key_prefix(self.namespace, self.scope)


def key_prefix(namespace: str, scope: str) -> str:
    """Where Patroni keeps its keys, with a slash at each end. It drops repeated slashes."""
    return "/" + "".join(f"{one}/" for one in f"{namespace}/{scope}".split("/") if one)


@dataclass(frozen=True, slots=True)
class StandaloneServer:
    """A PostgreSQL server of its own: its data exists nowhere else.

    `parameters` are those that its configuration files give it. `logical` is whether its
    `wal_level` allows logical slots.
    """

    name: str
    address: str
    ca: str
    access: PostgresAccess
    port: int = POSTGRES_PORT
    parameters: Mapping[str, str] = field(default_factory=dict)
    logical: bool = False
    pooler_port: int | None = None
    pooler_password: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True)
class LoadBalancer:
    """A load balancer in front of a Patroni cluster; a port that is None is not served.

    `virtual_ip` is an address that it shares with others: one of them holds it. `metrics_pages` are
    paths such as `patroni/postgres-1`: what kind of server is asked, and which one.
    `allow_from` are the networks whose clients it accepts; none for all.
    """

    name: str
    address: str
    operator: TlsClient
    members: tuple[str, ...] = ()
    port: int = POSTGRES_PORT
    read_only_port: int | None = READ_ONLY_PORT
    api_port: int | None = API_PORT
    statistics_port: int | None = STATISTICS_PORT
    metrics_port: int | None = None
    metrics_pages: tuple[str, ...] = ()
    virtual_ip: str | None = None
    pooler_port: int | None = None
    pooler_password: str = field(default="", repr=False)
    allow_from: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Watcher:
    """A sentinel, which watches the Patroni cluster of that scope from outside its machines."""

    scope: str


@dataclass(frozen=True, slots=True)
class AlertSender:
    """Looks at the whole stack, and tells somebody when something is wrong."""


Membership = EtcdMember | PatroniMember | StandaloneServer | LoadBalancer | Watcher | AlertSender
