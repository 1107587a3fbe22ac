"""Hands a message to the user's command or webhook, and calls the heartbeat's URL."""

from __future__ import annotations

import http.client
import json
import os
import pwd
import ssl
import tempfile
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit

from pgstead.agent.alerts.news import Alert
from pgstead.agent.common.process import TIMED_OUT, run_program, time_limited
from pgstead.agent.common.wait import in_time

DELIVERY_SECONDS = 30
"""For a command to end, or a webhook to answer."""

_SHOWN_ANSWER = 300
"""Characters of what a command or a webhook says that are shown at most."""

_TIMED_OUT = (TIMED_OUT, 137, -9)
"""How timeout(1) ends if the time was over, and if the command also had to be killed."""

_SHORTEST_TOKEN = 6
"""A shorter part of a URL is not hidden in answers: it would blank out ordinary words."""


@dataclass(frozen=True)
class Recipient:
    """Where messages go: a command for `sh`, or the address of a webhook; maybe neither.

    The command is run as `user`, with only these variables in its `environment`; by default as this
    process. `proxy` is for URLs that cannot be reached directly.
    """

    command: str | None = None
    webhook: str | None = field(default=None, repr=False)
    user: str | None = None
    environment: Mapping[str, str] | None = None
    heartbeat: str | None = field(default=None, repr=False)
    proxy: str | None = field(default=None, repr=False)

    @property
    def listens(self) -> bool:
        """Whether it takes messages, and not only a heartbeat."""
        return bool(self.command or self.webhook)

    def __str__(self) -> str:
        return "the webhook" if self.command is None else "the command"


class Undelivered(Exception):
    """A message was not accepted; the text says why."""


def deliver(recipient: Recipient, stack: str, message: Alert) -> str:
    """Send a message, and give what the recipient said. Raises `Undelivered`."""
    if recipient.command is not None:
        return _run_recipient(recipient, recipient.command, stack, message)
    # Slack, Mattermost and others show `text`.
    body = json.dumps({"text": message.text, "stack": stack, "alert": message.kind.value})
    return _call_url("the webhook", recipient.webhook or "", body.encode(), recipient.proxy)


def call_heartbeat(recipient: Recipient) -> str:
    """Tell the watchdog service that the cluster lives; gives its answer. Raises `Undelivered`."""
    return _call_url("the heartbeat URL", recipient.heartbeat or "", None, recipient.proxy)


def _run_recipient(recipient: Recipient, command: str, stack: str, message: Alert) -> str:
    """Run the command, with the text on standard input.

    The command itself is in the environment, since every user of a machine can read arguments.
    timeout(1) also ends what it has started.
    """
    account, home = None, "/"
    try:
        account = pwd.getpwnam(recipient.user) if recipient.user else pwd.getpwuid(os.geteuid())
        home = account.pw_dir  # with the settings of `mail`; a service has another one
    except KeyError:
        if recipient.user:
            raise Undelivered(f"there is no user {recipient.user}") from None
    other: dict[str, Any] = {}
    if account and account.pw_uid != os.geteuid():
        other = {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}
    inherited = os.environ if recipient.environment is None else recipient.environment
    own = {
        "HOME": home,
        "PGSTEAD_STACK": stack,
        "PGSTEAD_ALERT": message.kind.value,
        "PGSTEAD_COMMAND": command,
    }
    argv = time_limited(["/bin/sh", "-c", 'eval "$PGSTEAD_COMMAND"'], DELIVERY_SECONDS)
    try:
        # What goes on in the background would keep a pipe open, and the disk may be full.
        with _scratch_file() as output:
            options = {"cwd": "/", "stdout": output, "stderr": output, **other}
            limit, text = DELIVERY_SECONDS + 10, f"{message.text}\n"
            code = run_program(argv, {**inherited, **own}, limit, text, **options).returncode
            output.seek(max(0, output.seek(0, os.SEEK_END) - 4096))
            said = _one_line(" ".join(output.read().decode(errors="replace").splitlines()[-3:]))
    except OSError as error:
        raise Undelivered(f"the command cannot be started: {error}") from None
    if code in _TIMED_OUT:
        raise Undelivered(f"the command timed out after {DELIVERY_SECONDS} s")
    if code != 0:
        raise Undelivered(f"the command failed with exit code {code}: {said or 'no output'}")
    return said


def _scratch_file() -> Any:
    return tempfile.TemporaryFile(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None)  # noqa: S108


def _one_line(said: str, url: str = "") -> str:
    """Without the URL, of which a server may repeat a part."""
    parts = urlsplit(url)
    for secret in (url, parts.path, parts.query, parts.password or "", *parts.path.split("/")):
        said = said.replace(secret, "***") if len(secret) >= _SHORTEST_TOKEN else said
    return " ".join(said.split())[:_SHOWN_ANSWER]


class _NoRedirect(urllib.request.HTTPRedirectHandler):
    """Takes a redirection for an error: the message would not be sent again to the new address."""

    def redirect_request(self, *_: Any) -> None:
        return None


def _call_url(name: str, url: str, body: bytes | None, proxy: str | None) -> str:
    """POST the body, or GET without one."""
    headers = {"User-Agent": "pgstead", **({"Content-Type": "application/json"} if body else {})}

    def ask(through: str | None = None) -> tuple[bool, str]:
        proxies = {"http": through, "https": through} if through else None
        opener = urllib.request.build_opener(_NoRedirect, urllib.request.ProxyHandler(proxies))
        request = urllib.request.Request(url, body, headers)  # noqa: S310 - only http and https
        try:
            with opener.open(request, timeout=DELIVERY_SECONDS / 3) as answer:
                return True, f"{answer.status} {_answer_text(answer, url)}".strip()
        except HTTPError as error:
            with error:
                said = _answer_text(error, url) or "no output"
            return False, f"{name} answered {error.code}: {said}"
        except (OSError, http.client.HTTPException, ValueError) as error:
            reason = error.reason if isinstance(error, URLError) else error
            if isinstance(reason, ssl.SSLCertVerificationError):
                reason = f"its certificate is not accepted: {reason.verify_message}"
            why = _one_line(str(reason), url)
            # urllib raises URLError only before the request is out, so nothing is sent twice.
            if proxy and not through and isinstance(error, URLError):
                accepted, said = ask(proxy)
                return accepted, said if accepted else f"{said} (by the proxy; directly: {why})"
            return False, f"{name} does not answer: {why}"

    # A server may send its answer byte by byte, each within the time of a socket.
    late = False, f"{name} did not answer in full within {DELIVERY_SECONDS} s"
    accepted, said = in_time({name: ask}, DELIVERY_SECONDS).get(name, late)
    if not accepted:
        raise Undelivered(said)
    return said


def _answer_text(answer: Any, url: str) -> str:
    try:
        return _one_line(answer.read(4096).decode(errors="replace"), url)
    except (OSError, http.client.HTTPException):
        return ""
