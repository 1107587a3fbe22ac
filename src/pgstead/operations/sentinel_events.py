"""The events that a stack's sentinels have logged."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from pgstead.errors import PlatformError
from pgstead.operations.session import Session
from pgstead.sentinel import service
from pgstead.sentinel.events import Event, parse


def log_file(session: Session) -> Path:
    """The event log of sentinels that run on this computer, outside any machine."""
    return session.client_folder / "sentinel.jsonl"


def events(session: Session, last: int) -> tuple[Event, ...]:
    """The last events of the stack's sentinels, the oldest first."""
    texts = [_text(log_file(session))]
    for one in session.machines:
        if one.name.startswith(service.NAME):
            with suppress(PlatformError):
                texts.append(session.platform.reach(one.name).read(service.EVENTS) or "")
    # One line more: the last may be half written.
    found = [event for text in texts for event in parse(text.splitlines()[-last - 1 :])]
    return tuple(sorted(found, key=lambda event: event.at)[-last:])


def _text(file: Path) -> str:
    with suppress(OSError):
        return file.read_text(encoding="utf-8")
    return ""
