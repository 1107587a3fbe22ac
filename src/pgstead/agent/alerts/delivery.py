"""Hands a message to the user's command, webhook or Alertmanager, and calls the heartbeat's URL."""

from __future__ import annotations

import http.client
import json
import os
import pwd
import ssl
import tempfile
import time
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.parse import unquote

from pgstead.agent.alerts.alertmanager import (
    ALERTS_PATH,
    Posted,
    is_abandoned,
    postable_alerts,
    problems_query,
    resolved_alerts,
)
from pgstead.agent.alerts.news import Alert, Incident
from pgstead.agent.common.process import TIMED_OUT, run_program, time_limited
from pgstead.agent.common.urls import parse_url, url_secrets
from pgstead.agent.common.wait import in_time

DELIVERY_SECONDS = 30
"""For a command to end, or a webhook to answer."""

_SHOWN_ANSWER = 300
"""Characters of what a command or a webhook says that are shown at most."""

_TIMED_OUT = (TIMED_OUT, 137, -9)
"""How timeout(1) ends if the time was over, and if the command also had to be killed."""

_SHORTEST_TOKEN = 6
"""A shorter part of a URL's path is not hidden in answers: it would blank out ordinary words."""

_READ_ANSWER, _READ_LIST = 4096, 2**23
"""Bytes that are read of an answer, and of Alertmanager's list of alerts."""


@dataclass(frozen=True)
class Recipient:
    """Where messages go: a command for `sh`, a webhook, or the servers of an Alertmanager cluster.

    The command is run as `user`, with only these variables in its `environment`; by default as this
    process. `proxy` is for URLs that cannot be reached directly.
    """

    command: str | None = None
    webhook: str | None = field(default=None, repr=False)
    user: str | None = None
    environment: Mapping[str, str] | None = None
    heartbeat: str | None = field(default=None, repr=False)
    proxy: str | None = field(default=None, repr=False)
    alertmanagers: Sequence[str] = field(default=(), repr=False)

    @property
    def listens(self) -> bool:
        """Whether it takes messages, and not only a heartbeat."""
        return bool(self.command or self.webhook or self.alertmanagers)

    @property
    def servers(self) -> list[Recipient]:
        """Each Alertmanager on its own. All get every message, and one of them is enough."""
        return [replace(self, alertmanagers=[url]) for url in self.alertmanagers] or [self]

    def __str__(self) -> str:
        if self.alertmanagers:
            servers = (parse_url(url).server for url in self.alertmanagers)
            return f"Alertmanager at {' and '.join(servers)}"
        return "the webhook" if self.command is None else "the command"


class Undelivered(Exception):
    """A message was not accepted; the text says why."""


def deliver(recipient: Recipient, stack: str, message: Alert) -> str:
    """Send a message, and give what the recipient said. Raises `Undelivered`."""
    if recipient.command is not None:
        return _run_recipient(recipient, recipient.command, stack, message)
    if recipient.alertmanagers:
        for server in recipient.servers:
            _send_alerts(server, stack, message)
        return ""
    problems = [
        {"key": problem.key, "text": problem.text, "severity": problem.severity}
        for problem in _problems_of(message)
    ]
    # Slack, Mattermost and others show `text`.
    body = {"text": message.text, "stack": stack, "alert": message.kind.value, "problems": problems}
    return _call_url("the webhook", recipient.webhook or "", body, recipient.proxy)


def _problems_of(message: Alert) -> Sequence[Incident]:
    """An event or a test opens nothing that a later message would resolve."""
    return message.incidents if message.subjects else ()


def _send_alerts(server: Recipient, stack: str, message: Alert) -> None:
    now = time.time()
    _ask_alertmanager(server, list(postable_alerts(stack, message, now)))
    if message.known_keys is not None:
        resolve_listed(server, stack, lambda alert: is_abandoned(alert, message, now))


def resolve_listed(server: Recipient, stack: str, is_over: Callable[[Posted], bool]) -> None:
    """Resolve those of a stack's problems that one Alertmanager has. Raises `Undelivered`."""
    answer = _ask_alertmanager(server, None, f"?{problems_query(stack)}")
    try:
        resolved = resolved_alerts(filter(is_over, json.loads(answer)), time.time())
    except (ValueError, KeyError, TypeError, AttributeError):
        raise Undelivered(f"{server} did not answer with a list of alerts") from None
    if resolved:
        _ask_alertmanager(server, resolved)


def _ask_alertmanager(server: Recipient, body: object, query: str = "") -> str:
    url = server.alertmanagers[0].rstrip("/").removesuffix(ALERTS_PATH)
    return _request(str(server), url, body, server.proxy, ALERTS_PATH + query)[1]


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
        "PGSTEAD_KEYS": " ".join(problem.key for problem in _problems_of(message)),
        "PGSTEAD_SEVERITIES": " ".join(problem.severity for problem in _problems_of(message)),
        "PGSTEAD_COMMAND": command,
    }
    argv = time_limited(["/bin/sh", "-c", 'eval "$PGSTEAD_COMMAND"'], DELIVERY_SECONDS)
    try:
        # What goes on in the background would keep a pipe open, and the disk may be full.
        with _scratch_file() as output:
            options = {"cwd": "/", "stdout": output, "stderr": output, **other}
            limit, text = DELIVERY_SECONDS + 10, f"{message.text}\n"
            code = run_program(argv, {**inherited, **own}, limit, text, **options).returncode
            output.seek(max(0, output.seek(0, os.SEEK_END) - _READ_ANSWER))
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


def _one_line(said: str, url: str = "", proxy: str | None = None) -> str:
    """Without the secrets of the URLs, of which a server may repeat a part."""
    secrets = url_secrets(url) + url_secrets(proxy or "")
    if url:
        parts = parse_url(url)
        tokens = [url, parts.without_login, parts.path, parts.query, *parts.path.split("/")]
        tokens += (parameter.partition("=")[2] for parameter in parts.query.split("&"))
        tokens += [unquote(token) for token in tokens]
        secrets += (token for token in tokens if len(token) >= _SHORTEST_TOKEN)
    for secret in sorted(secrets, key=len, reverse=True):
        said = said.replace(secret, "***")
    return " ".join(said.split())[:_SHOWN_ANSWER]


class _NoRedirect(urllib.request.HTTPRedirectHandler):
    """Takes a redirection for an error: the message would be lost, and the login passed on."""

    def redirect_request(self, *_: Any) -> None:
        return None


def _call_url(name: str, url: str, body: object, proxy: str | None) -> str:
    """Gives the answer as it may be shown."""
    status, text = _request(name, url, body, proxy)
    return f"{status} {_one_line(text, url, proxy)}".strip()


def _request(
    name: str, url: str, body: object, proxy: str | None, below: str = ""
) -> tuple[int, str]:
    """POST the body as JSON, or GET without one. Gives the status and the text of the answer.

    `below` is added to the URL, and is no secret.
    """
    parts, data, headers = parse_url(url), None, {"User-Agent": "pgstead"}
    if body is not None:
        data, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
    if parts.basic_authorization:
        headers["Authorization"] = parts.basic_authorization

    def ask(through: str | None = None) -> tuple[int, str]:
        """The status is 0 for a failure, and the text then says why."""
        proxies = {"http": through, "https": through} if through else None
        opener = urllib.request.build_opener(_NoRedirect, urllib.request.ProxyHandler(proxies))
        request = urllib.request.Request(parts.without_login + below, data, headers)  # noqa: S310 - only http and https
        try:
            with opener.open(request, timeout=DELIVERY_SECONDS / 3) as answer:
                return answer.status, _answer_text(answer, _READ_LIST if below else _READ_ANSWER)
        except HTTPError as error:
            with error:
                said = _one_line(_answer_text(error, _READ_ANSWER), url, proxy) or "no output"
            if "Location" in error.headers:  # it may hold another token
                said = "pgstead follows no redirection, so give it the final URL"
            return 0, f"{name} answered {error.code}: {said}"
        except (OSError, http.client.HTTPException, ValueError) as error:
            reason = error.reason if isinstance(error, URLError) else error
            if isinstance(reason, ssl.SSLCertVerificationError):
                reason = f"its certificate is not accepted: {reason.verify_message}"
            why = _one_line(str(reason), url, proxy)
            # urllib raises URLError only before the request is out, so nothing is sent twice.
            if proxy and not through and isinstance(error, URLError):
                status, said = ask(proxy)
                return status, said if status else f"{said} (by the proxy; directly: {why})"
            return 0, f"{name} does not answer: {why}"

    # A server may send its answer byte by byte, each within the time of a socket.
    late = 0, f"{name} did not answer in full within {DELIVERY_SECONDS} s"
    status, said = in_time({name: ask}, DELIVERY_SECONDS).get(name, late)
    if not status:
        raise Undelivered(said)
    return status, said


def _answer_text(answer: Any, most: int) -> str:
    try:
        return str(answer.read(most).decode(errors="replace"))
    except (OSError, http.client.HTTPException):
        return ""
