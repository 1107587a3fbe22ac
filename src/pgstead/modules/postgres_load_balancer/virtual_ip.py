"""The virtual address of the load balancers, which keepalived moves from one to another."""

from __future__ import annotations

from pgstead.errors import SpecError
from pgstead.machine import Directory, File, OnChange, Package, Service, Software, path
from pgstead.modules.base import Context
from pgstead.modules.parts.scripts import call, folders, script
from pgstead.modules.postgres_load_balancer.variables import PostgresLoadBalancer
from pgstead.render import render

__all__ = ["virtual_ip_software"]

CONFIGURATION = "/etc/keepalived/keepalived.conf"
RUN = "/run/keepalived"
SCRIPT = "keepalived"

FIRST, STEP = 200, 20
"""The priority of the first load balancer, and how much less each further one has (1 to 254)."""


def virtual_ip_software(
    variables: PostgresLoadBalancer, context: Context, address: str, port: int | None = None
) -> Software:
    """Keepalived, if there is a virtual address; `port` shows it that HAProxy runs.

    Raises `SpecError` where no other load balancer could take the address over.
    """
    virtual = variables.virtual_address
    if virtual is None:
        return Software()
    if (why := context.facts.lacks_virtual_ip) is not None:
        raise SpecError(
            context.problem(("virtual_ip",), f"is not possible on this platform: {why}"),
            hint="leave it out: `pgstead dsn` then names all load balancers, and clients try"
            " them one after the other",
        )
    sharing = context.virtual_ips.get(virtual, ())
    others = [one for one in sharing if one != address]
    if not others:
        words = "needs another load balancer with the same virtual_ip that can take it over"
        raise SpecError(context.problem(("virtual_ip",), words))
    text = render(
        "pgstead.modules.postgres_load_balancer",
        "keepalived.conf.j2",
        address=address,
        others=others,
        virtual_ip=variables.virtual_ip,
        router=_router(virtual),
        priority=max(FIRST - STEP * sharing.index(address), 1),
        interface=path(f"{RUN}/interface.conf"),
        serves=" ".join(call(SCRIPT, "serves", address, str(port or variables.haproxy.port))),
    )
    return Software(
        packages=(Package("keepalived"),) if variables.install_dependencies else (),
        directories=(
            *folders(),
            Directory("/etc/keepalived", mode=0o755),
            Directory(RUN, mode=0o755),
        ),
        files=(
            File(CONFIGURATION, text, mode=0o644, on_change=OnChange.RELOAD, service="keepalived"),
            script(
                "load_balancer/keepalived.sh.j2",
                service="keepalived",
                configuration=path(CONFIGURATION),
                run=path(RUN),
            ),
        ),
        services=(Service("keepalived", call(SCRIPT, "run", address), stop_seconds=10),),
    )


def _router(virtual: str) -> int:
    """The id of the group in VRRP, 1 to 255.

    By the address, it differs from those of other stacks in the same network.
    """
    return int(virtual.rpartition(".")[2]) or 255
