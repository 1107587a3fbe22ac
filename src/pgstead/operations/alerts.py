"""A stack's alerts as its user sees them: whether they are sent, and a test."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from pgstead.alerts import service
from pgstead.alerts.news import Kind, Message
from pgstead.alerts.notifier import Notes
from pgstead.alerts.sender import Recipient, send
from pgstead.clusters.backups.timelines import shown
from pgstead.errors import PgsteadError, SpecError
from pgstead.operations.session import open_session

if TYPE_CHECKING:
    from pgstead.operations.session import Session


def test(file: Path) -> str:
    """Send a test message as the watcher would. Gives who accepted it, in words.

    Raises `SpecError` if the stack has no alerts, and `NotReady` if it was not accepted.
    """
    with open_session(file) as session:
        there, stack = recipient(session), session.stack.name
        send(there, stack, Message(Kind.TEST, f"{stack}: this is a test of pgstead's alerts"))
        return str(there)


def recipient(session: Session) -> Recipient:
    """Who is told. Raises `SpecError` if the stack has no alerts."""
    alerts = session.stack.alerts
    if alerts is None:
        raise SpecError(
            f"the stack {session.stack.name} has no alerts",
            hint=f"add `alerts` with a command or a webhook to {session.file}",
        )
    webhook = alerts.webhook.get_secret_value() if alerts.webhook else None
    if session.stack.platform.kind != "local":
        return Recipient(alerts.command, webhook)
    there = session.local_platform.reach(service.NAME)
    return Recipient(alerts.command, webhook, there.user, there.environment)


def notes_of(session: Session) -> Path:
    """The notes of `pgstead sentinel`, which sends alerts where that is no machine of the stack."""
    return session.client_folder / "alerts.json"


def condition(session: Session) -> tuple[str, tuple[str, ...]]:
    """When the last alert was sent, in words, and why none can be sent now."""
    text: str | None = None
    with suppress(PgsteadError, OSError):
        if session.platform.kind == "local":
            text = session.platform.reach(service.NAME).read(service.NOTES)
        else:
            text = notes_of(session).read_text(encoding="utf-8")
    if text is None and session.platform.kind != "local":
        return f"alerts are sent while `pgstead sentinel {session.file}` runs", ()
    notes = Notes.parse(text or "")
    last = (
        f"the last alert was sent on {shown(notes.sent)}" if notes.sent else "no alert was sent yet"
    )
    if not notes.failure:
        return last, ()
    return last, (f"alerts cannot be sent since {shown(notes.failing)}: {notes.failure}",)
