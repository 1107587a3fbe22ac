"""A command gets the text on standard input; what it does not accept is told."""

import os
import socket
from pathlib import Path

import pytest

from pgstead.agent.alerts import delivery
from pgstead.agent.alerts.news import Alert, AlertKind
from pgstead.alerts.sender import Recipient, send
from pgstead.errors import NotReady
from support.webhook import webhook

TEXT = "shop: `touch /tmp/x` $(id) \"quoted\" 'text'"


def test_a_command_reads_the_text_and_no_shell_does(tmp_path: Path) -> None:
    environment = {"PATH": os.environ["PATH"], "OUT": str(tmp_path / "out")}
    command = 'cat > "$OUT" && echo "$PGSTEAD_STACK $PGSTEAD_ALERT" >> "$OUT"'
    send(Recipient(command, environment=environment), "shop", Alert(AlertKind.PROBLEM, TEXT))
    assert (tmp_path / "out").read_text() == f"{TEXT}\nshop problem\n"


@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("echo no route >&2; exit 3", "the command failed with exit code 3: no route"),
        ("no-such-program", "the command failed with exit code 127: .*not found"),
        ("sleep 60 & wait", "the command timed out after 1 s"),
    ],
)
def test_a_command_that_fails_or_hangs(
    command: str, words: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(delivery, "DELIVERY_SECONDS", 1)
    with pytest.raises(NotReady, match=words):
        send(Recipient(command), "shop", Alert(AlertKind.TEST, TEXT))


def test_the_proxy_is_only_for_what_cannot_be_reached_directly() -> None:
    message = Alert(AlertKind.TEST, TEXT)
    with webhook() as proxy, webhook() as hook, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        away = f"http://127.0.0.1:{closed.getsockname()[1]}/a-secret-token"
        assert send(Recipient(webhook=hook.url, proxy=proxy.url), "shop", message) == "200 ok"
        hook.status = 500
        with pytest.raises(NotReady, match="the webhook answered 500"):
            send(Recipient(webhook=hook.url, proxy=proxy.url), "shop", message)
        assert proxy.posted == []
        send(Recipient(webhook=away, proxy=proxy.url), "shop", message)
        assert [one["path"] for one in proxy.posted] == [away]
        proxy.status = 403
        with pytest.raises(
            NotReady, match=r"403: \*\*\* is closed .by the proxy; directly: .*refused"
        ):
            send(Recipient(webhook=away, proxy=proxy.url), "shop", message)


def test_a_webhook_that_hangs_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delivery, "DELIVERY_SECONDS", 1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}/"
        with pytest.raises(NotReady, match=r"the webhook (does|did) not answer"):
            send(Recipient(webhook=url), "shop", Alert(AlertKind.TEST, TEXT))
