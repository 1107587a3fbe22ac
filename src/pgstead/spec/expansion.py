"""Expand a cluster to the modules, passwords and certificate authority that it stands for.

Pure and deterministic. Members are numbered from 1, so that growing and shrinking leave the names
of the others as they are; on hosts, `layout` chooses the numbers.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property, partial
from types import MappingProxyType

from pydantic import BaseModel, SecretStr

from pgstead.membership import API_PORT, ETCD_PORT, NUMBERS_PORT, POSTGRES_PORT, READ_ONLY_PORT
from pgstead.spec import layout
from pgstead.spec.cluster import (
    DEFAULT_CONNECTIONS,
    Cluster,
    Finding,
    LoadBalancer,
    Synchronous,
    given_connections,
)
from pgstead.spec.hosts import HostsPlatform
from pgstead.spec.interpolation import strings
from pgstead.spec.layout import PARTS, Hosts, Layout, Member, Part
from pgstead.spec.libvirt import LibvirtPlatform
from pgstead.spec.machines import EtcdMachine, PostgresMachine, Sizes, data_size, os_size
from pgstead.spec.models import Setting
from pgstead.spec.openstack import OpenStackPlatform
from pgstead.spec.parameters import values
from pgstead.spec.settings import CertificateAuthority, Password, Platform, Sentinel, is_unreachable
from pgstead.spec.source import Tree, TreePath, walk
from pgstead.spec.timings import BalancerTcpTimings, Timings, seconds_of
from pgstead.spec.tuning import IF_NEW

PASSWORDS = ("superuser", "replication", "rewind", "application", "etcd-root", "etcd-patroni")
NAMESPACE = "/service/"
ETCD_USER = "patroni"
SENTINEL = "sentinel"
SENTINEL_PASSWORD = "etcd-sentinel"  # noqa: S105 - a name
POOLER_PASSWORD = "pooler"  # noqa: S105 - a name
METRICS_PASSWORD = "metrics"  # noqa: S105 - a name
DEFAULT_LAG = 1_048_576
SHARING = frozenset({"hosts"})
"""Kinds of platforms where load balancers share their hosts with PostgreSQL and etcd."""

_SERVERS = {
    ETCD_PORT: "etcd's",
    2380: "etcd's",
    POSTGRES_PORT: "PostgreSQL's",
    API_PORT: "Patroni's",
}
"""The ports of the servers that may share a load balancer's host."""

MOST_BALANCERS = layout.MOST["load_balancer"]
"""The limit of `load_balancer.members`."""

NOWHERE: Mapping[str, str] = MappingProxyType({})
"""The hosts of a new stack's machines."""

SESSIONS = 1000
SPARE_SESSIONS = 100
"""For sessions that PostgreSQL refuses, for Patroni's API and for statistics."""


def is_watched(cluster: Cluster, sentinel: Sentinel) -> bool:
    """Whether a sentinel may watch the cluster: it needs another member that can lead."""
    return sentinel.enabled and cluster.postgres.members > 1


def hosts_of(platform: Platform) -> Hosts:
    """The hosts that the machines share; none on other platforms."""
    return platform.hosts if isinstance(platform, HostsPlatform) else {}


def counted(written: Tree, platform: Platform) -> Tree:
    """The tree below `cluster`, with the numbers of members that follow from the hosts."""
    hosts = hosts_of(platform)
    if not layout.is_given(hosts) or not isinstance(written, Mapping):
        return written
    found = dict(written)
    for part in PARTS:
        if isinstance(own := found.get(part) or {}, Mapping):
            found[part] = {"members": len(layout.running(hosts, part)), **own}
    return found


def contradictions(cluster: Cluster, platform: Platform) -> Iterator[Finding]:
    """What the cluster says against the hosts' `runs` and `never_leads`."""
    hosts, postgres = hosts_of(platform), cluster.postgres
    if not layout.is_given(hosts):
        return
    for part in PARTS:
        found, members = layout.running(hosts, part), getattr(cluster, part).members
        if members != len(found):
            where = f"on {len(found)}: {', '.join(found)}" if found else "on none"
            words = f"is {members}, but platform.hosts has {part} {where}"
            yield (part, "members"), f"{words}; leave `members` out, or change the hosts' `runs`"
    confirming = postgres.members - never_leading(platform) - 1
    if postgres.replication is None or not never_leading(platform):
        return
    if confirming == 0:
        words = (
            "no standby could confirm a write, since all have never_leads; let one of them lead,"
            " or accept that the leader's loss may lose writes: synchronous: false"
        )
        yield ("postgres", "synchronous"), words
    elif postgres.replication.node_count > confirming > 0:
        words = (
            f"{postgres.replication.node_count} standbys cannot confirm a write: without those that"
            f" have never_leads, there are only {confirming}"
        )
        yield ("postgres", "synchronous", "node_count"), words


def never_leading(platform: Platform) -> int:
    """How many PostgreSQL servers never lead."""
    return sum(one.never_leads for one in hosts_of(platform).values())


def _of_a_pair(cluster: Cluster, platform: Platform) -> Cluster:
    """Of two servers that may lead, each goes on alone: strict, the loss of either stops writes."""
    postgres = cluster.postgres
    given = postgres.replication
    is_pair = postgres.members - never_leading(platform) == 2  # noqa: PLR2004 - one and another
    if not is_pair or given is None or "strict" in given.model_fields_set:
        return cluster
    lenient = Synchronous.model_validate(given.model_dump() | {"strict": False})
    return cluster.model_copy(
        update={"postgres": postgres.model_copy(update={"synchronous": lenient})}
    )


def fitted(cluster: Cluster, platform: Platform) -> Cluster:
    """The cluster with the defaults that depend on the platform: a load balancer on each host."""
    if layout.is_given(hosts_of(platform)):
        return _of_a_pair(cluster, platform)
    balancer = cluster.load_balancer
    if not isinstance(platform, HostsPlatform) or "members" in balancer.model_fields_set:
        return cluster
    members = min(len(platform.hosts), MOST_BALANCERS)
    wider = balancer.model_copy(update={"members": members})
    return cluster.model_copy(update={"load_balancer": wider})


def crowded(cluster: Cluster, platform: Platform) -> Iterator[tuple[TreePath, str]]:
    """Which members, by their path below `cluster`, have no host of their own, in words."""
    if not isinstance(platform, HostsPlatform) or layout.is_given(platform.hosts):
        return
    hosts = len(platform.hosts)
    there = "there is 1" if hosts == 1 else f"there are {hosts}"
    parts = {
        "postgres": (cluster.postgres.members, "PostgreSQL servers"),
        "etcd": (cluster.etcd.members, "etcd members"),
        "load_balancer": (cluster.load_balancer.members, "load balancers"),
    }
    for part, (members, what) in parts.items():
        if members > hosts:
            yield (
                (part, "members"),
                (
                    f"{members} {what} need {members} hosts, and {there} in platform.hosts: two of"
                    f" a kind on one host would fail together. Add hosts, or set `members: {hosts}`"
                ),
            )


def modules_of(
    cluster: Cluster,
    stack: str,
    platform: Platform,
    *,
    watched: bool,
    placed: Mapping[str, str] = NOWHERE,
    named_timings: Collection[str] = (),
) -> dict[str, dict[str, Tree]]:
    """The modules of a cluster in the stack of that name, by key, in the order of their start.

    `placed` is the host of each machine that exists.
    """
    guests = Guests(cluster, platform, placed, named_timings)
    etcd = partial(_etcd, cluster, stack, guests, watched=watched)
    return {
        **{name: etcd(name) for name in guests.names("etcd")},
        **{name: _patroni(cluster, stack, name, guests) for name in guests.names("postgres")},
        **{name: _balancer(cluster, stack, name, guests) for name in guests.names("load_balancer")},
    }


def layout_of(cluster: Cluster, hosts: Hosts, placed: Mapping[str, str] = NOWHERE) -> Layout:
    """The members of each kind; `placed` is the host of each machine that exists."""
    return {
        part: layout.members(part, getattr(cluster, part).members, hosts, placed) for part in PARTS
    }


def aliases_of(cluster: Cluster, members: Layout | None = None) -> dict[TreePath, TreePath]:
    """For each module's path, the path of the cluster's part that it comes from."""
    parts = {part: layout.names(some) for part, some in (members or layout_of(cluster, {})).items()}
    aliases: dict[TreePath, TreePath] = {("modules",): ("cluster",)}
    for part, names in parts.items():
        for name in names:
            aliases["modules", name] = ("cluster", part)
            aliases["modules", name, part] = ("cluster", part)
    for name in parts["postgres"]:
        aliases["modules", name, "postgres", "params"] = ("cluster", "postgres", "parameters")
    return aliases


def origins(written: Tree, modules: dict[str, dict[str, Tree]]) -> dict[TreePath, TreePath]:
    """Where the file has those values of its cluster's modules that only the modules can check.

    These are parameters, and texts with references: they are found again by their text.
    """
    own = list(strings(written["cluster"], ("cluster",)))
    found: dict[TreePath, TreePath] = {}
    for path, text in strings(modules, ("modules",)):
        if same := [place for place, one in own if one == text]:
            found[path] = max(same, key=partial(_likeness, path))
    for path, one in walk(modules, ("modules",)):
        if path[2:-1] == ("postgres", "params"):
            found[path] = ("cluster", "postgres", "parameters", one["key"])
    return found


def _likeness(generated: TreePath, written: TreePath) -> int:
    """How many keys two paths share; the module `load-balancer-1` counts as `load_balancer`."""
    part = str(generated[1]).rpartition("-")[0].replace("-", "_")
    return len({part, *generated} & set(written))


def etcd_names(cluster: Cluster) -> list[str]:
    """`etcd-1`, ..."""
    return layout.names(layout_of(cluster, {})["etcd"])


def postgres_names(cluster: Cluster) -> list[str]:
    """`postgres-1`, ..."""
    return layout.names(layout_of(cluster, {})["postgres"])


def balancer_names(cluster: Cluster) -> list[str]:
    """`load-balancer-1`, ..."""
    return layout.names(layout_of(cluster, {})["load_balancer"])


def _password(name: str) -> str:
    return f"${{passwords.{name}}}"


def _output(module: str, output: str) -> str:
    return f"${{modules.{module}.{output}}}"


def _addresses(names: list[str]) -> list[Tree]:
    return [{"name": name, "ip": _output(name, "ip")} for name in names]


def _etcd(
    cluster: Cluster, stack: str, guests: Guests, name: str, *, watched: bool
) -> dict[str, Tree]:
    etcd, timings = cluster.etcd, cluster.timings.etcd
    names = guests.names("etcd")
    return {
        "source": "etcd-server",
        "name": name,
        "ca": stack,
        **guests.etcd(name),
        "etcd": {
            "auto_compaction_mode": etcd.auto_compaction_mode,
            "auto_compaction_retention": _retention(etcd.auto_compaction_retention),
            "space_quota": etcd.space_quota,
            "grpc_gateway_enabled": True,
            "client_cert_auth": True,
            "heartbeat_interval": timings.heartbeat_interval,
            "election_timeout": timings.election_timeout,
            "bcrypt_cost": etcd.bcrypt_cost,
        },
        "authentication_bootstrap": _authentication(
            stack, bootstrap=name == names[0], watched=watched
        ),
        "cluster": {
            "is_initializing": True,
            "initial_token": stack,
            "initial_members": _addresses(names),
        },
    }


def _authentication(stack: str, *, bootstrap: bool, watched: bool) -> dict[str, Tree]:
    access: dict[str, Tree] = {
        "bootstrap": bootstrap,
        "root_password": _password("etcd-root"),
    }
    if bootstrap:
        user = {"name": ETCD_USER, "password": _password("etcd-patroni")}
        patroni = {**user, "prefixes": [f"{NAMESPACE}{stack}/"]}
        access["users"] = [patroni, _sentinel(stack)] if watched else [patroni]
    return access


def _sentinel(stack: str) -> dict[str, Tree]:
    """The sentinel's user: it reads what Patroni writes, and may delete the leader's key."""
    return {
        "name": SENTINEL,
        "password": _password(SENTINEL_PASSWORD),
        "prefixes": [f"/pgstead/sentinel/{stack}/"],
        "read_prefixes": [f"{NAMESPACE}{stack}/"],
        "write_keys": [f"{NAMESPACE}{stack}/leader"],
    }


def _patroni(cluster: Cluster, stack: str, name: str, guests: Guests) -> dict[str, Tree]:
    names = guests.names("load_balancer")
    balancers = [_output(one, "ip") for one in names]
    if cluster.load_balancer.virtual_ip is not None:
        balancers.append(_output(names[0], "virtual_ip"))
    return {
        "source": "patroni-server",
        "name": name,
        "ca": stack,
        **guests.postgres(name),
        "certificate_names": [*balancers, *_host_names(cluster)],
        "postgres": _postgres(cluster, names),
        "etcd": {
            "endpoints": [_output(one, "endpoint") for one in guests.names("etcd")],
            "username": ETCD_USER,
            "password": _password("etcd-patroni"),
        },
        "patroni": {
            **_patroni_settings(cluster, stack, name),
            **guests.patroni(),
            **({"never_leads": True} if guests.member(name).never_leads else {}),
        },
        **_agent(cluster),
        **({"metrics": True} if cluster.load_balancer.metrics else {}),
    }


def _agent(cluster: Cluster) -> dict[str, Tree]:
    """What differs from the module's defaults."""
    found = cluster.postgres.agent.model_dump(exclude_defaults=True)
    found |= cluster.timings.model_dump(include={"stall"}, exclude_none=True)
    return {"agent": found} if found else {}


def _postgres(cluster: Cluster, balancers: list[str]) -> dict[str, Tree]:
    postgres = cluster.postgres
    settings: dict[str, Setting] = {**parameters_of(cluster), **postgres.parameters}
    tree: dict[str, Tree] = {"version": postgres.version} if postgres.version else {}
    tree |= postgres.model_dump(
        include={"locale", "tuning", "upgrade"}, exclude_unset=True, exclude_none=True
    )
    tree.setdefault("tuning", IF_NEW)
    tree |= {
        "params": [{"key": key, "value": values.text(value)} for key, value in settings.items()],
        "superuser_password": _password("superuser"),
        "replicator_password": _password("replication"),
        "rewind_password": _password("rewind"),
        "application": {
            **postgres.application.model_dump(),
            "password": _password("application"),
        },
    }
    if cluster.load_balancer.pooler is not None:
        tree["pooler_password"] = _password(POOLER_PASSWORD)
    if client := cluster.timings.client.model_dump(exclude_none=True):
        tree["client"] = client
    for key in ("allowed_networks", "pg_hba"):
        lines = getattr(postgres, key)
        if lines is not None:
            tree[key] = list(lines)
    if postgres.access:
        tree["access"] = [rule.model_dump(exclude_unset=True) for rule in postgres.access]
        tree["balancers"] = [_output(one, "ip") for one in balancers]
    if postgres.extensions:
        tree["extensions"] = list(postgres.extensions)
    for key in ("roles", "databases", "slots"):
        if declared := getattr(postgres, key):
            tree[key] = {name: _written(one) for name, one in declared.items()}
    return tree


def _written(declared: BaseModel) -> dict[str, Tree]:
    """What the stack file says, with references as they stand there."""
    given = declared.model_dump(exclude_unset=True, exclude_none=True)
    return {
        key: value.get_secret_value() if isinstance(value, SecretStr) else value
        for key, value in given.items()
    }


def parameters_of(cluster: Cluster) -> dict[str, Setting]:
    """The PostgreSQL parameters that the cluster's timings stand for."""
    timings = cluster.timings
    return {
        "tcp_keepalives_idle": timings.tcp.keepalives_idle,
        "tcp_keepalives_interval": timings.tcp.keepalives_interval,
        "tcp_keepalives_count": timings.tcp.keepalives_count,
        "tcp_user_timeout": timings.tcp.user_timeout,
        "wal_sender_timeout": _postgres_time(timings.wal_sender_timeout),
        "wal_receiver_timeout": _postgres_time(timings.wal_receiver_timeout),
        "wal_retrieve_retry_interval": _postgres_time(timings.wal_retrieve_retry_interval),
    }


def _postgres_time(duration: str) -> str:
    """PostgreSQL writes minutes as `min`; the other units are the same."""
    return f"{duration[:-1]}min" if duration.endswith("m") else duration


def _retention(kept: str | int) -> str:
    """Etcd reads time spans as Go does, without days."""
    text = str(kept)
    return f"{int(text[:-1]) * 24}h" if text[:-1].isdigit() and text.endswith("d") else text


def _patroni_settings(cluster: Cluster, stack: str, name: str) -> dict[str, Tree]:
    timings = cluster.timings
    return {
        "scope": stack,
        "namespace": NAMESPACE,
        "name": name,
        "ttl": timings.ttl,
        "loop_wait": timings.loop_wait,
        "retry_timeout": timings.retry_timeout,
        "master_start_timeout": timings.primary_start_timeout,
        "master_stop_timeout": timings.primary_stop_timeout,
        "failsafe_mode": timings.failsafe_mode,
        **_watchdog(timings),
        "use_pg_rewind": cluster.postgres.use_pg_rewind,
        **_replication(cluster),
        "bootstrap_without_sync": True,
    }


def _watchdog(timings: Timings) -> dict[str, Tree]:
    """What the file says: the module fits a margin that it leaves open."""
    given = timings.watchdog.model_dump(exclude_unset=True)
    return {f"watchdog_{key}": value for key, value in given.items()}


def _replication(cluster: Cluster) -> dict[str, Tree]:
    postgres = cluster.postgres
    synchronous = postgres.replication
    if synchronous is None:
        lag = postgres.maximum_lag_on_failover
        lag = DEFAULT_LAG if lag is None else lag
        return {"is_synchronous": False, "asynchronous_settings": {"maximum_lag_on_failover": lag}}
    return {
        "is_synchronous": True,
        "synchronous_settings": {
            "strict": synchronous.strict,
            "synchronous_node_count": synchronous.node_count,
            "mode": synchronous.mode,
        },
    }


def _balancer(cluster: Cluster, stack: str, name: str, guests: Guests) -> dict[str, Tree]:
    virtual_ip = cluster.load_balancer.virtual_ip
    return {
        "source": "postgres-load-balancer",
        "name": name,
        "ca": stack,
        **guests.balancer(name),
        **({"virtual_ip": virtual_ip} if virtual_ip is not None else {}),
        **_pooler(cluster),
        "haproxy": {
            "members": _addresses(guests.names("postgres")),
            **_times(cluster),
            "max_connections": _sessions(cluster),
            **_endpoints(cluster.load_balancer, shares_host=guests.platform.kind in SHARING),
            **_metrics(cluster, guests.names("etcd")),
        },
    }


def _metrics(cluster: Cluster, etcd: list[str]) -> dict[str, Tree]:
    metrics = cluster.load_balancer.metrics
    if metrics is None:
        return {}
    members = _addresses(etcd)
    password = _password(METRICS_PASSWORD)
    return {"metrics": {**metrics.model_dump(), "password": password, "etcd": members}}


def _host_names(cluster: Cluster) -> list[Tree]:
    """The host names in the certificates that clients verify.

    Before 8.23.1, node's pg looks for localhost when its host is an address.
    """
    return [*cluster.postgres.names, "localhost"]


def _pooler(cluster: Cluster) -> dict[str, Tree]:
    pooler = cluster.load_balancer.pooler
    if pooler is None:
        return {}
    names = {"certificate_names": _host_names(cluster)}
    given = pooler.model_dump(exclude_none=True)
    return {"pooler": {**given, **names, "password": _password(POOLER_PASSWORD)}}


def _times(cluster: Cluster) -> dict[str, Tree]:
    timings = cluster.timings
    checks = timings.checks.model_dump(exclude={"timeout"})
    timeouts = {
        "connect": timings.connect,
        "check": timings.checks.timeout,
        "idle": timings.idle,
    }
    times: dict[str, Tree] = {"timeouts": timeouts, "checks": checks}
    if timings.balancer_tcp != BalancerTcpTimings():
        times["tcp"] = timings.balancer_tcp.model_dump()
    return times


def _sessions(cluster: Cluster) -> int:
    """More than the servers accept: HAProxy would let one too many wait without an error."""
    balancer, postgres = cluster.load_balancer, cluster.postgres
    if balancer.max_connections is not None:
        return balancer.max_connections
    servers = postgres.members if balancer.read_only.enabled else 1
    needed = servers * connections_of(postgres.parameters.items()) + SPARE_SESSIONS
    return max(SESSIONS, needed)


def connections_of(parameters: Iterable[tuple[str, object]]) -> int:
    """How many sessions a PostgreSQL server with these parameters takes."""
    value = given_connections(parameters)
    return int(value) if value.isdecimal() else DEFAULT_CONNECTIONS


def _endpoints(balancer: LoadBalancer, *, shares_host: bool) -> dict[str, Tree]:
    """What a load balancer serves.

    Its usual ports are those of the servers behind it, unless they listen on the same host.
    """
    primary, read_only, api = POSTGRES_PORT, READ_ONLY_PORT, API_PORT
    if shares_host:
        primary, read_only, api = 5000, 5001, 4444
    return {
        **({} if balancer.allow_from is None else {"allow_from": list(balancer.allow_from)}),
        "port": balancer.port or primary,
        "read_only": {"port": read_only, **balancer.read_only.model_dump(exclude_none=True)},
        "api": {"port": api, **balancer.api.model_dump(exclude_none=True)},
        "statistics": balancer.statistics.model_dump(),
    }


def _ports(balancer: LoadBalancer, *, shares_host: bool) -> Iterator[tuple[TreePath, int]]:
    """The ports that a load balancer serves, each with the path of its key."""
    endpoints = _endpoints(balancer, shares_host=shares_host)
    yield ("port",), endpoints["port"]
    for key in ("read_only", "api", "statistics"):
        if endpoints[key]["enabled"]:
            yield (key, "port"), endpoints[key]["port"]
    for key, part in (("pooler", balancer.pooler), ("metrics", balancer.metrics)):
        if part is not None:
            yield (key, "port"), part.port


def port_conflicts(balancer: LoadBalancer, *, shares_host: bool) -> Iterator[Finding]:
    """Ports of a load balancer that are used twice on its host."""
    taken = dict(_SERVERS) if shares_host else {}
    if shares_host and balancer.metrics is not None:
        taken[NUMBERS_PORT] = "PostgreSQL's metrics'"
    for path, port in _ports(balancer, shares_host=shares_host):
        if port in taken:
            yield path, f"{port} is already {taken[port]} port"
        taken.setdefault(port, "the primary's" if path == ("port",) else f"{path[0]}'s")


def ports_per_host(cluster: Cluster | None, runs: tuple[Part, ...] = PARTS) -> list[int]:
    """The ports that a host serves which has one of each of those kinds of machine."""
    if cluster is None:
        return list(_SERVERS)
    balancer = cluster.load_balancer
    ports = {
        "etcd": [ETCD_PORT, 2380],
        "postgres": [POSTGRES_PORT, API_PORT, *([NUMBERS_PORT] if balancer.metrics else [])],
        "load_balancer": [port for _, port in _ports(balancer, shares_host=True)],
    }
    return [port for part in PARTS if part in runs for port in ports[part]]


def with_passwords(
    given: dict[str, Password],
    generated: Password,
    *,
    watched: bool,
    pooled: bool = False,
    monitored: bool = False,
) -> dict[str, Password]:
    """The passwords of a cluster, then those that only the stack file names."""
    names: tuple[str, ...] = (*PASSWORDS, SENTINEL_PASSWORD) if watched else PASSWORDS
    names = (*names, POOLER_PASSWORD) if pooled else names
    names = (*names, METRICS_PASSWORD) if monitored else names
    return dict.fromkeys(names, generated) | given


def with_authority(
    given: dict[str, CertificateAuthority], stack: str
) -> dict[str, CertificateAuthority]:
    """The authority of a cluster, which has the stack's name, and those that are given."""
    return {stack: CertificateAuthority(), **given}


_GIB = 1024**3
_POSTGRES_DATA = 20
_ZONES = "availability_zones"


@dataclass(frozen=True)
class Guests:
    """What a cluster says about its machines, as variables of its modules.

    On libvirt hosts everything is written out, defaults too. Elsewhere only what the stack file
    gives is, so that modules can warn that it has no effect; in a cloud, sizes of data disks as
    well.
    """

    cluster: Cluster
    platform: Platform
    placed: Mapping[str, str] = field(default_factory=dict)
    """The host of each machine that exists."""
    named_timings: Collection[str] = ()
    """The timings that are the file's own, and not a default or a target's."""

    @cached_property
    def _layout(self) -> Layout:
        return layout_of(self.cluster, hosts_of(self.platform), self.placed)

    def names(self, part: Part) -> list[str]:
        """The names of the members of a kind."""
        return layout.names(self._layout[part])

    def member(self, name: str) -> Member:
        """The member of that name."""
        found = (one for some in self._layout.values() for one in some if one.name == name)
        return next(found, Member(name))

    def etcd(self, name: str) -> dict[str, Tree]:
        """Of an etcd member. Its disk has room for two copies of the data, for defragmenting."""
        etcd = self.cluster.etcd
        room = 2 * -(-etcd.space_quota // _GIB) + 2
        found = {**self._sizes(name, etcd.machine, room), **self._alike()}
        if etcd.download is not None:
            found["etcd_download"] = etcd.download.model_dump()
        return found

    def postgres(self, name: str) -> dict[str, Tree]:
        """Of a PostgreSQL server."""
        postgres = self.cluster.postgres
        names = ("patroni_install", "package_source", "patroni_version")
        return {
            **self._sizes(name, postgres.machine, _POSTGRES_DATA),
            **self._alike(),
            **self._written(postgres, *names),
        }

    def patroni(self) -> dict[str, Tree]:
        """Of a PostgreSQL server's Patroni.

        Data that is copied without syncing is synced at the end by a command in the machine: where
        pgstead cannot run one, it is synced all along.
        """
        found = self._written(self.cluster.postgres, "watchdog")
        if (
            self.platform.kind not in ("local", "hosts")
            and "retry_timeout" not in self.named_timings
        ):
            found["lower_retry_timeout"] = True
            if "ttl" not in self.named_timings and not seconds_of(self.cluster.timings.target):
                found["raise_ttl"] = True
        if is_unreachable(self.platform):
            found["bootstrap_without_sync"] = False
        return found

    def balancer(self, name: str) -> dict[str, Tree]:
        """Of a load balancer."""
        return {**self._sizes(name, self.cluster.load_balancer.machine), **self._alike()}

    def _sizes(self, name: str, given: Sizes, data: int = 0) -> dict[str, Tree]:
        found = self._written(given, *(type(given).model_fields.keys() - {_ZONES}))
        found |= _zone(name, given.availability_zones)
        if (host := self.member(name).host) is not None:
            found["host"] = host
        platform = self.platform
        if isinstance(platform, LibvirtPlatform):
            found["os_size"] = os_size(given, platform.os_size)
        if isinstance(platform, LibvirtPlatform | OpenStackPlatform) and isinstance(
            given, EtcdMachine | PostgresMachine
        ):
            found["data_size"] = data_size(given, platform.data_size, data)
        return found

    def _alike(self) -> dict[str, Tree]:
        machines = self.cluster.machines
        return self._written(machines, *type(machines).model_fields)

    def _written(self, model: BaseModel, *names: str) -> dict[str, Tree]:
        everything = isinstance(self.platform, LibvirtPlatform)
        wanted = {name for name in names if everything or name in model.model_fields_set}
        return model.model_dump(include=wanted, exclude_none=True, mode="json")


def _zone(name: str, zones: tuple[str, ...]) -> dict[str, Tree]:
    """The zone of a machine, by the number that its name ends in."""
    number = int(name.rpartition("-")[2])
    return {"availability_zone": zones[(number - 1) % len(zones)]} if zones else {}
