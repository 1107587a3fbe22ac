"""Who holds a virtual address, as a host in its network can tell: it asks its neighbours.

Every holder answers by ARP or neighbour discovery, whatever a firewall does to ports or to VRRP.
"""

from __future__ import annotations

import json
import socket
import struct
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address

from pgstead.agent.backups.server import checked, run_tool
from pgstead.agent.common.wait import ask_all
from pgstead.agent.on_call.cards import text_of
from pgstead.agent.on_call.probes import ASK_SECONDS

_LISTEN_SECONDS = 1.0
_AF_PACKET, _ARP = 17, 0x0806


def holders_of(virtual: str, own: str, addresses: Mapping[str, str]) -> list[str]:
    """Of the load balancers with these `addresses`, among which is this host's `own`.

    Another host that has the address is named by its hardware address. It needs root.
    """
    done = run_tool(["ip", "-json", "address", "show"], None, ASK_SECONDS)
    devices = {
        ip_address(one["local"]): link["ifname"]
        for link in json.loads(checked(done))
        for one in link["addr_info"]
    }
    device = devices[ip_address(addresses[own])]
    others = {name: address for name, address in addresses.items() if name != own}
    asked = [virtual, *others.values()]
    claims = []
    for answer in ask_all(lambda address: _claims(address, device), asked, ASK_SECONDS):
        if isinstance(answer, Exception):
            raise answer
        claims.append(answer)
    names = {hardware: name for name, found in zip(others, claims[1:]) for hardware in found}
    found = [names.get(hardware, hardware.hex(":")) for hardware in claims[0]]
    return sorted({*found, *([own] if ip_address(virtual) in devices else [])})


def _claims(address: str, device: str) -> set[bytes]:
    """The hardware addresses of the other hosts that have this IP address."""
    wanted = ip_address(address).packed
    own = bytes.fromhex(text_of(f"/sys/class/net/{device}/address").replace(":", ""))
    if ":" not in address:  # an ARP probe (RFC 5227), which changes nobody's cache
        with socket.socket(_AF_PACKET, socket.SOCK_DGRAM) as link:
            link.bind((device, _ARP))
            probe = struct.pack("!HHBBH", 1, 0x0800, 6, 4, 1) + own + bytes(10) + wanted
            link.sendto(probe, (device, _ARP, 0, 0, b"\xff" * 6))
            return {
                one[8:14] for one in _heard(link) if (one[6:8], one[14:18]) == (b"\0\2", wanted)
            }
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as link:
        # A neighbor solicitation (RFC 4861, 4.3)
        link.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        link.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        group = ip_address(ip_address("ff02::1:ff00:0").packed[:13] + wanted[13:])
        place = (str(group), 0, 0, socket.if_nametoindex(device))
        link.sendto(b"\x87" + bytes(7) + wanted + b"\1\1" + own, place)
        answers = (one for one in _heard(link) if one.startswith(b"\x88"))
        return {one[26:32] for one in answers if one[8:26] == wanted + b"\2\1"} - {own}


def _heard(link: socket.socket) -> Iterator[bytes]:
    end = time.monotonic() + _LISTEN_SECONDS
    with suppress(socket.timeout):
        while (left := end - time.monotonic()) > 0:
            link.settimeout(left)
            yield link.recv(1500)
