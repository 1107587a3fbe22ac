"""What fluentd and fluent-bit share: the log server, field names, and how they are run."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from pgstead.machine import OnChange, Package, Service, Software, path
from pgstead.modules.parts.model import MaybeLine, problem, reveal
from pgstead.modules.parts.scripts import folders, script, step
from pgstead.spec import Line, Model, Secret
from pgstead.spec.models import is_address

FieldNames = Annotated[
    Literal["lowercase", "journal"],
    Field(
        description=(
            "Names of a record's fields: lowercase (message, hostname), or journal (MESSAGE,"
            " _HOSTNAME) as the Terraform modules send them."
        )
    ),
]


class Forward(Model):
    """The log server, and how to connect to it."""

    domain: MaybeLine = Field(
        default=None,
        pattern=r"^\S+$",
        description="Domain name or address of the log server, as in its certificate.",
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
    server_name: MaybeLine = Field(
        default=None,
        pattern=r"^[A-Za-z0-9._-]+$",
        description="Name in the log server's certificate, if domain is an address that it lacks.",
    )

    @model_validator(mode="after")
    def _one_line(self) -> Self:
        if not reveal(self.shared_key).isprintable():
            raise problem("must be one line of printable characters", "shared_key")
        return self

    @model_validator(mode="after")
    def _one_name(self) -> Self:
        if self.server_name and not is_address(self.domain or ""):
            raise problem("needs an address as domain; a name is verified itself", "server_name")
        return self

    @property
    def lacking(self) -> list[str]:
        """The variables without which nothing can be sent."""
        needed = {
            "domain": self.domain,
            "port": self.port,
            "shared_key": reveal(self.shared_key),
            "ca_cert": self.ca_cert,
        }
        return [name for name, value in needed.items() if not value]

    def require(self, *place: str) -> None:
        """Raise `ValueError` if something is missing; `place` is the path of these variables."""
        if lacking := self.lacking:
            raise problem("is required where logs are forwarded", *place, lacking[0])


def installation(name: str, template: str, program: str, packages: Iterable[str]) -> Software:
    """The script that installs a forwarder as `program`, and the packages that it needs."""
    install = step(f"install-{name}", creates=program)
    return Software(
        packages=tuple(map(Package, packages)),
        directories=folders(),
        files=(script(template, program=path(program)),),
        setup=(replace(install, trial=(path(program), "--version")),),
    )


def log_service(name: str, command: tuple[str, ...], *, memory: int, stop_seconds: int) -> Service:
    """A service that forwards logs, with at most `memory` MiB.

    It is restarted for every change: fluent-bit's reload waits until the old log server has taken
    everything, which a wrong one never does. That restart does not concern the machine's servers.
    """
    return Service(
        name,
        command,
        reload_signal="",
        on_change=OnChange.RELOAD,
        memory_limit=memory,
        stop_seconds=stop_seconds,
        guest_only=True,
    )
