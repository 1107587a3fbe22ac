"""A command gets the text on standard input; what it does not accept is told."""

import os
from pathlib import Path

import pytest

from pgstead.alerts import sender
from pgstead.alerts.news import Kind, Message
from pgstead.alerts.sender import Recipient, send
from pgstead.errors import NotReady

TEXT = "shop: `touch /tmp/x` $(id) \"quoted\" 'text'"


def test_a_command_reads_the_text_and_no_shell_does(tmp_path: Path) -> None:
    environment = {"PATH": os.environ["PATH"], "OUT": str(tmp_path / "out")}
    command = 'cat > "$OUT" && echo "$PGSTEAD_STACK $PGSTEAD_ALERT" >> "$OUT"'
    send(Recipient(command, environment=environment), "shop", Message(Kind.PROBLEM, TEXT))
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
    monkeypatch.setattr(sender, "SECONDS", 1)
    with pytest.raises(NotReady, match=words):
        send(Recipient(command), "shop", Message(Kind.TEST, TEXT))
