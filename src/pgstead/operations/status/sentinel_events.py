"""The events that a stack's sentinels have logged."""

from __future__ import annotations

import operator
from contextlib import suppress
from pathlib import Path

from pgstead.errors import PlatformError
from pgstead.operations.session import Session
from pgstead.sentinel import service
from pgstead.sentinel.events import Event, Situation, parse
from pgstead.waiting import latest

_RETURNING = 5.0
"""Seconds that a sentinel gets to notice that etcd is back."""


def log_file(session: Session) -> Path:
    """The event log of sentinels that run on this computer, outside any machine."""
    return session.client_folder / "sentinel.jsonl"


def events(session: Session, last: int) -> tuple[Event, ...]:
    """The last events of the stack's sentinels, the oldest first."""
    texts = [_text(log_file(session)), *_logs(session).values()]
    # One line more: the last may be half written.
    found = [event for text in texts for event in parse(text.splitlines()[-last - 1 :])]
    return tuple(sorted(found, key=lambda event: event.at)[-last:])


def without_etcd(session: Session) -> dict[str, str]:
    """The sentinels among the stack's machines that cannot use etcd, each with the reason."""

    def reasons() -> dict[str, str]:
        last = {name: parse(text.splitlines()[-1:]) for name, text in _logs(session).items()}
        return {
            name: event.detail
            for name, logged in last.items()
            for event in logged
            if event.situation is Situation.NO_QUORUM
        }

    if not reasons() or not session.is_unlocked:
        return {}
    what = "the sentinel to reach etcd"
    return latest(reasons, operator.not_, deadline=_RETURNING, interval=(0.2, 0.5), what=what)


def _logs(session: Session) -> dict[str, str]:
    """The event log of each machine that runs a sentinel."""
    texts: dict[str, str] = {}
    for machine in session.machines:
        if machine.name.startswith(service.NAME):
            with suppress(PlatformError):
                texts[machine.name] = (
                    session.platform.reach(machine.name).read(service.EVENTS) or ""
                )
    return texts


def _text(file: Path) -> str:
    with suppress(OSError):
        return file.read_text(encoding="utf-8")
    return ""
