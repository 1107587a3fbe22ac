"""Sends a message from this computer, with pgstead's errors and without its secrets."""

from __future__ import annotations

from pgstead.agent.alerts.delivery import Recipient, Undelivered, deliver
from pgstead.agent.alerts.news import Alert
from pgstead.errors import NotReady
from pgstead.redaction import redact

__all__ = ["Recipient", "send"]


def send(recipient: Recipient, stack: str, message: Alert) -> str:
    """Send a message, and give what the recipient said. Raises `NotReady` if it is not accepted."""
    try:
        return redact(deliver(recipient, stack, message))
    except Undelivered as error:
        raise NotReady(redact(str(error))) from None
