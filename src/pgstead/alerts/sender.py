"""Hand a message to the user's command or webhook, and see whether it is accepted."""

from __future__ import annotations

import http.client
import json
import os
import pwd
import tempfile
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit

from pgstead.alerts.news import Message
from pgstead.clients.tls import expired_or_untrusted
from pgstead.clusters.condition import in_time
from pgstead.errors import CommandFailed, NotReady
from pgstead.redaction import redact, remember
from pgstead.run import run, tail

SECONDS = 30
"""For a command to end, or a webhook to answer."""

SHOWN = 300
"""Characters of what a command or a webhook says that an error shows at most."""


@dataclass(frozen=True, slots=True)
class Recipient:
    """Where messages go: a command for `sh`, or the address of a webhook.

    The command is run as `user`, with only these variables in its `environment`; by default as this
    process.
    """

    command: str | None = None
    webhook: str | None = field(default=None, repr=False)
    user: str | None = None
    environment: Mapping[str, str] | None = None

    def __str__(self) -> str:
        return "the webhook" if self.command is None else "the command"


def send(recipient: Recipient, stack: str, message: Message) -> None:
    """Send a message. Raises `NotReady` with the reason if it was not accepted."""
    if recipient.command is None:
        _post(recipient.webhook or "", stack, message)
    else:
        _run(recipient, recipient.command, stack, message)


def _run(recipient: Recipient, command: str, stack: str, message: Message) -> None:
    """Run the command, with the text on standard input.

    The command itself is in the environment, since every user of a machine can read arguments.
    timeout(1) also ends what it has started.
    """
    inherited = os.environ if recipient.environment is None else recipient.environment
    own = {
        "HOME": _home(recipient.user),  # with the settings of `mail`; a service has another one
        "PGSTEAD_STACK": stack,
        "PGSTEAD_ALERT": message.kind.value,
        "PGSTEAD_COMMAND": command,
    }
    # A file takes what it writes: what goes on in the background would keep a pipe open.
    with tempfile.TemporaryFile() as output:
        try:
            done = run(
                ("timeout", "-k", "5", str(SECONDS), "/bin/sh", "-c", 'eval "$PGSTEAD_COMMAND"'),
                user=recipient.user,
                stdin=message.text + "\n",
                env={**inherited, **own},
                cwd=Path("/"),
                output=output,
                timeout=SECONDS + 10,
                check=False,
            )
        except CommandFailed:
            raise _late() from None
        output.seek(0)
        said = _short(tail(output.read().decode(errors="replace"), 3))
    if done.code in _TIMED_OUT:
        raise _late()
    if done.code != 0:
        raise NotReady(f"the command failed with exit code {done.code}: {said}")


def _home(user: str | None) -> str:
    try:
        return (pwd.getpwnam(user) if user else pwd.getpwuid(os.geteuid())).pw_dir
    except KeyError:
        return "/"


_TIMED_OUT = (124, 137, -9)
"""How timeout(1) ends if the time was over, and if the command also had to be killed."""


def _late() -> NotReady:
    return NotReady(f"the command timed out after {SECONDS} s")


def _short(said: str) -> str:
    return redact(" ".join(said.split()))[:SHOWN] or "no output"


class _NoRedirect(urllib.request.HTTPRedirectHandler):
    """Takes a redirection for an error: the message would not be sent again to the new address."""

    def redirect_request(self, *_: Any) -> None:
        return None


def _post(address: str, stack: str, message: Message) -> None:
    """Send JSON whose `text` Slack, Mattermost and others show."""
    parts = urlsplit(address)
    remember((address, parts.path, parts.query))
    body = {"text": message.text, "stack": stack, "alert": message.kind.value}
    request = urllib.request.Request(  # noqa: S310 - the stack file allows http and https only
        address,
        json.dumps(body).encode(),
        {"Content-Type": "application/json", "User-Agent": "pgstead"},
    )

    def ask() -> str:
        """Post it; gives what went wrong."""
        try:
            opener = urllib.request.build_opener(_NoRedirect)
            with opener.open(request, timeout=SECONDS / 3) as answer:
                answer.read(1)
        except HTTPError as error:
            return f"the webhook answered {error.code}: {_short(_read(error))}"
        except (OSError, http.client.HTTPException, ValueError) as error:
            reason = error.reason if isinstance(error, URLError) else error
            why = expired_or_untrusted(reason) if isinstance(reason, BaseException) else ""
            return f"the webhook does not answer: {why or _short(str(reason))}"
        return ""

    # A server may send its answer byte by byte, each within the time of a socket.
    answered = in_time({"webhook": ask}, SECONDS)
    if not answered:
        raise NotReady(f"the webhook did not answer in full within {SECONDS} s")
    if answered["webhook"]:
        raise NotReady(answered["webhook"])


def _read(error: HTTPError) -> str:
    try:
        return error.read(SHOWN).decode(errors="replace")
    except (OSError, http.client.HTTPException):
        return ""
