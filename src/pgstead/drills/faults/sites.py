"""A planned move to the second site, and back.

It is not in `ALL`: it changes another stack, so it runs only when it is named.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from pgstead.drills.cluster import DrilledCluster
from pgstead.errors import PgsteadError

NAME = "site-swap"
TITLE = "writes move to the second site, and back"


@dataclass(frozen=True, slots=True)
class Swapped:
    """The second site leads, until `restore`."""

    what: str
    at: float
    back: Callable[[], None]
    hold: float = 0.0

    def restore(self) -> None:
        self.back()


@dataclass(frozen=True, slots=True)
class SiteSwap:
    """`there` promotes the site that is called `second`, `back` the one that led."""

    second: str
    there: Callable[[], None]
    back: Callable[[], None]
    name: str = NAME
    title: str = TITLE

    def refused(self, cluster: DrilledCluster) -> str | None:  # noqa: ARG002 - as every fault
        """Possible wherever there are two sites."""
        return None

    def strike(self, cluster: DrilledCluster) -> Swapped:  # noqa: ARG002 - as every fault
        """Returns when the second site takes writes, and the first follows it."""
        began = time.monotonic()
        try:
            self.there()
        except PgsteadError:
            with suppress(PgsteadError):
                self.back()
            raise
        return Swapped(f"promoted {self.second}", began, self.back)
