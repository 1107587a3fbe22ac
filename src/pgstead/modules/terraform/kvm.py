"""The Terraform modules for libvirt: pgstead's modules, with stricter rules for their variables."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, Self

from pydantic import Field, model_validator

from pgstead.modules.etcd_server.variables import EtcdServer
from pgstead.modules.parts.containers import Image
from pgstead.modules.parts.interfaces import LISTS
from pgstead.modules.parts.model import HostName, problem
from pgstead.modules.postgres_load_balancer.variables import PostgresLoadBalancer
from pgstead.modules.postgres_server.variables import PostgresServer
from pgstead.modules.terraform.openstack import ETCD_NAME
from pgstead.spec import Line, Model, PostgresName

if TYPE_CHECKING:
    from pgstead.modules.parts.guest import MachineVariables as Base
else:
    # A mixin: with fields of its own for all of a guest's, it would hide a module's defaults.
    Base = Model


class KvmGuest(Base):
    """A virtual machine whose disk, network and first user the stack file must give."""

    cloud_init_volume_pool: Line = Field(
        min_length=1,
        description=("Storage pool of the cloud-init volume."),
    )
    ssh_admin_user: Line = Field(
        default="ubuntu",
        pattern=r"^[a-z_][a-z0-9_-]{0,31}$",
        description="The first user, who may become root.",
    )
    ssh_admin_public_key: Line = Field(
        min_length=1, description="Public SSH key that may log in as that user."
    )

    @model_validator(mode="after")
    def _has_a_system(self) -> Self:
        if self.volume_id is None and self.image is None:
            raise problem("is required, or `image` to clone it from", "volume_id")
        return self

    @model_validator(mode="after")
    def _is_connected(self) -> Self:
        """These modules need an address and a network; pgstead does not choose them."""
        flat = self.network_id is not None or self.macvtap_interface is not None
        if not self.listed and not flat:
            raise ValueError("needs an interface: a libvirt network, or macvtap")
        if self.wanted_ip is None:
            for name in LISTS:
                if getattr(self, name):
                    raise problem("the first interface's ip is required", name)
            raise problem("is required", "ip")
        if self.macvtap_interface is not None and self.macvtap_subnet_prefix_length is None:
            raise problem("is required beside it", "macvtap_subnet_prefix_length")
        for index, one in enumerate(self.macvtap_interfaces):
            if one.prefix_length is None:
                raise problem("needs prefix_length", "macvtap_interfaces", str(index))
        return self


class KvmEtcdServer(KvmGuest, EtcdServer):
    """Variables of the module `kvm-etcd-server`."""

    source: Literal["kvm-etcd-server"] = Field(default="kvm-etcd-server", description="The module.")
    name: HostName = Field(default=ETCD_NAME, description="Name of the machine, and of the member.")

    @model_validator(mode="after")
    def _gateway_has_no_certificates(self) -> Self:
        """Its certificates have a common name, which etcd refuses at the gateway."""
        if self.etcd.grpc_gateway_enabled and self.etcd.client_cert_auth:
            words = "must be false where grpc_gateway_enabled is true; etcd-server takes both"
            raise problem(words, "etcd", "client_cert_auth")
        return self


class KvmPostgresLoadBalancer(KvmGuest, PostgresLoadBalancer):
    """Variables of the module `kvm-postgres-load-balancer`."""

    source: Literal["kvm-postgres-load-balancer"] = Field(
        default="kvm-postgres-load-balancer", description="The module."
    )

    @model_validator(mode="after")
    def _one_kind_of_interface(self) -> Self:
        if self.macvtap_interfaces and (self.libvirt_network or self.libvirt_networks):
            words = "cannot be used together with a libvirt network"
            raise problem(words, "macvtap_interfaces")
        return self

    @model_validator(mode="after")
    def _finds_its_members_by_name(self) -> Self:
        if self.haproxy.postgres_domain is None:
            words = "is required; postgres-load-balancer also takes members by address"
            raise problem(words, "haproxy", "postgres_domain")
        return self


class KvmPostgresServer(KvmGuest, PostgresServer):
    """Variables of the module `kvm-postgres-server`, which runs PostgreSQL in a container."""

    source: Literal["kvm-postgres-server"] = Field(
        default="kvm-postgres-server", description="The module."
    )
    postgres_image: Image = Field(
        description=(
            "Image of PostgreSQL, compatible with the official one, to run it in a container."
        )
    )
    postgres_user: PostgresName = Field(description="Name of the superuser.")
    postgres_database: PostgresName = Field(
        description="Database that pgstead creates, owned by postgres_user."
    )
