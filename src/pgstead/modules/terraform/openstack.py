"""The Terraform module for an etcd member on OpenStack, whose variables are flat."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, Literal, Self

from pydantic import Field, model_validator

from pgstead.modules.etcd_server.machine import outputs_of_a_member
from pgstead.modules.etcd_server.variables import (
    Authentication,
    Cluster,
    Etcd,
    EtcdServer,
    EtcdVersion,
    InitialMember,
)
from pgstead.modules.parts.certificates import YEAR, AuthorityName, Issuing, SigningAuthority
from pgstead.modules.parts.cloud import CloudServer, RequiredPort
from pgstead.modules.parts.guest import DataDisk, SystemVariables
from pgstead.modules.parts.model import HostName, Hours, Many, problem
from pgstead.spec import Line
from pgstead.spec.machines import Download
from pgstead.spec.models import same_as

ETCD_NAME = "etcd"
"""The default of `name` in both Terraform modules for etcd."""

_OTHER_MEANING = {"source", "name", "certificate_early_renewal_period"}
"""Variables that `etcd-server` has as well, but with another meaning."""

SETTING_NAMES: Mapping[str, str] = MappingProxyType(
    {
        f"etcd.{name}": f"etcd_{name}"
        for name in ("auto_compaction_mode", "auto_compaction_retention", "space_quota")
    }
)
"""The names of settings that all members of a cluster share: `etcd-server`'s, and this module's."""

OUTPUTS = outputs_of_a_member(lambda source: bool(source.get("bootstrap_authentication")))


class Member(EtcdServer):
    """The member that these variables stand for."""

    @property
    def common_name(self) -> str:
        """Its certificate bears the cluster's token."""
        return self.cluster.initial_token


class OpenstackEtcdServer(CloudServer, SystemVariables, DataDisk, Issuing):
    """Variables of the module `openstack-etcd-server`."""

    source: Literal["openstack-etcd-server"] = Field(
        default="openstack-etcd-server", description="The module."
    )
    name: HostName = Field(
        default=ETCD_NAME,
        description="Name of the member in its cluster, and of its machine; see namespace.",
    )
    namespace: str = Field(
        default="",
        pattern=r"^([A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?)?$",
        description="Suffix for a unique name in the cloud: NAME-NAMESPACE.",
    )
    image_id: Line = Field(min_length=1, description="Image of the system, by id or name.")
    os_size: int | None = Field(
        default=None, ge=1, description="Size of the volume of boot_from_volume, in GiB."
    )
    flavor_id: Line = Field(min_length=1, description="Size of the server, by id or name.")
    network_port: RequiredPort = Field(
        description=(
            "Port that connects the machine: an existing one by id or name, or the keys"
            " of one to create."
        )
    )
    keypair_name: Line = Field(
        min_length=1, description="Existing key pair whose key may log in, besides pgstead's own."
    )
    etcd_version: EtcdVersion = Field(
        default="v3.4.15",
        description="Release of etcd to install from GitHub, checked against its checksums there.",
    )
    etcd_download: Download | None = Field(
        default=None, description="An archive of etcd to install instead of that release."
    )
    etcd_auto_compaction_mode: Literal["periodic", "revision"] = Field(
        default="revision",
        description="Unit of etcd_auto_compaction_retention: time, or revisions.",
    )
    etcd_auto_compaction_retention: Line | int = same_as(Etcd, "auto_compaction_retention")
    etcd_space_quota: int = same_as(Etcd, "space_quota", gt=0)
    is_initial_cluster: bool = same_as(Cluster, "is_initializing")
    initial_cluster_token: Line = same_as(Cluster, "initial_token", min_length=1)
    initial_cluster: Many[InitialMember] = same_as(Cluster, "initial_members", min_length=1)
    ca: AuthorityName | SigningAuthority = Field(
        description=(
            "Authority that signs the member's certificate: the name of one in"
            " certificate_authorities, or your own as {key, certificate}."
        )
    )
    certificate_validity_period: Hours = Field(
        default=100 * YEAR, description="How long the certificate is valid, in hours."
    )
    certificate_early_renewal_period: Hours = Field(
        default=99 * YEAR,
        description="How long after it was issued the certificate is renewed, in hours.",
    )
    key_length: Literal[2048, 3072, 4096] | None = Field(
        default=4096, description="Length of the certificate's RSA key in bits."
    )
    bootstrap_authentication: bool = Field(
        default=False,
        description=(
            "Whether pgstead sets up authentication through this member, with a user"
            " root that has a certificate and no password; true on one member only."
        ),
    )

    @property
    def machine_name(self) -> str:
        """The name of the machine, and of the member in its cluster."""
        return full_name(self.name, self.namespace)

    @property
    def early_renewal(self) -> int:
        """How long before its end a certificate is renewed, in hours."""
        return self.certificate_validity_period - self.certificate_early_renewal_period

    def translated(self) -> EtcdServer:
        """This module's variables, translated to those of `etcd-server`."""
        alike = EtcdServer.model_fields.keys() & self.model_fields_set - _OTHER_MEANING
        return Member(
            **{
                "etcd_version": self.etcd_version if self.etcd_download is None else None,
                "key_length": self.key_length,
                "certificate_validity_period": self.certificate_validity_period,
                **{name: getattr(self, name) for name in alike - {"etcd_version"}},
                "name": self.machine_name,
                "image": self.image_id,
                "flavor": self.flavor_id,
                "certificate_early_renewal_period": self.early_renewal,
                "etcd": self._settings(),
                "cluster": self._cluster(),
                "authentication_bootstrap": Authentication(bootstrap=self.bootstrap_authentication),
            }
        )

    def _settings(self) -> Etcd:
        """The settings of etcd, with the gateway, which pgstead itself needs."""
        return Etcd(
            auto_compaction_mode=self.etcd_auto_compaction_mode,
            auto_compaction_retention=self.etcd_auto_compaction_retention,
            space_quota=self.etcd_space_quota,
            grpc_gateway_enabled=True,
        )

    def _cluster(self) -> Cluster:
        """Members are called in `initial_cluster` as their variable `name` says."""
        return Cluster(
            is_initializing=self.is_initial_cluster,
            initial_token=self.initial_cluster_token,
            initial_members=tuple(
                InitialMember(name=full_name(one.name, self.namespace), ip=one.ip)
                for one in self.initial_cluster
            ),
        )

    @model_validator(mode="after")
    def _is_a_member(self) -> Self:
        names = [one.name for one in self.initial_cluster]
        if len(set(names)) != len(names):
            raise problem("names a member twice", "initial_cluster")
        if self.is_initial_cluster and self.name not in names:
            raise problem(f"lacks this member, {self.name!r}", "initial_cluster")
        return self

    @model_validator(mode="after")
    def _name_is_a_hosts(self) -> Self:
        if len(self.machine_name) > _LONGEST:
            raise problem(f"makes a name longer than {_LONGEST} characters", "namespace")
        return self

    @model_validator(mode="after")
    def _renewed_in_time(self) -> Self:
        if self.certificate_early_renewal_period >= self.certificate_validity_period:
            words = "must be less than certificate_validity_period: it counts from the issue"
            raise problem(words, "certificate_early_renewal_period")
        return self


_LONGEST = 63
"""Characters of a label of a host name (RFC 1123)."""


def full_name(name: str, namespace: str) -> str:
    """`<name>-<namespace>`, or the name alone without a namespace."""
    return f"{name}-{namespace}" if namespace else name


def machine_name(get: Callable[[str], Any]) -> Any:
    """The machine's name, by `get(variable)` of variables that may not be checked yet."""
    name, namespace = get("name") or ETCD_NAME, get("namespace")
    both = isinstance(name, str) and isinstance(namespace, str)
    return full_name(name, namespace) if both else name
