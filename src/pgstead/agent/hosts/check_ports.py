"""check_ports JSON: print who uses this host's ports, and which ports of others do not answer.

All hosts run this at the same time. Each listens on those of its `own` ports that are free, and
tries those of the `others` until they answer or `seconds` have passed. A host's ports are given by
address, one for each network and in the same order. Processes with `mark` in their cgroup are the
stack's own.
"""

from __future__ import annotations

import json
import re
import socket
import sys
import threading
import time
from contextlib import suppress

from pgstead.agent.common.files import read_text
from pgstead.agent.common.process import output_or_exit
from pgstead.agent.common.wait import attempts

OTHER_STACK = "the stack "
"""What stands before the name of another stack, in place of its process."""


def listeners(own: list[str], ports: list[int], mark: str) -> dict[str, str]:
    """The other programs that listen on those ports, by port."""
    found = {}
    for line in output_or_exit("ss", "-Hltnp").splitlines():
        address, _, port = line.split()[3].rpartition(":")
        address = address.partition("%")[0].strip("[]")
        if int(port) in ports and address in ("*", "0.0.0.0", "::", *own):  # noqa: S104 - only read
            who = re.search(r'\("([^"]*)",pid=(\d+)', line)
            cgroup = (who and read_text(f"/proc/{who[2]}/cgroup")) or ""
            if mark in cgroup:
                continue
            if stack := re.search(r"/pgstead_([^_/]+)_", cgroup):
                found[port] = f"{OTHER_STACK}{stack[1]}"
            else:
                found[port] = f"{who[1]} (process {who[2]})" if who else "somebody"
    return found


def family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def has_address(own: str) -> bool:
    try:
        socket.create_server((own, 0), family=family(own)).close()
    except OSError:
        return False
    return True


def source(address: str) -> str | None:
    """The address from which the kernel sends to that one; nothing is sent."""
    with suppress(OSError), socket.socket(family(address), socket.SOCK_DGRAM) as probe:
        probe.connect((address, 9))
        return str(probe.getsockname()[0])
    return None


def accept(server: socket.socket, hosts: int, until: float) -> None:
    """Accept connections until that many hosts have connected."""
    server.settimeout(0.2)
    seen: set[str] = set()
    while time.monotonic() < until and len(seen) < hosts:
        with suppress(OSError):
            connection, peer = server.accept()
            connection.close()
            seen.add(peer[0])


def unreachable(
    own: dict[str, list[int]], others: list[dict[str, list[int]]], until: float
) -> dict[str, list[int]]:
    """The ports of other hosts that did not answer in time, by address."""
    servers, met = [], []
    for address, ports in own.items():
        for port in ports:
            with suppress(OSError):
                servers.append(socket.create_server((address, port), family=family(address)))

    def connect(mine: str, address: str, port: int) -> None:
        for _ in attempts(until - time.monotonic()):
            with suppress(OSError):
                socket.create_connection((address, port), 1, (mine, 0)).close()
                met.append((address, port))
                return

    ways = [
        (mine, address, port)
        for other in others
        for mine, address in zip(own, other)
        for port in other[address]
    ]
    work = [threading.Thread(target=accept, args=(one, len(others), until)) for one in servers]
    work += [threading.Thread(target=connect, args=one) for one in ways]
    for thread in work:
        thread.start()
    for thread in work:
        thread.join()
    for server in servers:
        server.close()
    lost: dict[str, list[int]] = {}
    for _, address, port in ways:
        if (address, port) not in met:
            lost.setdefault(address, []).append(port)
    return lost


def main(question: str) -> None:
    asked = json.loads(question)
    own, others, until = asked["own"], asked["others"], time.monotonic() + asked["seconds"]
    ports = [port for some in own.values() for port in some]
    absent = [one for one in own if not has_address(one)]
    chosen = ((mine, source(theirs)) for other in others for mine, theirs in zip(own, other))
    answer = {
        "listeners": listeners(list(own), ports, asked["mark"]),
        "absent": absent,
        "sources": {
            mine: one for mine, one in chosen if one and one != mine and mine not in absent
        },
        "unreachable": unreachable(own, others, until),
    }
    print(json.dumps(answer))


if __name__ == "__main__":
    main(sys.argv[1])
