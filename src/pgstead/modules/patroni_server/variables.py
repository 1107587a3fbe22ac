"""The variables of a Patroni member, with the names and defaults of the Terraform module.

Where that has no default, it is the one of its example.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Literal, Self

from pydantic import BeforeValidator, Field, ValidationInfo, model_validator

from pgstead.certificates import read
from pgstead.errors import SpecError
from pgstead.membership import POOLER
from pgstead.modules.logs.fluentbit import PatroniFluentBit
from pgstead.modules.logs.fluentbit_dynamic import DynamicConfiguration
from pgstead.modules.parts.guest import DataMachineVariables
from pgstead.modules.parts.model import AnyAddress, Many, MaybeLine, Network, problem
from pgstead.spec import Line, Locale, Model, PostgresName, Problems, Secret, Version, cluster
from pgstead.spec.access import AccessRule
from pgstead.spec.cluster import ACTIVITY
from pgstead.spec.databases import Databases, Roles, Slots, refusals
from pgstead.spec.machines import PackageSource, PatroniInstall, Watchdog
from pgstead.spec.models import OwnPassword, RolePassword, same_as
from pgstead.spec.parameters.known import refusal
from pgstead.spec.parameters.lists import as_meant
from pgstead.spec.tuning import IF_NEW, MEANING, MembersTuning
from pgstead.timings import settings as plain
from pgstead.timings.settings import WatchdogMode
from pgstead.timings.table import meaning, reads
from pgstead.timings.targets import stall_for

OLDEST = 4
"""The oldest major version of Patroni that is supported."""


def _one_text(value: object, info: ValidationInfo) -> object:
    return as_meant(info.data.get("key", ""), value)


class Parameter(Model):
    """A PostgreSQL parameter, kept in the cluster's dynamic configuration."""

    key: str = Field(pattern=r"^[A-Za-z_][A-Za-z0-9_.$]*$", description="Name, e.g. work_mem.")
    value: Annotated[
        Line | bool | int | float,
        BeforeValidator(
            _one_text, json_schema_input_type=Line | bool | int | float | Many[Line | int | float]
        ),
    ] = Field(description="Value, e.g. 4MB; a list where PostgreSQL takes one.")


class Application(Model):
    """A role and a database for an application."""

    role: PostgresName = Field(description="Login role of the application.")
    database: PostgresName = Field(description="Database that it owns.")
    password: RolePassword = Field(description="Password of the role.")


class Client(Model):
    """What `pgstead dsn` adds to connection strings; libpq decides about the rest."""

    connect_timeout: int | None = Field(
        default=None, ge=2, description=meaning("client.connect_timeout")
    )
    keepalives_idle: int | None = Field(
        default=None, ge=1, description=meaning("client.keepalives_idle")
    )
    keepalives_interval: int | None = Field(
        default=None, ge=1, description=meaning("client.keepalives_interval")
    )
    keepalives_count: int | None = Field(
        default=None, ge=1, description=meaning("client.keepalives_count")
    )
    user_timeout: int | None = Field(
        default=None, ge=0, description=meaning("client.tcp_user_timeout")
    )

    @property
    def options(self) -> tuple[tuple[str, str], ...]:
        """The parameters of libpq (PostgreSQL manual, 34.1.2) and their values."""
        given = self.model_dump(exclude_none=True)
        return tuple(
            ("tcp_user_timeout" if key == "user_timeout" else key, str(value))
            for key, value in given.items()
        )


class Postgres(Model):
    """PostgreSQL of the cluster; the same on every member, but for the certificate."""

    version: Version | None = Field(
        default=None,
        description=(
            "Major version, e.g. 15. By default the newest one available when the"
            " cluster is created. `pgstead upgrade` takes the data to a higher one."
        ),
    )
    locale: Locale | None = Field(
        default=None,
        description=(
            "Locale of all databases: one of the system, e.g. de_DE.UTF-8, or since"
            " PostgreSQL 15 one of ICU's, e.g. icu:de. By default C.UTF-8, which sorts"
            " by code point. It cannot be changed later."
        ),
    )
    params: Many[Parameter] = Field(
        default=(),
        description="Parameters of the whole cluster, except those that pgstead or Patroni sets.",
    )
    tuning: MembersTuning | None = Field(
        default=None,
        description=(
            f"{MEANING} {IF_NEW}: auto for a new cluster, else as it was. By default as it was; at"
            " first off."
        ),
    )
    superuser_password: OwnPassword = Field(description="Password of the superuser postgres.")
    replicator_password: OwnPassword = Field(
        description="Password of the replication role replicator."
    )
    rewind_password: OwnPassword | None = Field(
        default=None,
        description=(
            "Password of the role rewind, which pg_rewind uses if the superuser cannot log in."
        ),
    )
    pooler_password: OwnPassword | None = Field(
        default=None,
        description=(
            "Password of the role pgbouncer, for connection poolers of load balancers; without one,"
            " there is no such role."
        ),
    )
    application: Application | None = Field(
        default=None, description="A role and a database for an application."
    )
    roles: Roles = Field(
        default={},
        description="More roles, by name. One that leaves the file stays on the servers.",
    )
    extensions: Many[PostgresName] = same_as(cluster.Postgres, "extensions")
    databases: Databases = Field(
        default={},
        description=(
            "More databases, by name, or more about the application's. One that leaves the file"
            " stays on the servers."
        ),
    )
    slots: Slots = same_as(cluster.Postgres, "slots")
    upgrade: cluster.Upgrade = same_as(cluster.Postgres, "upgrade")
    client: Client = Field(
        default_factory=Client, description="What `pgstead dsn` adds to connection strings."
    )
    pg_hba: Many[Line] = Field(
        default=(),
        description=(
            "Lines of pg_hba.conf that replace the default ones. pgstead puts the"
            " lines that Patroni, the standbys and pgstead itself need before them;"
            " the first match counts."
        ),
    )
    access: Many[AccessRule] = same_as(cluster.Postgres, "access")
    balancers: Many[AnyAddress] = Field(
        default=(),
        description="Addresses of the load balancers, whose clients `access` lets in as well.",
    )
    allowed_networks: Many[Network] | None = Field(
        default=None,
        description=(
            "Networks that may log in. By default any address; on the platform local,"
            " 127.0.0.0/8. Members of the cluster can always reach each other."
        ),
    )
    ca_certificate: str | None = Field(
        default=None, description="Certificate of the authority of server_certificate, in PEM."
    )
    server_certificate: str | None = Field(
        default=None,
        description=(
            "Your own certificate for PostgreSQL and Patroni's API, instead of `ca`, in PEM."
        ),
    )
    server_key: Secret | None = Field(
        default=None, description="Private key of server_certificate, in PEM."
    )

    @property
    def is_tuned(self) -> bool:
        """Whether its settings are sized (`modules.tuning`)."""
        return self.tuning not in (None, "off", IF_NEW)

    @property
    def given_parameters(self) -> dict[str, object]:
        """`params` by their names in lower case."""
        return {parameter.key.lower(): parameter.value for parameter in self.params}

    def params_with(self, values: Mapping[str, str]) -> tuple[Parameter, ...]:
        """`params` with these values. New ones come last, so that the others keep their places."""
        new = dict(values)
        own = [
            parameter.model_copy(update={"value": new.pop(parameter.key.lower(), parameter.value)})
            for parameter in self.params
        ]
        return (*own, *(Parameter(key=name, value=value) for name, value in new.items()))

    @model_validator(mode="after")
    def _names_are_free(self) -> Self:
        name = self.application.role if self.application else None
        if found := tuple(refusals(self.roles, self.databases, (*cluster.OWN_ROLES, POOLER), name)):
            raise Problems(found)
        if name in self.roles and self.roles[name].generation > 1:
            words = "has no use: the password of this role is `application.password`"
            raise Problems([(("roles", name, "generation"), words)])
        return self

    @model_validator(mode="after")
    def _parameters_are_the_users(self) -> Self:
        seen: set[str] = set()
        for parameter in self.params:
            name = parameter.key.lower()
            wrong = refusal(name, parameter.value, patroni=True)
            if wrong or name in seen:
                raise problem(wrong or f"{name} is given twice", "params")
            seen.add(name)
        return self


class Etcd(Model):
    """The etcd cluster that holds Patroni's state."""

    endpoints: Many[Annotated[str, Field(pattern=r"^([^\s:,]+|\[[0-9A-Fa-f:]+\]):\d{1,5}$")]] = (
        Field(min_length=1, description='Members, as "address:port" or "[IPv6 address]:port".')
    )
    ca_cert: str | None = Field(
        default=None,
        description="Certificate of the authority of etcd's members, in PEM; by default `ca`.",
    )
    username: Line = Field(
        default="", description="Name of the etcd user; empty for an etcd without authentication."
    )
    password: Secret | None = Field(default=None, description="Password of the etcd user.")


class Synchronous(Model):
    """Replication without loss."""

    strict: bool = Field(
        default=True,
        description=(
            "Whether writes wait while no standby can confirm them. Otherwise they"
            " continue, and a failover may lose them."
        ),
    )
    synchronous_node_count: int = Field(
        default=1, ge=1, description="Number of standbys that must confirm a write."
    )
    mode: Literal["on", "quorum"] = Field(
        default="on",
        description="Who confirms a write: certain standbys (on), or any of them (quorum).",
    )


class Asynchronous(Model):
    """Asynchronous replication, which may lose the last writes in a failover."""

    maximum_lag_on_failover: int = Field(
        default=1048576,
        ge=0,
        description="A standby that is further behind than this, in bytes, never takes over.",
    )


class Patroni(Model):
    """Patroni; the same on every member of a scope, but for name, never_leads, certificate."""

    scope: Line = Field(pattern=r"^[^/\s]+$", description="Name of the cluster.")
    namespace: Line = Field(
        default="/service/", pattern=r"^/\S*$", description="Prefix of the cluster's keys in etcd."
    )
    name: Line | None = Field(
        default=None,
        pattern=r"^[^/\s]+$",
        description="Name of the member; by default the module's `name`.",
    )
    never_leads: bool = Field(
        default=False,
        description=(
            "Whether this member stays a standby that never leads, is never chosen to confirm"
            " writes, and gets no sessions from load balancers."
        ),
    )
    ttl: int = Field(default=60, ge=20, description=meaning("patroni.ttl"))
    loop_wait: int = Field(default=5, ge=1, description=meaning("patroni.loop_wait"))
    retry_timeout: int = Field(default=10, ge=3, description=meaning("patroni.retry_timeout"))
    raise_ttl: bool = Field(
        default=False,
        description=(
            "Whether a new cluster gets more than a given ttl, too, if its watchdog needs that."
        ),
    )
    lower_retry_timeout: bool = Field(
        default=False,
        description=(
            "Whether a new cluster gets less than a given retry_timeout, too, if its watchdog"
            " needs that."
        ),
    )
    master_start_timeout: int = Field(
        default=300, ge=0, description=meaning("patroni.primary_start_timeout")
    )
    master_stop_timeout: int = Field(
        default=300, ge=0, description=meaning("patroni.primary_stop_timeout")
    )
    failsafe_mode: bool = Field(default=False, description=meaning("patroni.failsafe_mode"))
    watchdog_safety_margin: int = Field(
        default=-1, ge=-1, description=meaning("patroni.safety_margin")
    )
    watchdog: Watchdog = same_as(cluster.Postgres, "watchdog")
    watchdog_mode: WatchdogMode = Field(
        default="required", description=meaning("patroni.watchdog_mode")
    )
    use_pg_rewind: bool = same_as(cluster.Postgres, "use_pg_rewind")
    is_synchronous: bool = Field(default=True, description="Whether replication is synchronous.")
    synchronous_settings: Synchronous = Field(
        default_factory=Synchronous, description="Settings for is_synchronous: true."
    )
    asynchronous_settings: Asynchronous = Field(
        default_factory=Asynchronous, description="Settings for is_synchronous: false."
    )
    bootstrap_without_sync: bool = Field(
        default=False,
        description=(
            "Whether a new data folder is written without waiting for the disk, which"
            " is faster, and synced once before the cluster counts as ready."
        ),
    )
    client_certificate: str | None = Field(
        default=None,
        description=(
            "Your own certificate for calls to other members' API, instead of `ca`, in PEM."
        ),
    )
    client_key: Secret | None = Field(
        default=None, description="Private key of client_certificate, in PEM."
    )

    @property
    def may_raise_ttl(self) -> bool:
        return self.raise_ttl or "ttl" not in self.model_fields_set

    @property
    def may_lower_retry_timeout(self) -> bool:
        return self.lower_retry_timeout or "retry_timeout" not in self.model_fields_set

    @property
    def timings(self) -> plain.Patroni:
        """Its timings, in seconds."""
        found = reads("patroni", self, module=True)
        if self.watchdog == "off":
            found["watchdog_mode"] = "off"
        return plain.Patroni(**found)

    def replication(self, members: int, never_leading: int = 0) -> plain.Replication:
        """Who confirms a write in a cluster of so many members."""
        settings, synchronous = self.synchronous_settings, self.is_synchronous
        return plain.Replication(
            members=members,
            synchronous=synchronous,
            strict=synchronous and settings.strict,
            node_count=settings.synchronous_node_count if synchronous else 0,
            quorum=synchronous and settings.mode == "quorum",
            never_leading=never_leading,
        )


class Agent(Model):
    """The agent beside PostgreSQL. It does not fail over on the platform local."""

    failover: bool = Field(
        default=True,
        description="Whether the agents replace a silent leader before its lease expires.",
    )
    stall: float | None = Field(default=None, ge=1, le=60, description=meaning("agent.stall"))
    activity: bool = Field(default=True, description=ACTIVITY)


_GIVEN = (
    ("postgres", "ca_certificate"),
    ("postgres", "server_certificate"),
    ("postgres", "server_key"),
    ("patroni", "client_certificate"),
    ("patroni", "client_key"),
)


def _is_only_certificates(pem: str) -> bool:
    """Every user of the machine can read that file, and without it no member reaches etcd."""
    try:
        read(pem)
    except SpecError:
        return False
    return "PRIVATE KEY" not in pem


class PatroniServer(DataMachineVariables):
    """Variables of the module `patroni-server`."""

    source: Literal["patroni-server", "kvm-patroni-server"] = Field(
        default="patroni-server", description="The module."
    )
    certificate_names: Many[Line] = Field(
        default=(),
        description=(
            "More names and addresses for the server's certificate: those of the load"
            " balancers in front of it."
        ),
    )
    postgres: Postgres = Field(description="PostgreSQL.")
    etcd: Etcd = Field(description="The etcd cluster that holds Patroni's state.")
    patroni: Patroni = Field(description="Patroni.")
    agent: Agent = Field(default_factory=Agent, description="The agent: fast failover and samples.")
    metrics: bool = Field(
        default=False,
        description="Whether load balancers may ask for PostgreSQL's metrics, on port 4445.",
    )
    patroni_version: MaybeLine = Field(
        default=None,
        pattern=r"^\d+(\.\d+)*$",
        description=(
            "Version of Patroni to install, 4.0 or newer. Without it, PyPI's is the one that the"
            " cluster runs, and for a new cluster the tested one."
        ),
    )
    patroni_install: PatroniInstall = Field(
        default="venv",
        description=(
            "How Patroni is installed: from PyPI into a virtual environment (venv),"
            " or as a package from package_source. Not on the platform local."
        ),
    )
    package_source: PackageSource = Field(
        default="distribution",
        description=(
            "Where PostgreSQL, its extensions and pgBackRest come from: the sources that the"
            " machine has, or also PostgreSQL's own apt repository. Not on the platform local."
        ),
    )
    fluentbit: PatroniFluentBit = Field(
        default_factory=PatroniFluentBit,
        description="Log forwarding by fluent-bit. Not on the platform local.",
    )
    fluentbit_dynamic_config: DynamicConfiguration = Field(
        default_factory=DynamicConfiguration,
        description=(
            "Configuration of fluent-bit that is fetched from etcd or git, and kept up to date."
        ),
    )

    @model_validator(mode="after")
    def _logs_can_be_sent(self) -> Self:
        self.fluentbit.check(self.fluentbit_dynamic_config)
        return self

    @model_validator(mode="after")
    def _patroni_is_new_enough(self) -> Self:
        version = self.patroni_version
        if version is not None and int(version.partition(".")[0]) < OLDEST:
            raise problem(f"is {version}, but 4.0 or newer is needed", "patroni_version")
        return self

    @model_validator(mode="after")
    def _one_source_of_certificates(self) -> Self:
        """Either an authority issues all certificates, or the stack file gives all.

        Etcd may have another authority in both cases.
        """
        own = {f"{part}.{key}": getattr(getattr(self, part), key) for part, key in _GIVEN}
        authority, etcd = self.authority_key, self.etcd.ca_cert
        if authority is None:
            lacking = [key for key, one in (own | {"etcd.ca_cert": etcd}).items() if one is None]
            if lacking:
                words = f"give `ca`, which issues certificates, or also {', '.join(lacking)}"
                raise ValueError(words)
        elif given := [key for key, one in own.items() if one is not None]:
            raise ValueError(f"`{authority}` issues the certificates: leave out {', '.join(given)}")
        elif etcd and not _is_only_certificates(etcd):
            words = 'must be a certificate in PEM without a key, such as "${file:etcd-ca.crt}"'
            raise problem(words, "etcd", "ca_cert")
        return self

    @property
    def authority_key(self) -> str | None:
        """The variable that names the authority of its certificates, if one does."""
        return None if self.ca is None else "ca"

    @property
    def agent_timings(self) -> plain.Agent:
        """Its agent's settings, with the default that fits the lease."""
        stall = self.agent.stall or stall_for(self.patroni.ttl)
        return plain.Agent(stall=stall, failover=self.agent.failover)

    @property
    def member(self) -> str:
        """The member's name in its cluster."""
        return self.patroni.name or self.name
