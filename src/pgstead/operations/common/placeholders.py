"""Placeholders for addresses that only a host or a cloud knows, while it does not answer."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from itertools import chain
from typing import TYPE_CHECKING

from pgstead.errors import PlatformError, Unreachable
from pgstead.spec.source import walk

if TYPE_CHECKING:
    from pgstead.engine.addresses import Allocate
    from pgstead.modules.base import Facts
    from pgstead.spec import Stack

NETWORKS = ("192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24")
"""Addresses that no machine has: they are reserved for documentation (RFC 5737)."""


class StandIns:
    """Gives out placeholder addresses, and replaces them by a description in the output.

    It gives out none of `besides`.
    """

    def __init__(self, besides: Collection[str] = ()) -> None:
        hosts = chain.from_iterable(ipaddress.ip_network(one).hosts() for one in NETWORKS)
        self._free = (one for one in map(str, hosts) if one not in besides)
        self._words: dict[str, str] = {}
        self.reason: str | None = None
        """Why placeholders were needed; None if there are none."""

    def allocate(self, ask: Allocate) -> Allocate:
        """Like `ask`, but gives placeholders if nobody answers."""

        def asked(machines: Iterable[str], taken: Mapping[str, str]) -> Mapping[str, str]:
            names = list(machines)
            try:
                return ask(names, taken)
            except Unreachable as error:
                used = frozenset(taken.values())
                return {one: self._stand_in(f"(address of {one})", error, used) for one in names}

        return asked

    def facts(self, found: Facts) -> Facts:
        """The platform's facts, with placeholders for a cloud's ports if it does not answer."""

        def port_address(port: str) -> str | None:
            try:
                return found.port_address(port)
            except Unreachable as error:
                return self._stand_in(f"(address of the port {port})", error)

        return replace(found, port_address=port_address)

    def of_name(self, name: str, error: Unreachable) -> tuple[str, str]:
        """An IPv4 and an IPv6 placeholder for a host's DNS name (RFC 3849)."""
        four = self._stand_in(f"(address of {name})", error)
        six = str(ipaddress.ip_address(f"2001:db8::{four.replace('.', ':')}"))
        self._words[six] = self._words[four]
        return four, six

    def _stand_in(self, words: str, error: Unreachable, used: frozenset[str] = frozenset()) -> str:
        self.reason = error.message
        for address, known in self._words.items():
            if known == words:
                return address
        for address in self._free:
            if address not in used:
                self._words[address] = words
                return address
        raise PlatformError(f"too many machines to render without a connection: {error.message}")

    def told(self, text: str) -> str:
        """`text` with a description in place of each placeholder."""
        if not self._words:
            return text
        known = "|".join(map(re.escape, self._words))
        return re.sub(rf"(?<![\d.])({known})(?!\.?\d)", lambda one: self._words[one[1]], text)


def written_addresses(stack: Stack) -> frozenset[str]:
    """The IPv4 addresses in a stack file, and in what it reads: none of them is a placeholder."""
    texts = (*(one for _, one in walk(stack.written)), *stack.source.outside.values())
    every = " ".join(one for one in texts if isinstance(one, str))
    return frozenset(re.findall(r"\d+\.\d+\.\d+\.\d+", every))
