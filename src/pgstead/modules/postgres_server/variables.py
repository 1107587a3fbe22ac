"""The variables of a PostgreSQL server, with the names and defaults of the Terraform module."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from pgstead.membership import POOLER, POSTGRES_PORT
from pgstead.modules.parts.certificates import YEAR
from pgstead.modules.parts.containers import (
    ContainerRegistry,
    Image,
    Runtime,
    require_encrypted,
)
from pgstead.modules.parts.extensions import wanted_extensions, with_libraries
from pgstead.modules.parts.guest import DataMachineVariables
from pgstead.modules.parts.model import Blank, Hours, Many, Network, problem, reveal
from pgstead.spec import Line, Locale, PostgresName, Problems, Version
from pgstead.spec.access import AccessRule
from pgstead.spec.cluster import ACTIVITY, Pooler
from pgstead.spec.databases import Databases, Roles, Slots, refusals
from pgstead.spec.machines import PackageSource
from pgstead.spec.models import Model, OwnPassword
from pgstead.spec.parameters.known import refusal
from pgstead.spec.tuning import MEANING, Tuning


class ServerPooler(Pooler):
    """A connection pooler, PgBouncer, on the server's machine."""

    allow_from: Many[Network] = Field(
        default=(), description="Networks whose clients it accepts. By default allowed_networks."
    )


class ServerAgent(Model):
    """The agent beside a standalone server."""

    activity: bool = Field(default=True, description=ACTIVITY)


class PostgresServer(DataMachineVariables):
    """Variables of the module `postgres-server`."""

    source: Literal["postgres-server", "kvm-postgres-server"] = Field(
        default="postgres-server", description="The module."
    )
    version: Version | None = Field(
        default=None,
        description=(
            "Major version, e.g. 15. By default that of postgres_image, or else the"
            " newest one available when the server is created. `pgstead upgrade` takes"
            " the data to a higher one."
        ),
    )
    locale: Locale | None = Field(
        default=None,
        description=(
            "Locale of all databases: one of the system, e.g. de_DE.UTF-8, or since"
            " PostgreSQL 15 one of ICU's, e.g. icu:de. By default C.UTF-8, which sorts"
            " by code point. It cannot be changed later."
        ),
    )
    postgres_image: Annotated[Image | None, Blank] = Field(
        default=None,
        description=(
            "Image of PostgreSQL, compatible with the official one, to run it in a"
            " container instead of from packages. Not on the platform local."
        ),
    )
    container_registry: ContainerRegistry = Field(
        default_factory=ContainerRegistry,
        description=(
            "Registry of postgres_image, if the image names none itself. Not on the platform local."
        ),
    )
    container_runtime: Runtime = Field(
        default="podman", description="Program that runs the container. Not on the platform local."
    )
    package_source: PackageSource = Field(
        default="distribution",
        description=(
            "Where PostgreSQL, its extensions and pgBackRest come from: the sources that the"
            " machine has, or also PostgreSQL's own apt repository. Not on the platform local."
        ),
    )
    postgres_params: str = Field(
        default="",
        description="PostgreSQL's parameters, as on its command line: -c 'name=value' ...",
    )
    tuning: Tuning | None = Field(
        default=None, description=f"{MEANING} By default as it was; at first off."
    )
    postgres_user: PostgresName = Field(default="postgres", description="Name of the superuser.")
    postgres_database: PostgresName = Field(
        default="postgres", description="Database that pgstead creates, owned by postgres_user."
    )
    postgres_password: OwnPassword | None = Field(
        default=None,
        description=(
            "Password of postgres_user; by default pgstead makes one, and offers it"
            " as the output db_password."
        ),
    )
    roles: Roles = Field(
        default={},
        description="More roles, by name. One that leaves the file stays on the server.",
    )
    extensions: Many[PostgresName] = Field(
        default=(),
        description=(
            "Extensions to install, e.g. [vector]; `databases` says where they are created. Those"
            " of databases need not be repeated."
        ),
    )
    databases: Databases = Field(
        default={},
        description=(
            "More databases, by name, or more about postgres_database. One that leaves the file"
            " stays on the server."
        ),
    )
    slots: Slots = Field(
        default={},
        description="Logical replication slots, by name. One that leaves the file stays.",
    )
    pooler: ServerPooler | None = Field(
        default=None, description="A connection pooler, PgBouncer: `{}` for the defaults."
    )
    agent: ServerAgent = Field(default_factory=ServerAgent, description="The agent beside it.")
    domains: Many[Line] = Field(
        default=(), description="Domain names for the server's certificate, besides its address."
    )
    certificate_validity_period: Hours = Field(
        default=100 * YEAR, description="How long the certificate is valid, in hours."
    )
    certificate_early_renewal: Hours = Field(
        default=YEAR,
        description="How long before its end the certificate is renewed, in hours.",
    )
    certificate_early_renewal_period: Hours | None = Field(
        default=None,
        description="Another name of certificate_early_renewal; it wins if both are given.",
    )
    key_length: Literal[2048, 3072, 4096] | None = Field(
        default=4096, description="Length of the certificate's RSA key in bits."
    )
    access: Many[AccessRule] = Field(
        default=(),
        description=(
            "Who may connect, in place of allowed_networks; nobody else may, but postgres_user."
        ),
    )
    pg_hba: Many[Line] = Field(
        default=(),
        description=(
            "Lines of pg_hba.conf that replace the default ones, e.g. for LDAP. They follow the"
            " lines for postgres_user and those of `access`; the first match counts."
        ),
    )
    allowed_networks: Many[Network] | None = Field(
        default=None,
        description=(
            "Networks that may log in. By default any address; on the platform local, 127.0.0.0/8."
        ),
    )

    @model_validator(mode="after")
    def _has_an_authority(self) -> Self:
        if self.ca is None:
            raise problem("is required: it signs the server's certificate", "ca")
        return self

    @model_validator(mode="after")
    def _names_are_free(self) -> Self:
        own = [self.postgres_user, *([POOLER] if self.pooler else [])]
        if found := tuple(refusals(self.roles, self.databases, own)):
            raise Problems(found)
        if self.pooler and self.postgres_user == POOLER:
            raise problem(f"{POOLER} is the connection pooler's own role", "postgres_user")
        return self

    @model_validator(mode="after")
    def _pooler_has_a_port_of_its_own(self) -> Self:
        if self.pooler and self.pooler.port == POSTGRES_PORT:
            raise problem(f"{POSTGRES_PORT} is PostgreSQL's already", "pooler", "port")
        return self

    @model_validator(mode="after")
    def _parameters_are_understood(self) -> Self:
        try:
            parse_parameters(self.postgres_params)
        except ValueError as error:
            raise problem(str(error), "postgres_params") from None
        if self.slots and not self.logical:
            raise problem("wal_level must be logical: slots need it", "postgres_params")
        return self

    @model_validator(mode="after")
    def _registry_is_encrypted_for_docker(self) -> Self:
        require_encrypted(self.container_runtime, self.container_registry)
        return self

    @model_validator(mode="after")
    def _password_fits_a_file_of_variables(self) -> Self:
        """A container reads the password from a file `NAME=value`, which has no quotes."""
        password = reveal(self.postgres_password)
        odd = not password.isprintable() or password != password.strip("\"' \t")
        if self.postgres_image is not None and odd:
            words = "must be one line, without a quote or a blank at its ends"
            raise problem(words, "postgres_password")
        return self

    @property
    def parameters(self) -> dict[str, str]:
        """PostgreSQL's parameters by name, with what its extensions and slots need."""
        wanted = wanted_extensions(self.extensions, self.databases)
        found = with_libraries(parse_parameters(self.postgres_params), wanted, self.databases)
        if self.slots:
            found.setdefault("wal_level", "logical")
        return {name: str(value) for name, value in found.items()}

    @property
    def is_tuned(self) -> bool:
        """Whether its settings are sized (`modules.tuning`)."""
        return self.tuning not in (None, "off")

    @property
    def logical(self) -> bool:
        """Whether its parameters allow logical slots."""
        return self.parameters.get("wal_level", "").lower() == "logical"

    @property
    def early_renewal(self) -> int:
        """How long before its end the certificate is renewed, in hours."""
        return self.certificate_early_renewal_period or self.certificate_early_renewal

    @property
    def wanted_version(self) -> str | None:
        """The wanted version: `version`, or else the tag of the image."""
        if self.version is not None:
            return self.version
        image = (self.postgres_image or "").rpartition("/")[2].partition("@")[0]
        major = image.partition(":")[2].split("-")[0].split(".")[0]
        return major if major.isdigit() else None


_NAME = re.compile(r"[a-z_][a-z0-9_.$]*")


def parse_parameters(text: str) -> dict[str, str]:
    """Parameters of a text like `-c 'shared_buffers=2GB' --work-mem=4MB`, by name.

    The last of several values counts, as it does for PostgreSQL. Raises `ValueError` for
    another option, and for a parameter that pgstead sets.
    """
    parameters: dict[str, str] = {}
    for setting in _settings(text):
        name, equals, value = setting.partition("=")
        name = name.strip().replace("-", "_").lower()
        if not equals or not _NAME.fullmatch(name):
            raise ValueError(f"{setting!r} is not of the form name=value")
        if wrong := refusal(name, value, patroni=False):
            raise ValueError(wrong)
        parameters[name] = value
    return parameters


def _settings(text: str) -> Iterator[str]:
    words = iter(shlex.split(text))
    for word in words:
        if word == "-c":
            yield next(words, "")
        elif word.startswith(("-c", "--")):
            yield word[2:]
        else:
            raise ValueError(f"{word!r} is not understood; write -c name=value or --name=value")
