"""The key `alerts`: where alerts are sent when something is wrong with a stack."""

from __future__ import annotations

from typing import Annotated

from pydantic import AfterValidator, BeforeValidator, Field, SecretStr, model_validator

from pgstead.agent.common.urls import ESCAPES, Url, parse_url
from pgstead.spec.models import Line, Model, Problems, Secret, checked_by, one_or_many


def _command(value: str) -> str:
    if not value.strip():
        raise ValueError("must not be empty")
    return value


def _http_url(value: SecretStr, example: str = "https://hooks.example.org/x") -> Url:
    text, wanted = value.get_secret_value(), f"must be an address such as {example}"
    refusal = ValueError(f"{wanted}; {ESCAPES}" if "@" in text else wanted)
    try:
        url = parse_url(text)
    except ValueError:
        raise refusal from None
    if url.scheme not in ("http", "https") or not url.host or not text.isascii() or " " in text:
        raise refusal
    return url


def _alertmanager(value: SecretStr) -> SecretStr:
    """Messages name its host and port, so these must not be the start of a password."""
    url, text = _http_url(value, "http://alertmanager.example.org:9093"), value.get_secret_value()
    if "?" in text or "#" in text or "@" in url.path:
        raise ValueError(f"must end with its port or its path; {ESCAPES}")
    return value


def _one_or_many_urls(value: object) -> object:
    return (value,) if isinstance(value, SecretStr) else one_or_many(value)


class Alerts(Model):
    """Tells somebody when something is wrong with the stack, and when it is over."""

    command: Annotated[Line, AfterValidator(_command)] | None = Field(
        None,
        description="A command for `sh`, which gets the text on standard input, e.g. "
        "mail -s pgstead dba@example.org. It runs on a PostgreSQL machine, as the user postgres.",
    )
    webhook: Annotated[Secret, checked_by(_http_url)] | None = Field(
        None,
        description="An address that gets the text by POST, as Slack, Mattermost and others take "
        "it. USER:PASSWORD@ before its host is sent as Basic authentication. Best as ${env:NAME} "
        "or ${file:PATH}.",
    )
    alertmanager: Annotated[
        tuple[Annotated[Secret, AfterValidator(_alertmanager)], ...],
        BeforeValidator(_one_or_many_urls),
    ] = Field(
        (),
        description="The address of Prometheus's Alertmanager, or that of each server of its "
        "cluster, e.g. http://alertmanager.example.org:9093. It may have USER:PASSWORD@ too.",
    )
    heartbeat: Annotated[Secret, checked_by(_http_url)] | None = Field(
        None,
        description="An address of a watchdog service. It gets a GET about once a minute while the "
        "cluster has a leader; {cluster} in it stands for that cluster's name. Best as "
        "${env:NAME} or ${file:PATH}.",
    )

    @model_validator(mode="after")
    def _one(self) -> Alerts:
        receivers = [self.command is not None, self.webhook is not None, bool(self.alertmanager)]
        wanted = "must have one of command, webhook and alertmanager"
        if sum(receivers) > 1:
            raise Problems([((), f"{wanted}, not several")])
        if not any(receivers) and self.heartbeat is None:
            raise Problems([((), f"{wanted}, or a heartbeat")])
        return self
