"""The key `alerts`: where alerts are sent when something is wrong with a stack."""

from __future__ import annotations

from typing import Annotated
from urllib.parse import urlsplit

from pydantic import AfterValidator, Field, SecretStr, model_validator

from pgstead.spec.models import Line, Model, Problems, Secret


def _command(value: str) -> str:
    if not value.strip():
        raise ValueError("must not be empty")
    return value


def _address(value: SecretStr) -> SecretStr:
    text = value.get_secret_value()
    try:
        parts = urlsplit(text)
        usable = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:
        usable = False
    if not usable or not text.isascii() or not text.isprintable() or " " in text:
        raise ValueError("must be an address such as https://hooks.example.org/x")
    return value


class Alerts(Model):
    """Tells somebody when something is wrong with the stack, and when it is over."""

    command: Annotated[Line, AfterValidator(_command)] | None = Field(
        None,
        description="A command for `sh`, which gets the text on standard input, e.g. "
        "mail -s pgstead dba@example.org. It runs on a PostgreSQL machine, as the user postgres.",
    )
    webhook: Annotated[Secret, AfterValidator(_address)] | None = Field(
        None,
        description="An address that gets the text by POST, as Slack, Mattermost and others take "
        "it. Best as ${env:NAME} or ${file:PATH}.",
    )
    heartbeat: Annotated[Secret, AfterValidator(_address)] | None = Field(
        None,
        description="An address of a watchdog service. It gets a GET about once a minute while the "
        "cluster has a leader. Best as ${env:NAME} or ${file:PATH}.",
    )

    @model_validator(mode="after")
    def _one(self) -> Alerts:
        if self.command is not None and self.webhook is not None:
            raise Problems([((), "must have one of command and webhook, not both")])
        if self.command is None and self.webhook is None and self.heartbeat is None:
            raise Problems([((), "must have one of command and webhook, or a heartbeat")])
        return self
