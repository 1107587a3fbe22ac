"""From a pure decision to steps: wait while it says so, stop where it refuses."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Protocol

from pgstead.agent.common.progress import Amount
from pgstead.engine.resource import Step
from pgstead.errors import Refused
from pgstead.waiting import wait


class Decision(Protocol):
    """What `etcd.membership.Next` and `patroni.rolling_restart.Next` have in common."""

    @property
    def do(self) -> str:
        """The next thing to do; `wait` and `refuse` are those handled here."""

    @property
    def reason(self) -> str:
        """Why."""


DEADLINE = 90.0
"""Seconds for a cluster to become healthy by itself: more than Patroni's ttl and a restart."""


def decided[D: Decision](
    decide: Callable[[], D],
    *,
    what: str,
    hint: str,
    deadline: float = DEADLINE,
    progress: Callable[[], Iterable[Amount]] = tuple,
) -> Generator[Step, None, D]:
    """Steps until there is something else to do than to wait; gives that decision.

    Waiting is a step of its own, so that users see what is waited for. A repair may run beside
    it, so the decision is made again afterwards.
    Raises `Refused` if the decision is to refuse, `NotReady` when the deadline passes.
    """

    def await_decision() -> None:
        wait_until_decided(decide, what=what, deadline=deadline, progress=progress)

    while (decision := decide()).do == "wait":
        yield Step(f"wait for {what}: {decision.reason}", await_decision, is_long=True)
    if decision.do == "refuse":
        raise Refused(f"{what}: {decision.reason}", hint=hint)
    return decision


def wait_until_decided[D: Decision](
    decide: Callable[[], D],
    *,
    what: str,
    deadline: float = DEADLINE,
    interval: tuple[float, float] = (0.1, 0.5),
    words: Callable[[], str] = str,
    progress: Callable[[], Iterable[Amount]] = tuple,
) -> D:
    """Decide again and again until there is something else to do than to wait.

    `words` gives what the servers log about it, which is shown after some seconds. The
    `deadline` counts from the last `progress`, as in `waiting.wait`.
    """
    last: list[str] = []

    def ask() -> D | None:
        decision = decide()
        last[:] = [decision.reason]
        return None if decision.do == "wait" else decision

    return wait(
        ask,
        deadline=deadline,
        what=what,
        error=lambda: "; ".join(filter(None, (*last, words()))),
        interval=interval,
        progress=progress,
    )
