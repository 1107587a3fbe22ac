"""resolve NAME...: print this host's own addresses, and those that the names have here, as JSON."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterable
from contextlib import suppress

RESOLVE_SECONDS = 3.0
"""A DNS server that is down would hold up each name for half a minute (resolv.conf(5))."""


def resolved(names: Iterable[str]) -> dict[str, list[str]]:
    """The addresses of each name; none for one that gets no answer in time."""
    found: dict[str, list[str]] = {name: [] for name in names}

    def ask(name: str) -> None:
        with suppress(OSError):
            found[name] = sorted({str(one[4][0]) for one in socket.getaddrinfo(name, None)})

    threads = [threading.Thread(target=ask, args=(name,), daemon=True) for name in found]
    for thread in threads:
        thread.start()
    until = time.monotonic() + RESOLVE_SECONDS
    for thread in threads:
        thread.join(max(until - time.monotonic(), 0))
    return dict(found)


def own_addresses() -> list[str]:
    words = ["ip", "-json", "address", "show"]
    interfaces = json.loads(subprocess.run(words, stdout=subprocess.PIPE, check=True).stdout)
    return [one["local"] for each in interfaces for one in each.get("addr_info", ())]


if __name__ == "__main__":
    print(json.dumps({"own": own_addresses(), "names": resolved(sys.argv[1:])}))
