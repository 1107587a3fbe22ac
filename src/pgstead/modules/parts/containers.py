"""Run servers in containers: images, registries, and the script that runs a container."""

from __future__ import annotations

import base64
import hashlib
import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Annotated, Literal, Self

from pydantic import Field, SecretStr, model_validator

from pgstead.agent.common.urls import parse_url
from pgstead.machine import Command, Directory, File, OnChange, Package, Software, path
from pgstead.modules.parts.model import MaybeLine, problem, reveal
from pgstead.modules.parts.scripts import DONE, call, folders, script
from pgstead.modules.parts.software import secret_file
from pgstead.spec import Line, Model, Secret
from pgstead.spec.models import matching

# If the kernel has AppArmor, docker needs its programs to start a container.
PACKAGES = {"podman": ("podman",), "docker": ("docker.io", "apparmor")}
FOLDER = "/etc/pgstead-containers"
CREDENTIALS = f"{FOLDER}/config.json"
"""Both podman (`--authfile`) and docker (`--config`, its folder) read this form of it."""

AUTHORITIES = {"podman": "/etc/containers/certs.d", "docker": "/etc/docker/certs.d"}
"""Where each runtime looks for CAs, in a folder named after the registry."""

HUB = "docker.io"
HUBS = frozenset((HUB, "index.docker.io", "registry-1.docker.io", "hub.docker.com"))
HUB_LOGIN = "https://index.docker.io/v1/"
"""The key under which docker looks for its login to Docker Hub, whatever the image's name says
(docker/cli, `config/configfile`); podman looks under `docker.io`."""

STOPS = ("INT", "QUIT", "TERM")
TELLS = {"HUP": 1, "USR1": 10, "USR2": 12}
"""Signals that end a server, and others that it handles, with their numbers (signal(7))."""

READY_SECONDS = 300.0
"""For a server in a container to accept connections; on a slow host the runtime takes a minute."""

Runtime = Literal["podman", "docker"]


_AN_IMAGE = "must be an image such as postgres:16 or registry.local/postgres:16"
Image = Annotated[str, matching(r"[A-Za-z0-9][\w./:@-]*", _AN_IMAGE)]
"""A reference to a container image."""


class ContainerRegistry(Model):
    """Where container images come from."""

    url: MaybeLine = Field(
        default=None,
        pattern=r"^https?://[^/\s?#@]+/?$",
        description="URL of the registry, e.g. https://registry.local:5000.",
    )
    username: Line = Field(default="", pattern=r"^[^:]*$", description="User of the registry.")
    password: Secret | None = Field(default=None, description="Password of that user.")
    ca_certificate: str = Field(
        default="",
        description=(
            "Certificate of the authority that signed the registry's certificate, in"
            " PEM, if machines do not trust it already."
        ),
    )

    @model_validator(mode="after")
    def _whole(self) -> Self:
        if bool(self.username) != bool(reveal(self.password)):
            raise ValueError("give both of username and password, or none")
        if self.url is not None:
            parse_url(self.url)
        if self.url is None and (self.username or self.ca_certificate):
            beside = "username" if self.username else "ca_certificate"
            raise problem(f"is required beside {beside}", "url")
        return self

    @property
    def host(self) -> str | None:
        """Host and port of the registry."""
        return None if self.url is None else parse_url(self.url).server

    @property
    def encrypted(self) -> bool:
        """Whether the registry is spoken to by TLS."""
        return self.url is None or self.url.startswith("https:")

    @property
    def login(self) -> SecretStr | None:
        """User and password as containers' tools keep them; None where there are none."""
        if not self.username:
            return None
        pair = f"{self.username}:{reveal(self.password)}"
        return SecretStr(base64.b64encode(pair.encode()).decode())

    @property
    def derived_secrets(self) -> tuple[SecretStr, ...]:
        """Other forms of the password, which must be hidden, too."""
        return () if self.login is None else (self.login,)


def qualified(image: str, registry: str | None = None) -> str:
    """`image` with its registry: the one it names, the one given, or Docker Hub.

    A first part with a dot or a port is a registry (the Docker reference grammar).
    """
    first, slash, _ = image.partition("/")
    if slash and (re.search("[.:]", first) or first == "localhost"):
        return image
    if registry is not None:
        return f"{registry}/{image}"
    return f"{HUB}/{image}" if slash else f"{HUB}/library/{image}"


@dataclass(frozen=True, slots=True)
class Container:
    """A server in a container, in the host's network and with the host's users.

    `mounts` maps folders of the machine to the container's, with `:ro` where it only
    reads. `environment_file` is for the first start only, before its user could replace the file.
    """

    name: str
    image: str
    user: str
    runtime: Runtime
    mounts: Mapping[str, str]
    environment: Mapping[str, str]
    registry: ContainerRegistry
    environment_file: str | None = None


def container_software(
    container: Container, *, template: str = "containers/container.sh.j2", **values: object
) -> Software:
    """Runtime, credentials, and the script that pulls and runs the image (`container_command`)."""
    # Named by the image: a new one is pulled while the old one still runs.
    image = hashlib.sha256(container.image.encode()).hexdigest()[:12]
    pulled = f"{DONE}/{container.name}-image-{image}"
    file = script(
        template,
        name=_script(container.name),
        service=container.name,
        container=container,
        podman=container.runtime == "podman",
        path=path,
        pulled=pulled,
        credentials=CREDENTIALS if container.registry.username else None,
        credentials_folder=FOLDER,
        plain_http=not container.registry.encrypted,
        stops=STOPS,
        tells=TELLS,
        **values,
    )
    return Software(
        packages=tuple(map(Package, PACKAGES[container.runtime])),
        directories=(*folders(), Directory(FOLDER, mode=0o700)),
        files=(*_registry_files(container), file),
        setup=(Command("pull", container_command(container.name, "pull"), creates=pulled),),
    )


def container_command(name: str, verb: str, *arguments: str) -> tuple[str, ...]:
    """The command line for the script of that container.

    `run` runs the arguments in it. `initialize` has the image create its data, as at its first
    start. `end` removes what is left of the container after its service has ended.
    """
    return call(_script(name), verb, *arguments)


def require_encrypted(runtime: Runtime, registry: ContainerRegistry) -> None:
    """Raise `Problems` for a registry without TLS that the runtime does not pull from."""
    if runtime == "docker" and not registry.encrypted:
        words = "docker needs https, except for registries in its daemon's configuration"
        raise problem(words, "container_registry", "url")


def registry_cautions(registry: ContainerRegistry) -> Iterator[str]:
    """Warnings about the registry."""
    if not registry.encrypted:
        yield (
            "container_registry.url is not https: whoever is in between reads the password and"
            " can give another image."
        )


def _script(name: str) -> str:
    return f"{name}-container"


def _registry_files(container: Container) -> Iterator[File]:
    """They are only read when an image is pulled, so that a change disturbs nothing."""
    registry = container.registry
    if registry.login is not None:
        places = (HUB, HUB_LOGIN) if registry.host in HUBS else (registry.host,)
        auths = {place: {"auth": reveal(registry.login)} for place in places}
        yield secret_file(CREDENTIALS, json.dumps({"auths": auths}, indent=2) + "\n")
    if registry.ca_certificate:
        place = f"{AUTHORITIES[container.runtime]}/{registry.host}/ca.crt"
        text = registry.ca_certificate.rstrip() + "\n"
        yield File(place, text, mode=0o644, on_change=OnChange.RELOAD)
