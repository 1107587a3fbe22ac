"""The software of every machine besides what it is there for: its clock and its metrics."""

from __future__ import annotations

from pgstead.machine import (
    Directory,
    File,
    OnChange,
    Package,
    Service,
    Software,
    User,
    binary,
    path,
)
from pgstead.modules.base import Context
from pgstead.modules.parts.guest import MachineVariables
from pgstead.modules.parts.software import combine
from pgstead.render import render
from pgstead.spec.machines import Chrony, NodeExporter

CHRONY_CONF = "/etc/chrony/chrony.conf"

NODE_EXPORTER = "prometheus-node-exporter"
"""The name of the package, of the program, and of the systemd unit that pgstead replaces."""


def common_software(variables: MachineVariables, context: Context, address: str) -> Software:
    """Time synchronisation by chrony, and metrics by Prometheus' node exporter."""
    if context.facts.shares_host:  # whoever set the host up sees to both
        return Software()
    exporter = _node_exporter(variables.node_exporter, context, address)
    return combine(_chrony(variables.chrony), exporter)


def _chrony(variables: Chrony) -> Software:
    if not variables.enabled:
        return Software()
    text = render("pgstead.modules.parts", "chrony.conf.j2", chrony=variables)
    command = (binary("chronyd"), "-d", "-f", path(CHRONY_CONF))
    return Software(
        packages=(Package("chrony"),),
        directories=(Directory("/etc/chrony", mode=0o755),),
        files=(File(CHRONY_CONF, text, mode=0o644, on_change=OnChange.RESTART, service="chrony"),),
        services=(Service("chrony", command, guest_only=True),),
    )


def _node_exporter(variables: NodeExporter, context: Context, address: str) -> Software:
    if not variables.enabled or context.facts.shares_kernel:
        return Software()
    command = (binary(NODE_EXPORTER), f"--web.listen-address={address}:{variables.port}")
    user, port = "prometheus", variables.port
    return Software(
        packages=(Package(NODE_EXPORTER),),
        users=(User(user),),
        services=(
            Service(NODE_EXPORTER, command, user=user, stop_seconds=10, port=port, guest_only=True),
        ),
    )
