"""How long planned work waits for an application's sessions before it ends them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class ClientWaits:
    """Seconds at most.

    `transactions` is for long ones, before the leader stops. `drain` is for sessions to leave a
    standby or a load balancer that stops; None is the default of each step.
    """

    transactions: float = 10.0
    drain: float | None = None


_chosen = [ClientWaits()]


def client_waits() -> ClientWaits:
    """Those in force."""
    return _chosen[-1]


@contextmanager
def waiting_for_clients(**seconds: float) -> Iterator[None]:
    """Change fields of `ClientWaits` meanwhile, in all threads: a command's steps run in many."""
    _chosen.append(replace(client_waits(), **seconds))
    try:
        yield
    finally:
        _chosen.pop()
