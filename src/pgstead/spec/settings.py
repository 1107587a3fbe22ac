"""The top level of a stack file: platform, state, certificate authorities, passwords."""

from __future__ import annotations

import ipaddress
from typing import Annotated, Any, ClassVar, Literal

from pydantic import AfterValidator, BeforeValidator, Field, SecretStr, model_validator

from pgstead.spec.alerts import Alerts
from pgstead.spec.backup import Backup
from pgstead.spec.hosts import HostsPlatform
from pgstead.spec.libvirt import LibvirtPlatform
from pgstead.spec.models import Location, Model, Problems, RolePassword, Secret, Text, matching
from pgstead.spec.openstack import OpenStackPlatform
from pgstead.spec.staging import Staging

FORMAT = 1
"""The stack file format that this pgstead reads and writes."""

_SCHEMES = ("sqlite:///", "postgresql://")
_NAME = matching(
    r"[a-z0-9]([a-z0-9-]{0,38}[a-z0-9])?",
    "must be 1 to 40 lower-case letters, digits and inner hyphens",
)
_USER = matching(r"[a-z_][a-z0-9_-]{0,31}", "must be the name of a system user")


def _loopback(value: str) -> str:
    try:
        network = ipaddress.IPv4Network(value)
    except ValueError as error:
        raise ValueError(f"must be an IPv4 network such as 127.40.7.0/24 ({error})") from None
    if not network.subnet_of(ipaddress.IPv4Network("127.0.0.0/8")):
        raise ValueError("must lie in 127.0.0.0/8")
    if network.prefixlen > 28:  # noqa: PLR2004 - a quickstart has seven machines
        raise ValueError("must have room for 16 addresses: /28 or larger")
    return value


def _state_url(value: str) -> str:
    if not value.startswith(_SCHEMES):
        raise ValueError("must begin with sqlite:/// or postgresql://")
    return value


def _empty_for_none(value: Any) -> Any:
    return {} if value is None else value


class Binaries(Model):
    """Where the servers' programs are; those that are left out are searched for."""

    postgresql: Location | None = Field(
        None,
        description=(
            "The folder that holds postgres, initdb and pg_ctl; /opt/postgresql-*/bin stands for"
            " several versions."
        ),
    )
    etcd: Location | None = Field(None, description="The program etcd.")
    etcdctl: Location | None = Field(None, description="The program etcdctl.")
    haproxy: Location | None = Field(None, description="The program haproxy.")
    pgbackrest: Location | None = Field(None, description="The program pgbackrest, for backups.")
    pgbouncer: Location | None = Field(
        None, description="The program pgbouncer, for a connection pooler."
    )
    patroni: Location | None = Field(None, description="The program patroni, 4.0 or newer.")


class LocalPlatform(Model):
    """This machine: each machine of the stack is a folder and a loopback address."""

    is_remote: ClassVar[bool] = False
    """Whether the machines are other computers, each with its own system and packages."""

    kind: Literal["local"] = Field("local", description="This machine.")
    user: Annotated[Text, _USER] | None = Field(
        None,
        description=(
            "System user that runs the servers. By default the one who runs pgstead, or"
            " postgres if that is root."
        ),
    )
    folder: Location | None = Field(
        None,
        description=(
            "Folder for the machines' files; a relative path starts from the stack file's folder."
        ),
    )
    network: Annotated[Text, AfterValidator(_loopback)] | None = Field(
        None,
        description=(
            "Loopback network for the machines' addresses, e.g. 127.40.7.0/24. By default"
            " a free one."
        ),
    )
    binaries: Binaries = Field(
        default_factory=Binaries,
        description="Programs to use instead of those that are installed.",
    )
    start_at_boot: bool = Field(
        False, description="Whether the stack starts again after a reboot of this machine."
    )


class MemoryPlatform(Model):
    """Machines that exist only in pgstead's memory: for tests, and to try out plans."""

    is_remote: ClassVar[bool] = False

    kind: Literal["memory"] = Field("memory", description="No real machines.")


Platform = Annotated[
    LocalPlatform | HostsPlatform | LibvirtPlatform | OpenStackPlatform | MemoryPlatform,
    Field(discriminator="kind"),
]


class State(Model):
    """Where pgstead keeps its state."""

    url: Annotated[Text, AfterValidator(_state_url)] | None = Field(
        None,
        repr=False,
        description=(
            "sqlite:///PATH or postgresql://..., to keep the state there and nowhere else."
            " Relative paths start from the stack file's folder."
        ),
    )
    shared: bool | None = Field(
        None,
        description=(
            "Whether the state is kept with the cluster, encrypted, so that everybody with the"
            " stack file, a login and the passphrase can use it. By default new stacks on hosts,"
            " libvirt and OpenStack are shared, and a state beside the stack file stays there."
        ),
    )


class Sentinel(Model):
    """Fences a leader that is dead or frozen, so that a standby takes over sooner."""

    enabled: bool = Field(
        True,
        description=(
            "Whether a cluster with several PostgreSQL servers may have a sentinel. On"
            " the local platform `up` starts it; elsewhere run `pgstead sentinel`."
        ),
    )


class CertificateAuthority(Model):
    """A certificate authority; pgstead makes what is not given."""

    key: Secret | None = Field(None, description="Its private key in PEM.")
    key_algorithm: Literal["ECDSA", "RSA", "ED25519"] | None = Field(
        None, description="Kind of the key; by default read from the key."
    )
    certificate: Text | None = Field(
        None, description="Its certificate in PEM. Without a key it cannot sign other certificates."
    )
    generation: int = Field(
        1,
        ge=1,
        description=(
            "For an authority that pgstead makes: increase the number to replace it"
            " with a new one, which takes three runs of `up`."
        ),
    )

    @model_validator(mode="after")
    def _pem(self) -> CertificateAuthority:
        if self.key is not None and self.certificate is None:
            raise Problems([(("certificate",), "is required beside key")])
        if self.certificate is not None and "-----BEGIN CERTIFICATE-----" not in self.certificate:
            raise Problems([(("certificate",), "must be a certificate in PEM")])
        if self.key is not None and "PRIVATE KEY-----" not in self.key.get_secret_value():
            raise Problems([(("key",), "must be a private key in PEM")])
        if self.certificate is not None and self.generation > 1:
            raise Problems([(("generation",), "is for authorities that pgstead makes")])
        return self


def _not_empty(value: SecretStr) -> SecretStr:
    if not value.get_secret_value():
        raise ValueError("must not be empty")
    return value


class Password(Model):
    """A password; pgstead makes one unless it is given."""

    value: Annotated[RolePassword, AfterValidator(_not_empty)] | None = Field(
        None, description="The password; best given as ${file:PATH} or ${env:NAME}."
    )
    generation: int = Field(
        1, ge=1, description="Raise it to replace the password that pgstead made with a new one."
    )

    @model_validator(mode="after")
    def _is_made(self) -> Password:
        if self.value is not None and self.generation > 1:
            words = "is for passwords that pgstead makes: remove it, or `value`"
            raise Problems([(("generation",), words)])
        return self


_NOT_RENEWED = {
    "backup": "the backups could no longer be read; give a `value` and new repositories",
    "recovery": "nobody would know the state's new passphrase; give it as `value`",
}


class StackSettings(Model):
    """The top level of a stack file, without `cluster` and `modules`."""

    version: int = Field(FORMAT, description="Format of the stack file.")
    name: Annotated[Text, _NAME] = Field(
        description="Name of the stack: 1 to 40 lower-case letters, digits and hyphens."
    )
    platform: Platform = Field(default_factory=LocalPlatform, description="Where the machines run.")
    state: Annotated[State, BeforeValidator(_empty_for_none)] = Field(
        default_factory=State, description="Where pgstead keeps its state."
    )
    production: bool = Field(
        False,
        description="Whether this stack serves real users; if so, a drill needs `--yes-really`.",
    )
    sentinel: Annotated[Sentinel, BeforeValidator(_empty_for_none)] = Field(
        default_factory=Sentinel,
        description="Fences a leader that is dead or frozen, so that a standby takes over sooner.",
    )
    backup: Annotated[
        Backup | None, BeforeValidator(_empty_for_none, json_schema_input_type=Backup | None)
    ] = Field(
        None,
        description="Backups of the stack's PostgreSQL servers; {} is a good start. None without "
        "this key.",
    )
    alerts: Alerts | None = Field(
        None,
        description=(
            "Where alerts are sent when something is wrong with the stack. Without this key, no"
            " alert is sent."
        ),
    )
    staging: Staging | None = Field(
        None, description="Makes it a staging copy of another stack; see `pgstead restore --as`."
    )
    certificate_authorities: dict[
        str,
        Annotated[
            CertificateAuthority,
            BeforeValidator(_empty_for_none, json_schema_input_type=CertificateAuthority | None),
        ],
    ] = Field({}, description="Certificate authorities by name; {} for one that pgstead makes.")
    passwords: dict[
        str,
        Annotated[
            Password, BeforeValidator(_empty_for_none, json_schema_input_type=Password | None)
        ],
    ] = Field({}, description="Passwords by name; {} for one that pgstead makes.")
    rotation: int = Field(
        1,
        ge=1,
        description=(
            "Raise it when somebody leaves. It replaces pgstead's own passwords, SSH keys and"
            " certificate authorities, ends their sessions, and names the secrets that are left."
        ),
    )

    @model_validator(mode="after")
    def _can_renew(self) -> StackSettings:
        for name, why in _NOT_RENEWED.items():
            if name in self.passwords and self.passwords[name].generation > 1:
                raise Problems([(("passwords", name, "generation"), f"cannot be raised: {why}")])
        return self

    @model_validator(mode="after")
    def _has_no_backups_if_staging(self) -> StackSettings:
        if self.staging and self.backup:
            words = "cannot be set in a staging copy: its WAL has rows from before the masking"
            raise Problems([(("backup",), words)])
        return self

    @model_validator(mode="after")
    def _can_share(self) -> StackSettings:
        if self.state.shared and (why := why_unshared(self.platform, self.state)):
            raise Problems([(("state", "shared"), f"cannot be true: {why}")])
        return self


def why_unshared(platform: Platform, state: State) -> str:
    """Why the machines cannot keep the state; empty if they can."""
    if state.url is not None:
        return "state.url names another place; remove one of the two"
    if not platform.is_remote:
        return f"the platform {platform.kind} has no other computers; use state.url"
    if is_unreachable(platform):
        return "pgstead has no access to the machines; use state.url"
    return ""


def is_unreachable(platform: Platform) -> bool:
    """Whether pgstead has no way into the machines."""
    in_user_data = getattr(platform, "delivery", None) == "user_data"
    return in_user_data or getattr(platform, "reach", None) == "none"
