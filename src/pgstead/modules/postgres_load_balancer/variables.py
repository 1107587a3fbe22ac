"""The variables of a load balancer, with the names and defaults of the Terraform module."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from pgstead.membership import API_PORT, POSTGRES_PORT, READ_ONLY_PORT, STATISTICS_PORT
from pgstead.modules.logs.fluentd import Fluentd
from pgstead.modules.parts.certificates import YEAR
from pgstead.modules.parts.containers import ContainerRegistry, Image, Runtime, require_encrypted
from pgstead.modules.parts.guest import MachineVariables
from pgstead.modules.parts.model import AnyAddress, Blank, HostName, Hours, Many, Network, problem
from pgstead.spec import Line, Model, Port, Secret, VirtualIp, cluster
from pgstead.spec.models import PoolerPassword, checked_by, same_as
from pgstead.spec.virtual import Address
from pgstead.timings.settings import Balancer
from pgstead.timings.table import LONGEST_IDLE, meaning, reads, seconds

Duration = Annotated[str, checked_by(seconds)]


class Member(Model):
    """A member of the Patroni cluster."""

    name: HostName = Field(description="Name of the member.")
    ip: AnyAddress = Field(description="Address of the member.")


class PatroniClient(Model):
    """The certificate for Patroni's API, and the authority that signs it unless `ca` does."""

    ca_key: Secret | None = Field(
        default=None, description="Private key of your own authority, in PEM; instead of `ca`."
    )
    ca_certificate: str | None = Field(
        default=None, description="Certificate of that authority, in PEM."
    )
    certificate_validity_period: Hours = Field(
        default=YEAR, description="How long the certificate is valid, in hours."
    )
    certificate_early_renewal_period: Hours = Field(
        default=30 * 24, description="How long before its end it is renewed, in hours."
    )

    @model_validator(mode="after")
    def _whole(self) -> Self:
        if (self.ca_key is None) != (self.ca_certificate is None):
            raise ValueError("give both of ca_key and ca_certificate, or the module's `ca` instead")
        return self


class Timeouts(Model):
    """How long HAProxy waits."""

    connect: Duration = Field(default="15s", description=meaning("balancer.connect"))
    check: Duration = Field(default="15s", description=meaning("balancer.check_timeout"))
    idle: Duration = Field(default=LONGEST_IDLE, description=meaning("balancer.idle"))


class Checks(Model):
    """Health checks of the members."""

    inter: Duration = Field(default="1s", description=meaning("balancer.inter"))
    fastinter: Duration | None = Field(default=None, description=meaning("balancer.fastinter"))
    downinter: Duration | None = Field(default=None, description=meaning("balancer.downinter"))
    fall: int = Field(default=1, ge=1, description=meaning("balancer.fall"))
    rise: int = Field(default=1, ge=1, description=meaning("balancer.rise"))
    shutdown_sessions_on_marked_down: bool = Field(
        default=False, description=meaning("balancer.shutdown_sessions")
    )


class Tcp(Model):
    """How fast the load balancer notices a client or member whose machine is gone."""

    keepalives_idle: int = Field(default=5, ge=1, description=meaning("balancer.keepalives_idle"))
    keepalives_interval: int = Field(
        default=1, ge=1, description=meaning("balancer.keepalives_interval")
    )
    keepalives_count: int = Field(default=3, ge=1, description=meaning("balancer.keepalives_count"))
    user_timeout: int = Field(default=0, ge=0, description=meaning("balancer.tcp_user_timeout"))


class ReadOnly(Model):
    """The endpoint for reading from standbys."""

    enabled: bool = Field(default=False, description="Whether it is served.")
    port: Port = Field(default=READ_ONLY_PORT, description="Port of the endpoint.")
    fallback: Literal["none", "primary"] = same_as(cluster.ReadOnly, "fallback")
    maximum_lag: Line | None = same_as(
        cluster.ReadOnly, "maximum_lag", pattern=r"^\d+ ?([kMGT]?B)?$"
    )


class Api(Model):
    """The primary's Patroni API."""

    enabled: bool = Field(default=True, description="Whether it is served.")
    port: Port = Field(default=API_PORT, description="Port of the endpoint.")


class Statistics(Model):
    """HAProxy's statistics, a page and CSV, over TLS with a client certificate."""

    enabled: bool = Field(default=False, description="Whether they are served.")
    port: Port = Field(default=STATISTICS_PORT, description="Port of the page.")


class MetricsWithPassword(cluster.Metrics):
    """Everything that Prometheus wants to know, for one password."""

    password: Secret = Field(description="The password of the user prometheus.")
    etcd: Many[Member] = Field(default=(), description="The etcd members, which are asked, too.")


class HAProxy(Model):
    """HAProxy's configuration."""

    members: Many[Member] = Field(
        default=(), description="Members of the cluster, instead of postgres_domain."
    )
    postgres_nodes_max_count: int | None = Field(
        default=None,
        ge=1,
        description="Maximum number of members that postgres_domain may resolve to.",
    )
    postgres_nameserver_ips: Many[Address] = Field(
        default=(), description="Name servers that resolve postgres_domain."
    )
    postgres_domain: Line | None = Field(
        default=None,
        pattern=r"^[A-Za-z0-9._-]+$",
        description="Domain name that resolves to all members.",
    )
    patroni_client: PatroniClient | None = Field(
        default=None,
        description=(
            "The certificate that Patroni's API accepts. With `ca`, a period that is not given"
            " here is the module's."
        ),
    )
    timeouts: Timeouts = Field(default_factory=Timeouts, description="How long HAProxy waits.")
    checks: Checks = Field(default_factory=Checks, description="Health checks of the members.")
    tcp: Tcp = Field(
        default_factory=Tcp,
        description="How fast the load balancer notices a machine that is gone.",
    )
    max_connections: int = Field(
        default=1000, ge=1, description="Maximum number of sessions on each port for clients."
    )
    allow_from: Many[Network] = Field(
        default=(), description="Networks whose clients may connect, to any port. By default any."
    )
    port: Port = Field(default=POSTGRES_PORT, description="Port that leads to the primary.")
    read_only: ReadOnly = Field(
        default_factory=ReadOnly, description="The endpoint for reading from standbys."
    )
    api: Api = Field(default_factory=Api, description="The primary's Patroni API.")
    statistics: Statistics = Field(default_factory=Statistics, description="HAProxy's statistics.")

    metrics: MetricsWithPassword | None = Field(
        default=None,
        description=(
            "Metrics of HAProxy, the `members`, which need `metrics: true`, and of etcd. By default"
            " none."
        ),
    )

    @property
    def ports(self) -> dict[str, int]:
        """Those that it serves, by endpoint."""
        parts = {name: getattr(self, name) for name in ("read_only", "api", "statistics")}
        used = {"primary": self.port}
        used |= {name: part.port for name, part in parts.items() if part.enabled}
        return used | ({"metrics": self.metrics.port} if self.metrics else {})

    @property
    def timings(self) -> Balancer:
        """Its timings; HAProxy uses `inter` for the pauses that are left out."""
        found = reads("balancer", self, module=True)
        pauses = {name: found[name] or found["inter"] for name in ("fastinter", "downinter")}
        return Balancer(**found | pauses)

    @model_validator(mode="after")
    def _members_are_known(self) -> Self:
        if bool(self.members) == (self.postgres_domain is not None):
            raise ValueError("give one of haproxy.members and haproxy.postgres_domain")
        dns = self.postgres_nodes_max_count, self.postgres_nameserver_ips
        if self.postgres_domain is not None and not all(dns):
            raise ValueError(
                "haproxy.postgres_domain needs haproxy.postgres_nodes_max_count and"
                " haproxy.postgres_nameserver_ips"
            )
        names = [member.name for member in self.members]
        if len(set(names)) != len(names):
            raise ValueError("haproxy.members names a member twice")
        return self

    @model_validator(mode="after")
    def _ports_differ(self) -> Self:
        owners: dict[int, str] = {}
        for name, port in self.ports.items():
            if owners.setdefault(port, name) != name:
                raise ValueError(f"haproxy.{name}.port {port} is used twice")
        return self


class PoolerWithPassword(cluster.Pooler):
    """A connection pooler, PgBouncer, in front of HAProxy."""

    password: PoolerPassword = Field(
        description="Password of its role, postgres.pooler_password of the members."
    )
    certificate_names: Many[Line] = Field(
        default=(), description="More names and addresses for its certificate."
    )


class PostgresLoadBalancer(MachineVariables):
    """Variables of the module `postgres-load-balancer`."""

    source: Literal["postgres-load-balancer", "kvm-postgres-load-balancer"] = Field(
        default="postgres-load-balancer", description="The module."
    )
    haproxy: HAProxy = Field(description="HAProxy's configuration.")
    virtual_ip: VirtualIp | None = Field(
        default=None,
        description=(
            "A free address, e.g. 10.0.0.100, that one of the load balancers with the same"
            " `virtual_ip` holds, and another takes over if that fails. It may have a prefix"
            " length. Not on the platforms local and openstack."
        ),
    )
    pooler: PoolerWithPassword | None = Field(
        default=None, description="A connection pooler, PgBouncer, in front of HAProxy."
    )
    container_registry: ContainerRegistry = Field(
        default_factory=ContainerRegistry,
        description="Registry of HAProxy's image. If it is given, HAProxy runs in a container.",
    )
    haproxy_image: Annotated[Image | None, Blank] = Field(
        default=None,
        description=(
            "Image of HAProxy, to run it in a container; haproxy:3.0 if only a"
            " container_registry is given. Not on the platform local."
        ),
    )
    container_runtime: Runtime = Field(
        default="podman", description="Program that runs the container. Not on the platform local."
    )
    fluentd: Fluentd = Field(
        default_factory=Fluentd, description="Log forwarding by fluentd. Not on the platform local."
    )

    @property
    def virtual_address(self) -> str | None:
        """The virtual address without its prefix length."""
        return None if self.virtual_ip is None else self.virtual_ip.partition("/")[0]

    @property
    def wants_container(self) -> bool:
        """Whether HAProxy runs in a container."""
        return self.haproxy_image is not None or self.container_registry.url is not None

    @model_validator(mode="after")
    def _registry_is_encrypted_for_docker(self) -> Self:
        require_encrypted(self.container_runtime, self.container_registry)
        return self

    @model_validator(mode="after")
    def _pooler_has_a_port_of_its_own(self) -> Self:
        if (pooler := self.pooler) is not None and pooler.port in self.haproxy.ports.values():
            raise problem(f"{pooler.port} is HAProxy's already", "pooler", "port")
        return self

    @model_validator(mode="after")
    def _one_source_of_certificates(self) -> Self:
        client = self.haproxy.patroni_client
        if (self.ca is None) == (client is None or client.ca_key is None):
            raise ValueError("give one of `ca` and haproxy.patroni_client.ca_key")
        return self
