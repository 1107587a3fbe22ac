"""The log server that logs are forwarded to: fluentd or fluent-bit, over TLS."""

from __future__ import annotations

from typing import Self

from pydantic import Field, model_validator

from pgstead.modules.parts.model import Line, MaybeLine, Model, Secret, problem, reveal

__all__ = ["Forward", "require_forward"]


class Forward(Model):
    """The log server, and how to connect to it."""

    domain: MaybeLine = Field(
        default=None,
        pattern=r"^\S+$",
        description="Domain name of the log server, as in its certificate, or its address.",
    )
    port: int = Field(default=24224, ge=0, le=65535, description="Port of the log server.")
    hostname: Line = Field(
        default="", description="Name that this machine sends; by default its own."
    )
    shared_key: Secret | None = Field(
        default=None,
        description="Secret shared with the log server, which authenticates this machine.",
    )
    ca_cert: str = Field(
        default="",
        description=(
            "Certificate of the authority that signed the log server's certificate, in PEM."
        ),
    )

    @model_validator(mode="after")
    def _one_line(self) -> Self:
        if not reveal(self.shared_key).isprintable():
            raise problem("must be one line of printable characters", "shared_key")
        return self


def require_forward(forward: Forward, *place: str) -> None:
    """Raise `ValueError` if something is missing; `place` is the path of these variables."""
    lacking = [
        name
        for name, value in (
            ("domain", forward.domain),
            ("port", forward.port),
            ("shared_key", reveal(forward.shared_key)),
            ("ca_cert", forward.ca_cert),
        )
        if not value
    ]
    if lacking:
        raise problem("is required where logs are forwarded", *place, lacking[0])
