"""Forward a machine's logs with fluentd: from the journal to a log server."""

from __future__ import annotations

import re
from typing import Self

from pydantic import Field, model_validator

from pgstead.machine import Directory, File, Software, path, unit_of
from pgstead.modules.base import Context
from pgstead.modules.logs.forward import FieldNames, Forward, installation, log_service
from pgstead.modules.parts.certificates import tls_files
from pgstead.modules.parts.common import NODE_EXPORTER
from pgstead.modules.parts.model import problem, reveal
from pgstead.modules.parts.software import combine, secret_file
from pgstead.render import render
from pgstead.spec import Line, Model

NAME = "fluentd"
FOLDER = "/etc/fluentd"
FILE = f"{FOLDER}/fluent.conf"
POSITIONS = "/var/lib/fluentd"
PROGRAM = "/usr/local/bin/fluentd"
PACKAGES = ("ruby", "ruby-dev", "build-essential", "libsystemd0")
"""Packages to build fluentd as a gem: Debian and Ubuntu have no package of it."""

_BUFFER = re.compile(r"\s*<buffer(?:\s[^<>\n]*)?>\s*\n.*\n\s*</buffer>\s*", re.DOTALL)
_SECTION = re.compile(r"^\s*<(/?)(\w+)[^>\n]*>\s*$", re.MULTILINE)


class Buffer(Model):
    """How logs are buffered until they are sent."""

    customized: bool = Field(default=False, description="Whether custom_value is used.")
    custom_value: str = Field(
        default="",
        description="A section of fluentd's configuration, <buffer> and </buffer> included.",
    )

    @model_validator(mode="after")
    def _is_one_section(self) -> Self:
        if self.customized and not _is_buffer(self.custom_value):
            raise problem("must be one section, from <buffer> to </buffer>", "custom_value")
        return self


class Fluentd(Model):
    """Logs of the load balancer and its machine, forwarded by fluentd."""

    enabled: bool = Field(default=False, description="Whether to install and configure fluentd.")
    load_balancer_tag: Line = Field(default="haproxy", description="Tag of HAProxy's logs.")
    node_exporter_tag: Line = Field(
        default="node-exporter", description="Tag of the node exporter's logs."
    )
    forward: Forward = Field(default_factory=Forward, description="Where logs are sent.")
    buffer: Buffer = Field(
        default_factory=Buffer, description="How logs are buffered until they are sent."
    )
    field_names: FieldNames = "lowercase"

    @model_validator(mode="after")
    def _can_forward(self) -> Self:
        if self.enabled:
            if not (self.load_balancer_tag and self.node_exporter_tag):
                raise ValueError("logs need a tag each")
            self.forward.require("forward")
        return self


def fluentd_software(
    variables: Fluentd, context: Context, machine: str, *, service: str, install: bool
) -> Software:
    """Install and configure fluentd, for the logs of `service` and the node exporter."""
    if not variables.enabled or not context.facts.alone:
        return Software()
    # Fluentd runs as root, to read the journal; it listens on no port.
    command = (path(PROGRAM), "--config", path(FILE), "--no-supervisor")
    owned = Software(
        directories=(Directory(FOLDER, mode=0o755), Directory(POSITIONS, mode=0o700)),
        files=(
            _configuration(variables, machine, service),
            *tls_files(
                FOLDER, {"forward-ca.crt": variables.forward.ca_cert}, owner="root", service=NAME
            ),
        ),
        # A custom buffer in memory holds up to 512 MiB by default.
        services=(log_service(NAME, command, memory=1024, stop_seconds=30),),
    )
    installed = installation(NAME, "logs/install-fluentd.sh.j2", PROGRAM, PACKAGES)
    return combine(installed, owned) if install else owned


def _configuration(variables: Fluentd, machine: str, service: str) -> File:
    forward = variables.forward
    text = render(
        "pgstead.modules.logs",
        "fluent.conf.j2",
        quoted=quoted,
        sources=[
            (variables.load_balancer_tag, unit_of(service), "load-balancer"),
            (variables.node_exporter_tag, unit_of(NODE_EXPORTER), "node-exporter"),
        ],
        positions=path(POSITIONS),
        names=variables.field_names,
        forward=forward,
        hostname=forward.hostname or machine,
        shared_key=reveal(forward.shared_key),
        ca=path(f"{FOLDER}/forward-ca.crt"),
        buffer=variables.buffer.custom_value.strip() if variables.buffer.customized else "",
    )
    return secret_file(FILE, text, service=NAME)


def quoted(value: object) -> str:
    """`value` as a text in single quotes, in which fluentd replaces nothing."""
    text = str(value)
    if not text.isprintable():
        raise ValueError("a value of fluentd's configuration holds a control character")
    return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"


def _is_buffer(text: str) -> bool:
    """Whether a text is one `<buffer>` section, with its inner sections closed in order."""
    if not _BUFFER.fullmatch(text):
        return False
    opened: list[str] = []
    outer = 0
    for found in _SECTION.finditer(text):
        outer += not opened
        if not found[1]:
            opened.append(found[2])
        elif not opened or opened.pop() != found[2]:
            return False
    return not opened and outer == 1
