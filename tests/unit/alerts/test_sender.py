"""A command gets the text on standard input; what it does not accept is told."""

import base64
import os
import socket
from pathlib import Path

import pytest

from pgstead.agent.alerts import delivery
from pgstead.agent.alerts.news import Alert, AlertKind, Known, due_alerts, event_alert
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


def test_a_command_and_a_webhook_get_a_key_for_each_line(tmp_path: Path) -> None:
    memory = {
        "leader": Known("Patroni has no leader", 1, due=True),
        "db disk /my $disk*": Known("db: an error\nof two lines", 1, due=True),
    }
    (message,) = due_alerts("shop", memory, 100)
    command = f'for key in $PGSTEAD_KEYS; do read -r line; echo "$key $line"; done > {tmp_path}/out'
    send(Recipient(command), "shop", message)
    assert (tmp_path / "out").read_text().replace(" (since 1970-01-01 00:00:01 UTC)", "") == (
        "shop:leader shop: Patroni has no leader\n"
        "shop:db:disk:/my:%24disk%2A shop: db: an error of two lines\n"
    )
    with webhook() as hook:
        send(Recipient(webhook=hook.url), "shop", message)
        send(Recipient(webhook=hook.url), "shop", event_alert("shop", [(1, "db", "made room")]))
    problems, event = hook.posted
    assert (problems["text"], problems["alert"]) == (message.text, "problem")
    assert problems["problems"] == [
        {"key": "shop:leader", "text": "Patroni has no leader", "severity": "critical"},
        {
            "key": "shop:db:disk:/my:%24disk%2A",
            "text": "db: an error\nof two lines",
            "severity": "critical",
        },
    ]
    assert (event["alert"], event["problems"]) == ("event", [])


LOGIN, PASSWORD = "me%40shop:s3c%21r%2Fet%40", "s3c!r/et@"
BASIC = base64.b64encode(f"me@shop:{PASSWORD}".encode()).decode()


def with_login(url: str) -> str:
    return f"{url.replace('//', f'//{LOGIN}@')}/a%20secret-path?sig=a-signature"


def test_a_login_is_sent_as_basic_authentication_and_never_shown() -> None:
    message = Alert(AlertKind.TEST, TEXT)
    with webhook() as hook:
        recipient = Recipient(webhook=with_login(hook.url), heartbeat=with_login(hook.url))
        assert delivery.deliver(recipient, "shop", message) == "200 ok"
        assert delivery.call_heartbeat(recipient) == "200 ok"
        assert hook.logins == [f"Basic {BASIC}"] * 2
        assert hook.posted[0]["path"] == "/a%20secret-path?sig=a-signature"
        hook.status = 401
        hook.refusal = f"no {PASSWORD}, {LOGIN}, {BASIC}, a secret-path, a-signature"
        with pytest.raises(delivery.Undelivered) as refused:
            delivery.deliver(recipient, "shop", message)
    assert str(refused.value) == "the webhook answered 401: no ***, ***, ***, ***, ***"
    with pytest.raises(delivery.Undelivered, match=r"^the webhook does not answer: [^@]*refused$"):
        delivery.deliver(recipient, "shop", message)


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_a_redirection_takes_the_login_nowhere(status: int) -> None:
    with webhook() as hook, webhook("127.0.0.2") as other:
        hook.status, hook.location = status, f"{other.url}/another-token"
        hook.refusal = f"see {hook.location}"
        recipient = Recipient(webhook=with_login(hook.url), heartbeat=with_login(hook.url))
        words = f"answered {status}: pgstead follows no redirection, so give it the final URL$"
        with pytest.raises(delivery.Undelivered, match=words):
            delivery.deliver(recipient, "shop", Alert(AlertKind.TEST, TEXT))
        with pytest.raises(delivery.Undelivered, match=words):
            delivery.call_heartbeat(recipient)
    assert other.logins == []


def test_a_server_that_is_no_alertmanager_is_told() -> None:
    with webhook() as hook, pytest.raises(delivery.Undelivered, match="a list of alerts"):
        delivery.resolve_listed(Recipient(alertmanagers=[hook.url]), "shop", bool)


def test_a_webhook_that_hangs_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delivery, "DELIVERY_SECONDS", 1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}/"
        with pytest.raises(NotReady, match=r"the webhook (does|did) not answer"):
            send(Recipient(webhook=url), "shop", Alert(AlertKind.TEST, TEXT))
