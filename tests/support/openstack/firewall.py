"""Neutron's security groups as rules of nftables, for the bridge of the booted guests."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

RULESET = """
add table bridge security_groups
flush table bridge security_groups
table bridge security_groups {{
    chain to_guests {{
        type filter hook postrouting priority 0
        {allowed}
        tcp flags & (syn | ack) == syn drop
    }}
}}
"""


def ruleset(neutron: Any) -> str:
    """Drops each new TCP connection to a guest that no rule of its port's groups allows now."""
    return RULESET.format(allowed="\n".join(_allowed(neutron)))


def _allowed(neutron: Any) -> Iterator[str]:
    members: dict[str, list[str]] = {}
    for port in neutron.ports():
        for group in port.security_group_ids:
            members.setdefault(group, []).extend(fixed["ip_address"] for fixed in port.fixed_ips)
    for rule in neutron.security_group_rules(direction="ingress", ether_type="IPv4"):
        targets = members.get(rule.security_group_id)
        sources = [rule.remote_ip_prefix or "0.0.0.0/0"]
        if rule.remote_group_id:
            sources = members.get(rule.remote_group_id, [])
        if sources and targets and rule.protocol in ("tcp", None):
            yield (
                f"ip saddr {{ {', '.join(sources)} }} ip daddr {{ {', '.join(targets)} }}"
                f" tcp dport >= {rule.port_range_min or 1}"
                f" tcp dport <= {rule.port_range_max or 65535} accept"
            )
