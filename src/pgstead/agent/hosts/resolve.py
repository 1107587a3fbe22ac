"""resolve NAME...: print this host's own addresses, and those that the names have here, as JSON."""

from __future__ import annotations

import json
import socket
import sys
from collections.abc import Iterable

from pgstead.agent.common.process import output_or_exit
from pgstead.agent.common.wait import ask_all

RESOLVE_SECONDS = 3.0
"""A DNS server that is down would hold up each name for half a minute (resolv.conf(5))."""


def resolved(names: Iterable[str]) -> dict[str, list[str]]:
    """The addresses of each name; none for one that gets no answer in time."""

    def ask(name: str) -> list[str]:
        return sorted({str(one[4][0]) for one in socket.getaddrinfo(name, None)})

    names = list(names)
    answers = zip(names, ask_all(ask, names, RESOLVE_SECONDS))
    return {name: answer if isinstance(answer, list) else [] for name, answer in answers}


def own_addresses() -> list[str]:
    interfaces = json.loads(output_or_exit("ip", "-json", "address", "show"))
    return [one["local"] for each in interfaces for one in each.get("addr_info", ())]


if __name__ == "__main__":
    print(json.dumps({"own": own_addresses(), "names": resolved(sys.argv[1:])}))
