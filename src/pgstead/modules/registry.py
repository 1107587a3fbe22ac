"""The modules there are, by the name that a stack file's `source` gives them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Any

from pgstead.machine import Machine
from pgstead.modules.base import Context
from pgstead.modules.etcd_server import machine as etcd
from pgstead.modules.etcd_server.variables import EtcdServer
from pgstead.modules.outputs import COMMON, Output
from pgstead.modules.parts.certificates import Issuing
from pgstead.modules.patroni_server import machine as patroni
from pgstead.modules.patroni_server.settings import shared as patroni_shared
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.modules.postgres_load_balancer import machine as load_balancer
from pgstead.modules.postgres_load_balancer.variables import PostgresLoadBalancer
from pgstead.modules.postgres_server import machine as postgres
from pgstead.modules.postgres_server.variables import PostgresServer
from pgstead.modules.terraform import kvm, openstack
from pgstead.modules.terraform import patroni as kvm_patroni
from pgstead.spec.source import Tree, TreePath, walk

Shared = Callable[[Any], tuple[str, Mapping[str, object]]]
"""The cluster that a member belongs to, in words, and what its members must agree on."""


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of module: its variables, the function that makes a machine of them, and its outputs.

    A Terraform module may have variables of its own. `translated` turns them into those of
    pgstead's module, which all other functions get. `setting_names` are then its own names for the
    settings that members of a cluster share, by those of pgstead's module. `spellings` are its
    other names for variables of pgstead's module.
    """

    model: type[Issuing]
    machine: Callable[[Any, Context], Machine]
    outputs: Mapping[str, Output]
    shared: Shared | None = None
    machine_name: Callable[[Callable[[str], Any]], Any] = lambda get: get("name")
    """The machine's name, by `get(variable)` of variables that may not be checked yet."""

    translated: Callable[[Any], Issuing] = lambda variables: variables
    setting_names: Mapping[str, str] | None = None
    spellings: Mapping[tuple[str, ...], tuple[str, ...]] | None = None

    def respelled(self, variables: Tree) -> dict[TreePath, tuple[TreePath, Tree]]:
        """For each variable that is written only by its other name: that name, and the value."""
        written = dict(walk(variables)) if self.spellings else {}
        return {
            ours: (theirs, written[theirs])
            for ours, theirs in (self.spellings or {}).items()
            if written.get(theirs) is not None and written.get(ours) is None
        }


_OURS: Mapping[str, Kind] = {
    "etcd-server": Kind(EtcdServer, etcd.machine, {**COMMON, **etcd.OUTPUTS}, etcd.shared),
    "patroni-server": Kind(
        PatroniServer, patroni.machine, {**COMMON, **patroni.OUTPUTS}, patroni_shared
    ),
    "postgres-load-balancer": Kind(
        PostgresLoadBalancer, load_balancer.machine, {**COMMON, **load_balancer.OUTPUTS}
    ),
    "postgres-server": Kind(PostgresServer, postgres.machine, {**COMMON, **postgres.OUTPUTS}),
}

_TERRAFORM: Mapping[str, Kind] = {
    "kvm-etcd-server": replace(
        _OURS["etcd-server"],
        model=kvm.KvmEtcdServer,
        machine_name=lambda get: get("name") or openstack.ETCD_NAME,
    ),
    "kvm-patroni-server": replace(
        _OURS["patroni-server"],
        model=kvm_patroni.KvmPatroniServer,
        translated=kvm_patroni.KvmPatroniServer.translated,
        spellings=kvm_patroni.SPELLINGS,
    ),
    "kvm-postgres-load-balancer": replace(
        _OURS["postgres-load-balancer"], model=kvm.KvmPostgresLoadBalancer
    ),
    "kvm-postgres-server": replace(_OURS["postgres-server"], model=kvm.KvmPostgresServer),
    "openstack-etcd-server": replace(
        _OURS["etcd-server"],
        model=openstack.OpenstackEtcdServer,
        outputs={**COMMON, **openstack.OUTPUTS},
        machine_name=openstack.machine_name,
        translated=openstack.OpenstackEtcdServer.translated,
        setting_names=openstack.SETTING_NAMES,
    ),
}

KINDS: Mapping[str, Kind] = MappingProxyType({**_OURS, **_TERRAFORM})

MODELS: Mapping[str, type[Issuing]] = MappingProxyType(
    {name: kind.model for name, kind in KINDS.items()}
)
"""The variables of each kind of module."""
