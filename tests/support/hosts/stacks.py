"""A stack on a lab's hosts: where its machines are, and changes of its file."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import yaml

from support.hosts.lab import NETWORK, PROXY, Host, Lab
from support.stack import Stack

VIRTUAL_IP = str(NETWORK[100])

PROXY_PASSWORD = "word-for-the-proxy"

BARE = "db1"
"""A host that has no packages at first."""

SPARE = "db4"
"""A host that is in no stack file at first."""


def platform(lab: Lab, *names: str) -> dict[str, Any]:
    """The stack file's key for these hosts."""
    addresses = {name: lab.hosts[name].address for name in names}
    proxy = PROXY.replace("//", f"//lab:{PROXY_PASSWORD}@")
    return {"kind": "hosts", "hosts": addresses, "http_proxy": proxy}


def own_sockets(lab: Lab) -> dict[str, str]:
    """Variables that keep a stack's ssh connections from other labs, which have its addresses."""
    return {"XDG_RUNTIME_DIR": str(lab.folder)}


def hosts_of(lab: Lab, stack: Stack) -> list[Host]:
    """The hosts that the stack file names, in its order."""
    return [lab.hosts[name] for name in yaml.safe_load(stack.file.read_text())["platform"]["hosts"]]


def host_of(lab: Lab, stack: Stack, machine: str) -> Host:
    """Machines are numbered in the order of the hosts."""
    return hosts_of(lab, stack)[int(machine.rpartition("-")[2]) - 1]


def leader_and_host(lab: Lab, stack: Stack) -> tuple[str, Host]:
    leader = stack.leader()
    return leader, host_of(lab, stack, leader)


@contextmanager
def editing(stack: Stack) -> Iterator[dict[str, Any]]:
    """The stack file's content, which is written back at the end of the block."""
    document = yaml.safe_load(stack.file.read_text())
    yield document
    stack.file.write_text(yaml.safe_dump(document, sort_keys=False))
