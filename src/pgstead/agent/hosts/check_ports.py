"""check_ports JSON: print who uses this host's ports, and which ports of others do not answer.

All hosts run this at the same time. Each listens on those of its `ports` that are free, and tries
the ports of the `others` until they answer or `seconds` have passed. Processes with `mark` in their
cgroup are the stack's own.
"""

from __future__ import annotations

import json
import re
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress


def is_ours(pid: str, mark: str) -> bool:
    try:
        with open(f"/proc/{pid}/cgroup") as file:
            return mark in file.read()
    except OSError:
        return False


def listeners(own: str, ports: list[int], mark: str) -> dict[str, str]:
    """The other programs that listen on those ports, by port."""
    words = ["ss", "-Hltnp"]
    said = subprocess.run(words, stdout=subprocess.PIPE, check=True).stdout.decode()
    found = {}
    for line in said.splitlines():
        address, _, port = line.split()[3].rpartition(":")
        address = address.strip("[]").partition("%")[0]
        if int(port) in ports and address in ("*", "0.0.0.0", "::", own):  # noqa: S104 - only read
            who = re.search(r'\("([^"]*)",pid=(\d+)', line)
            if not (who and is_ours(who[2], mark)):
                found[port] = f"{who[1]} (process {who[2]})" if who else "somebody"
    return found


def has_address(own: str) -> bool:
    try:
        socket.create_server((own, 0)).close()
    except OSError:
        return False
    return True


def accept(server: socket.socket, hosts: int, until: float) -> None:
    """Accept connections until that many hosts have connected."""
    server.settimeout(0.2)
    seen: set[str] = set()
    while time.monotonic() < until and len(seen) < hosts:
        with suppress(OSError):
            connection, (address, _) = server.accept()
            connection.close()
            seen.add(address)


def unreachable(
    own: str, ports: list[int], others: dict[str, list[int]], until: float
) -> dict[str, list[int]]:
    """The ports of other hosts that did not answer in time, by address."""
    servers, met = [], []
    for port in ports:
        with suppress(OSError):
            servers.append(socket.create_server((own, port)))

    def connect(address: str, port: int) -> None:
        while time.monotonic() < until:
            with suppress(OSError):
                socket.create_connection((address, port), 1, (own, 0)).close()
                met.append((address, port))
                return
            time.sleep(0.1)

    pairs = [(address, port) for address, theirs in others.items() for port in theirs]
    work = [threading.Thread(target=accept, args=(one, len(others), until)) for one in servers]
    work += [threading.Thread(target=connect, args=one) for one in pairs]
    for thread in work:
        thread.start()
    for thread in work:
        thread.join()
    for server in servers:
        server.close()
    lost: dict[str, list[int]] = {}
    for address, port in pairs:
        if (address, port) not in met:
            lost.setdefault(address, []).append(port)
    return lost


def main(question: str) -> None:
    asked = json.loads(question)
    own, until = asked["address"], time.monotonic() + asked["seconds"]
    answer = {
        "listeners": listeners(own, asked["ports"], asked["mark"]),
        "has_address": has_address(own),
        "unreachable": unreachable(own, asked["ports"], asked["others"], until),
    }
    print(json.dumps(answer))


if __name__ == "__main__":
    main(sys.argv[1])
