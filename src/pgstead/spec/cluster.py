"""The short form of a stack: a cluster, which `expand` turns into modules.

First every key that it has; then what makes a cluster impossible (`refusals`), and what works but
carries a risk (`risks`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field, ValidationInfo, model_validator

from pgstead.membership import METRICS_PORT, POOLER, POOLER_PORT, STATISTICS_PORT
from pgstead.spec import databases, scalars
from pgstead.spec.access import AccessRule, shut_out
from pgstead.spec.backup import PauseOrNever, seconds
from pgstead.spec.databases import Databases, Roles, Slots
from pgstead.spec.follow import Follow
from pgstead.spec.machines import (
    BalancerMachine,
    Download,
    EtcdMachine,
    Machines,
    PackageSource,
    PatroniInstall,
    PostgresMachine,
    Watchdog,
)
from pgstead.spec.models import (
    Duration,
    Host,
    Locale,
    Model,
    Network,
    Port,
    PostgresName,
    PostgresNames,
    Problems,
    Setting,
    Text,
    Version,
    VirtualIp,
)
from pgstead.spec.parameters.known import PATRONIS_LEAST, fixed
from pgstead.spec.parameters.lists import with_texts
from pgstead.spec.source import TreePath
from pgstead.spec.texts_as_numbers import converted, expected
from pgstead.spec.timings import Timings, seconds_of
from pgstead.spec.tuning import MEANING, Tuning
from pgstead.timings.rules import unsafe
from pgstead.timings.settings import Replication, Settings
from pgstead.timings.table import BY_KEY
from pgstead.timings.worst_case import outage_of_a_dead_leader


class Synchronous(Model):
    """Synchronous replication: a commit is confirmed once standbys have it on disk."""

    strict: bool = Field(
        True,
        description=(
            "Whether writes wait while no standby can confirm them. Otherwise they"
            " continue, and a failover may lose them. By default false where the hosts' `runs`"
            " leave two servers that may lead."
        ),
    )
    node_count: int = Field(
        1,
        ge=1,
        le=8,
        description=(
            "Number of standbys that must confirm a write; less than the number of members."
        ),
    )
    mode: Literal["on", "quorum"] = Field(
        "quorum",
        description=(
            "quorum: any node_count of the standbys confirm a write. on: certain ones do,"
            " and if one fails, writes wait until another is chosen."
        ),
    )


class Application(Model):
    """The role and the database that pgstead makes for an application."""

    role: PostgresName = Field(
        "app",
        description=(
            "The role, which owns the database. Like the database, it may have any name"
            " of up to 63 bytes, written without quotes."
        ),
    )
    database: PostgresName = Field("app", description="The database.")


class Upgrade(Model):
    """How `pgstead upgrade` changes the major version."""

    fallback: PauseOrNever = Field(
        False,
        description=(
            "How long a server of the old version follows afterwards, e.g. 1d, so that a"
            " rollback (`pgstead upgrade --back`) is possible. It sets wal_level to logical."
        ),
    )

    @property
    def seconds(self) -> int:
        """That time; 0 for none."""
        return seconds(self.fallback) if self.fallback else 0


ACTIVITY = (
    "Whether the agent samples the server's sessions, and keeps a week of them for"
    " `pgstead inspect load`."
)


class Agent(Model):
    """The agent beside each PostgreSQL server."""

    failover: bool = Field(
        True,
        description=(
            "Whether the agents replace a leader that is silent for timings.stall, instead of"
            " waiting for its lease to expire. Not on the platform local."
        ),
    )
    activity: bool = Field(True, description=ACTIVITY)


class Postgres(Model):
    """The PostgreSQL servers, run by Patroni."""

    version: Version | None = Field(
        None,
        description=(
            "Major version, e.g. 15. By default the newest one that is installed when the"
            " cluster is created. `pgstead upgrade` takes the data to a higher one."
        ),
    )
    upgrade: Upgrade = Field(default_factory=Upgrade, description="Upgrades to a higher `version`.")
    locale: Locale | None = Field(
        None,
        description=(
            "Locale of all databases: one that every machine has, e.g. de_DE.UTF-8, or"
            " since PostgreSQL 15 one of ICU's, e.g. icu:de. The default, C.UTF-8, knows"
            " the letters of all languages and sorts by code point, which no library"
            " update changes. It cannot be changed later."
        ),
    )
    members: int = Field(3, ge=1, le=9, description="Number of PostgreSQL servers.")
    synchronous: Synchronous | Literal[False] | None = Field(
        None,
        description=(
            "Synchronous replication, or false for asynchronous. By default strict, with"
            " one confirming standby, if there is more than one member."
        ),
    )
    maximum_lag_on_failover: int | None = Field(
        None,
        ge=0,
        description=(
            "With asynchronous replication, how many bytes of WAL a member may be behind"
            " and still take over: how much a failover may lose. By default 1048576."
        ),
    )
    parameters: Annotated[
        dict[str, Setting],
        BeforeValidator(
            with_texts, json_schema_input_type=dict[str, Setting | tuple[Setting, ...]]
        ),
    ] = Field(
        {},
        description=(
            "PostgreSQL parameters by name, e.g. shared_buffers: 256MB. Where PostgreSQL"
            " takes a list, so does the key, e.g. shared_preload_libraries:"
            " [pg_stat_statements, auto_explain]."
        ),
    )
    tuning: Tuning | None = Field(
        None, description=f"{MEANING} By default auto for a new cluster, else as it was."
    )
    allowed_networks: tuple[Network, ...] | None = Field(
        None,
        min_length=1,
        description=(
            "Networks that may log in. By default any; on the local platform only this"
            " machine. With pg_hba, they hold only for the roles postgres, replicator and"
            " rewind."
        ),
    )
    pg_hba: tuple[Text, ...] | None = Field(
        None,
        min_length=1,
        description=(
            "Lines of pg_hba.conf that replace the default ones, which accept only"
            " encrypted connections with scram-sha-256 passwords. pgstead puts the lines"
            " that Patroni, the standbys and pgstead itself need before them."
        ),
    )
    access: tuple[AccessRule, ...] = Field(
        (),
        description=(
            "Who may connect, in place of allowed_networks; nobody else may. pgstead adds what"
            " Patroni, the standbys and pgstead itself need."
        ),
    )
    application: Application = Field(
        default_factory=Application,
        description="The role and the database made for an application.",
    )
    roles: Roles = Field(
        {},
        description=(
            "More roles, by name. One that leaves the file stays on the servers; `drop: true`"
            " removes it."
        ),
    )
    extensions: PostgresNames = Field(
        (),
        description=(
            "Extensions to install on all members, e.g. [vector]; `databases` says where they are"
            " created. Those of databases need not be repeated."
        ),
    )
    databases: Databases = Field(
        {},
        description=(
            "More databases, by name, or more about the application's. One that leaves the file"
            " stays on the servers; `drop: true` removes it."
        ),
    )
    slots: Slots = Field(
        {},
        description=(
            "Logical replication slots, by name, which are made and kept when the primary changes."
            " They need wal_level: logical, which is then the default."
        ),
    )
    use_pg_rewind: bool = Field(
        True,
        description=(
            "Whether a former primary catches up with pg_rewind instead of being copied again."
        ),
    )
    names: tuple[Host, ...] = Field(
        (), description="More DNS names and addresses for the servers' certificates."
    )
    machine: PostgresMachine = Field(
        default_factory=PostgresMachine, description="The servers' machines."
    )
    watchdog: Watchdog = Field(
        "softdog",
        description=(
            "Watchdog that resets a virtual machine whose Patroni hangs: the kernel's"
            " softdog, a virtual device (i6300esb), or none (off)."
        ),
    )
    agent: Agent = Field(default_factory=Agent, description="The agent beside each server.")
    patroni_version: Annotated[Text, Field(pattern=r"^\d+(\.\d+)*$")] | None = Field(
        None,
        description=(
            "Version of Patroni to install on hosts and virtual machines, 4.0 or newer. Without"
            " it, PyPI's is the one that the cluster runs, and for a new cluster the tested one."
        ),
    )
    patroni_install: PatroniInstall = Field(
        "venv",
        description=(
            "How Patroni is installed on hosts and virtual machines: from PyPI into a virtual"
            " environment (venv), or as a package from package_source."
        ),
    )
    package_source: PackageSource = Field(
        "distribution",
        description=(
            "Where PostgreSQL, its extensions and pgBackRest come from, on hosts and virtual"
            " machines: the sources that a machine has, or also PostgreSQL's own apt repository,"
            " which has every version."
        ),
    )
    follow: Follow | Literal[False] | None = Field(
        None,
        description=(
            "Makes a new cluster a read-only copy of another, which it follows until `pgstead"
            " promote`. false makes a cluster forget another site that is lost."
        ),
    )

    @property
    def replication(self) -> Synchronous | None:
        """The synchronous replication that holds, None where it is asynchronous."""
        if self.synchronous is None:
            return Synchronous() if self.members > 1 else None
        return self.synchronous or None


def _count(value: Any, info: ValidationInfo) -> Any:
    """A number in quotes is a number of revisions, not a time span without a unit."""
    return converted(value, expected(int), (info.context or {}).get("outside", {}))


class Etcd(Model):
    """The etcd members, which agree on who leads."""

    members: int = Field(3, ge=1, le=7, description="Number of etcd members; best 3 or 5.")
    auto_compaction_mode: Literal["periodic", "revision"] = Field(
        "periodic", description="Unit of auto_compaction_retention: time, or revisions."
    )
    auto_compaction_retention: Annotated[
        Duration | Annotated[int, Field(ge=0)], BeforeValidator(_count)
    ] = Field(
        "1h", description="How much history etcd keeps: a time span, or a number of revisions."
    )
    space_quota: int = Field(
        8 * 1024**3,
        ge=64 * 1024**2,
        le=64 * 1024**3,
        description="Maximum size of etcd's data, in bytes; beyond it, etcd refuses writes.",
    )
    bcrypt_cost: int = Field(
        4,
        ge=4,
        le=31,
        description=(
            "Cost of hashing the passwords of etcd's users. 4 is enough for the random"
            " passwords that pgstead makes. With 10, etcd's own default, each login takes"
            " a tenth of a second of processor time."
        ),
    )
    machine: EtcdMachine = Field(default_factory=EtcdMachine, description="The members' machines.")
    download: Download | None = Field(
        None, description="An archive of etcd to install on virtual machines instead of packages."
    )


class ReadOnly(Model):
    """The endpoint for reading from standbys."""

    enabled: bool = Field(True, description="Whether it is served.")
    port: Port | None = Field(
        None, description="Its port. By default 5433, on the platform hosts 5001."
    )
    fallback: Literal["none", "primary"] = Field(
        "none",
        description=(
            "Where sessions go while no standby is available: nowhere, or to the primary,"
            " where they can write."
        ),
    )
    maximum_lag: Annotated[Text, Field(pattern=r"^[0-9]+ ?([kMGT]?B)?$")] | None = Field(
        None, description="A standby that is further behind than this, e.g. 16MB, gets no sessions."
    )


class Api(Model):
    """The endpoint for the primary's Patroni API."""

    enabled: bool = Field(True, description="Whether it is served.")
    port: Port | None = Field(
        None, description="Its port. By default 4443, on the platform hosts 4444."
    )


class Statistics(Model):
    """HAProxy's page of statistics; it wants a client certificate."""

    enabled: bool = Field(True, description="Whether it is served.")
    port: Port = Field(STATISTICS_PORT, description="Its port.")


POOL_SIZE = 20
"""A pooler's usual number of connections for each role and database, in transaction mode."""


class Pooler(Model):
    """A connection pooler, PgBouncer, in front of HAProxy."""

    port: Port = Field(POOLER_PORT, description="Its port, which leads to the primary.")
    mode: Literal["auto", "transaction", "session"] = Field(
        "auto",
        description=(
            "How long a client keeps a server's connection. auto: for a transaction if the"
            " installed PgBouncer is 1.21 or newer, else for its session."
        ),
    )
    pool_size: int | None = Field(
        None,
        ge=1,
        le=10_000,
        description=(
            "The most connections to the server for each role and database; further clients wait."
            f" By default one for each client in session mode; in transaction mode {POOL_SIZE}, and"
            " more once a client has waited for 3 s, up to its role's share of max_connections."
        ),
    )
    max_clients: int = Field(
        2000, ge=1, le=100_000, description="Maximum number of clients at the same time."
    )
    package_source: PackageSource = Field(
        "distribution",
        description=(
            "Where PgBouncer comes from: the distribution, or PostgreSQL's own apt repository,"
            " which Ubuntu needs. Not on the platform local."
        ),
    )


class Metrics(Model):
    """Metrics of all servers for Prometheus, through the load balancers."""

    port: Port = Field(METRICS_PORT, description="Port of the load balancers that serves them.")


class LoadBalancer(Model):
    """The load balancers, which lead clients to the primary."""

    members: int = Field(1, ge=0, le=9, description="Number of load balancers; 0 for none.")
    port: Port | None = Field(
        None,
        description="Port that leads to the primary. By default 5432, on the platform hosts 5000.",
    )
    virtual_ip: VirtualIp | None = Field(
        None,
        description=(
            "A free IP address that one of the load balancers holds, and another takes"
            " over if that fails, e.g. 10.0.0.100. It may have a prefix length. Not on the"
            " platforms local and openstack."
        ),
    )
    read_only: ReadOnly = Field(default_factory=ReadOnly, description="The endpoint for reading.")
    api: Api = Field(default_factory=Api, description="The endpoint for the primary's Patroni API.")
    statistics: Statistics = Field(
        default_factory=Statistics, description="HAProxy's page of statistics."
    )
    allow_from: tuple[Network, ...] | None = Field(
        None,
        min_length=1,
        description="Networks that may connect, to any port, e.g. [10.0.0.0/8]. By default any.",
    )
    pooler: Pooler | None = Field(
        None,
        description=(
            "A connection pooler beside each load balancer: `{}` for the defaults. Clients keep"
            " their connection when the primary changes."
        ),
    )
    metrics: Metrics | None = Field(
        None,
        description=(
            "Metrics of all servers for Prometheus, for one password: `{}` for the defaults;"
            " see `pgstead metrics`."
        ),
    )
    max_connections: int | None = Field(
        None,
        ge=10,
        le=1_000_000,
        description=(
            "Maximum number of sessions on each port for clients. By default more than the"
            " servers behind it accept, and at least 1000."
        ),
    )
    machine: BalancerMachine = Field(
        default_factory=BalancerMachine, description="The load balancers' machines."
    )


class Cluster(Model):
    """A highly available PostgreSQL: etcd, PostgreSQL under Patroni, load balancers."""

    postgres: Postgres = Field(default_factory=Postgres, description="The PostgreSQL servers.")
    etcd: Etcd = Field(default_factory=Etcd, description="The etcd members.")
    load_balancer: LoadBalancer = Field(
        default_factory=LoadBalancer, description="The load balancers."
    )
    timings: Timings = Field(
        default_factory=Timings, description="How fast the cluster detects a failure and reacts."
    )
    machines: Machines = Field(
        default_factory=Machines, description="Settings of all the machines."
    )

    @model_validator(mode="after")
    def _possible(self) -> Cluster:
        found = tuple(refusals(self))
        if found:
            raise Problems(found)
        return self

    @property
    def timing_settings(self) -> Settings:
        """The cluster's timings and what else decides how long writes stop, in seconds."""
        found = self.timings.settings(etcd_members=self.etcd.members)
        assert found.patroni is not None  # noqa: S101 - a cluster's always is
        assert found.agent is not None  # noqa: S101 - as above
        off = self.postgres.watchdog == "off"
        given = self.postgres.replication
        return replace(
            found,
            patroni=replace(found.patroni, watchdog_mode="off") if off else found.patroni,
            replication=Replication(
                members=self.postgres.members,
                synchronous=given is not None,
                strict=given is not None and given.strict,
                node_count=0 if given is None else given.node_count,
                quorum=given is not None and given.mode == "quorum",
            ),
            balancer=found.balancer if self.load_balancer.members else None,
            agent=replace(found.agent, failover=self.postgres.agent.failover),
        )


Finding = tuple[TreePath, str]
"""The path of a field below `cluster`, and what is wrong with it."""

_LEAST_KEPT = 16
"""For `wal_keep_size`, in MB. Lower values were always accepted, so that they cause a warning only.
"""

DEFAULT_CONNECTIONS = 100
"""PostgreSQL's default for `max_connections`."""

OWN_ROLES = ("postgres", "replicator", "rewind")
"""The roles that Patroni, the standbys and pgstead log in as."""

_OFF = ("off", "false", "no", "0")


def refusals(cluster: Cluster) -> Iterator[Finding]:
    """What makes the cluster impossible or unsafe."""
    yield from _under("postgres", _replication(cluster.postgres))
    yield from _under("postgres", _parameters(cluster.postgres))
    yield from _under("postgres", _application(cluster.postgres))
    yield from _under("postgres", _slots(cluster.postgres))
    yield from _under("timings", _timings(cluster))
    yield from _under("etcd", _compaction(cluster))
    if cluster.load_balancer.metrics and not cluster.load_balancer.members:
        yield ("load_balancer", "metrics"), "needs a load balancer, which serves them; members is 0"
    if cluster.load_balancer.pooler and cluster.postgres.application.role == POOLER:
        yield ("postgres", "application", "role"), f"{POOLER} is the connection pooler's own role"


def risks(cluster: Cluster, never_leading: int = 0) -> Iterator[Finding]:
    """What works, but is worth a warning; so many of its servers are `never_leading`."""
    yield from _under("etcd", _few_etcd(cluster.etcd.members))
    yield from _under("etcd", _small_disk(cluster.etcd))
    yield from _under("postgres", _few_postgres(cluster.postgres, never_leading))
    yield from _under("postgres", _few_senders(cluster.postgres))
    for name, value in cluster.postgres.parameters.items():
        size = str(value).lower().removesuffix("mb").strip()
        if name.lower() == "wal_keep_size" and size.isdecimal() and int(size) < _LEAST_KEPT:
            words = f"is less than {_LEAST_KEPT}MB: Patroni uses its own default instead, 128MB"
            yield ("postgres", "parameters", name), words
    yield from _under("postgres", _rules(cluster))
    if cluster.postgres.replication and cluster.postgres.maximum_lag_on_failover is not None:
        words = (
            "has no effect while replication is synchronous: only a standby with every confirmed"
            " write takes over"
        )
        yield ("postgres", "maximum_lag_on_failover"), words


def _under(key: str, findings: Iterable[Finding]) -> Iterator[Finding]:
    return (((key, *path), words) for path, words in findings)


def _replication(postgres: Postgres) -> Iterator[Finding]:
    synchronous = postgres.replication
    standbys = postgres.members - 1
    if synchronous is None:
        return
    if standbys == 0 and synchronous.strict:
        yield (
            ("synchronous",),
            (
                "strict synchronous replication needs a standby, and 1 member has none, so that"
                " writes would wait forever; use more members, or synchronous: false"
            ),
        )
    elif synchronous.node_count > standbys:
        yield (
            ("synchronous", "node_count"),
            (
                f"{synchronous.node_count} standbys cannot confirm a write: {postgres.members}"
                f" members have only {standbys}"
            ),
        )


def _parameters(postgres: Postgres) -> Iterator[Finding]:
    seen: set[str] = set()
    for name, value in postgres.parameters.items():
        lower = name.lower()
        path = ("parameters", name)
        reason = _managed(lower, value) or _unsafe(lower, value, postgres)
        if lower in seen:
            yield path, "this parameter is given twice, in different case"
        elif reason:
            yield path, reason
        seen.add(lower)


def _managed(name: str, value: object) -> str | None:
    if not all(character.isalnum() or character in "_." for character in name) or not name:
        return "is not the name of a PostgreSQL parameter"
    if (name, str(value).lower()) == ("password_encryption", "scram-sha-256"):
        return None  # what holds anyway
    found = fixed(name)
    return None if found is None else f"is set by {found.owner}: {found.why}"


def _unsafe(name: str, value: object, postgres: Postgres) -> str | None:
    text = str(value).lower()
    if name == "wal_level" and text not in ("replica", "logical"):
        return "must be replica or logical: standbys need them"
    if name == "synchronous_commit" and text in ("local", *_OFF) and postgres.replication:
        return f"{text} would confirm writes before a standby has them; see postgres.synchronous"
    least = PATRONIS_LEAST.get(name)
    number = scalars.resolve(value) if isinstance(value, str) else value
    if least and isinstance(number, int) and number < least:
        return f"must be at least {least}, given {value}: below that Patroni uses another value"
    return None


def _slots(postgres: Postgres) -> Iterator[Finding]:
    for name, value in postgres.parameters.items():
        if name.lower() == "wal_level" and str(value).lower() != "logical":
            if postgres.slots:
                yield ("parameters", name), "must be logical: slots need it"
            elif postgres.upgrade.fallback:
                yield ("parameters", name), "must be logical: upgrade.fallback needs it"


def _application(postgres: Postgres) -> Iterator[Finding]:
    role, database = postgres.application.role, postgres.application.database
    if databases.is_reserved(role, OWN_ROLES):
        yield ("application", "role"), f"the role {role} is reserved for PostgreSQL and the cluster"
    if database in databases.OWN_DATABASES:
        yield ("application", "database"), f"the database {database} is reserved for PostgreSQL"
    yield from databases.refusals(postgres.roles, postgres.databases, (*OWN_ROLES, POOLER), role)
    if role in postgres.roles and postgres.roles[role].drop:
        yield ("roles", role, "drop"), "`application` wants this role"
    if (listed := postgres.roles.get(role)) and listed.generation > 1:
        instead = f"passwords: {{application: {{generation: {listed.generation}}}}}"
        yield ("roles", role, "generation"), f"for the role of `application`, write `{instead}`"
    if database in postgres.databases and postgres.databases[database].drop:
        yield ("databases", database, "drop"), "`application` wants this database"


def _timings(cluster: Cluster) -> Iterator[Finding]:
    settings = cluster.timing_settings
    for found in unsafe(settings):
        yield BY_KEY[found.key].path, found.refusal
    yield from _target(cluster, settings)


def _target(cluster: Cluster, settings: Settings) -> Iterator[Finding]:
    wanted, needed = seconds_of(cluster.timings.target), outage_of_a_dead_leader(settings)
    if wanted is None or needed <= wanted:
        return
    reason = (
        f"if the leader's machine dies, these timings cause a write outage of up to {needed:g} s;"
        " allow more: a target holds even without the agents or `pgstead sentinel`, which are"
        " faster"
    )
    alone = "there is no standby that could take over"
    words = alone if cluster.postgres.members == 1 else reason
    yield ("target",), f"{wanted:g} s is not possible: {words}"


def _compaction(cluster: Cluster) -> Iterator[Finding]:
    etcd = cluster.etcd
    counts = isinstance(etcd.auto_compaction_retention, int)
    if etcd.auto_compaction_mode == "revision" and not counts:
        yield ("auto_compaction_retention",), "must be a number of revisions, e.g. 1000"
    if etcd.auto_compaction_mode == "periodic" and counts:
        yield ("auto_compaction_retention",), "must be a time span, e.g. 1h"


def unshared_virtual_ip(balancer: LoadBalancer) -> Iterator[Finding]:
    """This is not one of `refusals`, since the default of `members` depends on the platform."""
    if balancer.virtual_ip is not None and balancer.members < 2:  # noqa: PLR2004 - one and another
        yield (
            ("virtual_ip",),
            (
                "needs at least 2 load balancers, so that another one can take the address over;"
                f" members is {balancer.members}"
            ),
        )


def _few_etcd(members: int) -> Iterator[Finding]:
    if members == 1:
        yield (
            ("members",),
            "1 etcd member: if it fails, no other PostgreSQL member can take over; use 3",
        )
    elif members % 2 == 0:
        yield (
            ("members",),
            (
                f"{members} etcd members survive no more failures than {members - 1} do; use"
                f" {members + 1}"
            ),
        )


def _small_disk(etcd: Etcd) -> Iterator[Finding]:
    size, quota = etcd.machine.data_size, etcd.space_quota / 1024**3
    if size and size <= quota:
        yield (
            ("machine", "data_size"),
            (
                f"{size} GiB is not more than space_quota, {quota:g} GiB, and a full disk stops"
                " etcd; use twice the quota, since defragmenting makes a copy"
            ),
        )


def _rules(cluster: Cluster) -> Iterator[Finding]:
    """Roles that cannot connect, and networks that a load balancer hides."""
    postgres, balancer = cluster.postgres, cluster.load_balancer
    roles = [
        one.acts_as or name for name, one in postgres.roles.items() if one.login and not one.drop
    ]
    if not postgres.pg_hba:
        for role in shut_out(postgres.access, [postgres.application.role, *roles]):
            yield ("access",), f"no rule lets the role {role} in"
    if balancer.members and balancer.allow_from is None:
        for at, rule in enumerate(postgres.access):
            if rule.networks:
                yield (
                    ("access", at, "from"),
                    (
                        "applies only to direct connections: through a load balancer, clients come"
                        " from anywhere; see load_balancer.allow_from"
                    ),
                )


def given_connections(parameters: Iterable[tuple[str, object]]) -> str:
    """`max_connections` as those parameters have it, or PostgreSQL's default."""
    given = (str(value) for name, value in parameters if name.lower() == "max_connections")
    return next(given, str(DEFAULT_CONNECTIONS))


def _few_senders(postgres: Postgres) -> Iterator[Finding]:
    """Each standby needs one of both on its leader; copying a new one takes two senders."""
    needed = {
        "max_wal_senders": postgres.members + 1,
        "max_replication_slots": postgres.members - 1,
    }
    for name, value in postgres.parameters.items():
        least = needed.get(name.lower(), 0)
        if str(value).isdecimal() and int(value) < least:
            yield (
                ("parameters", name),
                (
                    f"{value} is too low for {postgres.members} members: without a free one, a"
                    f" standby cannot follow the primary; use at least {least}"
                ),
            )


def _few_postgres(postgres: Postgres, never_leading: int) -> Iterator[Finding]:
    if postgres.members == 1:
        yield ("members",), "1 PostgreSQL member: no other can take over, and its data has no copy"
        return
    synchronous, standbys = postgres.replication, postgres.members - never_leading - 1
    if standbys == 0:
        yield ("members",), "1 PostgreSQL member may lead: no other takes over"
    if synchronous and synchronous.strict and synchronous.node_count == postgres.members - 1:
        yield (
            ("synchronous", "node_count"),
            (f"all {standbys} standbys must confirm a write: if one of them fails, writes wait"),
        )
