"""The variables of an etcd member, with the names and defaults of the Terraform module."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, model_validator

from pgstead.modules.logs.fluentbit import EtcdFluentBit
from pgstead.modules.logs.fluentbit_dynamic import DynamicConfiguration
from pgstead.modules.parts.guest import DataMachineVariables
from pgstead.modules.parts.model import AnyAddress, Blank, HostName, Many, problem
from pgstead.spec import Line, Model, Secret, cluster
from pgstead.spec.machines import Download
from pgstead.spec.models import same_as
from pgstead.timings.rules import LEAST_HEARTBEATS
from pgstead.timings.table import meaning


def _release(text: str | None) -> str | None:
    return text if text is None or text.startswith("v") else f"v{text}"


EtcdVersion = Annotated[
    Annotated[str, Field(pattern=r"^v?\d+\.\d+\.\d+$")] | None, Blank, AfterValidator(_release)
]
"""A release of etcd, e.g. v3.4.15; an empty text is none."""


class Etcd(Model):
    """Settings of etcd itself; the same on every member of a cluster."""

    auto_compaction_mode: Literal["periodic", "revision"] = Field(
        default="revision", description="Unit of auto_compaction_retention: time, or revisions."
    )
    auto_compaction_retention: Line | int = Field(
        default="1000",
        description=(
            "How much history etcd keeps: a time span such as 1h, or a number of revisions."
        ),
    )
    space_quota: int = same_as(cluster.Etcd, "space_quota", gt=0)
    grpc_gateway_enabled: bool = Field(
        default=False,
        description=(
            "Whether to serve the JSON interface, which Patroni uses. With"
            " client_cert_auth, it needs client certificates without a common name. If"
            " a member sets up authentication, all members serve it, since pgstead"
            " needs it."
        ),
    )
    client_cert_auth: bool = Field(
        default=True, description="Whether clients must show a certificate of the authority."
    )
    heartbeat_interval: int = Field(
        default=100, gt=0, description=meaning("etcd.heartbeat_interval")
    )
    election_timeout: int = Field(
        default=1000, gt=0, le=50_000, description=meaning("etcd.election_timeout")
    )
    bcrypt_cost: int = Field(
        default=10,
        ge=4,
        le=31,
        description=(
            "Cost of hashing the passwords of etcd's users; each step doubles the"
            " processor time of a login. 4 is enough for long random passwords."
        ),
    )

    @model_validator(mode="after")
    def _timeouts_fit(self) -> Self:
        if self.election_timeout < LEAST_HEARTBEATS * self.heartbeat_interval:
            raise ValueError(
                f"election_timeout {self.election_timeout} ms is less than five times"
                f" heartbeat_interval {self.heartbeat_interval} ms, which etcd refuses"
            )
        return self


class User(Model):
    """An etcd user of the cluster, confined to key prefixes."""

    name: Line = Field(min_length=1, description="Name of the user.")
    password: Secret = Field(description="Password of the user.")
    prefixes: Many[Line] = Field(
        default=(), description="Key prefixes that the user may read and write."
    )
    read_prefixes: Many[Line] = Field(
        default=(), description="Key prefixes that the user may only read."
    )
    write_keys: Many[Line] = Field(default=(), description="Single keys that the user may write.")


class Authentication(Model):
    """Who may use the cluster; given on one member, for all of them."""

    bootstrap: bool = Field(
        default=False,
        description=(
            "Whether pgstead sets up authentication through this member; true on one member only."
        ),
    )
    root_password: Secret | None = Field(
        default=None,
        description="Password of the user root; with client_cert_auth, root needs none.",
    )
    users: Many[User] = Field(default=(), description="Further users.")


class InitialMember(Model):
    """A member that is there from the start."""

    name: HostName = Field(
        description="Name of the member: its module's `name`, without a namespace."
    )
    ip: AnyAddress = Field(description="Address of the member.")


class Cluster(Model):
    """The cluster that the member belongs to."""

    is_initializing: bool = Field(
        default=True, description="Whether the cluster is created together with this member."
    )
    initial_token: Line = Field(
        default="etcd-cluster", min_length=1, description="Unique token of the cluster."
    )
    initial_members: Many[InitialMember] = Field(
        min_length=1, description="Members of the cluster when this member first starts."
    )


class Tls(Model):
    """Certificates that you provide."""

    ca_cert: str = Field(description="Certificate of the authority of members and clients, in PEM.")
    server_cert: str = Field(
        description=(
            "Certificate for both server and client authentication, valid for the"
            " member's address and 127.0.0.1, in PEM."
        )
    )
    server_key: Secret = Field(description="Private key of server_cert, in PEM.")


class EtcdServer(DataMachineVariables):
    """Variables of the module `etcd-server`."""

    source: Literal["etcd-server", "kvm-etcd-server"] = Field(
        default="etcd-server", description="The module."
    )
    etcd: Etcd = Field(default_factory=Etcd, description="Settings of etcd.")
    authentication_bootstrap: Authentication = Field(
        default_factory=Authentication, description="Users of the cluster."
    )
    cluster: Cluster = Field(description="The cluster that the member belongs to.")
    tls: Tls | None = Field(default=None, description="Your own certificates, instead of `ca`.")
    etcd_version: EtcdVersion = Field(
        default=None,
        description=(
            "Release of etcd to install from GitHub instead of packages, e.g. v3.5.21."
            " Not on the platform local."
        ),
    )
    etcd_download: Download | None = Field(
        default=None,
        description=(
            "An archive of etcd to install instead of packages. Not on the platform local."
        ),
    )
    fluentbit: EtcdFluentBit = Field(
        default_factory=EtcdFluentBit,
        description="Log forwarding by fluent-bit. Not on the platform local.",
    )
    fluentbit_dynamic_config: DynamicConfiguration = Field(
        default_factory=DynamicConfiguration,
        description=(
            "Configuration of fluent-bit that is fetched from etcd or git, and kept up to date."
        ),
    )

    @property
    def common_name(self) -> str:
        """The common name of the member's certificate."""
        return self.name

    @model_validator(mode="after")
    def _one_source_of_certificates(self) -> Self:
        if (self.ca is None) == (self.tls is None):
            raise ValueError("give one of `ca`, which issues certificates, and `tls`")
        return self

    @model_validator(mode="after")
    def _one_source_of_programs(self) -> Self:
        if self.etcd_version is not None and self.etcd_download is not None:
            raise problem("cannot be used together with etcd_download", "etcd_version")
        return self

    @model_validator(mode="after")
    def _logs_can_be_sent(self) -> Self:
        self.fluentbit.check(self.fluentbit_dynamic_config)
        return self

    @model_validator(mode="after")
    def _is_a_member(self) -> Self:
        names = [member.name for member in self.cluster.initial_members]
        if len(set(names)) != len(names):
            raise ValueError("cluster.initial_members names a member twice")
        if self.cluster.is_initializing and self.name not in names:
            raise ValueError(f"cluster.initial_members lacks this member, {self.name!r}")
        return self

    @model_validator(mode="after")
    def _root_can_log_in(self) -> Self:
        bootstrap = self.authentication_bootstrap
        if bootstrap.bootstrap and not self.etcd.client_cert_auth and not bootstrap.root_password:
            raise ValueError(
                "authentication_bootstrap.root_password is needed without etcd.client_cert_auth"
            )
        return self
