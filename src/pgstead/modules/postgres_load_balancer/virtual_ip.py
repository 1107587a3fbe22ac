"""The virtual address of the load balancers, which keepalived moves from one to another."""

from __future__ import annotations

from ipaddress import ip_address

from pgstead.connection import as_network, bracketed
from pgstead.errors import SpecError
from pgstead.machine import Directory, File, OnChange, Package, Service, Software, path
from pgstead.modules.base import Context
from pgstead.modules.parts.scripts import call, folders, script, word
from pgstead.modules.parts.software import reloaded_file
from pgstead.modules.postgres_load_balancer.variables import Checks, PostgresLoadBalancer
from pgstead.render import render
from pgstead.timings.table import seconds

CONFIGURATION = "/etc/keepalived/keepalived.conf"
RUN = "/run/keepalived"
SCRIPT = "keepalived"
CHECK = "virtual-ip"
"""A script of its own: a change of the other one restarts keepalived, which moves the address."""

LUA = "/etc/haproxy/virtual_ip.lua"
VERDICT = "/run/haproxy/leave-virtual-ip"

LIFETIME = 5
"""Seconds after the last check when the kernel removes the address."""

FIRST, STEP = 200, 20
"""The priority of the first load balancer, and how much less each further one has (1 to 254)."""


def sharing_with(variables: PostgresLoadBalancer, context: Context, address: str) -> list[str]:
    """The addresses of the other load balancers with the same virtual address."""
    sharing = context.virtual_ips.get(variables.virtual_address or "", ())
    return [one for one in sharing if one != address]


def virtual_ip_software(
    variables: PostgresLoadBalancer, context: Context, address: str, port: int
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
    others = sharing_with(variables, context, address)
    if not others:
        words = "needs another load balancer with the same virtual_ip that can take it over"
        raise SpecError(context.problem(("virtual_ip",), words))
    six = ":" in virtual
    if six != (":" in address):
        words = f"must be of the same version of IP as the load balancer's address, {address}"
        raise SpecError(context.problem(("virtual_ip",), words))
    text = render(
        "pgstead.modules.postgres_load_balancer",
        "keepalived.conf.j2",
        address=address,
        others=others,
        # With a prefix, the address's short lifetime would become that of the host's IPv6 route.
        virtual_ip=as_network(virtual) if six else variables.virtual_ip,
        six=six,
        router=router_id(virtual),
        priority=max(FIRST - STEP * context.virtual_ips[virtual].index(address), 1),
        interface=path(f"{RUN}/interface.conf"),
        check=_for_keepalived("check"),
        note=_for_keepalived("note"),
        verdict=path(VERDICT),
        lifetime=LIFETIME,
    )
    lua = render(
        "pgstead.agent",
        "load_balancer/virtual_ip.lua.j2",
        verdict=path(VERDICT),
        virtual=virtual,
        hexadecimal=ip_address(virtual).packed.hex() if six else "",
        port=variables.haproxy.port,
        others=others,
        is_current=context.is_current,
        patience=_patience(variables.haproxy.checks),
    )
    serves = call(SCRIPT, "serves", bracketed(address), str(port))
    return Software(
        packages=(Package("keepalived"),),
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
                version=ip_address(virtual).version,
                run=path(RUN),
            ),
            script(
                "load_balancer/virtual-ip.sh.j2",
                run=path(RUN),
                serves=" ".join(map(word, serves)),
                is_current=context.is_current,
                endpoint=f"{bracketed(address)}:{port}",
                virtual=virtual,
                version=ip_address(virtual).version,
                preferred="0 nodad" if six else LIFETIME,
                lifetime=LIFETIME,
            ),
            reloaded_file(LUA, lua, "haproxy", service="haproxy"),
        ),
        services=(Service("keepalived", call(SCRIPT, "run", address), stop_seconds=10),),
    )


def _for_keepalived(verb: str) -> str:
    """Keepalived 2.3 disables a script whose path leads through a link to a folder, as /bin is."""
    _, *words = call(CHECK, verb)
    return " ".join(("/usr/bin/sh", *words))


def _patience(checks: Checks) -> float:
    """Seconds that outlast the time by which two load balancers may differ about the primary."""
    pauses = (checks.inter, checks.fastinter, checks.downinter)
    return 1.0 + max(seconds(one) for one in pauses if one)


def router_id(virtual: str) -> int:
    """The id of the group in VRRP, 1 to 255.

    By the address, it differs from those of other stacks in the same network.
    """
    return ip_address(virtual).packed[-1] or 255
