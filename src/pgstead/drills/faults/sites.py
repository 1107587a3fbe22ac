"""A planned move to the second site, and back.

It is not in `ALL`: it changes another stack, so it runs only when it is named.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults.damage import SingleFault, Struck
from pgstead.errors import PgsteadError

NAME = "site-swap"
TITLE = "writes move to the second site, and back"


def site_swap(second: str, there: Callable[[], None], back: Callable[[], None]) -> SingleFault:
    """`there` promotes the site that is called `second`, `back` the one that led."""

    def swap(_cluster: DrilledCluster) -> Struck:
        """Returns when the second site takes writes, and the first follows it."""
        began = time.monotonic()
        try:
            there()
        except PgsteadError:
            with suppress(PgsteadError):
                back()
            raise
        return Struck(f"promoted {second}", began, back)

    return SingleFault(NAME, TITLE, swap)
