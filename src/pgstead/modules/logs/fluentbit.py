"""Forward a machine's logs with fluent-bit: from the journal to a log server."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Self

from pydantic import Field, model_validator

from pgstead.machine import Directory, File, Service, Software, path, unit_of
from pgstead.modules.base import Context
from pgstead.modules.logs.fluentbit_dynamic import (
    BUFFER_LIMIT,
    CURRENT,
    CUSTOMIZATION,
    INITIAL,
    PROGRAM,
    DynamicConfiguration,
    EtcdStore,
    dynamic_software,
)
from pgstead.modules.logs.forward import FieldNames, Forward, installation, log_service
from pgstead.modules.parts.certificates import tls_files
from pgstead.modules.parts.common import NODE_EXPORTER
from pgstead.modules.parts.model import problem, reveal
from pgstead.modules.parts.software import combine, reloaded_file, secret_file
from pgstead.render import render
from pgstead.spec import Line, Model

NAME = "fluent-bit"
MAIN = "/etc/fluent-bit/pgstead.conf"
DEFAULTS = f"{CUSTOMIZATION}/default-config"
POSITIONS = "/var/lib/fluent-bit"
BUFFER = f"{POSITIONS}/buffer"
VARIABLES = "fluent-bit-variables.conf.j2"
_INSTALLER = "logs/install-fluent-bit.sh.j2"
_PACKAGES = ("ca-certificates", "curl", "gpg")


class Metrics(Model):
    """fluent-bit's metrics of itself."""

    enabled: bool = Field(default=False, description="Whether they are served.")
    port: int = Field(default=2020, ge=0, le=65535, description="Port that they are served on.")

    @model_validator(mode="after")
    def _has_a_port(self) -> Self:
        if self.enabled and not self.port:
            raise problem("must be at least 1 where metrics are enabled", "port")
        return self


class FluentBit(Model):
    """Logs of a machine, forwarded by fluent-bit."""

    enabled: bool = Field(default=False, description="Whether to install and configure it.")
    node_exporter_tag: Line = Field(
        default="node-exporter",
        pattern=r"^\S*$",
        description="Tag of the node exporter's logs.",
    )
    metrics: Metrics = Field(default_factory=Metrics, description="Metrics of fluent-bit itself.")
    forward: Forward = Field(default_factory=Forward, description="Where logs are sent.")
    field_names: FieldNames = "lowercase"

    @model_validator(mode="after")
    def _nothing_is_replaced(self) -> Self:
        """fluent-bit's configuration has no quotes, and replaces ${...} everywhere."""
        forward = self.forward
        for name in ("domain", "hostname", "shared_key"):
            value = getattr(forward, name)
            text = reveal(value) if name == "shared_key" else value or ""
            if "${" in text or text != text.strip():
                words = "must hold no ${, and neither begin nor end with a blank"
                raise problem(words, "forward", name)
        for name in type(self).model_fields:
            if name.endswith("_tag") and "${" in getattr(self, name):
                raise problem("must hold no ${", name)
        return self

    @property
    def tag(self) -> str:
        """The tag of the machine's main logs."""
        raise NotImplementedError

    def check(self, dynamic: DynamicConfiguration) -> None:
        """Raise `ValueError` for a conflict with `dynamic`, or if no log could be sent."""
        if dynamic.enabled and not self.enabled:
            raise problem("needs fluentbit.enabled", "fluentbit_dynamic_config")
        if self.enabled and not (self.tag and self.node_exporter_tag):
            raise problem("logs need a tag each", "fluentbit")
        if self.enabled and not dynamic.enabled:
            self.forward.require("fluentbit", "forward")


class EtcdFluentBit(FluentBit):
    """Logs of an etcd member and its machine, forwarded by fluent-bit."""

    etcd_tag: Line = Field(default="etcd", pattern=r"^\S*$", description="Tag of etcd's logs.")
    etcd: EtcdStore = Field(
        default_factory=EtcdStore,
        description="An etcd cluster from which the configuration is fetched and kept up to date.",
    )

    @property
    def tag(self) -> str:
        return self.etcd_tag

    def check(self, dynamic: DynamicConfiguration) -> None:
        """Raise `ValueError` for a conflict with `dynamic`, or if no log could be sent."""
        if dynamic.enabled and self.etcd.enabled:
            raise ValueError("give one of fluentbit.etcd and fluentbit_dynamic_config")
        super().check(dynamic.or_store(self.etcd))


class PatroniFluentBit(FluentBit):
    """Logs of a Patroni member and its machine, forwarded by fluent-bit."""

    patroni_tag: Line = Field(
        default="patroni", pattern=r"^\S*$", description="Tag of Patroni's and PostgreSQL's logs."
    )

    @property
    def tag(self) -> str:
        return self.patroni_tag


def fluentbit_software(
    variables: FluentBit,
    dynamic: DynamicConfiguration,
    context: Context,
    machine: str,
    *,
    service: str,
    install: bool,
) -> Software:
    """Install and configure fluent-bit; `service` has the machine's main logs.

    The default configuration is always there, since a dynamic one may refer to it.
    """
    if not variables.enabled or not context.facts.alone:
        return Software()
    if isinstance(variables, EtcdFluentBit):
        dynamic = dynamic.or_store(variables.etcd)
    logs = variables.tag, service
    exporter = variables.node_exporter_tag, NODE_EXPORTER
    return combine(
        installation(NAME, _INSTALLER, PROGRAM, _PACKAGES) if install else Software(),
        Software(
            directories=(
                Directory("/etc/fluent-bit", mode=0o755),
                Directory(CUSTOMIZATION, mode=0o755),
                Directory(DEFAULTS, mode=0o755),
                Directory(POSITIONS, mode=0o700),
            ),
            files=_files(variables, machine, (logs, exporter), dynamic=dynamic.enabled),
        ),
        dynamic_software(context, dynamic),
        Software(services=(_service(),)),
    )


def _files(
    variables: FluentBit, machine: str, logs: Sequence[tuple[str, str]], *, dynamic: bool
) -> tuple[File, ...]:
    defaults = [f"{DEFAULTS}/fluent-bit-{part}.conf" for part in ("service", "inputs", "output")]
    included = [f"{CURRENT}/index.conf"] if dynamic else defaults
    # Without an output, the inputs would pass over lines of the journal, and drop them.
    initial = defaults[:1] if variables.forward.lacking else defaults
    return (
        _including_file(MAIN, included),
        *([_including_file(INITIAL, initial)] if dynamic else ()),
        _service_file(defaults[0], variables),
        _inputs_file(defaults[1], logs, variables),
        _output_file(defaults[2], variables.forward, machine),
        *(_terraform_files(variables, machine, logs) if dynamic else ()),
        *_ca(DEFAULTS, "forward-ca.crt", variables.forward),
    )


def _terraform_files(
    variables: FluentBit, machine: str, logs: Sequence[tuple[str, str]]
) -> tuple[File, ...]:
    """The default files again, under the names that the Terraform modules gave them."""
    forward = variables.forward
    key = plain(reveal(forward.shared_key))
    tags = "|".join(re.escape(plain(tag)) for tag, _ in logs)
    return (
        _file(f"{DEFAULTS}/default-variables.conf", VARIABLES, secret=True, shared_key=key),
        _service_file(f"{DEFAULTS}/service.conf", variables),
        _inputs_file(f"{DEFAULTS}/inputs.conf", logs, variables),
        _output_file(f"{DEFAULTS}/output-all.conf", forward, machine),
        _output_file(
            f"{DEFAULTS}/output-default-sources.conf", forward, machine, only=f"^(?:{tags})$"
        ),
        *_ca(CUSTOMIZATION, "forward_ca.crt", forward),
    )


def _including_file(place: str, included: Sequence[str]) -> File:
    return _file(place, "fluent-bit.conf.j2", included=[path(each) for each in included])


def _service_file(place: str, variables: FluentBit) -> File:
    return _file(place, "fluent-bit-service.conf.j2", metrics=variables.metrics)


def _inputs_file(place: str, logs: Sequence[tuple[str, str]], variables: FluentBit) -> File:
    sources = [
        (plain(tag), unit_of(service), path(f"{POSITIONS}/{service}.db")) for tag, service in logs
    ]
    return _file(place, "fluent-bit-inputs.conf.j2", sources=sources, names=variables.field_names)


def _output_file(place: str, forward: Forward, machine: str, *, only: str | None = None) -> File:
    """Where logs are sent: all of them, or those whose tags match `only`."""
    return _file(
        place,
        "fluent-bit-output.conf.j2",
        secret=True,
        only=only,
        domain=plain(forward.domain or ""),
        server_name=forward.server_name,
        buffer_limit=BUFFER_LIMIT,
        port=forward.port,
        hostname=plain(forward.hostname or machine),
        shared_key=plain(reveal(forward.shared_key)),
        ca=path(f"{DEFAULTS}/forward-ca.crt"),
    )


def _ca(folder: str, name: str, forward: Forward) -> tuple[File, ...]:
    if not forward.ca_cert:
        return ()
    return tls_files(folder, {name: forward.ca_cert}, owner="root", service=NAME)


def _file(place: str, template: str, *, secret: bool = False, **values: object) -> File:
    text = render("pgstead.modules.logs", template, **values)
    if secret:
        return secret_file(place, text, service=NAME)
    return reloaded_file(place, text, "root", NAME, mode=0o644)


def _service() -> Service:
    """Fluent Bit runs as root, to read the journal.

    The command names the buffer, since a dynamic configuration may use the default inputs with a
    [SERVICE] section of its own.
    """
    command = (path(PROGRAM), "--config", path(MAIN), "--storage_path", path(BUFFER))
    return log_service(NAME, command, memory=512, stop_seconds=15)


def plain(value: object) -> str:
    """`value` for the rest of a line; fluent-bit knows no quotes, and replaces ${...}."""
    text = str(value)
    if not text.isprintable() or "${" in text or text != text.strip():
        raise ValueError("a value of fluent-bit's configuration would be read as another")
    return text
