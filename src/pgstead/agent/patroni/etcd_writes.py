"""Keeps Patroni from waiting for a lost etcd once for each key that a round would write.

It does not feed the watchdog meanwhile, and `timings/watchdog.py` allows for one such wait. Each
round begins by reading etcd, and then writes whatever is still out of date.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

_WRITES_OF_A_ROUND = (
    "_write_failsafe",
    "set_sync_state_value",
    "set_history_value",
    "touch_member",
)


def skip_writes_after_a_failure(store_class: type) -> None:
    """Change Patroni's `Etcd3`. Each of these writes returns False if it has failed."""
    for name in _WRITES_OF_A_ROUND:
        setattr(store_class, name, _unless_failed(getattr(store_class, name)))


def _unless_failed(write: Callable[..., object]) -> Callable[..., object]:
    def guarded(store: object, *arguments: Any, **keywords: Any) -> object:
        # Patroni sets the flag at each failed call, and clears it at each that succeeds.
        return not getattr(store, "_has_failed", False) and write(store, *arguments, **keywords)

    return guarded
