"""Fetch fluent-bit's configuration from etcd or git, and keep it up to date."""

from __future__ import annotations

import json
import re
from typing import Literal, Self

from pydantic import Field, model_validator

from pgstead.agent.common.urls import parse_url
from pgstead.machine import Command, Directory, File, Package, Software, path
from pgstead.modules.base import Context
from pgstead.modules.logs.forward import log_service
from pgstead.modules.parts.model import Many, MaybeLine, problem, reveal
from pgstead.modules.parts.programs import installed_program
from pgstead.modules.parts.scripts import FOLDER as SCRIPTS
from pgstead.modules.parts.scripts import folders
from pgstead.modules.parts.software import secret_file
from pgstead.spec import Line, Model, Secret

PROGRAM = "/opt/fluent-bit/bin/fluent-bit"
BUFFER_LIMIT = "256M"
"""How much waits on disk for one output; beyond that, fluent-bit drops the oldest lines."""

CUSTOMIZATION = "/etc/fluent-bit-customization"
CURRENT = f"{CUSTOMIZATION}/dynamic-config"
"""A link to the version in use; its index.conf is what fluent-bit reads."""

INITIAL = f"{CUSTOMIZATION}/default-config/initial.conf"
"""What fluent-bit reads until the first version is there."""

SOURCE = f"{CUSTOMIZATION}/source"
STATE = "/var/lib/fluent-bit-configuration"
SETTINGS = f"{SOURCE}/settings.json"
NAME = "fluent-bit-configuration"
INTERVAL = 30
"""Seconds between two checks for a newer configuration."""

PROBATION = 10
"""Seconds that fluent-bit must run with a new version before the previous one is deleted."""

# A comment, a fingerprint, or a key after its type and, in known_hosts, a marker and hosts.
_HOST_KEY = re.compile(r"#.*|SHA256:\S+|(\S+\s+){1,3}AAAA.*|")


class StoreClient(Model):
    """How to log in to the etcd cluster: by certificate, or by user and password."""

    certificate: str = Field(default="", description="Client certificate, in PEM.")
    key: Secret | None = Field(default=None, description="Its private key, in PEM.")
    username: Line = Field(
        default="", pattern=r"^[^:]*$", description="Name of the user, instead of a certificate."
    )
    password: Secret | None = Field(default=None, description="Password of the user.")

    @model_validator(mode="after")
    def _whole(self) -> Self:
        if bool(self.certificate) != bool(reveal(self.key)):
            raise ValueError("give both of client.certificate and client.key, or none")
        if bool(self.username) != bool(reveal(self.password)):
            raise ValueError("give both of client.username and client.password, or none")
        return self


class EtcdConfiguration(Model):
    """An etcd cluster, and the prefix of the keys that are files of the configuration."""

    key_prefix: Line = Field(
        default="", description="Prefix of the keys; the rest of a key is a file's path."
    )
    endpoints: Many[Line] = Field(default=(), description='Members of the cluster, "ip:port".')
    ca_certificate: str = Field(
        default="", description="Certificate of the authority of the members, in PEM."
    )
    client: StoreClient = Field(default_factory=StoreClient, description="How to log in.")
    vault_agent_secret_path: MaybeLine = Field(
        default=None,
        description="Not supported: pgstead sets up no Vault agent. Use client instead.",
    )

    @model_validator(mode="after")
    def _without_vault(self) -> Self:
        if self.vault_agent_secret_path is not None:
            words = "needs a Vault agent, which pgstead does not set up; give client instead"
            raise problem(words, "vault_agent_secret_path")
        return self

    def require(self, *place: str) -> None:
        """Raise `ValueError` if something is missing; `place` is the path of this configuration."""
        for name in ("key_prefix", "endpoints", "ca_certificate"):
            if not getattr(self, name):
                raise problem("is required where the configuration comes from etcd", *place, name)
        for endpoint in self.endpoints:
            address, _, port = endpoint.rpartition(":")
            if not address or "/" in address or not port.isdecimal():
                raise problem(f'{endpoint} is not of the form "ip:port"', *place, "endpoints")


class EtcdStore(EtcdConfiguration):
    """An etcd cluster that has the configuration, and whether to use it."""

    enabled: bool = Field(
        default=False, description="Whether the configuration is fetched from there."
    )

    @model_validator(mode="after")
    def _complete(self) -> Self:
        if self.enabled:
            self.require()
        return self


class GitAuthentication(Model):
    """How a git repository is reached by SSH."""

    client_ssh_key: Secret | None = Field(default=None, description="Private SSH key.")
    client_ssh_user: Line = Field(
        default="",
        pattern=r"^[A-Za-z0-9._-]*$",
        description="User on the server, if the URL has none.",
    )
    server_ssh_fingerprint: str = Field(
        default="",
        description=(
            'The server\'s host keys, one a line: as in known_hosts, as "TYPE BASE64", or as a'
            ' fingerprint, "SHA256:...".'
        ),
    )


class Git(Model):
    """A git repository that holds the configuration."""

    repo: Line = Field(default="", pattern=r"^[^-]|^$", description="URL of the repository.")
    ref: Line = Field(default="", pattern=r"^[^-]|^$", description="Branch or tag to follow.")
    path: Line = Field(default="", description="Folder within the repository.")
    trusted_gpg_keys: Many[str] = Field(
        default=(),
        description="Public GPG keys; only commits signed by one of them are used.",
    )
    auth: GitAuthentication = Field(
        default_factory=GitAuthentication, description="How the repository is reached by SSH."
    )

    def require(self) -> None:
        """Raise `ValueError` if something is missing, or the server's identity is not known."""
        for name in ("repo", "ref"):
            if not getattr(self, name):
                raise problem("is required where the configuration comes from git", "git", name)
        try:
            if "://" in self.repo:
                parse_url(self.repo)
        except ValueError as error:
            raise problem(str(error), "git", "repo") from None
        if not reveal(self.auth.client_ssh_key):
            return
        place = "git", "auth", "server_ssh_fingerprint"
        if not self.auth.server_ssh_fingerprint.strip():
            raise problem("is required with client_ssh_key, to verify the server", *place)
        for number, line in enumerate(self.auth.server_ssh_fingerprint.splitlines(), 1):
            if not _HOST_KEY.fullmatch(line.strip()):
                words = f"line {number} is no host key; give what `ssh-keyscan HOST` prints"
                raise problem(words, *place)


class DynamicConfiguration(Model):
    """Configuration of fluent-bit that is fetched from etcd or git, and kept up to date."""

    enabled: bool = Field(default=False, description="Whether the configuration is fetched.")
    source: Literal["etcd", "git"] = Field(default="etcd", description="Where it is fetched from.")
    etcd: EtcdConfiguration = Field(
        default_factory=EtcdConfiguration, description="The etcd cluster, for the source etcd."
    )
    git: Git = Field(default_factory=Git, description="The repository, for the source git.")

    @model_validator(mode="after")
    def _complete(self) -> Self:
        if self.enabled and self.source == "etcd":
            self.etcd.require("etcd")
        elif self.enabled:
            self.git.require()
        return self

    def or_store(self, store: EtcdStore) -> DynamicConfiguration:
        """These settings, or those from the older variables if they are used."""
        if self.enabled or not store.enabled:
            return self
        return DynamicConfiguration.model_construct(
            enabled=True, source="etcd", etcd=store, git=Git()
        )


def dynamic_software(context: Context, variables: DynamicConfiguration) -> Software:
    """The service that fetches the configuration, if it is enabled."""
    if not variables.enabled:
        return Software()
    packages = ("etcd-client",) if variables.source == "etcd" else ("git", "gpg", "openssh-client")
    place = f"{SCRIPTS}/{NAME}.py"
    program = ("/usr/bin/python3", path(place), path(SETTINGS))
    files = installed_program(context, place, "logs/fluentbit_updater.py", service=NAME)
    return Software(
        packages=tuple(map(Package, packages)),
        directories=(
            *folders(),
            Directory(SOURCE, mode=0o700),
            Directory(STATE, mode=0o700),
        ),
        files=(*files, *_settings(variables)),
        # Until the first version is there, fluent-bit reads the defaults.
        setup=(Command(NAME, (*program, "--defaults"), creates=f"{CURRENT}/index.conf"),),
        services=(log_service(NAME, program, memory=512, stop_seconds=10),),
    )


def _settings(variables: DynamicConfiguration) -> tuple[File, ...]:
    """The settings of the service, with each secret in a file of its own."""
    chosen, texts = _etcd(variables.etcd) if variables.source == "etcd" else _git(variables.git)
    settings = {
        "source": variables.source,
        "current": path(CURRENT),
        "state": path(STATE),
        "defaults": path(INITIAL),
        "interval": INTERVAL,
        "probation": PROBATION,
        "buffer_limit": BUFFER_LIMIT,
        "program": path(PROGRAM),
        # Beside the main file, from whose folder fluent-bit resolves relative paths.
        "trial": path("/etc/fluent-bit/pgstead-trial.conf"),
        "systemctl": "/usr/bin/systemctl",
        variables.source: chosen,
    }
    texts["settings.json"] = json.dumps(settings, indent=2) + "\n"
    return tuple(
        secret_file(f"{SOURCE}/{name}", text, service=NAME) for name, text in texts.items()
    )


def _etcd(etcd: EtcdConfiguration) -> tuple[dict[str, object], dict[str, str]]:
    texts = {"etcd-ca.crt": _ended(etcd.ca_certificate)}
    chosen: dict[str, object] = {
        "prefix": etcd.key_prefix,
        "endpoints": list(etcd.endpoints),
        "ca": path(f"{SOURCE}/etcd-ca.crt"),
    }
    client = etcd.client
    if client.certificate:
        texts |= {
            "etcd-client.crt": _ended(client.certificate),
            "etcd-client.key": _ended(reveal(client.key)),
        }
        chosen["certificate"] = path(f"{SOURCE}/etcd-client.crt")
        chosen["key"] = path(f"{SOURCE}/etcd-client.key")
    if client.username:
        chosen["user"] = f"{client.username}:{reveal(client.password)}"
    return chosen, texts


def _git(git: Git) -> tuple[dict[str, object], dict[str, str]]:
    texts = {f"trusted-{n}.asc": _ended(key) for n, key in enumerate(git.trusted_gpg_keys, 1)}
    chosen: dict[str, object] = {
        "repo": git.repo,
        "ref": git.ref,
        "path": git.path,
        "trusted_keys": [path(f"{SOURCE}/{name}") for name in texts],
        "ssh_user": git.auth.client_ssh_user,
        "host_key": git.auth.server_ssh_fingerprint,
    }
    key = reveal(git.auth.client_ssh_key)
    if key:
        texts["client-ssh.key"] = _ended(key)
        chosen["ssh_key"] = path(f"{SOURCE}/client-ssh.key")
    return chosen, texts


def _ended(text: str) -> str:
    return text if text.endswith("\n") else f"{text}\n"
