"""What `pgstead-host` knows of the machines on its host: a card for each, without secrets.

    /usr/local/lib/pgstead-host/STACK/MACHINE/card.json
    /usr/local/lib/pgstead-host/STACK/MACHINE/pgstead-host.py

These paths and `--stack` are all that stacks of different releases share, so they never change.
They are outside the machines' folders, whose disk may be missing.
"""

from __future__ import annotations

import glob
import json
from dataclasses import dataclass, field, fields
from typing import Any

from pgstead.agent.backups.server import Failure
from pgstead.agent.daemon.member import endpoint_of

COMMAND = "/usr/local/bin/pgstead-host"
CARDS = "/usr/local/lib/pgstead-host"
CARD_FILE, PROGRAM_FILE = "card.json", "pgstead-host.py"

POSTGRES, ETCD, BALANCER = "PostgreSQL", "etcd", "load balancer"


@dataclass(frozen=True)
class Peer:
    """A machine of the stack. `port` is that of Patroni's API, of etcd's clients, or for writes.

    People log in at its `address`. Servers ask it at its `private` one, if it has that.
    """

    name: str
    kind: str
    cluster: str
    address: str
    port: int
    private: str | None = None

    @property
    def place(self) -> str:
        return endpoint_of(self.private or self.address, self.port)


@dataclass(frozen=True)
class Card:
    """A machine on this host; `peers` include it. A new field needs a default.

    `units` are by service, `folders` those with data, `programs` command lines by tool, and `files`
    the paths of its own settings, sockets and certificates. With `strict`, commits wait for a
    standby. `hosts` and `virtual_ips` are by the name of a peer, for those that have one.
    `target` is the name under which its backups are taken, and `backup_limits` are by repository.
    `memory` is PostgreSQL's share of a shared host in MB, for the plans of other stacks there.
    """

    stack: str
    own: Peer
    peers: list[Peer]
    units: dict[str, str]
    folders: list[str]
    programs: dict[str, list[str]] = field(default_factory=dict)
    files: dict[str, str] = field(default_factory=dict)
    strict: bool = False
    hosts: dict[str, str] = field(default_factory=dict)
    virtual_ips: dict[str, str] = field(default_factory=dict)
    synchronous: bool = False
    target: str = ""
    backup_limits: dict[str, dict[str, Any]] = field(default_factory=dict)
    memory: int = 0
    is_memory_given: bool = False

    @property
    def members(self) -> list[Peer]:
        """Those of its own cluster."""
        own = (self.own.kind, self.own.cluster)
        return [one for one in self.peers if (one.kind, one.cluster) == own]

    def where(self, peer: Peer) -> str:
        """A peer's address, with the name of its host if it has one."""
        return f"{self.hosts.get(peer.name, '')} {peer.address}".strip()


def is_on_call(place: str) -> bool:
    """Whether a path is one of the command's own, which are the same on a shared host."""
    return place == COMMAND or f"{place}/".startswith(f"{CARDS}/")


def load_cards(stack: str, folder: str = CARDS) -> list[Card]:
    """The machines of a stack on this host."""
    found = []
    for file in sorted(glob.glob(f"{glob.escape(f'{folder}/{stack}')}/*/{CARD_FILE}")):
        try:
            found.append(card_in(text_of(file)))
        except (ValueError, KeyError, TypeError):
            raise Failure(f"{file} is damaged", hint="`pgstead up` puts it back") from None
    return found


def card_in(text: str) -> Card:
    said = json.loads(text)
    known = {one.name: said[one.name] for one in fields(Card) if one.name in said}
    peers = [Peer(**one) for one in said["peers"]]
    return Card(**{**known, "own": Peer(**said["own"]), "peers": peers})


def text_of(file: str) -> str:
    """Raises `Failure` with the path if it cannot be read."""
    try:
        with open(file, encoding="utf-8") as opened:
            return opened.read()
    except OSError as error:
        raise Failure(f"cannot read {file}: {error.strerror}") from None


def elsewhere(cards: list[Card], kind: str) -> str:
    """The stack's machines of a kind, with their addresses; empty if it has none."""
    return ", ".join(f"{one.name} ({one.address})" for one in cards[0].peers if one.kind == kind)
